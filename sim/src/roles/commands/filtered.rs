//! Checks replies to `EREAD` and `EALL` with a filter. A filtered page may stop at any position, provided that it sets
//! `has_more`.

use sierradb_protocol::command::{EAll, ERead};
use sierradb_protocol::{Cursor, Value};

use super::client::{Client, PendingRequest};
use super::log::{LogBounds, StartPositions, data_bytes};
use super::replies::{Reply, ensure};
use crate::history::SeenEvent;
use crate::oracle::filter::{ReadFilter, SequenceSpan};
use crate::violation::CheckResult;

struct FilteredReply {
    events: Vec<SeenEvent>,
    next: Vec<u64>,
    has_more: bool,
    count: u64,
    bytes: Option<u64>,
    trimmed: u64,
}

impl Client<'_> {
    pub(super) fn check_search(
        &self,
        pending: &PendingRequest,
        command: &ERead,
        starts: &StartPositions,
        key: Option<u128>,
        reply: Reply<'_>,
    ) -> CheckResult {
        let (wanted, bounds) =
            (ReadFilter { filter: command.filter.clone(), key }, self.log_bounds(pending)?);
        let (events, field) = reply.check_filtered_events(self.world, &wanted)?;
        let has_more = reply.parse_field("has_more", Value::boolean)?;
        let (next, ahead) = reply.parse_eread(starts, field, Some(has_more))?;
        self.check_ahead(starts, &ahead, &bounds)?;
        let (count, trimmed) = (command.count(), reply.trimmed_count());
        let found = FilteredReply { events, next, has_more, count, bytes: command.bytes, trimmed };
        self.check_filtered_page(&wanted, starts, &bounds, &found)?;
        let block_ms = command.block_ms.filter(|_| found.must_wait());
        self.check_waited(pending, block_ms, !ahead.is_empty())
    }

    pub(super) fn check_search_all(
        &mut self,
        pending: &PendingRequest,
        command: &EAll,
        reply: Reply<'_>,
    ) -> CheckResult {
        let (wanted, bounds) =
            (ReadFilter { filter: command.filter.clone(), key: None }, self.log_bounds(pending)?);
        let Some(starts) = self.cursor_starts(&command.cursor, &bounds, reply)? else {
            return Ok(());
        };
        let (events, field) = reply.check_filtered_events(self.world, &wanted)?;
        let (Cursor { next, .. }, has_more) = self.read_page(reply, |_, _| ("events", field))?;
        let (count, trimmed) = (command.count(), reply.trimmed_count());
        let found = FilteredReply { events, next, has_more, count, bytes: command.bytes, trimmed };
        let spans = self.check_filtered_page(&wanted, &starts, &bounds, &found)?;
        if command.is_ordered {
            wanted.check_order(self.world, &spans, &found.events)?;
        }
        self.check_waited(pending, command.block_ms.filter(|_| found.must_wait()), false)
    }

    /// Checks the reply to a filtered `EREAD` or `EALL`, and returns the sequence range that it covers in each
    /// partition.
    fn check_filtered_page(
        &self,
        wanted: &ReadFilter,
        starts: &StartPositions,
        bounds: &LogBounds,
        found: &FilteredReply,
    ) -> CheckResult<Vec<SequenceSpan>> {
        let FilteredReply { events, next, has_more, count, .. } = found;
        let size = |it: &SeenEvent| {
            data_bytes(it) - if wanted.filter.omits_payload { it.payload.len() as u64 } else { 0 }
        };
        let bytes = events.iter().map(size).sum::<u64>();
        let max_bytes = found.bytes.unwrap_or(u64::MAX).min(self.reply_limit());
        let fits = events.len() as u64 <= *count && (events.len() <= 1 || bytes <= max_bytes);
        ensure(fits && next.len() == starts.len(), "page-size", || {
            format!("got {} events with {bytes} bytes, and {next:?}", events.len())
        })?;
        let (mut spans, mut passed) = (Vec::new(), (0, 0));
        for ((source, start), next) in starts.iter().zip(next.iter().copied()) {
            let (least, most) = bounds.len_range(self.world, source);
            let first = events.iter().find_map(|it| source.position(it)).unwrap_or(next);
            let span =
                SequenceSpan { partition: source.partition, start: start.unwrap_or(first), next };
            let is_right = next <= most.max(start.unwrap_or(0))
                && (start.is_some() || first >= least)
                && (*has_more || next >= least);
            ensure(is_right, "page", || {
                format!("{span:?} with has_more {has_more}, for {least} to {most} events")
            })?;
            let disk_log = self.world.disk_log.borrow();
            let (window, partition) =
                (disk_log.removals.window_since(&bounds.removals), source.partition);
            let mut own = events.iter().filter(|it| it.partition == partition);
            own.try_for_each(|it| window.check(it))?;
            passed.0 +=
                (span.start..next).filter(|it| !window.may_show((partition, *it))).count() as u64;
            let hidden =
                (start.unwrap_or(least)..next).filter(|it| window.may_hide((partition, *it)));
            passed.1 += hidden.count() as u64;
            spans.push(span);
        }
        ensure((passed.0..=passed.1).contains(&found.trimmed), "trimmed", || {
            format!("the reply reports {} of {passed:?} trimmed events in {spans:?}", found.trimmed)
        })?;
        wanted.check_page(self.world, &spans, events).map(|()| spans)
    }
}

impl FilteredReply {
    /// Returns whether the reply is empty although events were requested, in which case a blocking read must have
    /// waited for its full timeout.
    fn must_wait(&self) -> bool {
        self.events.is_empty() && self.count > 0
    }
}
