//! Tests a full disk: appends fail with `MISCONF` until space is freed, while everything else keeps working.
//!
//! If this process may mount, the test fills a small file system. Otherwise it sets the minimum of free space above
//! what the disk has, which takes the same path through the server except for the failing allocation.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    reason = "tests of the real thing need real sockets, files, processes and time, and fail by panics"
)]

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use sierradb_protocol::Value;

use crate::resp::{Client, get, integer, items, text};
use crate::small_disk::SmallDisk;

const PATIENCE: Duration = Duration::from_secs(60);
/// This is smaller than the preallocation step, so the server allocates one segment at a time.
const SEGMENT_SIZE_BYTES: u64 = 256 << 10;

struct Process {
    child: Child,
    /// Kept so that the log has where to go.
    _stdout: BufReader<ChildStdout>,
    addr: SocketAddr,
}

impl Process {
    fn start(dir: &Path, min_free_bytes: u64) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_sierradb"))
            .env_clear()
            .env("SIERRA_SEGMENT_SIZE_BYTES", SEGMENT_SIZE_BYTES.to_string())
            .env("SIERRA_STORAGE_MIN_FREE_BYTES", min_free_bytes.to_string())
            .args(["--client-address", "127.0.0.1:0", "--dir"])
            .arg(dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut log = String::new();
        let addr = loop {
            let mut line = String::new();
            assert!(stdout.read_line(&mut line).unwrap() > 0, "not ready: {log}");
            if let Some((_, addr)) = line.trim_end().split_once("ready to receive connections on ")
            {
                break addr.parse().unwrap();
            }
            log.push_str(&line);
        };
        Self { child, _stdout: stdout, addr }
    }

    fn end(mut self, signal: &str) {
        let id = self.child.id().to_string();
        assert!(Command::new("kill").args(["-s", signal, &id]).status().unwrap().success());
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Already gone unless the test fails.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A connection without HELLO: RESP2 replies, subscription frames with `>`.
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
            found += items(&get(&page, "events")).len() as u64;
            if integer(&get(&page, "has_more")) == 0 {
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
fn a_full_disk_refuses_appends_and_nothing_else() {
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
    let dir = disk.path().join(format!("data-{leave}"));
    let process = Process::start(&dir, leave / 2);
    let mut connection = Connection::open(&process);
    let mut live = Connection::open(&process);
    live.subscribe(0);
    for _ in 0..20 {
        connection.append().unwrap();
    }
    disk.fill(leave);
    let mut stored = 20 + append_until_full(&mut connection);
    let (_, needed) = free_and_needed(&connection.append().unwrap_err());
    let allowed = [SEGMENT_SIZE_BYTES, leave / 2 + SEGMENT_SIZE_BYTES];
    assert!(allowed.contains(&needed), "{needed} is no limit of this server: {allowed:?}");
    live.follow(stored - 1);
    check_full(&process, stored);

    // The server behaves the same after a crash or a clean restart on the full disk.
    process.end(if leave == 0 { "KILL" } else { "TERM" });
    let process = Process::start(&dir, leave / 2);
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
    process.end("KILL");
    let process = Process::start(&dir, 0);
    let mut connection = Connection::open(&process);
    assert_eq!((connection.version(), connection.scanned()), (Some(stored - 1), stored));
    process.end("TERM");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn below_the_minimum_of_free_space_appends_are_refused_and_nothing_else() {
    below_the_minimum(tempfile::tempdir().unwrap().path());
}

fn below_the_minimum(dir: &Path) {
    let process = Process::start(dir, 0);
    let mut connection = Connection::open(&process);
    for _ in 0..30 {
        connection.append().unwrap();
    }
    process.end("KILL");
    let process = Process::start(dir, 1 << 60);
    let mut connection = Connection::open(&process);
    let stored = 30 + append_until_full(&mut connection);
    check_full(&process, stored);
    process.end("TERM");
    let process = Process::start(dir, 0);
    let mut connection = Connection::open(&process);
    append_once_there_is_space(&mut connection);
    assert_eq!(connection.version(), Some(stored));
    process.end("TERM");
}
