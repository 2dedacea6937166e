//! Tests that merged index files and in-memory index caches make lookups cheaper without changing their results.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::assert_matches;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{
    AppendError, DatabaseOptions, Direction, ExpectedVersion, NewEvent, PartitionId, Problem,
    ReadRange, StreamId, Transaction, VerifyOptions, verify,
};
use sierradb_io::sim::{Fault, OpFault, SimHost, Target, run};
use sierradb_io::{DiskOp, Io};
use sierradb_protocol::id::uuid_v7_with_partition_hash_from;
use uuid::Uuid;

use crate::support::no_reserve_options;

const KEY: Uuid = Uuid::from_u128(1);
const PARTITION: PartitionId = PartitionId::new(0);
const RUN: &str = "/data/buckets/00000/0000000001-0000000016.idx";
const STREAMS: u64 = 10;
/// The number of events to append so that 17 segments are sealed, at four events per segment.
const EVENTS: u64 = 70;

async fn open(host: &SimHost) -> (Io, Engine) {
    let options = DatabaseOptions { cache_capacity_bytes: 0, ..no_reserve_options() };
    let io = host.boot();
    let db = Engine::open_with(io.clone(), Path::new("/data"), options).await.unwrap();
    wait_for_merges(&io).await;
    (io, db)
}

async fn wait_for_merges(io: &Io) {
    io.sleep(Duration::from_secs(30)).await;
}

fn stream(number: u64) -> StreamId {
    StreamId::new(format!("s{number}")).unwrap()
}

fn event(id: u64, stream_number: u64, key: Uuid) -> Transaction {
    let event = NewEvent {
        event_id: Uuid::from_u128(id.into()),
        stream_id: stream(stream_number),
        stream_version: ExpectedVersion::Any,
        event_name: "Happened".into(),
        timestamp: 1,
        payload: vec![7; 15_000],
        metadata: vec![],
    };
    Transaction::new(key, key, [event]).unwrap()
}

async fn append(io: &Io, db: &Engine, ids: Range<u64>) {
    for id in ids {
        let result = db.append_events(event(id, id % STREAMS, KEY)).await.unwrap();
        assert_eq!((result.events[0].stream_version, result.duplicate), (id / STREAMS, false));
    }
    wait_for_merges(io).await;
}

async fn sequences(db: &Engine, number: u64, direction: Direction) -> Vec<u64> {
    let range = ReadRange { direction, ..ReadRange::from(0, 1_000) };
    let batch = db.read_stream(PARTITION, &stream(number), range).await.unwrap();
    batch.events.iter().map(|event| event.partition_sequence).collect()
}

async fn assert_readable(db: &Engine, events: u64) {
    for number in 0..STREAMS {
        let expected = (0..events).filter(|id| id % STREAMS == number);
        assert!(expected.clone().eq(sequences(db, number, Direction::Forward).await));
        assert!(expected.rev().eq(sequences(db, number, Direction::Backward).await));
    }
    for id in 0..events {
        let found = db.read_event(Uuid::from_u128(id.into())).await.unwrap();
        assert_eq!(found.unwrap().partition_sequence, id);
    }
}

async fn problems(io: &Io) -> Vec<Problem> {
    let report = verify(io, Path::new("/data"), VerifyOptions::default(), &mut |_| {}).await;
    report.unwrap().findings.into_iter().map(|finding| finding.problem).collect()
}

/// Returns the number of pages and frames that `work` reads. The block cache is disabled.
async fn reads<T>(db: &Engine, work: impl Future<Output = T>) -> u64 {
    let before = db.stats().cache.misses;
    work.await;
    db.stats().cache.misses - before
}

#[test]
fn lookups_need_few_reads_with_hundreds_of_segments() {
    run(1, |host| async move {
        let (io, db) = open(&host).await;
        for number in [100, 101] {
            db.append_events(event(9_000 + number, number, KEY)).await.unwrap();
        }
        append(&io, &db, 0..1_092).await;
        assert_eq!(db.stats().buckets[0].sealed, 256 + 16 + 1);
        assert_eq!(reads(&db, db.append_events(event(9_000, 100, KEY))).await, 0, "its seal told");
        db.close().await;
        let runs = host.files().into_iter().filter(|(path, _)| {
            path.to_string_lossy().contains('-') && path.extension().is_some_and(|it| it == "idx")
        });
        assert_eq!((runs.count(), problems(&io).await), (2, vec![]));

        let (io, db) = open(&host).await;
        let stats = db.index_stats();
        assert_eq!((stats.sources, stats.merges_due, stats.merged_bytes), (3, 0, 0));
        let unknown = || db.read_event(Uuid::from_u128(7_777));
        assert_eq!(reads(&db, unknown()).await, 0);
        assert_eq!(reads(&db, db.read_event(Uuid::from_u128(5))).await, 2, "a page and a frame");
        assert_eq!(reads(&db, db.append_events(event(9_001, 101, KEY))).await, 1, "a page");

        db.set_filter_memory(stats.filter_bytes - 1);
        wait_for_merges(&io).await;
        assert_eq!(reads(&db, unknown()).await, 1, "the oldest filter of ids has gone");
        let new_id = uuid_v7_with_partition_hash_from(1 << 40, 1, 2, 3);
        assert_eq!(reads(&db, db.read_event(new_id)).await, 0, "its time rules it out");
    });
}

#[test]
fn reads_are_correct_with_the_filter_and_stream_head_caches_disabled() {
    run(2, |host| async move {
        let (io, db) = open(&host).await;
        db.set_filter_memory(0);
        db.set_head_memory(0);
        append(&io, &db, 0..EVENTS).await;
        assert_readable(&db, EVENTS).await;
        let stats = db.index_stats();
        assert_eq!((stats.runs, stats.filter_bytes, stats.head_bytes), (1, 0, 0));
    });
}

#[test]
fn wrong_partition_key_error_names_the_expected_key_when_the_stream_version_is_cached() {
    run(3, |host| async move {
        let (io, db) = open(&host).await;
        append(&io, &db, 0..EVENTS).await;
        assert_eq!(db.stream_version(PARTITION, &stream(0)).await.unwrap(), Some(6));
        assert_eq!(reads(&db, db.stream_version(PARTITION, &stream(0))).await, 0);
        for key in [Uuid::from_u128(2), sierradb_protocol::id::default_partition_key(b"s0")] {
            let refused = db.append_events(event(500, 0, key)).await;
            assert_matches!(refused, Err(AppendError::KeyMismatch { expected: KEY, .. }));
        }
    });
}

#[test]
fn corrupt_merged_index_is_detected_and_rebuilt_without_affecting_reads() {
    run(4, |host| async move {
        let (io, db) = open(&host).await;
        append(&io, &db, 0..EVENTS).await;
        db.close().await;
        let sound = host.durable_image(RUN).unwrap();
        for page in 0..sound.len() as u64 / 4096 {
            assert!(host.flip_bit(RUN, page * 4096 + 9, 1));
            let found = problems(&host.boot()).await;
            assert_matches!(found[..], [Problem::MergedIndex { .. }], "{found:?}");
            let (io, db) = open(&host).await;
            assert_readable(&db, EVENTS).await;
            wait_for_merges(&io).await;
            assert!(host.durable_image(RUN).unwrap() == sound, "page {page}");
            db.close().await;
        }
    });
}

#[test]
fn index_merge_triggers_the_rebuild_of_a_corrupt_segment_index() {
    run(5, |host| async move {
        let (io, db) = open(&host).await;
        append(&io, &db, 0..40).await;
        assert!(host.flip_bit("/data/buckets/00000/0000000002.idx", 9, 1));
        append(&io, &db, 40..EVENTS).await;
        assert_eq!((host.mark_hits("index.rebuilt_while_serving"), db.index_stats().runs), (1, 1));
        assert_readable(&db, EVENTS).await;
    });
}

#[test]
fn stalled_or_failed_index_merge_does_not_block_requests_and_completes_later() {
    let long = Duration::from_secs(600);
    let faults = [
        (DiskOp::Write, OpFault::NoSpace),
        (DiskOp::Sync, OpFault::Eio),
        (DiskOp::Write, OpFault::Stall(long)),
    ];
    for (op, fault) in faults {
        run(6, |host| async move {
            let (io, db) = open(&host).await;
            let target = Target::Path(format!("{RUN}.tmp").into());
            host.inject(Fault::On { op, target, after: 0, fault });
            append(&io, &db, 0..100).await;
            assert_readable(&db, 100).await;
            assert!(host.sim_time() < long);
            assert_eq!(db.index_stats().runs, host.mark_hits("index.merge_failed"));
            io.sleep(long).await;
            assert_eq!(db.index_stats().runs, 1);
        });
    }
}

#[test]
fn index_merge_waits_while_disk_space_is_low() {
    run(7, |host| async move {
        let (io, db) = open(&host).await;
        append(&io, &db, 0..EVENTS).await;
        db.close().await;
        assert!(host.remove_file(RUN));
        host.inject(Fault::Fill { free_bytes: 500_000 });
        let (io, db) = open(&host).await;
        assert_eq!((db.index_stats().merged_bytes, db.index_stats().merges_due), (0, 1));
        host.inject(Fault::Free);
        wait_for_merges(&io).await;
        assert_eq!(db.index_stats().runs, 1);
    });
}

#[test]
fn transient_error_does_not_discard_a_merged_index() {
    run(8, |host| async move {
        let (io, db) = open(&host).await;
        append(&io, &db, 0..EVENTS).await;
        db.close().await;
        for op in [DiskOp::Open, DiskOp::Read] {
            let target = Target::Path(RUN.into());
            host.inject(Fault::On { op, target, after: 0, fault: OpFault::Eio });
        }
        let (io, db) = open(&host).await;
        assert_readable(&db, EVENTS).await;
        wait_for_merges(&io).await;
        assert_eq!((db.index_stats().runs, db.index_stats().merged_bytes), (1, 0));
    });
}

#[test]
fn appends_with_new_ids_succeed_despite_an_index_that_cannot_be_rebuilt() {
    run(9, |host| async move {
        let (io, db) = open(&host).await;
        db.set_filter_memory(0);
        append(&io, &db, 0..10).await;
        assert!(host.flip_bit("/data/buckets/00000/0000000001.idx", 9, 1));
        assert!(host.flip_bit("/data/buckets/00000/0000000001.seg", 5_000, 1));
        append(&io, &db, 10..20).await;
        assert!(db.read_event(Uuid::from_u128(1)).await.is_err());
    });
}

#[test]
fn index_lookup_distinguishes_streams_whose_hashes_collide() {
    for seed in 0..4 {
        run(seed, |host| async move {
            let (io, db) = open(&host).await;
            for (id, number) in (0..).zip([0, 1, 1, 1, 2]) {
                db.append_events(event(id, number, KEY)).await.unwrap();
            }
            wait_for_merges(&io).await;
            db.close().await;
            // Give the second stream entry the hash of the first, and swap the two for odd seeds.
            let path = "/data/buckets/00000/0000000001.idx";
            let mut index = host.durable_image(path).unwrap();
            let entries = &mut index.chunks_mut(4096).find(|page| page[4] == 2).unwrap()[8..72];
            let (number, expected) =
                if entries[16] == 1 { (0, vec![0]) } else { (1, vec![1, 2, 3]) };
            entries.copy_within(..8, 32);
            entries.rotate_left(if seed % 2 == 0 { 0 } else { 32 });
            sierradb::fuzzing::seal_index(&mut index);
            assert!(host.overwrite(path, 0, &index));
            let (_, db) = open(&host).await;
            assert_eq!(sequences(&db, number, Direction::Forward).await, expected);
            let appended = db.append_events(event(9, number, KEY)).await.unwrap();
            assert_eq!(appended.events[0].stream_version, expected.len() as u64);
        });
    }
}
