mod corruption;
mod follow;
mod interruptions;
mod split;

use std::assert_matches;
use std::path::Path;

use sierradb_io::sim::{Fault, OpFault, SimHost, Target, run};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use super::catalog::Catalog;
use super::copy::{CopyEnd, LogWriter};
use super::*;
use crate::base::limits::BACKUP_SNAPSHOTS;
use crate::internal::Engine;
use crate::segment::testing::TestSegment;
use crate::{
    DatabaseOptions, ExpectedVersion, NewEvent, OpenError, PartitionId, StreamId, Transaction,
};

const SEGMENT: &str = "/mirror/buckets/00000/0000000002.seg";

fn options() -> DatabaseOptions {
    DatabaseOptions {
        partition_count: 2,
        bucket_count: 2,
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

/// Appends one event per number to bucket 0. Bucket 1 stays empty.
async fn append(database: &Engine, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let event = NewEvent {
            event_id: Uuid::from_u64_pair(0, number),
            stream_id: StreamId::new("orders").unwrap(),
            stream_version: ExpectedVersion::Any,
            event_name: "Placed".to_owned(),
            timestamp: 1,
            payload: vec![7; 10_000],
            metadata: Vec::new(),
        };
        let transaction = Transaction::new(Uuid::nil(), PartitionId::new(0), [event]).unwrap();
        database.append_events(transaction).await.unwrap();
    }
}

async fn run_into(io: &Io, database: &Engine, dir: &str) -> Result<BackedUp, BackupError> {
    back_up_to(
        io,
        &mut database.clone(),
        Location::Directory(Path::new(dir)),
        BackupOptions::default(),
        &mut |_| {},
    )
    .await
}

/// Returns the snapshots of the backup, which must have no corruption.
async fn intact_snapshots(io: &Io) -> Vec<Snapshot> {
    let found = inspect(io, Location::Directory(Path::new("/mirror")), &mut |_| {}).await.unwrap();
    assert_eq!(found.corrupt, []);
    found.good
}

async fn back_up_with_reports(
    io: &Io,
    database: &Engine,
) -> (Result<BackedUp, BackupError>, Vec<Report>) {
    fn sendable<T: Send>(future: T) -> T {
        future
    }
    let (mut origin, mut reports) = (database.clone(), Vec::new());
    let on_report = &mut |it| reports.push(it);
    let run = back_up_to(
        io,
        &mut origin,
        Location::Directory(Path::new("/mirror")),
        BackupOptions::default(),
        on_report,
    );
    (sendable(run).await, reports)
}

async fn restored(io: &Io, dir: &str, until_ms: Option<u64>) -> Result<u64, BackupError> {
    restore_from(
        io,
        Location::Directory(Path::new("/mirror")),
        Path::new(dir),
        RestoreOptions { until_ms, ..RestoreOptions::default() },
        &mut |_| {},
    )
    .await?;
    let database = Engine::open_with(io.clone(), Path::new(dir), options()).await?;
    let count = database.count_events(0)?;
    database.close().await;
    Ok(count)
}

/// Creates a database of 20 events, and a backup with snapshots after 8 and 20 events.
async fn backed_up_database(host: &SimHost) -> (Io, Engine, [Snapshot; 2]) {
    let io = host.boot();
    let database = Engine::open_with(io.clone(), Path::new("/data"), options()).await.unwrap();
    append(&database, 0..8).await;
    let first = run_into(&io, &database, "/mirror").await.unwrap();
    io.sleep(std::time::Duration::from_secs(1)).await;
    append(&database, 8..20).await;
    let second = run_into(&io, &database, "/mirror").await.unwrap();
    assert_eq!((first.added.events, second.added.events), (8, 12));
    (io, database, [first.snapshot, second.snapshot])
}

#[test]
fn every_snapshot_of_a_backup_can_be_restored() {
    run(1, |host| async move {
        let (io, database, snapshots) = backed_up_database(&host).await;
        assert_eq!(intact_snapshots(&io).await, snapshots);
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 20);
        assert_eq!(restored(&io, "/old", Some(snapshots[1].time_ms - 1)).await.unwrap(), 8);
        let fork = Fork { parent: database.identity(), next_sequences: vec![8, 0] };
        assert_eq!(Fork::load(&io, Path::new("/old")).await, Some(fork));
        let early = restored(&io, "/older", Some(snapshots[0].time_ms - 1)).await;
        assert_matches!(early, Err(BackupError::TooEarly { .. }));
    });
}

#[test]
fn a_resumed_copy_keeps_the_frames_before_the_first_event() {
    run(7, |host| async move {
        let (io, mut source) = (host.boot(), TestSegment::first(64 << 10));
        let mut copied = CopyEnd { segment: source.segment, last_frame_offset: 0, events: 0 };
        for _ in 0..2 {
            let start = source.bytes.len();
            source.push(b"no events", 0);
            let frames = Frames { segment: 1, bytes: source.bytes[start..].to_vec().into() };
            let mut writer = LogWriter::open(&io, Path::new("/mirror"), copied).await.unwrap();
            writer.append(frames, 1, &mut Progress::default()).await.unwrap();
            writer.sync().await.unwrap();
            copied = writer.log;
        }
        let image = host.current_image("/mirror/buckets/00000/0000000001.seg").unwrap();
        assert_eq!(image, source.bytes);
    });
}

#[test]
fn backup_and_restore_never_overwrite_unrelated_data() {
    run(2, |host| async move {
        let (io, database, _) = backed_up_database(&host).await;
        let other = Engine::open_with(io.clone(), Path::new("/other"), options()).await.unwrap();
        let outcome = run_into(&io, &other, "/mirror").await;
        assert_matches!(outcome, Err(BackupError::OtherDatabase { .. }));
        other.close().await;
        let outcome = run_into(&io, &database, "/other").await;
        assert_matches!(outcome, Err(BackupError::NotEmpty { .. }));
        for dir in ["/other", "/mirror"] {
            assert_matches!(restored(&io, dir, None).await, Err(BackupError::NotEmpty { .. }));
        }
        let opened = Engine::open_with(io.clone(), Path::new("/mirror"), options()).await;
        assert_matches!(opened, Err(OpenError::Backup { .. }));
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 20);
        host.put_file("/mirror/manifest", b"as an older version would repair it");
        let outcome = run_into(&io, &database, "/mirror").await;
        assert_matches!(outcome, Err(BackupError::NotEmpty { .. }));
    });
}

#[test]
fn backup_corruption_is_detected_and_the_partial_restore_does_not_open() {
    run(3, |host| async move {
        let (io, _database, [first, _]) = backed_up_database(&host).await;
        host.flip_bit(SEGMENT, 40_000, 1);
        let found =
            inspect(&io, Location::Directory(Path::new("/mirror")), &mut |_| {}).await.unwrap();
        assert_eq!(found.corrupt.len(), 1, "{found:?}");
        assert_matches!(restored(&io, "/new", None).await, Err(BackupError::Damaged { .. }));
        let opened = Engine::open_with(io.clone(), Path::new("/new"), options()).await;
        assert_matches!(opened, Err(OpenError::Restoring { .. }));
        let events = restored(&io, "/new", Some(first.time_ms)).await.unwrap();
        assert_eq!(events, 8, "before the damage");
    });
}

#[test]
fn an_incremental_backup_fails_if_the_source_log_has_diverged() {
    run(4, |host| async move {
        let (io, database, [first, _]) = backed_up_database(&host).await;
        restored(&io, "/copy", Some(first.time_ms)).await.unwrap();
        // Simulate a file-level copy of the source database that then diverges: give `/copy` the source's database id,
        // and append different events to it.
        host.put_file("/copy/manifest", &host.durable_image("/data/manifest").unwrap());
        drop(database);
        let copy = Engine::open_with(io.clone(), Path::new("/copy"), options()).await.unwrap();
        for numbers in [100..101, 101..120] {
            append(&copy, numbers).await;
            let outcome = run_into(&io, &copy, "/mirror").await;
            assert_matches!(outcome, Err(BackupError::Diverged { .. }));
        }
    });
}

#[test]
fn a_directory_with_only_file_system_metadata_counts_as_empty() {
    run(5, |host| async move {
        for dir in ["/data", "/data/buckets", "/mirror", "/new"] {
            for name in [".snapshot/hourly.0", "lost+found", "@eaDir", ".zfs"] {
                host.make_dir(format!("{dir}/{name}"));
            }
            for name in [".DS_Store", "._backup", "Thumbs.db"] {
                host.put_file(format!("{dir}/{name}"), b"not ours");
            }
        }
        let (io, _database, _) = backed_up_database(&host).await;
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 20);
        assert_eq!(host.current_image("/new/.DS_Store").unwrap(), b"not ours");
    });
}

#[test]
fn without_directory_sync_backups_work_but_databases_refuse_to_open() {
    const EINVAL: i32 = 22;
    run(6, |host| async move {
        let io = host.boot();
        let database = Engine::open_with(io.clone(), Path::new("/data"), options()).await;
        let database = database.unwrap();
        append(&database, 0..8).await;
        for dir in ["/mirror", "/mirror/buckets/00000", "/new", "/new/restore.partial"] {
            let (target, fault) = (Target::Path(dir.into()), OpFault::Errno(EINVAL));
            let fault = Fault::On { op: DiskOp::SyncDir, target, after: 0, fault };
            (0..50).for_each(|_| host.inject(fault.clone()));
        }
        let (done, reports) = back_up_with_reports(&io, &database).await;
        assert_eq!(done.unwrap().added.events, 8);
        assert_eq!(reports.last(), Some(&Report::DirectoriesNotSynced));

        let (from, dir, mut last) = (Path::new("/mirror"), Path::new("/new"), None);
        let on_report = &mut |it| last = Some(it);
        restore_from(&io, Location::Directory(from), dir, RestoreOptions::default(), on_report)
            .await
            .unwrap();
        assert_eq!(last, Some(Report::DirectoriesNotSynced));
        let refused = Engine::open_with(io.clone(), dir, options()).await.unwrap_err();
        assert!(refused.to_string().contains("cannot sync directories"), "{refused}");
    });
}

#[test]
fn old_snapshots_are_thinned_out_but_the_first_is_kept() {
    const HOUR_MS: u64 = 3_600_000;
    let at = |hours: u64| Snapshot {
        database: Uuid::nil(),
        partition_count: 1,
        segment_size_bytes: 1 << 20,
        max_transaction_bytes: 1 << 10,
        time_ms: hours * HOUR_MS,
        events: vec![hours],
    };
    let mut catalog = Catalog::new(&at(0));
    (1..=2_000).for_each(|hours| catalog.add_snapshot(&at(hours)));
    let hours: Vec<u64> = catalog.snapshots().map(|snapshot| snapshot.time_ms / HOUR_MS).collect();
    assert_eq!((hours.len(), hours[0]), (BACKUP_SNAPSHOTS, 1));
    assert!(hours.ends_with(&(1_977..=2_000).collect::<Vec<_>>()), "{hours:?}");
    assert!(
        hours.windows(2).all(|pair| (pair[1] - pair[0] - 1) * 10 <= 2_000 - pair[0]),
        "{hours:?}"
    );
}
