//! Keeps a mirror in object storage, which has no appends, renames or locks.
//!
//! A segment is a list of *pieces*: immutable objects with compressed, consecutive frames. The catalog lists them, so
//! writing the catalog is the only step that changes the backup. Whatever changes a segment uploads new pieces first,
//! and deletes the old ones afterwards. A piece fits into memory and into one request, so no event is ever left in a
//! scratch file or in an unfinished multipart upload, where an erasure could miss it.
//!
//! `pieces` defines the names, `piece_list` keeps a large catalog small, `commit` reads and writes the catalog, `reader` presents a segment as a
//! file, `spool` keeps the downloads of a restore, and `writer` uploads.
//!
//! A piece is deleted only once neither copy of the catalog lists it.
//!
//! # Invariants
//! - Every write of the catalog is conditional. A run begins by raising its epoch, which stops all earlier runs.
//! - A run lists only the pieces that it has inherited or uploaded. So a piece of an earlier epoch that a successful
//!   write of the catalog omits is never listed again, and may be deleted.
//! - A run never deletes a piece of a later run.

mod commit;
mod piece_list;
pub(super) mod pieces;
mod reader;
mod spool;
mod writer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use sierradb_io::{DiskError, DiskErrorKind, DiskOp, Io, ObjectError, Objects, Precondition};

use self::pieces::{Piece, Pieces, SegmentId, bucket_folder};
pub(super) use self::writer::PieceWriter;
use super::error::BackupError;
use super::files::SegmentListing;
use super::report::Corruption;
use crate::base::limits::{PIECE_DELETIONS, RETRIED_DELETIONS};

/// Once failed deletions have taken this long, a run leaves all further deletions to the next run.
const FAILED_DELETIONS_TIME: Duration = Duration::from_secs(60);

/// Where a backup is stored.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Location<'a> {
    /// A directory.
    Directory(&'a Path),
    /// A prefix in an object store.
    Objects {
        /// The name of the backup in messages.
        url: &'a Path,
        /// The objects below the prefix.
        objects: &'a Arc<dyn Objects>,
    },
}

impl<'a> Location<'a> {
    /// Returns the name of the backup, and its objects unless it is a directory.
    pub(super) fn open(self, io: &Io) -> (&'a Path, Option<Arc<ObjectMirror>>) {
        match self {
            Self::Directory(dir) => (dir, None),
            Self::Objects { url, objects } => {
                let (io, objects, (state, uploading)) =
                    (io.clone(), Arc::clone(objects), Default::default());
                let mirror = ObjectMirror { io, url: url.to_owned(), objects, state, uploading };
                (url, Some(Arc::new(mirror)))
            }
        }
    }
}

/// The view that one backup run, check or restore has of a mirror in object storage.
pub(super) struct ObjectMirror {
    io: Io,
    url: PathBuf,
    objects: Arc<dyn Objects>,
    state: Mutex<MirrorState>,
    /// Each upload in flight holds a read guard.
    uploading: Arc<tokio::sync::RwLock<()>>,
}

#[derive(Default)]
struct MirrorState {
    /// The pieces that the next write of the catalog lists.
    pieces: Pieces,
    /// The entity tag of the catalog, or `None` if it does not exist.
    tag: Option<String>,
    /// Whether this is a backup run that has raised the epoch.
    is_writing: bool,
    /// The keys of the pieces that this run has begun to upload.
    uploaded: BTreeSet<String>,
    /// The keys that the catalog listed when replaced pieces were last deleted.
    swept: BTreeSet<String>,
    /// The frames of the small pieces that a continuous backup has uploaded, by id. Other runs have `None`.
    small_pieces: Option<BTreeMap<u64, Bytes>>,
    /// The bytes that this run has downloaded to merge pieces.
    merged_bytes: u64,
    spool: Option<spool::Spool>,
    /// The keys that this run has failed to delete, with the error unless it has not tried.
    undeleted: BTreeMap<String, Option<ObjectError>>,
    failed_deletions_time: Duration,
    /// The two pieces that were read last, because a read can span a boundary.
    recent: VecDeque<Arc<reader::UnpackedPiece>>,
    /// The first corrupt piece that was found in each segment.
    faults: BTreeMap<SegmentId, Corruption>,
    /// The cause of the last error that had to be returned as a `DiskError`.
    failure: Option<BackupError>,
}

impl ObjectMirror {
    fn state(&self) -> MutexGuard<'_, MirrorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pieces_of(&self, segment: SegmentId) -> Vec<Piece> {
        self.state().pieces.segments.get(&segment).cloned().unwrap_or_default()
    }

    /// Returns the length of a segment in the store, or `None` if the mirror lacks it.
    pub(super) fn stored_len(&self, segment: SegmentId) -> Option<u64> {
        self.pieces_of(segment).iter().map(|it| it.stored_len).reduce(u64::saturating_add)
    }

    pub(super) fn corruption(&self, segment: SegmentId) -> Option<Corruption> {
        self.state().faults.get(&segment).cloned()
    }

    /// Makes this a continuous backup, which merges its small pieces without downloading them.
    pub(super) fn remember_small_pieces(&self) {
        self.state().small_pieces = Some(BTreeMap::new());
    }

    /// Drops the pieces that were read last, and the corruption that was found.
    pub(super) fn forget_reads(&self) {
        let mut state = self.state();
        (state.recent, state.faults) = Default::default();
    }

    /// Waits until no upload is in flight.
    pub(super) async fn wait_for_uploads(&self) {
        drop(self.uploading.write().await);
    }

    /// Lists the marks of a bucket, and the segments whose pieces all exist with the right lengths.
    pub(super) async fn list(&self, bucket_id: u16) -> Result<SegmentListing, DiskError> {
        let (folder, mut listing) = (bucket_folder(bucket_id), SegmentListing::default());
        // The listing can lack pieces that are uploaded meanwhile.
        let segments: Vec<_> = {
            let state = self.state();
            let segments = state.pieces.segments.range((bucket_id, 0)..=(bucket_id, u64::MAX));
            segments.map(|(segment, pieces)| (*segment, pieces.clone())).collect()
        };
        let found = self.objects.list(&folder, usize::MAX).await;
        let found = found.map_err(|it| self.record_failure(DiskOp::List, it.into()))?;
        let found: BTreeMap<_, _> = found.into_iter().collect();
        let names = found.keys().filter_map(|key| key.strip_prefix(&folder));
        names.for_each(|name| listing.add_mark(name));
        for (segment, pieces) in &segments {
            if pieces.iter().all(|it| found.get(&it.key(*segment)) == Some(&it.stored_len)) {
                listing.lengths.insert(segment.1, pieces::segment_end(pieces));
            }
        }
        Ok(listing)
    }

    /// Reads a small object of a bucket that the catalog does not list.
    pub(super) async fn get(&self, bucket_id: u16, name: &str) -> Option<Bytes> {
        Some(self.objects.get(&(bucket_folder(bucket_id) + name), None).await.ok()??.bytes)
    }

    /// Writes such an object, or deletes it if `bytes` is `None`.
    pub(super) async fn set(
        &self,
        bucket_id: u16,
        name: &str,
        bytes: Option<Bytes>,
    ) -> Result<(), DiskError> {
        let key = bucket_folder(bucket_id) + name;
        let failed = |error: ObjectError| self.record_failure(DiskOp::Write, error.into());
        if let Some(bytes) = bytes {
            self.objects.put(&key, bytes, Precondition::Any).await.map_err(failed)?;
        } else if self.objects.get(&key, None).await.map_err(failed)?.is_some() {
            self.delete(key).await;
        }
        Ok(())
    }

    /// Deletes an object. A failure must not keep new events out of the backup, so only
    /// [`Self::require_deleted`] reports it.
    async fn delete(&self, key: String) {
        {
            let mut state = self.state();
            if state.undeleted.contains_key(&key)
                || state.failed_deletions_time >= FAILED_DELETIONS_TIME
            {
                state.undeleted.entry(key).or_default();
                return;
            }
        }
        let began = self.io.clock().now();
        if let Err(error) = self.objects.delete(&key).await {
            let mut state = self.state();
            state.failed_deletions_time += self.io.clock().now().since(began);
            state.undeleted.insert(key, Some(error));
        }
    }

    /// Deletes objects that no catalog lists.
    pub(super) async fn delete_all(&self, keys: BTreeSet<String>) {
        stream::iter(keys).for_each_concurrent(PIECE_DELETIONS, |key| self.delete(key)).await;
    }

    /// Makes the next deletion of replaced pieces try those again that have failed.
    pub(super) fn retry_deletions(&self) {
        let state = &mut *self.state();
        let failed = std::mem::take(&mut state.undeleted);
        state.uploaded.extend(failed.into_keys().take(RETRIED_DELETIONS));
        state.failed_deletions_time = Duration::ZERO;
    }

    /// Fails if this run has left an object that it should have deleted.
    pub(super) fn require_deleted(&self) -> Result<(), BackupError> {
        let state = self.state();
        let Some(error) = state.undeleted.values().flatten().next() else { return Ok(()) };
        Err(BackupError::Undeleted { count: state.undeleted.len(), cause: error.to_string() })
    }

    /// Keeps `cause` for [`resolve_error`], and returns an error that no reader mistakes for corruption.
    fn record_failure(&self, op: DiskOp, cause: BackupError) -> DiskError {
        self.state().failure = Some(cause);
        let path = self.url.clone();
        DiskError { op, path, offset: None, kind: DiskErrorKind::Other, errno: None }
    }

    fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.io.entropy().fill_secret(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

/// Replaces a disk error that stands for a failure of the object store with that failure.
pub(super) fn resolve_error(objects: Option<&ObjectMirror>, error: BackupError) -> BackupError {
    let objects =
        objects.filter(|it| matches!(&error, BackupError::Disk(error) if error.path == it.url));
    objects.and_then(|it| it.state().failure.take()).unwrap_or(error)
}
