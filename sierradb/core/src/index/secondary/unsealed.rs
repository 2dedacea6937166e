//! The file `unsealed.sdx`, which saves the secondary index of a bucket's newest segment up to some frame.
//!
//! It has the normal `.sdx` format. Its footer identifies the last indexed frame by offset and by a checksum that is
//! chained to all earlier frames. So the file stays valid while the segment grows, and is ignored if that frame is
//! removed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Disk, DiskError, Io};

use super::directory::{PartitionRange, SourceHash};
use super::file::SecondaryFile;
use super::memory::{MemoryIndex, PartitionRows};
use super::postings::{POSTING_LEN, PostingKey};
use super::rows::CHUNK_ROWS;
use super::write::encode_pages;
use crate::cache::block_cache::BlockCache;
use crate::checkpoint::delta::LogPosition;
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page::Section;
use crate::index::file::run::Span;
use crate::index::lookup::DataFile;
use crate::segment::file::LogEnd;
use crate::segment::reader::read_frame;

pub(super) const FILE_NAME: &str = "unsealed.sdx";

/// Encodes the pages of `unsealed.sdx` for an index that covers segment `number` up to `end`.
pub(crate) fn encode(index: &MemoryIndex, number: u64, end: LogPosition, seed: u64) -> Vec<Bytes> {
    encode_pages(index, Span::single(number), SourceHash::for_unsealed(end, seed))
}

/// Atomically replaces `unsealed.sdx` in `dir`.
///
/// # Errors
/// Fails with [`DiskError`], leaving either the old or the new file.
pub(crate) async fn store(disk: &dyn Disk, dir: &Path, pages: Vec<Bytes>) -> Result<(), DiskError> {
    let stored = async {
        let mut draft = TempIndexFile::create(disk, dir, FILE_NAME).await?;
        for pages in pages {
            draft.append(pages).await?;
        }
        draft.finish(disk).await
    };
    let stored = stored.await;
    if stored.is_err() {
        // Delete the temporary file, since the disk may be full. If that fails too, the next save deletes it.
        disk.remove(&dir.join(format!("{FILE_NAME}{}", TempIndexFile::SUFFIX))).await.ok();
    }
    stored
}

/// Loads the saved secondary index of `segment`, and returns it with the log position up to which it is complete.
/// Returns `None` if the file is missing or corrupt, does not match the segment, or covers more than `used_len` bytes.
pub(crate) async fn load(
    io: &Io,
    dir: &Path,
    cache: Arc<BlockCache>,
    segment: &DataFile,
    used_len: u64,
    seed: u64,
) -> Option<(MemoryIndex, LogEnd)> {
    let (path, span) = (dir.join(FILE_NAME), Span::single(segment.number));
    let file = SecondaryFile::open_unchecked(io.disk(), &path, span, cache).await.ok()?;
    let last_frame_offset = file.footer.identity.last_frame_offset();
    let last = read_frame(segment.raw.as_ref(), last_frame_offset).await.ok()?;
    let (end_offset, chain) = (last.end_offset(), last.header.header_crc);
    let identity =
        SourceHash::for_unsealed(LogPosition { last_frame_offset, end_offset, chain }, seed);

    if identity != file.footer.identity || end_offset > used_len {
        return None;
    }
    if file.lacks_id_ranges() {
        return None; // the ranges of later events would hide these
    }
    let index = read_all(file).await?;
    let (next_index, last_term) = (last.header.index + 1, last.header.term);
    Some((index, LogEnd { next_index, last_term, chain, end_offset }))
}

pub(super) async fn read_all(file: SecondaryFile) -> Option<MemoryIndex> {
    let postings = file.pages.read_section(Section::Postings, file.footer.postings).await.ok()?;
    let postings = postings.as_chunks::<POSTING_LEN>().0.iter();
    let postings = postings.map(|it @ [.., count]| (PostingKey::decode(it), *count)).collect();
    let rows = file.pages.read_section(Section::Rows, file.footer.rows).await.ok()?;
    let mut partitions = BTreeMap::new();
    for (partition, PartitionRange { sequences, first_chunk }) in file.directory.partitions {
        let count = sequences.end.checked_sub(sequences.start)?.div_ceil(CHUNK_ROWS as u64);
        let chunks = rows.as_chunks().0.get(first_chunk as usize..)?;
        let chunks = chunks.get(..usize::try_from(count).ok()?)?.to_vec();
        partitions.insert(partition, PartitionRows { sequences, chunks });
    }
    Some(MemoryIndex { codes: file.directory.codes, partitions, postings })
}
