//! Finds *missed erasures*: events that the input reports as erased, but whose content an earlier import has stored.
//!
//! The import only names them. An erasure cannot be undone, and any client that may append can imitate a notice.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_net::RespError;
use sierradb_protocol::Value;
use sierradb_protocol::limits::ERASE_IDS_MAX;
use sierradb_protocol::reply::Event;
use uuid::Uuid;

type EventIdsByKey = BTreeMap<Uuid, BTreeSet<Uuid>>;

/// The results of looking up the events that the input reports as erased.
#[derive(Debug, Default)]
pub(super) struct MissedErasures {
    found: EventIdsByKey,
    /// The events for which `EGET` failed, returned another event with the same id, or found nothing. It does not find
    /// trimmed events, or those that the user may not read.
    unchecked: EventIdsByKey,
    /// Whether events can be stored under other partition keys than in the input (`--rekey`).
    pub(super) is_rekeyed: bool,
    /// Whether the database had no events before this import, so that an event which is not found has no content there.
    pub(super) was_empty: bool,
}

impl MissedErasures {
    /// Examines the `EGET` reply for the event with this partition key and id.
    pub(super) fn check_reply(&mut self, (key, id): (Uuid, Uuid), reply: Result<Value, RespError>) {
        if self.was_empty && matches!(reply, Ok(Value::Null)) {
            return;
        }
        let stored = reply.ok().and_then(|reply| Event::read(&reply).ok());
        let (events, key) = match stored.filter(|it| self.is_rekeyed || it.partition_key == key) {
            Some(it) if it.payload.is_empty() && it.metadata.is_empty() && it.tags.is_empty() => {
                return;
            }
            Some(it) => (&mut self.found, it.partition_key),
            None => (&mut self.unchecked, key),
        };
        events.entry(key).or_default().insert(id);
    }

    /// Returns whether no event is known to have its content.
    pub(super) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Returns the lines that name the events, as the commands that erase them.
    pub(super) fn report(&self) -> Vec<String> {
        let found = "error: this database still has the content of events that were erased in the dumped one. An import \
                     removes no content, so erase them with these commands:";
        let unchecked = "warning: these events were erased in the dumped database, and EGET could not look them up in this \
                         one. They are absent, trimmed or hidden from this user. If an earlier import has stored their content, \
                         erase it:";
        let mut lines = Vec::new();
        for (heading, events) in [(found, &self.found), (unchecked, &self.unchecked)] {
            lines.extend((!events.is_empty()).then(|| heading.to_owned()));
            for (key, ids) in events {
                let ids: Vec<_> = ids.iter().map(Uuid::to_string).collect();
                let command =
                    |ids: &[String]| format!("EERASE {} PARTITION_KEY {key}", ids.join(" "));
                lines.extend(ids.chunks(ERASE_IDS_MAX).map(command));
            }
        }
        lines
    }
}
