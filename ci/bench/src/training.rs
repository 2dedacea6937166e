//! The training workload for the profile-guided optimization in `cargo ci dist`.
//!
//! The compiler optimizes for size any code that this workload never runs. The workload therefore covers every code
//! path that is hot in production, even if no benchmark measures it: subscriptions, clusters, recovery and the
//! command-line tools.

use crate::context::{Bench, Setting};
use crate::load::{self, Load, Until};
use crate::request::{PAYLOAD, command};
use anyhow::{Result, ensure};
use ci::process::StopKind;
use ci::random::mix;
use ci::shell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

const STREAMS: u64 = 20_000;
const PARTITIONS: u64 = 32;
/// Small segments, so that the workload seals them and merges their indexes.
const SETTINGS: [Setting; 1] = [("segment.size_bytes", 2 << 20)];
/// The concurrency levels of the training workload, as (clients, pipeline depth, share of the requests out of 32).
const SHAPES: [(usize, u64, u64); 3] = [(64, 16, 23), (64, 1, 8), (1, 1, 1)];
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

/// Runs the training workload. Every process is shut down cleanly, because it writes its profile data only on exit.
pub(crate) fn run(bench: &Bench) -> Result<()> {
    bench.clear()?;
    let (ours, mut sent) = (bench.ours()?, 0);
    let node = bench.start(&ours, &SETTINGS)?;
    send(&[node.address], &APPENDS, 1, &mut sent)?;
    node.stop(StopKind::Polite)?;
    // After the restart, the first read of each stream misses the caches.
    let node = bench.start(&ours, &SETTINGS)?;
    send(&[node.address], &READS, 1, &mut sent)?;
    subscribe(node.address)?;
    send(&[node.address], &APPENDS, 2, &mut sent)?;
    run_tools(bench, node.address)?;
    node.stop(StopKind::Polite)?;

    let nodes = bench.start_cluster(&ours.named("cluster"), 3)?;
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.address));
    send(&addresses, &APPENDS, CLUSTER_DIVISOR, &mut sent)?;
    send(&addresses, &READS, CLUSTER_DIVISOR, &mut sent)?;
    nodes.into_iter().try_for_each(|node| node.stop(StopKind::Polite))
}

/// `sent` counts the requests of all calls, so that `{new}` never repeats.
fn send(
    addresses: &[SocketAddr],
    requests: &[(&str, u64)],
    divisor: u64,
    sent: &mut u64,
) -> Result<()> {
    for &(pattern, count) in requests {
        println!("training with {pattern}");
        for (clients, pipeline, share) in SHAPES {
            let load =
                Load { clients, pipeline, until: Until::Requests(count * share / 32 / divisor) };
            let request =
                |nth, out: &mut Vec<u8>| out.extend(command(&fill_in(pattern, *sent + nth)));
            *sent += load::resp(addresses, load, None, request)?.requests;
        }
    }
    Ok(())
}

fn fill_in(pattern: &str, number: u64) -> String {
    pattern
        .replace("{stream}", &format!("{:05}", mix(number) % STREAMS))
        .replace("{partition}", &(mix(number) % PARTITIONS).to_string())
        .replace("{new}", &number.to_string())
        .replace("{payload}", PAYLOAD)
}

/// Subscribes to a quarter of the partitions, and discards their events until the server stops.
fn subscribe(address: SocketAddr) -> Result<()> {
    let (mut stream, mut first) = (TcpStream::connect(address)?, [0]);
    stream.write_all(&command("EPSUB 0-7 FROM 0"))?;
    stream.read_exact(&mut first)?;
    ensure!(first != *b"-", "the server refused EPSUB");
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    Ok(())
}

/// Backs the server up, restores and verifies the backup, and imports a dump into a new server.
fn run_tools(bench: &Bench, address: SocketAddr) -> Result<()> {
    let (ours, address) = (bench.ours()?, &address.to_string());
    let tool =
        |arguments: &[&str]| shell::output(&bench.dir, &ours.binary.to_string_lossy(), arguments);
    tool(&["backup", "--server", address, "--rate", "0", "backup"])?;
    tool(&["restore", "backup", "restored"])?;
    tool(&["verify", "restored"])?;
    let events = tool(&["dump", "--server", address, "--partition", "0"])?;
    std::fs::write(bench.dir.join("dump.jsonl"), events)?;
    let empty = bench.start(&ours.named("imported"), &SETTINGS)?;
    tool(&["import", "--server", &empty.address.to_string(), "dump.jsonl"])?;
    empty.stop(StopKind::Polite)
}
