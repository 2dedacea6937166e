//! The groups that exist: the notes of the stream `groups` in bucket 0, and each node's copy of them.
//!
//! A copy may lag. It is refreshed when a name is unknown, when another node has deleted a group, and once per second.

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
/// The maximum number of notes per read.
pub(super) const NOTES_PER_READ: usize = 1_000;

/// The definition of a consumer group.
pub(crate) struct Definition {
    /// The event id of the note that created the group. The version is not unique, because `recover` can reuse it.
    pub(crate) id: Uuid,
    /// The stream version of the note that created the group.
    pub(super) version: u64,
    pub(crate) create: GroupCreate,
    pub(super) search: Search,
    /// The size that the group counts towards [`GROUP_FILTERS_MAX_BYTES`].
    size_bytes: usize,
    starts: Vec<u64>,
    database_id: Uuid,
    /// Wakes the requests on this node that wait for the group's state to change.
    pub(super) changed: Notify,
}

/// The payload of a note `created`.
#[derive(Serialize, Deserialize)]
struct Created {
    /// The arguments of the request. Every release must parse them, so they need no format of their own.
    request: Vec<String>,
    /// The first sequence of each partition.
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

    /// Returns the group's start sequence in a partition that this node leads. It is clamped, because a restore or
    /// `recover` may have truncated the log.
    pub(super) fn start(&self, service: &Groups, partition: PartitionId) -> u64 {
        let of = |sequences: &[u64]| sequences.get(usize::from(partition.get())).copied();
        let fork =
            service.fork.as_ref().filter(|_| self.database_id != service.database.identity());
        let shared_end = fork.and_then(|it| of(&it.next_sequences)).unwrap_or(u64::MAX);
        let end = service.database.local().watch_all().watermark(partition);
        of(&self.starts).unwrap_or(0).min(shared_end).min(end)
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
    /// The number of notes that were applied.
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

    /// Whether `create` is a new group within the limits. It returns false if the group exists with the same arguments.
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
        // The groups that 0.6.0 has created may exceed the limit already.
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

    /// All groups, by name.
    pub(crate) fn all(&self) -> Vec<Arc<Definition>> {
        self.known().by_name.values().cloned().collect()
    }

    /// Whether the group with this id, whose note had this version, is known to be gone.
    pub(super) fn is_deleted(&self, id: Uuid, version: u64) -> bool {
        let known = self.known();
        version < known.len && !known.by_id.contains_key(&id)
    }

    /// Applies all notes that are committed now.
    pub(crate) async fn refresh(&self, service: &Groups) -> Result<(), Refusal> {
        // Without the flag there are no groups, and other nodes may not know notes.
        let is_enabled = || service.database.has_feature(Feature::Groups);
        if !is_enabled() {
            // A node that has just joined learns the flags when it first reaches a member, as this read does.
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

    /// The group that another node knows by this id and version. `None` if it was deleted.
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

    /// Deletes a group if `permit` allows it. Returns whether there was one.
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

    /// Appends the note that `decide` derives from the newest definitions, if any, and returns whether there was one.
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
                // The change is durable. A failed refresh is repeated in the background.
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

/// The payload of the note for a new group, with its start resolved to sequences.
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
