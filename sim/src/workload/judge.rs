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

/// What all clients of a run share.
#[derive(Debug)]
pub struct World {
    /// The machine; the first of several.
    pub host: SimHost,
    /// What is durable: on its disk, or on most of several.
    pub disks: Disks,
    /// What goes wrong beside crashes.
    pub trouble: Trouble,
    /// Partitions of the database.
    pub partitions: u16,
    /// Buckets of the database.
    pub buckets: u16,
    /// Where events go.
    pub places: Places,
    /// The model.
    pub ledger: RefCell<Ledger>,
    /// What the device holds.
    pub ghost: RefCell<Ghost>,
    /// What ordered reads have shown.
    pub order: RefCell<Order>,
    /// Damage done to segments.
    pub damage: RefCell<Damage>,
    /// Whether the disk was filled up in this boot.
    pub is_full: RefCell<bool>,
    /// Whether events may be erased or trimmed in this run.
    pub has_removals: bool,
}

/// What was asked of a scan.
#[derive(Debug, Clone)]
pub struct Scan {
    /// For reports.
    pub what: String,
    /// Its partition.
    pub partition: u16,
    /// First position asked for.
    pub start: u64,
    /// The floor when it was asked.
    pub floor: u64,
    /// Whether it went from the end to `start`.
    pub is_backward: bool,
    /// The last position asked for, if there was one.
    pub last: Option<u64>,
}

/// An attempt to append.
#[derive(Debug, Clone, Copy)]
pub struct Attempt {
    /// The submission.
    pub op: OpId,
    /// Boot of the machine in which it ended.
    pub boot: u64,
    /// Whether the submission was known to be stored when the attempt began.
    pub was_stored: bool,
}

impl World {
    /// The world around the database in `dir`, which does not exist yet.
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

    /// Reads what has become durable.
    ///
    /// # Errors
    /// If the logs break a promise.
    pub fn advance(&self) -> Checked {
        if self.trouble == Trouble::Lying {
            return Ok(());
        }
        let (mut ghost, mut ledger) = (self.ghost.borrow_mut(), self.ledger.borrow_mut());
        ghost.advance(&self.disks, &ledger)?;
        ghost.name_events(&mut ledger);
        Ok(())
    }

    /// The removal notes that a read must reflect if it begins now.
    #[must_use]
    pub fn acknowledged_removals(&self) -> Floors {
        self.ghost.borrow().removals.acknowledged.clone()
    }

    /// The first sequence from `start` on that cannot be trimmed, or `end` if there is none before it.
    ///
    /// # Errors
    /// If the durable log is invalid.
    pub fn pass_trimmed(&self, partition: u16, start: u64, end: u64) -> Result<u64, Violation> {
        let pass = || self.ghost.borrow().removals.window().pass(partition, start, end);
        if self.has_removals && pass() < end {
            self.advance()?;
        }
        Ok(pass())
    }

    /// Continues with the restored or recovered log on `machine`, and forgets the events that it lacks.
    ///
    /// # Errors
    /// If that log has an event in another place than a client saw it in.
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

    /// An ordered read has returned `events`, which were passed to [`World::event`], and the positions `next`.
    ///
    /// # Errors
    /// If that contradicts the append times or an earlier ordered read.
    pub fn ordered_page(&self, events: &[Seen], next: &[u64]) -> Checked {
        self.order.borrow_mut().add_page(&self.ghost.borrow(), events, next)?;
        self.check_order()
    }

    /// Compares the ordered reads so far with the events that clients have seen since.
    ///
    /// # Errors
    /// If an event has appeared before one that was returned.
    pub fn check_order(&self) -> Checked {
        self.order.borrow_mut().check_claims(&self.ghost.borrow(), &self.ledger.borrow())
    }

    /// The partition key that a request must give for a stream, unless it can leave it out.
    pub fn key_of(&self, stream: &StreamKey) -> Option<Uuid> {
        self.places.key_of(stream).or_else(|| {
            let ghost = self.ghost.borrow();
            let first = ghost.ids_of(stream.0, Some(&stream.1.clone().into())).first()?;
            Some(Uuid::from_u128(ghost.events().get(first)?.partition_key))
        })
    }

    /// Whether all that is stored must be readable in the end.
    pub fn is_whole(&self) -> bool {
        match self.trouble {
            Trouble::Rot => !self.disks.is_one(),
            Trouble::Garbage | Trouble::Lying => false,
            Trouble::Crashes | Trouble::Derived | Trouble::Errors | Trouble::Full => true,
        }
    }

    /// Notes that an attempt begins.
    pub fn begin(&self, op: OpId, boot: u64) -> Attempt {
        let mut ledger = self.ledger.borrow_mut();
        let was_stored = ledger.op(op).fate == Fate::Stored;
        ledger.begin(op);
        Attempt { op, boot, was_stored }
    }

    /// An append was answered with success.
    ///
    /// # Errors
    /// If the answer breaks a promise.
    pub fn appended(&self, attempt: Attempt, partition: u16, answer: &Acked) -> Checked {
        let mut ledger = self.ledger.borrow_mut();
        if self.trouble == Trouble::Lying {
            // The device may have lost it already: only what is read back counts.
            ledger.unknown(attempt.op, attempt.boot);
            return Ok(());
        }
        // An uncommitted frame with these events may have been replaced earlier, when nobody had been told of them.
        let mut ghost = self.ghost.borrow_mut();
        ghost.advance(&self.disks, &ledger)?;
        acked::acknowledged(&mut ledger, attempt.op, answer, attempt.was_stored)?;
        ghost.holds(partition, answer)?;
        let Some((id, ..)) = answer.events.first() else { return Ok(()) };
        self.disks.require_quorum((partition, answer.sequences.start), *id)
    }

    /// An append ended without success; `text` is what was told.
    ///
    /// # Errors
    /// If nothing explains it.
    pub fn refused(&self, attempt: Attempt, failure: &Failure, text: &str) -> Checked {
        let Attempt { op, boot, was_stored } = attempt;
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
                self.explain_version(&mut ledger, &submission, stream, *next)?;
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

    /// The version told must be above what was shown before, and must not meet what was expected.
    fn explain_version(
        &self,
        ledger: &mut Ledger,
        submission: &Submission,
        stream: &str,
        next: u64,
    ) -> Checked {
        let key = (submission.partition, stream.to_owned());
        acked::stream_reaches(&key, next, ledger.version_floor(&key).min(next))?;
        let of_stream = |draft: &&Draft| draft.stream == stream;
        let unmet =
            submission.events.iter().filter(of_stream).any(|draft| !draft.expected.is_met_by(next));
        if !unmet {
            let detail =
                format!("stream {key:?} at {next} meets every expectation of the rejected append");
            return Err(Violation::new("acked", "wrong-refusal", detail));
        }
        // With several events of the stream the number may count some of the rejected append itself.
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

    /// Checks an event that was read or pushed, and pins it unless disks lie.
    ///
    /// # Errors
    /// If nobody submitted it, it was elsewhere before, or the device does not have it.
    pub fn event(&self, seen: &Seen) -> Result<OpId, Violation> {
        if self.ledger.borrow().place(seen.id).is_none() {
            // The server may have generated the id, or replaced an uncommitted frame with this event.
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

    /// A look-up by event id was answered. `was_pinned`: the event was known to be there when it began.
    ///
    /// # Errors
    /// If the answer breaks a promise.
    pub fn looked_up(&self, id: u128, was_pinned: bool, found: Option<&Seen>) -> Checked {
        if let Some(seen) = found {
            self.event(seen)?;
        }
        if self.trouble != Trouble::Lying && was_pinned {
            acked::event_is_there(id, found.is_some() || self.may_be_trimmed(id)?)?;
        }
        Ok(())
    }

    /// Whether a lookup may miss a durable event.
    ///
    /// # Errors
    /// If the durable log is invalid.
    pub fn may_be_trimmed(&self, id: u128) -> Result<bool, Violation> {
        let position = self.ghost.borrow().events().get(&id).map(Seen::position);
        let Some((partition, sequence)) = position else { return Ok(false) };
        Ok(self.pass_trimmed(partition, sequence, sequence + 1)? > sequence)
    }

    /// The sequences of the events of a scan, with the trimmed ones that it may have passed.
    fn with_trimmed(
        &self,
        scan: &Scan,
        events: &[Seen],
        has_more: bool,
    ) -> Result<Vec<u64>, Violation> {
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

    /// A piece of a partition was read, `events` in ascending order. One above the last sequence.
    ///
    /// # Errors
    /// If the answer breaks a promise.
    pub fn partition_scanned(
        &self,
        scan: &Scan,
        events: &[Seen],
        has_more: bool,
    ) -> Result<u64, Violation> {
        let positions = self.with_trimmed(scan, events, has_more)?;
        let end = self.check_scan(scan, &positions, has_more)?;
        let mut origins = Vec::with_capacity(events.len());
        for seen in events {
            let op = self.event(seen)?;
            let nth = self.ledger.borrow().place(seen.id).map_or(0, |place| place.nth);
            // A trim may hide a part of a transaction.
            origins.extend((!seen.is_removable()).then_some((op, nth)));
        }
        if self.trouble != Trouble::Lying {
            let reaches_end = scan.last.is_none() && (scan.is_backward || !has_more);
            atomic::partition_scan(&self.ledger.borrow(), &origins, reaches_end)?;
        }
        self.check_end(scan, end, has_more)
    }

    /// A piece of a stream was read, `events` in ascending order. One above the last version.
    ///
    /// # Errors
    /// If the answer breaks a promise.
    pub fn stream_scanned(
        &self,
        scan: &Scan,
        events: &[Seen],
        has_more: bool,
    ) -> Result<u64, Violation> {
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

    /// Somebody was told that a stream goes up to `next`; `floor` was its floor when he asked.
    ///
    /// # Errors
    /// If it was longer before.
    pub fn stream_ends(&self, stream: &StreamKey, next: u64, floor: u64) -> Checked {
        if self.trouble == Trouble::Lying {
            return Ok(());
        }
        acked::stream_reaches(stream, next, floor)?;
        self.ledger.borrow_mut().raise_version(stream, next);
        Ok(())
    }

    /// Somebody was told that a partition goes up to `next`; `floor` was its floor when he asked.
    ///
    /// # Errors
    /// If it was longer before.
    pub fn partition_ends(&self, partition: u16, next: u64, floor: u64) -> Checked {
        if !self.is_damaged(partition) {
            acked::partition_reaches(partition, next, floor)?;
        }
        if self.trouble != Trouble::Lying {
            self.ledger.borrow_mut().raise_sequence(partition, next);
        }
        Ok(())
    }

    /// Somebody searched for a time: at or after that `asked.0`, when he knew of an end of `asked.1`. `may_read` tells
    /// whether the user may read a stream, if that is known.
    ///
    /// # Errors
    /// If it is not the first such event.
    pub fn sought(
        &self,
        searched: &Searched,
        asked: (u64, u64),
        found: Option<u64>,
        may_read: impl Fn(&[u8]) -> Option<bool>,
    ) -> Checked {
        if self.is_damaged(searched.partition()) {
            return Ok(());
        }
        let mut ghost = self.ghost.borrow_mut();
        ghost.advance(&self.disks, &self.ledger.borrow())?;
        times::found(&ghost, searched, asked, found, may_read)
    }

    /// Somebody was told of a stream; `floor` was its floor when he asked.
    ///
    /// # Errors
    /// If what he was told of its last event is not so.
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

    fn check_scan(&self, scan: &Scan, positions: &[u64], has_more: bool) -> Result<u64, Violation> {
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

    /// A scan that reached the end must not have been cut. Asked last: other checks name the reason.
    fn check_end(&self, scan: &Scan, end: u64, has_more: bool) -> Result<u64, Violation> {
        if self.trouble != Trouble::Lying && (scan.is_backward || !has_more) {
            damage::not_silently_cut(&scan.what, end, scan.floor)?;
        }
        Ok(end)
    }

    /// Whether what a partition says of itself may be wrong.
    pub fn is_damaged(&self, partition: u16) -> bool {
        self.trouble == Trouble::Lying || self.damage.borrow().excuses(partition % self.buckets)
    }

    /// Whether appends to this partition may be refused for lack of health.
    pub fn is_troubled(&self, partition: u16) -> bool {
        match self.trouble {
            Trouble::Crashes | Trouble::Derived => false,
            Trouble::Errors | Trouble::Full | Trouble::Lying => true,
            Trouble::Rot | Trouble::Garbage => self.is_damaged(partition),
        }
    }

    /// A read failed: may it? `bucket` is where it looked, if that is known.
    ///
    /// # Errors
    /// If not.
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
