//! Finds out whether the logs of a directory contain [notes](crate::base::note), without its manifest.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{Io, OpenOptions};

use super::error::RepairError;
use super::tail::segments_from;
use crate::base::note;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::index::file::sealed::SealedIndex;
use crate::segment::file::{ActiveSegment, SegmentFile};
use crate::segment::frame::FrameKind;
use crate::segment::reader::{FrameReader, read_segment_header};

/// Whether a log of `dir`, which has the sizes of `manifest`, contains a note. Only segments without an index are scanned.
///
/// # Errors
/// The disk's, if a bucket cannot be listed or a segment cannot be opened.
pub(super) async fn has_notes(
    io: &Io,
    dir: &Path,
    manifest: &Manifest,
) -> Result<bool, RepairError> {
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    for bucket_id in 0..manifest.bucket_count {
        let Some(hidden) = note::partition_of(bucket_id, manifest.partition_count) else { break };
        let bucket = bucket_dir(dir, bucket_id);
        for number in segments_from(io, &bucket, 0).await? {
            let path = |kind: SegmentFile| bucket.join(kind.name(number));
            let index = SealedIndex::open(io, &path(SegmentFile::Index), None, cache.clone()).await;
            let is_found = match index {
                Ok(index) => index.partition(hidden.get()).is_some(),
                Err(_) => has_partition(io, &path(SegmentFile::Log), hidden.get()).await?,
            };
            if is_found {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a segment has an event of `partition` before its first corrupt frame header.
async fn has_partition(io: &Io, path: &Path, partition: u16) -> Result<bool, RepairError> {
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let Ok(header) = read_segment_header(file.as_ref()).await else { return Ok(false) };
    let mut reader = FrameReader::open(file, ActiveSegment::new(header)).await?;
    while let Ok(Some(frame)) = reader.next_header().await {
        if frame.kind == FrameKind::Transaction && frame.partition == partition {
            return Ok(true);
        }
    }
    Ok(false)
}
