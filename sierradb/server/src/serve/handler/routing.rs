//! Tells clients which buckets this node leads, and counts the requests that they send to another node than the leader.

use sierradb_protocol::command::{Command, EGroup, ReadSources};
use sierradb_protocol::{Key, PartitionId, Value};

use super::Target;
use crate::data::coordinator::Leadership;
use crate::data::store::Store;
use crate::serve::shared::Shared;

/// Returns the fields that `LAYOUT` adds to the reply of `HELLO`.
pub(super) fn layout_fields(shared: &Shared) -> [(Value, Value); 3] {
    let store = &shared.database;
    let leads = (0..store.bucket_count())
        .filter(|it| Leadership::current(store, *it).is_some())
        .map(|it| Value::Integer(it.into()));
    [
        ("key_rule", Value::Bulk(store.key_rule().name().into())),
        ("num_buckets", Value::Integer(store.bucket_count().into())),
        ("leads", Value::Array(leads.collect())),
    ]
    .map(|(name, value)| (Value::Bulk(name.into()), value))
}

/// Counts a request that addresses one partition, if this node does not lead the partition's bucket.
pub(super) fn count_forwarded(shared: &Shared, command: &Command, target: &Target) {
    let store = &shared.database;
    if let Some(node) = store.node()
        && let Some(partition) = single_partition(store, command, target)
        && node.leading_term(partition.get() % store.bucket_count()).is_none()
    {
        shared.metrics.forwarded.add(1);
    }
}

fn single_partition(store: &Store, command: &Command, target: &Target) -> Option<PartitionId> {
    match target {
        Target::Append(_, at) | Target::Read(at) => {
            return Some(*at);
        }
        Target::Transaction(_, at) => return *at,
        Target::Nothing | Target::Refused(_) => return None,
        Target::ReadAny | Target::Everything => {}
    }
    let rule = store.key_rule();
    let resolve = |key: &Key| rule.resolve(key).uuid();
    let key = match command {
        Command::EWritten(it) => it.key.as_ref().map_or_else(|| rule.key_of(b""), resolve),
        Command::ERead(it) => match &it.sources {
            ReadSources::Key { key, .. } => resolve(key),
            ReadSources::Partitions { .. } => return None,
            ReadSources::Streams { sources, .. } => {
                let [source] = sources.as_slice() else { return None };
                source.partition_key.unwrap_or_else(|| rule.key_of(source.stream_id.as_bytes()))
            }
        },
        Command::EGroup(
            EGroup::Ack { delivery, .. }
            | EGroup::Release { delivery, .. }
            | EGroup::Fail { delivery, .. }
            | EGroup::Park { delivery, .. },
        ) => return Some(delivery.partition),
        Command::EGroup(EGroup::Wait { partition, .. }) => return Some(*partition),
        _ => return None,
    };
    Some(store.partition_of_key(key))
}
