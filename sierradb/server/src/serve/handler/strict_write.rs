//! Refuses an `EWRITE` whose key is probably a mistake.
//!
//! The node that receives a write checks it with ordinary reads, so the leader needs no support for it. The reads are
//! not atomic with the write, and miss a stream that is created at the same time.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use sierradb::internal::Subject;
use sierradb::{EventRecord, ReadError, ReadRange};
use sierradb_io::mutant;
use sierradb_protocol::command::EWrite;
use sierradb_protocol::{
    Condition, ExpectedVersion, KeyRule, PartitionId, Quoted, Refusal, StreamId, id,
};
use uuid::Uuid;

use super::write::{checked_streams, written_streams};
use crate::base::errors;
use crate::base::knobs::STRICT_LOOKUPS;
use crate::data::store::Store;
use crate::serve::shared::Shared;

/// The reads that decide whether a write addresses a second stream with the id of an existing one.
pub(crate) struct KeyConflictCheck {
    /// The partition of the write.
    partition: PartitionId,
    /// The id of the write's first event, unless the server generates it.
    first_id: Option<Uuid>,
    /// The streams that must not exist under their default key.
    streams: Vec<StreamId>,
}

impl KeyConflictCheck {
    /// Returns the lookup for a write with the key `key`, or `None` if it needs none.
    pub(super) fn for_write(shared: &Shared, key: Uuid, command: &EWrite) -> Option<Self> {
        if command.key.is_none() || shared.config.strict_keys {
            return None;
        }
        // An import must be able to copy two streams with the same id.
        if command.conditions.is_empty() && command.events.iter().all(|it| it.event.is_copy()) {
            return None;
        }
        let needs_events = |it| matches!(it, ExpectedVersion::Exists | ExpectedVersion::Exact(_));
        let mut must_exist = BTreeMap::new();
        // Only a stream's first event counts, because later ones can expect the events of this write.
        for event in command.events.iter().map(|it| &it.event) {
            must_exist.entry(&event.stream_id).or_insert(needs_events(event.expected_version));
        }
        for condition in &command.conditions {
            if let Condition::Stream { stream_id, expected } = condition
                && !mutant!(shared.io, strict_skips_checked_streams)
            {
                *must_exist.entry(stream_id).or_default() |= needs_events(*expected);
            }
        }
        let database = &shared.database;
        let (rule, partition) = (database.key_rule(), database.partition_of_key(key));
        // Within one partition, the store itself refuses a second key for a stream.
        must_exist.retain(|id, must_exist| {
            !*must_exist && database.partition_of_key(rule.key_of(id.as_bytes())) != partition
        });
        if must_exist.is_empty() {
            return None;
        }
        let first_id = match &command.write_id {
            Some(write_id) => Some(id::event_id_of_write(key, write_id, 0)),
            None => command.events.first().and_then(|it| it.event.event_id),
        };
        Some(Self { partition, first_id, streams: must_exist.into_keys().cloned().collect() })
    }

    /// Returns whether a single server knows without a disk read that none of the streams exists in the partition of its
    /// default key, and whether all of those partitions are settled.
    pub(super) fn is_known_to_pass(
        &self,
        Shared { database, .. }: &Shared,
        is_settled: impl Fn(PartitionId) -> bool,
    ) -> bool {
        database.node().is_none()
            && self.streams.len() <= STRICT_LOOKUPS.get()
            && self.streams.iter().all(|id| {
                let partition =
                    database.partition_of_key(database.key_rule().key_of(id.as_bytes()));
                is_settled(partition) && database.local().known_stream_len(partition, id) == Some(0)
            })
    }

    /// Fails if one of the streams exists under its default key, unless the write is already stored.
    pub(super) async fn run(&self, shared: &Shared) -> Result<(), Refusal> {
        let timeout = shared.config.database.append_timeout;
        let found = shared.io.timeout(timeout, self.find_conflict(shared)).await;
        match found.ok_or(Refusal::SlowLookup)?.map_err(errors::read_refusal)? {
            Some(id) => Err(Refusal::SecondStream { stream_id: Quoted::new(id.as_bytes()) }),
            None => Ok(()),
        }
    }

    async fn find_conflict(&self, shared: &Shared) -> Result<Option<&StreamId>, ReadError> {
        for streams in self.streams.chunks(STRICT_LOOKUPS.get()) {
            let exist =
                try_join_all(streams.iter().map(|id| exists_at_default_key(&shared.database, id)))
                    .await?;
            if let Some((id, _)) = streams.iter().zip(exist).find(|(_, exists)| *exists) {
                return Ok((!self.is_stored(&shared.database).await?).then_some(id));
            }
            // Lookups that are answered from memory would otherwise block the other connections of this thread.
            if streams.len() == STRICT_LOOKUPS.get() {
                tokio::task::yield_now().await;
            }
        }
        Ok(None)
    }

    /// Whether the write's first event id is in use, even by a trimmed event. The store then answers the write as a
    /// retry or as a duplicate, and stores nothing.
    async fn is_stored(&self, database: &Store) -> Result<bool, ReadError> {
        let Some(event_id) = self.first_id else { return Ok(false) };
        let places = database.locate_events(event_id).await?;
        Ok(places.iter().any(|it| it.partition_id == self.partition))
    }
}

/// Refuses a write that searches events if its key merely follows from the whole id of its stream.
pub(super) fn require_explicit_key(rule: KeyRule, command: &EWrite) -> Result<(), Refusal> {
    let searches = command.conditions.iter().any(|it| matches!(it, Condition::Absent { .. }));
    let mut streams =
        written_streams(command).chain(checked_streams(command)).map(StreamId::as_bytes);
    if searches && command.key.is_none() && streams.all(|id| rule.text(id) == id) {
        return Err(Refusal::CheckWithoutKey);
    }
    Ok(())
}

/// Whether the stream exists under its default key. If trims have left no event that shows the key, a stream in the
/// partition of that key counts.
async fn exists_at_default_key(database: &Store, stream_id: &StreamId) -> Result<bool, ReadError> {
    let key = database.key_rule().key_of(stream_id.as_bytes());
    let partition = database.partition_of_key(key);
    let Some(version) = database.stream_version(partition, stream_id).await? else {
        return Ok(false);
    };
    let (subject, mut last) = (Subject::Stream(stream_id.clone()), Vec::<EventRecord>::new());
    database
        .visit_with_trimmed(partition, &subject, ReadRange::from(version, 1), &mut last)
        .await?;
    Ok(last.first().is_none_or(|event| event.partition_key == key))
}
