//! Repeatedly kills a server at random moments while twelve writers append. Every acknowledged append must survive
//! exactly once, at its acknowledged position. An unacknowledged append must be stored completely or not at all, and a
//! retry must reveal which.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests of the real thing need real sockets, files, processes and time, and fail by panics"
)]

mod anywhere;
mod cables;
mod cluster;
mod disks;
mod erasure;
mod fleet;
mod follower;
mod gaps;
mod grace;
mod groups;
mod histories;
mod joining;
mod members;
mod mistakes;
mod new_cluster;
mod operator;
mod ordered;
mod paused;
mod raw;
mod released;
mod removal;
mod rot;
mod rules;
mod same_id;
mod small_disks;
mod users;
mod writers;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use sierradb_io::Prng;
use sierradb_io::sim::search_size;

use raw::Connection;
use writers::{Writer, check, read_all, settle};

/// The number of kills in the long variant of the test.
const ROUNDS: u64 = 10;
const WRITERS: u64 = 12;
/// Startup takes well under 2 s on an idle machine. This limit allows for busy test machines.
const START_LIMIT: Duration = Duration::from_secs(20);

struct Process {
    child: Child,
    addr: SocketAddr,
    took: Duration,
}

impl Drop for Process {
    fn drop(&mut self) {
        // A test that fails leaves nobody behind. One that is gone cannot be killed.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Process {
    /// A server whose connections are served by so many threads; a single one also writes and syncs.
    fn start(dir: &Path, serve_threads: u64) -> Self {
        let threads = serve_threads.to_string();
        Self::begin(dir, &[("SIERRA_THREADS_SERVE", &threads)]).ready()
    }

    fn begin(dir: &Path, settings: &[(&str, &str)]) -> Starting {
        let child = Command::new(env!("CARGO_BIN_EXE_sierradb"))
            .env_clear()
            .env("SIERRA_SEGMENT_SIZE_BYTES", "524288")
            .env("SIERRA_STORAGE_MIN_FREE_BYTES", "0")
            .envs(settings.iter().copied())
            .args(["--client-address", "127.0.0.1:0", "--dir"])
            .arg(dir)
            .stdout(Stdio::piped())
            .spawn();
        Starting { child: child.unwrap(), since: Instant::now() }
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// A server that is not ready yet.
struct Starting {
    child: Child,
    since: Instant,
}

impl Starting {
    /// Waits for it.
    fn ready(self) -> Process {
        let Self { mut child, since } = self;
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut log = String::new();
        let addr = loop {
            let mut line = String::new();
            assert!(stdout.read_line(&mut line).unwrap() > 0, "ended before it was ready:\n{log}");
            log.push_str(&line);
            if let Some((_, addr)) = line.trim_end().split_once("ready to receive connections on ")
            {
                break addr.parse().unwrap();
            }
        };
        // Somebody must read on, or the log fills its pipe, and the server waits.
        std::thread::spawn(move || std::io::copy(&mut stdout, &mut std::io::sink()));
        Process { child, addr, took: since.elapsed() }
    }
}

/// Runs `rounds` rounds of writing, killing and checking, and returns a summary.
fn campaign(rounds: u64) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut writers: Vec<Writer> = (0..WRITERS).map(Writer::new).collect();
    let mut prng = Prng::new(1999);
    let (mut slowest, mut unknown_stored, mut unknown_absent) = (Duration::ZERO, 0, 0);
    for round in 0..rounds {
        // Alternate between one thread that also writes and syncs, and dedicated writer threads.
        let process = Process::start(dir.path(), 1 + round % 2);
        slowest = slowest.max(process.took);
        assert!(process.took < START_LIMIT, "start {round} took {:?}", process.took);
        let deaths_at = if prng.chance(1, 5) { prng.below(4) } else { prng.between(20, 1500) };
        let addr = process.addr;
        std::thread::scope(|scope| {
            let (sender, receiver) = sync_channel(64);
            for writer in &mut writers {
                let sender = sender.clone();
                scope.spawn(move || writer.run(addr, false, &sender));
            }
            drop(sender);
            assert!(
                receiver.iter().take(usize::try_from(deaths_at).unwrap()).count() > 0
                    || deaths_at == 0
            );
            process.kill();
        });

        let process = Process::start(dir.path(), 2 - round % 2);
        slowest = slowest.max(process.took);
        let mut connection = Connection::open(process.addr).unwrap();
        let all = read_all(&mut connection);
        for op in writers.iter().flat_map(|writer| &writer.ops) {
            check(op, &all);
        }
        for writer in &mut writers {
            let (stored, absent) = settle(writer, &mut connection, &all);
            unknown_stored += stored;
            unknown_absent += absent;
        }
        let all = read_all(&mut connection);
        let mut sent = BTreeSet::new();
        for op in writers.iter().flat_map(|writer| &writer.ops) {
            assert!(check(op, &all).is_some());
            sent.extend(op.events.iter().map(|(_, _, id, _)| id.to_string()));
        }
        assert!(all.keys().all(|id| sent.contains(id)), "events that nobody sent");
        assert_eq!(all.len(), sent.len());
        process.kill();
    }
    let events: usize = writers.iter().flat_map(|it| &it.ops).map(|op| op.events.len()).sum();
    format!(
        "{rounds} deaths, {events} events; without answer at death: {unknown_stored} stored, \
         {unknown_absent} not; slowest start {slowest:?}"
    )
}

#[test]
fn a_server_killed_at_any_moment_keeps_what_it_acknowledged() {
    println!("{}", campaign(search_size(3, ROUNDS)));
}
