//! Tests directory operations, locks and free space on the real file system.

use bytes::Bytes;

use super::*;
use crate::os::wait;

#[test]
fn locking_a_locked_file_fails_until_the_lock_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("LOCK");
    let (one, other) = (OsDisk::new(), OsDisk::new());
    let held = wait(one.lock(&path)).unwrap();
    for disk in [&one, &other] {
        let error = wait(disk.lock(&path)).unwrap_err();
        assert_eq!((error.op, error.kind), (DiskOp::Lock, DiskErrorKind::Locked));
    }
    drop(held);
    drop(wait(other.lock(&path)).unwrap());
}

#[test]
fn a_lock_excludes_other_processes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("LOCK");
    if let Some(wanted) = std::env::var_os("SIERRADB_TEST_LOCK") {
        // This is the child process. It takes the lock, or panics with the error.
        wait(OsDisk::new().lock(Path::new(&wanted))).unwrap();
        return;
    }
    let other_process = || {
        std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "os::disk::tests::a_lock_excludes_other_processes", "--nocapture"])
            .env("SIERRADB_TEST_LOCK", &path)
            .output()
            .unwrap()
    };
    let held = wait(OsDisk::new().lock(&path)).unwrap();
    let refused = other_process();
    assert!(!refused.status.success());
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("Locked"), "{said}");
    drop(held);
    assert!(other_process().status.success(), "free again");
}

#[test]
fn directory_entries_are_listed_in_byte_order() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    for name in ["b", "a", "é", "Z"] {
        let file = wait(disk.open(&dir.path().join(name), OpenOptions::CREATE_NEW)).unwrap();
        wait(file.write_all_at(vec![Bytes::from_static(b"xyz")], 0)).unwrap();
    }
    wait(disk.create_dir(&dir.path().join("d"))).unwrap();
    wait(disk.sync_dir(dir.path())).unwrap();
    let entries = wait(disk.list(dir.path())).unwrap();
    let names: Vec<_> = entries.iter().map(|e| (e.name.as_str(), e.kind, e.len)).collect();
    assert_eq!(
        names,
        [
            ("Z", EntryKind::File, 3),
            ("a", EntryKind::File, 3),
            ("b", EntryKind::File, 3),
            ("d", EntryKind::Dir, 0),
            ("é", EntryKind::File, 3),
        ]
    );
}

#[test]
fn each_open_mode_handles_missing_and_existing_files() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    let path = dir.path().join("f");
    let kind = |options| wait(disk.open(&path, options)).map(drop).map_err(|error| error.kind);
    assert_eq!(kind(OpenOptions::READ), Err(DiskErrorKind::NotFound));
    assert_eq!(kind(OpenOptions::WRITE), Err(DiskErrorKind::NotFound));
    assert_eq!(kind(OpenOptions::OPEN_OR_CREATE), Ok(()));
    assert_eq!(kind(OpenOptions::CREATE_NEW), Err(DiskErrorKind::Exists));
    assert_eq!(kind(OpenOptions::OPEN_OR_CREATE), Ok(()));
    assert_eq!(kind(OpenOptions::READ), Ok(()));
}

#[test]
fn using_a_directory_as_a_file_or_vice_versa_fails_with_eisdir_or_enotdir() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    for options in [OpenOptions::READ, OpenOptions::WRITE, OpenOptions::OPEN_OR_CREATE] {
        let error = wait(disk.open(dir.path(), options)).map(drop).unwrap_err();
        assert_eq!((error.kind, error.errno), (DiskErrorKind::Other, Some(21)), "{options:?}");
    }
    let file = dir.path().join("f");
    wait(disk.open(&file, OpenOptions::CREATE_NEW)).unwrap();
    assert_eq!(wait(disk.sync_dir(&file)).unwrap_err().errno, Some(20));
}

#[test]
fn open_handles_stay_usable_after_their_file_is_replaced_or_removed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    let old = wait(disk.open(&b, OpenOptions::CREATE_NEW)).unwrap();
    wait(old.write_all_at(vec![Bytes::from_static(b"old")], 0)).unwrap();
    let new = wait(disk.open(&a, OpenOptions::CREATE_NEW)).unwrap();
    wait(disk.rename(&a, &b)).unwrap();
    assert_eq!(wait(new.len()), Ok(0));
    assert_eq!(wait(old.len()), Ok(3), "replaced, still open");
    wait(disk.remove(&b)).unwrap();
    assert_eq!(wait(disk.remove(&b)).unwrap_err().kind, DiskErrorKind::NotFound);
    wait(new.write_all_at(vec![Bytes::from_static(b"x")], 0)).unwrap();
    assert_eq!(wait(disk.list(dir.path())), Ok(vec![]));
}

#[tokio::test]
async fn a_task_on_the_shared_runtime_may_read_but_not_modify_directories() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    wait(disk.open(&dir.path().join("f"), OpenOptions::CREATE_NEW)).unwrap();
    assert_eq!(disk.list(dir.path()).await.unwrap().len(), 1);
    assert!(disk.open(&dir.path().join("f"), OpenOptions::READ).await.is_ok());
    let space = disk.space(dir.path()).await.unwrap();
    assert!(space.free_bytes > 0 && space.free_bytes <= space.total_bytes, "{space:?}");
    let made = dir.path().join("d");
    let touch = tokio::spawn(async move { disk.create_dir(&made).await });
    assert!(touch.await.unwrap_err().is_panic());
}

#[test]
fn a_lock_is_released_only_after_in_flight_writes_finish() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    let file = wait(disk.open(&dir.path().join("f"), OpenOptions::CREATE_NEW)).unwrap();
    let lock = wait(disk.lock(&dir.path().join("lock"))).unwrap();
    let writes = Arc::clone(&disk.pools.writes);
    let under_way = writes.begin();
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            drop(lock);
            tell.send(()).unwrap();
        });
        let early = told.recv_timeout(std::time::Duration::from_millis(50));
        assert!(early.is_err(), "the lock was released over a write");
        drop(under_way);
        told.recv().unwrap();
    });
    let lock = wait(disk.lock(&dir.path().join("lock"))).unwrap();
    let hanging = writes.begin();
    drop(lock);
    let early = wait(disk.lock(&dir.path().join("lock"))).unwrap_err();
    assert_eq!(early.kind, DiskErrorKind::Locked, "given up over a write");
    drop(hanging);
    wait(disk.lock(&dir.path().join("lock"))).unwrap();
    let big = Bytes::from(vec![7; 8 << 20]);
    let lock = wait(disk.lock(&dir.path().join("other"))).unwrap();
    drop(file.begin_durable_write(Box::new(move || vec![big.clone()]), 0));
    drop(lock);
    let before = wait(file.len());
    std::thread::sleep(std::time::Duration::from_millis(20));
    assert_eq!(wait(file.len()), before, "the file still grew");
}

#[test]
fn a_lock_is_released_although_a_child_process_shares_its_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let (path, disk) = (dir.path().join("LOCK"), OsDisk::new());
    let file = lock(&disk.locked_dirs, &path).unwrap();
    let _inherited = file.try_clone().unwrap();
    drop(LockGuard { file: Some(file), writes: Arc::clone(&disk.pools.writes), _hold: None });
    assert!(wait(disk.lock(&path)).is_ok());
}

#[test]
fn directory_lock_stays_exclusive_after_the_lock_file_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("LOCK");
    let (one, other) = (OsDisk::new(), OsDisk::new());
    let held = (wait(one.hold_dir(dir.path())).unwrap(), wait(one.lock(&path)).unwrap());
    std::fs::remove_file(&path).unwrap();
    drop(wait(other.lock(&path)).unwrap()); // the lock file alone excludes nobody now
    let error = wait(other.hold_dir(dir.path())).unwrap_err();
    assert_eq!((error.op, error.kind), (DiskOp::Lock, DiskErrorKind::Locked));
    drop(held);
    drop(wait(other.hold_dir(dir.path())).unwrap());
}

#[test]
fn path_operations_fail_after_a_locked_directory_is_moved_or_replaced() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, moved) = (parent.path().join("data"), parent.path().join("moved"));
    let disk = OsDisk::new();
    wait(disk.create_dir(&dir)).unwrap();
    let held = wait(disk.hold_dir(&dir)).unwrap();
    let file = dir.join("f");
    drop(wait(disk.open(&file, OpenOptions::CREATE_NEW)).unwrap());
    let uses = |disk: &OsDisk| {
        let outcomes = [
            wait(disk.open(&file, OpenOptions::READ)).map(drop),
            wait(disk.open(&file, OpenOptions::OPEN_OR_CREATE)).map(drop),
            wait(disk.list(&dir)).map(drop),
            wait(disk.create_dir(&dir.join("d"))),
            wait(disk.rename(&dir.join("d"), &dir.join("e"))),
            wait(disk.remove(&dir.join("e"))),
            wait(disk.sync_dir(&dir)),
            wait(disk.space(&dir)).map(drop),
        ];
        outcomes.map(|outcome| outcome.map_err(|error| error.is_stale()))
    };
    assert_eq!(uses(&disk), [Ok(()); 8]);
    std::fs::rename(&dir, &moved).unwrap();
    assert_eq!(uses(&disk), [Err(true); 8], "nothing is there");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(&file, "theirs").unwrap();
    assert_eq!(uses(&disk), [Err(true); 8], "another one is there");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1);
    drop(held);
    assert_eq!(uses(&disk), [Ok(()); 8]);
}

#[test]
fn directory_that_replaces_a_locked_one_during_an_operation_is_not_modified() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, moved) = (parent.path().join("data"), parent.path().join("moved"));
    let disk = OsDisk::new();
    wait(disk.create_dir(&dir)).unwrap();
    let _held = wait(disk.hold_dir(&dir)).unwrap();
    let file = dir.join("f");
    fs::write(&file, "ours").unwrap();
    let replace_and_remove = |at: &AnchoredPath<'_>| {
        fs::rename(&dir, &moved)?;
        fs::create_dir(&dir)?;
        fs::write(&file, "theirs")?;
        open_file(&disk.locked_dirs, &dir.join("new"), OpenOptions::CREATE_NEW)?;
        remove(at)
    };
    wait(async { disk.modify(DiskOp::Remove, &file, replace_and_remove) }).unwrap();
    let names = |dir| list(dir).unwrap().into_iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(names(&dir), ["f"]);
    assert_eq!(names(&moved), ["new"]);
}

#[test]
fn new_files_are_chowned_to_the_directory_owner_only_when_running_as_root() {
    let dir = tempfile::tempdir().unwrap();
    if !rustix::process::geteuid().is_root() {
        inherit_dir_owner(&dir.path().join("f"), |_, _| panic!("only root may change owners"))
            .unwrap();
        // Write to stderr directly, because the test runner hides the `eprintln!` output of passing tests.
        let notice = b"LEFT OUT: the half of an ownership test that needs root\n";
        return io::Write::write_all(&mut io::stderr(), notice).unwrap();
    }
    std::os::unix::fs::chown(dir.path(), Some(4321), Some(8765)).unwrap();
    let disk = OsDisk::new();
    let (file, sub, lock) = (dir.path().join("f"), dir.path().join("d"), dir.path().join("LOCK"));
    drop(wait(disk.open(&file, OpenOptions::OPEN_OR_CREATE)).unwrap());
    wait(disk.create_dir(&sub)).unwrap();
    drop(wait(disk.lock(&lock)).unwrap());
    for path in [file, sub, lock] {
        let metadata = std::fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (4321, 8765), "{}", path.display());
    }
}
