//! Tests recovering a single server from a cluster that has lost its majority, with power losses during the recovery.

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::backup::Fork;
use sierradb::internal::Engine;
use sierradb::internal::replica::{Members, Membership};
use sierradb::{DatabaseOptions, PartitionId, ReadRange, Transaction};
use sierradb_cluster::{BootstrapMode, IntegrityReport, Node, NodeOptions, QuorumRecovery};
use sierradb_io::Io;
use sierradb_io::sim::{CrashKind, CrashPoint, SimHost, search_size};
use sim::lane::replica::{NodeEnv, ReplicaSpec, run};
use sim::nemesis::act::{Act, PartitionKind, ScheduledAct};
use uuid::Uuid;

use crate::fixtures::{new_event, small, spec};

const BUCKETS: u16 = 2;

/// Event ids by partition and sequence.
type Events = BTreeMap<(u16, u64), Uuid>;

/// The files of a machine.
type Files = Vec<(PathBuf, Vec<u8>)>;

fn options() -> DatabaseOptions {
    DatabaseOptions { segment_size_bytes: 64 << 10, ..small(BUCKETS) }
}

fn event(event_id: Uuid, partition: u16) -> Transaction {
    let event = new_event(event_id, &event_id.to_string(), 2_000);
    Transaction::new(event_id, PartitionId::new(partition), [event]).expect("a valid transaction")
}

async fn append(env: NodeEnv, answered: &RefCell<Events>) {
    let beginning = BootstrapMode::Together { nodes: 5, factor: 5, cluster: 1 };
    let options = NodeOptions::new("/data".into(), options(), beginning);
    let node = Node::start(env.io.clone(), env.link.clone(), options).await.expect("it starts");
    for number in 0..=u16::MAX {
        let event_id = Uuid::from_u64_pair(node.id().0.into(), number.into());
        if let Ok(result) = node.append_events(event(event_id, number % BUCKETS)).await {
            let place = (result.partition_id.get(), result.first_partition_sequence);
            answered.borrow_mut().insert(place, event_id);
        }
        env.io.sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a five-node cluster whose first node is partitioned for the second half of the simulation. Returns the
/// acknowledged events and the files of the first three nodes.
fn cluster(seed: u64) -> (Events, Vec<Files>) {
    let part = |peer| ScheduledAct {
        at_ms: 4_000,
        act: Act::Part { node: 0, peer, how: PartitionKind::Both, for_ms: 9_000 },
    };
    let nemesis = (1..5).map(part).collect();
    let spec = ReplicaSpec { nodes: 5, faults_ms: 8_000, quiet_ms: 0, nemesis, ..spec(seed) };
    let (answered, mut disks) = (RefCell::default(), Vec::new());
    let files = |machine: &SimHost| -> Files {
        let image = |(path, _): (PathBuf, u64)| machine.durable_image(&path).map(|it| (path, it));
        machine.files().into_iter().filter_map(image).collect()
    };
    let outcome = run(
        &spec,
        &(),
        |env| append(env, &answered),
        |machines| {
            disks.extend(machines.iter().take(3).map(files));
            Ok(())
        },
    );
    assert_eq!(outcome.result, Ok(()));
    (answered.into_inner(), disks)
}

/// Copies the nodes' data directories onto `host`, as `/0`, `/1` and so on.
fn put_directories(host: &SimHost, disks: &[Files]) {
    for (number, files) in disks.iter().enumerate() {
        let moved = |path: &Path| path.to_string_lossy().replace("/data", &format!("/{number}"));
        files.iter().for_each(|(path, bytes)| host.put_file(moved(path), bytes));
    }
}

async fn recover(io: Io) {
    let others = ["/1", "/2"].map(PathBuf::from);
    let recovery = QuorumRecovery::open(&io, Path::new("/0"), &others).await.expect("they open");
    let recovery = recovery.repair_logs().await.expect("the disk works");
    let integrity = recovery.verify(&mut |_| {}).await.expect("it is read");
    assert_eq!(integrity, IntegrityReport::default());
    recovery.run(&integrity, &mut |_| {}).await.expect("it is recovered");
}

async fn read_all(database: &Engine) -> Events {
    let mut events = Events::new();
    for partition in 0..BUCKETS {
        let all = ReadRange::from(0, 1_000_000);
        let batch =
            database.read_partition(PartitionId::new(partition), all).await.expect("it reads");
        events.extend(
            batch.events.iter().map(|it| ((partition, it.partition_sequence), it.event_id)),
        );
    }
    events
}

#[test]
fn recovery_from_a_majority_keeps_all_acknowledged_events_despite_crashes() {
    let mut interrupted = 0;
    for seed in 0..search_size(1, 3) {
        let (answered, disks) = cluster(seed);
        assert!(answered.len() > 50, "seed {seed}: {} events", answered.len());
        let (answered, disks) = (&answered, &disks);
        let uninterrupted = &sierradb_io::sim::run(seed, |host| async move {
            put_directories(&host, disks);
            let io = host.boot();
            recover(io.clone()).await;
            Fork::load(&io, Path::new("/0")).await.expect("it has a history")
        });
        for operation in (seed * 11..600).step_by(37) {
            interrupted += sierradb_io::sim::run(operation, |host| async move {
                put_directories(&host, disks);
                let io = host.boot();
                host.crash_at(CrashPoint::Completion(operation + 1), CrashKind::Power);
                host.until_crash(recover(io)).await;
                host.clear_faults();
                host.power_loss();
                let (io, dir) = (host.boot(), Path::new("/0"));
                let known = Node::stored_membership(&io, dir).await;
                if !matches!(known, Ok(None)) {
                    recover(io.clone()).await;
                }
                assert_matches!(
                    Node::stored_membership(&io, dir).await,
                    Ok(None),
                    "it has left its cluster"
                );
                let fork = Fork::load(&io, dir).await.expect("it has a history");
                assert_eq!(&fork, uninterrupted, "seed {seed}, operation {operation}");
                let database = Engine::open_with(io, dir, options()).await.expect("it is alone");
                assert_ne!(database.identity(), fork.parent);
                let events = read_all(&database).await;
                let lost = answered.iter().find(|(place, id)| events.get(place) != Some(id));
                assert_eq!(lost, None, "seed {seed}, operation {operation}");
                database
                    .append_events(event(Uuid::from_u64_pair(9, 0), 0))
                    .await
                    .expect("it takes more");
                u32::from(known.is_err())
            });
        }
    }
    assert!(interrupted > 0, "no crash came while it was at work, when no server may start");
}

#[test]
fn recovery_combines_logs_that_are_corrupt_in_different_entries() {
    let (answered, disks) = &cluster(0);
    // The corrupt frame of each directory. `/0` is far behind, and in the second case has the only copy of a frame.
    for (frames, has_copy) in [([3, 5, 7], true), ([7, 3, 3], true), ([3, 3, 3], false)] {
        sierradb_io::sim::run(0, |host| async move {
            put_directories(&host, disks);
            for (number, frame) in frames.into_iter().enumerate() {
                let path = PathBuf::from(format!("/{number}/buckets/00000/0000000001.seg"));
                let bytes = host.current_image(&path).unwrap();
                let mut starts =
                    bytes.chunks(8).zip((0..).step_by(8)).filter(|it| it.0.starts_with(b"SFR1"));
                let start: u64 = starts.nth(frame).unwrap().1;
                (0..8).for_each(|bit| assert!(host.flip_bit(&path, start + 40, bit)));
                // Without these files, opening reads the frames and stops at the corruption.
                host.remove_file(path.with_extension("idx"));
                host.remove_file(path.with_extension("ckp"));
            }
            let (io, dir) = (host.boot(), Path::new("/0"));
            let recovery =
                QuorumRecovery::open(&io, dir, &["/1".into(), "/2".into()]).await.unwrap();
            assert!(recovery.plan()[0].reached.is_some(), "no log is complete by itself");
            let recovery = recovery.repair_logs().await.unwrap();
            assert_eq!(recovery.plan()[0].reached.is_none(), has_copy, "{frames:?}");
            recovery.close().await;
            if has_copy {
                recover(io.clone()).await;
                let events = read_all(&Engine::open_with(io, dir, options()).await.unwrap()).await;
                assert_eq!(answered.iter().find(|(place, id)| events.get(place) != Some(id)), None);
            }
        });
    }
}

#[test]
fn recovery_reports_a_partly_copied_replica_as_incomplete() {
    let (_, disks) = cluster(0);
    sierradb_io::sim::run(0, |host| async move {
        disks.iter().take(1).flatten().for_each(|(path, bytes)| host.put_file(path, bytes));
        let (io, dir) = (host.boot(), Path::new("/data"));
        let none = Members { own: 1, voters: BTreeMap::new() };
        let (database, _) =
            Engine::open_all_replicas(io.clone(), dir, options(), none).await.unwrap();
        database.remove_replica(1).await.unwrap();
        let (id, voters) = (3 << 32 | 1, vec![2, 3, 4]);
        let invited =
            Membership { index: 900, number: 3, learners: vec![id], ..Membership::first(voters) };
        database.add_replica(1, id, invited).await.unwrap();
        database.close().await;
        let salvage = QuorumRecovery::open(&io, dir, &[]).await.unwrap().plan();
        let told: Vec<_> = salvage.iter().map(|it| (it.reached, it.is_non_voter)).collect();
        assert_eq!(told, [(None, false), (Some(900), true)]);
    });
}

#[test]
fn a_bucket_accepts_appends_after_a_shorter_copy_has_replaced_its_corrupt_log() {
    let (_, disks) = cluster(0);
    sierradb_io::sim::run(0, |host| async move {
        put_directories(&host, &disks);
        let (io, dir) = (host.boot(), Path::new("/1"));
        // A clean shutdown records how far the log went.
        QuorumRecovery::open(&io, dir, &[]).await.unwrap().close().await;
        host.put_file("/1/buckets/00000/0000000001.seg", &[7; 8_192]);
        let recovery = QuorumRecovery::open(&io, dir, &["/0".into()]).await.unwrap();
        let salvage = recovery.plan().remove(0);
        assert_eq!((salvage.source, salvage.reached.is_some()), (Some("/0".into()), true));
        let integrity = recovery.verify(&mut |_| {}).await.unwrap();
        recovery.run(&integrity, &mut |_| {}).await.unwrap();
        let database = Engine::open_with(io, dir, options()).await.unwrap();
        database.append_events(event(Uuid::from_u64_pair(9, 0), 0)).await.unwrap();
    });
}

#[test]
fn a_truncated_log_that_no_copy_replaces_still_refuses_appends() {
    // This returns false, without a check, if the last segment of the run has no committed entry to lose.
    let check = |seed| {
        let (_, disks) = cluster(seed);
        sierradb_io::sim::run(0, |host| async move {
            put_directories(&host, &disks);
            let (io, dir) = (host.boot(), Path::new("/1"));
            let intact = QuorumRecovery::open(&io, dir, &[]).await.unwrap();
            let committed = intact.plan()[0].committed;
            intact.close().await;
            let is_segment = |path: &PathBuf| {
                path.starts_with("/1/buckets/00000")
                    && path.extension().is_some_and(|it| it == "seg")
            };
            let segments = host.files().into_iter().map(|it| it.0).filter(is_segment);
            let images = segments.map(|path| (path.clone(), host.durable_image(path).unwrap()));
            let (last, mut bytes) =
                images.filter(|it| it.1.iter().any(|byte| *byte != 0)).max().unwrap();
            // With only a header and no checkpoint, nothing but the commit index reveals the loss.
            bytes[4_096..].fill(0);
            host.put_file(&last, &bytes);
            host.put_file(last.with_extension("ckp"), &[]);
            let recovery = QuorumRecovery::open(&io, dir, &[]).await.unwrap();
            if recovery.plan()[0].last >= committed {
                recovery.close().await;
                return false;
            }
            assert!(recovery.plan()[0].ends_in_corruption);
            let integrity = recovery.verify(&mut |_| {}).await.unwrap();
            recovery.run(&integrity, &mut |_| {}).await.unwrap();
            let database = Engine::open_with(io, dir, options()).await.unwrap();
            database.append_events(event(Uuid::from_u64_pair(9, 0), 0)).await.unwrap_err();
            true
        })
    };
    assert!((0..8).any(check));
}
