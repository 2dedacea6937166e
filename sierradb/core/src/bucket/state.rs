//! The shared state of an open bucket, and the entry point for its appends.
//!
//! A [`Bucket`] ties together the admission, the segments and the notifications between the bucket's tasks. The task
//! that submits an append plans it in the admission. On a single node, the writer then syncs it and commits it with
//! [`Bucket::apply`]. In a cluster, it commits once a quorum has stored it. One helper task per bucket does the disk
//! reads that waiting appends need, and times out appends that have waited too long.
//!
//! Invariants:
//! - An append is acknowledged only after it is committed and visible to readers.
//! - The admission lock is taken before the segment lock, and is never held across an await.

use std::cell::OnceCell;
use std::ops::{Range, RangeInclusive};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLockReadGuard};

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use sierradb_io::{Io, Shutdown, site};
use sierradb_protocol::{PartitionId, StreamId};
use tokio::sync::Notify;
use uuid::Uuid;

use super::append_times::AppendTimes;
use crate::append::admission::{Admission, AppendRequest, PendingLookup, ReplyBatch, Wakeups};
use crate::append::health::Health;
use crate::append::overlay::{Head, StreamName};
use crate::append::planner::{CommittedView, LookupRequest, LookupResults};
use crate::append::waiters::PendingAppend;
use crate::base::error::{AppendError, ReadError};
use crate::base::feed::Feed;
use crate::base::hash::event_id_hash;
use crate::base::knobs::{COLD_READS_AT_ONCE, PREFETCHED_HEADS};
use crate::base::limits::{EXPIRY_INTERVAL, INDEX_REPAIRS_PER_READ, MAX_ROLLED_SEGMENTS};
use crate::base::transaction::{Arrival, Transaction};
use crate::directory::reserve::Reserve;
use crate::index::lookup::identify_stream::StreamQuery;
use crate::index::lookup::{
    EventLookup, FoundStream, Locations, PartitionScope, SegmentSet, Segments, live_hash,
};
use crate::index::removed::Removals;

/// The shared state of an open bucket: the append queue (`Admission`), the segments, and the notifications between its
/// tasks.
#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) id: u16,
    bucket_count: u16,
    pub(crate) io: Io,
    pub(crate) segment_set: Arc<SegmentSet>,
    pub(crate) removals: Removals,
    pub(crate) feed: Arc<Feed>,
    admission: Mutex<Admission>,
    /// Notified when an entry is planned or the bucket closes.
    pub(crate) writer_wake: Notify,
    /// Notified when a waiting append needs a disk read.
    reader_wake: Notify,
    /// Notified when a waiting append needs a claim.
    pub(super) claims_wake: Notify,
    /// Wakes the maintenance task after a commit, roll or seal.
    pub(crate) maintain_wake: Arc<Notify>,
    /// Notified when a segment is sealed.
    pub(crate) sealed: Notify,
    /// Whether sealing a segment has failed since the bucket was opened.
    pub(crate) has_failed_to_seal: AtomicBool,
    /// Cancelled when the bucket closes. The writer then exits once no appends are in flight.
    pub(crate) closing: Shutdown,
    /// Whether the store that owns this bucket has been dropped.
    pub(crate) is_dropped: AtomicBool,
    pub(crate) syncs: AtomicU64,
    /// The number of appends whose stream heads or event ids are being looked up on disk.
    looking_up: AtomicU64,
    /// The number of such heads and ids whose lookup has finished.
    looked_up: AtomicU64,
    pub(crate) scrubbed: ScrubbedRange,
    pub(crate) times: AppendTimes,
    pub(crate) reserve: Arc<Reserve>,
    /// Set when the log cannot grow for lack of disk space. Cleared when the bucket accepts appends again.
    pub(crate) is_out_of_space: AtomicBool,
    /// In a cluster: the entries up to this index are committed, even if they are not durable here.
    pub(crate) known_commit: AtomicU64,
}

/// The range of log entries that the scrub has found intact, but that has not yet been compared with another replica.
#[derive(Debug, Default)]
pub(crate) struct ScrubbedRange {
    range: Mutex<Option<RangeInclusive<u64>>>,
    added: Notify,
}

impl ScrubbedRange {
    pub(crate) fn add(&self, new: RangeInclusive<u64>) {
        let mut range = self.range.lock().unwrap_or_else(PoisonError::into_inner);
        let old = range.take().unwrap_or_else(|| new.clone());
        *range = Some(*old.start().min(new.start())..=*old.end().max(new.end()));
        self.added.notify_one();
    }

    pub(crate) async fn take(&self) -> RangeInclusive<u64> {
        loop {
            if let Some(range) = self.range.lock().unwrap_or_else(PoisonError::into_inner).take() {
                return range;
            }
            self.added.notified().await;
        }
    }
}

/// The planner's view of the committed state. It takes the segment lock on first use and keeps it, so the view is
/// consistent. Locking is lazy because almost half of the appends to busy streams need no lookup.
struct LiveView<'a> {
    segment_set: &'a SegmentSet,
    segments: OnceCell<RwLockReadGuard<'a, Segments>>,
}

impl<'a> LiveView<'a> {
    fn new(segment_set: &'a SegmentSet) -> Self {
        Self { segment_set, segments: OnceCell::new() }
    }

    fn segments(&self) -> &Segments {
        self.segments.get_or_init(|| self.segment_set.read())
    }
}

impl CommittedView for LiveView<'_> {
    fn live_stream(&self, name: StreamName<'_>) -> Option<FoundStream> {
        self.segments().live_stream(name.partition, name.stream_id.as_bytes(), name.hash)
    }

    fn live_candidates(&self, event_id: Uuid) -> Vec<(u64, u64)> {
        let hash = live_hash(event_id_hash(self.segment_set.hash_seed(), &event_id));
        let places = self.segments().candidate_frames(hash);
        let in_file = |places: Locations| {
            let number = places.file.number;
            places.frames.into_iter().map(move |place| (number, place.offset))
        };
        places.into_iter().flat_map(in_file).collect()
    }

    fn last_sealed(&self) -> u64 {
        self.segments().last_sealed()
    }

    fn committed_end(&self, partition: PartitionId) -> u64 {
        self.segment_set.watermark(self.segments(), partition)
    }

    fn live_lacks_tag(&self, partition: PartitionId, hash: u64, sequences: Range<u64>) -> bool {
        self.segments().live_lacks_tag(partition.get(), hash, sequences)
    }

    fn sealed_lacks_event(&self, event_id: Uuid) -> bool {
        self.segment_set.rules_out_event(&self.segments().sealed, event_id)
    }

    fn sealed_head(&self, name: StreamName<'_>, key: Uuid) -> Option<Option<Head>> {
        let wanted = self.segment_set.stream_query(name.partition, name.stream_id, key);
        self.segment_set.try_sealed_head(&self.segments().sealed, &wanted)
    }
}

impl Bucket {
    pub(crate) fn new(
        io: Io,
        segment_set: Arc<SegmentSet>,
        removals: Removals,
        feed: Arc<Feed>,
        admission: Admission,
        maintain_wake: Arc<Notify>,
        reserve: Arc<Reserve>,
    ) -> Self {
        segment_set.corruptions.register_saver(Arc::clone(&maintain_wake));
        Self {
            id: segment_set.bucket_id(),
            bucket_count: segment_set.bucket_count(),
            io,
            segment_set,
            removals,
            feed,
            admission: Mutex::new(admission),
            writer_wake: Notify::new(),
            reader_wake: Notify::new(),
            claims_wake: Notify::new(),
            maintain_wake,
            sealed: Notify::new(),
            has_failed_to_seal: AtomicBool::new(false),
            closing: Shutdown::new(),
            is_dropped: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
            looking_up: AtomicU64::new(0),
            looked_up: AtomicU64::new(0),
            scrubbed: ScrubbedRange::default(),
            times: AppendTimes::default(),
            reserve,
            is_out_of_space: AtomicBool::new(false),
            known_commit: AtomicU64::new(0),
        }
    }

    /// Submits an append. Its order among the bucket's appends is fixed when this returns. In a cluster, it is rejected
    /// unless this node is the leader in `term`.
    pub(crate) fn begin_append(
        &self,
        transaction: Transaction,
        partition: PartitionId,
        Arrival { now: begun, wall_ns }: Arrival,
        term: Option<u64>,
    ) -> PendingAppend {
        for draft in transaction.events.iter().take(PREFETCHED_HEADS.get()) {
            let key = transaction.partition_key;
            self.segment_set.prefetch_head(partition.get(), &draft.stream_id, key);
        }
        let job = AppendRequest { transaction, partition, begun };
        let (pending, wakes) = {
            let mut admission = self.admission();
            if let Err(error) = admission.require_leader(term) {
                return PendingAppend::ready(Err(error));
            }
            let view = LiveView::new(&self.segment_set);
            admission.submit(job, &view, wall_ns)
        };
        self.wake(wakes);
        pending
    }

    fn wake(&self, wakes: Wakeups) {
        if wakes.writer {
            self.writer_wake.notify_one();
        }
        if wakes.reader {
            self.reader_wake.notify_one();
        }
        if wakes.claims {
            self.claims_wake.notify_one();
        }
    }

    /// Calls `work` with the locked append queue (`Admission`) and a view of the committed state. Sends the resulting
    /// replies and wakeups after unlocking.
    pub(crate) fn with_admission(
        &self,
        work: impl FnOnce(&mut Admission, &dyn CommittedView, &mut ReplyBatch) -> Wakeups,
    ) {
        let mut answers = ReplyBatch::default();
        let wakes = {
            let mut admission = self.admission();
            let view = LiveView::new(&self.segment_set);
            work(&mut admission, &view, &mut answers)
        };
        self.wake(wakes);
        answers.send();
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.admission().health().is_read_only()
    }

    pub(crate) fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until there are entries to write, and returns `true`. Returns `false` once the bucket is closed and no
    /// appends remain.
    pub(crate) async fn wait_for_entries(&self) -> bool {
        loop {
            let woken = self.writer_wake.notified();
            let is_closing = self.closing.is_cancelled();
            let (untaken, is_idle) = {
                let admission = self.admission();
                let is_idle = admission.is_idle() || admission.health().is_read_only();
                (admission.queued_count(), is_idle)
            };
            if untaken > 0 {
                return true;
            }
            if is_closing && is_idle {
                return false;
            }
            woken.await;
        }
    }

    /// Waits until the log may start another segment. Only a few segments may await sealing, which bounds memory use
    /// and recovery time.
    ///
    /// # Errors
    /// Returns the bucket's `Health` if the bucket has become read-only, because the awaited seal would never happen.
    pub(crate) async fn wait_for_sealing(&self) -> Result<(), Health> {
        loop {
            let sealed = self.sealed.notified();
            let health = self.admission().health().clone();
            if health.is_poisoned() {
                return Err(health);
            }
            let rolled = {
                let segments = self.segment_set.read();
                segments.live.iter().filter(|segment| segment.is_rolled).count()
            };
            if rolled < MAX_ROLLED_SEGMENTS {
                return Ok(());
            }
            if health.is_read_only() {
                return Err(health);
            }
            self.io.mark(site!("segment.roll_waits_for_seal"));
            self.maintain_wake.notify_one();
            sealed.await;
        }
    }

    /// Performs the disk reads and claims of waiting appends, and times appends out even while a read hangs. Runs until `stop`.
    pub(crate) async fn serve_waiting_appends(
        self: Arc<Self>,
        partition_count: u16,
        stop: Shutdown,
    ) {
        #[cfg(feature = "recompute")]
        self.io.recompute(|probe| self.recompute(probe, site!("recompute.opened")));
        let expire = async {
            loop {
                self.io.sleep(EXPIRY_INTERVAL).await;
                #[cfg(feature = "recompute")]
                self.io.recompute(|probe| self.recompute(probe, site!("recompute.running")));
                let (now, now_ns) = (self.io.clock().now(), self.io.clock().wall_ns());
                self.with_admission(|admission, view, answers| {
                    admission.expire_overdue(now, answers);
                    admission.replan_waiting(view, now_ns, answers) // plan the appends queued behind expired ones
                });
            }
        };
        tokio::select! {
            biased; // shutdown takes priority
            () = stop.cancelled() => {}
            () = self.run_lookups() => {}
            () = self.run_claims(partition_count) => {}
            () = expire => {}
        }
    }

    /// Performs the disk reads of waiting appends concurrently, so that a slow read does not block the others.
    async fn run_lookups(&self) {
        let mut reads = FuturesUnordered::new();
        loop {
            let needs = self.admission().take_lookups(COLD_READS_AT_ONCE.get() - reads.len());
            if !needs.is_empty() {
                self.io.mark(site!("append.cold_read"));
            }
            reads.extend(needs.into_iter().map(|need| self.run_lookup(need)));
            let first = tokio::select! {
                biased; // deliver finished reads before starting new ones
                Some(read) = reads.next() => read,
                () = self.reader_wake.notified(), if reads.len() < COLD_READS_AT_ONCE.get() => continue,
            };
            let mut ready = vec![first];
            while let Some(Some(read)) = reads.next().now_or_never() {
                ready.push(read);
            }
            let now_ns = self.io.clock().wall_ns();
            self.with_admission(|admission, view, answers| {
                for (need, facts) in ready {
                    admission.complete_lookup(need, facts, answers);
                }
                admission.replan_waiting(view, now_ns, answers)
            });
        }
    }

    async fn run_lookup(
        &self,
        need: PendingLookup,
    ) -> (PendingLookup, Result<LookupResults, AppendError>) {
        let facts = self.resolve_lookup(need.1, &need.2).await;
        (need, facts)
    }

    /// Like [`SegmentSet::find_event`], but retries after a corrupt index file has been rebuilt.
    pub(crate) async fn find_event(
        &self,
        wanted: PartitionScope,
        event_id: Uuid,
    ) -> Result<EventLookup, ReadError> {
        let mut attempts = 0;
        loop {
            match self.segment_set.find_event(wanted, event_id).await {
                Err(error) if self.await_rebuild(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// If `error` was caused by a corrupt index page, waits for the index to be rebuilt. Returns whether the caller
    /// should retry its read. `attempts` tracks the number of retries of that read.
    pub(crate) async fn await_rebuild(&self, error: &ReadError, attempts: &mut u32) -> bool {
        let ReadError::Damaged { segment, .. } = error else { return false };
        *attempts += 1;
        let repairs = &self.segment_set.repairs;
        if *attempts > INDEX_REPAIRS_PER_READ || !repairs.should_retry(*segment) {
            return false;
        }
        self.maintain_wake.notify_one();
        repairs.wait_for_rebuild(*segment).await;
        true
    }

    /// Requests a rebuild of a sealed segment's index, and waits until the attempt has finished.
    pub(crate) async fn rebuild_index(&self, segment: u64) {
        self.segment_set.repairs.request(segment);
        self.maintain_wake.notify_one();
        self.segment_set.repairs.wait_for_rebuild(segment).await;
    }

    /// Returns the number of finished disk lookups, or `None` if no append waits for one. Searches for conditions do not
    /// count, because they can take seconds on a healthy disk.
    pub(crate) fn lookup_progress(&self) -> Option<u64> {
        (self.looking_up.load(Ordering::Relaxed) > 0)
            .then(|| self.looked_up.load(Ordering::Relaxed))
    }

    async fn resolve_lookup(
        &self,
        partition: PartitionId,
        need: &LookupRequest,
    ) -> Result<LookupResults, AppendError> {
        self.looking_up.fetch_add(1, Ordering::Relaxed);
        let facts = self.look_up_heads_and_ids(partition, need).await;
        self.looking_up.fetch_sub(1, Ordering::Relaxed);
        let mut facts = facts?;
        if !need.searches.is_empty() && facts.ids.values().all(Option::is_none) {
            let searched = Box::pin(self.search_for_conditions(partition, &need.searches)).await;
            facts.searches = searched.map_err(AppendError::Read)?;
        }
        Ok(facts)
    }

    /// Looks up the stream heads and event ids of `need`.
    async fn look_up_heads_and_ids(
        &self,
        partition: PartitionId,
        need: &LookupRequest,
    ) -> Result<LookupResults, AppendError> {
        let through_segment = self.segment_set.read().last_sealed();
        let mut facts = LookupResults { through_segment, ..LookupResults::default() };
        let head = async |(stream, key): ((PartitionId, StreamId), Uuid)| {
            let wanted = self.segment_set.stream_query(stream.0.get(), &stream.1, key);
            let head = self.sealed_head(&wanted).await;
            (stream, head)
        };
        let mut heads = pin!(map_concurrently(need.streams.clone(), head));
        while let Some((stream_id, head)) = heads.next().await {
            self.looked_up.fetch_add(1, Ordering::Relaxed);
            facts.streams.insert(stream_id, head.map_err(AppendError::Read)?);
        }
        let wanted = PartitionScope::Only(partition.get());
        let find =
            |event_id: Uuid| async move { (event_id, self.find_event(wanted, event_id).await) };
        // Look up the first id before the others. If the append is a retry, that one lookup finds it, whereas
        // concurrent lookups would all read the same, possibly large, frame.
        let mut ids = need.ids.clone().into_iter();
        let first = map_concurrently(ids.next(), find);
        let mut finds = pin!(first.chain(map_concurrently(ids, find)));
        while let Some((event_id, found)) = finds.next().await {
            self.looked_up.fetch_add(1, Ordering::Relaxed);
            let found = found.map_err(AppendError::Read)?;
            let is_used = found.frame.is_some();
            facts.seen.extend(found.seen);
            let frame = match &found.frame {
                Some(frame) => Some(Arc::new(
                    self.redact_for_comparison(frame).await.map_err(AppendError::Read)?,
                )),
                None => None,
            };
            facts.ids.insert(event_id, frame);
            if is_used {
                return Ok(facts); // one stored id decides the outcome
            }
        }
        Ok(facts)
    }

    /// Like [`SegmentSet::sealed_head`], but retries after a corrupt index file has been rebuilt.
    async fn sealed_head(&self, wanted: &StreamQuery<'_>) -> Result<Option<Head>, ReadError> {
        let mut attempts = 0;
        loop {
            let sealed = self.segment_set.read().sealed.clone();
            match self.segment_set.sealed_head(&sealed, wanted).await {
                Err(error) if self.await_rebuild(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Returns the next sequence of each of the bucket's partitions, counting only committed events.
    pub(crate) fn next_sequences(&self) -> Vec<u64> {
        let partitions = self.feed.partitions_of(self.id, self.bucket_count);
        partitions.map(|partition| self.feed.watermark(partition)).collect()
    }

    /// Stops accepting appends. The writer finishes those in flight.
    pub(crate) fn close(&self) {
        #[cfg(feature = "recompute")]
        self.io.recompute(|probe| self.recompute(probe, site!("recompute.closing")));
        self.with_admission(|admission, _, answers| {
            admission.close(answers);
            Wakeups::default()
        });
        self.closing.cancel();
        self.writer_wake.notify_one();
    }
}

/// Runs `work` on the items with bounded concurrency, and yields results in completion order. Their disk reads overlap,
/// and reads of the same block are shared.
fn map_concurrently<I: IntoIterator, F: Future>(
    items: I,
    work: impl FnMut(I::Item) -> F,
) -> impl Stream<Item = F::Output> {
    stream::iter(items).map(work).buffer_unordered(COLD_READS_AT_ONCE.get())
}
