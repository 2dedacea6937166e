//! Restores with more buckets.

use std::assert_matches;

use bytes::Bytes;
use sierradb_io::sim::{CrashKind, CrashPoint};

use super::*;
use crate::base::id::uuid_v7_with_partition_hash_in;
use crate::base::limits::MAX_TRIM_BATCHES;
use crate::base::note::{self, NoteStream};
use crate::base::removal::{Removal, Targets};
use crate::internal::Feature;
use crate::repair::LOST_EVENT_NAME;
use crate::{EventRecord, ReadRange, VerifyOptions, verify};

const PARTITIONS: u16 = 8;

struct NoGroups;

impl GroupSplitter for NoGroups {
    fn add(&mut self, _: &[u8]) {
        panic!("these databases have no groups");
    }

    fn finish(&mut self, shape: SplitShape) -> Result<Vec<Vec<Vec<u8>>>, String> {
        Ok(vec![Vec::new(); shape.parts])
    }
}

async fn open(io: &Io, dir: &str, bucket_count: u16) -> Result<Engine, OpenError> {
    let options = DatabaseOptions { partition_count: PARTITIONS, bucket_count, ..options() };
    Engine::open_with(io.clone(), Path::new(dir), options).await
}

/// Creates a database of two buckets with `count` events in each partition.
async fn filled(io: &Io, count: u16) -> Engine {
    let database = open(io, "/data", 2).await.unwrap();
    for feature in [Feature::Redaction, Feature::Trim] {
        database.require_features(feature.into()).await.unwrap();
        database.record_feature(feature).await.unwrap();
    }
    for partition in 0..PARTITIONS {
        let key = uuid_v7_with_partition_hash_in(io, partition);
        for nth in 0..count {
            let event = NewEvent {
                event_id: Uuid::from_u128(nth.into()),
                stream_id: StreamId::new("orders").unwrap(),
                stream_version: ExpectedVersion::Any,
                event_name: "Placed".to_owned(),
                timestamp: 1,
                payload: vec![u8::from(nth % 2 == 0); 10_000], // zeros need a mask
                metadata: Vec::new(),
            };
            database.append_events(Transaction::new(key, key, [event]).unwrap()).await.unwrap();
        }
    }
    database.append_events(note::tick(io, 1)).await.unwrap();
    database
}

fn targets(partition: u16, sequences: std::ops::Range<u64>) -> Targets {
    Targets { partition: PartitionId::new(partition), sequences: sequences.collect() }
}

/// Appends a note to the stream `removals` of bucket 0.
async fn remove(io: &Io, database: &Engine, content: (&str, Bytes)) {
    let note = note::new(io, (0, NoteStream::Removals), content, ExpectedVersion::Any);
    database.append_events(note).await.unwrap();
}

async fn split(
    io: &Io,
    dir: &str,
    bucket_count: u16,
    options: RestoreOptions,
) -> Result<Restored, BackupError> {
    let more_buckets =
        Some(crate::backup::MoreBuckets { bucket_count, groups: || Box::new(NoGroups) });
    let mirror = crate::backup::Location::Directory(Path::new("/mirror"));
    restore_from(
        io,
        mirror,
        Path::new(dir),
        RestoreOptions { more_buckets, ..options },
        &mut |_| {},
    )
    .await
}

async fn refusal(io: &Io, bucket_count: u16, options: RestoreOptions) -> String {
    split(io, "/new", bucket_count, options).await.unwrap_err().to_string()
}

/// Returns the visible events, and the number of trimmed events that can be restored.
async fn contents(database: &Engine) -> (Vec<EventRecord>, u64) {
    let (mut events, mut undoable) = (Vec::new(), 0);
    for partition in (0..PARTITIONS).map(PartitionId::new) {
        events.extend(
            database.read_partition(partition, ReadRange::from(0, 100)).await.unwrap().events,
        );
    }
    for bucket_id in 0..database.bucket_count() {
        undoable += database.removal_status(bucket_id).await.unwrap().undoable;
    }
    (events, undoable)
}

async fn verified_contents(io: &Io, dir: &str, bucket_count: u16) -> (Vec<EventRecord>, u64) {
    let report = verify(io, Path::new(dir), VerifyOptions::default(), &mut |_| {}).await.unwrap();
    assert!(report.findings.is_empty(), "{:?}", report.findings);
    let database = open(io, dir, bucket_count).await.unwrap();
    let contents = contents(&database).await;
    database.close().await;
    contents
}

#[test]
fn each_snapshot_has_the_same_events_and_removals_as_after_a_plain_restore() {
    run(1, |host| async move {
        let io = host.boot();
        let database = filled(&io, 8).await;
        let first_ms = run_into(&io, &database, "/mirror").await.unwrap().snapshot.time_ms;
        io.sleep(std::time::Duration::from_secs(1)).await;
        for content in [
            Removal::Erase(targets(6, 6..8)).encode(),
            Removal::Trim(targets(2, 0..7)).encode(),
            Removal::Elapsed { elapsed_ms: 0, grace_ms: 0 }.encode(),
            Removal::Trim(targets(6, 0..2)).encode(),
            (LOST_EVENT_NAME, Bytes::new()), // undoes the previous trim
            Removal::Trim(targets(4, 0..5)).encode(),
            Removal::Restore(targets(4, 3..5)).encode(),
        ] {
            remove(&io, &database, content).await;
        }
        run_into(&io, &database, "/mirror").await.unwrap();
        for (until_ms, visible, undoable) in [(Some(first_ms), 64, 0), (None, 54, 3)] {
            let mut found = Vec::new();
            for count in [2, 4, 8] {
                let dir = format!("/{visible}-{count}");
                split(&io, &dir, count, RestoreOptions { until_ms, ..RestoreOptions::default() })
                    .await
                    .unwrap();
                found.push(verified_contents(&io, &dir, count).await);
            }
            assert_eq!((found[0].0.len(), found[0].1), (visible, undoable));
            assert_eq!(found[0].0.iter().filter(|it| it.is_erased()).count(), 2);
            assert!(found.iter().all(|it| *it == found[0]));
        }
        let trimmed = host.durable_image("/54-8/buckets/00002/0000000001.seg").unwrap();
        assert!(trimmed.starts_with(b"SIERRCMP"));
    });
}

#[test]
fn impossible_counts_unknown_notes_and_corruption_are_refused() {
    run(2, |host| async move {
        let (io, usual) = (host.boot(), RestoreOptions::default());
        let database = filled(&io, 1).await;
        remove(&io, &database, ("shredded", Bytes::new())).await;
        run_into(&io, &database, "/mirror").await.unwrap();
        for count in [0, 1, 3, 6, 16] {
            assert!(refusal(&io, count, usual).await.contains("only these counts: 2, 4, 8."));
        }
        let with_holes = RestoreOptions { accept_holes: true, ..usual };
        assert!(refusal(&io, 4, with_holes).await.contains("back up the restored server"));
        assert!(io.disk().list(Path::new("/new")).await.is_err());
        assert!(refusal(&io, 4, usual).await.contains("'shredded' in 'removals'"));
        host.flip_bit("/mirror/buckets/00000/0000000001.seg", 20_000, 1);
        assert!(refusal(&io, 4, usual).await.contains("is corrupt"));
        assert_matches!(open(&io, "/new", 4).await, Err(OpenError::Restoring { .. }));
    });
}

#[test]
fn a_count_that_leaves_no_room_for_hidden_partitions_is_refused() {
    let snapshot = Snapshot {
        database: Uuid::nil(),
        partition_count: 65_520,
        segment_size_bytes: 1 << 20,
        max_transaction_bytes: 1 << 10,
        time_ms: 0,
        events: vec![0; 4],
    };
    let checked = crate::backup::split::Split { bucket_count: 16, groups: Box::new(NoGroups) }
        .check(&snapshot, RestoreOptions::default());
    assert!(checked.unwrap_err().to_string().contains("only these counts: 4, 8, 12."));
}

#[test]
fn a_split_that_would_make_a_trim_final_is_refused() {
    run(3, |host| async move {
        let io = host.boot();
        let database = filled(&io, 1).await;
        let elapsed = |elapsed_ms| Removal::Elapsed { elapsed_ms, grace_ms: 10 }.encode();
        let many = (1..MAX_TRIM_BATCHES as u64).map(|it| (targets(0, it..it + 1), 0));
        // The last trim exceeds the limit, so it restarts the grace period of the trim in partition 2.
        for (targets, elapsed_ms) in many.chain([(targets(2, 0..1), 0), (targets(0, 0..1), 5)]) {
            remove(&io, &database, Removal::Trim(targets).encode()).await;
            remove(&io, &database, elapsed(elapsed_ms)).await;
        }
        remove(&io, &database, elapsed(5)).await;
        run_into(&io, &database, "/mirror").await.unwrap();
        assert!(refusal(&io, 4, RestoreOptions::default()).await.contains("grace periods"));
    });
}

#[test]
fn a_split_can_be_repeated_after_a_full_disk_or_a_power_loss() {
    run(4, |host| async move {
        let (mut io, usual) = (host.boot(), RestoreOptions::default());
        let database = filled(&io, 1).await;
        let expected = contents(&database).await;
        run_into(&io, &database, "/mirror").await.unwrap();
        database.close().await;
        host.inject(Fault::Fill { free_bytes: 50_000 });
        assert_matches!(split(&io, "/new", 8, usual).await, Err(BackupError::Disk(_)));
        host.clear_faults();
        for operation in (10..200).step_by(17) {
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            assert!(host.until_crash(split(&io, "/new", 8, usual)).await.is_none());
            io = host.boot();
            assert_matches!(open(&io, "/new", 8).await, Err(OpenError::Restoring { .. }));
        }
        split(&io, "/new", 4, usual).await.unwrap();
        host.power_loss();
        assert!(verified_contents(&host.boot(), "/new", 4).await == expected);
    });
}

#[test]
fn only_the_same_count_and_snapshot_finish_a_committed_split() {
    run(5, |host| async move {
        let (io, newest) = (host.boot(), RestoreOptions::default());
        let database = filled(&io, 1).await;
        let until_ms = Some(run_into(&io, &database, "/mirror").await.unwrap().snapshot.time_ms);
        io.sleep(std::time::Duration::from_secs(1)).await;
        remove(&io, &database, Removal::Trim(targets(2, 0..1)).encode()).await;
        run_into(&io, &database, "/mirror").await.unwrap();
        let restored = split(&io, "/new", 4, newest).await.unwrap();
        host.make_dir("/new/restore.partial");
        for (count, options) in
            [(2, newest), (8, newest), (4, RestoreOptions { until_ms, ..newest })]
        {
            assert!(refusal(&io, count, options).await.contains("is not empty"));
        }
        assert_eq!(split(&io, "/new", 4, newest).await.unwrap(), restored);
        assert!(refusal(&io, 4, newest).await.contains("is not empty"));
    });
}

#[test]
fn only_a_placeholder_may_belong_to_an_unknown_stream_of_notes() {
    for name in [LOST_EVENT_NAME, "invented"] {
        run(6, |host| async move {
            let io = host.boot();
            let database = filled(&io, 1).await;
            let mut note =
                note::new(&io, (0, NoteStream::Ticks), (name, Bytes::new()), ExpectedVersion::Any);
            note.events[0].stream_id = StreamId::new("other").unwrap();
            database.append_events(note).await.unwrap();
            run_into(&io, &database, "/mirror").await.unwrap();
            let restored = split(&io, "/new", 4, RestoreOptions::default()).await;
            assert_eq!(restored.is_ok(), name == LOST_EVENT_NAME, "{restored:?}");
        });
    }
}
