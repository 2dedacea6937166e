//! Checks replies to `EREAD`, `EALL` and `ESTREAMS`. A page must contain exactly the items between its start and next
//! positions, and may stop before the end of the log only at a count or byte limit.

use bytes::Bytes;
use sierradb_protocol::command::{EAll, ERead, EStreams, ReadSources};
use sierradb_protocol::{Cursor, CursorFault, ErrorCode, PartitionId, Refusal, Value};

use super::client::{Client, PendingRequest};
use super::log::{self, LogBounds, Source, StartPositions, data_bytes};
use super::replies::{Reply, bulk, ensure, map, number_after, short_debug, simple_string, uuid};
use crate::history::SeenEvent;
use crate::violation::CheckResult;
use crate::workload::context::now_ms;

/// The longest time for which a read blocks if its position is beyond the end of the log.
const AHEAD_WAIT_MS: u64 = 1_000;

/// Number of bytes that an event's `erased` flag adds to the size of a reply.
const MARKER_BYTES: u64 = 4;

impl Client<'_> {
    /// Checks that a page ending at `next` respects the count and byte limits. Returns whether one more event might
    /// have exceeded a limit.
    fn is_page_full(
        &self,
        starts: &StartPositions,
        next: &[u64],
        events: &[SeenEvent],
        count: u64,
        max_bytes: u64,
    ) -> CheckResult<bool> {
        let (len, bytes) = (events.len() as u64, events.iter().map(data_bytes).sum::<u64>());
        ensure(len <= count && (len <= 1 || bytes <= max_bytes), "page-size", || {
            format!("got {len} events with {bytes} bytes; the limits are {count} and {max_bytes}")
        })?;
        // Include the `erased` flags in the reply size. Then look for a following event that would not have fitted,
        // skipping over events that may be trimmed.
        let bytes = bytes + MARKER_BYTES * (events.iter().filter(|it| it.is_erased).count() as u64);
        let disk_log = self.world.disk_log.borrow();
        let window = disk_log.removals.window();
        let mut following = starts.iter().zip(next).flat_map(|((source, _), next)| {
            let last = if source.stream.is_none() {
                window.skip_trimmed(source.partition, *next, u64::MAX)
            } else {
                *next
            };
            (*next..=last).filter_map(|it| source.event_at(self.world, it))
        });
        let size = |it: &SeenEvent| {
            data_bytes(it) + MARKER_BYTES * u64::from(window.may_be_erased(it.position()))
        };
        Ok(len == count || (len > 0 && following.any(|it| bytes + size(&it) > max_bytes)))
    }

    /// Checks that `events` are exactly the events between each source's start and its position in `next`. Returns
    /// whether every source was read up to the end that clients had already observed.
    fn check_progress(
        &self,
        starts: &StartPositions,
        next: &[u64],
        events: &[SeenEvent],
        trimmed: u64,
        bounds: &LogBounds,
    ) -> CheckResult<bool> {
        let (mut total, mut has_all, mut passed, mut unknown) = (0, true, 0, 0);
        for ((source, start), next) in starts.iter().zip(next) {
            let (least, most) = bounds.len_range(self.world, source);
            let found: Vec<_> = events.iter().filter_map(|it| source.position(it)).collect();
            let first = next.saturating_sub(found.len() as u64);
            let is_right = if source.has_removals(self.world) {
                let first = start.unwrap_or(found.first().copied().unwrap_or(*next));
                let disk_log = &self.world.disk_log.borrow();
                let read = bounds.read_checker(disk_log, source);
                let own = events.iter().filter(|it| it.partition == source.partition);
                passed += read.check_span(first..*next, own)?;
                unknown += start.map_or(first.saturating_sub(least), |_| 0);
                (first..=most.max(start.unwrap_or(0))).contains(next)
                    && (start.is_some() || first >= least)
            } else {
                start.map_or((least..=most).contains(&first), |it| it == first)
                    && found.iter().copied().eq(first..*next)
                    && (found.is_empty() || *next <= most)
            };
            // Skip the check if the request lists one stream twice, under two keys of the same partition, because its
            // events are then delivered twice.
            let is_repeated = starts.iter().filter(|it| it.0 == *source).count() > 1;
            if is_repeated {
                return Ok(true);
            }
            ensure(is_right, "page", || {
                format!(
                    "{source:?} from {start:?}, with {least} to {most} events: got {} and the position {next}",
                    short_debug(&found)
                )
            })?;
            total += found.len();
            has_all &= *next >= least;
        }
        ensure(total == events.len() && next.len() == starts.len(), "page", || {
            format!("{total} of {} events belong to the {} sources", events.len(), starts.len())
        })?;
        ensure((passed..=passed + unknown).contains(&trimmed), "trimmed", || {
            format!("the reply reports {trimmed} of {passed} trimmed events")
        })?;
        Ok(has_all)
    }

    /// Checks the `ahead` field of a reply or frame, which lists the sources whose start position lies beyond their
    /// end.
    pub(super) fn check_ahead(
        &self,
        starts: &StartPositions,
        ahead: &[(Bytes, u64)],
        bounds: &LogBounds,
    ) -> CheckResult {
        let is_true = |(name, end): &(Bytes, u64)| {
            starts.iter().any(|(source, start)| {
                let (least, most) = bounds.len_range(self.world, source);
                source.name() == name && Some(*end) < *start && (least..=most).contains(end)
            })
        };
        let is_missing = |(source, start): &(Source, Option<u64>)| {
            *start > Some(bounds.len_range(self.world, source).1)
                && !ahead.iter().any(|it| it.0 == source.name())
        };
        let is_right =
            ahead.iter().all(is_true) && !(bounds.is_complete && starts.iter().any(is_missing));
        ensure(is_right, "ahead", || format!("got {ahead:?} for {starts:?} within {bounds:?}"))
    }

    pub(super) fn check_eread(
        &self,
        pending: &PendingRequest,
        command: &ERead,
        reply: Reply<'_>,
    ) -> CheckResult {
        let starts = match &command.sources {
            ReadSources::Streams { sources, from } => log::stream_starts(self.world, sources, from),
            ReadSources::Partitions { partitions, from } => {
                match log::partition_starts(self.world, partitions, from) {
                    Ok(starts) if command.filter.is_empty() => starts,
                    Ok(starts) => return self.check_search(pending, command, &starts, None, reply),
                    Err(error) => return reply.require_refusal(&error.into()),
                }
            }
            ReadSources::Key { key, from } => {
                let partition = PartitionId::of_key(key.uuid(), self.world.partitions).get();
                let starts = vec![(Source::partition(partition), from.map(log::clamp_position))];
                return self.check_search(
                    pending,
                    command,
                    &starts,
                    Some(key.uuid().as_u128()),
                    reply,
                );
            }
        };
        let ((events, field), bounds) =
            (reply.check_events(self.world)?, self.log_bounds(pending)?);
        let (next, ahead) = reply.parse_eread(&starts, field, None)?;
        let has_all =
            self.check_progress(&starts, &next, &events, reply.trimmed_count(), &bounds)?;
        let max_bytes = command.bytes.unwrap_or(u64::MAX).min(self.reply_limit());
        let is_full = self.is_page_full(&starts, &next, &events, command.count(), max_bytes)?;
        let is_long_enough = has_all || is_full || !(bounds.is_complete || events.is_empty());
        ensure(is_long_enough, "page-short", || {
            format!("the reply ends at {next:?}, within {bounds:?}")
        })?;
        self.check_ahead(&starts, &ahead, &bounds)?;
        let block_ms = command.block_ms.filter(|_| events.is_empty() && !is_full);
        self.check_waited(pending, block_ms, !ahead.is_empty())
    }

    /// Checks that a read with an empty reply has waited for `block_ms`.
    pub(super) fn check_waited(
        &self,
        pending: &PendingRequest,
        block_ms: Option<u64>,
        is_ahead: bool,
    ) -> CheckResult {
        let Some(block_ms) = block_ms else { return Ok(()) };
        let block_ms = if block_ms == 0 { u64::MAX } else { block_ms };
        let due_ms = if is_ahead { block_ms.min(AHEAD_WAIT_MS) } else { block_ms };
        let waited_ms = now_ms() - pending.sent_ms;
        // Allow slack for clock ticks and drift. During faults, also accept an early reply, which a server sends when
        // it shuts down.
        let slack_ms = 2 * self.env.spec().settings.tick_ms + 2;
        ensure(waited_ms + slack_ms >= due_ms || !self.is_fault_free(), "block", || {
            format!("the reply is empty after {waited_ms} of {due_ms} ms")
        })
    }

    /// Returns each partition's start position from a request's cursor, or `None` if the server correctly rejected the
    /// cursor.
    pub(super) fn cursor_starts(
        &self,
        cursor: &Cursor,
        bounds: &LogBounds,
        reply: Reply<'_>,
    ) -> CheckResult<Option<StartPositions>> {
        let (count, id) = (self.world.partitions, self.args.database_id.unwrap_or_default());
        let next = match cursor.positions(id, count) {
            Ok(next) => next.iter().copied().chain(std::iter::repeat(0)),
            Err(fault) => {
                let refusal = match fault {
                    CursorFault::Partitions(cursor) => Refusal::OtherDatabase { cursor, count },
                    CursorFault::Database => Refusal::ForeignCursor,
                    CursorFault::Changed => Refusal::ChangedCursor,
                };
                return reply.require_refusal(&refusal).map(|()| None);
            }
        };
        let starts: StartPositions =
            (0..count).map(Source::partition).zip(next.map(Some)).collect();
        let marked =
            ["of partition ", "at sequence ", "has only "].map(|it| number_after(reply.value, it));
        let [Some(partition), Some(next), Some(end)] = marked else {
            return self.check_ahead(&starts, &[], bounds).map(|()| Some(starts));
        };
        let partition = partition.to_string();
        let named = starts.into_iter().filter(|it| it.0.name() == partition && it.1 == Some(next));
        self.check_ahead(&named.collect(), &[(partition.clone().into(), end)], bounds)?;
        reply.require_refusal(&Refusal::CursorAhead { partition, next, end }).map(|()| None)
    }

    /// Checks the format of an `EALL` or `ESTREAMS` reply. `items` builds the expected list of events or streams.
    /// Returns the reply's cursor without its checksum, and `has_more`.
    pub(super) fn read_page(
        &mut self,
        reply: Reply<'_>,
        items: impl FnOnce(&Self, &[u64]) -> (&'static str, Value),
    ) -> CheckResult<(Cursor, bool)> {
        let text = reply.parse_field("cursor", Value::text)?;
        let has_more = reply.parse_field("has_more", Value::boolean)?;
        let cursor = Cursor::from_word(text.as_bytes()).ok_or_else(|| reply.format_violation())?;
        let id = self.args.database_id.unwrap_or_default();
        let next = cursor.positions(id, self.world.partitions);
        let next = next.map_err(|_| reply.format_violation())?.to_vec();
        let sealed = Cursor::sealed(cursor.turn, next.clone(), id).to_string();
        let head = [("cursor", simple_string(&sealed)), ("has_more", Value::Boolean(has_more))];
        let fields = head.into_iter().chain([items(self, &next)]).chain(reply.trimmed_entry());
        reply.require("page", map(fields))?;
        let turn = cursor.turn;
        self.args.cursors = vec![cursor];
        Ok((Cursor { turn, next }, has_more))
    }

    /// Checks a reply to `EALL`. Returns its events and next positions, which are empty if the cursor was refused.
    pub(super) fn check_eall(
        &mut self,
        pending: &PendingRequest,
        command: &EAll,
        reply: Reply<'_>,
    ) -> CheckResult<(Vec<SeenEvent>, Vec<u64>)> {
        let bounds = self.log_bounds(pending)?;
        let Some(starts) = self.cursor_starts(&command.cursor, &bounds, reply)? else {
            return Ok(Default::default());
        };
        let (events, field) = reply.check_events(self.world)?;
        let (Cursor { next, .. }, has_more) = self.read_page(reply, |_, _| ("events", field))?;
        let has_all =
            self.check_progress(&starts, &next, &events, reply.trimmed_count(), &bounds)?;
        let is_full =
            self.is_page_full(&starts, &next, &events, command.count(), self.reply_limit())?;
        let mut sources = starts.iter().zip(&next);
        let has_rest = sources.any(|(it, next)| *next < bounds.len_range(self.world, &it.0).1);
        let is_right = match has_more {
            true => !bounds.is_complete || (has_rest && (is_full || has_all)),
            false => has_all,
        };
        ensure(is_right, "has-more", || {
            format!("has_more is {has_more} at {next:?}, within {bounds:?}")
        })?;
        Ok((events, next))
    }

    /// Returns whether a fault explains the rejection of an ordered read. Ordered reads depend on every bucket's disk,
    /// and the first ordered read also needs every node to be reachable.
    pub(super) fn is_order_error_excused(
        &self,
        pending: &PendingRequest,
        reply: Reply<'_>,
    ) -> bool {
        let Value::Error { code: ErrorCode::TryAgain, text } = reply.value else { return false };
        self.env.is_flag_error_excused(text)
            || (text.contains("order is not final") && !self.is_healthy_since(pending.sent_ms))
    }

    pub(super) fn check_estreams(
        &mut self,
        pending: &PendingRequest,
        command: &EStreams,
        reply: Reply<'_>,
    ) -> CheckResult {
        let bounds = self.log_bounds(pending)?;
        let Some(starts) = self.cursor_starts(&command.cursor, &bounds, reply)? else {
            return Ok(());
        };
        let prefix = command.prefix.clone().unwrap_or_default();
        let (cursor, has_more) = self.read_page(reply, |client, next| {
            let passed = starts.iter().zip(next).flat_map(|((source, start), next)| {
                (start.unwrap_or(0)..*next).map_while(|it| source.event_at(client.world, it))
            });
            let listed = passed.filter(|it| it.version == 0 && it.stream.starts_with(&prefix));
            let listed = listed.map(|it| {
                map([("stream_id", bulk(&it.stream)), ("partition_key", uuid(it.partition_key))])
            });
            ("streams", Value::Array(listed.collect()))
        })?;
        let len = reply.parse_field("streams", Value::items)?.len() as u64;
        let finished = command.cursor.turn..if has_more { cursor.turn } else { u16::MAX };
        let is_placed = |((source, start), next): (&(Source, Option<u64>), &u64)| {
            let ((least, most), start) = (bounds.len_range(self.world, source), start.unwrap_or(0));
            (start..=most.max(start)).contains(next)
                && (*next >= least || !finished.contains(&source.partition))
        };
        let may_stop = len == command.count() || !bounds.is_complete;
        let is_right = len <= command.count()
            && starts.iter().zip(&cursor.next).all(is_placed)
            && if has_more { may_stop } else { cursor.turn == 0 };
        ensure(is_right, "streams", || {
            format!("{len} streams up to {cursor:?}, has_more {has_more}, within {bounds:?}")
        })
    }
}
