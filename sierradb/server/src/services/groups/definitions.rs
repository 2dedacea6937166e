//! The definitions of all consumer groups. They are stored as internal records (notes) in the stream `groups` of bucket
//! 0, and each node caches them.
//!
//! The cache may be stale. It is refreshed when a request names an unknown group, when another node has deleted a
//! group, and once per second.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::note::{self, NoteStream};
use sierradb::{AppendError, Arrival, EventRecord, ExpectedVersion, Feature, ReadRange, Search};
use sierradb_protocol::command::{AnyCommand, EGroup, GroupCreate};
use sierradb_protocol::{GroupName, PartitionId, Refusal};
use tokio::sync::Notify;
use uuid::Uuid;

use super::{Groups, arguments};
use crate::base::errors;
use crate::base::limits::{
    GROUP_CHANGE_ATTEMPTS, GROUP_CURSORS_MAX, GROUP_FILTERS_MAX_BYTES, GROUPS_MAX,
};

const CREATED: &str = "created";
const DELETED: &str = "deleted";
/// The maximum number of internal records (notes) to fetch from the log in one read.
pub(super) const NOTES_PER_READ: usize = 1_000;

/// The definition of a consumer group.
pub(crate) struct Definition {
    /// The group's id, which is the event id of the log record that created the group. That record's `version` cannot
    /// serve as the id, because versions can be reused after `sierradb recover`.
    pub(crate) id: Uuid,
    /// The stream version of the internal log record that created the group.
    pub(super) version: u64,
    pub(crate) create: GroupCreate,
    pub(super) search: Search,
    /// The bytes that this group is charged against the limit [`GROUP_FILTERS_MAX_BYTES`].
    size_bytes: usize,
    starts: Vec<u64>,
    database_id: Uuid,
    /// Wakes the requests on this node that wait for the group's state to change.
    pub(super) changed: Notify,
}

/// The JSON payload of the internal `created` log record, which defines a new consumer group.
#[derive(Serialize, Deserialize)]
struct Created {
    /// The arguments of the `EGROUP CREATE` request. They are stored in command syntax, which every release must parse
    /// anyway.
    request: Vec<String>,
    /// The sequence at which the group starts in each partition.
    starts: Vec<u64>,
    database_id: Uuid,
}

impl Definition {
    fn decode(note: &EventRecord) -> Option<Self> {
        let Created { request, starts, database_id } =
            serde_json::from_slice(&note.payload).ok()?;
        let request: Vec<Bytes> = request.into_iter().map(Bytes::from).collect();
        let AnyCommand::EGroup(EGroup::Create(create)) = AnyCommand::from_args(&request).ok()?
        else {
            return None;
        };
        let (id, version) = (note.event_id, note.stream_version);
        let search = Search::new(create.filter.clone());
        let (size_bytes, changed) = (arguments::size_bytes(&create, starts.len()), Notify::new());
        Some(Self { id, version, create, search, size_bytes, starts, database_id, changed })
    }

    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.create.lease_ms)
    }

    /// Returns the group's start sequence in a partition. The result is clamped to any restore point, because a restore
    /// or `recover` may have truncated the log.
    pub(super) fn start(&self, service: &Groups, partition: PartitionId) -> u64 {
        let of = |sequences: &[u64]| sequences.get(usize::from(partition.get())).copied();
        let fork =
            service.fork.as_ref().filter(|_| self.database_id != service.database.identity());
        let shared_end = fork.and_then(|it| of(&it.next_sequences)).unwrap_or(u64::MAX);
        of(&self.starts).unwrap_or(0).min(shared_end)
    }
}

/// This node's cached copy of the group definitions.
#[derive(Default)]
pub(crate) struct Definitions {
    known: Mutex<Known>,
    /// Serializes the changes made through this node, so that they do not cause version conflicts with each other.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    /// The number of definition records (notes) applied so far, which is also the version of the next record.
    len: u64,
    by_name: BTreeMap<GroupName, Arc<Definition>>,
    by_id: BTreeMap<Uuid, Arc<Definition>>,
}

impl Known {
    fn apply(&mut self, note: &EventRecord) {
        if note.stream_version != self.len {
            return; // another refresh was faster
        }
        self.len += 1;
        let is_named = |name: &str| note.event_name == name.as_bytes();
        if is_named(CREATED)
            && let Some(group) = Definition::decode(note).map(Arc::new)
        {
            self.remove(&group.create.group); // its deletion may have been lost
            self.by_id.insert(group.id, Arc::clone(&group));
            self.by_name.insert(group.create.group.clone(), group);
        } else if is_named(DELETED)
            && let Ok(name) = GroupName::new(&note.payload)
        {
            self.remove(&name);
        } else {
            tracing::warn!(
                target: "sierradb_server::groups::definitions",
                version = note.stream_version,
                "the record of a created or deleted consumer group is lost; compare `sierradb group list` with your applications"
            );
        }
    }

    /// Returns true if `create` defines a new group, and false if an identical group exists. Fails if the existing
    /// group has different arguments, or if a new group would exceed a limit.
    fn admits(&self, create: &GroupCreate, partition_count: u16) -> Result<bool, Refusal> {
        if let Some(group) = self.by_name.get(&create.group) {
            let options = arguments::differences(&group.create, create, partition_count);
            return match options.is_empty() {
                true => Ok(false),
                false => Err(Refusal::GroupDiffers { group: create.group.clone(), options }),
            };
        }
        let limit = GROUPS_MAX.min(GROUP_CURSORS_MAX / usize::from(partition_count));
        if self.by_name.len() >= limit {
            return Err(Refusal::TooManyGroups { limit });
        }
        let own_bytes = arguments::size_bytes(create, partition_count.into());
        let size_bytes = own_bytes + self.by_name.values().map(|it| it.size_bytes).sum::<usize>();
        // Always allow a group that uses no filter memory, because groups created by release 0.6.0 may already exceed
        // the limit.
        if own_bytes > 0 && size_bytes > GROUP_FILTERS_MAX_BYTES {
            return Err(Refusal::GroupFiltersTooLarge {
                size_bytes,
                limit_bytes: GROUP_FILTERS_MAX_BYTES,
            });
        }
        Ok(true)
    }

    fn remove(&mut self, name: &GroupName) {
        if let Some(group) = self.by_name.remove(name) {
            self.by_id.remove(&group.id);
            group.changed.notify_waiters();
        }
    }
}

impl Definitions {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all cached groups, sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<Definition>> {
        self.known().by_name.values().cloned().collect()
    }

    /// Returns whether the group `id` is known to be deleted: its creation record at `version` has been applied, but
    /// the group is no longer in the cache.
    pub(super) fn is_deleted(&self, id: Uuid, version: u64) -> bool {
        let known = self.known();
        version < known.len && !known.by_id.contains_key(&id)
    }

    /// Updates the cache with all group creations and deletions that are committed so far.
    pub(crate) async fn refresh(&self, service: &Groups) -> Result<(), Refusal> {
        // Read the definitions only if the `Groups` feature flag is enabled. Without it no groups exist, and other
        // nodes may run a release that cannot read internal records.
        let is_enabled = || service.database.has_feature(Feature::Groups);
        if !is_enabled() {
            // A node that has just joined learns the feature flags on its first contact with a member. This read forces
            // that contact.
            service.database.next_sequence(PartitionId::new(0)).await.map_err(errors::of_read)?;
        }
        let mut has_more = is_enabled();
        while has_more {
            let range = ReadRange::from(self.known().len, NOTES_PER_READ);
            let notes = service.database.read_notes((0, NoteStream::Groups), range).await?;
            let mut known = self.known();
            notes.events.iter().for_each(|note| known.apply(note));
            has_more = notes.has_more;
        }
        Ok(())
    }

    /// Returns the group with this name. Reads bucket 0 only if the name is not cached.
    pub(crate) async fn find(
        &self,
        service: &Groups,
        name: &GroupName,
    ) -> Result<Arc<Definition>, Refusal> {
        if let Some(group) = self.named(name) {
            return Ok(group);
        }
        self.refresh(service).await?;
        self.named(name).ok_or_else(|| Refusal::NoSuchGroup { group: name.clone() })
    }

    fn named(&self, name: &GroupName) -> Option<Arc<Definition>> {
        self.known().by_name.get(name).cloned()
    }

    /// Looks up a group by the id and definition version that another node sent, refreshing the cache if it is behind.
    /// Returns `None` if the group was deleted.
    pub(super) async fn find_id(
        &self,
        service: &Groups,
        (id, version): (Uuid, u64),
    ) -> Result<Option<Arc<Definition>>, Refusal> {
        if self.known().len <= version {
            self.refresh(service).await?;
        }
        Ok(self.known().by_id.get(&id).cloned())
    }

    /// Creates a group, unless it exists with the same arguments.
    pub(crate) async fn create(
        &self,
        service: &Groups,
        create: GroupCreate,
    ) -> Result<(), Refusal> {
        let payload = encode(service, &create).await?;
        let _turn = self.turn.lock().await;
        service.database.enable(Feature::Groups).await?;
        let change = |known: &Known| {
            let is_new = known.admits(&create, service.database.partition_count())?;
            Ok(is_new.then(|| (CREATED, payload.clone())))
        };
        self.change(service, change).await.map(drop)
    }

    /// Deletes a group if the permission check `permit` succeeds. Returns whether the group existed.
    pub(crate) async fn delete(
        &self,
        service: &Groups,
        name: &GroupName,
        permit: impl Fn(&Definition) -> Result<(), Refusal>,
    ) -> Result<bool, Refusal> {
        let _turn = self.turn.lock().await;
        let note = |()| (DELETED, Bytes::from(name.to_string()));
        self.change(service, |known| {
            known.by_name.get(name).map(|it| permit(it).map(note)).transpose()
        })
        .await
    }

    /// Calls `decide` with the latest definitions, and appends the record that it returns, if any. Retries after a
    /// concurrent change. Returns whether a record was appended.
    async fn change(
        &self,
        service: &Groups,
        decide: impl Fn(&Known) -> Result<Option<(&'static str, Bytes)>, Refusal>,
    ) -> Result<bool, Refusal> {
        for _ in 0..GROUP_CHANGE_ATTEMPTS {
            self.refresh(service).await?;
            let note = {
                let known = self.known();
                let Some(content) = decide(&known)? else { return Ok(false) };
                let last = known.len.checked_sub(1);
                let expected = last.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact);
                note::new(&service.io, (0, NoteStream::Groups), content, expected)
            };
            match service.database.begin_append(note, Arrival::now(&service.io)).await {
                // The change is already durable, so ignore a failed cache refresh. The background task refreshes again.
                Ok(_) => {
                    self.refresh(service).await.ok();
                    return Ok(true);
                }
                Err(AppendError::WrongVersion { .. }) => {}
                Err(error) => return Err(errors::of_append(error)),
            }
        }
        Err(Refusal::GroupsContended)
    }
}

/// Encodes the log record for a new group, with its `FROM` option resolved to a start sequence for each partition.
async fn encode(service: &Groups, create: &GroupCreate) -> Result<Bytes, Refusal> {
    let mut starts = Vec::new();
    for (partition, start) in arguments::starts(create, service.database.partition_count())? {
        let end = match start {
            Some(0) => 0,
            _ => service.database.next_sequence(partition).await.map_err(errors::of_read)?,
        };
        match start.unwrap_or(end) {
            from if from > end => return Err(Refusal::BeyondEnd { partition, from }),
            from => starts.push(from),
        }
    }
    let request = AnyCommand::from(EGroup::Create(create.clone())).to_args();
    let request = request.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let created = Created { request, starts, database_id: service.database.identity() };
    let payload = serde_json::to_vec(&created).map_err(|it| errors::internal(&it.to_string()))?;
    Ok(payload.into())
}
