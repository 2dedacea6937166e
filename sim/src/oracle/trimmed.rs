//! P38: a read skips only trimmed events, counts them, and says correctly whether more visible events follow.

use std::ops::Range;

use bytes::Bytes;

use super::disk_log::DiskLog;
use super::removals::{Position, RemovalCounts, RemovalWindow};
use crate::history::SeenEvent;
use crate::violation::{CheckResult, require};

/// A read of one partition, or of one stream in it. Its positions are sequences or versions.
#[derive(Debug, Clone, Copy)]
pub struct ReadChecker<'a> {
    /// The durable log.
    pub disk_log: &'a DiskLog,
    /// For each bucket, the number of erasure and trim records that were acknowledged before the read began.
    pub floors: &'a RemovalCounts,
    /// The partition.
    pub partition: u16,
    /// The stream that is read, or `None` for a read of the whole partition.
    pub stream: Option<&'a Bytes>,
}

/// A scan and its reply, without the events.
#[derive(Debug)]
pub struct ScanSummary {
    /// The requested positions.
    pub range: Range<u64>,
    /// Whether the scan ran backwards.
    pub is_reversed: bool,
    /// Lower and upper bounds on the length of the stream or partition during the scan.
    pub ends: (u64, u64),
    /// The reply's `has_more` field.
    pub has_more: bool,
    /// The reply's `trimmed` field.
    pub trimmed: u64,
}

impl ReadChecker<'_> {
    fn window(&self) -> RemovalWindow<'_> {
        self.disk_log.removals.window_since(self.floors)
    }

    fn position_of(&self, event: &SeenEvent) -> u64 {
        if self.stream.is_some() { event.version } else { event.sequence }
    }

    fn stored_at(&self, position: u64) -> Option<Position> {
        let ids = self.disk_log.event_ids(self.partition, self.stream);
        let id = ids.get(usize::try_from(position).ok()?)?;
        self.disk_log.events().get(id).map(SeenEvent::position)
    }

    /// Checks that the ascending `events` are exactly the visible events in `range`. Returns the number of skipped
    /// events.
    ///
    /// # Errors
    /// Fails if an event is missing, extra or in the wrong state.
    pub fn check_span<'e>(
        &self,
        range: Range<u64>,
        events: impl Iterator<Item = &'e SeenEvent>,
    ) -> CheckResult<u64> {
        let (mut events, mut passed) = (events.peekable(), 0);
        let detail = |at| {
            format!(
                "{at:?} in {range:?} of {:?} in partition {}, with the floors {:?}",
                self.stream, self.partition, self.floors
            )
        };
        for position in range.clone() {
            let stored = self.stored_at(position);
            if let Some(event) = events.next_if(|it| Some(it.position()) == stored) {
                self.window().check(event)?;
                continue;
            }
            let may_be_hidden = stored.is_some_and(|it| self.window().may_hide(it));
            require(may_be_hidden, "trimmed", "missing", || detail(Some(position)))?;
            passed += 1;
        }
        let extra = events.next().map(|it| self.position_of(it));
        require(extra.is_none(), "trimmed", "position", || detail(extra)).map(|()| passed)
    }

    /// Checks the reply to a scan. `events` are the returned events in ascending order.
    ///
    /// # Errors
    /// Fails if the events, `trimmed` or `has_more` are wrong.
    pub fn check_scan(&self, scan: &ScanSummary, events: &[SeenEvent]) -> CheckResult {
        let found: Vec<u64> = events.iter().map(|it| self.position_of(it)).collect();
        let detail = || {
            format!("{scan:?} of {:?} in partition {} got {found:?}", self.stream, self.partition)
        };
        let (start, len) = (scan.range.start, found.len() as u64 + scan.trimmed);
        let [least, most] = [scan.ends.0, scan.ends.1].map(|it| it.min(scan.range.end).max(start));
        let after_last = found.last().map_or(start, |last| last + 1);
        let (first, ends, mut rest) = match found.first() {
            _ if !scan.has_more => (start, least.max(after_last)..=most, 0..0),
            Some(first) if scan.is_reversed => {
                (*first, least.max(after_last)..=most, start..*first)
            }
            _ => (start, after_last..=after_last.min(most), after_last..most),
        };
        let end = first.saturating_add(len);
        require(ends.contains(&end) && first >= start, "trimmed", "count", detail)?;
        self.check_span(first..end, events.iter())?;
        let may_have_more =
            rest.any(|it| self.stored_at(it).is_some_and(|it| self.window().may_show(it)));
        require(may_have_more || !scan.has_more, "trimmed", "has-more", detail)
    }
}
