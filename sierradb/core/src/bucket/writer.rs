//! The log writer of a single-node bucket: group commit of planned appends.
//!
//! The writer takes all planned entries as a batch, writes and syncs it, makes it visible and acknowledges it. There is
//! no batching timer: a batch consists of the appends planned during the previous sync. Where writers share a thread
//! with other tasks, a writer first yields a few times to let more appends arrive, and offloads the write so that the
//! syncs of several buckets overlap. A single small append on the only active writer is synced inline, because two
//! thread switches can take longer than the sync. With several workers, a writer has its own thread, and lets a worker
//! acknowledge each batch and wait for the next one to grow. A worker that has nothing else to do does not wait.
//!
//! On a shared thread, an append is synced inline if it has at most 32 KiB. An offloaded write also computes the
//! checksums and updates the index, and keeps the directory locked until it ends. Each sync has a fixed CPU cost, so
//! with 2 to 99 appends the writer yields up to 8 times and 2 ms, as long as each turn adds appends.
//!
//! Invariants:
//! - An append is acknowledged only after its batch is synced.
//! - A batch never spans two segments.
//! - If there is no space, the unwritten entries are rejected and the bucket resumes once space is free. If a write or
//!   sync fails, the bucket is poisoned and the writer ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use sierradb_io::{DirLock, DiskError, DurableWrite, Io, Task, TaskName, site};
use tokio::sync::oneshot;

use super::apply::AppliedBatch;
use super::log_writer::{LogWriter, OpenLog, WaitPolicy, WriteFailure};
use super::state::Bucket;
use crate::append::frames::{Batch, BatchPosition, FinalizedBatch, PendingFrames};
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::knobs::{GATHER_TURNS, LARGE_BATCH_APPENDS, LONE_BATCH_BYTES};
use crate::base::limits::{GATHER_TIME, SMALL_BATCH_APPENDS};
use crate::directory::data_dir::holding_lock;
use crate::index::lookup::DataFile;
use crate::segment::file::ActiveSegment;

pub(crate) struct Writer {
    bucket: Arc<Bucket>,
    io: Io,
    writer: LogWriter,
    active_writers: ActiveWriters,
    /// Whether the runtime has several workers.
    has_workers: bool,
    /// Whether a worker has already let the next batch grow.
    has_gathered: bool,
}

/// A batch write, often run on another thread. That thread finalizes the batch and indexes it once it is durable, so
/// the writer only has to acknowledge it.
struct PlannedWrite {
    bucket: Arc<Bucket>,
    batch: Option<Batch>,
    finalized: Option<FinalizedBatch>,
    applied: Option<AppliedBatch>,
    sender: Option<oneshot::Sender<StoredBatch>>,
}

/// A batch that is durable, and visible unless the bucket was poisoned meanwhile.
struct StoredBatch {
    active: ActiveSegment,
    applied: Option<AppliedBatch>,
}

impl Writer {
    pub(crate) fn new(bucket: Arc<Bucket>, log: OpenLog, active_writers: ActiveWriters) -> Self {
        let io = bucket.io.clone();
        let writer = LogWriter::new(Arc::clone(&bucket), log, WaitPolicy::Handles);
        let has_workers = io.spawner().worker_count() > 1;
        Self { bucket, io, writer, active_writers, has_workers, has_gathered: false }
    }

    /// Runs the write loop until the bucket is closed and all planned entries are written, or until a write fails.
    pub(crate) async fn run(mut self) {
        while self.bucket.wait_for_entries().await {
            let at_work = self.active_writers.enter();
            self.gather_appends(&at_work).await;
            let frames = self.bucket.admission().take_batch();
            match self.write_all(frames, &at_work).await {
                Ok(()) => {}
                Err(WriteFailure::NoSpace(error)) => self.reject_unwritten(&error).await,
                Err(WriteFailure::Reserved) => {
                    let reserve = &self.bucket.reserve;
                    let (free_bytes, needed_bytes) = (reserve.free_bytes(), reserve.resume_bytes());
                    let health = Health::Full { free_bytes, needed_bytes };
                    self.bucket.reject_unwritten(self.rollback_point(), health);
                }
                Err(WriteFailure::Stopped { cause } | WriteFailure::Closed { cause }) => {
                    self.bucket.reject_unwritten(self.rollback_point(), Health::ReadOnly { cause });
                }
                Err(WriteFailure::Disk(error)) => return self.writer.poison(&error.to_string()),
                Err(WriteFailure::Poisoned) => return,
            }
            drop(at_work);
            // Yield so that the acknowledged clients can submit appends for the next batch, unless a large batch is
            // already waiting and can be synced meanwhile. A cancelled writer stops at this yield.
            let is_dropped = self.bucket.is_dropped.load(Ordering::Acquire);
            if is_dropped || self.bucket.admission().queued_count() < LARGE_BATCH_APPENDS.get() {
                tokio::task::yield_now().await;
            }
            let is_idle = self.bucket.admission().queued_count() == 0;
            self.writer.write_marker_if_due(is_idle).await;
        }
        self.writer.finish(self.writer.last_index()).await;
    }

    /// Lets the next batch grow if appends are concurrent. A larger batch costs little more to sync, and fewer syncs leave
    /// more CPU time for the workers.
    async fn gather_appends(&mut self, at_work: &ActiveGuard) {
        let shares_thread = self.io.spawner().syncs_share_thread();
        if std::mem::take(&mut self.has_gathered) || !(shares_thread || self.has_workers) {
            return;
        }
        let appends = self.bucket.admission().queued_count();
        if appends >= LARGE_BATCH_APPENDS.get()
            || (at_work.is_only_writer() && appends <= SMALL_BATCH_APPENDS)
        {
            return;
        }
        if shares_thread {
            yield_while_batch_grows(&self.bucket, 0).await;
        } else {
            self.gather_on_worker(None).await;
        }
    }

    /// Lets a worker acknowledge `applied` and wait for the next batch to grow. Waking the connections from a worker is
    /// also cheaper than from this thread.
    async fn gather_on_worker(&self, applied: Option<AppliedBatch>) {
        self.io.mark(site!("append.gathered_on_worker"));
        let bucket = Arc::clone(&self.bucket);
        let work = async move {
            if let Some(applied) = applied {
                bucket.acknowledge(applied);
                tokio::task::yield_now().await;
            }
            // One turn of this worker can be empty while another one is still reading appends.
            yield_while_batch_grows(&bucket, 1).await;
        };
        let name = TaskName { role: "gather", key: self.bucket.id.into() };
        self.io.spawner().spawn(name, Box::pin(work)).finished().await;
    }

    /// Writes and commits the frames, using one batch per segment.
    async fn write_all(
        &mut self,
        mut frames: PendingFrames,
        at_work: &ActiveGuard,
    ) -> Result<(), WriteFailure> {
        while let Some(first_len) = frames.first_len() {
            let before = self.writer.log.active;
            let next = if before.fits(first_len) { None } else { Some(self.writer.roll().await?) };
            let log = &self.writer.log;
            let place =
                BatchPosition { before: log.active, has_header: log.has_header, term: log.term };
            let mut batch = Batch::take_from(&mut frames, place);
            let padding = self.writer.allocate_space(batch.end_offset(), batch.last_index()).await;
            if let Some(file) = next {
                let is_full =
                    matches!(padding, Err(WriteFailure::NoSpace(_) | WriteFailure::Reserved));
                if is_full { self.undo_roll(before, file).await? } else { self.bucket.roll(file) }
            }
            batch.set_padding(padding?);
            self.write(batch, at_work).await?;
        }
        Ok(())
    }

    /// Returns to the segment `before`, because the disk has no room for the entry that was to begin `next`. A shorter
    /// entry may take its place, and a node that joins later would put that entry into `before`.
    async fn undo_roll(
        &mut self,
        before: ActiveSegment,
        next: Arc<DataFile>,
    ) -> Result<(), WriteFailure> {
        self.io.mark(site!("append.roll_undone"));
        self.writer.rewind_to(before).await.inspect_err(|_| self.bucket.roll(next))
    }

    /// Writes a batch at the end of the log, syncs it and acknowledges it.
    async fn write(&mut self, batch: Batch, at_work: &ActiveGuard) -> Result<(), WriteFailure> {
        // From here on, the outcome of the batch's entries is unknown until they are synced.
        if !self.bucket.admission().begin_write(batch.last_index()) {
            return Err(WriteFailure::Poisoned);
        }
        let count = batch.len();
        let is_small = count <= SMALL_BATCH_APPENDS && batch.bytes() <= LONE_BATCH_BYTES.get();
        let StoredBatch { active, applied } =
            self.write_and_sync(batch, is_small && at_work.is_only_writer()).await?;
        self.writer.record_synced(active, count);
        let queued = || self.bucket.admission().queued_count();
        if self.has_workers && count > SMALL_BATCH_APPENDS && queued() < LARGE_BATCH_APPENDS.get() {
            self.gather_on_worker(applied).await;
            self.has_gathered = queued() > SMALL_BATCH_APPENDS;
        } else if let Some(applied) = applied {
            self.bucket.acknowledge(applied);
        }
        Ok(())
    }

    /// Writes and syncs a batch. The I/O runs inline if the writer has its own thread, or if `is_lone` (one small
    /// append, and no other writer is active). Otherwise it runs on another thread.
    async fn write_and_sync(
        &self,
        batch: Batch,
        is_lone: bool,
    ) -> Result<StoredBatch, WriteFailure> {
        let offset = batch.offset();
        let bucket = Arc::clone(&self.bucket);
        let mut write = PlannedWrite {
            bucket,
            batch: Some(batch),
            finalized: None,
            applied: None,
            sender: None,
        };
        if is_lone || !self.io.spawner().syncs_share_thread() {
            self.writer.write_and_sync(write.make(), offset).await?;
            write.stored();
            return Ok(write.take_result().expect("a written batch was finalized"));
        }
        self.io.mark(site!("append.sync_aside"));
        let (tell, mut told) = oneshot::channel();
        write.sender = Some(tell);
        let stored = self.writer.log.file.begin_durable_write(Box::new(write), offset).await;
        if let Err(error) = stored {
            self.writer.check_not_poisoned()?;
            return Err(error.into());
        }
        Ok(told.try_recv().expect("a written batch was finalized"))
    }

    /// Rolls back and rejects the planned entries after the log could not be extended.
    async fn reject_unwritten(&mut self, error: &DiskError) {
        tracing::warn!(bucket = self.bucket.id, %error, "failed to extend the log; free disk space, or raise the file size limit (ulimit -f) and restart");
        self.io.mark(site!("append.refused_full"));
        let health = if error.exceeds_file_size() {
            Health::FileLimit
        } else {
            let space = self.io.disk().space(&self.writer.log.dir).await;
            let free_bytes = space.map_or(0, |space| space.free_bytes);
            Health::Full { free_bytes, needed_bytes: self.writer.log.space.step_bytes() }
        };
        self.bucket.reject_unwritten(self.rollback_point(), health);
    }

    /// Returns the position at which planning resumes after the unwritten entries are rolled back.
    fn rollback_point(&self) -> PlanStart {
        let next_sequences = self.bucket.next_sequences();
        PlanStart { last_index: self.writer.last_index(), next_sequences, last_append_time_ns: 0 }
    }
}

/// Yields to the other tasks of this thread until the next batch is large, or more than `empty_turns` yields in a row
/// have added no append. On an idle thread, each yield returns immediately.
async fn yield_while_batch_grows(bucket: &Bucket, empty_turns: usize) {
    let (begun, mut empty) = (bucket.io.clock().now(), 0);
    let mut appends = bucket.admission().queued_count();
    for _ in 0..GATHER_TURNS.get() {
        if empty > empty_turns
            || appends >= LARGE_BATCH_APPENDS.get()
            || bucket.io.clock().now().since(begun) >= GATHER_TIME
        {
            return;
        }
        tokio::task::yield_now().await;
        let before = std::mem::replace(&mut appends, bucket.admission().queued_count());
        empty = if appends > before { 0 } else { empty + 1 };
    }
}

/// Starts `writers`, distributed round-robin over at most `threads` tasks.
pub(crate) fn start_writers(
    io: &Io,
    writers: Vec<Writer>,
    threads: usize,
    lock: &Arc<DirLock>,
) -> Vec<Task> {
    let threads = threads.clamp(1, writers.len().max(1));
    let mut groups: Vec<Vec<Writer>> = (0..threads).map(|_| Vec::new()).collect();
    for (number, writer) in writers.into_iter().enumerate() {
        if let Some(group) = groups.get_mut(number % threads) {
            group.push(writer);
        }
    }
    let named = groups.into_iter().zip(0u64..);
    named
        .map(|(group, key)| {
            let work = async move {
                futures_util::future::join_all(group.into_iter().map(Writer::run)).await;
            };
            io.spawner().syncing(TaskName { role: "writer", key }, holding_lock(lock, work))
        })
        .collect()
}

impl DurableWrite for PlannedWrite {
    fn make(&mut self) -> Vec<Bytes> {
        let mut made = self.batch.take().expect("a batch is finalized once").finalize();
        let buffers = std::mem::take(&mut made.buffers);
        self.finalized = Some(made);
        buffers
    }

    fn stored(&mut self) {
        if let Some(made) = self.finalized.as_ref().filter(|_| self.applied.is_none()) {
            self.applied = self.bucket.apply(&made.written);
        }
    }
}

impl PlannedWrite {
    fn take_result(&mut self) -> Option<StoredBatch> {
        let made = self.finalized.take()?;
        Some(StoredBatch { active: made.after, applied: self.applied.take() })
    }
}

impl Drop for PlannedWrite {
    fn drop(&mut self) {
        if let Some(tell) = self.sender.take()
            && let Some(stored) = self.take_result()
        {
            drop(tell.send(stored)); // fails harmlessly if the writer was cancelled
        }
    }
}

/// Counts the writers of a store that are handling a batch. Each writer holds a clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct ActiveWriters(Arc<AtomicUsize>);

/// A guard that counts a writer as active, from taking a batch until acknowledging it.
#[derive(Debug)]
pub(crate) struct ActiveGuard(Arc<AtomicUsize>);

impl ActiveWriters {
    pub(crate) fn enter(&self) -> ActiveGuard {
        self.0.fetch_add(1, Ordering::Relaxed); // the counter guards no other memory
        ActiveGuard(Arc::clone(&self.0))
    }
}

impl ActiveGuard {
    pub(crate) fn is_only_writer(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 1
    }
}

impl Drop for ActiveGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_alone_is_true_only_while_exactly_one_writer_is_active() {
        let active = ActiveWriters::default();
        let first = active.enter();
        assert!(first.is_only_writer());
        let second = active.clone().enter();
        assert!(!first.is_only_writer() && !second.is_only_writer());
        drop(first);
        assert!(second.is_only_writer());
    }
}
