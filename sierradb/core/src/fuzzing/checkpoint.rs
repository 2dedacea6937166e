//! The fuzzing entry point for checkpoint files.

use std::collections::BTreeSet;

use crate::checkpoint::delta::{FIRST_OFFSET, HEADER_LEN};
use crate::checkpoint::file::LoadedCheckpoint;
use crate::checkpoint::header::CheckpointHeader;
use crate::index::memory::live::LiveIndex;
use crate::index::memory::streams::StreamRef;

const HEADER: CheckpointHeader =
    CheckpointHeader { group: 1, segment: 1, first_index: 2, hash_seed: 0x5eed };

/// The number of events in an index that was loaded from a checkpoint, counted in three ways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecalledEvents {
    /// The total that the index reports.
    pub all: u64,
    /// The number of events found by querying every stream in the index.
    pub by_stream: u64,
    /// The number of events found by querying every partition in the index.
    pub by_partition: u64,
}

/// Decodes `bytes` twice: as a whole checkpoint file, and as a list of deltas whose checksums are first corrected.
/// Returns the event counts of the index built from those deltas.
pub fn recall_checkpoint(bytes: &[u8]) -> RecalledEvents {
    drop(LoadedCheckpoint::from_file(bytes, HEADER));
    let mut file = HEADER.encode();
    file.resize(usize::try_from(FIRST_OFFSET).unwrap_or(0), 0);
    append_valid_deltas(bytes, &mut file);
    let recalled = LoadedCheckpoint::from_file(&file, HEADER);
    count_events(&recalled.index)
}

/// Appends `deltas` to `file`, clamping each length to the available bytes and correcting each checksum.
fn append_valid_deltas(mut deltas: &[u8], file: &mut Vec<u8>) {
    while let Some((header, rest)) = deltas.split_first_chunk::<HEADER_LEN>() {
        let [a, b, c, d, _, _, _, _, fields @ ..] = header;
        let claimed = usize::try_from(u32::from_le_bytes([*a, *b, *c, *d])).unwrap_or(usize::MAX);
        let (body, later) = rest.split_at(claimed.min(rest.len()));
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&len), fields);
        let crc = crc32c::crc32c_append(crc, body).to_le_bytes();
        [&len, &crc, fields.as_slice(), body].iter().for_each(|part| file.extend_from_slice(part));
        deltas = later;
    }
}

fn count_events(index: &LiveIndex) -> RecalledEvents {
    let (mut by_stream, mut by_partition) = (0, 0);
    let (mut partitions, mut places) = (BTreeSet::new(), Vec::new());
    for stream in (0..index.stream_count()).map(StreamRef) {
        let Some((partition, id)) = index.stream_name(stream) else { continue };
        let (Some(found), Some(first)) = (index.stream(partition, id), index.first_version(stream))
        else {
            continue;
        };
        places.clear();
        index.stream_offsets(found.stream, first, usize::MAX, &mut places);
        by_stream += places.len();
        if partitions.insert(partition)
            && let Some(span) = index.partition_span(partition)
        {
            places.clear();
            index.partition_offsets(partition, span.first_sequence, usize::MAX, &mut places);
            by_partition += places.len();
        }
    }
    let count = |len: usize| u64::try_from(len).unwrap_or(u64::MAX);
    let all = u64::from(index.len());
    RecalledEvents { all, by_stream: count(by_stream), by_partition: count(by_partition) }
}
