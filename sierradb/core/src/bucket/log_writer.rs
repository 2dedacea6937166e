//! Low-level appends to the log of one bucket: reserving space, writing, syncing and rolling to the next segment.
//!
//! Each log is written by one task: a [`Writer`](super::writer::Writer) on a single node, or a
//! [`ReplicaWriter`](crate::replica::ReplicaWriter) in a cluster. Both use a [`LogWriter`], which also writes the sync
//! markers. When file handles run out, it waits and retries. A replica also waits for disk space, while a single node
//! rejects the appends. Both stop before they have used up the [reserve](crate::directory::reserve).
//!
//! Every write is padded with zeros to a 4 KiB boundary. Otherwise the kernel may first have to read the rest of the
//! block from disk.
//!
//! Invariants:
//! - At most one batch is unsynced at a time, and it lies in one file. Recovery relies on this to tell a torn write
//!   from corruption.
//! - A segment is fully synced before the next one is written.
//! - A failed write or sync is never retried, because the kernel may have dropped the dirty pages. The bucket is
//!   poisoned, and the next startup checks what is on disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, File, mutant, site};

use super::state::Bucket;
use crate::append::health::{Health, is_fatal};
use crate::base::knobs::SYNCS_PER_MARKER;
use crate::base::limits::{GROUP_COMMIT_MARK, HANDLE_CHECK_INTERVAL, SPACE_CHECK_INTERVAL};
use crate::cache::block_cache::BlockCache;
use crate::checkpoint::sync_marker::{DurableEnd, SyncMarkers};
use crate::directory::log_space::LogSpace;
use crate::directory::state_file::StateFile;
use crate::index::lookup::DataFile;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, LogEnd, SegmentFile};
use crate::segment::view::SegmentView;

/// The open log of a bucket, as recovery hands it to the writer.
pub(crate) struct OpenLog {
    pub(crate) dir: PathBuf,
    /// The segment that is being written, including the position at which the log ends.
    pub(crate) active: ActiveSegment,
    pub(crate) file: Arc<dyn File>,
    /// Whether the segment's header is on disk. It is written together with the first entry.
    pub(crate) has_header: bool,
    pub(crate) space: Arc<LogSpace>,
    pub(crate) slots: StateFile,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) term: u64,
    pub(crate) hash_seed: u64,
}

pub(crate) struct LogWriter {
    bucket: Arc<Bucket>,
    pub(crate) log: OpenLog,
    pub(crate) markers: SyncMarkers,
    /// Syncs completed since the last sync marker.
    unmarked: u32,
    /// The resources that the writer waits for when they run out.
    waits_for: WaitPolicy,
    /// Whether writes are paused for lack of a resource, and a warning has been logged.
    is_waiting: bool,
}

/// The resources that a log writer waits for. Running out of any other resource rejects the appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    Handles,
    /// Wait for file handles and for disk space. A replica can afford to wait, because the other replicas commit
    /// without it.
    HandlesAndSpace,
}

#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// The disk is full. Nothing was written.
    NoSpace(DiskError),
    /// Writing the entries would have used the reserved free disk space, so they were not written.
    Reserved,
    /// A write or sync failed: the outcome is unknown.
    Disk(DiskError),
    /// A write or sync in another task failed and poisoned the bucket. All waiting appends have already been failed.
    Poisoned,
    /// The bucket is read-only. The entries were not written.
    Stopped { cause: String },
    /// The bucket was closed while the writer waited for space or file handles. Nothing was written.
    Closed { cause: String },
}

impl WriteFailure {
    /// Returns the failure for a bucket that no longer accepts appends.
    fn from_health(health: Health) -> Self {
        match health {
            Health::ReadOnly { cause } => Self::Stopped { cause },
            _ => Self::Poisoned,
        }
    }
}

impl From<DiskError> for WriteFailure {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl LogWriter {
    pub(crate) fn new(bucket: Arc<Bucket>, log: OpenLog, waits_for: WaitPolicy) -> Self {
        log.space.set_end(log.active.end().end_offset);
        let markers = SyncMarkers::new(bucket.io.clone(), log.dir.clone(), log.hash_seed);
        Self { bucket, log, markers, unmarked: 0, waits_for, is_waiting: false }
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.log.active.end().next_index - 1
    }

    /// Allocates file space up to `end_offset` for the entries up to `last_index`. Returns the zeros that pad the write
    /// to a block boundary.
    ///
    /// # Errors
    /// Fails with [`WriteFailure`] if the space cannot be allocated. No entry has been written then.
    pub(crate) async fn allocate_space(
        &mut self,
        end_offset: u64,
        last_index: u64,
    ) -> Result<Bytes, WriteFailure> {
        loop {
            let missing_bytes = self.log.space.missing_bytes(end_offset).await;
            if missing_bytes > 0 {
                Box::pin(self.wait_for_space(missing_bytes, last_index)).await?;
            }
            match self.log.space.preallocate_to(end_offset).await {
                Ok(true) => return Ok(self.log.space.block_padding(end_offset)),
                Ok(false) => return Err(WriteFailure::Poisoned),
                Err(error) => self.wait_before_retry(error).await?,
            }
        }
    }

    /// Waits until the log can grow by `bytes` without using the disk reserve, or is allowed to use it.
    async fn wait_for_space(&mut self, bytes: u64, last_index: u64) -> Result<(), WriteFailure> {
        let bucket = Arc::clone(&self.bucket);
        let (io, reserve) = (&bucket.io, &bucket.reserve);
        loop {
            let changed = reserve.changed.notified();
            let has_room = reserve.has_room(io, bytes, reserve.log_floor_bytes()).await;
            if has_room {
                // Update the bucket's disk-full state now: a fast-growing log could use up the reserve before the next
                // periodic free space check.
                if reserve.free_bytes() < reserve.bytes() {
                    bucket.check_free_space();
                }
                return Ok(());
            }
            bucket.set_out_of_space();
            if self.may_use_reserve(last_index) {
                io.mark(site!("space.reserve_used"));
                return Ok(());
            }
            if self.waits_for == WaitPolicy::Handles {
                return Err(WriteFailure::Reserved);
            }
            io.mark(site!("replica.waits_at_reserve"));
            let pause = io.timeout(SPACE_CHECK_INTERVAL, changed);
            if bucket.closing.run_until_cancelled(pause).await.is_none() {
                return Err(WriteFailure::Closed { cause: "the disk is nearly full".to_owned() });
            }
            self.check_not_poisoned()?;
        }
    }

    /// Returns true if the entries up to `last_index` may use the reserved free disk space. This is allowed only when
    /// space cannot be freed until they are written.
    fn may_use_reserve(&self, last_index: u64) -> bool {
        let admission = self.bucket.admission();
        match self.waits_for {
            WaitPolicy::Handles => admission.may_use_reserve_after(self.last_index()),
            WaitPolicy::HandlesAndSpace => {
                last_index <= admission.space.last_granted_index
                    && last_index > self.bucket.known_commit.load(Ordering::Relaxed)
            }
        }
    }

    /// Writes `buffers` at `offset` and syncs the file.
    ///
    /// # Errors
    /// Fails with [`WriteFailure`] on a disk error or if the bucket is poisoned. The data may or may not be on disk then.
    pub(crate) async fn write_and_sync(
        &self,
        buffers: Vec<Bytes>,
        offset: u64,
    ) -> Result<(), WriteFailure> {
        self.log.file.write_all_at(buffers, offset).await?;
        self.check_not_poisoned()?;
        match self.log.file.sync_data().await {
            Err(_) if mutant!(self.bucket.io, retry_sync) => self.log.file.sync_data().await?,
            synced => synced?,
        }
        Ok(())
    }

    /// Records that a batch of `count` entries was synced, so the log is durable up to the end of `active`.
    pub(crate) fn record_synced(&mut self, active: ActiveSegment, count: usize) {
        self.bucket.syncs.fetch_add(1, Ordering::Relaxed);
        self.log.active = active;
        self.log.has_header = true;
        let LogEnd { next_index, end_offset, .. } = active.end();
        self.log.space.record_write(end_offset);
        let (b, segment) = (u64::from(self.bucket.id), active.header().number);
        let fields =
            [("b", b), ("segment", segment), ("index", next_index - 1), ("end", end_offset)];
        self.bucket.io.event("bucket.synced", &fields);
        if count >= GROUP_COMMIT_MARK {
            self.bucket.io.mark(site!("append.group_commit"));
        }
        self.unmarked += 1;
        if std::mem::take(&mut self.is_waiting) {
            tracing::info!(bucket = self.bucket.id, "log writes resumed");
        }
    }

    /// Checks that the bucket is not poisoned. After a failed sync in any task, the file must not be modified and no
    /// later entry may be acknowledged.
    ///
    /// # Errors
    /// Fails with [`WriteFailure::Poisoned`].
    pub(crate) fn check_not_poisoned(&self) -> Result<(), WriteFailure> {
        if self.bucket.admission().health().is_poisoned() {
            return Err(WriteFailure::Poisoned);
        }
        Ok(())
    }

    /// Pauses before retrying an operation that ran out of file handles or disk space. Handles usually become available
    /// when connections close.
    ///
    /// # Errors
    /// Fails with [`WriteFailure`] if this writer does not wait for that kind of error, or the bucket is closed or poisoned.
    pub(crate) async fn wait_before_retry(&mut self, error: DiskError) -> Result<(), WriteFailure> {
        let is_full = error.kind == DiskErrorKind::NoSpace && !is_fatal(&error);
        let waits_for_space =
            self.waits_for == WaitPolicy::HandlesAndSpace && !error.exceeds_file_size();
        let pause = if error.lacks_handles() {
            self.bucket.io.mark(site!("append.waits_for_handle"));
            HANDLE_CHECK_INTERVAL
        } else if is_full && waits_for_space {
            self.bucket.io.mark(site!("replica.waits_for_space"));
            SPACE_CHECK_INTERVAL
        } else {
            let failure = if is_full { WriteFailure::NoSpace } else { WriteFailure::Disk };
            return Err(failure(error));
        };
        if !std::mem::replace(&mut self.is_waiting, true) {
            tracing::warn!(bucket = self.bucket.id, %error, "log writes are paused and resume automatically; free disk space or raise the open file limit (ulimit -n)");
        }
        if self.bucket.io.timeout(pause, self.bucket.closing.cancelled()).await.is_some() {
            return Err(WriteFailure::Closed { cause: error.to_string() });
        }
        self.check_not_poisoned()
    }

    /// Starts the next segment and returns its file. The old segment needs no further sync, because each batch was
    /// synced when it was written.
    ///
    /// # Errors
    /// On [`WriteFailure`], the old segment stays active.
    pub(crate) async fn roll(&mut self) -> Result<Arc<DataFile>, WriteFailure> {
        self.bucket.wait_for_sealing().await.map_err(WriteFailure::from_health)?;
        self.bucket.io.mark(site!("segment.roll"));
        let header = self.log.active.roll().next_header();
        let space = loop {
            match self.log.space.roll(header.number).await {
                Ok(space) => break space.ok_or(WriteFailure::Poisoned)?,
                Err(error) => self.wait_before_retry(error).await?,
            }
        };
        let raw = space.file().clone();
        self.log.file = raw.clone();
        self.log.active = ActiveSegment::new(header);
        self.log.has_header = false;
        self.log.space.set_end(FIRST_FRAME_OFFSET);
        let path = self.log.dir.join(SegmentFile::Log.name(header.number));
        let view = SegmentView::new(self.bucket.io.disk().closable(raw, &path));
        Ok(DataFile::new(header.number, view, self.log.cache.clone(), FIRST_FRAME_OFFSET))
    }

    /// Moves the write position back to the end of `active`, which may be an earlier segment. The files must have only
    /// zeros after that position.
    ///
    /// # Errors
    /// On [`WriteFailure`], the position is unchanged.
    pub(crate) async fn rewind_to(&mut self, active: ActiveSegment) -> Result<(), WriteFailure> {
        let number = active.header().number;
        if number != self.log.active.header().number {
            let space = loop {
                match self.log.space.rewind_to(number).await {
                    Ok(space) => break space.ok_or(WriteFailure::Poisoned)?,
                    Err(error) => self.wait_before_retry(error).await?,
                }
            };
            self.log.file = space.file().clone();
            self.log.has_header = true;
        }
        self.log.active = active;
        self.log.space.set_end(active.end().end_offset);
        Ok(())
    }

    pub(crate) fn has_unmarked_sync(&self) -> bool {
        self.unmarked > 0
    }

    /// Writes a sync marker (a record of how far the log is synced) after `SYNCS_PER_MARKER` syncs, or when the writer
    /// is idle. Appends are acknowledged without waiting for the marker.
    pub(crate) async fn write_marker_if_due(&mut self, is_idle: bool) {
        if self.unmarked >= SYNCS_PER_MARKER.get() || (is_idle && self.unmarked > 0) {
            self.unmarked = 0;
            let LogEnd { next_index, end_offset, chain, .. } = self.log.active.end();
            let end = DurableEnd { index: next_index - 1, end_offset, chain };
            self.markers.record(self.log.active.header(), end).await;
        }
    }

    /// Poisons the bucket and stops preallocation, so that the log is no longer modified.
    pub(crate) fn poison(&self, cause: &str) {
        self.bucket.poison(cause);
        self.log.space.stop();
    }

    /// Records at a clean shutdown that the entries up to `index` are durable and committed. The stored index never
    /// falls, even if a corrupt log now looks shorter, because recovery uses it to distinguish corruption from a torn
    /// write.
    pub(crate) async fn finish(&mut self, index: u64) {
        if self.bucket.is_read_only() {
            return;
        }
        let saved = self.log.slots.save(|state| {
            state.durable_commit = state.durable_commit.max(index);
        });
        if let Err(error) = saved.await {
            let bucket = self.bucket.id;
            tracing::warn!(bucket, %error, "failed to save the bucket state at shutdown; no events are lost, but the next startup may take longer");
        }
    }
}
