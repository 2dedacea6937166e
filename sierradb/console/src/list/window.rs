//! The rows of one page of a list, and the cursors on both sides of them.
//!
//! The URL of a live view describes its window. So a paused view keeps its rows when it is loaded again, and continues
//! where it was without a new search.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::bookmarks::Bookmarks;
use super::scan::{Direction, ListPosition, Row, RowSource, distance, scan};
use super::source::ListSource;
use crate::error::{PageError, Result};
use crate::limits::{
    PAGE_ROWS, PAYLOADS_IN_FLIGHT, PREVIEW_BUDGET_BYTES, REQUESTS_IN_FLIGHT, UPDATES_PER_REREAD,
};
use crate::link::{Link, invalid_param};
use crate::page_request::{PageRequest, Progress};
use crate::payload::show::preview;

/// The URL parameters in which [`Window::resume_link`] stores the state of a live view.
const STATE_PARAMS: [&str; 4] = ["rows", "older", "newer", "skipped"];

#[derive(Clone)]
pub(crate) struct Window {
    /// The rows of the page, newest first.
    pub(super) rows: Vec<Row>,
    pub(super) older: Vec<u64>,
    pub(super) newer: Vec<u64>,
    pub(super) has_newer: bool,
    /// Whether the page updates as new events arrive.
    pub(super) is_live: bool,
    /// The number of positions that the live view skipped to keep up.
    pub(super) skipped: u64,
    /// The number of live updates since all rows were last reread.
    updates: u32,
}

impl Window {
    /// Reads the page of events that the request's URL selects. For a live view, updates the page that is already
    /// shown.
    pub(super) async fn read(source: &ListSource, visit: &mut PageRequest) -> Result<Self> {
        let ends = source.end_cursor().await?;
        let known = match &visit.window {
            Some(window) => Some(window.clone()),
            None => Self::resume(source, visit, &ends).await?,
        };
        visit.link = visit.link.without(&STATE_PARAMS);
        let window = match known {
            Some(window) if visit.is_paused => Self { has_newer: window.newer != ends, ..window },
            Some(window) => window.add_new_events(source, ends, &visit.progress).await?,
            None => Self::search(source, visit, ends).await?,
        };
        visit.window = window.is_live.then(|| window.clone());
        Ok(window)
    }

    async fn search(source: &ListSource, visit: &PageRequest, ends: Vec<u64>) -> Result<Self> {
        let (link, start) = (&visit.link, vec![0; ends.len()]);
        let (before, after) =
            (parse_cursor(visit, "before", &ends)?, parse_cursor(visit, "after", &ends)?);
        let is_pinned = after.is_some() || link.get("before").is_some_and(|it| it != "end");
        let (mut rows, older, newer);
        if after.is_some() || (before.is_none() && is_oldest_first(link)) {
            older = after.unwrap_or(start);
            let found =
                scan(source, &older..&ends, Direction::Newer, PAGE_ROWS, &visit.progress).await?;
            (rows, newer) = (found.rows, found.cursor);
            rows.reverse();
        } else {
            newer = before.unwrap_or_else(|| ends.clone());
            let found =
                scan(source, &start..&newer, Direction::Older, PAGE_ROWS, &visit.progress).await?;
            (rows, older) = (found.rows, found.cursor);
        }
        add_previews(source, &mut rows).await?;
        let has_newer = newer != ends;
        let is_live = !is_pinned && !has_newer;
        Ok(Self { rows, older, newer, has_newer, is_live, skipped: 0, updates: 0 })
    }

    /// Adds the events appended since the last update. If they exceed one page, keeps only the newest page and counts
    /// the rest as skipped.
    async fn add_new_events(
        mut self,
        source: &ListSource,
        ends: Vec<u64>,
        progress: &Progress,
    ) -> Result<Self> {
        self.updates = (self.updates + 1) % UPDATES_PER_REREAD;
        if self.updates == 0 {
            self.read_again(source, progress).await?;
        }
        let mut found =
            scan(source, &self.newer..&ends, Direction::Older, PAGE_ROWS, progress).await?;
        add_previews(source, &mut found.rows).await?;
        let skipped = distance(&self.newer..&found.cursor);
        if skipped > 0 {
            (self.rows, self.older) = (Vec::new(), found.cursor);
        }
        self.rows.splice(..0, found.rows);
        for Row { place, .. } in self.rows.drain(self.rows.len().min(PAGE_ROWS)..).rev() {
            self.older.get_mut(place.track).into_iter().for_each(|it| *it = place.position + 1);
        }
        Ok(Self { newer: ends, skipped: self.skipped.saturating_add(skipped), ..self })
    }

    async fn read_again(&mut self, source: &ListSource, progress: &Progress) -> Result<()> {
        if self.trimmed_count(source) > 0 {
            // Scan the whole range again, because undoing a trim may have restored rows.
            let found =
                scan(source, &self.older..&self.newer, Direction::Older, PAGE_ROWS, progress)
                    .await?;
            (self.rows, self.older) = (found.rows, found.cursor);
        } else {
            let places: Vec<_> = self.rows.iter().map(|row| row.place).collect();
            self.rows = rows_at(source, &places).await?;
        }
        add_previews(source, &mut self.rows).await
    }

    /// Counts the trimmed events between the cursors `older` and `newer`. Returns 0 for a filtered list, in which
    /// trimmed events are indistinguishable from events that do not match.
    pub(super) fn trimmed_count(&self, source: &ListSource) -> u64 {
        let positions = if source.is_unfiltered() { distance(&self.older..&self.newer) } else { 0 };
        positions.saturating_sub(self.rows.len() as u64)
    }

    pub(super) fn resume_link(&self, link: &Link, bookmarks: &Bookmarks) -> Link {
        let link = link
            .with("older", format_cursor(&self.older, bookmarks))
            .with("newer", format_cursor(&self.newer, bookmarks));
        link.with("rows", self.format_positions()).with("skipped", self.skipped)
    }

    async fn resume(
        source: &ListSource,
        visit: &PageRequest,
        ends: &[u64],
    ) -> Result<Option<Self>> {
        let link = &visit.link;
        let (older, newer) =
            match (parse_cursor(visit, "older", ends), parse_cursor(visit, "newer", ends)) {
                (Ok(Some(older)), Ok(Some(newer))) => (older, newer),
                // A running view starts again instead, but a paused one must not show other rows.
                (Err(error), _) | (_, Err(error)) if visit.is_paused => return Err(error),
                _ => return Ok(None),
            };
        let places = parse_positions(link.get("rows").unwrap_or_default(), ends)?;
        let mut rows = rows_at(source, &places).await?;
        add_previews(source, &mut rows).await?;
        let skipped = link.parse_param("skipped")?.unwrap_or(0);
        Ok(Some(Self { rows, older, newer, has_newer: false, is_live: true, skipped, updates: 0 }))
    }

    /// Encodes the positions of the rows in the format that [`parse_positions`] reads.
    pub(super) fn format_positions(&self) -> String {
        let places =
            self.rows.iter().map(|row| format!("{}-{}", row.place.track, row.place.position));
        places.collect::<Vec<_>>().join(".")
    }
}

/// Returns true if the list starts with the oldest event. That is the default for `view=story` and with a `since`
/// filter.
pub(super) fn is_oldest_first(link: &Link) -> bool {
    let by_default = link.get("since").is_some() || link.get("view") == Some("story");
    link.get("order").map_or(by_default, |order| order == "oldest")
}

pub(super) fn format_cursor(cursor: &[u64], bookmarks: &Bookmarks) -> String {
    bookmarks.shorten(&cursor.iter().map(u64::to_string).collect::<Vec<_>>().join("."))
}

fn parse_cursor(visit: &PageRequest, name: &str, ends: &[u64]) -> Result<Option<Vec<u64>>> {
    let cursor: Vec<u64> = match visit.link.get(name) {
        None => return Ok(None),
        Some("start") => vec![0; ends.len()],
        Some("end") => ends.to_vec(),
        Some(text) => {
            let text = visit.console.bookmarks.expand(text)?;
            let positions = text.split('.').map(str::parse);
            positions.collect::<Result<_, _>>().map_err(|_| invalid_param(name))?
        }
    };
    let fits = cursor.len() == ends.len() && cursor.iter().zip(ends).all(|(it, end)| it <= end);
    if fits { Ok(Some(cursor)) } else { Err(invalid_param(name)) }
}

pub(crate) fn parse_positions(text: &str, ends: &[u64]) -> Result<Vec<ListPosition>> {
    let place = |text: &str| {
        let (track, position) = text.split_once('-')?;
        let place = ListPosition { track: track.parse().ok()?, position: position.parse().ok()? };
        (place.position < *ends.get(place.track)?).then_some(place)
    };
    let places: Option<Vec<_>> = text.split_terminator('.').map(place).collect();
    places.filter(|it| it.len() <= PAGE_ROWS).ok_or_else(|| invalid_param("rows"))
}

/// Rereads the events at `places`, omitting removed events. For a removed event the server returns a later event
/// instead, which is discarded.
pub(crate) async fn rows_at(source: &ListSource, places: &[ListPosition]) -> Result<Vec<Row>> {
    let reads: Vec<_> = places.iter().map(|place| source.read(*place, 1)).collect();
    let chunks: Vec<_> = stream::iter(reads).buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
    let rows = chunks.into_iter().zip(places);
    Ok(rows
        .filter_map(|(mut chunk, place)| chunk.rows.pop().filter(|row| row.place == *place))
        .collect())
}

/// Fetches the payload previews of `rows`. Searches omit payloads, because each can be many megabytes.
pub(crate) async fn add_previews(source: &ListSource, rows: &mut [Row]) -> Result<()> {
    let reads: Vec<_> = rows.iter().map(|row| source.read_event(row.place)).collect();
    let (mut events, mut bytes) = (stream::iter(reads).buffered(PAYLOADS_IN_FLIGHT), 0);
    for row in rows {
        let event = match events.next().await {
            // The event was trimmed, or lost the tag that the filter matched, after the list was read.
            Some(Err(PageError::Trimmed | PageError::NotFound(_))) => continue,
            Some(event) => event?,
            None => break,
        };
        row.is_erased = event.is_erased;
        row.preview = Some((preview(&event.payload), event.payload.len()));
        // Charge each event at most half of the preview byte budget, so that a single large event cannot exhaust it.
        bytes += (event.payload.len() + event.metadata.len()).min(PREVIEW_BUDGET_BYTES / 2);
        if bytes >= PREVIEW_BUDGET_BYTES {
            break;
        }
    }
    Ok(())
}
