//! Tests appends whose check for duplicate event ids must read from disk.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{AppendError, DatabaseOptions};
use sierradb_io::sim::{Fault, Latency, OpFault, SimConfig, SimHost, Target, run_with};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use crate::support::transaction::events;
use crate::support::{boot_and_open, one_event, small_options};

const TIMEOUT: Duration = Duration::from_secs(8);
const KEY: Uuid = Uuid::from_u128(1);

fn options() -> DatabaseOptions {
    let options = DatabaseOptions { partition_count: 2, ..small_options() };
    DatabaseOptions { cache_capacity_bytes: 0, append_timeout: TIMEOUT, ..options }
}

/// Runs `body` on a database without a block cache, whose disk takes 2 ms per read. The partition of [`KEY`] contains
/// events with ids 1 to 610, and all segments but the last are sealed.
fn with_sealed_segments<F: Future<Output = ()> + Send + 'static>(
    body: impl FnOnce(SimHost, Io, Engine) -> F + Send + 'static,
) {
    let latency = Some(Latency { base_us: 2_000, per_mib_us: 0, tail_us: 0 });
    let slow = SimConfig { latency, cache_miss_permille: 1_000, ..SimConfig::default() };
    run_with(1, slow, |host| async move {
        let (io, db) = boot_and_open(&host, options()).await;
        for first in (1..611).step_by(10) {
            db.append_events(events(KEY, first..first + 10, 1_000)).await.unwrap();
        }
        io.sleep(Duration::from_secs(10)).await;
        body(host, io, db).await;
    });
}

#[test]
fn duplicate_id_checks_of_pipelined_appends_do_not_read_the_disk_one_by_one() {
    with_sealed_segments(|_, io, db| async move {
        let begun = io.clock().now();
        let appends = (1_000..1_320).step_by(10).map(|first| events(KEY, first..first + 10, 10));
        for append in appends.map(|append| db.begin_append(append)).collect::<Vec<_>>() {
            append.await.unwrap();
        }
        let taken = io.clock().now().since(begun);
        // Sequential lookups would take 2 ms for each of 320 ids in each of about ten segments.
        assert!(taken < Duration::from_millis(500), "{taken:?}");
        db.close().await;
    });
}

#[test]
fn hanging_read_blocks_only_its_partition_and_only_until_the_append_timeout() {
    with_sealed_segments(|host, io, db| async move {
        let target = Target::Suffix("0000000001.seg".into());
        let fault = OpFault::Stall(TIMEOUT * 10);
        host.inject(Fault::On { op: DiskOp::Read, target, after: 0, fault });
        let begun = io.clock().now();
        let hangs = db.begin_append(one_event(KEY, 1, 1_000)); // reuses the first event id
        io.sleep(TIMEOUT / 2).await;
        let behind = db.begin_append(one_event(KEY, 2_000, 10));
        let mut keys = (1..0xffff).map(|hash| Uuid::from_u128(hash * (u128::MAX / 0xffff)));
        let beside = |key: &Uuid| db.partition_of_key(*key) != db.partition_of_key(KEY);
        let beside = keys.find(beside).unwrap();
        db.append_events(one_event(beside, 3_000, 10)).await.unwrap();
        assert!(io.clock().now().since(begun) < TIMEOUT, "it waited for the hanging read");
        assert_matches!(hangs.await, Err(AppendError::Busy { .. }));
        behind.await.unwrap();
        assert!(io.clock().now().since(begun) < TIMEOUT + TIMEOUT / 4);
        drop(db);
    });
}

#[test]
fn retried_transaction_is_detected_by_looking_up_only_its_first_event_id() {
    with_sealed_segments(|_, _, db| async move {
        let misses = || db.stats().cache.misses;
        let before = misses();
        let refused = db.append_events(one_event(KEY, 1, 1_000)).await;
        assert_matches!(refused, Err(AppendError::Duplicate { .. }), "nine others belong to it");
        let (one, before) = (misses() - before, misses());
        let again = db.append_events(events(KEY, 1..11, 1_000)).await.unwrap();
        assert!(again.duplicate);
        assert_eq!(misses() - before, one, "reads for ten ids as for one: its frame may be large");
        db.close().await;
    });
}

#[test]
fn concurrent_reads_of_the_newest_frame_fetch_it_from_disk_only_once() {
    with_sealed_segments(|host, _, db| async move {
        db.append_events(events(KEY, 1_000..1_100, 1)).await.unwrap();
        db.close().await;
        let db = Engine::open_with(host.boot(), Path::new("/data"), options()).await.unwrap();
        // Fetching the frame once takes two disk reads. Stall the third read, so that a second fetch would fail the
        // test.
        let (target, fault) = (Target::Suffix(".seg".into()), OpFault::Stall(TIMEOUT));
        host.inject(Fault::On { op: DiskOp::Read, target, after: 2, fault });
        let begun = host.sim_time();
        let reads = (1_000..1_100).map(|id| db.read_event(Uuid::from_u128(id)));
        let found = futures_util::future::try_join_all(reads).await.unwrap();
        assert!(found.iter().all(Option::is_some));
        assert!(host.sim_time() - begun < TIMEOUT);
    });
}
