//! The summary of a block table that stays in memory.
//!
//! Whole tables would take 2 GiB per TiB of log. So a table is divided into pages, and only the extent and the checksum
//! of each page are kept, which takes 10 MiB per TiB. A read fetches the rows of its pages from the file.

use std::ops::Range;

use super::format::{Block, TABLE_MAGIC};
use crate::base::knobs::TABLE_PAGE_BLOCKS;

const ROW_LEN: usize = 8;

/// Consecutive rows of a block table.
pub(super) struct TablePage {
    /// The ranges that the page's blocks cover together.
    pub(super) extent: Block,
    checksum: u32,
    /// The bytes of the rows.
    pub(super) len: u32,
}

impl TablePage {
    /// Divides the verified `table`, which lists `blocks`, into pages.
    pub(super) fn split(table: &[u8], blocks: &[Block]) -> Box<[Self]> {
        let mut rows = table.get(TABLE_MAGIC.len()..).unwrap_or_default();
        let page = |blocks: &[Block]| {
            let (first, last) = (blocks.first()?, blocks.last()?);
            let rows = rows.split_off(..ROW_LEN * blocks.len())?;
            let extent = Block {
                original: first.original.start..last.original.end,
                stored: first.stored.start..last.stored.end,
            };
            Some(Self { extent, checksum: crc32c::crc32c(rows), len: rows.len().try_into().ok()? })
        };
        blocks.chunks(TABLE_PAGE_BLOCKS.get()).filter_map(page).collect()
    }

    /// Returns the file range of this page, which is page `nth` of the table at `table_offset`.
    pub(super) fn file_range(&self, nth: usize, table_offset: u64) -> Range<u64> {
        let start =
            table_offset + (TABLE_MAGIC.len() + nth * ROW_LEN * TABLE_PAGE_BLOCKS.get()) as u64;
        start..start + u64::from(self.len)
    }

    /// Returns the page's blocks that overlap `wanted`, or `None` if `rows` are corrupt.
    pub(super) fn decode(
        &self,
        rows: &[u8],
        wanted: &Range<u64>,
    ) -> Option<impl Iterator<Item = Block>> {
        let (mut original, mut stored) = (self.extent.original.start, self.extent.stored.start);
        let blocks = rows.as_chunks::<ROW_LEN>().0.iter().map(move |row| {
            let (row, starts) = (u64::from_le_bytes(*row), (original, stored));
            (original, stored) = (original + (row & u64::from(u32::MAX)), stored + (row >> 32));
            Block { original: starts.0..original, stored: starts.1..stored }
        });
        let blocks = blocks.skip_while(|it| it.original.end <= wanted.start);
        (crc32c::crc32c(rows) == self.checksum)
            .then(|| blocks.take_while(|it| it.original.start < wanted.end))
    }
}
