//! Reads the events of a download, oldest first, as the lines of a dump.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use sierradb_protocol::reply::{Event, EventBatch, StreamInfo};

use crate::error::{PageError, Result};
use crate::limits::READ_EVENTS;
use crate::list::scan::ListPosition;
use crate::list::source::ListSource;
use crate::list::window::{parse_positions, rows_at};
use crate::page_request::PageRequest;
use crate::pages::stream::fetch_info;
use crate::server::{field, reply_text};

/// One line of a download.
pub struct DumpLine<'a> {
    /// What the line describes.
    pub content: DumpContent<'a>,
    /// The number of the line, from 1.
    pub number: u64,
    /// Whether the download ends with this line.
    pub is_last: bool,
    /// The key rule of the database. Only the first line has it.
    pub key_rule: Option<&'a str>,
}

/// What a line of a download describes.
pub enum DumpContent<'a> {
    /// An event.
    Event(&'a Event),
    /// The trimmed start of a stream.
    Trim {
        /// The stream.
        stream: &'a StreamInfo,
        /// Its first version that is not trimmed.
        first_version: u64,
    },
}

/// The lines that are left. A clone reads the same events again.
#[derive(Clone)]
pub(super) struct Lines {
    source: ListSource,
    unread: Unread,
    format: fn(&DumpLine<'_>) -> String,
    key_rule: String,
    next_number: u64,
    count: u64,
}

#[derive(Clone)]
enum Unread {
    Rows(VecDeque<ListPosition>),
    Stream { id: String, versions: Range<u64>, trimmed: Option<Box<StreamInfo>> },
}

impl Lines {
    /// Selects the stream of the request, up to its current version.
    pub(super) async fn of_stream(visit: &mut PageRequest) -> Result<Self> {
        let server = visit.server().await?;
        let info = fetch_info(&server, &visit.link)
            .await?
            .ok_or_else(|| PageError::NotFound("This stream has no events.".to_owned()))?;
        let (id, end) = (visit.link.require("stream")?.to_owned(), info.stream_version + 1);
        let first = info.first_version;
        let trimmed = (first > 0).then(|| Box::new(info));
        let count = end.saturating_sub(first) + u64::from(trimmed.is_some());
        let source = ListSource::for_stream(server, &visit.link)?;
        Self::new(visit, source, Unread::Stream { id, versions: first..end, trimmed }, count).await
    }

    /// Selects the rows of the request. A page can begin or end inside a transaction, so this adds the rest of it, of
    /// which an import would otherwise store a part.
    pub(super) async fn of_rows(visit: &mut PageRequest) -> Result<Self> {
        let source = ListSource::from_request(visit).await?;
        let ends = source.end_cursor().await?;
        let places = parse_positions(visit.link.require("rows")?, &ends)?;
        let rows = rows_at(&source, &places).await?;
        if rows.len() < places.len() {
            return Err(removed_row_error());
        }
        let mut included: BTreeSet<_> = places.into_iter().collect();
        let mut ordered = VecDeque::new();
        for row in rows.into_iter().rev() {
            let mut found = vec![row.place];
            for step in [1, -1] {
                let mut next = row.place;
                while let Some(position) = next.position.checked_add_signed(step) {
                    next.position = position;
                    if included.contains(&next) || ends.get(next.track) == Some(&position) {
                        break;
                    }
                    let other = rows_at(&source, &[next]).await?.pop();
                    if other.is_none_or(|it| it.transaction != row.transaction) {
                        break;
                    }
                    included.insert(next);
                    found.push(next);
                }
            }
            found.sort_unstable();
            ordered.extend(found);
        }
        let count = ordered.len() as u64;
        Self::new(visit, source, Unread::Rows(ordered), count).await
    }

    async fn new(
        visit: &mut PageRequest,
        source: ListSource,
        unread: Unread,
        count: u64,
    ) -> Result<Self> {
        let layout = visit.server().await?.call(&["HELLO", "3", "LAYOUT"]).await?;
        let (format, key_rule) =
            (visit.console.options.dump_line, reply_text(field(&layout, "key_rule")));
        Ok(Self { source, unread, format, key_rule, next_number: 1, count })
    }

    pub(super) fn is_done(&self) -> bool {
        self.next_number > self.count
    }

    /// Returns the next lines: at least one, unless the download is done.
    pub(super) async fn read(&mut self) -> Result<String> {
        let events = match &mut self.unread {
            Unread::Rows(places) => match places.pop_front() {
                Some(place) => vec![read_row(&self.source, place).await?],
                None => Vec::new(),
            },
            Unread::Stream { id, versions, trimmed } => match trimmed.take() {
                Some(stream) => {
                    let first_version = versions.start;
                    return Ok(self.format(DumpContent::Trim { stream: &stream, first_version }));
                }
                None => read_versions(&self.source, id, versions).await?,
            },
        };
        Ok(events.iter().map(|event| self.format(DumpContent::Event(event))).collect())
    }

    fn format(&mut self, content: DumpContent<'_>) -> String {
        let number = self.next_number;
        self.next_number += 1;
        let key_rule = (number == 1).then_some(self.key_rule.as_str());
        (self.format)(&DumpLine { content, number, is_last: self.is_done(), key_rule }) + "\n"
    }
}

async fn read_row(source: &ListSource, place: ListPosition) -> Result<Event> {
    match source.read_event(place).await {
        Err(PageError::Trimmed | PageError::NotFound(_)) => Err(removed_row_error()),
        event => event,
    }
}

/// Reads the first events of `versions`, and takes them off that range.
async fn read_versions(
    source: &ListSource,
    stream: &str,
    versions: &mut Range<u64>,
) -> Result<Vec<Event>> {
    let [first, last, count] =
        [versions.start, versions.end.saturating_sub(1), READ_EVENTS].map(|it| it.to_string());
    let reply = source.call(&["ESCAN", stream, &first, &last, "COUNT", &count], &[]).await?;
    let events = EventBatch::read(&reply)?.events;
    if events.is_empty() || !events.iter().all(|it| versions.next() == Some(it.stream_version)) {
        return Err(PageError::Busy(
            "Events of this stream were trimmed during the download, or are missing. Try again, or use sierradb dump.",
        ));
    }
    Ok(events)
}

fn removed_row_error() -> PageError {
    let text = "An event of this list was trimmed or erased. Load the list again.";
    PageError::NotFound(text.to_owned())
}
