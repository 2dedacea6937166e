//! Identifies an append without ids by its content, so that its repeat can be recognised.

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::quality::FixedState;
use sierradb_protocol::Condition;
use sierradb_protocol::command::{AppendEvent, Command};

use crate::base::lost_replies::Fingerprint;
use crate::serve::handler::Target;

/// Returns the fingerprint of an append and the number of its events that need an id, unless none does. `host` is a
/// hash of the sender's host.
pub(super) fn of_append(
    (host, user): (u64, &str),
    command: &mut Command,
    target: &mut Target,
) -> Option<(Fingerprint, usize)> {
    let mut missing_ids = 0;
    for_each_event(command, target, |event| missing_ids += usize::from(event.event_id.is_none()));
    if missing_ids == 0 {
        return None;
    }
    let mut hasher = FixedState::with_seed(host).build_hasher();
    hasher.write(user.as_bytes());
    for_each_event(command, target, |event| {
        hasher.write(event.stream_id.as_bytes());
        hasher.write(event.event_name.as_bytes());
        hasher.write(&event.payload);
        hasher.write(&event.metadata);
        event.expected_version.hash(&mut hasher);
        event.timestamp_ms.iter().for_each(|it| hasher.write_u64(*it));
        event.event_id.iter().for_each(|it| hasher.write(it.as_bytes()));
    });
    let key = match target {
        Target::Append(key, _) => key.partition_key(),
        Target::Transaction(multi, _) => multi.key.as_ref()?.partition_key(),
        _ => return None,
    };
    hasher.write(key.as_bytes());
    if let Command::EWrite(write) = command {
        write.events.iter().for_each(|event| event.tags.hash(&mut hasher));
        for condition in &write.conditions {
            match condition {
                Condition::Stream { stream_id, expected } => {
                    (stream_id, expected).hash(&mut hasher);
                }
                Condition::Absent { selector: it, from } => {
                    (&it.names, &it.prefixes, &it.tags, from).hash(&mut hasher);
                }
            }
        }
    }
    Some((Fingerprint(hasher.finish()), missing_ids))
}

/// Visits the events of an append, unless their ids follow from a write id.
pub(super) fn for_each_event(
    command: &mut Command,
    target: &mut Target,
    mut visit: impl FnMut(&mut AppendEvent),
) {
    match (command, target) {
        (_, Target::Transaction(multi, _)) => multi.events.iter_mut().for_each(visit),
        (Command::EAppend(append), _) => visit(&mut append.event),
        (Command::EMAppend(append), _) => append.events.iter_mut().for_each(visit),
        (Command::EWrite(write), _) if write.write_id.is_none() => {
            write.events.iter_mut().for_each(|it| visit(&mut it.event));
        }
        _ => {}
    }
}
