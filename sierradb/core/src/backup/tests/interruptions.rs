//! Backups and restores that are killed, or lose power.

use std::assert_matches;
use std::time::Duration;

use sierradb_io::sim::{CrashKind, CrashPoint};

use super::*;

/// A rate at which copying one segment takes 1.5 s.
const SLOW: Pace = Pace { bytes_per_second: 40_000 };

async fn open(io: &Io, dir: &str) -> Result<Engine, OpenError> {
    Engine::open_with(io.clone(), Path::new(dir), options()).await
}

/// Backs up into `/mirror` with a timeout of 2 s. Returns whether the backup finished.
async fn run_briefly(io: &Io, database: &Engine) -> bool {
    let (mut origin, on_progress) = (database.clone(), &mut |_| {});
    let run = back_up_to(
        io,
        &mut origin,
        Location::Directory(Path::new("/mirror")),
        BackupOptions { pace: SLOW, keep: None },
        on_progress,
    );
    io.timeout(Duration::from_secs(2), run).await.map(Result::unwrap).is_some()
}

#[test]
fn a_first_backup_finishes_despite_repeated_power_loss() {
    run(1, |host| async move {
        let mut io = host.boot();
        let mut database = open(&io, "/data").await.unwrap();
        append(&database, 0..36).await;
        let mut runs = 1;
        while !run_briefly(&io, &database).await {
            assert!(runs < 6, "each run starts from nothing");
            let unfinished = restored(&io, "/new", None).await;
            assert_matches!(unfinished, Err(BackupError::NoBackup { .. }));
            host.power_loss();
            io = host.boot();
            database = open(&io, "/data").await.unwrap();
            runs += 1;
        }
        assert!(runs > 1);
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 36);
    });
}

#[test]
fn an_interrupted_backups_progress_is_discarded_if_the_source_has_diverged() {
    run(2, |host| async move {
        let (io, database, _) = backed_up_database(&host).await;
        restored(&io, "/copy", None).await.unwrap();
        // Simulate a file-level copy of the source database that then diverges: give `/copy` the source's database id,
        // and append different events to it below.
        host.put_file("/copy/manifest", &host.durable_image("/data/manifest").unwrap());
        append(&database, 20..50).await;
        assert!(!run_briefly(&io, &database).await);
        assert_eq!(intact_snapshots(&io).await.len(), 2);

        let copy = open(&io, "/copy").await.unwrap();
        append(&copy, 100..140).await;
        assert_eq!(run_into(&io, &copy, "/mirror").await.unwrap().added.events, 40);
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 60);
    });
}

/// Crashes a restore at the given disk operation, and checks that the target never opens with partial data and that a
/// retry succeeds. Returns the number of completed disk operations.
async fn interrupt_restore(host: SimHost, operation: u64, kind: CrashKind) -> u64 {
    let io = host.boot();
    let database = open(&io, "/data").await.unwrap();
    append(&database, 0..1).await;
    run_into(&io, &database, "/mirror").await.unwrap();
    host.kill();

    let (from, dir, on_progress) = (Path::new("/mirror"), Path::new("/new"), &mut |_| {});
    let (io, before) = (host.boot(), host.disk_op_count());
    host.crash_at(CrashPoint::Completion(operation), kind);
    host.until_crash(restore_from(
        &io,
        Location::Directory(from),
        dir,
        RestoreOptions::default(),
        on_progress,
    ))
    .await;
    let completed = host.disk_op_count() - before;
    if host.is_up() {
        return completed;
    }

    let (io, case) = (host.boot(), format!("{kind:?} at {operation}"));
    let entries = io.disk().list(dir).await.unwrap_or_default();
    // An empty directory means that the restore had not changed anything yet.
    if !entries.is_empty() {
        match open(&io, "/new").await {
            Ok(database) => {
                assert_eq!(database.count_events(0).unwrap(), 1, "{case}: {entries:?}");
                database.close().await;
            }
            Err(error) => assert_matches!(error, OpenError::Restoring { .. }, "{case}: {error}"),
        }
    }
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    if has("restore.partial") || !has("manifest") {
        assert_eq!(restored(&io, "/new", None).await.expect(&case), 1, "{case}");
    }
    completed
}

#[test]
fn an_interrupted_restore_never_opens_with_partial_data_and_can_be_rerun() {
    let total = run(3, |host| interrupt_restore(host, 100_000, CrashKind::Kill));
    // Crash at each of the first 25 and last 30 disk operations. The rest touch only the staging directory, so every
    // 20th is enough.
    let is_tried = |it: &u64| *it <= 25 || *it + 30 > total || it.is_multiple_of(20);
    for operation in (1..=total).filter(is_tried) {
        for kind in [CrashKind::Kill, CrashKind::Power] {
            run(3, |host| interrupt_restore(host, operation, kind));
        }
    }
}

#[test]
fn a_restore_is_durable_even_if_its_parent_directory_was_created_but_never_synced() {
    run(3, |host| async move {
        let io = host.boot();
        let database = open(&io, "/data").await.unwrap();
        append(&database, 0..1).await;
        run_into(&io, &database, "/mirror").await.unwrap();
        io.disk().create_dir(Path::new("/parent")).await.unwrap(); // and never synced
        let (from, dir) = (Path::new("/mirror"), Path::new("/parent/new"));
        restore_from(&io, Location::Directory(from), dir, RestoreOptions::default(), &mut |_| {})
            .await
            .unwrap();
        assert!(host.durable_image("/parent/new/manifest").is_some());
    });
}

#[test]
fn a_restore_does_not_mistake_a_used_database_for_an_interrupted_restore() {
    run(4, |host| async move {
        let (io, _database, _) = backed_up_database(&host).await;
        restored(&io, "/new", None).await.unwrap();
        host.make_dir("/new/restore.partial");
        let used = open(&io, "/new").await.unwrap();
        append(&used, 100..101).await;
        used.close().await;
        assert_matches!(restored(&io, "/new", None).await, Err(BackupError::NotEmpty { .. }));
        assert_eq!(open(&io, "/new").await.unwrap().count_events(0).unwrap(), 21);
    });
}

#[test]
fn a_restore_does_not_wait_for_an_index_that_does_not_fit_on_the_disk() {
    run(1, |host| async move {
        let (io, database, [first, _]) = backed_up_database(&host).await;
        database.close().await;
        for after in 0..100 {
            let target = Target::Suffix(".idx.tmp".to_owned());
            host.inject(Fault::On { op: DiskOp::Write, target, after, fault: OpFault::NoSpace });
        }
        let restoring = Box::pin(restored(&io, "/new", Some(first.time_ms)));
        let ended = io.timeout(Duration::from_secs(10), restoring).await;
        assert_eq!(ended.map(Result::unwrap), Some(8));
        assert!(!host.fault_counts().is_empty());
    });
}
