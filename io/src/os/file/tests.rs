//! Tests specific to real files. Behaviour shared with the simulated disk is tested in
//! `sim/tests/integration/conformance`.

use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::os::{OsDisk, wait};
use crate::{Disk, OpenMode, OpenOptions, limits};

fn new_file() -> (TempDir, OsDisk, Arc<dyn File>) {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::new();
    let file = wait(disk.open(&dir.path().join("f"), OpenOptions::CREATE_NEW)).unwrap();
    (dir, disk, file)
}

fn open(disk: &OsDisk, path: &str, options: OpenOptions) -> Arc<dyn File> {
    wait(disk.open(Path::new(path), options)).unwrap()
}

fn content(file: &dyn File) -> Vec<u8> {
    wait(content_of(file))
}

async fn content_of(file: &dyn File) -> Vec<u8> {
    let len = usize::try_from(file.len().await.unwrap()).unwrap();
    let (bytes, read) = file.read_at(BytesMut::zeroed(len + 7), 0).await;
    assert_eq!(read, Ok(len), "short only at the end");
    bytes.to_vec()
}

#[test]
fn more_slices_than_one_pwritev_accepts_are_written_in_order() {
    let (_dir, _disk, file) = new_file();
    let bufs: Vec<Bytes> = (0..SLICES_PER_CALL * 3 + 5)
        .map(|n| Bytes::from(vec![u8::try_from(n).unwrap(); n % 7]))
        .collect();
    let expected = bufs.concat();
    wait(file.write_all_at(bufs, 3)).unwrap();
    assert_eq!(content(&*file)[3..], expected);
    assert_eq!(content(&*file)[..3], [0; 3]);
}

#[test]
fn zero_length_writes_and_allocations_do_not_extend_the_file() {
    let (_dir, _disk, file) = new_file();
    wait(file.write_all_at(vec![], 9)).unwrap();
    wait(file.write_all_at(vec![Bytes::new(), Bytes::new()], 9)).unwrap();
    wait(file.zero_range(9, 0)).unwrap();
    wait(file.allocate(0)).unwrap();
    assert_eq!(wait(file.len()), Ok(0));
}

#[test]
fn read_at_and_try_read_at_return_short_reads_at_the_end_of_the_file() {
    let (_dir, _disk, file) = new_file();
    wait(file.write_all_at(vec![Bytes::from_static(b"abcdef")], 0)).unwrap();
    let (bytes, read) = wait(file.read_at(BytesMut::zeroed(10), 4));
    assert_eq!((&bytes[..], read), (&b"ef"[..], Ok(2)));
    let (bytes, read) = wait(file.read_at(BytesMut::zeroed(10), 400));
    assert_eq!((&bytes[..], read), (&b""[..], Ok(0)));
    let mut buf = [9; 10];
    if let Some(count) = file.try_read_at(&mut buf, 4).unwrap() {
        assert_eq!((count, &buf[..2]), (2, &b"ef"[..]));
    }
}

#[tokio::test]
async fn read_at_works_on_a_runtime_thread_that_must_not_block() {
    let (_dir, _disk, file) = new_file();
    wait(file.write_all_at(vec![Bytes::from_static(b"abcdef")], 0)).unwrap();
    let (bytes, read) = file.read_at(BytesMut::zeroed(3), 1).await;
    assert_eq!((&bytes[..], read), (&b"bcd"[..], Ok(3)));
}

#[test]
fn try_read_at_returns_cached_data_if_the_file_system_supports_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    let file = fs::OpenOptions::new().read(true).write(true).create_new(true).open(&path).unwrap();
    let opened = OpenedFile { file, path, id: (0, 0), can_write: true, is_direct: false };
    let file = OsFile::new(opened, Arc::default(), Arc::new(ThreadPools::new(1)));
    wait(file.write_all_at(vec![Bytes::from(vec![7; 20_000])], 0)).unwrap();
    let mut buf = vec![0; 20_000];
    match file.try_read_at(&mut buf, 0).unwrap() {
        Some(count) => assert_eq!((count, buf), (20_000, vec![7; 20_000])),
        None => assert!(file.inner.lacks_nowait.load(Ordering::Relaxed), "it lies in the cache"),
    }
    // Once non-blocking reads are known to be unsupported, they are not attempted again.
    file.inner.lacks_nowait.store(true, Ordering::Relaxed);
    assert_eq!(file.try_read_at(&mut [0; 4], 0), Ok(None));
}

#[test]
fn an_empty_read_before_the_end_of_the_file_is_a_cache_miss() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    fs::write(&path, [7; 100]).unwrap();
    let file = fs::File::open(&path).unwrap();
    let opened = OpenedFile { file, path, id: (0, 0), can_write: false, is_direct: false };
    let file = OsFile::new(opened, Arc::default(), Arc::new(ThreadPools::new(1)));
    // Imitate Linux 5.9 and 5.10: the first reads return data, and the next returns 0 before the end of the file.
    let read = |offset, wanted, calls| {
        let calls = std::cell::Cell::new(calls);
        let found = file.inner.read_cached_with(&mut vec![0; wanted], offset, |_, rest, at| {
            let is_over = calls.replace(calls.get() - 1) == 0 || at >= 100;
            Ok(if is_over { 0 } else { rest.len().min(10) })
        });
        found.unwrap()
    };
    assert_eq!(read(0, 30, 3), Some(30));
    assert_eq!((read(0, 30, 0), read(0, 30, 2)), (None, None));
    assert_eq!((read(90, 30, 9), read(100, 30, 9), read(300, 1, 9)), (Some(10), Some(0), Some(0)));
}

#[test]
fn try_read_at_reports_a_cache_miss_for_a_file_opened_to_bypass_the_page_cache() {
    let (dir, disk, file) = new_file();
    wait(file.write_all_at(vec![Bytes::from_static(b"abcdef")], 0)).unwrap();
    wait(file.sync_data()).unwrap();
    let options = OpenOptions { direct: true, ..OpenOptions::READ };
    let direct = wait(disk.open(&dir.path().join("f"), options)).unwrap();
    assert_eq!(direct.try_read_at(&mut [0; 4], 0), Ok(None));
    assert_eq!(content(&*direct), b"abcdef");
}

#[test]
fn zeroed_ranges_read_as_zeros_and_extend_the_file() {
    for len in [1, 65_536, 3 << 20] {
        let (_dir, _disk, file) = new_file();
        wait(file.write_all_at(vec![Bytes::from(vec![1; 100_000])], 0)).unwrap();
        wait(file.zero_range(99_000, len)).unwrap();
        let bytes = content(&*file);
        let end = 99_000 + usize::try_from(len).unwrap();
        assert_eq!(bytes.len(), end.max(100_000), "zeroed {len}");
        assert!(bytes[..99_000].iter().all(|byte| *byte == 1), "before {len} zeros");
        assert!(bytes[99_000..end].iter().all(|byte| *byte == 0), "inside {len} zeros");
        assert!(bytes[end..].iter().all(|byte| *byte == 1), "behind {len} zeros");
    }
}

#[test]
fn allocating_reserves_blocks_and_never_shrinks() {
    use std::os::unix::fs::MetadataExt;
    let (dir, _disk, file) = new_file();
    wait(file.write_all_at(vec![Bytes::from_static(b"abc")], 0)).unwrap();
    wait(file.allocate(1 << 20)).unwrap();
    assert_eq!(wait(file.len()), Ok(1 << 20));
    assert_eq!(content(&*file)[..4], *b"abc\0");
    let blocks = fs::metadata(dir.path().join("f")).unwrap().blocks();
    assert!(blocks * 512 >= 1 << 20, "{blocks} blocks of 512 bytes");
    wait(file.allocate(10)).unwrap();
    assert_eq!(wait(file.len()), Ok(1 << 20));
    wait(file.set_len(2)).unwrap();
    assert_eq!(content(&*file), b"ab");
}

#[test]
fn a_read_only_handle_rejects_writes() {
    let (dir, disk, _file) = new_file();
    let reader = wait(disk.open(&dir.path().join("f"), OpenOptions::READ)).unwrap();
    let error = wait(reader.write_all_at(vec![Bytes::from_static(b"x")], 0)).unwrap_err();
    assert_eq!((error.kind, error.op), (DiskErrorKind::ReadOnly, DiskOp::Write));
    assert_eq!(wait(reader.set_len(1)).unwrap_err().kind, DiskErrorKind::ReadOnly);
}

#[cfg(target_os = "linux")]
#[test]
fn a_full_device_reports_enospc_and_does_not_poison_the_file() {
    let disk = OsDisk::new();
    let full = open(&disk, "/dev/full", OpenOptions::WRITE);
    for _ in 0..2 {
        let error = wait(full.write_all_at(vec![Bytes::from_static(b"x")], 5)).unwrap_err();
        assert_eq!(error.kind, DiskErrorKind::NoSpace);
        assert_eq!(error.errno, Some(28));
        assert_eq!(error.to_string(), "write /dev/full at offset 5: no space left (os error 28)");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_failed_sync_poisons_every_handle_of_the_file() {
    let disk = OsDisk::new();
    // Syncing `/dev/full` always fails.
    let one = open(&disk, "/dev/full", OpenOptions::WRITE);
    let other = open(&disk, "/dev/full", OpenOptions::OPEN_OR_CREATE);
    let failed = wait(one.sync_data()).unwrap_err();
    assert_eq!((failed.op, failed.kind), (DiskOp::Sync, DiskErrorKind::Other));
    let later = open(&disk, "/dev/full", OpenOptions::WRITE);
    for file in [&one, &other, &later] {
        let write = wait(file.write_all_at(vec![Bytes::from_static(b"x")], 0)).unwrap_err();
        assert_eq!(write.kind, DiskErrorKind::Poisoned);
        assert_eq!(wait(file.sync_data()).unwrap_err().kind, DiskErrorKind::Poisoned);
        assert_eq!(wait(file.zero_range(0, 1)).unwrap_err().kind, DiskErrorKind::Poisoned);
        let (bytes, read) = wait(file.read_at(BytesMut::zeroed(4), 0));
        assert_eq!((&bytes[..], read), (&[0; 4][..], Ok(4)), "reads go on");
    }
    let second_life = open(&OsDisk::new(), "/dev/full", OpenOptions::WRITE);
    let error = wait(second_life.write_all_at(vec![Bytes::from_static(b"x")], 0)).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::NoSpace, "only a restart forgets");
}

#[cfg(target_os = "linux")]
#[test]
fn eio_in_a_write_poisons_the_file() {
    let disk = OsDisk::new();
    // Writing to offset 0 of `/proc/self/mem` fails with `EIO`, because nothing is mapped at that address.
    let memory = open(&disk, "/proc/self/mem", OpenOptions::WRITE);
    let error = wait(memory.write_all_at(vec![Bytes::from_static(b"x")], 0)).unwrap_err();
    assert_eq!((error.kind, error.errno), (DiskErrorKind::Io, Some(5)));
    assert_eq!(wait(memory.sync_data()).unwrap_err().kind, DiskErrorKind::Poisoned);
}

#[test]
fn new_file_that_reuses_the_inode_of_a_poisoned_file_is_not_poisoned() {
    let (dir, disk, file) = new_file();
    let path = dir.path().join("f");
    let inode = |path: &Path| {
        use std::os::unix::fs::MetadataExt;
        let metadata = fs::metadata(path).unwrap();
        (metadata.dev(), metadata.ino())
    };
    let id = inode(&path);
    disk.poison_for_tests(id);
    assert_eq!(wait(file.sync_data()).unwrap_err().kind, DiskErrorKind::Poisoned);
    let written = wait(file.begin_durable_write(Box::new(|| vec![Bytes::from_static(b"x")]), 0));
    assert_eq!(written.unwrap_err().kind, DiskErrorKind::Poisoned);
    assert_eq!(wait(file.len()), Ok(0), "a poisoned file is left alone");
    drop(file);
    wait(disk.remove(&path)).unwrap();
    for number in 0..50 {
        let again = dir.path().join(format!("again-{number}"));
        let mode = if number % 2 == 0 { OpenMode::CreateNew } else { OpenMode::OpenOrCreate };
        let options = OpenOptions { mode, ..OpenOptions::CREATE_NEW };
        let file = wait(disk.open(&again, options)).unwrap();
        assert_eq!(wait(file.sync_data()), Ok(()), "{:?} after {id:?}", inode(&again));
    }
}

#[test]
fn buffers_split_across_system_calls_are_written_in_order() {
    let (_dir, _disk, file) = new_file();
    let lens = [1, BYTES_PER_CALL - 1, BYTES_PER_CALL, 0, 3 * BYTES_PER_CALL + 7, 100];
    let buf = |(number, len): (u8, usize)| {
        Bytes::from((0..len).map(|at| number.wrapping_add(at.to_le_bytes()[0])).collect::<Vec<_>>())
    };
    let bufs: Vec<Bytes> = (1u8..).zip(lens).map(buf).collect();
    wait(file.write_all_at(bufs.clone(), 0)).unwrap();
    assert!(content(file.as_ref()) == bufs.concat());
}

#[tokio::test]
async fn begin_durable_write_is_allowed_on_a_shared_runtime_thread() {
    let (_dir, _disk, file) = new_file();
    let bufs = || Box::new(|| vec![Bytes::from_static(b"be"), Bytes::from_static(b"gun")]);
    let begun = [file.begin_durable_write(bufs(), 0), file.begin_durable_write(bufs(), 5)];
    for begun in begun {
        assert_eq!(begun.await, Ok(()));
    }
    assert_eq!(content_of(file.as_ref()).await, b"begunbegun");
}

/// A write that records whether `stored` was called.
struct RecordingWrite(Arc<AtomicBool>);

impl DurableWrite for RecordingWrite {
    fn make(&mut self) -> Vec<Bytes> {
        vec![Bytes::from_static(b"noted")]
    }

    fn stored(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn durable_write_skips_the_stored_callback_if_the_sync_fails() {
    // `/dev/null` accepts every write, but fails to sync.
    let null = fs::OpenOptions::new().write(true).open("/dev/null").unwrap();
    let sound = tempfile::tempfile().unwrap();
    for (file, expected) in [(sound, true), (null, false)] {
        let opened =
            OpenedFile { file, path: "f".into(), id: (1, 1), can_write: true, is_direct: false };
        let file = OsFile::new(opened, Arc::default(), Arc::new(ThreadPools::new(1)));
        let told = Arc::new(AtomicBool::new(false));
        let written =
            wait(file.begin_durable_write(Box::new(RecordingWrite(Arc::clone(&told))), 0));
        assert_eq!((written.is_ok(), told.load(Ordering::Relaxed)), (expected, expected));
    }
}

#[test]
fn sync_fails_if_a_concurrent_sync_of_the_same_file_fails() {
    let file = tempfile::tempfile().unwrap();
    let opened =
        OpenedFile { file, path: "f".into(), id: (1, 1), can_write: true, is_direct: false };
    let file = OsFile::new(opened, Arc::default(), Arc::new(ThreadPools::new(1)));
    let both_begun = std::sync::Barrier::new(2);
    let sync = |millis, outcome| {
        let call = |_: &fs::File| {
            both_begun.wait();
            std::thread::sleep(std::time::Duration::from_millis(millis));
            outcome
        };
        wait(async { file.inner.sync_with(call) }).map_err(|error| error.kind)
    };
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(sync(50, Err(Errno::IO)), Err(DiskErrorKind::Io)));
        assert_eq!(sync(0, Ok(())), Err(DiskErrorKind::Poisoned));
    });
}

/// Fills the sync threads and their queue with jobs that block until `lock` is released.
fn block_sync_threads(
    helpers: &ThreadPools,
    lock: &Arc<std::sync::Mutex<()>>,
) -> Vec<impl Sized + use<>> {
    let mut waiting = Vec::new(); // jobs whose receivers are dropped would be skipped
    while waiting.len() < limits::SYNC_THREADS + limits::SYNC_QUEUE {
        let lock = Arc::clone(lock);
        match helpers.syncers.try_reserve() {
            Some(place) => waiting.push(helpers.syncers.submit(place, move || drop(lock.lock()))),
            None => std::thread::yield_now(), // a thread has yet to take its first job
        }
    }
    waiting
}

#[test]
fn a_durable_write_runs_inline_if_the_sync_queue_is_full() {
    let lock = Arc::default();
    let held = std::sync::Mutex::lock(&lock).unwrap();
    let helpers = Arc::new(ThreadPools::new(1));
    let _waiting = block_sync_threads(&helpers, &lock);
    let writes = Arc::clone(&helpers.writes);
    let file = tempfile::tempfile().unwrap();
    let opened =
        OpenedFile { file, path: "f".into(), id: (1, 1), can_write: true, is_direct: false };
    let poison = Arc::new(PoisonSet::default());
    let file = OsFile::new(opened, Arc::clone(&poison), helpers);
    let write = || {
        let writes = Arc::clone(&writes);
        let make = move || {
            assert_eq!(writes.count(), 1, "until it is over, the directory stays locked");
            vec![Bytes::from_static(b"here")]
        };
        wait(file.begin_durable_write(Box::new(make), 0))
    };
    assert_eq!(write(), Ok(()));
    assert_eq!(wait(file.len()), Ok(4));
    assert_eq!(writes.count(), 0);
    poison.insert((1, 1));
    assert_eq!(write().unwrap_err().kind, DiskErrorKind::Poisoned);
    drop(held); // unblock the helper threads so that they can exit
}

#[tokio::test]
#[should_panic(expected = "would stall a shared runtime thread")]
async fn writing_from_a_shared_runtime_thread_panics() {
    let (_dir, _disk, file) = new_file();
    drop(file.write_all_at(vec![Bytes::from_static(b"x")], 0).await);
}

#[tokio::test]
#[should_panic(expected = "would stall a shared runtime thread")]
async fn syncing_from_a_shared_runtime_thread_panics() {
    let (_dir, _disk, file) = new_file();
    drop(file.sync_data().await);
}

#[test]
fn large_writes_are_split_at_block_boundaries() {
    for offset in [0, 1, 4_095, 4_096, u64::MAX - 4_095] {
        let bytes = to_u64(max_write_len(offset));
        assert_eq!((offset % BLOCK_BYTES + bytes) % BLOCK_BYTES, 0, "from {offset}");
        assert!(bytes > to_u64(BYTES_PER_CALL) - BLOCK_BYTES, "from {offset}");
    }
}
