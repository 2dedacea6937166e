//! Tests against a stored index file of format 1.0 and its segment.
//!
//! Later releases must be able to read that file, and to rebuild it byte for byte in order to verify it.

use std::path::Path;

use sierradb_io::OpenOptions;
use sierradb_io::sim::run;
use uuid::Uuid;

use super::footer::Format;
use super::sealed::{LogPosition, SealedIndex};
use crate::base::hash::{event_id_hash, stream_hash};
use crate::bucket::seal::{SealRequest, encode_index};
use crate::index::testing::cache;
use crate::segment::reader::read_segment_header;

const SEGMENT: &[u8] = include_bytes!("../../../tests/fixtures/v1/0000000001.seg");
const INDEX: &[u8] = include_bytes!("../../../tests/fixtures/v1/0000000001.idx");
const SEED: u64 = 0x51e8_8adb;
const STREAM: &[u8] = b"order-42";

fn written(format: Format) -> Vec<u8> {
    run(1, |host| async move {
        let io = host.boot();
        host.put_file("/1.seg", SEGMENT);
        let file = io.disk().open(Path::new("/1.seg"), OpenOptions::READ).await.unwrap();
        let header = read_segment_header(file.as_ref()).await.unwrap();
        let dir = Path::new("/");
        let (hash_seed, used_len, memory) = (SEED, None, None);
        let request = SealRequest { dir, file, header, hash_seed, used_len, next: None, memory };
        encode_index(&request, format).await.unwrap().pages.concat()
    })
}

#[test]
fn format_2_index_encoding_matches_the_pinned_hash() {
    assert_eq!(xxhash_rust::xxh3::xxh3_64(&written(Format::V2)), 15_745_145_205_403_906_862);
}

#[test]
fn rebuilding_a_format_1_index_reproduces_the_fixture_bytes() {
    let written = written(Format::V1);
    assert!(written == INDEX, "{} bytes, {} in the fixture", written.len(), INDEX.len());
}

#[test]
fn format_1_index_fixture_opens_and_answers_lookups() {
    run(1, |host| async move {
        let io = host.boot();
        host.put_file("/1.idx", INDEX);
        let index =
            SealedIndex::open(&io, Path::new("/1.idx"), None, cache(1 << 20)).await.unwrap();
        index.check().await.unwrap();
        let footer = index.footer();
        assert_eq!((footer.events, footer.frames, footer.last_term), (3, 3, 3));
        assert_eq!(footer.used_len, u64::try_from(SEGMENT.len()).unwrap());
        assert_eq!(footer.segment_digest, xxhash_rust::xxh3::xxh3_128(SEGMENT));
        let mut offsets = Vec::new();
        for id in 1..=3 {
            let hash = event_id_hash(SEED, &Uuid::from_u128(id));
            offsets.extend(index.event_offsets(hash).await.unwrap());
        }
        assert_eq!(offsets[0], offsets[1], "one transaction");
        let streams = index.stream_entries(stream_hash(SEED, 7, STREAM)).await.unwrap();
        assert_eq!(streams[0].versions(), 0..3);
        assert_eq!(index.stream_offsets(&streams[0], 0, 9).await.unwrap(), offsets);
        let partition = index.partition(7).unwrap();
        assert_eq!(index.partition_offsets(&partition, 2, 1).await.unwrap(), offsets[2..]);
        let position = index.log_position(footer.last_index).await.unwrap();
        let last = LogPosition { index: footer.last_index, term: 3, offset: offsets[2] };
        assert_eq!(position, Some(last));
    });
}
