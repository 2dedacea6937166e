//! Reading and extending the checkpoint file of an unsealed segment.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File, Io, OpenOptions, mutant};

use crate::base::limits::MAX_CHECKPOINT_BYTES;
use crate::checkpoint::PAGE_LEN;
use crate::checkpoint::delta::{Delta, DeltaError, FIRST_OFFSET, IndexLoader, LogPosition};
use crate::checkpoint::header::CheckpointHeader;
use crate::checkpoint::marker_ring::{RING_OFFSET, SyncMarker};
use crate::index::memory::live::LiveIndex;
use crate::segment::file::{SegmentFile, SegmentHeader};

#[derive(Debug)]
pub(crate) struct LoadedCheckpoint {
    /// The restored in-memory index, which covers the segment's frames up to `end`.
    pub(crate) index: LiveIndex,
    /// The last frame that the index covers; `None` if it covers none.
    pub(crate) end: Option<LogPosition>,
    pub(crate) next_delta_offset: u64,
    /// The newest sync marker, which proves how far the log was durable on this node.
    pub(crate) marker: Option<SyncMarker>,
}

impl LoadedCheckpoint {
    fn empty(hash_seed: u64) -> Self {
        let index = LiveIndex::new(hash_seed);
        Self { index, end: None, next_delta_offset: FIRST_OFFSET, marker: None }
    }

    /// Decodes a checkpoint file with the `expected` header. Missing or corrupt parts are treated as never written.
    pub(crate) fn from_file(bytes: &[u8], expected: CheckpointHeader) -> Self {
        let nothing = Self::empty(expected.hash_seed);
        if CheckpointHeader::decode(bytes) != Ok(expected) {
            return nothing;
        }
        let marker = bytes.get(PAGE_LEN..).and_then(SyncMarker::latest);
        let recalled = Self::from_deltas(bytes, expected.hash_seed).unwrap_or_else(|_| {
            tracing::warn!(segment = expected.segment, "ignoring an inconsistent checkpoint and replaying the whole segment; no events are affected");
            nothing
        });
        Self { marker, ..recalled }
    }

    /// Applies the deltas of a file, stopping at the first corrupt one.
    fn from_deltas(bytes: &[u8], hash_seed: u64) -> Result<Self, DeltaError> {
        let (mut recall, mut end) = (IndexLoader::new(hash_seed), None);
        let mut next_delta_offset = FIRST_OFFSET;
        loop {
            let at = usize::try_from(next_delta_offset).unwrap_or(usize::MAX);
            let Some(Ok(delta)) = bytes.get(at..).map(Delta::decode) else {
                return Ok(Self { index: recall.finish()?, end, next_delta_offset, marker: None });
            };
            delta.apply(&mut recall)?;
            end = Some(delta.end);
            next_delta_offset += u64::try_from(delta.encoded_len()).unwrap_or(u64::MAX);
        }
    }
}

pub(crate) async fn load_checkpoint(
    io: &Io,
    dir: &Path,
    header: &SegmentHeader,
    hash_seed: u64,
) -> LoadedCheckpoint {
    if mutant!(io, checkpoint_ignored) {
        return LoadedCheckpoint::empty(hash_seed);
    }
    let Some(bytes) = read_file(io, dir, header.number).await else {
        return LoadedCheckpoint::empty(hash_seed);
    };
    let expected = CheckpointHeader::for_segment(header, hash_seed);
    LoadedCheckpoint::from_file(&bytes, expected)
}

async fn read_file(io: &Io, dir: &Path, number: u64) -> Option<Bytes> {
    let path = dir.join(SegmentFile::Checkpoint.name(number));
    let file = io.disk().open(&path, OpenOptions::READ).await.ok()?;
    let len = usize::try_from(file.len().await.ok()?).ok()?.min(MAX_CHECKPOINT_BYTES);
    let (bytes, read) = file.read_at(BytesMut::zeroed(len), 0).await;
    read.ok()?;
    Some(bytes.freeze())
}

/// Returns the `count` (serial number) for the next sync marker: one more than the count of the newest valid marker in
/// `file`, or 0 if none can be read.
pub(crate) async fn next_marker_count(file: &dyn File) -> u32 {
    let (ring, read) = file.read_at(BytesMut::zeroed(PAGE_LEN), RING_OFFSET).await;
    match read {
        Ok(_) => SyncMarker::latest(&ring).map_or(0, |latest| latest.count.wrapping_add(1)),
        Err(_) => 0,
    }
}

/// Appends a delta to the checkpoint that `header` identifies. Durable on return.
///
/// # Errors
/// Fails on a disk error, after which the file must not be used again.
pub(crate) async fn append_delta(
    io: &Io,
    dir: &Path,
    header: CheckpointHeader,
    delta: Bytes,
    offset: u64,
) -> Result<(), DiskError> {
    let path = dir.join(SegmentFile::Checkpoint.name(header.segment));
    let file: Arc<dyn File> = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
    file.write_all_at(vec![Bytes::from(header.encode())], 0).await?;
    file.write_all_at(vec![delta], offset).await?;
    file.sync_data().await?;
    io.disk().sync_dir(dir).await
}

/// Makes the existing checkpoint of `segment` durable.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn sync_checkpoint(io: &Io, dir: &Path, segment: u64) -> Result<(), DiskError> {
    let path = dir.join(SegmentFile::Checkpoint.name(segment));
    io.disk().open(&path, OpenOptions::WRITE).await?.sync_data().await?;
    io.disk().sync_dir(dir).await
}
