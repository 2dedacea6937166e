//! The parts of the group model for `FAIL`, `UPDATE`, `SEEK`, `REVISIT` and `DELAY`.

use std::collections::BTreeMap;

use sierradb_protocol::command::{GroupCreate, GroupStart, GroupUpdate};

use super::{Batch, GroupModel, SLACK_MS, is_of_tenant};
use crate::history::SeenEvent;
use crate::oracle::disk_log::DiskLog;
use crate::violation::{CheckResult, require};

impl GroupModel {
    /// Returns the model of a new group, without its start positions.
    pub fn new(create: &GroupCreate) -> Self {
        let mut model = Self {
            lease_ms: create.lease_ms,
            lease_settings: vec![create.lease_ms],
            has_tries: create.tries.is_some(),
            max_tries: create.tries.map(u32::from),
            filter_args: create.filter_args(),
            lanes: create.lanes,
            delay_ms: create.delay_ms,
            ..Self::default()
        };
        model.wanted.filter = create.filter.clone();
        if create.revisit_ms.is_some() {
            model.allow_revisits();
        }
        model
    }

    /// `REVISIT` acts like a `RETRY` of all streams that is in flight forever.
    fn allow_revisits(&mut self) {
        (self.has_revisit, self.has_tries) = (true, true);
        self.on_retry_sent(None, 0);
    }

    /// Records that an operator is sending `update`. A leader may learn of it at any later time.
    pub fn on_update_sent(&mut self, update: &GroupUpdate) {
        self.lease_settings.extend(update.lease_ms);
        self.lease_ms = self.lease_ms.min(update.lease_ms.unwrap_or(u64::MAX));
        self.has_tries |= update.tries.flatten().is_some();
        if update.revisit_ms.flatten().is_some() {
            self.allow_revisits();
        }
    }

    /// Returns the sequence at which `start` lies in each partition.
    pub fn start_sequences(
        &self,
        disk_log: &DiskLog,
        partitions: u16,
        start: GroupStart,
    ) -> Vec<u64> {
        let is_before = |it: &&SeenEvent| match start {
            GroupStart::Time(ms) => {
                it.timestamp_ns / 1_000_000 < ms
                    || !self.wanted.matches(it)
                    || disk_log.removals.window().may_hide(it.position())
            }
            GroupStart::After(at) => {
                (disk_log.append_times().time_of(it.id), it.partition, it.sequence)
                    <= (Some(at.time_ns), at.partition.get(), at.sequence)
            }
        };
        let start_of = |it| disk_log.events_from(it, 0).take_while(is_before).count() as u64;
        (0..partitions).map(start_of).collect()
    }

    /// Records that a `SEEK` has succeeded, and that no worker has finished an event since. `None` is `FROM CURRENT`.
    pub fn on_seek_ok(&mut self, starts: Option<&[u64]>, lanes: u8) {
        (self.lanes, self.held_from) = (lanes, None);
        self.leases.clear();
        self.acknowledged.clear();
        self.parks.clear();
        if let Some(starts) = starts {
            self.starts = (0..).zip(starts.iter().map(|it| (*it, *it))).collect::<BTreeMap<_, _>>();
            self.done.clear();
        }
    }

    /// Records that a `FAIL` of `batch` at sequence `next` has succeeded, and asked for a wait until `until_ms`.
    ///
    /// # Errors
    /// Fails if the next delivery has already arrived too early.
    pub fn on_fail_ok(&mut self, batch: &Batch, next: u64, until_ms: u64) -> CheckResult {
        let Some(lease) = self.leases.get_mut(&batch.key()) else { return Ok(()) };
        // The lane does not wait if the stream was parked instead.
        let has_tries_left = !lease.ids.is_empty() && Some(lease.tries) < self.max_tries;
        if !self.has_tries || has_tries_left {
            lease.backoff_until_ms = until_ms;
            let failed = batch.events.iter().find(|it| it.sequence >= next);
            lease.failed_id = failed.map_or(0, |it| it.id);
            lease.has_tenant_failed = failed.is_some_and(is_of_tenant);
        }
        self.check_backoffs(batch)
    }

    /// Checks that no leader has ended the wait of a `FAIL` early in the lane of `batch`. Its successor may. The
    /// main track, each retried stream and each tenant wait separately.
    pub(super) fn check_backoffs(&self, batch: &Batch) -> CheckResult {
        let leases = self.leases.range((batch.lane(), 0)..=(batch.lane(), u64::MAX));
        let waits = leases
            .clone()
            .filter(|(_, it)| it.backoff_until_ms > 0 && !self.skipped_ids.contains(&it.failed_id));
        let mut pairs = waits.flat_map(|old| {
            leases.clone().filter(move |new| new.0 > old.0).map(move |new| (old, new))
        });
        pairs.try_for_each(|((old_key, old), (new_key, new))| {
            let is_same_track = new.all_ids.contains(&old.failed_id)
                || !(old.ids.is_empty() || new.ids.is_empty() || old.has_tenant_failed);
            let is_early = is_same_track
                && old_key.1 >> 32 == new_key.1 >> 32
                && new.received_ms + SLACK_MS < old.backoff_until_ms;
            require(!is_early, "group", "retried-early", || format!("{new:?} follows {old:?}"))
        })
    }
}
