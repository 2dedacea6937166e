//! The schedule of faults. Each round has one power cut, and ends when the cluster acknowledges appends again.
//!
//! The kinds of fault take turns, so that a short run has them all. Their targets and durations are random.

use crate::network::Route;
use crate::node::{NODE_COUNT, Node};
use crate::workload::{RECOVERY_TIMEOUT, Workload};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Long enough for a request in flight to time out, and for the next append to be refused.
const LONG_ISOLATION: Duration = Duration::from_secs(25);

/// A fault that precedes a power cut, and may outlast it.
#[derive(Debug, Default)]
struct Fault {
    paused: Option<usize>,
    blocked: Vec<Route>,
}

/// Starts the nodes, and runs `cuts` rounds. Returns a summary of the faults.
pub(crate) fn run(nodes: &mut [Node], workload: &Workload, cuts: u32) -> Result<String> {
    let (mut outages, mut pauses, mut partitions) = (0, 0, 0);
    nodes.iter_mut().try_for_each(Node::start)?;
    wait_for_progress(nodes, workload)?;
    for round in 0..cuts {
        let log =
            |what: &str| println!("{:8.3} s  {}/{cuts}  {what}", workload.seconds(), round + 1);
        let mut fault = Fault::draw(round);
        if let Some(active) = &fault {
            log(&format!("{active:?}"));
            pauses += u32::from(active.paused.is_some());
            partitions += u32::from(!active.blocked.is_empty());
            active.begin(nodes)?;
            sleep(if round % 20 == 2 { LONG_ISOLATION } else { draw_duration() });
        }
        if let Some(ended) = fault.take_if(|_| fastrand::bool()) {
            log("the fault ends");
            ended.end(nodes)?;
            sleep(Duration::from_millis(fastrand::u64(..1_000)));
        }
        let count = match round % 5 {
            0 => NODE_COUNT,
            2 => 2,
            _ => 1,
        };
        outages += u32::from(count == NODE_COUNT);
        let mut victims = fastrand::choose_multiple(nodes.iter_mut(), count);
        // All victims die before the first disk is copied, so that they lose power together.
        workload.during_burst(|| victims.iter_mut().try_for_each(|it| it.signal(Signal::KILL)))?;
        log(&format!("power cut of {:?}", victims.iter().map(|it| it.index).collect::<Vec<_>>()));
        victims.into_iter().try_for_each(Node::cut_power)?;
        // A node that has fallen behind returns first, and may have to form a majority.
        fault.map_or(Ok(()), |fault| fault.end(nodes))?;
        sleep(draw_duration());
        log("restart");
        nodes.iter_mut().try_for_each(Node::start)?;
        wait_for_progress(nodes, workload)?;
    }
    Ok(format!(
        "{cuts} power cuts ({outages} of all nodes), {pauses} pauses, {partitions} partitions"
    ))
}

impl Fault {
    fn draw(round: u32) -> Option<Self> {
        let node = fastrand::usize(..NODE_COUNT);
        let others = (0..NODE_COUNT).filter(|other| *other != node);
        let routes = others.flat_map(|to| [Route { from: node, to }, Route { from: to, to: node }]);
        let partition = |blocked| Some(Self { blocked, ..Self::default() });
        match round % 4 {
            0 => None,
            1 => Some(Self { paused: Some(node), ..Self::default() }),
            2 => partition(routes.collect()),
            _ => partition(fastrand::choose_multiple(routes, fastrand::usize(1..=2))),
        }
    }

    fn begin(&self, nodes: &mut [Node]) -> Result<()> {
        self.blocked.iter().try_for_each(Route::block)?;
        self.signal(nodes, Signal::STOP)
    }

    fn end(self, nodes: &mut [Node]) -> Result<()> {
        self.blocked.iter().try_for_each(Route::unblock)?;
        self.signal(nodes, Signal::CONT)
    }

    fn signal(&self, nodes: &mut [Node], signal: Signal) -> Result<()> {
        self.paused.and_then(|index| nodes.get_mut(index)).map_or(Ok(()), |it| it.signal(signal))
    }
}

/// Most durations are near that of an election, and some outlast the 8 seconds for which an append may wait.
fn draw_duration() -> Duration {
    let range = if fastrand::u8(..16) == 0 { 8_000..11_000 } else { 0..3_000 };
    Duration::from_millis(fastrand::u64(range))
}

fn wait_for_progress(nodes: &mut [Node], workload: &Workload) -> Result<()> {
    let start = Instant::now();
    workload.reset_progress();
    while let Some(stalled) = workload.find_stalled()? {
        ensure!(
            start.elapsed() < RECOVERY_TIMEOUT,
            "{stalled} acknowledged too few appends in {RECOVERY_TIMEOUT:?} without faults"
        );
        sleep(Duration::from_millis(100));
        nodes.iter_mut().try_for_each(Node::check_running)?;
    }
    Ok(())
}
