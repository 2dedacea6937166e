//! Measures memory per event and startup time.

use super::process::StopKind;
use super::report::{mib, micros};
use super::request::{Operation, PAYLOAD_BYTES};
use super::rounds::Results;
use super::rows::FEW_STREAMS;
use super::server::Server;
use super::sides::Bench;
use super::streams::{Order, Requests};
use crate::error::Failure;
use std::time::Duration;

/// The payload size for the startup benchmark. It is large, so that few events produce a large data directory.
const STARTUP_PAYLOAD_BYTES: usize = 4_096;

/// Measures memory per event and startup time, if the options enable them, and adds them to `results`.
pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    if bench.options.memory_events > 0 {
        results.facts.push(memory(bench)?);
    }
    if bench.options.startup_gb > 0.0 && !bench.options.noise {
        results.facts.push(startup(bench)?);
    }
    Ok(())
}

fn memory(bench: &Bench<'_>) -> Result<(String, String), Failure> {
    let (events, mut figures) = (bench.options.memory_events, Vec::new());
    for (nth, side) in bench.pair()?.iter().enumerate() {
        let server = side.start(&bench.dir.join(nth.to_string()), &bench.options.set)?;
        let idle = server.process.resident_bytes()?;
        fill(&server, PAYLOAD_BYTES, events)?;
        let each = server.process.resident_bytes()?.saturating_sub(idle) / events;
        server.stop(StopKind::Kill)?;
        figures.push(format!("{} {each} B ({} when empty)", side.name, mib(idle)));
    }
    Ok((format!("memory per event at {events} events"), figures.join(", ")))
}

fn startup(bench: &Bench<'_>) -> Result<(String, String), Failure> {
    let bytes = Duration::from_secs_f64(bench.options.startup_gb).as_nanos(); // 1 GB = 10^9 B
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    let ours = bench.ours()?;
    let start = || ours.start(&bench.dir.join("startup"), &bench.options.set);
    let server = start()?;
    fill(&server, STARTUP_PAYLOAD_BYTES, bytes / STARTUP_PAYLOAD_BYTES as u64)?;
    server.stop(StopKind::Polite)?;
    let server = start()?;
    let after_stop = micros(server.started_in);
    // These appends give the killed server something to recover.
    fill(&server, STARTUP_PAYLOAD_BYTES, FEW_STREAMS)?;
    server.stop(StopKind::Kill)?;
    let after_kill = micros(start()?.started_in);
    let times = format!("{after_stop} after a clean shutdown, {after_kill} after kill -9");
    Ok((format!("startup of SierraDB with {}", mib(bytes)), times))
}

fn fill(server: &Server, payload_bytes: usize, events: u64) -> Result<(), Failure> {
    let append = Operation::Append { payload_bytes };
    Requests::new(server.kind, append, FEW_STREAMS, Order::InTurn).send(server, events)
}
