//! Commits log entries on a replica: indexes them, makes them visible to readers and acknowledges their appends.

use std::borrow::Cow;

use sierradb_protocol::PartitionId;

use super::log::{EntryPosition, ReplicaLog, SharedLog};
use super::tail::{TailFrame, TailRun};
use crate::base::knobs::MARKED_ENTRIES;
use crate::bucket::apply::set_partition_end;
use crate::index::lookup::Segments;
use crate::read::extend_cache::extend_replica_cache;

impl ReplicaLog {
    /// Commits the entries up to `index`: makes them visible to readers, and acknowledges the appends that this node
    /// accepted as leader.
    ///
    /// # Panics
    /// If one of the entries is not durable on this node.
    pub fn commit(&self, index: u64) {
        let committed = {
            let mut state = self.shared.lock();
            state.tail.commit(index);
            state.tail.take_committed()
        };
        let mut left = committed.as_slice();
        while let Some(first) = left.first() {
            let number = first.segment.header.number;
            let count = left.iter().take_while(|it| it.segment.header.number == number).count();
            let (runs, later) = left.split_at(count);
            self.shared.publish(runs);
            left = later;
        }
    }
}

impl SharedLog {
    /// Indexes committed entries, which must all be in one segment, and makes them visible to readers.
    fn publish(&self, runs: &[TailRun]) {
        let last = runs.last().and_then(|run| run.frames.last());
        let (Some(first), Some(last)) = (runs.first(), last) else { return };
        let bucket = &self.bucket;
        let number = first.segment.header.number;
        let active = bucket.segment_set.read().live.last().map(|live| live.file.number);
        if active != Some(number) {
            bucket.roll(first.segment.file.clone());
        }
        let frames: Vec<(&TailFrame, Cow<'_, [u8]>)> =
            runs.iter().flat_map(TailRun::bodies).collect();
        let mut ends: Vec<(PartitionId, u64)> = Vec::new();
        let last_append_time_ns;
        {
            let mut segments = bucket.segment_set.write();
            let Segments { live, recent, .. } = &mut *segments;
            let active = live.last_mut().expect("a bucket has an active segment");
            let taken = active
                .index_bodies(frames.iter().map(|(it, body)| (&it.header, it.offset, &**body)));
            last_append_time_ns = taken.expect("an entry is checked before it is stored");
            for (TailFrame { header, .. }, _) in &frames {
                if header.kind.has_events() {
                    let partition = PartitionId::new(header.partition);
                    set_partition_end(&mut ends, partition, header.next_sequence());
                }
            }
            bucket.record_commit_time(last_append_time_ns, &ends);
            for (partition, next_sequence) in &ends {
                bucket.feed.raise_watermark(*partition, *next_sequence);
            }
            for (offset, bytes) in runs.iter().filter_map(TailRun::written_bytes) {
                recent.push(number, offset, bytes);
            }
            active.file.data.raise_stable_end(active.used_len);
        }
        if bucket.segment_set.streams.is_used() {
            for (it, body) in &frames {
                extend_replica_cache(&bucket.segment_set, it.header, it.offset, body);
            }
        }
        self.record_positions(runs, last_append_time_ns);
        self.acknowledge(last.header.index, number);
        for (partition, _) in ends {
            bucket.feed.wake_watchers(partition);
        }
        bucket.feed.wake_global_watchers();
        bucket.maintain_if_due();
    }

    /// Records the file positions of entries, so that they can be fetched for other nodes.
    fn record_positions(&self, runs: &[TailRun], last_append_time_ns: u64) {
        let last_sealed = self.bucket.segment_set.read().last_sealed();
        let mut state = self.lock();
        state.last_append_time_ns = state.last_append_time_ns.max(last_append_time_ns);
        if state.marks.first().is_some_and(|mark| mark.segment <= last_sealed) {
            state.marks.retain(|mark| mark.segment > last_sealed);
        }
        let segment = runs.first().map_or(0, |run| run.segment.header.number);
        for it in runs.iter().flat_map(|run| &run.frames) {
            let (index, offset) = (it.header.index, it.offset);
            let is_due = state.marks.last().is_none_or(|mark| {
                mark.segment != segment || mark.index + MARKED_ENTRIES.get() <= index
            });
            if is_due {
                state.marks.push(EntryPosition { index, segment, offset });
            }
        }
        #[cfg(feature = "recompute")]
        self.bucket.io.recompute(|_| runs.iter().for_each(|run| state.recompute(run)));
    }

    /// Acknowledges the appends up to `index`, whose entries are now indexed in `segment`.
    fn acknowledge(&self, index: u64, segment: u64) {
        let mut planned = Vec::new();
        self.bucket.admission().take_committed(index, &mut planned);
        if planned.is_empty() {
            return; // another node planned these entries
        }
        let now_ns = self.bucket.io.clock().wall_ns();
        self.bucket.with_admission(|admission, view, answers| {
            admission.release_applied(&planned, segment, answers);
            #[cfg(feature = "recompute")]
            self.bucket.io.recompute(|_| admission.recompute_overlay());
            admission.replan_waiting(view, now_ns, answers)
        });
    }
}
