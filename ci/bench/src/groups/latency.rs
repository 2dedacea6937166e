//! The time from sending an append to receiving its event through a blocked `EGROUP READ`.

use super::worker::{self, Worker};
use crate::connection::Connection;
use crate::context::{Bench, Row, row};
use crate::load::Sample;
use crate::node::Node;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

const ROWS: [Row<()>; 1] = [row("append to blocked EGROUP READ", 1, 1, ())];
const GROUP: &str = "live";
/// The pause before each append, which gives the worker's request time to block on the server.
const PAUSE: Duration = Duration::from_millis(1);

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    for row in bench.begin(&ROWS)?.into_iter().flatten() {
        let node = bench.start(&bench.ours()?, &[])?;
        worker::create_group(&node, GROUP)?;
        bench.compare_nodes(row.name, [&node], |node, _| turn(node, bench.options.time()))?;
    }
    Ok(())
}

/// Appends one event at a time. The rate excludes the pauses between appends.
fn turn(node: &Node, time: Duration) -> Result<Sample> {
    let mut worker = Worker::connect(node, GROUP, 0, "BLOCK 0")?;
    let mut writer = Connection::open(node.address)?;
    let (since, mut sample) = (Instant::now(), Sample::default());
    while sample.requests == 0 || since.elapsed() < time {
        let append = worker::append(node.product, "order-1", sample.requests);
        worker.request_batch()?;
        std::thread::sleep(PAUSE);
        let sent_at = Instant::now();
        writer.send(&append)?;
        worker.receive_batch()?;
        let latency = sent_at.elapsed();
        writer.receive(|_| {})?;
        let (received, expected) = (std::mem::take(&mut worker.received), [sample.requests]);
        ensure!(received == expected, "received {received:?}, expected {expected:?}");
        sample.record(1, latency);
        sample.elapsed += latency;
        sample.requests += 1;
    }
    worker.acknowledge()?;
    Ok(sample)
}
