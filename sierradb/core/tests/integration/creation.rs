//! Tests for a database creation that is refused or interrupted.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::assert_matches;
use std::path::Path;

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, OpenError, ReadRange};
use sierradb_io::Io;
use sierradb_io::sim::{CrashKind, CrashPoint, SimConfig, SimHost, SurvivalRate, run, run_with};
use uuid::Uuid;

use crate::support::{one_event, small_options};

const DIR: &str = "/srv/events/data";

/// An upper bound on the disk operations needed to create a database.
const MOST_OPERATIONS: u64 = 60;

async fn open(io: Io) -> Engine {
    Engine::open_with(io, Path::new(DIR), small_options()).await.unwrap()
}

async fn append(db: &Engine) {
    let key = Uuid::from_u128(1);
    db.append_events(one_event(key, 2, 10)).await.unwrap();
}

async fn killed_at(host: &SimHost, operation: u64) {
    let io = host.boot();
    host.crash_at(CrashPoint::Completion(operation), CrashKind::Kill);
    host.until_crash(open(io)).await;
    host.kill();
}

#[test]
fn append_survives_power_loss_after_database_creation_was_interrupted() {
    for operation in 1..MOST_OPERATIONS {
        let config = SimConfig { survival: SurvivalRate::Permille(0), ..SimConfig::default() };
        run_with(operation, config, |host| async move {
            killed_at(&host, operation).await;
            let db = open(host.boot()).await;
            append(&db).await;
            host.power_loss();
            let db = open(host.boot()).await;
            let partition = db.partition_of_key(Uuid::from_u128(1));
            let found = db.read_partition(partition, ReadRange::from(0, 10)).await.unwrap();
            assert_eq!(found.events.len(), 1, "killed at operation {operation}");
            db.close().await;
        });
    }
}

#[test]
fn state_file_survives_power_loss_after_a_kill_left_it_unsynced() {
    let before_sync = CrashPoint::Unsynced("state", 1);
    for seed in 0..64 {
        let config = SimConfig { survival: SurvivalRate::Permille(500), ..SimConfig::default() };
        run_with(seed, config, |host| async move {
            // The kill hits either the first save of the file, or the save at a shutdown.
            if seed % 2 == 1 {
                open(host.boot()).await.close().await;
                host.kill();
            }
            let io = host.boot();
            host.crash_at(before_sync, CrashKind::Kill);
            host.until_crash(async { open(io).await.close().await }).await;
            assert!(!host.is_up());

            let db = open(host.boot()).await;
            host.crash_at(before_sync, CrashKind::Power);
            host.until_crash(db.close()).await;
            assert!(!host.is_up());

            open(host.boot()).await.close().await;
            assert_eq!(host.mark_hits("recovery.both_slots_bad"), 0, "seed {seed}");
        });
    }
}

#[test]
fn invalid_options_are_rejected_before_any_file_is_created() {
    run(1, |host| async move {
        let options =
            DatabaseOptions { partition_count: 3, bucket_count: 2, ..DatabaseOptions::default() };
        let refused = Engine::open_with(host.boot(), Path::new(DIR), options).await;
        assert_matches!(refused, Err(OpenError::Options { .. }));
        assert!(host.files().is_empty());
    });
}
