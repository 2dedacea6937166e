//! Adds replicas to a running store and removes them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sierradb_io::{DirLock, DiskError, DiskErrorKind, Entry, EntryKind, Io, site};

use super::folders::make_missing;
use super::{Store, on_own_thread};
use crate::base::error::OpenError;
use crate::directory::data_dir::{REMOVED_NAME, bucket_dir};
use crate::directory::log_ends::list_dir;
use crate::directory::state_file::{LoadedState, PersistentState, STATE_NAME, StateFile};
use crate::recovery;
use crate::recovery::open::RecoveredBucket;
use crate::replica::{Membership, ReplicaLog};
use crate::segment::file::SegmentFile;
use crate::segment::tolerant_read::OnUnreadable;

/// The name prefix of the numbered folders into which a diverged replica's files are moved.
pub(super) const DIVERGED_PREFIX: &str = "diverged-";

impl Store {
    /// Opens a bucket as replica `id`, which must not have voted or acknowledged anything yet. An existing log is kept.
    pub(crate) async fn add_replica(
        &self,
        bucket_id: u16,
        id: u64,
        members: Membership,
    ) -> Result<ReplicaLog, OpenError> {
        assert!(bucket_id < self.settings.bucket_count, "there is no bucket {bucket_id}");
        self.close_replica(bucket_id).await;
        let lock = self.dir_lock().ok_or(OpenError::Interrupted)?;
        let (io, notes, held) = (self.io.clone(), Arc::clone(&self.notes), Arc::clone(&lock));
        let settings = self.recovery.for_new_replica();
        let work = async move {
            let dir = bucket_dir(&settings.dir, bucket_id);
            make_missing(&io, &settings.dir, &[bucket_id]).await?;
            finish_removal(&io, &dir).await?;
            notes.remove_end(bucket_id).await?;
            let fresh = PersistentState::standalone(bucket_id + 1, settings.manifest.incarnation);
            let state = PersistentState { replica_id: id, members, flags: 0, ..fresh };
            replace_state(&io, &dir, state).await?;
            let recovered = recovery::open::recover(&io, bucket_id, &settings).await;
            drop(held);
            recovered
        };
        self.start_replica(on_own_thread(&self.io, work).await?, &lock)
    }

    /// Closes a bucket and recovers it again, as a restart would.
    pub(crate) async fn reopen_replica(&self, bucket_id: u16) -> Result<ReplicaLog, OpenError> {
        assert!(bucket_id < self.settings.bucket_count, "there is no bucket {bucket_id}");
        self.close_replica(bucket_id).await;
        let lock = self.dir_lock().ok_or(OpenError::Interrupted)?;
        let (io, held) = (self.io.clone(), Arc::clone(&lock));
        let mut settings = self.recovery.for_new_replica();
        settings.ends = self.notes.saved_ends().await;
        let work = async move {
            let recovered = recovery::open::recover(&io, bucket_id, &settings).await?;
            recovered.restore_corruptions(&io).await?;
            drop(held);
            Ok(recovered)
        };
        self.start_replica(on_own_thread(&self.io, work).await?, &lock)
    }

    fn start_replica(
        &self,
        recovered: RecoveredBucket,
        lock: &Arc<DirLock>,
    ) -> Result<ReplicaLog, OpenError> {
        let bucket_id = recovered.segment_set.bucket_id();
        let mut running = self.bucket_tasks();
        if self.is_closing.load(Ordering::Acquire) {
            return Err(OpenError::Interrupted);
        }
        let (started, _) = self.launcher.start(recovered, lock);
        let log = started.log.clone().ok_or(OpenError::Interrupted)?;
        running.insert(bucket_id, started);
        drop(running);
        self.indexes.on_buckets_changed();
        Ok(log)
    }

    /// Closes a bucket, if it is open, and deletes its files.
    pub(crate) async fn remove_replica(&self, bucket_id: u16) -> Result<(), OpenError> {
        self.close_replica(bucket_id).await;
        let lock = self.dir_lock().ok_or(OpenError::Interrupted)?;
        let (io, notes) = (self.io.clone(), Arc::clone(&self.notes));
        let dir = bucket_dir(&self.recovery.dir, bucket_id);
        let work = async move {
            finish_set_aside(&io, &dir).await?;
            if list_dir(&io, &dir).await?.is_empty() {
                return Ok(notes.remove_end(bucket_id).await?);
            }
            // Rename the state file to mark the replica as removed. A rename is atomic and works on a full disk, so
            // startup finds either the whole replica or the marker.
            match io.disk().rename(&dir.join(STATE_NAME), &dir.join(REMOVED_NAME)).await {
                Err(error) if error.kind != DiskErrorKind::NotFound => return Err(error.into()),
                Ok(()) | Err(_) => {}
            }
            io.disk().sync_dir(&dir).await?;
            io.mark(site!("replica.being_deleted"));
            delete_files(&io, &dir).await?;
            let forgotten = notes.remove_end(bucket_id).await;
            drop(lock);
            Ok(forgotten?)
        };
        on_own_thread(&self.io, work).await
    }

    /// Closes a bucket and moves its files into a new subfolder of the bucket's folder. Returns the subfolder's path.
    pub(crate) async fn set_replica_aside(&self, bucket_id: u16) -> Result<PathBuf, OpenError> {
        self.close_replica(bucket_id).await;
        for partition in self.feed.partitions_of(bucket_id, self.settings.bucket_count) {
            self.feed.clear_remote_watermark(partition);
        }
        let lock = self.dir_lock().ok_or(OpenError::Interrupted)?;
        let (io, notes) = (self.io.clone(), Arc::clone(&self.notes));
        let dir = bucket_dir(&self.recovery.dir, bucket_id);
        let work = async move {
            let entries = list_dir(&io, &dir).await?;
            let numbers = entries.iter().filter_map(|it| it.name.strip_prefix(DIVERGED_PREFIX));
            let last = numbers.filter_map(|number| number.parse::<u32>().ok()).max();
            let name = format!("{DIVERGED_PREFIX}{}", last.unwrap_or(0).saturating_add(1));
            // After this rename, startup finds no replica here, and finishes the move.
            let marker = dir.join(format!("{name}.{STATE_NAME}"));
            io.disk().rename(&dir.join(STATE_NAME), &marker).await?;
            io.disk().sync_dir(&dir).await?;
            finish_set_aside(&io, &dir).await?;
            notes.remove_end(bucket_id).await?;
            drop(lock);
            Ok(dir.join(name))
        };
        on_own_thread(&self.io, work).await
    }

    /// Closes a bucket, and waits until no task uses its files.
    async fn close_replica(&self, bucket_id: u16) {
        assert!(self.fixed.is_none(), "a database that is alone holds all of its buckets");
        if let Some(open) = self.buckets.remove(bucket_id) {
            open.bucket.close();
            open.stop.cancel();
            open.bucket.segment_set.repairs.close();
            open.bucket.maintain_wake.notify_one();
        }
        let ending = self.bucket_tasks().get_mut(&bucket_id).map(|running| {
            running.log.take().iter().for_each(ReplicaLog::close);
            running.released.clone()
        });
        if let Some(released) = ending {
            released.cancelled().await;
            self.bucket_tasks().remove(&bucket_id);
            self.indexes.on_buckets_changed();
        }
        for partition in self.feed.partitions_of(bucket_id, self.settings.bucket_count) {
            self.feed.reset_watermark(partition);
        }
    }
}

/// Returns whether a bucket's folder holds a replica, even an incomplete one. Finishes an interrupted removal or move.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn has_replica(io: &Io, dir: &Path) -> Result<bool, DiskError> {
    let entries = list_dir(io, dir).await?;
    if entries.iter().any(|entry| set_aside_folder(entry).is_some()) {
        return finish_set_aside(io, dir).await.map(|()| false);
    }
    if entries.iter().any(|entry| entry.name == REMOVED_NAME) {
        return delete_files(io, dir).await.map(|()| false);
    }
    let is_log = |name: &str| matches!(SegmentFile::parse(name), Some((SegmentFile::Log, _)));
    if entries.iter().any(|entry| is_log(&entry.name)) {
        return Ok(true);
    }
    if entries.iter().all(|entry| entry.name != STATE_NAME) {
        return Ok(false);
    }
    // The state file is made durable before the first segment is created. With neither a valid state file nor a
    // segment, the replica's creation was interrupted, so it has not voted or stored anything.
    Ok(match StateFile::read(io, dir, OnUnreadable::Corrupt).await? {
        LoadedState::Nothing | LoadedState::BothCorrupt => false,
        LoadedState::State(_) | LoadedState::Unreadable(_) => true,
    })
}

async fn finish_removal(io: &Io, dir: &Path) -> Result<(), DiskError> {
    has_replica(io, dir).await.map(drop)
}

/// If `entry` is the renamed state file of a replica that is being moved aside, returns the name of the destination
/// folder.
fn set_aside_folder(entry: &Entry) -> Option<&str> {
    let folder = entry.name.strip_suffix(STATE_NAME)?.strip_suffix('.')?;
    folder.starts_with(DIVERGED_PREFIX).then_some(folder)
}

/// Durably finishes moving a diverged replica's files into their subfolder, if such a move has begun. The state file is
/// moved last.
async fn finish_set_aside(io: &Io, dir: &Path) -> Result<(), DiskError> {
    let entries = list_dir(io, dir).await?;
    let found = entries.iter().find_map(|entry| Some((entry, set_aside_folder(entry)?)));
    let Some((marker, folder)) = found else { return Ok(()) };
    let folder = dir.join(folder);
    match io.disk().create_dir(&folder).await {
        Err(error) if error.kind != DiskErrorKind::Exists => return Err(error),
        Ok(()) | Err(_) => io.disk().sync_dir(dir).await?,
    }
    let files = entries.iter().filter(|it| it.kind == EntryKind::File && it.name != marker.name);
    let files = files.map(|it| (it.name.as_str(), it.name.as_str())).collect();
    for moves in [files, vec![(marker.name.as_str(), STATE_NAME)]] {
        for (from, to) in moves {
            io.disk().rename(&dir.join(from), &folder.join(to)).await?;
        }
        io.disk().sync_dir(&folder).await?;
        io.disk().sync_dir(dir).await?;
    }
    Ok(())
}

/// Durably deletes the files of a bucket, ending with the file that marks the replica as removed. Keeps subfolders,
/// since they contain data saved for the operator.
async fn delete_files(io: &Io, dir: &Path) -> Result<(), DiskError> {
    let files = list_dir(io, dir).await?.into_iter().filter(|entry| entry.kind == EntryKind::File);
    let (last, first): (Vec<_>, Vec<_>) = files.partition(|entry| entry.name == REMOVED_NAME);
    for entries in [first, last] {
        for entry in entries {
            io.disk().remove(&dir.join(entry.name)).await?;
        }
        io.disk().sync_dir(dir).await?;
    }
    Ok(())
}

/// Durably replaces the state file, keeping the old term and durable commit index.
async fn replace_state(io: &Io, dir: &Path, mut state: PersistentState) -> Result<(), DiskError> {
    if let LoadedState::State(old) = StateFile::read(io, dir, OnUnreadable::Corrupt).await? {
        (state.term, state.durable_commit) = (old.term, old.durable_commit);
    }
    StateFile::replace(io, dir, state).await
}
