//! Updates the footer of an index file with the last checksum and the digest of its redacted segment.

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};
use xxhash_rust::xxh3::Xxh3;

use super::frames::CrcChange;
use crate::base::knobs::DIGEST_READ_BYTES;
use crate::index::file::footer::Footer;
use crate::index::file::page::{HEADER_LEN, PageId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentChecksums {
    pub(super) last: CrcChange,
    pub(super) old_digest: u128,
    pub(super) new_digest: u128,
}

/// Updates the end checksum and segment digest in the footer `page` of an index file with `pages` pages. Corruption is
/// preserved: a value that was wrong for the original segment stays wrong, and an undecodable page is returned
/// unchanged.
pub(super) fn update_footer(page: Bytes, pages: u32, segment: SegmentChecksums) -> Bytes {
    let Ok(mut footer) = Footer::decode(&page, pages) else { return page };
    let SegmentChecksums { last, old_digest, new_digest } = segment;
    if footer.end_chain == last.old {
        footer.end_chain = last.new;
    }
    let is_same = footer.segment_digest == old_digest;
    footer.segment_digest = if is_same { new_digest } else { !new_digest };
    with_footer(&page, pages, &footer)
}

/// Returns a copy of the footer `page` with `footer` encoded into it and its checksum recomputed. `pages` is the index
/// file's page count.
pub(crate) fn with_footer(page: &[u8], pages: u32, footer: &Footer) -> Bytes {
    let mut bytes = page.to_vec();
    let fields = bytes.get_mut(HEADER_LEN..).unwrap_or_default();
    fields.iter_mut().zip(footer.encode()).for_each(|(byte, new)| *byte = new);
    PageId { segment_number: footer.segment_number, page: pages - 1 }.write_checksum(&mut bytes);
    bytes.into()
}

/// Computes the digest of a whole file.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn digest(file: &dyn File) -> Result<u128, DiskError> {
    let (mut hasher, mut offset) = (Xxh3::new(), 0);
    loop {
        let buffer =
            BytesMut::zeroed(usize::try_from(DIGEST_READ_BYTES.get()).unwrap_or(usize::MAX));
        let (mut bytes, read) = file.read_at(buffer, offset).await;
        bytes.truncate(read?);
        if bytes.is_empty() {
            return Ok(hasher.digest128());
        }
        hasher.update(&bytes);
        offset += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    }
}
