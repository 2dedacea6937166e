//! Passes the results of every kind of client to the checkers.

use std::cell::RefCell;
use std::path::Path;

use sierradb_io::sim::SimHost;
use sierradb_protocol::reply::StreamInfo;
use uuid::Uuid;

use super::keyspace::{Keyspace, KeyspaceSize};
use crate::config::FaultClass;
use crate::disks::{DIR, Disks};
use crate::history::{AppendAck, AppendFailure, SeenEvent, StreamKey, Submission, SubmittedEvent};
use crate::oracle::corruption::{self, CorruptBuckets};
use crate::oracle::disk_log::DiskLog;
use crate::oracle::ledger::{Ledger, OpId, OpOutcome};
use crate::oracle::order::OrderModel;
use crate::oracle::removals::RemovalCounts;
use crate::oracle::times::{self, SeekTarget};
use crate::oracle::{acked, atomic, full_disk, gapless, idempotent, provenance, version_conflicts};
use crate::violation::{CheckResult, Violation, require};

/// The models and checker state shared by all clients of a run.
#[derive(Debug)]
pub struct Oracle {
    /// The first (or only) server machine.
    pub host: SimHost,
    /// The durable contents of the single disk, or of a majority of the cluster's disks.
    pub disks: Disks,
    /// The class of faults injected in addition to crashes.
    pub trouble: FaultClass,
    /// Number of partitions in the database.
    pub partitions: u16,
    /// Number of buckets in the database.
    pub buckets: u16,
    /// The keys and streams that clients write to.
    pub keyspace: Keyspace,
    /// The record of all submissions and client observations.
    pub ledger: RefCell<Ledger>,
    /// The durable log, as read from the disks.
    pub disk_log: RefCell<DiskLog>,
    /// The event order that `EALL … ORDERED` replies have reported so far.
    pub order: RefCell<OrderModel>,
    /// The buckets with injected corruption.
    pub corruption: RefCell<CorruptBuckets>,
    /// Whether the disk was filled up in this boot.
    pub is_full: RefCell<bool>,
    /// Whether events may be erased or trimmed in this run.
    pub has_removals: bool,
}

/// The parameters of a scan request.
#[derive(Debug, Clone)]
pub struct Scan {
    /// A description of the target, for violation messages.
    pub what: String,
    /// The partition that is read.
    pub partition: u16,
    /// The first requested position.
    pub start: u64,
    /// The length of the stream or partition that clients had observed when the request was sent.
    pub floor: u64,
    /// Whether the scan runs backwards from the end to `start`.
    pub is_backward: bool,
    /// The last requested position, if the range is bounded.
    pub last: Option<u64>,
}

/// An attempt to append.
#[derive(Debug, Clone, Copy)]
pub struct AppendAttempt {
    /// The id of the submission that is being appended.
    pub op: OpId,
    /// The server boot count at the time when the attempt ended.
    pub boot: u64,
    /// Whether the submission was known to be stored when the attempt began.
    pub was_stored: bool,
    /// The number of events that clients had seen in the first event's stream when the attempt began.
    pub version_floor: u64,
    /// Whether the attempt may have to claim a stream id, which can need any bucket.
    pub may_claim: bool,
}

impl Oracle {
    /// Creates empty models for a database that will be created in `dir`.
    pub fn new(
        host: SimHost,
        dir: &Path,
        trouble: FaultClass,
        buckets: u16,
        places: KeyspaceSize,
    ) -> Self {
        let mut corruption = CorruptBuckets::default();
        if trouble == FaultClass::Garbage {
            (0..buckets).for_each(|bucket| corruption.insert(bucket));
        }
        Self {
            disks: Disks::new(vec![host.clone()], 1, 1),
            host,
            trouble,
            partitions: places.partitions,
            buckets,
            keyspace: Keyspace::new(places),
            ledger: RefCell::new(Ledger::default()),
            disk_log: RefCell::new(DiskLog::new(dir, buckets)),
            order: RefCell::default(),
            corruption: RefCell::new(corruption),
            is_full: RefCell::new(false),
            has_removals: false,
        }
    }

    /// Reads newly durable frames from the disks.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn read_disks(&self) -> CheckResult {
        if self.trouble == FaultClass::Lying {
            return Ok(());
        }
        let (mut disk_log, mut ledger) = (self.disk_log.borrow_mut(), self.ledger.borrow_mut());
        disk_log.read_new_frames(&self.disks, &ledger)?;
        disk_log.record_generated_ids(&mut ledger);
        Ok(())
    }

    /// Returns each bucket's number of acknowledged removal log records (erasures and trims). A read that starts now
    /// must reflect all of them.
    #[must_use]
    pub fn acknowledged_removals(&self) -> RemovalCounts {
        self.disk_log.borrow().removals.acknowledged.clone()
    }

    /// Returns the first sequence in `start..end` whose event cannot have been trimmed, or `end` if there is none.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn skip_trimmed(&self, partition: u16, start: u64, end: u64) -> CheckResult<u64> {
        let pass = || self.disk_log.borrow().removals.window().skip_trimmed(partition, start, end);
        if self.has_removals && pass() < end {
            self.read_disks()?;
        }
        Ok(pass())
    }

    /// Switches the model to the restored or recovered log on `machine`, and forgets the events missing from that log.
    ///
    /// # Errors
    /// Fails if the log has an event at a different position than a client observed.
    pub fn restart_on(&self, machine: usize) -> CheckResult {
        self.check_order()?;
        self.order.take();
        self.disks.restart_on(machine);
        let old = self.disk_log.replace(DiskLog::new(Path::new(DIR), self.buckets));
        self.read_disks()?;
        self.disk_log.borrow_mut().inherit_redacted();
        let (disk_log, mut ledger) = (self.disk_log.borrow(), self.ledger.borrow_mut());
        let is_stored = |id| disk_log.events().contains_key(&id);
        ledger.retain(|id| is_stored(id) && !disk_log.has_earlier_attempt(&old, id), is_stored);
        ledger.positions().try_for_each(|(id, place)| disk_log.check_position(id, place))?;
        let progress = disk_log.next_positions();
        progress.sequences().iter().for_each(|(it, next)| ledger.raise_sequence(*it, *next));
        progress.versions().iter().for_each(|(it, next)| ledger.raise_version(it, *next));
        Ok(())
    }

    /// Checks a page returned by `EALL … ORDERED`. `next` holds the positions in the page's cursor. The `events` must
    /// already have been passed to [`Oracle::check_event`].
    ///
    /// # Errors
    /// Fails if the page contradicts the append times or an earlier page.
    pub fn check_ordered_page(&self, events: &[SeenEvent], next: &[u64]) -> CheckResult {
        self.order.borrow_mut().add_page(&self.disk_log.borrow(), events, next)?;
        self.check_order()
    }

    /// Checks earlier `EALL … ORDERED` replies against the events that clients have seen since.
    ///
    /// # Errors
    /// Fails if a newly seen event sorts before an event that such a reply has already returned.
    pub fn check_order(&self) -> CheckResult {
        self.order.borrow_mut().check_cursors(&self.disk_log.borrow(), &self.ledger.borrow())
    }

    /// Returns the partition key of a stream, from the workload's keys or else from the stream's first durable event.
    /// An empty stream gets any key of its partition, because its default key could lead to another one.
    pub fn key_of(&self, stream: &StreamKey) -> Option<Uuid> {
        self.keyspace.key_of(stream).or_else(|| {
            let disk_log = self.disk_log.borrow();
            let first = disk_log.event_ids(stream.0, Some(&stream.1.clone().into())).first();
            let key = match first {
                Some(id) => disk_log.events().get(id)?.partition_key,
                None => {
                    let ledger = self.ledger.borrow();
                    let mut submissions = ledger.ops().map(|(_, op)| &op.submission);
                    submissions.find(|it| it.partition == stream.0)?.partition_key
                }
            };
            Some(Uuid::from_u128(key))
        })
    }

    /// Returns whether all stored events must be readable at the end of the run.
    pub fn expects_all_readable(&self) -> bool {
        match self.trouble {
            FaultClass::Rot => !self.disks.is_unreplicated() || self.corruption.borrow().is_undone,
            FaultClass::Garbage | FaultClass::Lying => false,
            FaultClass::Crashes | FaultClass::Derived | FaultClass::Errors | FaultClass::Full => {
                true
            }
        }
    }

    /// Records the start of an append attempt.
    pub fn begin_append(&self, op: OpId, boot: u64) -> AppendAttempt {
        let mut ledger = self.ledger.borrow_mut();
        let was_stored = ledger.op(op).outcome == OpOutcome::Stored;
        ledger.begin_attempt(op);
        let Submission { partition, events, .. } = &*ledger.op(op).submission;
        let floor_of =
            |first: &SubmittedEvent| ledger.version_floor(&(*partition, first.stream.clone()));
        let may_claim = events.iter().any(|it| floor_of(it) == 0);
        AppendAttempt {
            op,
            boot,
            was_stored,
            version_floor: events.first().map_or(0, floor_of),
            may_claim,
        }
    }

    /// Checks and records an acknowledged append.
    ///
    /// # Errors
    /// Fails if the acknowledgement violates a guarantee.
    pub fn check_ack(
        &self,
        attempt: AppendAttempt,
        partition: u16,
        answer: &AppendAck,
    ) -> CheckResult {
        let mut ledger = self.ledger.borrow_mut();
        if self.trouble == FaultClass::Lying {
            // A disk that lies about fsync may already have lost the append, so treat the append's outcome as unknown.
            ledger.record_unknown(attempt.op, attempt.boot);
            return Ok(());
        }
        // Refresh the model from the disks first, because it may still have these events in an uncommitted frame that
        // has since been replaced.
        let mut disk_log = self.disk_log.borrow_mut();
        disk_log.read_new_frames(&self.disks, &ledger)?;
        acked::check_ack(&mut ledger, attempt.op, answer, attempt.was_stored)?;
        disk_log.check_ack(partition, answer)?;
        let Some((id, ..)) = answer.events.first() else { return Ok(()) };
        self.disks.require_quorum((partition, answer.sequences.start), *id)
    }

    /// Checks and records a failed append. `text` is the error message.
    ///
    /// # Errors
    /// Fails if neither the history nor an injected fault justifies the error.
    pub fn check_failure(
        &self,
        attempt: AppendAttempt,
        failure: &AppendFailure,
        text: &str,
    ) -> CheckResult {
        let AppendAttempt { op, boot, was_stored, version_floor, may_claim } = attempt;
        if self.trouble != FaultClass::Lying {
            idempotent::check_rejection(&self.ledger.borrow(), op, failure, was_stored)?;
        }
        let mut ledger = self.ledger.borrow_mut();
        let submission = std::rc::Rc::clone(&ledger.op(op).submission);
        let is_excused = self.may_reject_appends(submission.partition)
            || may_claim && (0..self.buckets).any(|it| self.may_reject_appends(it));
        let bucket = (!may_claim).then_some(submission.partition % self.buckets);
        let broken = |checker: &str, code: &str| {
            Err(Violation::new(checker, code, format!("submission {op}: {text}")))
        };
        match failure {
            AppendFailure::Unknown => ledger.record_unknown(op, boot),
            AppendFailure::WrongVersion { stream, next } => {
                self.check_conflict(&mut ledger, &submission, stream, *next, version_floor)?;
                ledger.record_rejection(op, boot, true);
            }
            AppendFailure::Duplicate | AppendFailure::KeyMismatch => {
                ledger.record_rejection(op, boot, true)
            }
            AppendFailure::Unavailable if !is_excused => return broken("recovery", "refusing"),
            AppendFailure::Unreadable
                if !is_excused && !self.corruption.borrow().is_unreadable(bucket) =>
            {
                return broken("damage", "invented");
            }
            AppendFailure::Busy
            | AppendFailure::Unavailable
            | AppendFailure::Unreadable
            | AppendFailure::TooLarge => {
                ledger.record_rejection(op, boot, false);
            }
        }
        Ok(())
    }

    /// Checks a version conflict: the reported version must be current and durable, and must fail one of the append's
    /// expectations. `first_floor` is [`AppendAttempt::version_floor`].
    fn check_conflict(
        &self,
        ledger: &mut Ledger,
        submission: &Submission,
        stream: &str,
        next: u64,
        first_floor: u64,
    ) -> CheckResult {
        let key = (submission.partition, stream.to_owned());
        if submission.events.first().is_some_and(|first| first.stream == stream) {
            // A restore since the attempt began can have lowered the floor.
            acked::check_stream_end(&key, next, first_floor.min(ledger.version_floor(&key)))?;
        }
        let of_stream = |draft: &&SubmittedEvent| draft.stream == stream;
        let unmet =
            submission.events.iter().filter(of_stream).any(|draft| !draft.expected.is_met_by(next));
        if !unmet {
            let detail =
                format!("stream {key:?} at {next} meets every expectation of the rejected append");
            return Err(Violation::new("acked", "wrong-refusal", detail));
        }
        // If the rejected append has several events for this stream, the version in the error may include its own
        // earlier events, which were never stored.
        let of_itself = submission.events.iter().filter(of_stream).count() as u64 - 1;
        if self.trouble != FaultClass::Lying {
            let mut disk_log = self.disk_log.borrow_mut();
            disk_log.read_new_frames(&self.disks, ledger)?;
            version_conflicts::check_rejection(&disk_log, &key, next.saturating_sub(of_itself))?;
            if of_itself == 0 {
                ledger.raise_version(&key, next);
            }
        }
        Ok(())
    }

    /// Checks an event that was read or pushed, and records its position unless disks lie about syncs.
    ///
    /// # Errors
    /// Fails if the event was never submitted, has moved, or is not durable.
    pub fn check_event(&self, seen: &SeenEvent) -> CheckResult<OpId> {
        if self.ledger.borrow().position(seen.id).is_none() {
            // Read the disks first: the event may have a server-generated id that the ledger lacks, or may have
            // replaced an uncommitted frame.
            self.read_disks()?;
        }
        let mut ledger = self.ledger.borrow_mut();
        match self.trouble {
            FaultClass::Lying => provenance::find_submission(&ledger, seen).map(|(op, _)| op),
            _ => {
                let is_new = seen.sequence >= ledger.sequence_floor(seen.partition);
                if seen.is_removable() {
                    let mut disk_log = self.disk_log.borrow_mut();
                    if disk_log.removals.window().check(seen).is_err() {
                        disk_log.read_new_frames(&self.disks, &ledger)?;
                    }
                    disk_log.removals.window().check(seen)?;
                }
                let op = acked::check_read_event(&mut ledger, seen)?;
                self.disk_log.borrow_mut().check_read_event(&self.disks, &ledger, seen)?;
                if is_new {
                    self.disks.require_quorum((seen.partition, seen.sequence), seen.id)?;
                }
                Ok(op)
            }
        }
    }

    /// Checks the result of a lookup by event id. `was_pinned` is true if the event was known to be stored before the
    /// request.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn check_lookup(
        &self,
        id: u128,
        was_pinned: bool,
        found: Option<&SeenEvent>,
    ) -> CheckResult {
        if let Some(seen) = found {
            self.check_event(seen)?;
        }
        if self.trouble != FaultClass::Lying && was_pinned {
            acked::check_found(id, found.is_some() || self.may_be_trimmed(id)?)?;
        }
        Ok(())
    }

    /// Returns whether the event `id` may have been trimmed, so that a lookup need not find it.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn may_be_trimmed(&self, id: u128) -> CheckResult<bool> {
        let position = self.disk_log.borrow().events().get(&id).map(SeenEvent::position);
        let Some((partition, sequence)) = position else { return Ok(false) };
        Ok(self.skip_trimmed(partition, sequence, sequence + 1)? > sequence)
    }

    /// Returns the sequences of a scan's events, plus those of the trimmed events that it may have skipped.
    fn covered_sequences(
        &self,
        scan: &Scan,
        events: &[SeenEvent],
        has_more: bool,
    ) -> CheckResult<Vec<u64>> {
        let first = events.first().filter(|_| scan.is_backward && has_more);
        let (mut next, mut sequences) = (first.map_or(scan.start, |it| it.sequence), Vec::new());
        for event in events {
            sequences.extend(next..self.skip_trimmed(scan.partition, next, event.sequence)?);
            sequences.push(event.sequence);
            next = event.sequence + 1;
        }
        if !has_more || first.is_some() {
            sequences.extend(next..self.skip_trimmed(scan.partition, next, scan.floor)?);
        }
        Ok(sequences)
    }

    /// Checks a partition scan that returned `events`, given in ascending order. Returns the sequence after the batch.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn check_partition_scan(
        &self,
        scan: &Scan,
        events: &[SeenEvent],
        has_more: bool,
    ) -> CheckResult<u64> {
        let positions = self.covered_sequences(scan, events, has_more)?;
        let end = self.check_scan(scan, &positions, has_more)?;
        let mut origins = Vec::with_capacity(events.len());
        for seen in events {
            let op = self.check_event(seen)?;
            let nth = self.ledger.borrow().position(seen.id).map_or(0, |place| place.nth);
            // Exclude removable events from the atomicity check, because a trim may hide part of a transaction.
            origins.extend((!seen.is_removable()).then_some((op, nth)));
        }
        if self.trouble != FaultClass::Lying {
            let reaches_end = scan.last.is_none() && (scan.is_backward || !has_more);
            atomic::check_partition_scan(&self.ledger.borrow(), &origins, reaches_end)?;
        }
        self.check_end(scan, end, has_more)
    }

    /// Checks a stream scan that returned `events`, given in ascending order. Returns the version after the batch.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn check_stream_scan(
        &self,
        scan: &Scan,
        events: &[SeenEvent],
        has_more: bool,
    ) -> CheckResult<u64> {
        let positions: Vec<u64> = events.iter().map(|seen| seen.version).collect();
        let end = self.check_scan(scan, &positions, has_more)?;
        for seen in events {
            require(seen.partition == scan.partition, "cache-equal", "other-partition", || {
                format!("{} has returned an event of partition {}", scan.what, seen.partition)
            })?;
            self.check_event(seen)?;
        }
        self.check_end(scan, end, has_more)
    }

    /// Checks and records the reported end of a stream. `floor` is the end observed before the request.
    ///
    /// # Errors
    /// Fails if `next` is below `floor`.
    pub fn check_stream_end(&self, stream: &StreamKey, next: u64, floor: u64) -> CheckResult {
        if self.trouble == FaultClass::Lying {
            return Ok(());
        }
        acked::check_stream_end(stream, next, floor)?;
        self.ledger.borrow_mut().raise_version(stream, next);
        Ok(())
    }

    /// Checks and records the reported end of a partition. `floor` is the end observed before the request.
    ///
    /// # Errors
    /// Fails if `next` is below `floor`.
    pub fn check_partition_end(&self, partition: u16, next: u64, floor: u64) -> CheckResult {
        if !self.may_be_corrupt(partition) {
            acked::check_partition_end(partition, next, floor)?;
        }
        if self.trouble != FaultClass::Lying {
            self.ledger.borrow_mut().raise_sequence(partition, next);
        }
        Ok(())
    }

    /// Checks a reply to `ESEEK` or `EPSEEK` for `time_ms`. `floor` is the end of the stream or partition observed
    /// before the request. `may_read` returns whether the user may read a stream, if that is known.
    ///
    /// # Errors
    /// Fails if `found` is not the first event at or after `time_ms`.
    pub fn check_seek(
        &self,
        searched: &SeekTarget,
        time_ms: u64,
        floor: u64,
        found: Option<u64>,
        may_read: impl Fn(&[u8]) -> Option<bool>,
    ) -> CheckResult {
        if self.may_be_corrupt(searched.partition()) {
            return Ok(());
        }
        let mut disk_log = self.disk_log.borrow_mut();
        disk_log.read_new_frames(&self.disks, &self.ledger.borrow())?;
        times::check_seek(&disk_log, searched, time_ms, floor, found, may_read)
    }

    /// Checks an `ESINFO` reply. `floor` is the stream's end observed before the request.
    ///
    /// # Errors
    /// Fails if the reply is stale, or its last event does not match the durable log.
    pub fn check_stream_info(
        &self,
        stream: &StreamKey,
        info: Option<&StreamInfo>,
        floor: u64,
    ) -> CheckResult {
        let next = info.map_or(0, |info| info.stream_version + 1);
        self.check_stream_end(stream, next, floor)?;
        let Some(info) = info.filter(|_| self.trouble != FaultClass::Lying) else { return Ok(()) };
        let mut disk_log = self.disk_log.borrow_mut();
        disk_log.read_new_frames(&self.disks, &self.ledger.borrow())?;
        let is_it = disk_log.events().get(&info.last_event_id.as_u128()).is_some_and(|last| {
            (last.partition, last.version) == (stream.0, info.stream_version)
                && last.stream == stream.1.as_bytes()
                && last.sequence == info.last_partition_sequence
                && last.name == info.last_event_name
        });
        require(is_it, "acked", "described", || format!("wrong last event of {stream:?}: {info:?}"))
    }

    fn check_scan(&self, scan: &Scan, positions: &[u64], has_more: bool) -> CheckResult<u64> {
        let first = positions.first().copied().unwrap_or(scan.start);
        let end = positions.last().map_or(scan.start, |last| last + 1);
        gapless::check_consecutive(&scan.what, first, positions.iter().copied())?;
        let is_anchored =
            if scan.is_backward { has_more || first == scan.start } else { first == scan.start };
        if let Some(last) = scan.last.filter(|last| *last + 1 < end) {
            let detail = format!("{} up to {last}: the reply goes up to {}", scan.what, end - 1);
            return Err(Violation::new("index-scan", "beyond", detail));
        }
        if !is_anchored && !self.may_be_corrupt(scan.partition) {
            let detail = format!("{} from {}: the reply begins at {first}", scan.what, scan.start);
            return Err(Violation::new("gapless", "scan", detail));
        }
        if has_more && positions.is_empty() {
            let detail = format!("{} from {}: empty reply claims more", scan.what, scan.start);
            return Err(Violation::new("index-scan", "no-progress", detail));
        }
        Ok(end)
    }

    /// Checks that a scan which claims to have reached the end includes all events known before the request. Called
    /// after the other scan checks, because their violations are more specific.
    fn check_end(&self, scan: &Scan, end: u64, has_more: bool) -> CheckResult<u64> {
        if self.trouble != FaultClass::Lying && (scan.is_backward || !has_more) {
            corruption::check_not_truncated(&scan.what, end, scan.floor)?;
        }
        Ok(end)
    }

    /// Returns whether injected faults may have corrupted or lost data of `partition`.
    pub fn may_be_corrupt(&self, partition: u16) -> bool {
        self.trouble == FaultClass::Lying
            || self.corruption.borrow().contains(partition % self.buckets)
    }

    /// Returns whether injected faults justify rejecting appends to `partition`.
    pub fn may_reject_appends(&self, partition: u16) -> bool {
        match self.trouble {
            FaultClass::Crashes | FaultClass::Derived => false,
            FaultClass::Errors | FaultClass::Full | FaultClass::Lying => true,
            FaultClass::Rot | FaultClass::Garbage => self.may_be_corrupt(partition),
        }
    }

    /// Checks a read error. `bucket` is the bucket that was read, if known.
    ///
    /// # Errors
    /// Fails if no injected fault justifies the error.
    pub fn check_read_error(&self, bucket: Option<u16>, text: &str) -> CheckResult {
        let corruption = self.corruption.borrow();
        let is_excused = match self.trouble {
            _ if corruption.is_unreadable(bucket) => true,
            FaultClass::Lying => true,
            FaultClass::Rot | FaultClass::Garbage => {
                bucket.map_or(corruption.has_any(), |bucket| corruption.contains(bucket))
            }
            FaultClass::Full => return full_disk::check_read(Some(text)),
            FaultClass::Crashes | FaultClass::Derived | FaultClass::Errors => false,
        };
        if is_excused { Ok(()) } else { Err(Violation::new("damage", "invented", text)) }
    }
}
