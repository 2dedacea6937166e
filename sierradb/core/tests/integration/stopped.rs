//! Tests that a failed write or sync of any segment file, by any task, makes its bucket read-only until a restart.
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{AppendError, DatabaseOptions, OpenError, ReadRange};
use sierradb_io::sim::{Fault, OpFault, SimConfig, SimHost, Target, run, run_with};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use crate::support::{DIR, boot_and_open, one_event, segment, small_options};

const SEGMENT_SIZE_BYTES: u64 = 64 << 10;
const HANGS: Duration = Duration::from_secs(100);

fn options() -> DatabaseOptions {
    DatabaseOptions { segment_size_bytes: SEGMENT_SIZE_BYTES, ..small_options() }
}

async fn open(host: &SimHost) -> Engine {
    Engine::open_with(host.boot(), Path::new(DIR), options()).await.unwrap()
}

async fn append(db: &Engine, number: u64) -> Result<(), AppendError> {
    let key = Uuid::from_u128(1);
    db.append_events(one_event(key, number + 1, 1000)).await.map(|_| ())
}

async fn count(db: &Engine) -> u64 {
    let partition = db.partition_of_key(Uuid::from_u128(1));
    let batch = db.read_partition(partition, ReadRange::from(0, 10_000)).await.unwrap();
    u64::try_from(batch.events.len()).unwrap()
}

/// Appends until `fault` occurs. The affected append may have an unknown outcome, and later ones must be refused until
/// a restart.
async fn check_stop_on_fault(host: &SimHost, fault: Fault) {
    let db = open(host).await;
    host.inject(fault);
    let mut stored = 0;
    let mut number = 0;
    while !host.fault_counts().contains_key("eio") {
        assert!(number < 1_000, "the fault never strikes");
        match append(&db, number).await {
            Ok(()) => stored += 1,
            Err(AppendError::OutcomeUnknown { .. } | AppendError::ReadOnly { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        number += 1;
    }
    // This append may race with the detection of the fault.
    append(&db, 1_999).await.ok();
    let refused = append(&db, 2_000).await;
    assert_matches!(refused, Err(AppendError::ReadOnly { .. }));
    assert!(count(&db).await >= stored, "reads go on");
    db.close().await;
    host.kill();
    let db = open(host).await;
    append(&db, 2_000).await.unwrap();
    assert!(count(&db).await > stored);
    db.close().await;
}

#[test]
fn failed_truncation_during_a_seal_makes_the_bucket_read_only() {
    run(1, |host| async move {
        let target = Target::Path(segment(1));
        let fault = Fault::On { op: DiskOp::SetLen, target, after: 0, fault: OpFault::Eio };
        check_stop_on_fault(&host, fault).await;
        assert!(host.mark_hits("segment.seal_sync_failed") > 0);
    });
}

#[test]
fn sealing_is_not_retried_after_a_failed_truncation() {
    run(5, |host| async move {
        let target = Target::Path(segment(1));
        let fault = Fault::On { op: DiskOp::SetLen, target, after: 0, fault: OpFault::Eio };
        host.inject(fault);
        let (io, db) = boot_and_open(&host, options()).await;
        let mut number = 0;
        while append(&db, number).await.is_ok() {
            number += 1;
            assert!(number < 1_000, "the fault never strikes");
        }
        // The fault occurs only once, so a retried seal would succeed. It must not be retried, because the file's state
        // is unknown after a failed truncation.
        io.sleep(Duration::from_secs(60)).await;
        let tried = host.mark_hits("segment.seal_sync_failed");
        assert_eq!((tried, host.mark_hits("segment.sealed")), (1, 0));
        db.close().await;
        assert_eq!(host.mark_hits("segment.sealed"), 0);
    });
}

#[test]
fn failed_preallocation_sync_makes_the_bucket_read_only() {
    run(2, |host| async move {
        let target = Target::Path(segment(2));
        let fault = Fault::On { op: DiskOp::Sync, target, after: 0, fault: OpFault::Eio };
        check_stop_on_fault(&host, fault).await;
        assert!(host.mark_hits("space.sync_failed") > 0);
    });
}

#[test]
fn shutdown_does_not_hang_if_sealing_fails_while_the_writer_is_waiting_for_the_seal() {
    run(3, |host| async move {
        // Sealing first fails for lack of file handles, which stalls the log, and then fails permanently.
        let index = Target::Suffix(".idx.tmp".to_owned());
        for after in [0, 1, 2] {
            let fault = OpFault::Errno(24);
            host.inject(Fault::On { op: DiskOp::Open, target: index.clone(), after, fault });
        }
        let target = Target::Path(segment(1));
        host.inject(Fault::On { op: DiskOp::SetLen, target, after: 2, fault: OpFault::Eio });
        let db = open(&host).await;
        let mut number = 0;
        while append(&db, number).await.is_ok() {
            number += 1;
            assert!(number < 1_000, "the fault never strikes");
        }
        assert!(host.mark_hits("segment.roll_waits_for_seal") > 0);
        let begun = host.sim_time();
        db.close().await;
        assert!(host.sim_time() - begun < Duration::from_secs(1));
    });
}

/// Opens a database with two buckets, and returns it with a partition key for each bucket.
async fn open_two(io: &Io, segment_size_bytes: u64) -> (Engine, [Uuid; 2]) {
    let two = DatabaseOptions {
        partition_count: 2,
        bucket_count: 2,
        segment_size_bytes,
        ..small_options()
    };
    let db = Engine::open_with(io.clone(), Path::new(DIR), two).await.unwrap();
    let keys = [0, 1 << 46].map(Uuid::from_u128);
    assert_eq!(keys.map(|key| db.partition_of_key(key).get()), [0, 1]);
    (db, keys)
}

/// Asserts that several consecutive batches of appends to `key` are acknowledged promptly.
async fn assert_appends(io: &Io, db: &Engine, key: Uuid) {
    for batch in 0..4u64 {
        let number = |nth: u64| 5_000 + 10 * batch + nth;
        let append = |nth| db.begin_append(one_event(key, number(nth), 100));
        let appends = futures_util::future::try_join_all((0..8).map(append));
        let answer = io.timeout(Duration::from_millis(500), appends).await;
        assert_matches!(answer, Some(Ok(_)), "batch {batch}: {answer:?}");
    }
}

#[test]
fn bucket_waiting_for_a_seal_does_not_block_other_buckets() {
    run(4, |host| async move {
        // The first bucket temporarily cannot seal, for lack of file handles.
        let index = Target::Path(segment(1).with_extension("idx.tmp"));
        for after in 0..2 {
            let (target, fault) = (index.clone(), OpFault::Errno(24));
            host.inject(Fault::On { op: DiskOp::Open, target, after, fault });
        }
        let io = host.boot();
        let (db, keys) = open_two(&io, SEGMENT_SIZE_BYTES).await;
        let mut number = 0;
        while host.mark_hits("segment.roll_waits_for_seal") == 0 {
            assert!(number < 1_000, "the log never waits");
            number += 1;
            drop(db.begin_append(one_event(keys[0], number, 1000)));
            io.sleep(Duration::from_millis(1)).await;
        }
        assert_appends(&io, &db, keys[1]).await;
        let last = db.append_events(one_event(keys[0], 6_000, 1000));
        let begun = host.sim_time();
        assert!(last.await.is_ok());
        assert!(host.sim_time() - begun > Duration::from_millis(500), "it did wait");
        db.close().await;
    });
}

#[test]
fn bucket_waiting_for_space_does_not_block_other_buckets() {
    run(5, |host| async move {
        let io = host.boot();
        let (db, keys) = open_two(&io, SEGMENT_SIZE_BYTES).await;
        // Background preallocation of the next segment gets no file handle, so the writer allocates the space itself
        // and stalls.
        let stall = OpFault::Stall(Duration::from_secs(3));
        for (op, fault) in [(DiskOp::Open, OpFault::Errno(24)), (DiskOp::Allocate, stall)] {
            let target = Target::Path(segment(2));
            host.inject(Fault::On { op, target, after: 0, fault });
        }
        let mut number = 0;
        while host.mark_hits("append.space_not_ready") == 0 {
            assert!(number < 1_000, "space is always ready");
            number += 1;
            drop(db.begin_append(one_event(keys[0], number, 1000)));
            io.sleep(Duration::from_millis(1)).await;
        }
        let last = db.append_events(one_event(keys[0], 6_000, 1000));
        let begun = host.sim_time();
        assert_appends(&io, &db, keys[1]).await;
        assert!(last.await.is_ok());
        assert!(host.sim_time() - begun > Duration::from_secs(2), "it did wait");
        db.close().await;
    });
}

#[test]
fn bucket_that_outruns_preallocation_does_not_block_other_buckets() {
    run(6, |host| async move {
        let io = host.boot();
        let (db, keys) = open_two(&io, 256 << 20).await;
        // Stall the next background preallocation step in the active segment.
        let fault = OpFault::Stall(Duration::from_secs(3));
        let target = Target::Path(segment(1));
        host.inject(Fault::On { op: DiskOp::Allocate, target, after: 0, fault });
        for number in 1..=24 {
            drop(db.begin_append(one_event(keys[0], number, 1 << 20)));
            io.sleep(Duration::from_millis(10)).await;
        }
        let last = db.append_events(one_event(keys[0], 6_000, 1000));
        let begun = host.sim_time();
        assert_appends(&io, &db, keys[1]).await;
        assert!(last.await.is_ok());
        assert!(host.sim_time() - begun > Duration::from_secs(1), "it did wait");
        db.close().await;
    });
}

#[test]
fn append_times_out_if_its_index_read_hangs() {
    let config = SimConfig { cache_miss_permille: 1000, ..SimConfig::default() };
    run_with(7, config, |host| async move {
        let db = open(&host).await;
        let mut number = 0;
        while host.mark_hits("segment.sealed") < 3 {
            append(&db, number).await.unwrap();
            number += 1;
        }
        db.close().await;
        drop(db);
        let (io, db) = boot_and_open(&host, options()).await;
        io.sleep(Duration::from_secs(1)).await; // filters are read now, and nothing else is in memory
        let (target, fault) = (Target::Suffix(".idx".into()), OpFault::Stall(HANGS));
        host.inject(Fault::On { op: DiskOp::Read, target, after: 0, fault });
        let begun = host.sim_time();
        let answer = append(&db, 0).await; // the duplicate check must read the first segment
        assert_matches!(answer, Err(AppendError::Busy { .. }));
        let waited = host.sim_time() - begun;
        assert!(waited < options().append_timeout * 2, "answered after {waited:?}");
    });
}

#[test]
fn startup_fails_if_a_rebuilt_index_is_unreadable() {
    let config = SimConfig { cache_miss_permille: 1000, ..SimConfig::default() };
    run_with(8, config, |host| async move {
        let db = open(&host).await;
        let mut stored = 0;
        while host.mark_hits("segment.sealed") < 4 {
            append(&db, stored).await.unwrap();
            stored += 1;
        }
        db.close().await;
        let index = Target::Path(segment(2).with_extension("idx"));
        for after in 0..3 {
            let (op, target, fault) = (DiskOp::Read, index.clone(), OpFault::Eio);
            host.inject(Fault::On { op, target, after, fault });
        }
        let refused = Engine::open_with(host.boot(), Path::new(DIR), options()).await;
        // Startup must fail. If it kept segment 2 indexed in memory instead, lookups would treat it as newer than the
        // sealed segment 3.
        let refused = refused.err().unwrap();
        assert_matches!(refused, OpenError::Index { segment: 2, .. });
        assert_eq!(host.mark_hits("recovery.index_rebuilt"), 1);
        let db = open(&host).await;
        assert_eq!(count(&db).await, stored);
        db.close().await;
    });
}

#[test]
fn index_file_is_written_again_after_a_lost_write() {
    let config = SimConfig { cache_miss_permille: 1000, ..SimConfig::default() };
    run_with(8, config, |host| async move {
        let target = Target::Path(segment(1).with_extension("idx.tmp"));
        let lost = Fault::On { op: DiskOp::Write, target, after: 0, fault: OpFault::Phantom };
        host.inject(lost.clone());
        let db = open(&host).await;
        let mut stored = 0;
        while host.mark_hits("segment.sealed") < 4 {
            append(&db, stored).await.unwrap();
            stored += 1;
        }
        db.close().await;

        host.remove_file(segment(1).with_extension("idx"));
        host.inject(lost);
        let db = open(&host).await;
        assert_eq!(host.mark_hits("recovery.index_rebuilt"), 2);
        assert_eq!(count(&db).await, stored);
        db.close().await;
    });
}

#[test]
fn writer_waits_while_file_handles_are_exhausted() {
    run(9, |host| async move {
        let db = open(&host).await;
        for after in 0..20 {
            let (op, target, fault) = (DiskOp::Open, Target::Path(segment(2)), OpFault::Errno(24));
            host.inject(Fault::On { op, target, after, fault });
        }
        for number in 0..100 {
            append(&db, number).await.unwrap();
        }
        assert!(host.mark_hits("append.waits_for_handle") > 0);
        assert_eq!(count(&db).await, 100);
        // The writer also waits if a directory sync fails for lack of file handles.
        for after in 0..5 {
            let (op, target, fault) = (DiskOp::SyncDir, Target::Any, OpFault::Errno(24));
            host.inject(Fault::On { op, target, after, fault });
        }
        for number in 100..300 {
            append(&db, number).await.unwrap();
        }
        db.close().await;
        let db = open(&host).await;
        assert_eq!(count(&db).await, 300);
        db.close().await;
    });
}
