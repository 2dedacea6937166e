//! Tests recovery after a failed sync, when data that is only in the page cache looks durable to the next process.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, OpenError, ReadRange};
use sierradb_io::sim::{
    Fault, OpFault, SimConfig, SimHost, SurvivalRate, Target, run_with, search_size,
};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use crate::support::transaction::events;
use crate::support::{DIR, no_reserve_options, one_event};

const KEY: Uuid = Uuid::from_u128(1);
const SEEDS: u64 = 24;

fn options() -> DatabaseOptions {
    DatabaseOptions { segment_size_bytes: 32 << 20, ..no_reserve_options() }
}

async fn try_open(io: Io) -> Result<Engine, OpenError> {
    Engine::open_with(io, Path::new(DIR), options()).await
}

async fn open(host: &SimHost) -> Engine {
    try_open(host.boot()).await.unwrap()
}

async fn count(db: &Engine) -> usize {
    let partition = db.partition_of_key(KEY);
    db.read_partition(partition, ReadRange::from(0, 10_000)).await.unwrap().events.len()
}

fn log() -> PathBuf {
    Path::new(DIR).join("buckets/00000/0000000001.seg")
}

fn fail_next_sync(host: &SimHost) {
    let target = Target::Suffix(".seg".to_owned());
    host.inject(Fault::On { op: DiskOp::Sync, target, after: 0, fault: OpFault::Eio });
}

/// Configures a machine that loses all unsynced data in a power failure.
fn config() -> SimConfig {
    SimConfig { survival: SurvivalRate::Permille(0), ..SimConfig::default() }
}

/// Stores five events, then four more in a transaction whose sync fails. Checks that the recovered state survives a
/// power failure. Returns whether recovery kept the four events, and whether it rewrote any frames.
async fn after_a_failed_sync(host: &SimHost) -> (bool, bool) {
    let io = host.boot();
    let db = try_open(io.clone()).await.unwrap();
    for id in 0..5 {
        db.append_events(one_event(KEY, 100 + id, 1_000)).await.unwrap();
    }
    io.sleep(Duration::from_secs(5)).await; // wait until preallocation has finished syncing
    fail_next_sync(host);
    assert!(db.append_events(events(KEY, 1..5, 800)).await.is_err());
    host.kill();
    let db = open(host).await;
    let is_shown = count(&db).await == 9;
    let again = db.append_events(events(KEY, 1..5, 800)).await.unwrap();
    assert_eq!(again.duplicate, is_shown);
    host.power_loss();
    let db = open(host).await;
    assert_eq!(count(&db).await, 9, "answered, and gone with the power");
    (is_shown, host.mark_hits("recovery.unproven_written") > 0)
}

#[test]
fn events_recovered_after_a_failed_sync_survive_a_power_failure() {
    let mut shown = 0;
    for seed in 0..SEEDS {
        let (is_shown, is_written) =
            run_with(seed, config(), |host| async move { after_a_failed_sync(&host).await });
        assert!(!is_shown || is_written, "seed {seed}");
        shown += u32::from(is_shown);
    }
    assert!(shown >= 4, "only {shown} starts read them from memory");
}

#[test]
fn recovery_does_not_rewrite_frames_known_to_be_synced() {
    run_with(1, config(), |host| async move {
        for id in 0..4 {
            let io = host.boot();
            let db = try_open(io.clone()).await.unwrap();
            db.append_events(one_event(KEY, id, 1_000)).await.unwrap();
            if id % 2 == 0 {
                db.close().await;
            } else {
                io.sleep(Duration::from_millis(100)).await; // the sync marker is written once no append waits
            }
            host.kill();
        }
        open(&host).await;
        assert_eq!(host.mark_hits("recovery.unproven_written"), 0);
    });
}

#[test]
fn torn_tail_does_not_reappear_after_a_failed_truncation() {
    for seed in 0..search_size(6, SEEDS) {
        run_with(seed, config(), |host| async move {
            let db = open(&host).await;
            db.append_events(one_event(KEY, 1, 1_000)).await.unwrap();
            db.close().await;
            host.kill();
            let end = host.current_image(log()).unwrap().iter().rposition(|byte| *byte != 0);
            let torn = u64::try_from(end.unwrap()).unwrap().next_multiple_of(4_096);
            assert!(host.overwrite(log(), torn, &[0xab; 60_000]));
            fail_next_sync(&host);
            assert!(try_open(host.boot()).await.is_err());
            host.kill();
            let db = open(&host).await;
            db.append_events(one_event(KEY, 2, 1_000)).await.unwrap();
            host.power_loss();
            let left = host.durable_image(log()).unwrap();
            assert_eq!(left.iter().filter(|byte| **byte == 0xab).count() / 100, 0, "seed {seed}");
            assert_eq!(count(&open(&host).await).await, 2);
        });
    }
}
