//! Tests a full disk: appends fail with `MISCONF` until space is freed, while everything else keeps working.
//!
//! If this process is permitted to mount file systems, the test fills a small one. Otherwise it sets
//! `storage.min_free_bytes` above the disk's free space, which exercises the same server code except that no allocation
//! actually fails.

use std::path::Path;
use std::time::{Duration, Instant};

use sierradb_protocol::Value;

use crate::process::Process;
use crate::resp::{Client, Fields, items, text};
use crate::small_disk::SmallDisk;

const PATIENCE: Duration = Duration::from_secs(60);
/// A segment size below the preallocation step, so that the server allocates one segment at a time.
const SEGMENT_SIZE_BYTES: u64 = 256 << 10;

fn start(dir: &Path, min_free_bytes: u64) -> Process {
    let (size, free) = (SEGMENT_SIZE_BYTES.to_string(), min_free_bytes.to_string());
    let env = [("SIERRA_SEGMENT_SIZE_BYTES", &*size), ("SIERRA_STORAGE_MIN_FREE_BYTES", &free)];
    Process::start(dir, &env)
}

/// A connection that has not sent `HELLO`. It receives RESP2 replies, and subscription events as `>` push frames.
struct Connection(Client);

impl Connection {
    fn open(process: &Process) -> Self {
        Self(Client::with_timeout(process.addr, PATIENCE))
    }

    fn subscribe(&mut self, from: u64) {
        self.0.call(&format!("ESUB s FROM {from}"));
    }

    /// Appends one event. On failure, returns the server's error line.
    fn append(&mut self) -> Result<(), String> {
        match self.0.call(&format!("EAPPEND s A PAYLOAD {}", "x".repeat(4000))) {
            Value::Error { code, text } => Err(format!("-{code} {text}")),
            _ => Ok(()),
        }
    }

    /// Returns the version of the stream's last event.
    fn version(&mut self) -> Option<u64> {
        let Value::Integer(version) = self.0.call("ESVER s") else { return None };
        version.try_into().ok()
    }

    /// Scans the whole stream and returns the number of events.
    fn scanned(&mut self) -> u64 {
        let mut found = 0;
        loop {
            let page = self.0.call(&format!("ESCAN s {found} + COUNT 500"));
            found += page.list("events").len() as u64;
            if page.int("has_more") == 0 {
                return found;
            }
        }
    }

    /// Reads subscription frames up to the cursor `last`.
    fn follow(&mut self, last: u64) {
        let last = Value::Integer(last.try_into().unwrap());
        loop {
            let frame = items(&self.0.reply());
            let kind = text(frame.first().unwrap());
            assert!(kind != "error" && kind != "end", "{frame:?}");
            if kind == "message" && frame.get(2) == Some(&last) {
                return;
            }
        }
    }
}

/// Appends until the disk is full, and returns the number of successful appends.
fn append_until_full(connection: &mut Connection) -> u64 {
    for count in 0..10_000 {
        if let Err(text) = connection.append() {
            assert!(text.starts_with("-MISCONF disk is nearly full: "), "{text}");
            return count;
        }
    }
    panic!("the disk never was full");
}

/// Parses a `MISCONF` error into the free bytes and the bytes needed to accept appends again.
fn free_and_needed(text: &str) -> (u64, u64) {
    let (_, figures) = text.split_once("nearly full: ").unwrap();
    let (free, rest) = figures.split_once(" bytes free, ").unwrap();
    let (needed, rest) = rest.split_once(' ').unwrap();
    assert_eq!(rest, "needed; appends are refused until space is freed");
    (free.parse().unwrap(), needed.parse().unwrap())
}

/// Retries an append until it succeeds. The server checks for free space once a second.
fn append_once_there_is_space(connection: &mut Connection) {
    let begun = Instant::now();
    while let Err(text) = connection.append() {
        let (free, needed) = free_and_needed(&text);
        assert!(free < needed, "no reason to refuse: {text}");
        assert!(begun.elapsed() < PATIENCE, "space returned, appends did not");
    }
}

/// Asserts that appends are refused, and that reads and subscriptions return `stored` events.
fn check_full(process: &Process, stored: u64) {
    let mut connection = Connection::open(process);
    assert!(connection.append().unwrap_err().starts_with("-MISCONF "));
    assert_eq!(connection.version(), stored.checked_sub(1));
    assert_eq!(connection.scanned(), stored);
    connection.subscribe(0);
    connection.follow(stored - 1);
}

#[test]
fn full_disk_refuses_appends_but_serves_reads_and_subscriptions() {
    match SmallDisk::mount(12 << 20) {
        Some(disk) => {
            println!("on a file system of 12 MiB, really filled");
            for leave in [0, 300 << 10] {
                really_full(&disk, leave);
            }
        }
        None => {
            println!("mounting is not permitted: the configured minimum is above the free space");
            below_the_minimum(tempfile::tempdir().unwrap().path());
        }
    }
}

fn really_full(disk: &SmallDisk, leave: u64) {
    let dir = disk.path();
    let process = start(dir, leave / 2);
    let mut connection = Connection::open(&process);
    let mut live = Connection::open(&process);
    live.subscribe(0);
    for _ in 0..20 {
        connection.append().unwrap();
    }
    disk.fill(leave);
    let mut stored = 20 + append_until_full(&mut connection);
    let (_, needed) = free_and_needed(&connection.append().unwrap_err());
    // The server needs a segment beyond its reserve. Once it notices a sealed segment, it raises the reserve to that size.
    let allowed = [0, leave / 2, SEGMENT_SIZE_BYTES].map(|reserve| reserve + SEGMENT_SIZE_BYTES);
    assert!(allowed.contains(&needed), "{needed} is no limit of this server: {allowed:?}");
    live.follow(stored - 1);
    check_full(&process, stored);

    // The server behaves the same after a crash or a clean restart on the full disk.
    if leave == 0 {
        process.kill();
    } else {
        process.stop();
    }
    let process = start(dir, leave / 2);
    let mut connection = Connection::open(&process);
    stored += append_until_full(&mut connection);
    check_full(&process, stored);

    let mut live = Connection::open(&process);
    live.subscribe(stored);
    disk.free();
    append_once_there_is_space(&mut connection);
    for _ in 0..100 {
        connection.append().unwrap();
    }
    stored += 101;
    live.follow(100);
    process.kill();
    let process = start(dir, 0);
    let mut connection = Connection::open(&process);
    assert_eq!((connection.version(), connection.scanned()), (Some(stored - 1), stored));
    process.stop();
    std::fs::remove_dir_all(dir.join("data")).unwrap();
}

#[test]
fn low_disk_space_refuses_only_appends() {
    below_the_minimum(tempfile::tempdir().unwrap().path());
}

fn below_the_minimum(dir: &Path) {
    let process = start(dir, 0);
    let mut connection = Connection::open(&process);
    for _ in 0..30 {
        connection.append().unwrap();
    }
    process.kill();
    let process = start(dir, 1 << 60);
    let mut connection = Connection::open(&process);
    let stored = 30 + append_until_full(&mut connection);
    check_full(&process, stored);
    process.stop();
    let process = start(dir, 0);
    let mut connection = Connection::open(&process);
    append_once_there_is_space(&mut connection);
    assert_eq!(connection.version(), Some(stored));
    process.stop();
}
