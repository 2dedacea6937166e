//! The last page of a merged index file: its inputs and the positions of its sections.
//!
//! | Off | Size | Field |
//! |--:|--:|---|
//! | 0 | 8 | `SIERRRUN` |
//! | 8 | 2+2 | major 1, minor 0 |
//! | 12 | 1+3 | offset bits of event entries; 0 |
//! | 16 | 8 | xxh3-64 of the footers of its segments' index files |
//! | 24 | 4 × 16 | events: entries, fingerprints, shapes of the filter's parts, fences; each as first page u32, pages u32, entries u64 |
//! | 88 | 4 × 16 | streams, likewise |

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::index::file::build::MAX_OFFSET_BITS;
use crate::index::file::footer::FooterError;
use crate::index::file::page::{Extent, PageId, Section, entries, take};
use crate::index::lookup::segments::SealedSegment;

/// Magic and major version.
const HEAD: [u8; 10] = *b"SIERRRUN\x01\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunFooter {
    pub(super) offset_bits: u8,
    /// A hash of the segment index files that were merged into this file; see [`inputs_hash`].
    pub(super) origin: u64,
    pub(super) events: KeySections,
    pub(super) streams: KeySections,
}

/// The page ranges of a merged index file's sections for one kind of key: events or streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeySections {
    pub(super) entries: Extent,
    pub(super) fingerprints: Extent,
    pub(super) shapes: Extent,
    pub(super) fences: Extent,
}

impl RunFooter {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = HEAD.to_vec();
        out.extend([0, 0, self.offset_bits, 0, 0, 0]);
        out.extend(self.origin.to_le_bytes());
        self.extents().for_each(|extent| extent.encode(&mut out));
        out
    }

    /// Decodes and verifies the footer page of a merged index file.
    ///
    /// # Errors
    /// Fails if the page is corrupt, has an unsupported format, or has inconsistent fields.
    pub(super) fn decode(page: &[u8], place: PageId) -> Result<Self, FooterError> {
        place.verify(page)?;
        let footer =
            entries(page, Section::Footer)?.strip_prefix(&HEAD).and_then(Self::decode_fields);
        let footer = footer.ok_or(FooterError::Content { what: "not a format 1 run" })?;
        let fits = |extent: Extent| extent.first_page.saturating_add(extent.pages) <= place.page;
        if footer.offset_bits > MAX_OFFSET_BITS || !footer.extents().all(fits) {
            return Err(FooterError::Content { what: "invalid sizes" });
        }
        Ok(footer)
    }

    fn decode_fields(mut body: &[u8]) -> Option<Self> {
        let [_, _, offset_bits, ..] = take::<6>(&mut body)?;
        let origin = take(&mut body).map(u64::from_le_bytes)?;
        let mut sections = || {
            Some(KeySections {
                entries: Extent::decode(&mut body)?,
                fingerprints: Extent::decode(&mut body)?,
                shapes: Extent::decode(&mut body)?,
                fences: Extent::decode(&mut body)?,
            })
        };
        Some(Self { offset_bits, origin, events: sections()?, streams: sections()? })
    }

    fn extents(&self) -> impl Iterator<Item = Extent> {
        let both = [self.events, self.streams].into_iter();
        both.flat_map(|it| [it.entries, it.fingerprints, it.shapes, it.fences])
    }
}

/// Returns a hash that identifies the index files of `segments`. It covers their footers, each of which has the hash
/// seed, the format and the segment's digest.
pub(crate) fn inputs_hash(segments: &[Arc<SealedSegment>]) -> u64 {
    let mut hasher = Xxh3::new();
    segments.iter().for_each(|segment| hasher.update(&segment.index.footer().encode()));
    hasher.digest()
}
