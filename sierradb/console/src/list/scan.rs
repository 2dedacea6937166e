//! Finds the first or the last matching events between two cursors.
//!
//! The server searches only forwards. To go backwards in a track (a stream or partition), the scan reads a span of
//! positions that ends where the previous span began. The span grows while matches are rare, and is halved if a single
//! read does not reach its end.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use uuid::Uuid;

use super::order::AppendTime;
use crate::error::Result;
use crate::limits::{READ_EVENTS, REQUESTS_IN_FLIGHT};
use crate::page_request::Progress;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListPosition {
    pub(crate) track: usize,
    pub(crate) position: u64,
}

/// An event without its payload.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    pub(crate) place: ListPosition,
    pub(crate) time_ms: u64,
    pub(crate) appended: AppendTime,
    pub(crate) stream: String,
    pub(crate) key: Uuid,
    pub(crate) transaction: Uuid,
    pub(crate) version: u64,
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    /// Whether the event is erased. When listing a stream, it is set only once the preview is loaded.
    pub(crate) is_erased: bool,
    /// The beginning of the payload as text, and the payload's length.
    pub(crate) preview: Option<(String, usize)>,
}

/// The result of one read: the matching events, and the first position that the read has not examined.
pub(crate) struct Chunk {
    pub(crate) rows: Vec<Row>,
    pub(crate) next: u64,
}

/// Maps events to their rank in append order. Events without a rank were appended after all ranked ones.
pub(crate) type Ranks = BTreeMap<ListPosition, usize>;

pub(crate) trait RowSource: Sync {
    /// Reads up to `count` matching events, starting at `from`. Always examines at least one position.
    fn read(&self, from: ListPosition, count: u64) -> BoxFuture<'_, Result<Chunk>>;

    /// Ranks `rows` in append order. The rows from each stream or partition must be consecutive matches. The caller
    /// orders unranked rows by their estimated append times.
    fn rank<'a>(&'a self, rows: &'a [&'a Row]) -> BoxFuture<'a, Result<Ranks>>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Older,
    Newer,
}

pub(crate) struct ScanResult {
    /// The matching rows, in scan order.
    pub(crate) rows: Vec<Row>,
    /// The cursor at which the next scan begins. If no matching events remain, this is the far end of the range.
    pub(crate) cursor: Vec<u64>,
}

struct TrackScanner {
    number: usize,
    direction: Direction,
    unread: Range<u64>,
    /// Matches that were read and not taken yet, in the direction of the scan.
    rows: VecDeque<Row>,
    span: u64,
    /// Whether this stream or partition can still contribute rows to the page. If not, its rows are left out when the
    /// append order is determined.
    is_candidate: bool,
}

pub(crate) async fn scan(
    source: &dyn RowSource,
    range: Range<&[u64]>,
    direction: Direction,
    limit: usize,
    progress: &Progress,
) -> Result<ScanResult> {
    let span = (limit / range.end.len().max(1)) as u64 + 3;
    let track = |(number, (start, end)): (usize, (&u64, &u64))| TrackScanner {
        number,
        direction,
        unread: *start..*end,
        rows: VecDeque::new(),
        span,
        is_candidate: true,
    };
    let mut tracks: Vec<_> = range.start.iter().zip(range.end).enumerate().map(track).collect();
    let total = distance(range);
    let (mut rows, mut done, mut ranks) = (Vec::new(), 0, Ranks::new());
    progress.set(0, total);
    loop {
        let known = candidate_rows(&tracks).count();
        // The merge can pick the next row only when every stream or partition has a buffered row or is exhausted.
        while tracks.iter().any(TrackScanner::needs_read) {
            let reads: Vec<_> = tracks
                .iter_mut()
                .filter(|it| it.needs_read())
                .map(|it| it.read(source).boxed())
                .collect();
            let mut reads = stream::iter(reads).buffered(REQUESTS_IN_FLIGHT);
            while let Some(examined) = reads.next().await {
                done += examined?;
                progress.set(done, total);
            }
        }
        if candidate_rows(&tracks).count() > known && rows.len() < limit {
            let unranked: Vec<_> = candidate_rows(&tracks).collect();
            ranks = source.rank(&unranked).await?;
            prune_candidates(&mut tracks, &ranks, direction, limit);
        }
        let heads = tracks.iter_mut().filter_map(|it| Some((it.sort_key(&ranks)?, it)));
        let next = match direction {
            Direction::Older => heads.max_by_key(|(order, _)| *order),
            Direction::Newer => heads.min_by_key(|(order, _)| *order),
        };
        match next {
            Some((_, track)) if rows.len() < limit => rows.extend(track.rows.pop_front()),
            _ => {
                let cursor = tracks.iter().map(TrackScanner::cursor).collect();
                return Ok(ScanResult { rows, cursor });
            }
        }
    }
}

/// Returns the buffered rows that can still become part of the page.
fn candidate_rows(tracks: &[TrackScanner]) -> impl Iterator<Item = &Row> {
    tracks.iter().filter(|it| it.is_candidate).flat_map(|it| &it.rows)
}

/// Keeps as candidates only the `limit` tracks (streams or partitions) whose next rows come first in scan order. No
/// other track can contribute to a page of `limit` rows.
fn prune_candidates(
    tracks: &mut [TrackScanner],
    ranks: &Ranks,
    direction: Direction,
    limit: usize,
) {
    let mut heads: Vec<_> =
        tracks.iter_mut().filter_map(|it| Some((it.sort_key(ranks)?, it))).collect();
    heads.sort_by_key(|(order, _)| *order);
    if direction == Direction::Older {
        heads.reverse();
    }
    heads.into_iter().skip(limit).for_each(|(_, track)| track.is_candidate = false);
}

/// Returns the number of event positions between two cursors, summed over all streams or partitions.
pub(crate) fn distance(range: Range<&[u64]>) -> u64 {
    range.start.iter().zip(range.end).map(|(start, end)| end.saturating_sub(*start)).sum()
}

impl TrackScanner {
    fn needs_read(&self) -> bool {
        self.rows.is_empty() && !self.unread.is_empty()
    }

    /// Returns the sort key of the next buffered row, for merging rows across partitions. A later append has a greater
    /// key.
    fn sort_key(&self, ranks: &Ranks) -> Option<(usize, u64, usize)> {
        let row = self.rows.front().filter(|_| self.is_candidate)?;
        let rank = ranks.get(&row.place).copied().unwrap_or(usize::MAX);
        Some((rank, row.appended.time_ms, self.number))
    }

    fn cursor(&self) -> u64 {
        let next = self.rows.front().map(|row| row.place.position);
        match self.direction {
            Direction::Older => next.map_or(self.unread.end, |position| position + 1),
            Direction::Newer => next.unwrap_or(self.unread.start),
        }
    }

    /// Reads the next chunk of this stream or partition, and returns the number of positions by which the unread range
    /// has shrunk.
    async fn read(&mut self, source: &dyn RowSource) -> Result<u64> {
        let Range { start, end } = self.unread;
        let from = match self.direction {
            Direction::Older => end.saturating_sub(self.span).max(start),
            Direction::Newer => start,
        };
        let count = self.span.min(end - from).min(READ_EVENTS);
        let Chunk { mut rows, next } =
            source.read(ListPosition { track: self.number, position: from }, count).await?;
        rows.retain(|row| row.place.position < end);
        match self.direction {
            Direction::Newer => (self.unread.start, self.span) = (next.min(end), count * 2),
            Direction::Older if next < end => {
                self.span = (end - from) / 2;
                return Ok(0);
            }
            Direction::Older => {
                // The server reads past the end of the requested span of positions until it has `count` matches. If the
                // span had no match, make the next span twice as long as the distance that the server read, which
                // bounds the wasted work.
                self.span = if rows.is_empty() {
                    (next - from).saturating_mul(2)
                } else {
                    (end - from) * 2
                };
                self.unread.end = from;
                rows.reverse();
            }
        }
        self.rows = rows.into();
        Ok(end - start - (self.unread.end - self.unread.start))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    struct Log {
        ends: Vec<u64>,
        matches: fn(u64) -> bool,
        /// The maximum number of positions that one read examines. It models the server's one-second limit on a search.
        effort: u64,
        examined: AtomicU64,
    }

    impl RowSource for Log {
        fn read(&self, from: ListPosition, count: u64) -> BoxFuture<'_, Result<Chunk>> {
            let mut chunk = Chunk { rows: Vec::new(), next: from.position };
            while chunk.next < self.ends[from.track].min(from.position + self.effort)
                && (chunk.rows.len() as u64) < count
            {
                if (self.matches)(chunk.next) {
                    // Client-supplied timestamps need not be monotonic.
                    let (place, time_ms) =
                        (ListPosition { position: chunk.next, ..from }, chunk.next ^ 5);
                    let appended = AppendTime { time_ms, is_certain: false };
                    chunk.rows.push(Row { place, appended, ..Row::default() });
                }
                chunk.next += 1;
            }
            assert!(chunk.next > from.position);
            self.examined.fetch_add(chunk.next - from.position, Ordering::Relaxed);
            std::future::ready(Ok(chunk)).boxed()
        }

        fn rank<'a>(&'a self, _: &'a [&'a Row]) -> BoxFuture<'a, Result<Ranks>> {
            std::future::ready(Ok(Ranks::new())).boxed()
        }
    }

    fn page(log: &Log, range: Range<&[u64]>, direction: Direction) -> ScanResult {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(scan(log, range, direction, 50, &Progress::default())).unwrap()
    }

    #[test]
    fn paging_in_either_direction_returns_every_match_once_in_per_partition_order() {
        let filters: [fn(u64) -> bool; 5] =
            [|_| true, |_| false, |it| it % 97 == 0, |it| it < 300, |it| it / 150 % 3 == 1];
        for (matches, effort) in filters.into_iter().flat_map(|it| [(it, 1), (it, 70), (it, 9_999)])
        {
            let log = Log { ends: vec![900, 0, 1, 333], matches, effort, examined: 0.into() };
            for direction in [Direction::Older, Direction::Newer] {
                let (mut start, mut end, mut rows) = (vec![0; 4], log.ends.clone(), Vec::new());
                while start != end {
                    let page = page(&log, &start..&end, direction);
                    assert!(
                        rows.is_empty() || !page.rows.is_empty(),
                        "a link led to an empty page"
                    );
                    rows.extend(page.rows);
                    *(if direction == Direction::Older { &mut end } else { &mut start }) =
                        page.cursor;
                }
                if direction == Direction::Older {
                    rows.reverse();
                }
                for (track, end) in log.ends.iter().enumerate() {
                    let in_track = rows.iter().filter(|it| it.place.track == track);
                    let found = in_track.map(|it| it.place.position);
                    assert!(
                        found.eq((0..*end).filter(|it| matches(*it))),
                        "{direction:?}, effort {effort}"
                    );
                }
            }
        }
    }

    #[test]
    fn backward_scan_work_grows_linearly_with_the_distance_to_the_matching_events() {
        let cost = |matches, effort| {
            let log = Log { ends: vec![200_000], matches, effort, examined: 0.into() };
            page(&log, &[0]..&log.ends, Direction::Older);
            log.examined.into_inner()
        };
        assert!(cost(|_| true, 200_000) < 60);
        for effort in [5_000, 200_000] {
            assert!(cost(|it| it == 7, effort) < 3 * 200_000);
            assert!(cost(|it| it < 100_000, effort) < 12 * 100_000);
        }
    }
}
