//! A restored backup is a moment of its database: it has all that was answered before it began, each event where it was
//! answered, and no event without those that were answered before that one was sent.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::violation::{Checked, Violation, require};

/// Partition and sequence by event id.
pub type Stored = BTreeMap<Uuid, (u16, u64)>;

/// What clients did and heard, in the order in which it happened.
#[derive(Debug, Default)]
pub struct Appends {
    ticks: u64,
    sent: BTreeMap<Uuid, u64>,
    answered: BTreeMap<Uuid, (u64, (u16, u64))>,
}

impl Appends {
    /// Later than all that has happened, and earlier than all that will.
    pub fn now(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    /// An event is sent.
    pub fn sent(&mut self, event_id: Uuid) {
        let now = self.now();
        self.sent.insert(event_id, now);
    }

    /// It is stored at `place`.
    pub fn answered(&mut self, event_id: Uuid, place: (u16, u64)) {
        let now = self.now();
        self.answered.insert(event_id, (now, place));
    }

    /// Whether `stored` is a moment after `began`.
    ///
    /// # Errors
    /// The violation.
    pub fn check_moment(&self, stored: &Stored, began: u64) -> Checked {
        let mut last_sent = 0;
        for id in stored.keys() {
            let invented = || Violation::new("invention", "backup", format!("no client sent {id}"));
            last_sent = last_sent.max(*self.sent.get(id).ok_or_else(invented)?);
        }
        for (id, (at, place)) in &self.answered {
            let found = stored.get(id);
            require(found.is_none_or(|found| found == place), "backup", "moved", || {
                format!("{id} was acknowledged at {place:?} but restored at {found:?}")
            })?;
            require(found.is_some() || *at > began, "backup", "stale", || {
                format!("{id} was acknowledged before the backup began but is missing from it")
            })?;
            require(found.is_some() || *at > last_sent, "backup", "no-moment", || {
                format!("the backup lacks {id} but has an event sent after its acknowledgement")
            })?;
        }
        Ok(())
    }
}
