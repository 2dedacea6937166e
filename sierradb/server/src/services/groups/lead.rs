//! Loads, changes and saves the consumer group state that a bucket's leader keeps during one Raft term.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb::backup::Fork;
use sierradb::note::{self, NoteStream};
use sierradb::{Direction, ExpectedVersion, ReadRange};
use sierradb_io::{Io, Mono, mutant, mutant_flag, site};
use sierradb_protocol::{PartitionId, Refusal};
use tokio::sync::OnceCell;

use super::cursor::Cursor;
use super::definitions::{Definition, Definitions, NOTES_PER_READ};
use super::message::Fault;
use super::progress::{Progress, Replay, base_of, note_bytes};
use super::state::GroupState;
use crate::base::errors;
use crate::base::limits::PROGRESS_SPARE_ITEMS;
use crate::base::metrics::Metrics;
use crate::data::coordinator::{Coordinator, Leadership};
use crate::data::store::Store;

/// The consumer group service: the groups' definitions and state, and handles to the server components that it uses.
pub(crate) struct Groups {
    pub(super) io: Io,
    pub(super) database: Store,
    pub(super) coordinator: Coordinator,
    pub(super) fork: Option<Fork>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) reply_max_bytes: usize,
    pub(crate) definitions: Definitions,
    /// For each bucket, the consumer group state from this node's most recent term as leader.
    leads: Vec<Mutex<Option<Arc<Lead>>>>,
    /// A counter that is hashed to pick the bucket or node for the next `EGROUP READ`, so that reads are spread evenly.
    pub(super) turn: AtomicUsize,
}

/// The group state of one bucket during one leadership term. On a single-node server it lasts until shutdown.
pub(super) struct Lead {
    pub(super) bucket_id: u16,
    leadership: Leadership,
    /// When this node first noticed that it leads the bucket. All leases from earlier leaders began before this time.
    since: Mono,
    loaded: OnceCell<()>,
    state: Mutex<LeadState>,
    /// Held while saving progress, so that the log records of concurrent saves do not interleave.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct LeadState {
    pub(super) progress: Progress,
    /// Requests are refused until this time, because a leadership transfer is expected.
    pub(super) paused_until: Option<Mono>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Groups {
    pub(crate) fn new(
        coordinator: Coordinator,
        fork: Option<Fork>,
        metrics: Arc<Metrics>,
        reply_max_bytes: usize,
    ) -> Self {
        let (io, database) = (coordinator.io.clone(), coordinator.database.clone());
        let leads = (0..database.bucket_count()).map(|_| Mutex::default()).collect();
        let (definitions, turn) = Default::default();
        Self { io, database, coordinator, fork, metrics, reply_max_bytes, definitions, leads, turn }
    }

    /// Returns a bucket's consumer group state, or `None` unless this node believes that it is the leader. The state
    /// may not be loaded from the log yet.
    pub(super) fn lead(&self, bucket_id: u16) -> Option<Arc<Lead>> {
        let mut slot = lock(self.leads.get(usize::from(bucket_id))?);
        slot.take_if(|lead| lead.leadership.has_ended(&self.database));
        let leadership = Leadership::of(&self.database, bucket_id)?;
        slot.take_if(|lead| lead.leadership != leadership);
        let new = || Lead {
            bucket_id,
            leadership,
            since: self.io.clock().now(),
            loaded: OnceCell::new(),
            state: Mutex::default(),
            saving: tokio::sync::Mutex::default(),
        };
        Some(Arc::clone(slot.get_or_insert_with(|| Arc::new(new()))))
    }

    /// Returns the state of every bucket that this node believes it leads.
    pub(super) fn leads(&self) -> Vec<Arc<Lead>> {
        (0..self.database.bucket_count()).filter_map(|it| self.lead(it)).collect()
    }
}

impl Lead {
    pub(super) fn state(&self) -> MutexGuard<'_, LeadState> {
        lock(&self.state)
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.loaded.initialized()
    }

    /// Loads the groups' progress by replaying the records that earlier leaders saved, unless it is already loaded.
    pub(super) async fn load(&self, service: &Groups) -> Result<(), Fault> {
        self.loaded.get_or_try_init(|| Box::pin(self.replay(service))).await.copied()
    }

    /// Like [`Self::load`], but also waits until the local log has reached the start of a new group. Call it before
    /// using the state of `group`.
    pub(super) async fn load_group(
        &self,
        service: &Groups,
        group: &Definition,
    ) -> Result<(), Fault> {
        self.load(service).await?;
        if self.is_before_start(service, group) && !mutant!(service.io, group_starts_early) {
            Box::pin(self.confirm(service)).await?;
        }
        Ok(())
    }

    /// Returns whether `group` has no state yet, and starts after the end of the local log. Either the followers have
    /// committed events that this node is still writing, or the log has lost events.
    pub(super) fn is_before_start(&self, service: &Groups, group: &Definition) -> bool {
        let is_before =
            |it| service.database.local().watch_all().watermark(it) < group.start(service, it);
        !self.state().progress.groups.contains_key(&group.id)
            && service.database.partitions_of(self.bucket_id).any(is_before)
    }

    async fn replay(&self, service: &Groups) -> Result<(), Fault> {
        let read =
            |range| service.database.read_notes((self.bucket_id, NoteStream::Progress), range);
        let mut newest = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 1) };
        let base = loop {
            let Some(note) = read(newest).await?.events.pop() else { break 0 };
            match (base_of(&note.payload), note.stream_version.checked_sub(1)) {
                (Some(base), _) => break base,
                (None, Some(before)) => newest.end = before,
                (None, None) => break 0,
            }
        };
        let (mut replay, mut has_more) = (Replay::from(base), true);
        while has_more {
            let notes = read(ReadRange::from(replay.next_version(), NOTES_PER_READ)).await?;
            notes.events.iter().for_each(|note| replay.apply(&note.payload));
            has_more = notes.has_more;
        }
        let (mut progress, is_lost) = replay.finish();
        if is_lost {
            tracing::warn!(
                target: "sierradb_server::groups::lead",
                bucket = self.bucket_id,
                "the saved progress of consumer groups is lost; all groups get the events of this bucket again from their start"
            );
        }
        progress.forgets_parks = mutant_flag!(service.io, position_before_park);
        for group in progress.groups.values_mut() {
            let waits = group.is_open && !mutant!(service.io, new_leader_delivers_at_once);
            group.inherited_at = waits.then_some(self.since);
            group.was_active = group.cursors.iter().any(|it| it.lease.is_some());
            let leases = group.cursors.iter_mut().filter_map(|it| it.lease.as_mut());
            leases.for_each(|lease| lease.renew(self.since));
        }
        let waiting = progress
            .groups
            .iter()
            .filter(|(id, it)| it.is_open && !service.definitions.is_deleted(**id, it.version));
        if let groups @ 1.. = waiting.count() {
            tracing::info!(
                target: "sierradb_server::groups::lead",
                bucket = self.bucket_id,
                groups,
                "consumer groups that were active wait one lease, because workers may still have batches; `sierradb group info` shows the wait, and `sierradb group resume` ends it"
            );
        }
        self.state().progress = progress;
        Ok(())
    }

    /// Returns once a majority has confirmed that this node still leads.
    pub(super) async fn confirm(&self, service: &Groups) -> Result<(), Fault> {
        let is_leader = mutant!(service.io, deposed_leader_delivers)
            || self.leadership.confirm(&service.database).await;
        is_leader.then_some(()).ok_or(Fault::NotLeader)
    }

    /// Expires the overdue leases of `group`, and then runs `change` on the group's state.
    pub(super) fn with_group<T>(
        &self,
        service: &Groups,
        group: &Definition,
        change: impl FnOnce(&mut GroupState, Mono) -> T,
    ) -> Result<T, Fault> {
        let mut state = self.state();
        let (group_state, now) = self.group_in(&mut state, service, group)?;
        Ok(change(group_state, now))
    }

    /// Runs `change` on the lanes of one partition. If it succeeds, they are marked to be persisted by the next save.
    pub(super) fn change_lanes<T>(
        &self,
        service: &Groups,
        group: &Definition,
        partition: PartitionId,
        change: impl FnOnce(&mut [Cursor], Mono) -> Result<T, Refusal>,
    ) -> Result<T, Fault> {
        let mut state = self.state();
        let (group_state, now) = self.group_in(&mut state, service, group)?;
        let changed = change(lanes_of(service, group, group_state, partition)?, now)?;
        if !mutant!(service.io, cursor_change_not_saved) {
            state.progress.touch(group.id);
        }
        group.changed.notify_waiters();
        Ok(changed)
    }

    /// Returns a group's state and the current time. Creates the state if needed, and expires overdue leases.
    pub(super) fn group_in<'a>(
        &self,
        state: &'a mut LeadState,
        service: &Groups,
        group: &Definition,
    ) -> Result<(&'a mut GroupState, Mono), Fault> {
        let now = service.io.clock().now();
        if state.paused_until.is_some_and(|until| now < until) {
            return Err(Fault::NotLeader);
        }
        if service.definitions.is_deleted(group.id, group.version) {
            return Err(Fault::Deleted);
        }
        // A start is after the end only if the log has lost events.
        let end = |it| service.database.local().watch_all().watermark(it);
        let group_state = state.progress.groups.entry(group.id).or_insert_with(|| GroupState {
            version: group.version,
            lease_ms: group.settings().lease_ms,
            cursors: service
                .database
                .partitions_of(self.bucket_id)
                .flat_map(|it| {
                    std::iter::repeat_n(group.start(service, it).min(end(it)), group.lanes())
                })
                .map(Cursor::at)
                .collect(),
            ..GroupState::default()
        });
        if group_state.inherited_at.is_some() && mutant!(service.io, waits_for_shortened_lease) {
            group_state.lease_ms = group.settings().lease_ms;
        }
        group_state.refresh(now, group.create.lease_ms);
        #[cfg(feature = "recompute")]
        service.io.recompute(|_| {
            group_state.cursors.iter().for_each(|it| it.recompute(now, group_state.lease_ms))
        });
        Ok((group_state, now))
    }

    /// Durably records that this leader may have deliveries in flight for `group`.
    pub(super) async fn claim(&self, service: &Groups, group: &Definition) -> Result<(), Fault> {
        let (epoch, revision) = {
            let mut state = self.state();
            let (group_state, _) = self.group_in(&mut state, service, group)?;
            group_state.open(group.settings().lease_ms);
            group_state.is_open = !mutant!(service.io, handover_used_twice)
                || group_state.cursors.iter().all(|it| it.ended.is_none() && it.lease.is_none());
            let revision = group_state.revision;
            state.progress.touch(group.id);
            (state.progress.epoch, revision)
        };
        self.save(service).await?;
        self.with_group(service, group, |state, _| {
            if state.revision == revision {
                state.claimed = Some(epoch);
            }
        })
    }

    /// Returns the partition of each cursor of `group`.
    pub(super) fn partitions(
        &self,
        service: &Groups,
        group: &Definition,
    ) -> impl Iterator<Item = PartitionId> {
        let lanes = group.lanes();
        service
            .database
            .partitions_of(self.bucket_id)
            .flat_map(move |it| std::iter::repeat_n(it, lanes))
    }

    /// Appends all unsaved progress to the bucket's log. After an error, the changes remain marked as unsaved, and the
    /// next call writes them again.
    pub(super) async fn save(&self, service: &Groups) -> Result<(), Fault> {
        let (io, database) = (&service.io, service.database.local());
        let _turn = self.saving.lock().await;
        let limit = note_bytes(database.max_transaction_bytes());
        let spare_items = io.knob(site!("groups.spare_items"), PROGRESS_SPARE_ITEMS, 0);
        let mut save = {
            let progress = &mut self.state().progress;
            if !progress.has_unsaved() {
                #[cfg(feature = "recompute")]
                io.recompute(|probe| {
                    progress.recompute(probe, self.bucket_id, site!("recompute.groups_idle"))
                });
                return Ok(());
            }
            let save = progress.begin_save(limit, spare_items);
            save.map_err(|error| errors::internal(&error.to_string()))?
        };
        #[cfg(feature = "recompute")]
        io.recompute(|_| save.recompute());
        let mut len = 0;
        for payload in std::mem::take(&mut save.payloads) {
            let (stream, content) =
                ((self.bucket_id, NoteStream::Progress), (note::PROGRESS_NAME, payload.into()));
            let note = note::new(io, stream, content, ExpectedVersion::Any);
            let appended = self.leadership.append(io, &service.database, note).await;
            let appended = appended.map_err(errors::of_append)?;
            len = appended.events.last().map_or(len, |it| it.stream_version + 1);
        }
        self.state().progress.end_save(&save, len);
        #[cfg(feature = "recompute")]
        io.recompute(|probe| {
            self.state().progress.recompute(probe, self.bucket_id, site!("recompute.groups_saved"))
        });
        Ok(())
    }
}

/// Returns the cursors of `partition`, which must belong to the same bucket as `state`.
pub(super) fn lanes_of<'a>(
    service: &Groups,
    group: &Definition,
    state: &'a mut GroupState,
    partition: PartitionId,
) -> Result<&'a mut [Cursor], Refusal> {
    let slot = usize::from(partition.get() / service.database.bucket_count());
    state.cursors.chunks_exact_mut(group.lanes()).nth(slot).ok_or_else(no_cursor)
}

pub(super) fn no_cursor() -> Refusal {
    errors::internal("a group has no position in a partition")
}
