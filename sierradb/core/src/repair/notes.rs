//! Detects whether a directory's logs contain [notes](crate::base::note) (internal log records) or removed events. A
//! rebuilt manifest needs this to list the required features.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{Io, OpenOptions};

use super::error::RepairError;
use super::fragments::visit_readable_frames;
use super::tail::segments_from;
use crate::base::features::{Feature, Features};
use crate::base::note;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::directory::offline::open_segment;
use crate::index::file::sealed::SealedIndex;
use crate::index::removed::frames::{enables_feature, needed_features};
use crate::segment::file::{ActiveSegment, SegmentFile};
use crate::segment::frame::FrameKind;
use crate::segment::reader::{FrameReader, read_segment_header};

/// Returns whether any log in `dir` contains a note (internal log record). `manifest` supplies the bucket and partition
/// counts. Uses each segment's index file, and scans only segments that lack one.
///
/// # Errors
/// Fails if a bucket cannot be listed or a segment cannot be opened.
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
    let file = open_segment(io, path, OpenOptions::READ).await?;
    let Ok(header) = read_segment_header(file.as_ref()).await else { return Ok(false) };
    let mut reader = FrameReader::open(file, ActiveSegment::new(header)).await?;
    while let Ok(Some(frame)) = reader.next_header().await {
        if frame.kind == FrameKind::Transaction && frame.partition == partition {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the features that the manifest must require because of the erasures, the trims and the key rule in `dir`.
/// Without those features, a server would show removed events, or refuse its usual settings.
///
/// This reads all logs, because the log records that enabled the features may be lost, or stored on other nodes.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn required_features(
    io: &Io,
    dir: &Path,
    manifest: &Manifest,
) -> Result<Features, RepairError> {
    let mut features = Features::default();
    for bucket_id in 0..manifest.bucket_count {
        let bucket = bucket_dir(dir, bucket_id);
        for number in segments_from(io, &bucket, 0).await? {
            let file =
                open_segment(io, &bucket.join(SegmentFile::Log.name(number)), OpenOptions::READ)
                    .await?;
            let visited = visit_readable_frames(file, u64::MAX, |frame| {
                let partition_count = manifest.partition_count.into();
                let rules = [Feature::BraceKeys, Feature::SingleKey].into_iter();
                let rules = rules.filter(|it| enables_feature(frame, partition_count, *it));
                features = rules.map(Features::from).fold(features, Features::union);
                features = features.union(needed_features(frame, partition_count));
            });
            visited.await?;
        }
    }
    Ok(features)
}
