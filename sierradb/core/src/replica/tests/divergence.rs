//! Tests for log entry fingerprints, and for moving a diverged replica's files into a subdirectory.

use super::*;

/// Opens a log with 20 entries in three segments, of which those up to index 18 are committed.
async fn filled(host: &SimHost) -> (Engine, ReplicaLog) {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
    store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
    log.commit(18);
    (database, log)
}

async fn all_fingerprints(log: &ReplicaLog) -> Vec<Fingerprint> {
    let mut all = Vec::new();
    for index in 2..30 {
        all.extend(log.fingerprints(index, 1).await);
    }
    all
}

#[test]
fn entry_fingerprints_are_unchanged_by_commit_and_restart() {
    simulated(async |host| {
        let (database, log) = filled(&host).await;
        let before = all_fingerprints(&log).await;
        assert_eq!(before.len(), 20);
        assert!(before.windows(2).all(|pair| pair[0].content != pair[1].content));
        log.commit(21);
        assert_eq!(all_fingerprints(&log).await, before);
        database.close().await;
        drop((database, log));
        let (_database, log) = open(&host.boot(), 1).await;
        assert_eq!(all_fingerprints(&log).await, before);
    });
}

#[test]
fn moving_a_diverged_replica_aside_is_atomic_under_power_loss() {
    let mut set_aside = 0;
    for operation in (1..60).step_by(3) {
        set_aside += sierradb_io::sim::run(operation, |host| async move {
            let (database, log) = filled(&host).await;
            drop(log);
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            host.until_crash(async { database.set_replica_aside(0).await.unwrap() }).await;
            host.clear_faults();
            host.power_loss();
            let none = Members { own: 0, voters: BTreeMap::new() };
            let opened = Engine::open_all_replicas(host.boot(), Path::new(DIR), options(), none);
            let (_database, logs) = opened.await.unwrap();
            let folder = if logs.is_empty() { "00000/diverged-1" } else { "00000" };
            for name in ["state", "0000000001.seg", "0000000002.seg", "0000000003.seg"] {
                let path = format!("{DIR}/buckets/{folder}/{name}");
                assert!(host.durable_image(&path).is_some(), "{path}, operation {operation}");
            }
            u32::from(logs.is_empty())
        });
    }
    assert!(set_aside > 0, "the power always failed before the first step");
}
