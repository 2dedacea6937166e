//! Passes the results of every kind of client to the checkers.

use std::cell::RefCell;
use std::path::Path;

use sierradb_io::sim::SimHost;
use sierradb_protocol::reply::StreamInfo;
use uuid::Uuid;

use super::generate::{Places, PlacesSize};
use crate::config::Trouble;
use crate::disks::{DIR, Disks};
use crate::history::{Acked, Draft, Failure, Seen, StreamKey, Submission};
use crate::oracle::damage::{self, Damage};
use crate::oracle::ghost::Ghost;
use crate::oracle::ledger::{Fate, Ledger, OpId};
use crate::oracle::order::Order;
use crate::oracle::removals::Floors;
use crate::oracle::times::{self, Searched};
use crate::oracle::{acked, atomic, gapless, idempotent, invention, space, version_lin};
use crate::violation::{Checked, Violation, require};

/// The models and checker state shared by all clients of a run.
#[derive(Debug)]
pub struct World {
    /// The first (or only) server machine.
    pub host: SimHost,
    /// The durable contents of the single disk, or of a majority of the cluster's disks.
    pub disks: Disks,
    /// The class of faults injected in addition to crashes.
    pub trouble: Trouble,
    /// Number of partitions in the database.
    pub partitions: u16,
    /// Number of buckets in the database.
    pub buckets: u16,
    /// The keys and streams that clients write to.
    pub places: Places,
    /// The record of all submissions and client observations.
    pub ledger: RefCell<Ledger>,
    /// The durable log, as read from the disks.
    pub ghost: RefCell<Ghost>,
    /// The event order that `EALL … ORDERED` replies have reported so far.
    pub order: RefCell<Order>,
    /// The buckets with injected corruption.
    pub damage: RefCell<Damage>,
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
pub struct Attempt {
    /// The id of the submission that is being appended.
    pub op: OpId,
    /// The server boot count at the time when the attempt ended.
    pub boot: u64,
    /// Whether the submission was known to be stored when the attempt began.
    pub was_stored: bool,
    /// The number of events that clients had seen in the first event's stream when the attempt began.
    pub version_floor: u64,
}

impl World {
    /// Creates empty models for a database that will be created in `dir`.
    pub fn new(
        host: SimHost,
        dir: &Path,
        trouble: Trouble,
        buckets: u16,
        places: PlacesSize,
    ) -> Self {
        let mut damage = Damage::default();
        if trouble == Trouble::Garbage {
            (0..buckets).for_each(|bucket| damage.done(bucket));
        }
        Self {
            disks: Disks::new(vec![host.clone()], 1, 1),
            host,
            trouble,
            partitions: places.partitions,
            buckets,
            places: Places::new(places),
            ledger: RefCell::new(Ledger::default()),
            ghost: RefCell::new(Ghost::new(dir, buckets)),
            order: RefCell::default(),
            damage: RefCell::new(damage),
            is_full: RefCell::new(false),
            has_removals: false,
        }
    }

    /// Reads newly durable frames from the disks.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn advance(&self) -> Checked {
        if self.trouble == Trouble::Lying {
            return Ok(());
        }
        let (mut ghost, mut ledger) = (self.ghost.borrow_mut(), self.ledger.borrow_mut());
        ghost.advance(&self.disks, &ledger)?;
        ghost.name_events(&mut ledger);
        Ok(())
    }

    /// Returns each bucket's number of acknowledged removal log records (erasures and trims). A read that starts now
    /// must reflect all of them.
    #[must_use]
    pub fn acknowledged_removals(&self) -> Floors {
        self.ghost.borrow().removals.acknowledged.clone()
    }

    /// Returns the first sequence in `start..end` whose event cannot have been trimmed, or `end` if there is none.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn pass_trimmed(&self, partition: u16, start: u64, end: u64) -> Checked<u64> {
        let pass = || self.ghost.borrow().removals.window().pass(partition, start, end);
        if self.has_removals && pass() < end {
            self.advance()?;
        }
        Ok(pass())
    }

    /// Switches the model to the restored or recovered log on `machine`, and forgets the events missing from that log.
    ///
    /// # Errors
    /// Fails if the log has an event at a different position than a client observed.
    pub fn restart_on(&self, machine: usize) -> Checked {
        self.check_order()?;
        self.order.take();
        self.disks.restart_on(machine);
        *self.ghost.borrow_mut() = Ghost::new(Path::new(DIR), self.buckets);
        self.advance()?;
        self.ghost.borrow_mut().inherit_redacted();
        let (ghost, mut ledger) = (self.ghost.borrow(), self.ledger.borrow_mut());
        ledger.keep_only(|id| ghost.events().contains_key(&id));
        ledger.places().try_for_each(|(id, place)| ghost.holds_place(id, place))?;
        let progress = ghost.progress();
        progress.sequences().iter().for_each(|(it, next)| ledger.raise_sequence(*it, *next));
        progress.versions().iter().for_each(|(it, next)| ledger.raise_version(it, *next));
        Ok(())
    }

    /// Checks a page returned by `EALL … ORDERED`. `next` holds the positions in the page's cursor. The `events` must
    /// already have been passed to [`World::event`].
    ///
    /// # Errors
    /// Fails if the page contradicts the append times or an earlier page.
    pub fn ordered_page(&self, events: &[Seen], next: &[u64]) -> Checked {
        self.order.borrow_mut().add_page(&self.ghost.borrow(), events, next)?;
        self.check_order()
    }

    /// Checks earlier `EALL … ORDERED` replies against the events that clients have seen since.
    ///
    /// # Errors
    /// Fails if a newly seen event sorts before an event that such a reply has already returned.
    pub fn check_order(&self) -> Checked {
        self.order.borrow_mut().check_claims(&self.ghost.borrow(), &self.ledger.borrow())
    }

    /// Returns the partition key of a stream, from the workload's keys or else from the stream's first durable event.
    pub fn key_of(&self, stream: &StreamKey) -> Option<Uuid> {
        self.places.key_of(stream).or_else(|| {
            let ghost = self.ghost.borrow();
            let first = ghost.ids_of(stream.0, Some(&stream.1.clone().into())).first()?;
            Some(Uuid::from_u128(ghost.events().get(first)?.partition_key))
        })
    }

    /// Returns whether all stored events must be readable at the end of the run.
    pub fn is_whole(&self) -> bool {
        match self.trouble {
            Trouble::Rot => !self.disks.is_one(),
            Trouble::Garbage | Trouble::Lying => false,
            Trouble::Crashes | Trouble::Derived | Trouble::Errors | Trouble::Full => true,
        }
    }

    /// Records the start of an append attempt.
    pub fn begin(&self, op: OpId, boot: u64) -> Attempt {
        let mut ledger = self.ledger.borrow_mut();
        let was_stored = ledger.op(op).fate == Fate::Stored;
        ledger.begin(op);
        let Submission { partition, events, .. } = &*ledger.op(op).submission;
        let floor_of = |first: &Draft| ledger.version_floor(&(*partition, first.stream.clone()));
        Attempt { op, boot, was_stored, version_floor: events.first().map_or(0, floor_of) }
    }

    /// Checks and records an acknowledged append.
    ///
    /// # Errors
    /// Fails if the acknowledgement violates a guarantee.
    pub fn appended(&self, attempt: Attempt, partition: u16, answer: &Acked) -> Checked {
        let mut ledger = self.ledger.borrow_mut();
        if self.trouble == Trouble::Lying {
            // A disk that lies about fsync may already have lost the append, so treat the append's outcome as unknown.
            ledger.unknown(attempt.op, attempt.boot);
            return Ok(());
        }
        // Refresh the model from the disks first, because it may still have these events in an uncommitted frame that
        // has since been replaced.
        let mut ghost = self.ghost.borrow_mut();
        ghost.advance(&self.disks, &ledger)?;
        acked::acknowledged(&mut ledger, attempt.op, answer, attempt.was_stored)?;
        ghost.holds(partition, answer)?;
        let Some((id, ..)) = answer.events.first() else { return Ok(()) };
        self.disks.require_quorum((partition, answer.sequences.start), *id)
    }

    /// Checks and records a failed append. `text` is the error message.
    ///
    /// # Errors
    /// Fails if neither the history nor an injected fault justifies the error.
    pub fn refused(&self, attempt: Attempt, failure: &Failure, text: &str) -> Checked {
        let Attempt { op, boot, was_stored, version_floor } = attempt;
        if self.trouble != Trouble::Lying {
            idempotent::refused(&self.ledger.borrow(), op, failure, was_stored)?;
        }
        let mut ledger = self.ledger.borrow_mut();
        let submission = std::rc::Rc::clone(&ledger.op(op).submission);
        let is_excused = self.is_troubled(submission.partition);
        let broken = |checker: &str, code: &str| {
            Err(Violation::new(checker, code, format!("submission {op}: {text}")))
        };
        match failure {
            Failure::Unknown => ledger.unknown(op, boot),
            Failure::WrongVersion { stream, next } => {
                self.explain_version(&mut ledger, &submission, stream, *next, version_floor)?;
                ledger.refused(op, boot, true);
            }
            Failure::Duplicate | Failure::KeyMismatch => ledger.refused(op, boot, true),
            Failure::Unavailable if !is_excused => return broken("recovery", "refusing"),
            Failure::Unreadable if !is_excused => return broken("damage", "invented"),
            Failure::Busy | Failure::Unavailable | Failure::Unreadable | Failure::TooLarge => {
                ledger.refused(op, boot, false);
            }
        }
        Ok(())
    }

    /// Checks a version conflict: the reported version must be current and durable, and must fail one of the append's
    /// expectations. `first_floor` is [`Attempt::version_floor`].
    fn explain_version(
        &self,
        ledger: &mut Ledger,
        submission: &Submission,
        stream: &str,
        next: u64,
        first_floor: u64,
    ) -> Checked {
        let key = (submission.partition, stream.to_owned());
        if submission.events.first().is_some_and(|first| first.stream == stream) {
            // A restore since the attempt began can have lowered the floor.
            acked::stream_reaches(&key, next, first_floor.min(ledger.version_floor(&key)))?;
        }
        let of_stream = |draft: &&Draft| draft.stream == stream;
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
        if self.trouble != Trouble::Lying {
            let mut ghost = self.ghost.borrow_mut();
            ghost.advance(&self.disks, ledger)?;
            version_lin::refusal(&ghost, &key, next.saturating_sub(of_itself))?;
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
    pub fn event(&self, seen: &Seen) -> Checked<OpId> {
        if self.ledger.borrow().place(seen.id).is_none() {
            // Read the disks first: the event may have a server-generated id that the ledger lacks, or may have
            // replaced an uncommitted frame.
            self.advance()?;
        }
        let mut ledger = self.ledger.borrow_mut();
        match self.trouble {
            Trouble::Lying => invention::origin(&ledger, seen).map(|(op, _)| op),
            _ => {
                let is_new = seen.sequence >= ledger.sequence_floor(seen.partition);
                if seen.is_removable() {
                    let mut ghost = self.ghost.borrow_mut();
                    if ghost.removals.window().check(seen).is_err() {
                        ghost.advance(&self.disks, &ledger)?;
                    }
                    ghost.removals.window().check(seen)?;
                }
                let op = acked::seen(&mut ledger, seen)?;
                self.ghost.borrow_mut().holds_seen(&self.disks, &ledger, seen)?;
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
    pub fn looked_up(&self, id: u128, was_pinned: bool, found: Option<&Seen>) -> Checked {
        if let Some(seen) = found {
            self.event(seen)?;
        }
        if self.trouble != Trouble::Lying && was_pinned {
            acked::event_is_there(id, found.is_some() || self.may_be_trimmed(id)?)?;
        }
        Ok(())
    }

    /// Returns whether the event `id` may have been trimmed, so that a lookup need not find it.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn may_be_trimmed(&self, id: u128) -> Checked<bool> {
        let position = self.ghost.borrow().events().get(&id).map(Seen::position);
        let Some((partition, sequence)) = position else { return Ok(false) };
        Ok(self.pass_trimmed(partition, sequence, sequence + 1)? > sequence)
    }

    /// Returns the sequences of a scan's events, plus those of the trimmed events that it may have skipped.
    fn with_trimmed(&self, scan: &Scan, events: &[Seen], has_more: bool) -> Checked<Vec<u64>> {
        let first = events.first().filter(|_| scan.is_backward && has_more);
        let (mut next, mut sequences) = (first.map_or(scan.start, |it| it.sequence), Vec::new());
        for event in events {
            sequences.extend(next..self.pass_trimmed(scan.partition, next, event.sequence)?);
            sequences.push(event.sequence);
            next = event.sequence + 1;
        }
        if !has_more || first.is_some() {
            sequences.extend(next..self.pass_trimmed(scan.partition, next, scan.floor)?);
        }
        Ok(sequences)
    }

    /// Checks a partition scan that returned `events`, given in ascending order. Returns the sequence after the batch.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn partition_scanned(&self, scan: &Scan, events: &[Seen], has_more: bool) -> Checked<u64> {
        let positions = self.with_trimmed(scan, events, has_more)?;
        let end = self.check_scan(scan, &positions, has_more)?;
        let mut origins = Vec::with_capacity(events.len());
        for seen in events {
            let op = self.event(seen)?;
            let nth = self.ledger.borrow().place(seen.id).map_or(0, |place| place.nth);
            // Exclude removable events from the atomicity check, because a trim may hide part of a transaction.
            origins.extend((!seen.is_removable()).then_some((op, nth)));
        }
        if self.trouble != Trouble::Lying {
            let reaches_end = scan.last.is_none() && (scan.is_backward || !has_more);
            atomic::partition_scan(&self.ledger.borrow(), &origins, reaches_end)?;
        }
        self.check_end(scan, end, has_more)
    }

    /// Checks a stream scan that returned `events`, given in ascending order. Returns the version after the batch.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn stream_scanned(&self, scan: &Scan, events: &[Seen], has_more: bool) -> Checked<u64> {
        let positions: Vec<u64> = events.iter().map(|seen| seen.version).collect();
        let end = self.check_scan(scan, &positions, has_more)?;
        for seen in events {
            require(seen.partition == scan.partition, "cache-equal", "other-partition", || {
                format!("{} has returned an event of partition {}", scan.what, seen.partition)
            })?;
            self.event(seen)?;
        }
        self.check_end(scan, end, has_more)
    }

    /// Checks and records the reported end of a stream. `floor` is the end observed before the request.
    ///
    /// # Errors
    /// Fails if `next` is below `floor`.
    pub fn stream_ends(&self, stream: &StreamKey, next: u64, floor: u64) -> Checked {
        if self.trouble == Trouble::Lying {
            return Ok(());
        }
        acked::stream_reaches(stream, next, floor)?;
        self.ledger.borrow_mut().raise_version(stream, next);
        Ok(())
    }

    /// Checks and records the reported end of a partition. `floor` is the end observed before the request.
    ///
    /// # Errors
    /// Fails if `next` is below `floor`.
    pub fn partition_ends(&self, partition: u16, next: u64, floor: u64) -> Checked {
        if !self.is_damaged(partition) {
            acked::partition_reaches(partition, next, floor)?;
        }
        if self.trouble != Trouble::Lying {
            self.ledger.borrow_mut().raise_sequence(partition, next);
        }
        Ok(())
    }

    /// Checks a reply to `ESEEK` or `EPSEEK` for `time_ms`. `floor` is the end of the stream or partition observed
    /// before the request. `may_read` returns whether the user may read a stream, if that is known.
    ///
    /// # Errors
    /// Fails if `found` is not the first event at or after `time_ms`.
    pub fn sought(
        &self,
        searched: &Searched,
        time_ms: u64,
        floor: u64,
        found: Option<u64>,
        may_read: impl Fn(&[u8]) -> Option<bool>,
    ) -> Checked {
        if self.is_damaged(searched.partition()) {
            return Ok(());
        }
        let mut ghost = self.ghost.borrow_mut();
        ghost.advance(&self.disks, &self.ledger.borrow())?;
        times::found(&ghost, searched, time_ms, floor, found, may_read)
    }

    /// Checks an `ESINFO` reply. `floor` is the stream's end observed before the request.
    ///
    /// # Errors
    /// Fails if the reply is stale, or its last event does not match the durable log.
    pub fn described(&self, stream: &StreamKey, info: Option<&StreamInfo>, floor: u64) -> Checked {
        let next = info.map_or(0, |info| info.stream_version + 1);
        self.stream_ends(stream, next, floor)?;
        let Some(info) = info.filter(|_| self.trouble != Trouble::Lying) else { return Ok(()) };
        let mut ghost = self.ghost.borrow_mut();
        ghost.advance(&self.disks, &self.ledger.borrow())?;
        let is_it = ghost.events().get(&info.last_event_id.as_u128()).is_some_and(|last| {
            (last.partition, last.version) == (stream.0, info.stream_version)
                && last.stream == stream.1.as_bytes()
                && last.sequence == info.last_partition_sequence
                && last.name == info.last_event_name
        });
        require(is_it, "acked", "described", || format!("wrong last event of {stream:?}: {info:?}"))
    }

    fn check_scan(&self, scan: &Scan, positions: &[u64], has_more: bool) -> Checked<u64> {
        let first = positions.first().copied().unwrap_or(scan.start);
        let end = positions.last().map_or(scan.start, |last| last + 1);
        gapless::batch(&scan.what, first, positions.iter().copied())?;
        let is_anchored =
            if scan.is_backward { has_more || first == scan.start } else { first == scan.start };
        if let Some(last) = scan.last.filter(|last| *last + 1 < end) {
            let detail = format!("{} up to {last}: the reply goes up to {}", scan.what, end - 1);
            return Err(Violation::new("index-scan", "beyond", detail));
        }
        if !is_anchored && !self.is_damaged(scan.partition) {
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
    fn check_end(&self, scan: &Scan, end: u64, has_more: bool) -> Checked<u64> {
        if self.trouble != Trouble::Lying && (scan.is_backward || !has_more) {
            damage::not_silently_cut(&scan.what, end, scan.floor)?;
        }
        Ok(end)
    }

    /// Returns whether injected faults may have corrupted or lost data of `partition`.
    pub fn is_damaged(&self, partition: u16) -> bool {
        self.trouble == Trouble::Lying || self.damage.borrow().excuses(partition % self.buckets)
    }

    /// Returns whether injected faults justify rejecting appends to `partition`.
    pub fn is_troubled(&self, partition: u16) -> bool {
        match self.trouble {
            Trouble::Crashes | Trouble::Derived => false,
            Trouble::Errors | Trouble::Full | Trouble::Lying => true,
            Trouble::Rot | Trouble::Garbage => self.is_damaged(partition),
        }
    }

    /// Checks a read error. `bucket` is the bucket that was read, if known.
    ///
    /// # Errors
    /// Fails if no injected fault justifies the error.
    pub fn read_failed(&self, bucket: Option<u16>, text: &str) -> Checked {
        let damage = self.damage.borrow();
        let is_excused = match self.trouble {
            Trouble::Lying => true,
            Trouble::Rot | Trouble::Garbage => {
                bucket.map_or(damage.any(), |bucket| damage.excuses(bucket))
            }
            Trouble::Full => return space::read_went_on(Some(text)),
            Trouble::Crashes | Trouble::Derived | Trouble::Errors => false,
        };
        if is_excused { Ok(()) } else { Err(Violation::new("damage", "invented", text)) }
    }
}
