//! The history of erasures and trims, built from the removal records (notes) in the durable logs.
//!
//! The state of an event depends only on how many removal records of its bucket are applied. A read must reflect at
//! least the record counts that applied when it started ([`RemovalCounts`]), and may reflect any later durable records.
//! [`super::removal_permits`] checks that a client requested every removal, so other checkers can accept exactly the
//! gaps and the erased events that this history allows.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::SeenEvent;
use crate::reader::read_varint;
use crate::violation::{CheckResult, Violation, require};

/// Only streams with this prefix are ever erased or trimmed. They share no transaction with other streams.
pub const REMOVABLE: &str = "gone/";

/// Streams with this prefix are trimmed only by retention rules.
pub const RETAINED: &str = "gone/aged/";

/// A partition and a sequence.
pub type Position = (u16, u64);

/// For each bucket, the minimum number of erasure and trim records that a read must reflect.
pub type RemovalCounts = BTreeMap<u16, u64>;

/// The effect that a log record of the `removals` stream has on its target events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Erases the content of the targets.
    Erase,
    /// Hides the targets from reads.
    Trim,
    /// Makes trimmed targets visible again.
    Restore,
    /// Counts elapsed time towards the grace period of trims. The targets are the events whose trims can no longer be
    /// undone as a result.
    Elapse {
        /// The time to count towards the grace period, in milliseconds.
        ms: u64,
        /// How long a trim can be undone, in milliseconds.
        grace_ms: u64,
    },
}

/// A parsed internal log record of the `removals` stream, which records erasures and trims.
#[derive(Debug, Clone)]
pub struct RemovalNote {
    /// The event id of this log record.
    pub id: u128,
    /// The record's effect on the events in `targets`.
    pub effect: Effect,
    /// The affected events.
    pub targets: Vec<Position>,
    /// The stored record, unless it is blank.
    pub stored: Option<SeenEvent>,
}

/// An event's erasure and trim state at one point in its bucket's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventState {
    /// Whether the event's content is erased.
    pub is_erased: bool,
    /// If the event is trimmed, the version of the trim record in the `removals` stream.
    pub trimmed_by: Option<u64>,
    /// Whether the trim can no longer be undone.
    pub is_final: bool,
}

/// The history of erasures and trims in the current logs. It is rebuilt after a database restore or recovery.
#[derive(Debug, Default)]
pub struct Removals {
    buckets: u16,
    notes: BTreeMap<u16, Vec<RemovalNote>>,
    /// The successive states of each event, as `(n, state)`. The state takes effect once the bucket's first `n` removal
    /// records are applied.
    histories: BTreeMap<Position, Vec<(u64, EventState)>>,
    /// The events that were already redacted on disk after the last database restore or recovery, which may have lost
    /// the log records that removed them.
    pub inherited: BTreeSet<Position>,
    /// For each bucket, the number of erasure and trim records whose requests have been acknowledged.
    pub acknowledged: RemovalCounts,
    /// For each bucket, the number of removal records that a read must reflect if the read's start time is unknown.
    /// Raised once, before the final audit.
    pub settled: RemovalCounts,
}

/// The range of erasure and trim states that a read may observe.
#[derive(Debug, Clone, Copy)]
pub struct RemovalWindow<'a> {
    removals: &'a Removals,
    floors: &'a RemovalCounts,
}

impl Removals {
    /// Creates an empty history of erasures and trims.
    #[must_use]
    pub fn new(buckets: u16) -> Self {
        Self { buckets, ..Self::default() }
    }

    /// Applies the next erasure or trim record from the log of `bucket`.
    ///
    /// # Errors
    /// Fails if the record is malformed, or restores an event whose trim can no longer be undone.
    pub fn add(&mut self, bucket: u16, stored: &SeenEvent) -> CheckResult {
        let invalid =
            || Violation::new("notes", "invalid", format!("bucket {bucket} has {stored:?}"));
        let mut note = parse(stored).ok_or_else(invalid)?;
        if let Effect::Elapse { ms, grace_ms } = note.effect {
            note.targets = self.expiring_trims(bucket, ms, grace_ms);
        }
        for position in &note.targets {
            let mut state = self.state(*position, u64::MAX);
            match note.effect {
                _ if position.0 % self.buckets != bucket => return Err(invalid()),
                Effect::Erase => state.is_erased = true,
                Effect::Trim => state.trimmed_by = state.trimmed_by.or(Some(stored.version)),
                Effect::Restore => state.trimmed_by = None,
                Effect::Elapse { .. } => state.is_final = true,
            }
            require(state.is_trimmed() || !state.is_final, "trimmed", "final-restored", || {
                format!("note {} restores {position:?}, whose trim is final", stored.version)
            })?;
            self.histories.entry(*position).or_default().push((stored.version + 1, state));
        }
        self.notes.entry(bucket).or_default().push(note);
        Ok(())
    }

    /// Adds a removal record that affects no events. Only a log repair may write such a record.
    pub fn add_empty_note(&mut self, bucket: u16, id: u128) {
        let note = RemovalNote { id, effect: Effect::Restore, targets: Vec::new(), stored: None };
        self.notes.entry(bucket).or_default().push(note);
    }

    /// Returns the events whose trims become irreversible with the next `elapsed` log record. A trim's grace period
    /// starts at the first `elapsed` record after the trim.
    fn expiring_trims(&self, bucket: u16, mut elapsed_ms: u64, grace_ms: u64) -> Vec<Position> {
        let (mut age_ms, mut found) = (0, Vec::new());
        for (version, note) in
            self.notes.get(&bucket).map_or(&[][..], Vec::as_slice).iter().enumerate().rev()
        {
            if let Effect::Elapse { ms, .. } = note.effect {
                age_ms += std::mem::replace(&mut elapsed_ms, ms);
            }
            found.extend(note.targets.iter().filter(|position| {
                let state = self.state(**position, u64::MAX);
                age_ms >= grace_ms && state.trimmed_by == Some(version as u64) && !state.is_final
            }));
        }
        found
    }

    /// Undoes the last removal record of `bucket` if its id is `id`. Called when that id is rolled back from the log.
    pub fn roll_back(&mut self, bucket: u16, id: u128) {
        let note = self.notes.entry(bucket).or_default().pop_if(|it| it.id == id);
        for position in note.into_iter().flat_map(|it| it.targets) {
            self.histories.entry(position).or_default().pop();
        }
    }

    /// Returns all erasure and trim records, in log order within each bucket.
    pub fn notes(&self) -> impl Iterator<Item = &RemovalNote> {
        self.notes.values().flatten()
    }

    /// Returns the number of durable erasure and trim records in each bucket.
    #[must_use]
    pub fn counts(&self) -> RemovalCounts {
        self.notes.iter().map(|(bucket, notes)| (*bucket, notes.len() as u64)).collect()
    }

    /// Whether any event of a partition was ever erased or trimmed.
    #[must_use]
    pub fn affects_partition(&self, partition: u16) -> bool {
        let all = (partition, 0)..(partition, u64::MAX);
        self.histories.range(all.clone()).next().is_some()
            || self.inherited.range(all).next().is_some()
    }

    /// Returns the state of the event at `position` after applying the first `notes` removal records of its bucket.
    #[must_use]
    pub fn state(&self, position: Position, notes: u64) -> EventState {
        let mut history = self.histories.get(&position).into_iter().flatten();
        history.rfind(|it| it.0 <= notes).map(|it| it.1).unwrap_or_default()
    }

    /// Returns the erasure and trim states that a read may observe, given that it must reflect at least
    /// `floors[bucket]` removal records of each bucket.
    #[must_use]
    pub fn window_since<'a>(&'a self, floors: &'a RemovalCounts) -> RemovalWindow<'a> {
        RemovalWindow { removals: self, floors }
    }

    /// Returns the removal states that a read may observe when its start time is unknown.
    #[must_use]
    pub fn window(&self) -> RemovalWindow<'_> {
        self.window_since(&self.settled)
    }
}

impl EventState {
    /// Whether reads skip the event.
    #[must_use]
    pub fn is_trimmed(self) -> bool {
        self.trimmed_by.is_some()
    }
}

impl RemovalWindow<'_> {
    /// Returns whether `holds` is true for any state in which a read may observe the event at `position`.
    pub fn allows(self, position: Position, holds: impl Fn(EventState) -> bool) -> bool {
        let floor = self.floors.get(&(position.0 % self.removals.buckets)).copied().unwrap_or(0);
        let mut history = self.removals.histories.get(&position).into_iter().flatten();
        holds(self.removals.state(position, floor)) || history.any(|it| it.0 > floor && holds(it.1))
    }

    /// Returns whether a read may skip the event at `position` as trimmed.
    #[must_use]
    pub fn may_hide(self, position: Position) -> bool {
        self.allows(position, EventState::is_trimmed)
    }

    /// Returns whether a read may observe the event at `position` as not trimmed, and so return it.
    #[must_use]
    pub fn may_show(self, position: Position) -> bool {
        self.allows(position, |it| !it.is_trimmed())
    }

    /// Returns whether a read may return the event with its content erased.
    #[must_use]
    pub fn may_be_erased(self, position: Position) -> bool {
        self.allows(position, |it| it.is_erased) || self.removals.inherited.contains(&position)
    }

    /// Returns the first sequence in `start..end` that a read must not skip as trimmed, or `end` if all may be skipped.
    #[must_use]
    pub fn skip_trimmed(self, partition: u16, start: u64, end: u64) -> u64 {
        (start..end).find(|it| !self.may_hide((partition, *it))).unwrap_or(end.max(start))
    }

    /// Checks the removal state of an event that a read has returned.
    ///
    /// # Errors
    /// Fails if the event should have been hidden or erased, or if it lacks content that was never erased.
    pub fn check(self, event: &SeenEvent) -> CheckResult {
        let position = event.position();
        let detail = || {
            let history = self.removals.histories.get(&position);
            format!(
                "{position:?} of {:?} has the states {history:?}, and {:?} notes must be applied",
                event.stream, self.floors
            )
        };
        require(self.may_show(position), "trimmed", "returned", detail)?;
        match event.is_erased {
            true => require(self.may_be_erased(position), "erased", "unrequested", detail),
            false => {
                require(self.allows(position, |it| !it.is_erased), "erased", "returned", detail)
            }
        }
    }
}

/// Parses an erasure or trim record. Returns `None` if `note` is malformed or not in the `removals` stream.
#[must_use]
pub fn parse(note: &SeenEvent) -> Option<RemovalNote> {
    let mut rest = &*note.payload;
    let numbers: Vec<u64> = std::iter::from_fn(|| read_varint(&mut rest)).collect();
    let effect = match (&*note.name, numbers.as_slice()) {
        _ if note.stream != "removals" || !rest.is_empty() => return None,
        (b"elapsed", &[ms, grace_ms]) => {
            let effect = Effect::Elapse { ms, grace_ms };
            let stored = Some(note.clone());
            return Some(RemovalNote { id: note.id, effect, targets: Vec::new(), stored });
        }
        (b"erased", _) => Effect::Erase,
        (b"trimmed", _) => Effect::Trim,
        (b"restored", _) => Effect::Restore,
        _ => return None,
    };
    let (partition, differences) = numbers.split_first()?;
    let (partition, mut sequence, mut targets) =
        (u16::try_from(*partition).ok()?, 0_u64, Vec::new());
    for difference in differences {
        sequence = sequence.checked_add(*difference)?;
        targets.push((partition, sequence));
    }
    let is_valid = !targets.is_empty() && targets.is_sorted_by(|one, other| one < other);
    is_valid.then(|| RemovalNote { id: note.id, effect, targets, stored: Some(note.clone()) })
}
