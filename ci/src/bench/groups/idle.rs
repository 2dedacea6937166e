//! The cost of groups that no worker is reading: CPU time per append, and disk writes while nothing is appended.
//!
//! Each group first delivers one batch, which is acknowledged. Once the groups are saved and closed, the server must
//! write nothing to disk for 10 seconds.

use super::worker::{self, Worker};
use crate::bench::load::{self, Load, StopCondition};
use crate::bench::options::Setting;
use crate::bench::page::Threshold;
use crate::bench::process::wait_after_appends;
use crate::bench::request::{APPEND, Kind};
use crate::bench::rounds::{Comparison, Results, Round, Sample, TargetMetric};
use crate::bench::rows::{DEFAULT_ROUND_TIME, FEW_STREAMS, Group, MANY_APPENDS, Row};
use crate::bench::server::Server;
use crate::bench::sides::Bench;
use crate::bench::streams::{Order, Requests};
use crate::error::Failure;
use std::time::Duration;
use std::{io, thread};

const GROUPS: usize = 1_000;
/// The interval at which the server saves the changed positions of consumer groups.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) const ROW: Row = Row {
    name: "append beside 1,000 idle groups, 64 clients",
    rate_min: None,
    cpu_max: Some(1.05),
    ..MANY_APPENDS
};

/// Compares appends on a server that has idle consumer groups with appends on a server that has no groups.
pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    let (grouped, plain) = (start(bench, "groups")?, start(bench, "plain")?);
    println!("creating {GROUPS} groups");
    for group in (0..GROUPS).map(|nth| format!("idle-{nth}")) {
        worker::create_group(&grouped, &group)?;
        read_once(&grouped, &group)
            .map_err(|source| Failure::Load { addresses: vec![grouped.address], source })?;
    }
    // One save records the positions, and the next one closes the idle groups.
    thread::sleep(3 * SAVE_INTERVAL);
    wait_after_appends(&[&grouped.process, &plain.process])?;
    results.limited.push(idle_writes(&grouped)?);
    let until = StopCondition::after(bench.options.round_time(DEFAULT_ROUND_TIME));
    let load = Load { clients: ROW.clients, pipeline: ROW.pipeline, until };
    let rounds = bench.options.round_count(Group::Groups.default_rounds());
    let sides = [("idle groups".to_owned(), grouped), ("no groups".to_owned(), plain)];
    results.compared.push(Comparison::measure_alternately(&ROW, rounds, sides, |server, seed| {
        Round::measure(&server.process, || {
            let measured =
                load::run(&[server.address], load, &mut appends(Order::Random { seed }))?;
            wait_after_appends(&[&server.process]).map(|()| Sample::from(measured))
        })
    })?);
    Ok(())
}

fn start(bench: &Bench<'_>, name: &str) -> Result<Server, Failure> {
    // Disable scrubbing, which would write its progress to disk.
    let settings = bench.settings([Setting::new("scrub.interval_hours", 0)]);
    let server = bench.ours()?.start(&bench.dir.join(name), &settings)?;
    appends(Order::InTurn).send(&server, FEW_STREAMS).map(|()| server)
}

fn appends(order: Order) -> Requests {
    Requests::new(Kind::SierraDb, APPEND, FEW_STREAMS, order)
}

fn read_once(server: &Server, group: &str) -> io::Result<()> {
    let mut worker = Worker::connect(server, group, 0, "")?;
    worker.request_batch()?;
    worker.receive_batch()?;
    worker.acknowledge()
}

/// Measures the bytes that the idle server writes to disk during two save intervals. The target is zero.
fn idle_writes(server: &Server) -> Result<TargetMetric, Failure> {
    let (written, time) = (|| server.process.proc_field("io", "write_bytes"), 2 * SAVE_INTERVAL);
    let before = written()?;
    thread::sleep(time);
    let bytes = written()? - before;
    Ok(TargetMetric {
        name: format!("written to disk in {time:?} with {GROUPS} idle groups"),
        text: format!("{bytes} B"),
        value: bytes as f64,
        mark: Threshold::AtMost(0.0),
    })
}
