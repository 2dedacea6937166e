//! Runs three real servers under power cuts, pauses and partitions, and checks that every stream is linearizable.
//!
//! This covers what simulation cannot: the operating system, the real link, threads and older releases. It shares no
//! code with the product.
//!
//! `cargo ci faults` starts this program as the first process of new PID, mount and network namespaces. However it ends,
//! the kernel then kills the servers and releases the mounts, loop devices, images and links.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "it tests real processes with real files, threads and time"
)]

mod client;
mod disk;
mod history;
mod nemesis;
mod network;
mod node;
mod shell;
mod workload;

use anyhow::{Context, Result, bail, ensure};
use node::{NODE_COUNT, Node};
use std::path::Path;
use std::process::ExitCode;
use workload::Workload;

fn main() -> ExitCode {
    match run() {
        Ok(summary) => {
            println!("PASSED: {summary}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("FAILED: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<String> {
    ensure!(
        std::process::id() == 1,
        "this program needs its own namespaces; run `cargo ci faults`"
    );
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [out, cuts, binary, first_binary] = arguments.as_slice() else {
        bail!("expected the arguments OUT CUTS BINARY BINARY_OF_NODE_0");
    };
    let (out, cuts) = (Path::new(out), cuts.parse()?);
    // The images and the names of the network namespaces are in /run, and disappear with this mount.
    shell::run("mount -t tmpfs tmpfs /run")?;
    network::create()?;
    let create = |index| Node::create(index, if index == 0 { first_binary } else { binary }, out);
    let mut nodes = (0..NODE_COUNT).map(create).collect::<Result<Vec<_>>>()?;
    let outcome = check(&mut nodes, cuts, out);
    if outcome.is_err() {
        for error in nodes.iter_mut().filter_map(|node| node.save_data(out).err()) {
            eprintln!("failed to save a data directory: {error:#}");
        }
    }
    outcome
}

fn check(nodes: &mut [Node], cuts: u32, out: &Path) -> Result<String> {
    let workload = Workload::new();
    let outcome = workload.run_during(|| nemesis::run(nodes, &workload, cuts));
    let outcome = outcome.and_then(|faults| workload.read_back().map(|()| faults));
    let history = workload.into_history();
    history.save(&out.join("history.txt")).context("failed to save the history")?;
    let faults = outcome?;
    nodes.iter_mut().try_for_each(Node::check_running)?;
    Ok(format!("{faults}; {}", history.judge(out)?))
}
