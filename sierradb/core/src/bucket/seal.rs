//! Seals full segments by giving them an index file.
//!
//! After the log has rolled to a new segment, the old one is truncated to its used length and synced. Its frames are
//! then read and verified to build the `.idx` file. Readers switch from the in-memory index to that file in one step,
//! and the segment's checkpoint is removed. Frames that have become corrupt are indexed from memory, so the rest of the
//! segment stays readable and appends continue. The same code rebuilds a missing or corrupt index file, at startup or
//! while serving.
//!
//! Invariants:
//! - Segments are sealed oldest first.
//! - A segment's final length is durable before its index file exists, because recovery treats a segment with an index
//!   file as final.
//! - A failed seal leaves the segment readable. If the truncation or its sync failed, the file is not written again.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, DiskOp, File, Io, Shutdown, site};

use super::index_entries::{CollectedEntries, EntryCollector, LiveIndexHandle};
use super::state::Bucket;
use crate::cache::block_cache::BlockCache;
use crate::index::file::build::{BuildError, SegmentEnd};
use crate::index::file::footer::Format;
use crate::index::file::index_file;
use crate::index::file::page::KeyKind;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::Span;
use crate::index::file::sealed::{ExpectedSegment, SealedIndex};
use crate::index::lookup::sources::IndexSource;
use crate::index::lookup::{DataFile, SealedSegment};
use crate::segment::file::{LogEnd, SegmentFile, SegmentHeader};
use crate::segment::reader::{ReadHeaderError, ScanError, read_header_of};

/// The placeholder digest that is stored for a segment that was already corrupt when it was sealed.
pub(crate) const NO_DIGEST: u128 = 0;

pub(crate) struct SealRequest<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) file: Arc<dyn File>,
    pub(crate) header: SegmentHeader,
    pub(crate) hash_seed: u64,
    /// The offset at which the frames end, if known. Otherwise they run to the end of the file.
    pub(crate) used_len: Option<u64>,
    /// The log index and `prev_crc` of the entry after the segment. This marks the end when `used_len` is unknown.
    pub(crate) next: Option<(u64, u32)>,
    /// The segment's in-memory index, which supplies the entries of corrupt frames.
    pub(crate) memory: Option<LiveIndexHandle<'a>>,
}

/// An encoded index file that has not been written yet.
pub(crate) struct EncodedIndex {
    pub(crate) pages: Vec<bytes::Bytes>,
    /// The log position after the segment's last frame.
    end: LogEnd,
    /// Whether some frames were corrupt, so that their entries came from the in-memory index.
    is_corrupt: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SealError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("failed to truncate the segment to its used length: {0}")]
    Cut(#[source] DiskError),
    #[error(transparent)]
    Scan(ScanError),
    /// Reading frames failed with an I/O error. They may become readable later, or after being rewritten.
    #[error("failed to read the frames from offset {offset}: {source}")]
    Unreadable { offset: u64, source: DiskError },
    #[error("failed to decode the events of the frame at offset {offset}: {cause}")]
    Events { offset: u64, cause: String },
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("the segment's frames end at {found}, expected {expected}")]
    Length { expected: u64, found: u64 },
    #[error("the segment header cannot be read: {cause}")]
    Header { cause: String },
}

impl SealError {
    fn from_header_error(error: ReadHeaderError) -> Self {
        match error {
            ReadHeaderError::Disk(error) => Self::Disk(error),
            error => Self::Header { cause: error.to_string() },
        }
    }

    /// Whether this is a possibly transient disk error, rather than a problem with the segment's content. That
    /// includes a new index file that reads back wrong, as after a lost write, because a retry writes it again.
    pub(crate) fn is_transient(&self) -> bool {
        self.disk_error().is_some() || matches!(self, Self::Index(_))
    }

    /// Whether the error is caused by corrupt frames or a corrupt header, so that rewriting them would fix it.
    pub(crate) fn is_corruption(&self) -> bool {
        matches!(self, Self::Scan(ScanError::Bad(_)) | Self::Events { .. } | Self::Header { .. })
    }

    /// Whether the error is a lack of disk space or file handles, which is worth waiting out indefinitely.
    pub(crate) fn is_out_of_resources(&self) -> bool {
        let is_shortage =
            |error: &DiskError| error.kind == DiskErrorKind::NoSpace || error.lacks_handles();
        self.disk_error().is_some_and(is_shortage)
    }

    fn disk_error(&self) -> Option<&DiskError> {
        match self {
            Self::Disk(error)
            | Self::Unreadable { source: error, .. }
            | Self::Index(IndexError::Disk(error)) => Some(error),
            Self::Cut(_)
            | Self::Scan(_)
            | Self::Events { .. }
            | Self::Build(_)
            | Self::Index(_)
            | Self::Length { .. }
            | Self::Header { .. } => None,
        }
    }

    fn corrupt_offset(&self) -> Option<u64> {
        match self {
            Self::Scan(ScanError::Bad(bad)) => Some(bad.offset),
            Self::Events { offset, .. } | Self::Unreadable { offset, .. } => Some(*offset),
            Self::Header { .. } | Self::Build(_) | Self::Length { .. } => Some(0),
            Self::Scan(ScanError::Disk(_)) | Self::Disk(_) | Self::Cut(_) | Self::Index(_) => None,
        }
    }
}

/// Builds and durably writes the index file of a segment, and returns its pages. Every frame is either verified or
/// taken from the in-memory index.
///
/// # Errors
/// Fails with [`SealError`]. The segment is not modified.
pub(crate) async fn build_index(
    io: &Io,
    request: SealRequest<'_>,
    format: Format,
) -> Result<Vec<bytes::Bytes>, SealError> {
    let EncodedIndex { pages, is_corrupt, .. } = encode_index(&request, format).await?;
    if is_corrupt {
        io.mark(site!("segment.sealed_around_damage"));
    }
    index_file::write(io, request.dir, request.header.number, pages.clone()).await?;
    Ok(pages)
}

/// Encodes the index file of a segment. Every frame is either verified or taken from the in-memory index.
///
/// # Errors
/// Fails with [`SealError`] if the segment is unreadable, corrupt or of the wrong length.
pub(crate) async fn encode_index(
    request: &SealRequest<'_>,
    format: Format,
) -> Result<EncodedIndex, SealError> {
    let CollectedEntries { builder, end, digest } =
        EntryCollector::new(request, format).collect().await?;
    if let Some(expected) = request.used_len.filter(|expected| *expected != end.end_offset) {
        return Err(SealError::Length { expected, found: end.end_offset });
    }
    let pages = builder.finish(SegmentEnd {
        used_len: end.end_offset,
        last_index: end.next_index - 1,
        end_chain: end.chain,
        segment_digest: digest.unwrap_or(NO_DIGEST),
    })?;
    Ok(EncodedIndex { pages, end, is_corrupt: digest.is_none() })
}

/// Seals a rolled segment at startup and returns its length. `next` is the log position at which the following segment
/// starts. The file is truncated and synced first, because an interrupted seal may not have done so, and an index file
/// marks the segment as final.
///
/// # Errors
/// Fails with [`SealError`]. After [`SealError::Cut`], the segment file must not be written or synced again.
pub(crate) async fn seal_at_startup(
    io: &Io,
    request: SealRequest<'_>,
    next: &LogEnd,
) -> Result<u64, SealError> {
    let EncodedIndex { pages, end, .. } = encode_index(&request, Format::V2).await?;
    if (end.next_index, end.chain) != (next.next_index, next.chain) {
        let (expected, found) = (next.next_index, end.next_index);
        return Err(BuildError::End { field: "next index", expected, found }.into());
    }
    request.file.set_len(end.end_offset).await.map_err(SealError::Cut)?;
    request.file.sync_data().await.map_err(SealError::Cut)?;
    index_file::write(io, request.dir, request.header.number, pages).await?;
    Ok(end.end_offset)
}

pub(crate) fn record_corruption(bucket: &Bucket, segment: u64, error: &SealError) {
    if let Some(offset) = error.corrupt_offset() {
        bucket.segment_set.record_corruption(segment, offset, &error.to_string());
    }
}

/// Returns the number of the bucket's oldest segment that is full but not yet sealed.
pub(crate) fn oldest_rolled(bucket: &Bucket) -> Option<u64> {
    let segments = bucket.segment_set.read();
    segments.live.first().filter(|segment| segment.is_rolled).map(|segment| segment.file.number)
}

/// Seals the oldest rolled segment of a bucket, or returns `false` if there is none. Corrupt frames are indexed from
/// memory, so the rest of the segment stays readable and appends continue.
///
/// # Errors
/// On [`SealError`], the segment stays readable. After [`SealError::Cut`], its file must not be written or synced
/// again.
pub(crate) async fn seal_next(
    bucket: &Bucket,
    dir: &Path,
    cache: &Arc<BlockCache>,
) -> Result<bool, SealError> {
    let io = &bucket.io;
    let oldest = {
        let segments = bucket.segment_set.read();
        let first = segments.live.first().filter(|segment| segment.is_rolled);
        first.map(|segment| (segment.file.clone(), segment.used_len))
    };
    let Some((file, used_len)) = oldest else { return Ok(false) };
    let raw = file.raw.clone();
    let header =
        read_header_of(raw.as_ref(), file.number).await.map_err(SealError::from_header_error)?;
    raw.set_len(used_len).await.map_err(|error| match error.op {
        DiskOp::Open => SealError::Disk(error), // the file was closed while idle, and is unchanged
        _ => SealError::Cut(error),
    })?;
    raw.sync_data().await.map_err(SealError::Cut)?;
    let hash_seed = bucket.segment_set.hash_seed();
    let memory = Some(LiveIndexHandle { segment_set: &bucket.segment_set, segment: file.number });
    let (raw, used_len) = (raw.clone(), Some(used_len));
    let request = SealRequest { dir, file: raw, header, hash_seed, used_len, next: None, memory };
    let pages = build_index(io, request, Format::V2).await?;
    let path = dir.join(SegmentFile::Index.name(file.number));
    let expect: Option<ExpectedSegment> = None; // just written from these very frames
    let index = SealedIndex::open(io, &path, expect, cache.clone()).await?;
    let sealed = Arc::new(SealedSegment { file: file.clone(), index });
    store_secondary(bucket, &sealed).await;
    let mut source = IndexSource::from_segment(&sealed);
    for keys in KeyKind::ALL {
        // Load the index filter now, because every append to a new stream checks it. Enforcing the memory budget and
        // retrying a failed read are left to the filter maintenance task.
        source.set_filter(keys, source.index.read_filter(keys).await.ok());
    }

    bucket.segment_set.refresh_heads(file.number, &pages);
    publish_index(bucket, &file, source);
    io.mark(site!("segment.sealed"));
    let checkpoint = dir.join(SegmentFile::Checkpoint.name(file.number));
    if let Err(error) = io.disk().remove(&checkpoint).await {
        tracing::debug!(bucket = bucket.id, segment = file.number, %error, "failed to remove the checkpoint of a sealed segment");
    }
    Ok(true)
}

/// Writes the secondary index file of the oldest rolled segment. If the write is skipped or fails, a background task
/// builds the file later.
async fn store_secondary(bucket: &Bucket, segment: &Arc<SealedSegment>) {
    let Some(files) = &bucket.segment_set.secondary else { return };
    let Some(_build) = files.builds.begin(Span::single(segment.file.number), &Shutdown::new())
    else {
        return;
    };
    let index = bucket.segment_set.read().live.first().and_then(|it| it.secondary.index().cloned());
    if let Some(index) = index
        && let Err(error) = files.store(segment, &index).await
    {
        tracing::debug!(bucket = bucket.id, segment = segment.file.number, %error, "failed to write a secondary index; retrying in the background");
    }
}

/// Rebuilds the corrupt index file of sealed segment `number` from the segment's frames, and switches readers to the
/// new file.
///
/// # Errors
/// Fails with [`SealError`] on a disk error or if the frames are corrupt too. The old index then stays in use.
pub(crate) async fn rebuild_index(
    bucket: &Bucket,
    dir: &Path,
    cache: &Arc<BlockCache>,
    number: u64,
) -> Result<(), SealError> {
    let io = &bucket.io;
    let sealed = bucket.segment_set.read().sealed.clone();
    let Some(segment) = sealed.iter().find(|segment| segment.file.number == number) else {
        return Ok(()); // not sealed: it has no index file
    };
    let (file, raw) = (segment.file.clone(), segment.file.raw.clone());
    let header =
        read_header_of(raw.as_ref(), number).await.map_err(SealError::from_header_error)?;
    let hash_seed = bucket.segment_set.hash_seed();
    let request =
        SealRequest { dir, file: raw, header, hash_seed, used_len: None, next: None, memory: None };
    // Rebuild in the index file's original format. The new file is then identical to the original, so merged index
    // files that were built from the original stay valid.
    build_index(io, request, segment.index.footer().format).await?;
    let path = dir.join(SegmentFile::Index.name(number));
    let index = SealedIndex::open(io, &path, None, cache.clone()).await?;
    let repaired = Arc::new(SealedSegment { file, index });
    bucket.segment_set.update_sealed(|sealed| sealed.replace(&repaired));
    bucket.segment_set.sources_changed.notify_waiters();
    io.mark(site!("index.rebuilt_while_serving"));
    Ok(())
}

/// Atomically switches readers from the segment's in-memory index to its index file.
fn publish_index(bucket: &Bucket, file: &DataFile, source: IndexSource) {
    file.data.raise_stable_end(u64::MAX);
    let mut segments = bucket.segment_set.write();
    Arc::make_mut(&mut segments.sealed).add(source);
    let live: Vec<_> = segments.live.extract_if(.., |it| it.file.number == file.number).collect();
    drop(segments);
    bucket.sealed.notify_waiters();
    bucket.segment_set.sources_changed.notify_waiters();
    drop(live); // outside the lock, because it frees thousands of blocks
}
