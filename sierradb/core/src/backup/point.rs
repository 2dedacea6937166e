//! Finds the event counts of any moment in a backup, and the range of the moments that can be restored exactly.
//!
//! Append times never fall within a log, so the transactions up to a moment are a prefix of each log. Together they are
//! a prefix of the order of `EALL … ORDERED`. Notes are cut by the same rule, so trims, users and the positions of
//! groups are those of that moment.
//!
//! A moment is exact unless the backup may lack an earlier transaction, or has dropped content that was visible then.
//! A time is also refused if the snapshots show that the append times after it are false.

use std::collections::VecDeque;

use sierradb_protocol::{PartitionId, Position};

use super::copy::CopyEnd;
use super::error::BackupError;
use super::files::{LogFiles, LogReader};
use super::mirror::{Mirror, frames_after};
use super::origin::{LogPlace, Snapshot};
use super::report::{OnReport, Report};
use super::trims::TrimReplay;
use crate::base::removal::Removal;
use crate::index::removed::EventSet;
use crate::index::removed::frames::{compacted_sequences, has_feature_notes, has_notes, removals};
use crate::segment::event_codec::append_time_ns;
use crate::segment::file::{ActiveSegment, FIRST_LOG_INDEX};
use crate::segment::frame::{self, Frame};

const NANOS_PER_MS: u64 = 1_000_000;

/// An append time counts as false if it is more than this after a snapshot that has the transaction. Elections alone
/// put append times ahead by a second each.
const CLOCK_AHEAD_MS: u64 = 10_000;

/// A moment up to which a restore copies the events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestorePoint {
    /// The end of this millisecond since the Unix epoch, by the append times of the transactions.
    TimeMs(u64),
    /// The end of the transaction that has the event with this position.
    Position(Position),
}

/// The moments that a backup can restore exactly, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreRange {
    /// The first moment.
    pub first_ms: u64,
    /// The last moment, which is included.
    pub last_ms: u64,
}

/// Why a [`RestorePoint`] cannot be restored exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PointError {
    #[error("the backup has no event at or before that moment")]
    BeforeFirstEvent,
    #[error("the backup is not complete up to that moment")]
    AfterEnd,
    #[error("the backup lacks the content of events that were trimmed after that moment")]
    ContentDropped,
    #[error("no event of the backup has that position")]
    UnknownPosition,
    #[error(
        "an early release gave several transactions the append time of that position, and stored them in another order; \
         use a time instead"
    )]
    SharedTime,
    #[error(
        "a server's clock was ahead, so later events have append times in the future, and some may belong before that moment"
    )]
    ClockAhead,
}

impl RestorePoint {
    /// Returns the last position at which a restored transaction may begin.
    fn limit(self) -> Position {
        match self {
            Self::Position(position) => position,
            Self::TimeMs(time_ms) => Position {
                time_ns: time_ms.saturating_mul(NANOS_PER_MS).saturating_add(NANOS_PER_MS - 1),
                partition: PartitionId::new(u16::MAX),
                sequence: u64::MAX,
            },
        }
    }
}

/// A point in a backup that can be restored.
pub(super) struct FoundPoint {
    pub(super) snapshot: Snapshot,
    /// The trims of each log at the point.
    pub(super) trims: Vec<TrimReplay>,
    /// Whether the backup has all transactions up to the point, whatever the clocks of the servers did.
    pub(super) is_proven: bool,
    pub(super) last_event: Option<Position>,
}

/// The append times in a prefix of one log.
#[derive(Clone, Default)]
pub(super) struct LogTimes {
    first_event_ns: Option<u64>,
    last_ns: u64,
    /// The position of the last trim of events whose content the backup lacks. Its time alone does not order it, because
    /// other buckets can have transactions with the same time.
    content_from: Option<Position>,
    /// The number of events that were copied before the newest snapshot was taken.
    earlier_events: u64,
    /// The later events that lack their content. The note that has trimmed them can be newer than the backup.
    recently_dropped: EventSet,
    next_index: u64,
    /// Whether corruption hides the rest of the log.
    pub(super) is_cut_off: bool,
}

impl LogTimes {
    pub(super) fn new(mirror: &Mirror<'_>, log: &LogFiles<'_>) -> Self {
        let previous = mirror.catalog.snapshots().nth_back(1);
        let events = previous.and_then(|it| it.events.get(usize::from(log.bucket_id())).copied());
        Self { earlier_events: events.unwrap_or(0), next_index: FIRST_LOG_INDEX, ..Self::default() }
    }

    /// Ends the log, whose `trims` are complete. Older content that no note trims was already missing in the source,
    /// because that was restored without it.
    pub(super) fn finish(&mut self, trims: &TrimReplay) {
        self.recently_dropped.subtract(&trims.state.collect_events(|it| it.trimmed.clone()));
        if !self.recently_dropped.is_empty() {
            self.content_from = Some(RestorePoint::TimeMs(u64::MAX).limit());
        }
    }

    /// Adds the next frame, which `trims` must not have seen yet. Frames after a gap are ignored.
    pub(super) fn add(&mut self, log: &LogFiles<'_>, frame: &Frame, trims: &TrimReplay) {
        self.is_cut_off |= frame.header.index != self.next_index;
        self.next_index = frame.header.index + 1;
        let Some(time_ns) = append_time_ns(frame).filter(|_| !self.is_cut_off) else { return };
        self.last_ns = time_ns;
        if !has_notes(frame, log.partition_count()) {
            self.first_event_ns.get_or_insert(time_ns);
        }
        if trims.events >= self.earlier_events {
            let partition = frame.header.partition;
            compacted_sequences(frame).for_each(|it| self.recently_dropped.insert(partition, it));
        }
        for removal in removals(frame, log.partition_count()) {
            if matches!(removal, Removal::Trim(targets) if trims.lacks_visible(&targets)) {
                self.content_from = Some(first_position(frame, time_ns));
            }
        }
    }
}

/// Returns the position of the first event of `frame`, whose append time is `time_ns`.
fn first_position(frame: &Frame, time_ns: u64) -> Position {
    let partition = PartitionId::new(frame.header.partition);
    Position { time_ns, partition, sequence: frame.header.first_sequence }
}

/// Returns the range of a backup whose logs were read to their ends, or `None` if it is empty.
pub(super) fn restore_range(mirror: &Mirror<'_>, logs: &[LogTimes]) -> Option<RestoreRange> {
    let first_ns = logs.iter().filter_map(|it| it.first_event_ns).min()?;
    let trims = logs.iter().filter_map(|it| it.content_from);
    let first_ms = trims.map(|it| it.time_ns).fold(first_ns, u64::max) / NANOS_PER_MS;
    let mut last_ms = last_complete_ms(mirror, logs);
    for log in logs.iter().filter(|it| it.is_cut_off) {
        last_ms = last_ms.min((log.last_ns / NANOS_PER_MS).saturating_sub(1));
    }
    (first_ms <= last_ms).then_some(RestoreRange { first_ms, last_ms })
}

/// Returns the last millisecond of which the backup has all transactions. Without a closed time, that is an estimate.
fn last_complete_ms(mirror: &Mirror<'_>, logs: &[LogTimes]) -> u64 {
    let Some(closed) = mirror.catalog.closed else {
        let snapshot_ms = mirror.catalog.snapshots().next_back().map_or(0, |it| it.time_ms);
        return logs.iter().map(|it| it.last_ns / NANOS_PER_MS).fold(snapshot_ms, u64::max);
    };
    (closed.time_ns.saturating_add(1) / NANOS_PER_MS).saturating_sub(1).max(closed.wall_ms)
}

/// Reads each log up to `point`. Only a refusal, or content that is missing at the point, makes it read the rest.
///
/// # Errors
/// Fails with [`BackupError::Point`] if the point cannot be restored exactly, and if the backup cannot be read.
pub(super) async fn find_point(
    mirror: &Mirror<'_>,
    newest: &Snapshot,
    point: RestorePoint,
    on_report: OnReport<'_>,
) -> Result<FoundPoint, BackupError> {
    let (logs, limit) = (mirror.logs(), point.limit());
    let bytes_before = |place: LogPlace| place.bytes_before(newest.segment_size_bytes);
    let total_bytes = logs.iter().map(|log| bytes_before(log.end.position())).sum();
    let (mut scans, mut prefixes, mut done_bytes) = (Vec::new(), Vec::new(), 0);
    for log in &logs {
        let on_read = &mut |place| {
            on_report(Report::Verifying { bytes: done_bytes + bytes_before(place), total_bytes });
        };
        let mut scan = LogScan::new(log, newest, LogTimes::new(mirror, log));
        let prefix = scan.read_prefix(limit, on_read).await;
        prefixes.push(prefix.map_err(|error| log.attribute_error(mirror.dir, error))?);
        scan.release_buffer();
        scans.push(scan);
        done_bytes += bytes_before(log.end.position());
    }
    let times = |scans: &[LogScan<'_>]| scans.iter().map(|it| it.times.clone()).collect::<Vec<_>>();
    let is_proven = mirror.catalog.closed.is_some_and(|it| limit.time_ns <= it.time_ns)
        || scans.iter().all(|it| it.times.last_ns > limit.time_ns);
    let time_ms = limit.time_ns / NANOS_PER_MS;
    let last_event = prefixes.iter().filter_map(|it| it.last_event).max();
    let mut refusal = if !is_proven && time_ms > last_complete_ms(mirror, &times(&scans)) {
        Some(PointError::AfterEnd)
    } else if matches!(point, RestorePoint::Position(_)) && !prefixes.iter().any(|it| it.has_limit)
    {
        Some(PointError::UnknownPosition)
    } else if last_event.is_none() {
        Some(PointError::BeforeFirstEvent)
    } else if matches!(point, RestorePoint::TimeMs(_)) && is_misdated(mirror, &prefixes, time_ms) {
        Some(PointError::ClockAhead)
    } else {
        prefixes.iter().any(|it| it.is_incomplete).then_some(PointError::SharedTime)
    };
    for (scan, prefix) in scans.iter_mut().zip(&prefixes) {
        if refusal.is_none() && prefix.trims.trimmed_later() > 0 {
            scan.read_rest().await?;
            let is_dropped = scan.times.content_from > Some(limit) || scan.times.is_cut_off;
            refusal = is_dropped.then_some(PointError::ContentDropped);
        }
    }
    if let Some(cause) = refusal {
        for scan in &mut scans {
            scan.read_rest().await?;
        }
        return Err(BackupError::Point { cause, range: restore_range(mirror, &times(&scans)) });
    }
    let trims: Vec<_> = prefixes.into_iter().map(|it| it.trims).collect();
    let events = trims.iter().map(|it| it.events).collect();
    Ok(FoundPoint {
        snapshot: Snapshot { time_ms, events, ..newest.clone() },
        trims,
        is_proven,
        last_event,
    })
}

/// Returns whether the first transaction after `prefixes` has a false append time, and may really be from before
/// `time_ms`. After a clock was ahead, all append times stay ahead until the real time has caught up.
fn is_misdated(mirror: &Mirror<'_>, prefixes: &[Prefix], time_ms: u64) -> bool {
    let Some(next_ns) = prefixes.iter().filter_map(|it| it.next_ns).min() else { return false };
    // The same clock can have dated snapshots, but none was taken after the last run.
    let last_run_ms = mirror.catalog.closed.map_or(u64::MAX, |it| it.wall_ms);
    for snapshot in mirror.catalog.snapshots() {
        let taken_ms = snapshot.time_ms.min(last_run_ms);
        if snapshot.events.iter().zip(prefixes).any(|(events, it)| *events > it.trims.events) {
            return next_ns / NANOS_PER_MS > taken_ms.saturating_add(CLOCK_AHEAD_MS);
        }
        if taken_ms >= time_ms {
            break;
        }
    }
    false
}

/// The transactions of one log up to a position.
#[derive(Default)]
struct Prefix {
    trims: TrimReplay,
    /// The position of its last event that is not a note.
    last_event: Option<Position>,
    /// Whether one of its events has that position.
    has_limit: bool,
    /// Whether a transaction from before that position follows the prefix.
    is_incomplete: bool,
    /// The append time of the transaction that follows the prefix.
    next_ns: Option<u64>,
}

/// Reads one log frame by frame, up to the newest snapshot.
struct LogScan<'a> {
    reader: LogReader<'a>,
    /// The end of the frames that were added to `times` and `trims`.
    end: ActiveSegment,
    buffer: VecDeque<Frame>,
    times: LogTimes,
    trims: TrimReplay,
}

impl<'a> LogScan<'a> {
    fn new(log: &'a LogFiles<'a>, newest: &Snapshot, times: LogTimes) -> Self {
        let (end, (buffer, trims)) =
            (CopyEnd::empty(newest, log.bucket_id()).segment, Default::default());
        Self { reader: log.reader(), end, buffer, times, trims }
    }

    /// Reads the transactions that begin at or before `limit`, and then up to the first one with a later time.
    async fn read_prefix(
        &mut self,
        limit: Position,
        on_read: &mut (dyn FnMut(LogPlace) + Send),
    ) -> Result<Prefix, BackupError> {
        let partition_count = self.reader.log.partition_count();
        let (mut prefix, mut trims) = (Prefix::default(), None);
        // A log can begin with the note of the key rule, which every event needs, even one that a slow clock has dated
        // before it.
        let mut is_at_start = true;
        while let Some(frame) = self.next_frame(on_read).await? {
            if let Some(time_ns) = append_time_ns(&frame) {
                let first @ Position { partition, .. } = first_position(&frame, time_ns);
                let sequences = first.sequence..frame.header.next_sequence();
                let is_early = first <= limit;
                let is_event = is_early && !has_notes(&frame, partition_count);
                is_at_start &= has_feature_notes(&frame, partition_count);
                if !is_early && !is_at_start {
                    trims.get_or_insert_with(|| self.trims.clone());
                    prefix.next_ns.get_or_insert(time_ns);
                }
                prefix.is_incomplete |= is_early && trims.is_some();
                if is_event {
                    let sequence = sequences.end.saturating_sub(1);
                    let last = Some(Position { time_ns, partition, sequence });
                    prefix.last_event = prefix.last_event.max(last);
                }
                prefix.has_limit |= is_event
                    && (time_ns, partition) == (limit.time_ns, limit.partition)
                    && sequences.contains(&limit.sequence);
            }
            self.add(&frame)?;
            if trims.is_some() && self.times.last_ns > limit.time_ns {
                break;
            }
        }
        Ok(Prefix { trims: trims.unwrap_or_else(|| self.trims.clone()), ..prefix })
    }

    /// Reads the log to its end, or to its first corruption.
    async fn read_rest(&mut self) -> Result<(), BackupError> {
        while !self.times.is_cut_off {
            let added = match self.next_frame(&mut |_| {}).await {
                Ok(Some(frame)) => self.add(&frame),
                Ok(None) => break,
                Err(error) => Err(error),
            };
            match added {
                Err(BackupError::NoFrame { .. }) => self.times.is_cut_off = true,
                added => added?,
            }
        }
        self.times.finish(&self.trims);
        self.release_buffer();
        Ok(())
    }

    /// Returns the frame after the last one that was added.
    async fn next_frame(
        &mut self,
        on_read: &mut (dyn FnMut(LogPlace) + Send),
    ) -> Result<Option<Frame>, BackupError> {
        if self.trims.events >= self.reader.log.end.events {
            return Ok(None);
        }
        if self.buffer.is_empty() {
            on_read(LogPlace::end_of(&self.end));
            let frames = frames_after(&mut self.reader, LogPlace::end_of(&self.end)).await?;
            if frames.segment != self.end.header().number {
                self.end = ActiveSegment::new(self.end.roll().next_header());
            }
            self.buffer.extend(frame::decode_all(&frames.bytes));
        }
        Ok(self.buffer.pop_front())
    }

    fn add(&mut self, frame: &Frame) -> Result<(), BackupError> {
        let (log, place) = (self.reader.log, LogPlace::end_of(&self.end));
        self.end.try_advance(&frame.header, place.offset).map_err(|it| place.no_frame_error(it))?;
        self.times.add(log, frame, &self.trims);
        self.trims.add(log, frame);
        Ok(())
    }

    /// Frees the frames and the file, because the scans of all buckets exist at once.
    fn release_buffer(&mut self) {
        (self.reader, self.buffer) = (self.reader.log.reader(), VecDeque::new());
    }
}
