//! The fuzzing entry point for merged index files (runs).

use std::path::Path;
use std::sync::Arc;

use sierradb_io::Io;

use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page::{KeyKind, PAGE_LEN, PageId};
use crate::index::file::run::{Run, Span, inputs_hash};

const SPAN: Span = Span { first: 1, last: 16 };
/// The byte range in the footer page that identifies the index files from which the run was merged.
const ORIGIN: std::ops::Range<usize> = 24..32;
/// The number of evenly spaced hashes to look up.
const LOOKUP_COUNT: u64 = 16;

/// Stores `file` in `dir` as a merged index file with corrected checksums, opens it and looks up some hashes. Returns
/// how many of them its filters ruled out, or `None` on any error.
pub async fn ask_run(io: &Io, dir: &Path, mut file: Vec<u8>) -> Option<usize> {
    let (pages, _) = file.as_chunks_mut::<PAGE_LEN>();
    pages.last_mut()?.get_mut(ORIGIN)?.copy_from_slice(&inputs_hash(&[]).to_le_bytes());
    for (page, bytes) in (0..).zip(pages) {
        PageId { segment_number: SPAN.checksum_id(), page }.write_checksum(bytes);
    }
    let mut draft = TempIndexFile::create(io.disk(), dir, &SPAN.file_name()).await.ok()?;
    draft.append(file.into()).await.ok()?;
    draft.finish(io.disk()).await.ok()?;
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let run = Run::open(io.disk(), dir, SPAN, &[], cache).await.ok()?;
    let mut ruled_out = 0;
    for keys in KeyKind::ALL {
        let filter = run.read_filter(keys).await.ok()?;
        for hash in (0..=LOOKUP_COUNT).map(|nth| nth * (u64::MAX / LOOKUP_COUNT)) {
            ruled_out += usize::from(filter.excludes(hash));
            run.sorted_pages(keys).find(hash..=hash, |_| Ok(())).await.ok()?;
        }
    }
    Some(ruled_out)
}
