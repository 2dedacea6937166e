//! The interface through which consensus reads and writes a bucket's log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::entry::{PackedEntries, ReplicaEntry};
use super::start::LogStart;
use super::tail::Tail;
use crate::append::admission::Wakeups;
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::features::Feature;
use crate::base::feed::WatchAll;
use crate::base::limits::ORDER_LEASE_NS;
use crate::base::membership::Membership;
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::state::Bucket;
use crate::segment::file::ActiveSegment;

const FIRST_INDEX: u64 = 2;

/// A write request from consensus. Its parts become durable in this order: the vote, the truncation, the entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Order {
    /// Whether to first move the bytes after the last valid entry to `damaged/`, because recovery found them corrupt.
    pub clears_damage: bool,
    /// Whether these entries complete the restoration of a corrupt log. Until then, a restart still treats the log as
    /// corrupt.
    pub ends_repair: bool,
    /// An increasing number that identifies this write request in [`ReplicaLog::submitd`].
    pub ticket: u64,
    /// A new term, and the replica voted for in it (0 for none).
    pub vote: Option<(u64, u64)>,
    /// The index from which entries are truncated. None of them may be committed.
    pub cut_from: Option<u64>,
    /// The entries to append.
    pub entries: Vec<ReplicaEntry>,
}

/// The log of one bucket, used by a single owner.
///
/// Write requests (`Order`) are executed in sequence, and all queued requests share one sync. No part of a request is
/// durable until [`ReplicaLog::submitd`] reports it, or visible until [`ReplicaLog::commit`].
#[derive(Debug, Clone)]
pub struct ReplicaLog {
    pub(crate) shared: Arc<SharedLog>,
}

/// The state shared by the log's owner and its writer task.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) bucket: Arc<Bucket>,
    /// The bucket's files, which are not deleted while this reference exists.
    pub(super) files: Arc<OpenBucket>,
    /// The membership at startup.
    members: Membership,
    state: Mutex<ReplicaLogState>,
    /// Notified when a write request is queued.
    pub(super) queued: Notify,
    /// Notified when a write request has completed or the writer has failed.
    pub(super) completed: Notify,
}

#[derive(Debug)]
pub(super) struct ReplicaLogState {
    /// The queued write requests. Each request's entries have been moved from the `Order` into the `PackedEntries`.
    pub(super) orders: VecDeque<(Order, PackedEntries)>,
    /// The ticket of the last completed write request.
    pub(super) stored: u64,
    /// The error that stopped the writer, if any.
    pub(super) failure: Option<String>,
    pub(super) tail: Tail,
    /// The write position after the last durable entry.
    pub(super) end: ActiveSegment,
    /// While this node leads, the write position after the last planned entry.
    planned: ActiveSegment,
    pub(super) last_append_time_ns: u64,
    /// The last term in which this replica has led, or 0.
    led_term: u64,
    /// The file positions of some committed entries in unsealed segments, from which a fetch can start scanning.
    pub(super) marks: Vec<EntryPosition>,
    start: Option<LogStart>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryPosition {
    pub(crate) index: u64,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl ReplicaLog {
    pub(crate) fn new(
        files: Arc<OpenBucket>,
        tail: Tail,
        end: ActiveSegment,
        marks: Vec<EntryPosition>,
        start: LogStart,
        members: Membership,
        last_append_time_ns: u64,
    ) -> Self {
        let bucket = Arc::clone(&files.bucket);
        if members.replicas().count() > 1 {
            bucket.segment_set.corruptions.register_repairer();
        }
        let state = ReplicaLogState {
            orders: VecDeque::new(),
            stored: 0,
            failure: None,
            tail,
            end,
            planned: end,
            last_append_time_ns,
            led_term: 0,
            marks,
            start: Some(start),
        };
        let (queued, completed) = (Notify::new(), Notify::new());
        let state = Mutex::new(state);
        Self { shared: Arc::new(SharedLog { bucket, files, members, state, queued, completed }) }
    }

    /// Returns the id of this log's bucket.
    pub fn bucket_id(&self) -> u16 {
        self.shared.bucket.id
    }

    /// Returns whether this replica can accept new appends: the disk has room, and the log is not corrupt.
    pub fn takes_appends(&self) -> bool {
        *self.shared.bucket.admission().health() == Health::Serving
    }

    /// Returns a number that grows with each finished disk lookup, or `None` if no append waits for one.
    pub fn lookup_progress(&self) -> Option<u64> {
        self.shared.bucket.lookup_progress()
    }

    /// Returns the recovered state of the log on the first call, and `None` afterwards.
    pub fn take_start(&self) -> Option<LogStart> {
        self.shared.lock().start.take()
    }

    /// Returns the membership in effect at startup. The caller must skip membership changes up to its index.
    pub fn members_at_start(&self) -> &Membership {
        &self.shared.members
    }

    /// Returns whether the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.shared.lock().end.end().next_index <= FIRST_INDEX
    }

    /// Records that other nodes now replicate this log, so corruption can be repaired from their copies.
    pub fn register_repairer(&self) {
        self.shared.bucket.segment_set.corruptions.register_repairer();
    }

    /// Queues a write request for the writer task.
    pub fn submit(&self, mut order: Order) {
        let packed = PackedEntries::new(std::mem::take(&mut order.entries));
        self.shared.lock().orders.push_back((order, packed));
        self.shared.queued.notify_one();
    }

    /// Wakes the writer after the bucket was closed. The writer completes the queued requests, as far as disk space
    /// allows, and exits.
    pub(crate) fn close(&self) {
        self.shared.queued.notify_one();
    }

    /// Restarts the numbering of write requests at 1, for a new owner of the log.
    ///
    /// # Panics
    /// Panics if requests are still queued.
    pub fn reset_tickets(&self) {
        let mut state = self.shared.lock();
        assert!(state.orders.is_empty(), "orders are left");
        state.stored = 0;
    }

    /// Waits until a write request newer than `ticket` is durable, and returns the ticket of the last durable request.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails after a disk error. Nothing more is stored until the process restarts.
    pub async fn stored(&self, ticket: u64) -> Result<u64, String> {
        loop {
            let told = self.shared.completed.notified();
            {
                let state = self.shared.lock();
                if let Some(cause) = &state.failure {
                    return Err(cause.clone());
                }
                if state.stored > ticket {
                    return Ok(state.stored);
                }
            }
            told.await;
        }
    }

    /// Starts accepting appends on this node as the leader of `term`.
    ///
    /// # Panics
    /// If the log has uncommitted entries.
    pub fn lead(&self, term: u64) {
        let bucket = &self.shared.bucket;
        let start = {
            let mut state = self.shared.lock();
            state.planned = state.end;
            assert!(state.tail.runs().next().is_none(), "a leader begins with a committed log");
            // The previous leader may have promised time-ordered reads that no new append gets a timestamp before its
            // lease ends. Advance the clock past that lease to keep the promise.
            let has_leases = std::mem::replace(&mut state.led_term, term) != term
                && bucket.feed.features().contains(Feature::Order);
            if has_leases {
                bucket.feed.clock.raise(state.last_append_time_ns.saturating_add(ORDER_LEASE_NS));
            }
            PlanStart {
                last_index: state.tail.committed(),
                next_sequences: bucket.next_sequences(),
                last_append_time_ns: state.last_append_time_ns,
            }
        };
        bucket.admission().become_leader(term, start);
    }

    /// Stops accepting appends, because this node is no longer the leader. In-flight appends fail with
    /// [`AppendError::NotLeader`](crate::AppendError::NotLeader), even if their entries are committed later.
    pub fn follow(&self) {
        self.shared.bucket.with_admission(|admission, _, answers| {
            admission.step_down(answers);
            Wakeups::default()
        });
        self.shared.bucket.feed.wake_global_watchers(); // an ordered read may be waiting for these entries
    }

    /// Returns whether any planned entries are waiting for `take_planned`.
    pub fn has_planned(&self) -> bool {
        self.shared.bucket.admission().queued_count() > 0
    }

    /// Waits until all appends that are now in flight are committed and visible. May never return if this node loses
    /// leadership first.
    pub async fn settled(&self) {
        let bucket = &self.shared.bucket;
        let Some(last) = bucket.admission().last_in_flight() else { return };
        WatchAll::new(Arc::clone(&bucket.feed))
            .until(|_| bucket.admission().in_flight_entry(last).is_none())
            .await;
    }

    /// Waits until at least `count.max(1)` planned entries are ready for `take_planned`. Cancel-safe. Only one task may
    /// wait at a time.
    pub async fn planned(&self, count: usize) {
        loop {
            let woken = self.shared.bucket.writer_wake.notified();
            if self.shared.bucket.admission().has_queued(count) {
                return;
            }
            woken.await;
        }
    }

    /// Returns the entries planned since the last call, for `term`, in order. The caller must append each at its index,
    /// or step down as leader.
    pub fn take_planned(&self, term: u64) -> Vec<ReplicaEntry> {
        let mut batches = Vec::new();
        {
            let mut admission = self.shared.bucket.admission();
            while admission.queued_count() > 0 {
                let batch = admission.take_batch();
                if !batch.last_index().is_some_and(|last| admission.begin_write(last)) {
                    break; // a disk error has already failed these appends
                }
                batches.push(batch);
            }
        }
        let mut segment = self.shared.lock().planned;
        let first = segment.end().next_index;
        let frames =
            batches.into_iter().flat_map(|batch| batch.into_log_entries(&mut segment, term));
        let placed = frames.zip(first..);
        let entry = |(frame, index)| ReplicaEntry::from_checked_frame((index, term), frame);
        let planned = placed.map(entry).collect();
        self.shared.lock().planned = segment;
        planned
    }
}

impl SharedLog {
    pub(super) fn lock(&self) -> MutexGuard<'_, ReplicaLogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
