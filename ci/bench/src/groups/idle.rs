//! What groups that no worker is reading cost an append. Each group first delivers one batch, which is acknowledged.

use super::worker::{self, Worker};
use crate::cold::NO_SCRUBBING;
use crate::context::{Bench, Row, row};
use crate::streams::{self, FEW_STREAMS};
use anyhow::Result;
use std::time::Duration;

const ROWS: [Row<()>; 1] = [row("append beside 1,000 idle groups, 64 clients", 64, 1, ())];
const GROUPS: usize = 1_000;
/// The interval at which the server saves the changed positions of consumer groups.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let start = |name| bench.start(&bench.ours()?.named(name), &[NO_SCRUBBING]);
    let nodes = [start("idle groups")?, start("no groups")?];
    nodes.iter().try_for_each(|node| streams::fill(node, FEW_STREAMS, 1))?;
    println!("creating {GROUPS} groups");
    for group in (0..GROUPS).map(|nth| format!("idle-{nth}")) {
        worker::create_group(&nodes[0], &group)?;
        let mut worker = Worker::connect(&nodes[0], &group, 0, "")?;
        worker.request_batch()?;
        worker.receive_batch()?;
        worker.acknowledge()?;
    }
    // One save records the positions, and the next one closes the idle groups.
    std::thread::sleep(3 * SAVE_INTERVAL);
    for row in rows {
        let load = bench.load(row);
        bench
            .compare_nodes(row.name, &nodes, |node, seed| streams::append_turn(node, load, seed))?;
    }
    Ok(())
}
