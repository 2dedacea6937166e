//! Rebuilds the manifest from the segment files.
//!
//! The new manifest has a new database id, and the old file is kept as `manifest.damaged`. If no index file or
//! checkpoint has the hash seed, the next startup rebuilds all index files.

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};
use uuid::Uuid;

use super::error::{RepairError, lock};
use super::notes::{has_notes, required_features};
use crate::base::error::OpenError;
use crate::base::features::Feature;
use crate::base::options::DatabaseOptions;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::checkpoint::PAGE_LEN;
use crate::checkpoint::header::CheckpointHeader;
use crate::directory::data_dir::{BUCKETS_NAME, bucket_dir};
use crate::directory::manifest::{MANIFEST_NAME, Manifest};
use crate::directory::offline::open_segment;
use crate::directory::state_file::{LoadedState, StateFile};
use crate::index::file::sealed::SealedIndex;
use crate::segment::file::SegmentFile;
use crate::segment::reader::read_segment_header;
use crate::segment::tolerant_read::OnUnreadable;

const CORRUPT_MANIFEST_NAME: &str = "manifest.damaged";

/// The contents of a rebuilt manifest. Its database id is new.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestPlan {
    /// The number of partitions, on which all readable segment headers agree.
    pub partition_count: u16,
    /// The number of buckets, counted from the consecutively numbered bucket directories.
    pub bucket_count: u16,
    /// The segment size limit, on which all readable segment headers agree.
    pub segment_size_bytes: u64,
    /// The number of readable segment headers.
    pub headers: u64,
    /// The hash seed, if an index file or a checkpoint has it. Otherwise the next startup rebuilds all index files.
    pub hash_seed: Option<u64>,
    /// The id of this copy of the data, if any bucket's state file is readable.
    pub incarnation: Option<Uuid>,
}

/// Derives the contents of a new manifest for `dir`. Changes nothing.
///
/// # Errors
/// [`RepairError::ManifestSound`] if the manifest is readable, or another error if the segments do not determine it.
pub async fn find_manifest(io: &Io, dir: &Path) -> Result<ManifestPlan, RepairError> {
    let _lock = lock(io, dir).await?;
    plan_manifest(io, dir).await
}

/// Durably writes the manifest that `accepted` describes. The corrupt one is renamed to `manifest.damaged`.
///
/// # Errors
/// [`RepairError::Changed`] if the segments no longer match `accepted`, or another error if the disk fails.
pub async fn rebuild_manifest(
    io: &Io,
    dir: &Path,
    accepted: &ManifestPlan,
) -> Result<(), RepairError> {
    let _lock = lock(io, dir).await?;
    if plan_manifest(io, dir).await? != *accepted {
        return Err(RepairError::Changed);
    }
    let options = DatabaseOptions {
        partition_count: accepted.partition_count,
        bucket_count: accepted.bucket_count,
        segment_size_bytes: accepted.segment_size_bytes,
        max_transaction_bytes: Some(accepted.segment_size_bytes / 4), // the largest valid limit
        ..DatabaseOptions::default()
    };
    let fresh = Manifest::create(io, &options);
    let mut manifest = Manifest {
        hash_seed: accepted.hash_seed.unwrap_or(fresh.hash_seed),
        incarnation: accepted.incarnation.unwrap_or(fresh.incarnation),
        ..fresh
    };
    // If a log contains notes (internal log records), require `Feature::Notes` so that older releases refuse to open
    // the directory. Newer releases restore the other required features from the notes at startup.
    if has_notes(io, dir, &manifest).await? {
        manifest.requires = Feature::Notes.into();
    }
    manifest.requires = manifest.requires.union(required_features(io, dir, &manifest).await?);
    let kept = dir.join(CORRUPT_MANIFEST_NAME);
    match io.disk().rename(&dir.join(MANIFEST_NAME), &kept).await {
        // Without the sync, a power loss could keep the new manifest and undo the rename.
        Ok(()) => io.disk().sync_dir(dir).await?,
        Err(error) if error.kind != DiskErrorKind::NotFound => return Err(error.into()),
        Err(_) => {}
    }
    manifest.store(io, dir).await?;
    Ok(())
}

async fn plan_manifest(io: &Io, dir: &Path) -> Result<ManifestPlan, RepairError> {
    match Manifest::load(io, dir).await {
        Ok(Some(_)) => return Err(RepairError::ManifestSound),
        Ok(None) | Err(OpenError::Manifest { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let bucket_count = count_buckets(io, dir).await?;
    crate::directory::data_dir::require_not_backup(io, dir).await?;
    let mut sizes = None;
    let (mut headers, mut hash_seed, mut incarnation) = (0, None, None);
    for bucket_id in 0..bucket_count {
        let bucket = bucket_dir(dir, bucket_id);
        for entry in io.disk().list(&bucket).await? {
            let path = bucket.join(&entry.name);
            let Some((kind, _)) = SegmentFile::parse(&entry.name) else { continue };
            if kind == SegmentFile::Log {
                headers += u64::from(check_header(io, &path, bucket_id, &mut sizes).await?);
            } else if hash_seed.is_none() {
                hash_seed = read_hash_seed(io, &path, kind).await?;
            }
        }
        if let (None, LoadedState::State(state)) =
            (incarnation, StateFile::read(io, &bucket, OnUnreadable::Corrupt).await?)
        {
            incarnation = Some(state.incarnation);
        }
    }
    let (segment_size_bytes, partitions) = sizes.ok_or(RepairError::NoHeaders)?;
    let partition_count = u16::try_from(partitions).map_err(|_| RepairError::NoHeaders)?;
    Ok(ManifestPlan {
        partition_count,
        bucket_count,
        segment_size_bytes,
        headers,
        hash_seed,
        incarnation,
    })
}

/// Counts the bucket directories, which must be numbered consecutively.
async fn count_buckets(io: &Io, dir: &Path) -> Result<u16, RepairError> {
    let mut count = 0u16;
    for entry in io.disk().list(&dir.join(BUCKETS_NAME)).await? {
        let Ok(bucket_id) = entry.name.parse::<u16>() else { continue };
        if bucket_id != count {
            return Err(RepairError::MissingBucket { missing: count });
        }
        count = count.saturating_add(1);
    }
    Ok(count)
}

/// Returns whether the segment's header is readable. Fails if the header names another bucket, or if its segment size
/// and partition count differ from `sizes`, which the first header sets.
async fn check_header(
    io: &Io,
    path: &Path,
    bucket_id: u16,
    sizes: &mut Option<(u64, u32)>,
) -> Result<bool, RepairError> {
    let file = open_segment(io, path, OpenOptions::READ).await?;
    let Ok(header) = read_segment_header(file.as_ref()).await else { return Ok(false) };
    if header.group != bucket_id + 1 {
        let (first, second) = (u64::from(bucket_id), u64::from(header.group).saturating_sub(1));
        return Err(RepairError::Disagree { what: "the bucket", first, second });
    }
    let found = (header.segment_size_bytes, header.partition_count);
    let known = *sizes.get_or_insert(found);
    if known.0 != found.0 {
        let (first, second) = (known.0, found.0);
        return Err(RepairError::Disagree { what: "the segment size", first, second });
    }
    if known.1 != found.1 {
        let (first, second) = (u64::from(known.1), u64::from(found.1));
        return Err(RepairError::Disagree { what: "the number of partitions", first, second });
    }
    Ok(true)
}

async fn read_hash_seed(
    io: &Io,
    path: &Path,
    kind: SegmentFile,
) -> Result<Option<u64>, RepairError> {
    if kind == SegmentFile::Checkpoint {
        let file = io.disk().open(path, OpenOptions::READ).await?;
        let (page, read) = file.read_at(BytesMut::zeroed(PAGE_LEN), 0).await;
        if read.as_ref().is_err_and(DiskError::is_unreadable) {
            return Ok(None); // another file may have the seed
        }
        read?;
        return Ok(CheckpointHeader::decode(&page).ok().map(|header| header.hash_seed));
    }
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let index = SealedIndex::open(io, path, None, cache).await;
    Ok(index.ok().map(|index| index.footer().hash_seed))
}
