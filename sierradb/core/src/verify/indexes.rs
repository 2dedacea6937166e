//! Compares index files with the segments that they index.
//!
//! A redaction does not change the index file, so the digest in the footer is ignored if the segment has a redacted
//! event.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{File, Io, OpenOptions};

use super::report::PartitionReport;
use crate::bucket::seal;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::export::with_footer;
use crate::index::file::footer::Footer;
use crate::index::file::page::PAGE_LEN;
use crate::index::file::sealed::{ExpectedSegment, SealedIndex};
use crate::segment::file::{FIRST_FRAME_OFFSET, LogEnd, SegmentFile, SegmentHeader};

/// Returns the total size of the frames in a sealed segment of `used_len` bytes, excluding the segment header.
pub(super) fn frame_bytes(used_len: u64) -> u64 {
    used_len.saturating_sub(FIRST_FRAME_OFFSET)
}

/// Opens the index file of segment `number`, and checks that it describes a segment that ends at `end`.
pub(super) async fn open(
    io: &Io,
    dir: &Path,
    number: u64,
    hash_seed: u64,
    end: LogEnd,
) -> Result<SealedIndex, String> {
    let expect = ExpectedSegment {
        segment_number: number,
        hash_seed,
        used_len: end.end_offset,
        last_index: end.next_index.saturating_sub(1),
        end_chain: end.chain,
    };
    let path = dir.join(SegmentFile::Index.name(number));
    SealedIndex::open(io, &path, Some(expect), no_cache()).await.map_err(format_error_chain)
}

/// Returns a cache with no capacity, since each page is read only once.
pub(super) fn no_cache() -> Arc<BlockCache> {
    Arc::new(BlockCache::new(CacheOptions { capacity_bytes: 0, ..CacheOptions::default() }))
}

/// Returns the event count and sequence range of a partition according to `index`.
pub(super) fn partition_report(index: &SealedIndex, partition_id: u16) -> Option<PartitionReport> {
    let entry = index.partition(partition_id).filter(|entry| entry.count > 0)?;
    let events = u64::from(entry.count);
    let (first_sequence, last_sequence) =
        (entry.first_sequence, entry.first_sequence.saturating_add(events) - 1);
    Some(PartitionReport { partition_id, events, first_sequence, last_sequence })
}

/// Rebuilds the index of a segment and compares it with the stored file. The encoding is deterministic, so equal bytes
/// prove that entries and frames match. Returns the first page that differs.
///
/// A redaction changes the segment but not its index file, so the digest of a redacted segment is not compared.
///
/// # Errors
/// Returns a message that explains why the file is unusable.
pub(super) async fn compare(
    io: &Io,
    dir: &Path,
    hash_seed: u64,
    file: Arc<dyn File>,
    header: SegmentHeader,
    end: LogEnd,
    is_redacted: bool,
) -> Result<Option<u64>, String> {
    let number = header.number;
    let index = open(io, dir, number, hash_seed, end).await?;
    index.check().await.map_err(format_error_chain)?;
    let used_len = Some(end.end_offset);
    let request =
        seal::SealRequest { dir, file, header, hash_seed, used_len, next: None, memory: None };
    let encoded = seal::encode_index(&request, index.footer().format).await;
    let mut expected = encoded.map_err(format_error_chain)?.pages;
    if is_redacted {
        set_digest(&mut expected, index.footer().segment_digest)
            .ok_or("the rebuilt index has no footer")?;
    }
    let path = dir.join(SegmentFile::Index.name(number));
    let stored = io.disk().open(&path, OpenOptions::READ).await.map_err(format_error_chain)?;
    compare_pages(stored.as_ref(), &expected).await
}

/// Replaces the digest in the footer of an index file.
fn set_digest(chunks: &mut Vec<Bytes>, segment_digest: u128) -> Option<()> {
    let pages = u32::try_from(chunks.iter().map(Bytes::len).sum::<usize>() / PAGE_LEN).ok()?;
    let last = chunks.last_mut()?;
    let page = last.split_off(last.len().checked_sub(PAGE_LEN)?);
    let footer = Footer { segment_digest, ..Footer::decode(&page, pages).ok()? };
    chunks.push(with_footer(&page, pages, &footer));
    Some(())
}

async fn compare_pages(stored: &dyn File, expected: &[Bytes]) -> Result<Option<u64>, String> {
    let mut offset = 0;
    for chunk in expected {
        let (mut found, read) = stored.read_at(BytesMut::zeroed(chunk.len()), offset).await;
        found.truncate(read.map_err(format_error_chain)?);
        if found != chunk {
            let pages = chunk.chunks(PAGE_LEN).zip(found.chunks(PAGE_LEN));
            let same = pages.take_while(|(wanted, found)| wanted == found).count();
            let same = u64::try_from(same).unwrap_or(u64::MAX);
            let page_len = u64::try_from(PAGE_LEN).unwrap_or(u64::MAX);
            return Ok(Some(offset / page_len + same));
        }
        offset += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
    }
    Ok(None)
}

pub(super) fn format_error_chain(error: impl std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
