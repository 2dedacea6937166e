//! Tests for recovering the membership at startup, and for adding and removing replicas in a running store.

use super::*;

fn with_learner(index: u64) -> Membership {
    Membership { index, number: 1, learners: vec![1 << 32 | 4], ..Membership::first(vec![1, 2, 3]) }
}

async fn open_found(io: &Io) -> (Engine, Vec<ReplicaLog>) {
    let none = Members { own: 1, voters: BTreeMap::new() };
    Engine::open_all_replicas(io.clone(), Path::new(DIR), options(), none).await.unwrap()
}

/// Cuts the power, restarts, and returns the recovered membership.
async fn members_after_crash(host: &SimHost) -> Membership {
    host.power_loss();
    let (_, logs) = open_found(&host.boot()).await;
    logs[0].members_at_start().clone()
}

#[test]
fn startup_applies_a_membership_change_only_if_known_to_be_committed() {
    simulated(async |host| {
        let (database, log) = open(&host.boot(), 1).await;
        let entries = vec![ReplicaEntry::change(2, &with_learner(2), b"table")];
        store(&log, Order { ticket: 1, vote: Some((2, 0)), entries, ..Order::default() }).await;
        drop((database, log));
        assert_eq!(members_after_crash(&host).await, Membership::first(vec![1, 2, 3]));

        host.kill();
        let (database, logs) = open_found(&host.boot()).await;
        let open = logs[0].take_start().unwrap().open;
        assert_eq!(open[0].members(), Some((with_learner(2), b"table".to_vec())));
        let next = Membership { number: 2, ..with_learner(3) };
        let entries = vec![ReplicaEntry::change(2, &next, &[])];
        store(&logs[0], Order { ticket: 1, entries, ..Order::default() }).await;
        drop((database, logs));
        assert_eq!(members_after_crash(&host).await, with_learner(2), "the next one proves it");
    });
}

#[test]
fn truncated_membership_change_is_not_applied_at_startup() {
    simulated(async |host| {
        let (database, log) = open(&host.boot(), 1).await;
        let entries = vec![ReplicaEntry::change(2, &with_learner(2), &[])];
        store(&log, Order { ticket: 1, vote: Some((2, 0)), entries, ..Order::default() }).await;
        let (entries, vote) = (vec![ReplicaEntry::no_op(2, 3)], Some((3, 0)));
        store(&log, Order { ticket: 2, vote, cut_from: Some(2), entries, ..Order::default() })
            .await;
        log.commit(2);
        database.close().await;
        assert_eq!(members_after_crash(&host).await, Membership::first(vec![1, 2, 3]));
    });
}

/// Opens a database whose replica has three committed events.
async fn with_events(io: &Io) -> Engine {
    let (database, log) = open(io, 1).await;
    log.lead(2);
    let entries = planned(io, &database, &log, &[1, 2, 3]);
    store(&log, Order { ticket: 1, vote: Some((2, 1)), entries, ..Order::default() }).await;
    log.commit(4);
    log.follow();
    database
}

#[test]
fn adding_a_replica_on_a_full_disk_fails_without_creating_a_partial_replica() {
    simulated(async |host| {
        let database = with_events(&host.boot()).await;
        database.remove_replica(0).await.unwrap();
        host.inject(sierradb_io::sim::Fault::Fill { free_bytes: 0 });
        database.add_replica(0, 1 << 32 | 4, with_learner(9)).await.unwrap_err();
        host.inject(sierradb_io::sim::Fault::Free);
        host.kill();
        assert!(open_found(&host.boot()).await.1.is_empty());
    });
}

#[test]
fn add_replica_reuses_the_existing_log_unless_the_replica_was_removed() {
    simulated(async |host| {
        let (partition, id) = (PartitionId::new(0), 1 << 32 | 4);
        let database = with_events(&host.boot()).await;
        let start =
            database.add_replica(0, id, with_learner(9)).await.unwrap().take_start().unwrap();
        assert_eq!((start.replica, start.vote, start.last), (id, 0, (4, 2)));
        assert_eq!(database.partition_sequence(partition), Ok(Some(2)));

        database.remove_replica(0).await.unwrap();
        assert!(database.partition_sequence(partition).is_err());
        assert!(host.files().iter().all(|(path, _)| !path.starts_with("/data/buckets")));
        let log = database.add_replica(0, id + (1 << 32), with_learner(9)).await.unwrap();
        let start = log.take_start().map(|it| (it.last, it.standing));
        assert_eq!(start, Some(((1, 1), Standing::Sound)));
        assert!(!database.is_caught_up(partition), "followers know that there is more");
        assert_eq!(members_after_crash(&host).await, with_learner(9));
    });
}

#[test]
fn adding_a_replica_over_an_existing_log_is_atomic_under_a_crash() {
    let id = 1 << 32 | 4;
    for kind in [CrashKind::Kill, CrashKind::Power] {
        let mut found = std::collections::BTreeSet::new();
        for operation in 1..60 {
            found.insert(sierradb_io::sim::run(operation, |host| async move {
                let database = with_events(&host.boot()).await;
                host.crash_at(CrashPoint::Completion(operation), kind);
                host.until_crash(database.add_replica(0, id, with_learner(9))).await;
                host.clear_faults();
                host.kill();
                drop(database);
                let (_database, logs) = open_found(&host.boot()).await;
                let start = logs[0].take_start().unwrap();
                let expected = ((4, 2), &Standing::Sound);
                assert_eq!((start.last, &start.standing), expected, "{kind:?} at {operation}");
                start.replica
            }));
        }
        assert_eq!(Vec::from_iter(found), [1, id]);
    }
}

#[test]
fn removing_a_replica_is_atomic_under_power_loss() {
    let mut found = std::collections::BTreeSet::new();
    for operation in 1..30 {
        found.insert(sierradb_io::sim::run(operation, |host| async move {
            let database = with_events(&host.boot()).await;
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            host.until_crash(database.remove_replica(0)).await;
            host.clear_faults();
            host.power_loss();
            drop(database);
            let (_, logs) = open_found(&host.boot()).await;
            let start = logs.first().and_then(ReplicaLog::take_start);
            let is_whole = |it: &LogStart| (it.last, &it.standing) == ((4, 2), &Standing::Sound);
            assert!(start.as_ref().is_none_or(is_whole), "operation {operation}: {start:?}");
            start.is_some()
        }));
    }
    assert_eq!(found.len(), 2, "crashes came before it and in it");
}

/// Rescanning the segment for each fetch would make catching up from a freshly restarted leader very slow.
#[test]
fn consecutive_fetches_do_not_rescan_an_unsealed_segment() {
    simulated(async |host| {
        let (database, log) = open(&host.boot(), 1).await;
        let entries = (2..702).map(|index| ReplicaEntry::no_op(index, 2)).collect();
        store(&log, Order { ticket: 1, vote: Some((2, 0)), entries, ..Order::default() }).await;
        log.commit(701);
        database.close().await;
        host.kill();
        let (_database, log) = open(&host.boot(), 1).await;
        let piece_bytes = 100 * ReplicaEntry::no_op(2, 2).stored_len();
        for first in [2, 102] {
            assert_eq!(log.fetch(first, 702, piece_bytes).await.map(|it| it.len()), Ok(100));
        }
        // Corrupt the first entry, so that a fetch fails if it rescans from the start.
        assert!(host.flip_bit(format!("{DIR}/buckets/00000/0000000001.seg"), 4_096 + 40, 1));
        assert_eq!(log.fetch(202, 702, piece_bytes).await.map(|it| it.len()), Ok(100));
    });
}

#[test]
fn entries_can_be_fetched_after_replacing_segments_that_were_uncommitted_at_startup() {
    let entries = sierradb_io::sim::run(1, async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        planned(&io, &database, &log, &Vec::from_iter(1..=10))
    });
    simulated(async |host| {
        let (_database, log) = open(&host.boot(), 2).await;
        // These entries are smaller, so their second segment begins at a higher index.
        let old = (2..2_000).map(|index| ReplicaEntry::no_op(index, 1)).collect();
        store(&log, Order { ticket: 1, entries: old, ..Order::default() }).await;
        host.kill();
        let (_database, log) = open(&host.boot(), 2).await;
        let order =
            Order { ticket: 1, cut_from: Some(2), entries: entries.clone(), ..Order::default() };
        store(&log, order).await;
        log.commit(11);
        for entry in entries {
            let fetched = log.fetch(entry.index, entry.index + 1, u64::MAX).await;
            assert_eq!(fetched.map(|it| it.len()), Ok(1), "entry {}", entry.index);
        }
    });
}
