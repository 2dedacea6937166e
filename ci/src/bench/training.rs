//! The training workload for the profile-guided optimization in `cargo ci dist`.
//!
//! The compiler optimizes for size any code that this workload never runs. The workload therefore covers every code
//! path that is hot in production, even if no benchmark measures it: subscriptions, clusters, recovery and the
//! command-line tools.

use super::load::{self, Load, Source, StopCondition};
use super::process::StopKind;
use super::request::{PAYLOAD_BYTES, command};
use super::server::{Server, start_cluster};
use super::streams::mix;
use crate::error::Failure;
use crate::shell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

const STREAMS: u64 = 20_000;
const PARTITIONS: u64 = 32;
/// Small segments, so that the workload seals them and merges their indexes.
const SETTINGS: [(&str, &str); 1] = [("SIERRA_SEGMENT__SIZE_BYTES", "2097152")];
/// The concurrency levels of the training workload, as (clients, pipeline depth, share of the requests out of 32).
const SHAPES: [(usize, usize, u64); 3] = [(64, 16, 23), (64, 1, 8), (1, 1, 1)];
/// Request counts are divided by this number when the training workload runs against a cluster.
const CLUSTER_DIVISOR: u64 = 4;

/// Request templates, each with the number of times to send it. `{stream}` and `{partition}` are replaced with random
/// values, and `{new}` with a unique value.
const APPENDS: [(&str, u64); 5] = [
    ("EAPPEND order-{stream} Placed PAYLOAD {payload}", 320_000),
    ("EAPPEND cart-{new} Opened EXPECTED_VERSION empty PAYLOAD {payload} METADATA {}", 64_000),
    (
        "EMAPPEND 550e8400-e29b-41d4-a716-446655440000 from-{stream} Debited PAYLOAD {payload} to-{stream} Credited PAYLOAD {payload}",
        16_000,
    ),
    (
        "EWRITE signup-{new} KEY users CHECK TAG mail:{new} EVENT user-{new} Registered TAG mail:{new} PAYLOAD {payload}",
        64_000,
    ),
    (
        "EWRITE * KEY course-{partition} CHECK STREAM seat-{new} empty CHECK NAME Enrolled TAG student:{new} EVENT seat-{new} Enrolled TAG course:{stream} TAG student:{new} PAYLOAD {payload}",
        16_000,
    ),
];
const READS: [(&str, u64); 14] = [
    ("ESCAN order-{stream} - +", 64_000),
    ("ESCAN order-{stream} - + FIELDS 3 stream_version event_name payload", 64_000),
    ("ESCAN order-{stream} + - COUNT 10", 32_000),
    ("ESVER order-{stream}", 32_000),
    ("EGET 550e8400-e29b-41d4-a716-4466554{stream}", 8_000),
    ("EPSCAN {partition} 100 + COUNT 100", 2_000),
    ("EREAD PARTITIONS {partition} FROM 0 COUNT 100", 2_000),
    ("EALL 0 COUNT 100", 2_000),
    ("EALL 0 ORDERED COUNT 100", 2_000),
    ("EALL 0 NAME Opened COUNT 100", 1_000),
    ("EALL 0 ORDERED NAME Opened OR PREFIX order- COUNT 100", 500),
    ("EREAD PARTITIONS {partition} FROM 0 PREFIX cart- COUNT 100", 1_000),
    ("EREAD KEY course-{partition} TAG course:{stream}", 8_000),
    ("EREAD KEY users COUNT 100", 1_000),
];

/// Generates requests by filling in the placeholders of the template `pattern`.
struct Lines<'a> {
    pattern: &'a str,
    /// The number of requests so far, in all workloads.
    sent: &'a mut u64,
    bytes: Vec<u8>,
}

impl Source for Lines<'_> {
    fn request(&mut self, _: u64, _: usize) -> &[u8] {
        *self.sent += 1;
        let random = mix(*self.sent);
        let line = self
            .pattern
            .replace("{stream}", &format!("{:05}", random % STREAMS))
            .replace("{partition}", &(random % PARTITIONS).to_string())
            .replace("{new}", &self.sent.to_string())
            .replace("{payload}", &"x".repeat(PAYLOAD_BYTES));
        self.bytes = command(&Vec::from_iter(line.split(' ')));
        &self.bytes
    }
}

/// Runs the PGO training workload on the server `binary`, with its data in the new directory `dir`. Every process is
/// shut down cleanly, because it writes its profile data only on exit.
pub(crate) fn train(binary: &Path, dir: &Path) -> Result<(), Failure> {
    let start = || Server::start_with(binary, &dir.join("single"), &SETTINGS);
    let mut sent = 0;
    let server = start()?;
    send(&[server.address], &APPENDS, 1, &mut sent)?;
    server.stop(StopKind::Polite)?;
    // After the restart, the first read of each stream misses the caches.
    let server = start()?;
    send(&[server.address], &READS, 1, &mut sent)?;
    subscribe(server.address)?;
    send(&[server.address], &APPENDS, 2, &mut sent)?;
    run_tools(binary, dir, server.address)?;
    server.stop(StopKind::Polite)?;

    let nodes = start_cluster(binary, &dir.join("cluster"), 3, &[])?;
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.address));
    send(&addresses, &APPENDS, CLUSTER_DIVISOR, &mut sent)?;
    send(&addresses, &READS, CLUSTER_DIVISOR, &mut sent)?;
    nodes.into_iter().try_for_each(|node| node.stop(StopKind::Polite))
}

fn send(
    addresses: &[SocketAddr],
    requests: &[(&str, u64)],
    divisor: u64,
    sent: &mut u64,
) -> Result<(), Failure> {
    for &(pattern, count) in requests {
        println!("training with {pattern}");
        for (clients, pipeline, share) in SHAPES {
            let until = StopCondition::Requests(count * share / 32 / divisor);
            let mut lines = Lines { pattern, sent, bytes: Vec::new() };
            load::run(addresses, Load { clients, pipeline, until }, &mut lines)?;
        }
    }
    Ok(())
}

/// Subscribes to a quarter of the partitions, and discards their events until the server stops.
fn subscribe(address: SocketAddr) -> Result<(), Failure> {
    let begin = || {
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(&command(&["EPSUB", "0-7", "FROM", "0"]))?;
        let mut first = [0];
        stream.read_exact(&mut first)?;
        if first == *b"-" {
            return Err(std::io::Error::other("the server refused EPSUB"));
        }
        std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        Ok(())
    };
    begin().map_err(|source| Failure::Load { addresses: vec![address], source })
}

/// Backs the server up, restores and verifies the backup, and imports a dump into a new server.
fn run_tools(binary: &Path, dir: &Path, address: SocketAddr) -> Result<(), Failure> {
    let (program, address) = (&binary.to_string_lossy(), &address.to_string());
    let tool = |arguments: &[&str]| shell::output(dir, program, arguments);
    tool(&["backup", "--server", address, "--rate", "0", "backup"])?;
    tool(&["restore", "backup", "restored"])?;
    tool(&["verify", "restored"])?;
    let dump = dir.join("dump.jsonl");
    let events = tool(&["dump", "--server", address, "--partition", "0"])?;
    std::fs::write(&dump, events).map_err(Failure::file(&dump))?;
    let empty = Server::start_with(binary, &dir.join("imported"), &SETTINGS)?;
    tool(&["import", "--server", &empty.address.to_string(), "dump.jsonl"])?;
    empty.stop(StopKind::Polite)
}
