//! The fuzzing entry points for `.idx` files.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::Io;
use uuid::Uuid;

use crate::base::hash::{event_id_hash, stream_hash};
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::index::file::page::{KeyKind, PAGE_LEN, PageError, PageId};
use crate::index::file::page_reader::IndexError;
use crate::index::file::sealed::SealedIndex;

/// The byte range of the segment number in the footer page.
const SEGMENT_NUMBER: std::ops::Range<usize> = 24..32;
/// The maximum number of offsets per query.
const MAX_OFFSETS: u32 = 4_096;

/// The lookups to run on an index.
#[derive(Debug, Clone, Copy)]
pub struct IndexQuestions<'a> {
    /// The event ids to look up.
    pub event_ids: &'a [Uuid],
    /// The streams to look up, each with its partition.
    pub streams: &'a [(u16, &'a str)],
}

/// The results of the lookups, in order. `None` means an error. There are no results if the index fails to open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexAnswers {
    /// For each lookup, the numbers that the index returned (versions, sequences, counts and frame offsets), or `None`
    /// on an error.
    pub answers: Vec<Option<Vec<u64>>>,
    /// Whether the whole file passes verification.
    pub is_sound: bool,
}

/// Recomputes the checksum of every page of an index file.
pub fn seal_index(file: &mut [u8]) {
    let (pages, _) = file.as_chunks_mut::<PAGE_LEN>();
    let number =
        pages.last().and_then(|page| page.get(SEGMENT_NUMBER)?.first_chunk::<8>().copied());
    let segment_number = number.map_or(0, u64::from_le_bytes);
    for (page, bytes) in (0..).zip(pages) {
        let place = PageId { segment_number, page };
        if let Err(PageError::Checksum { computed, .. }) = place.verify(bytes)
            && let Some(stored) = bytes.first_chunk_mut::<4>()
        {
            *stored = computed.to_le_bytes();
        }
    }
}

/// Opens an index file and runs all lookups on it.
pub async fn ask_index(io: &Io, path: &Path, questions: IndexQuestions<'_>) -> IndexAnswers {
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let Ok(index) = SealedIndex::open(io, path, None, cache).await else {
        return IndexAnswers::default();
    };
    let seed = index.footer().hash_seed;
    let mut answers = Vec::new();
    let filter = index.read_filter(KeyKind::Events).await;
    for id in questions.event_ids {
        let hash = event_id_hash(seed, id);
        let found = index.event_offsets(hash).await.ok();
        // Mirror the append path, which skips the index lookup if the id's timestamp or the filter rules the id out.
        let is_denied = index.footer().id_times.excludes(id)
            || filter.as_ref().is_ok_and(|it| it.excludes(hash));
        answers.push(if is_denied { Some(Vec::new()) } else { found });
    }
    for (partition, id) in questions.streams {
        answers.push(stream_offsets(&index, seed, *partition, id.as_bytes()).await.ok());
        answers.push(partition_offsets(&index, *partition).await.ok());
    }
    let footer = index.footer();
    for index_asked in [footer.first_index, footer.last_index] {
        let position = index.log_position(index_asked).await.ok();
        answers.push(position.map(|found| found.map_or(vec![], |it| vec![it.index, it.offset])));
    }
    IndexAnswers { answers, is_sound: index.check().await.is_ok() }
}

async fn stream_offsets(
    index: &SealedIndex,
    seed: u64,
    partition: u16,
    id: &[u8],
) -> Result<Vec<u64>, IndexError> {
    let mut answer = Vec::new();
    for entry in index.stream_entries(stream_hash(seed, partition, id)).await? {
        answer.extend([entry.first_version, entry.count.into()]);
        answer.extend(index.stream_offsets(&entry, 0, MAX_OFFSETS).await?);
        answer.extend(index.stream_offsets(&entry, entry.count / 2, MAX_OFFSETS).await?);
    }
    Ok(answer)
}

async fn partition_offsets(index: &SealedIndex, partition: u16) -> Result<Vec<u64>, IndexError> {
    let Some(entry) = index.partition(partition) else { return Ok(Vec::new()) };
    let mut answer = vec![entry.first_sequence, entry.count.into()];
    answer.extend(index.partition_offsets(&entry, 0, MAX_OFFSETS).await?);
    answer.extend(index.partition_offsets(&entry, entry.count / 2, MAX_OFFSETS).await?);
    Ok(answer)
}
