use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use sierradb_io::OpenOptions;
use sierradb_io::sim::{Fault, Knobs, SimHost};

use super::{CompactedFile, expand, pack};
use crate::cache::cached_file::read;
use crate::cache::testing::MemFile;
use crate::segment::file::SEGMENT_HEADER_LEN;
use crate::segment::testing::TestSegment;
use crate::segment::tolerant_read::UNREADABLE;
use crate::segment::view::SegmentView;

const PATH: &str = "/0000000001.seg";

/// Expands a compacted segment after `lost` copies of its table have become unreadable. Returns the original frames
/// and the expanded ones.
async fn expand_without_tables(host: &SimHost, lost: usize) -> (Vec<u8>, Vec<u8>) {
    let (mut log, mut body) = (TestSegment::first(1 << 20), vec![0; 3_000]);
    for seed in 0..50 {
        sierradb_io::Prng::new(seed).fill(&mut body);
        log.push(&body, 0);
    }
    let frames = log.bytes.split_off(SEGMENT_HEADER_LEN);
    host.put_file(PATH, &pack(*log.segment.header(), &frames).unwrap());
    let io = host.boot();
    let file = io.disk().open(Path::new(PATH), OpenOptions::READ).await.unwrap();
    let compacted = CompactedFile::open(file.clone(), Path::new(PATH)).await.unwrap().unwrap();
    for table in compacted.head.table_ranges().iter().take(lost) {
        host.inject(Fault::LatentSector { path: PATH.into(), offset: table.start + 8 });
    }
    assert_eq!(compacted.has_intact_copies().await, Ok(false));
    let view = SegmentView::new(file);
    view.switch_to_compacted(compacted);
    expand(&io, Path::new("/"), 1, &view).await.unwrap();
    (frames, host.durable_image(PATH).unwrap().split_off(SEGMENT_HEADER_LEN))
}

#[test]
fn expansion_uses_the_second_table_if_the_first_is_unreadable() {
    sierradb_io::sim::run(1, |host| async move {
        let (frames, expanded) = expand_without_tables(&host, 1).await;
        // The last block shares the unreadable page with the table.
        assert!(expanded.len() == frames.len() && expanded[..100_000] == frames[..100_000]);
    });
}

#[test]
fn expansion_keeps_the_offsets_for_a_repair_if_both_tables_are_unreadable() {
    sierradb_io::sim::run(1, |host| async move {
        let (frames, expanded) = expand_without_tables(&host, 2).await;
        assert!(expanded == vec![UNREADABLE; frames.len()]);
    });
}

#[test]
fn a_range_takes_two_reads_however_many_pages_of_the_table_it_covers() {
    Knobs::Least.apply_during(|| {
        let mut log = TestSegment::first(1 << 20);
        (0..150).for_each(|_| _ = log.push(&[7; 3_000], 0));
        let frames = log.bytes.split_off(SEGMENT_HEADER_LEN);
        let file = Arc::new(MemFile::new(pack(*log.segment.header(), &frames).unwrap()));
        let opened = CompactedFile::open(file.clone(), Path::new(PATH)).now_or_never().unwrap();
        let (compacted, before) = (opened.unwrap().unwrap(), file.reads());
        assert!(compacted.page_ranges().count() > 2);
        let all = read(compacted.as_ref(), SEGMENT_HEADER_LEN as u64, frames.len());
        assert!(all.now_or_never().unwrap().unwrap() == frames);
        assert_eq!(file.reads() - before, 2);
    });
}
