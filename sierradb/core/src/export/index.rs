//! Updates the footer of an index file with the last checksum and the digest of its redacted segment.

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};
use xxhash_rust::xxh3::Xxh3;

use super::frames::Link;
use crate::base::limits::DIGEST_READ_BYTES;
use crate::index::file::footer::Footer;
use crate::index::file::page::{HEADER_LEN, PagePlace};

/// A segment written anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rewritten {
    /// Its last frame.
    pub(super) last: Link,
    /// The digest it had.
    pub(super) old_digest: u128,
    /// The digest it has.
    pub(super) new_digest: u128,
}

/// The footer `page`, the last of `pages`, for the new segment. Whatever did not fit the old one does not fit the new
/// one either, and a page that cannot be read stays as it is.
pub(super) fn footer_for(page: Bytes, pages: u32, segment: Rewritten) -> Bytes {
    let Ok(mut footer) = Footer::decode(&page, pages) else { return page };
    let Rewritten { last, old_digest, new_digest } = segment;
    if footer.end_chain == last.old {
        footer.end_chain = last.new;
    }
    let is_same = footer.segment_digest == old_digest;
    footer.segment_digest = if is_same { new_digest } else { !new_digest };
    with_footer(&page, pages, &footer)
}

/// Returns `page`, the last of `pages`, with the fields of `footer`.
pub(crate) fn with_footer(page: &[u8], pages: u32, footer: &Footer) -> Bytes {
    let mut bytes = page.to_vec();
    let fields = bytes.get_mut(HEADER_LEN..).unwrap_or_default();
    fields.iter_mut().zip(footer.encode()).for_each(|(byte, new)| *byte = new);
    PagePlace { segment_number: footer.segment_number, page: pages - 1 }.seal(&mut bytes);
    bytes.into()
}

/// The digest of a whole file.
///
/// # Errors
/// The disk's.
pub(super) async fn digest(file: &dyn File) -> Result<u128, DiskError> {
    let (mut hasher, mut offset) = (Xxh3::new(), 0);
    loop {
        let buffer = BytesMut::zeroed(usize::try_from(DIGEST_READ_BYTES).unwrap_or(usize::MAX));
        let (mut bytes, read) = file.read_at(buffer, offset).await;
        bytes.truncate(read?);
        if bytes.is_empty() {
            return Ok(hasher.digest128());
        }
        hasher.update(&bytes);
        offset += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    }
}
