//! The fuzzing entry point for secondary index files.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::Io;

use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page::{PAGE_LEN, PageId};
use crate::index::file::run::Span;
use crate::index::secondary::directory::SourceHash;
use crate::index::secondary::file::{SecondaryFile, file_name};
use crate::index::secondary::rows::{PrefixQuery, RowQuery};

/// The byte range in the footer page that identifies the file's source segments.
const IDENTITY: std::ops::Range<usize> = 18..34;
const SEQUENCES: [u64; 7] = [0, 1, 283, 284, 3_000, 1 << 48, u64::MAX - 1];

/// Stores `file` as a secondary index in `dir`, with valid checksums, and looks up some sequences of partition 0.
/// Returns how many lookups succeeded, or `None` if the file was rejected.
///
/// # Panics
/// Panics if a lookup returns a range that does not advance past the sequence it started from.
pub async fn ask_secondary(io: &Io, dir: &Path, mut file: Vec<u8>) -> Option<usize> {
    let (span, identity) = (Span::single(1), SourceHash::from_segments(&[]));
    let (pages, _) = file.as_chunks_mut::<PAGE_LEN>();
    pages.last_mut()?.get_mut(IDENTITY)?.copy_from_slice(&identity.to_le_bytes());
    for (page, bytes) in (0..).zip(pages) {
        PageId { segment_number: span.checksum_id(), page }.write_checksum(bytes);
    }
    let mut draft = TempIndexFile::create(io.disk(), dir, &file_name(span)).await.ok()?;
    draft.append(file.into()).await.ok()?;
    draft.finish(io.disk()).await.ok()?;
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let file = SecondaryFile::open(io.disk(), dir, span, identity, cache).await.ok()?;
    let mut succeeded = 0;
    for next in SEQUENCES {
        let query =
            RowQuery { names: vec![0], prefixes: vec![PrefixQuery::new(0, b"\0")], since_ns: 0 };
        let results =
            [file.find_by_term(0, 0, next).await, file.find_by_rows(0, &query, next).await];
        for found in results.into_iter().flatten() {
            assert!(next <= found.start && next < found.end, "{found:?} from {next}");
            succeeded += 1;
        }
    }
    Some(succeeded)
}

#[cfg(test)]
mod tests {
    use sierradb_io::Prng;
    use sierradb_io::sim::run;

    use super::*;
    use crate::index::secondary::memory::MemoryIndex;
    use crate::index::secondary::terms::{EventClass, IndexTerms};
    use crate::index::secondary::write::encode_pages;

    #[test]
    fn mutated_secondary_index_is_rejected_or_its_lookups_still_advance() {
        let mut index = MemoryIndex::default();
        for sequence in 0..3_100 {
            let classes =
                [EventClass { name: u32::from(sequence % 9 == 0), ..EventClass::default() }].into();
            let tags = vec![((sequence % 7) << 20, 0)];
            index.push(0, sequence, &IndexTerms { classes, tags, ..IndexTerms::default() });
        }
        let real = encode_pages(&index, Span::single(1), SourceHash::from_segments(&[])).concat();
        run(1, |host| async move {
            let (io, mut draws) = (host.boot(), Prng::new(1));
            assert_eq!(ask_secondary(&io, Path::new("/"), real.clone()).await, Some(10));
            for _ in 0..1_000 {
                // Corrupt the index's directory or its footer, which are at the start of the last two pages.
                let mut forged = real.clone();
                let page = real.len() - PAGE_LEN * usize::try_from(draws.between(1, 2)).unwrap();
                let at = page + usize::try_from(draws.between(4, 90)).unwrap();
                let len = usize::try_from(draws.between(1, 16)).unwrap();
                forged[at..at + len].fill(*draws.pick(&[0, 1, 0x80, 0xff]).unwrap());
                ask_secondary(&io, Path::new("/"), forged).await;
            }
        });
    }
}
