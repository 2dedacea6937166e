//! The interface through which consensus reads and writes a bucket's log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::entry::{Packed, ReplicaEntry};
use super::start::LogStart;
use super::tail::Tail;
use crate::append::admission::Wakes;
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::features::Feature;
use crate::base::feed::WatchAll;
use crate::base::limits::ORDER_LEASE_NS;
use crate::base::membership::Membership;
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::running::Bucket;
use crate::segment::file::ActiveSegment;

/// Index of the first entry of any log.
const FIRST_INDEX: u64 = 2;

/// What is to be made durable, in this order: the state, then the cut, then the entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Order {
    /// First of all, whatever lies behind the last good entry is put aside: a start found it damaged.
    pub clears_damage: bool,
    /// With these entries it holds again all that it held before the damage. A start before that finds it damaged still.
    pub ends_repair: bool,
    /// Rises from order to order; tells them apart in [`ReplicaLog::stored`].
    pub ticket: u64,
    /// A new term, and the vote in it; 0 for nobody.
    pub vote: Option<(u64, u64)>,
    /// Entries from this index on are taken back. None of them is committed.
    pub cut_from: Option<u64>,
    /// Entries behind the last one.
    pub entries: Vec<ReplicaEntry>,
}

/// The log of one bucket, for one owner.
///
/// Orders are carried out one after another, as many as wait with one sync. Nothing of an order is durable before
/// [`ReplicaLog::stored`] says so, and nothing is visible before [`ReplicaLog::commit`].
#[derive(Debug, Clone)]
pub struct ReplicaLog {
    pub(crate) shared: Arc<Shared>,
}

/// What the log's owner and its writer share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) bucket: Arc<Bucket>,
    /// Its files, which stay while anybody holds this.
    pub(super) files: Arc<OpenBucket>,
    /// As the start found them.
    members: Membership,
    state: Mutex<State>,
    /// An order came.
    pub(super) ordered: Notify,
    /// An order was carried out, or none will be any more.
    pub(super) carried_out: Notify,
}

#[derive(Debug)]
pub(super) struct State {
    /// Each with its entries, which are no longer in it.
    pub(super) orders: VecDeque<(Order, Packed)>,
    /// Ticket of the last order that was carried out.
    pub(super) stored: u64,
    /// Why no more orders are carried out.
    pub(super) failure: Option<String>,
    pub(super) tail: Tail,
    /// The segment written to, behind the last durable entry.
    pub(super) end: ActiveSegment,
    /// While this node leads: the same behind the last entry that was planned.
    planned: ActiveSegment,
    pub(super) last_append_time_ns: u64,
    /// The last term in which this replica has led, or 0.
    led_term: u64,
    /// Places of committed entries in unsealed segments: index, segment, offset.
    pub(super) marks: Vec<Mark>,
    start: Option<LogStart>,
}

/// Where an entry lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: u64,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl ReplicaLog {
    pub(crate) fn new(
        files: Arc<OpenBucket>,
        (tail, end): (Tail, ActiveSegment),
        marks: Vec<Mark>,
        (start, members, last_append_time_ns): (LogStart, Membership, u64),
    ) -> Self {
        let bucket = Arc::clone(&files.bucket);
        if members.replicas().count() > 1 {
            bucket.segment_set.damages.expect_mender();
        }
        let state = State {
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
        let (ordered, carried_out) = (Notify::new(), Notify::new());
        let state = Mutex::new(state);
        Self { shared: Arc::new(Shared { bucket, files, members, state, ordered, carried_out }) }
    }

    /// Number of the bucket.
    pub fn bucket_id(&self) -> u16 {
        self.shared.bucket.id
    }

    /// Whether appends may be planned here: the disk has room, and nothing is damaged.
    pub fn takes_appends(&self) -> bool {
        *self.shared.bucket.admission().health() == Health::Serving
    }

    /// What the start found; for the first who asks.
    pub fn take_start(&self) -> Option<LogStart> {
        self.shared.lock().start.take()
    }

    /// The members that were in force at the start. Changes up to their index are to be passed over.
    pub fn members_at_start(&self) -> &Membership {
        &self.shared.members
    }

    /// Whether it holds no entry.
    pub fn is_empty(&self) -> bool {
        self.shared.lock().end.end().next_index <= FIRST_INDEX
    }

    /// Other nodes have its entries from now on, and damage will be mended from there.
    pub fn expect_mender(&self) {
        self.shared.bucket.segment_set.damages.expect_mender();
    }

    /// Queues an order.
    pub fn store(&self, mut order: Order) {
        let bucket = &self.shared.bucket;
        if sierradb_io::mutant!(bucket.io, extended_before_commit) {
            let decode =
                |entry: &ReplicaEntry| crate::segment::frame::decode(entry.frame().clone(), 0);
            for frame in order.entries.iter().flat_map(decode) {
                crate::read::extend::extend_streams(&bucket.segment_set, &frame, false);
            }
        }
        let packed = Packed::new(std::mem::take(&mut order.entries));
        self.shared.lock().orders.push_back((order, packed));
        self.shared.ordered.notify_one();
    }

    /// Its bucket is closed, and no more orders will come: those that wait are carried out, as far as the disk has room, then
    /// the writer ends.
    pub(crate) fn close(&self) {
        self.shared.ordered.notify_one();
    }

    /// Tickets begin at one again: all orders are carried out, and another owner comes.
    ///
    /// # Panics
    /// If one is not.
    pub fn reset_tickets(&self) {
        let mut state = self.shared.lock();
        assert!(state.orders.is_empty(), "orders are left");
        state.stored = 0;
    }

    /// Waits until an order behind `ticket` is carried out; returns the ticket of the last one that is. Cancel-safe.
    ///
    /// # Errors
    /// The disk failed: nothing more will be stored until the process restarts.
    pub async fn stored(&self, ticket: u64) -> Result<u64, String> {
        loop {
            let told = self.shared.carried_out.notified();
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

    /// Appends for `term` are planned here from now on: this node leads in it, and all entries of the log are committed.
    ///
    /// # Panics
    /// If one is not.
    pub fn lead(&self, term: u64) {
        let bucket = &self.shared.bucket;
        let start = {
            let mut state = self.shared.lock();
            state.planned = state.end;
            assert!(state.tail.runs().next().is_none(), "a leader begins with a committed log");
            // An earlier leader may have closed the order up to the end of its lease.
            let has_leases = std::mem::replace(&mut state.led_term, term) != term
                && bucket.feed.features().contains(Feature::Order)
                && !sierradb_io::mutant!(bucket.io, new_leader_skips_lease);
            if has_leases {
                bucket.feed.clock.raise(state.last_append_time_ns.saturating_add(ORDER_LEASE_NS));
            }
            PlanStart {
                last_index: state.tail.committed(),
                next_sequences: bucket.next_sequences(),
                last_append_time_ns: state.last_append_time_ns,
            }
        };
        bucket.admission().lead(term, start);
    }

    /// Appends are planned elsewhere from now on. Those in work end with
    /// [`AppendError::NotLeader`](crate::AppendError::NotLeader), whatever becomes of their entries.
    pub fn follow(&self) {
        self.shared.bucket.with_admission(|admission, _, answers| {
            admission.follow(answers);
            Wakes::default()
        });
        self.shared.bucket.feed.wake_any(); // an ordered read may be waiting for these entries
    }

    /// Whether there are planned entries.
    pub fn has_planned(&self) -> bool {
        self.shared.bucket.admission().untaken_count() > 0
    }

    /// Waits until all that is planned by now is visible. That may be never, if appends are planned elsewhere before.
    pub async fn settled(&self) {
        let bucket = &self.shared.bucket;
        let Some(last) = bucket.admission().last_in_flight() else { return };
        WatchAll::new(Arc::clone(&bucket.feed))
            .until(|_| bucket.admission().entry(last).is_none())
            .await;
    }

    /// Waits until there are `count` planned entries, and at least one. Cancel-safe; for one caller at a time.
    pub async fn planned(&self, count: usize) {
        loop {
            let woken = self.shared.bucket.writer_wake.notified();
            if self.shared.bucket.admission().has_untaken(count) {
                return;
            }
            woken.await;
        }
    }

    /// The entries planned since the last call, for `term`, in order. Each must become the entry of its index, or this
    /// node no longer leads.
    pub fn take_planned(&self, term: u64) -> Vec<ReplicaEntry> {
        let mut batches = Vec::new();
        {
            let mut admission = self.shared.bucket.admission();
            while admission.untaken_count() > 0 {
                let batch = admission.take_batch();
                if !batch.last_index().is_some_and(|last| admission.begin_write(last)) {
                    break; // a disk error: everybody was told
                }
                batches.push(batch);
            }
        }
        let mut segment = self.shared.lock().planned;
        let first = segment.end().next_index;
        let frames = batches.into_iter().flat_map(|batch| batch.into_log(&mut segment, term));
        let placed = frames.zip(first..);
        let entry = |(frame, index)| ReplicaEntry::from_checked_frame((index, term), frame);
        let planned = placed.map(entry).collect();
        self.shared.lock().planned = segment;
        planned
    }
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
