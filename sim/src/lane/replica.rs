//! The harness of the replication simulation: runs one program per machine, linked by queues that may lose, duplicate
//! and reorder messages.
//!
//! The harness is independent of the programs. They get an `Io` and their links at each start, and a checker inspects
//! the disks at the end. All machines share one thread and one virtual clock.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_io::sim::{CrashKind, Knobs, SectorWrites, SimConfig, SimHost, run_with};
use sierradb_io::{ClusterLink, Io, NodeId, Prng, Shutdown, Site};

use super::everything::Options;
use super::global_sleep;
use crate::campaign::panic_text;
use crate::link::queue::{HoldFilter, NetConditions, QueueNetwork, TrafficCounts};
use crate::nemesis::act::{Act, LEADER_BASE, PartitionKind, ScheduledAct};
use crate::nemesis::corruption::CorruptBytes;
use crate::nemesis::machine;
use crate::nemesis::recipe::{self, RecipeParams};
use crate::trace::{Actor, Event, Trace, TraceMode, keep_lines};
use crate::violation::{CheckResult, Violation};

/// Duration of the fault phase. It includes the few seconds that a new cluster needs to form.
const FAULTS_MS: u64 = 13_000;

const RESTART_DELAY_MS: u64 = 100;

/// Time limit for background work to finish after the faults end, and the polling interval.
const SETTLE_MS: (u64, u64) = (60_000, 500);

/// If no replica commits an event for this long, none is catching up.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);

/// The parameters of one replication simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSpec {
    /// The seed from which all random choices of the simulation are derived.
    pub seed: u64,
    /// Number of machines.
    pub nodes: u8,
    /// Duration of the fault phase.
    pub faults_ms: u64,
    /// Duration of the fault-free phase before the disks are checked.
    pub quiet_ms: u64,
    /// Network conditions during the fault phase.
    pub network: NetConditions,
    /// The scheduled faults, such as crashes, network partitions and disk faults.
    pub nemesis: Vec<ScheduledAct>,
    /// Names of the enabled deliberate bugs.
    #[serde(skip)]
    pub mutants: BTreeSet<String>,
    /// Whether to record every trace event.
    #[serde(skip)]
    pub keeps_events: bool,
}

impl ReplicaSpec {
    /// Generates the simulation parameters for `seed`, with three or five machines and random network conditions.
    pub fn generate(seed: u64) -> Self {
        let mut rng = Prng::new(seed ^ 0x6c61_6e65_0000_0002);
        let nodes = rng.pick(&[3, 3, 3, 5]).copied().unwrap_or(3);
        Self::generate_for(seed, nodes, &mut rng)
    }

    /// Generates random simulation parameters for a cluster of `nodes` machines.
    pub fn generate_for(seed: u64, nodes: u8, rng: &mut Prng) -> Self {
        let longest = rng.pick(&[500, 5_000, 80_000]).copied().unwrap_or(500);
        let mut permille = || rng.pick(&[0, 0, 10, 200]).copied().unwrap_or(0);
        let (lost_permille, repeated_permille) = (permille(), permille());
        let overtakes = rng.chance(1, 2);
        let network =
            NetConditions { delay_us: (100, longest), lost_permille, repeated_permille, overtakes };
        let scene = RecipeParams { faults_ms: FAULTS_MS, nodes, clients: 0 };
        let nemesis = recipe::plan_for_replicas(seed, &scene);
        let (faults_ms, quiet_ms, mutants) = (scene.faults_ms, 10_000, BTreeSet::new());
        Self { seed, nodes, faults_ms, quiet_ms, network, nemesis, mutants, keeps_events: false }
    }

    pub(super) fn with_options(&self, options: &Options) -> Self {
        Self {
            mutants: options.mutants.clone(),
            keeps_events: options.keeps_events,
            ..self.clone()
        }
    }
}

/// The environment that a simulated node's program receives at each start.
#[derive(Clone)]
pub struct NodeEnv {
    /// The machine's I/O interface.
    pub io: Io,
    /// The link to other nodes. The program chooses which peers to connect to.
    pub link: Arc<dyn ClusterLink>,
    /// All nodes of the run, including this one.
    pub nodes: Vec<NodeId>,
    /// Cancelled to ask the program to stop.
    pub stop: Shutdown,
    /// Cancelled when the fault phase ends.
    pub calm: Shutdown,
    /// Cancelled when no new work may start, so that replicas can catch up before the run ends.
    pub rest: Shutdown,
    /// All machines. Only checkers may use them.
    pub machines: Vec<SimHost>,
}

impl NodeEnv {
    /// Traces an event of this node's clients, which share the node's number: those of `n2` are `c2`.
    pub(super) fn trace_client(&self, kind: &'static str, fields: impl FnOnce() -> String) {
        let NodeId(own) = self.link.local();
        if let Some(machine) = self.machines.get(own as usize - 1) {
            machine.trace_text(kind, || format!("by=c{own} {}", fields()));
        }
    }
}

/// Signals for the end of the faults and the end of the workload.
#[derive(Clone, Default)]
struct PhaseSignals {
    calm: Shutdown,
    rest: Shutdown,
}

/// The result and statistics of one replication simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The checker's result. A panic counts as a violation.
    pub result: CheckResult,
    /// Hash of the trace, which is equal for identical runs; 0 after a panic.
    pub trace_hash: u128,
    /// Message counters.
    pub traffic: TrafficCounts,
    /// Number of program starts.
    pub boots: u64,
    /// How often each coverage mark (instrumented code location) was reached, summed over all machines.
    pub marks: BTreeMap<Site, u64>,
    /// The time at which the run ended, in microseconds.
    pub end_us: u64,
    /// All trace events, if they were recorded.
    pub events: Vec<Event>,
}

/// Hooks through which fault injection queries and controls the system under test.
pub trait ClusterHooks {
    /// Returns the zero-based machine number of the last known leader.
    fn leader(&self) -> Option<usize> {
        None
    }

    /// Transfers leadership to a machine.
    fn transfer_leadership(&self, _to: usize) {}

    /// Flips a bit of a stored frame, as in [`Act::Rot`].
    fn inject_bit_rot(&self, _number: usize, _machine: &SimHost, _back: u64, _byte: u64, _bit: u8) {
    }

    /// Returns whether a program has found a violation, which ends the run.
    fn has_failed(&self) -> bool {
        false
    }

    /// Records the effects of an [`Act::Corrupt`].
    fn record_corrupt_bytes(&self, _hits: Vec<CorruptBytes>) {}

    /// Returns whether the programs have finished their background work. The run waits up to a minute for this.
    fn is_idle(&self) -> bool {
        true
    }

    /// Returns the simulated time at which a replica last committed new events.
    fn last_commit(&self) -> Option<Duration> {
        None
    }
}

/// No-op hooks for programs without a leader or a known file format.
impl ClusterHooks for () {}

/// Runs `program` on every machine of `spec` through the fault phase and the fault-free phase, then calls `check` on
/// the disks.
pub fn run<F: Future<Output = ()>>(
    spec: &ReplicaSpec,
    insight: &impl ClusterHooks,
    program: impl Fn(NodeEnv) -> F,
    check: impl FnOnce(&[SimHost]) -> CheckResult,
) -> Outcome {
    // The machines and the trace outlive the simulation, so that a panic can be explained too.
    let nodes: Vec<Node> = (1..=spec.nodes).map(|it| Node::new(spec, it)).collect();
    let mut trace = Trace::new(if spec.keeps_events { TraceMode::Events } else { TraceMode::Hash });
    let run = || {
        let (nodes, trace) = (&nodes, &mut trace);
        run_with(spec.seed, SimConfig::default(), |world| async move {
            simulate(spec, insight, world, nodes, trace, &program, check).await
        })
    };
    let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| {
        let result = Err(Violation::new("panic", "program", panic_text(payload.as_ref())));
        let (traffic, marks) = (TrafficCounts::default(), BTreeMap::new());
        Outcome { result, trace_hash: 0, traffic, boots: 0, marks, end_us: 0, events: Vec::new() }
    });
    let end_us = nodes.iter().map(|it| now_us(&it.host)).max().unwrap_or(0);
    let lines = Vec::from_iter(nodes.iter().map(|it| it.host.trace_lines()));
    let mut events = trace.merge_host_traces(&lines);
    events.retain(|it| it.kind != "host.kill" || it.t_us < end_us); // omit the teardown
    Outcome { end_us, events, ..outcome }
}

/// Returns a machine's simulated time in microseconds.
pub(super) fn now_us(host: &SimHost) -> u64 {
    u64::try_from(host.sim_time().as_micros()).unwrap_or(u64::MAX)
}

async fn simulate<F: Future<Output = ()>>(
    spec: &ReplicaSpec,
    insight: &impl ClusterHooks,
    world: SimHost,
    nodes: &[Node],
    trace: &mut Trace,
    program: &impl Fn(NodeEnv) -> F,
    check: impl FnOnce(&[SimHost]) -> CheckResult,
) -> Outcome {
    let board = QueueNetwork::new(spec.seed, world.clone(), spec.network);
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let (hours, machines) = (PhaseSignals::default(), nodes.iter().map(|node| node.host.clone()));
    let machines: Vec<SimHost> = machines.collect();
    if spec.keeps_events {
        board.trace_to(machines.clone());
    }
    // This needs no waker, because it is polled after the programs whenever they are.
    let failed = std::future::poll_fn(|_| {
        let has_panicked = machines.iter().any(|it| !it.panics().is_empty());
        if has_panicked || insight.has_failed() { Poll::Ready(()) } else { Poll::Pending }
    });
    let lives = nodes
        .iter()
        .map(|node| node.run_with_restarts(&board, &ids, &machines, hours.clone(), program));
    let cast = (0..nodes.len()).collect();
    let struck = BTreeMap::new();
    let stage = FaultInjector { nodes, trace, board: &board, insight, cast, struck };
    tokio::select! {
        biased; // inject faults before polling the programs
        () = run_fault_schedule(spec, &world, stage, &hours) => {}
        _ = futures_util::future::join_all(lives) => {}
        () = failed => {}
    }
    let hosts: Vec<SimHost> = nodes.iter().map(|node| node.host.clone()).collect();
    hosts.iter().for_each(SimHost::kill);
    let panics: Vec<String> = hosts.iter().flat_map(SimHost::panics).collect();
    let result = match panics.first() {
        Some(text) => Err(Violation::new("panic", "program", text.clone())),
        None => check(&hosts),
    };
    let traffic = board.traffic();
    let mut trace_hash = u128::from(traffic.received) << 64 | u128::from(traffic.lost);
    for host in &hosts {
        trace_hash = trace_hash.rotate_left(7) ^ host.trace_hash();
    }
    let boots = hosts.iter().map(SimHost::boot_count).sum();
    let mut marks = BTreeMap::new();
    for (site, hits) in hosts.iter().flat_map(SimHost::marks) {
        *marks.entry(site).or_default() += hits;
    }
    Outcome { result, trace_hash, traffic, boots, marks, end_us: 0, events: Vec::new() }
}

struct Node {
    id: NodeId,
    host: SimHost,
    down_ms: Cell<u64>,
    stop: RefCell<Shutdown>,
}

impl Node {
    fn new(spec: &ReplicaSpec, number: u8) -> Self {
        let seed = spec.seed;
        let mut config = SimConfig {
            mutants: spec.mutants.clone(),
            host: number.into(),
            least_knobs: crate::config::minimised_knobs(seed),
            // Make sector writes atomic, because a torn sector could corrupt synced data, which this simulation's
            // checkers do not expect.
            sectors: SectorWrites::Atomic,
            ..SimConfig::swarm(seed)
        };
        if spec.keeps_events {
            keep_lines(&mut config);
        }
        crate::reader::recompute::enable(&mut config);
        if config.read_log.is_some() {
            config.read_log = Some(|_, _, _| None); // other lanes run the checks that read the log
        }
        Self {
            id: NodeId(number.into()),
            host: SimHost::new(seed, config),
            down_ms: Cell::new(RESTART_DELAY_MS),
            stop: RefCell::new(Shutdown::new()),
        }
    }

    async fn run_with_restarts<F: Future<Output = ()>>(
        &self,
        board: &Arc<QueueNetwork>,
        nodes: &[NodeId],
        machines: &[SimHost],
        PhaseSignals { calm, rest }: PhaseSignals,
        program: &impl Fn(NodeEnv) -> F,
    ) {
        loop {
            let stop = Shutdown::new();
            *self.stop.borrow_mut() = stop.clone();
            let (io, link) = (self.host.boot(), board.attach(self.id));
            let (nodes, machines) = (nodes.to_vec(), machines.to_vec());
            let (calm, rest) = (calm.clone(), rest.clone());
            let body = program(NodeEnv { io, link, nodes, stop, calm, rest, machines });
            self.host.until_crash(body).await;
            self.host.kill();
            board.detach(self.id);
            global_sleep(Duration::from_millis(self.down_ms.replace(RESTART_DELAY_MS))).await;
        }
    }

    fn crash(&self, kind: CrashKind, down_ms: u64) {
        if self.host.is_up() {
            self.down_ms.set(down_ms);
            match kind {
                CrashKind::Kill => self.host.kill(),
                CrashKind::Power => self.host.power_loss(),
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FaultEdge {
    Ends,
    Begins,
}

struct FaultInjector<'a, I> {
    nodes: &'a [Node],
    trace: &'a mut Trace,
    board: &'a QueueNetwork,
    insight: &'a I,
    /// The node index for each leader-relative node number: entry 0 is the leader as of the last `Act::Cast`, entry 1
    /// the next node, and so on.
    cast: Vec<usize>,
    /// The resolved node and peer of each active fault, saved because the mapping in `cast` may change before the fault
    /// ends.
    struck: BTreeMap<usize, (usize, usize)>,
}

impl<I: ClusterHooks> FaultInjector<'_, I> {
    fn begin_fault(&mut self, number: usize, act: &Act) {
        let peer = if let Act::Part { peer, .. } = act { *peer } else { act.node() };
        let (at, peer_at) = (self.node_index(act.node()), self.node_index(peer));
        self.struck.insert(number, (at, peer_at));
        let Some(node) = self.nodes.get(at) else { return };
        if *act != Act::Cast {
            self.trace.record_act(now_us(&node.host), act, at, |_| peer_at);
        }
        match act {
            Act::Cast => {
                let first = self.insight.leader().unwrap_or(0);
                self.cast = (0..self.nodes.len()).map(|it| it + first).collect();
            }
            Act::HandOver { .. } => self.insight.transfer_leadership(at),
            Act::Part { how, .. } => self.set_partition((at, peer_at), *how, FaultEdge::Begins),
            Act::Kill { down_ms, .. } => node.crash(CrashKind::Kill, *down_ms),
            Act::Power { down_ms, .. } => node.crash(CrashKind::Power, *down_ms),
            Act::Stop { down_ms, .. } => {
                node.down_ms.set(*down_ms);
                node.stop.borrow().cancel();
            }
            Act::Crash { down_ms, .. } => {
                node.down_ms.set(*down_ms);
                machine::inject(&node.host, act);
            }
            Act::Corrupt { what, .. } => {
                let machines: Vec<_> = self.nodes.iter().map(|it| it.host.clone()).collect();
                self.insight.record_corrupt_bytes(what.inject(&node.host, &machines));
            }
            Act::Rot { back, byte, bit, .. } => {
                self.insight.inject_bit_rot(at, &node.host, *back, *byte, *bit);
            }
            _ => machine::inject(&node.host, act),
        }
    }

    fn end_fault(&mut self, number: usize, act: &Act) {
        let Some(ends) = self.struck.remove(&number) else { return };
        match act {
            Act::Part { how, .. } => self.set_partition(ends, *how, FaultEdge::Ends),
            _ => {
                if let Some(node) = self.nodes.get(ends.0) {
                    machine::end_fault(&node.host, act);
                }
            }
        }
    }

    /// Resolves an absolute or leader-relative node number to a node index.
    fn node_index(&self, number: u8) -> usize {
        let count = self.nodes.len().max(1);
        let part = number.checked_sub(LEADER_BASE).map(|part| usize::from(part) % count);
        let node = part.and_then(|part| self.cast.get(part).copied());
        node.unwrap_or(number.into()) % count
    }

    fn set_partition(&self, (at, peer_at): (usize, usize), how: PartitionKind, edge: FaultEdge) {
        let (Some(node), Some(peer)) = (self.nodes.get(at), self.nodes.get(peer_at)) else {
            return;
        };
        let is_one_way = !matches!(how, PartitionKind::Both | PartitionKind::Held);
        let back = (!is_one_way).then_some((peer.id, node.id));
        for (from, to) in [Some((node.id, peer.id)), back].into_iter().flatten() {
            match how {
                _ if from == to => {}
                _ if matches!(edge, FaultEdge::Ends) => self.board.heal(from, to),
                PartitionKind::Held => self.board.hold(from, to, HoldFilter::All),
                PartitionKind::LateRequests => self.board.hold(from, to, HoldFilter::Requests),
                PartitionKind::SomeLateRequests => {
                    self.board.hold(from, to, HoldFilter::SomeRequests)
                }
                PartitionKind::LateEntries => self.board.hold(from, to, HoldFilter::Entries),
                PartitionKind::Both | PartitionKind::OneWay => self.board.cut(from, to),
            }
        }
    }
}

/// Executes the fault schedule, then heals all faults and waits for the run to end.
async fn run_fault_schedule<I: ClusterHooks>(
    spec: &ReplicaSpec,
    world: &SimHost,
    mut stage: FaultInjector<'_, I>,
    hours: &PhaseSignals,
) {
    let edges = |(number, it): (usize, &ScheduledAct)| {
        let until = it.at_ms + it.act.duration_ms();
        [(it.at_ms, FaultEdge::Begins, number), (until, FaultEdge::Ends, number)]
    };
    let mut plan: Vec<(u64, FaultEdge, usize)> =
        spec.nemesis.iter().enumerate().flat_map(edges).collect();
    plan.sort_by_key(|(at_ms, edge, _)| (*at_ms, *edge));
    for (at_ms, edge, number) in plan.into_iter().filter(|it| it.0 < spec.faults_ms) {
        sleep_until(world, at_ms).await;
        let Some(ScheduledAct { act, .. }) = spec.nemesis.get(number) else { continue };
        match edge {
            FaultEdge::Begins => stage.begin_fault(number, act),
            FaultEdge::Ends => stage.end_fault(number, act),
        }
    }
    sleep_until(world, spec.faults_ms).await;
    stage.board.set_conditions(NetConditions::default());
    for node in stage.nodes {
        node.host.clear_faults();
        node.host.resume();
        stage.nodes.iter().for_each(|peer| stage.board.heal(node.id, peer.id));
    }
    stage.trace.record(now_us(world), Actor::World, "faults.end", &[]);
    hours.calm.cancel();
    sleep_until(world, spec.faults_ms + spec.quiet_ms * 6 / 10).await;
    let mut late_ms = 0;
    while !stage.insight.is_idle() && late_ms < SETTLE_MS.0 {
        late_ms += SETTLE_MS.1;
        global_sleep(Duration::from_millis(SETTLE_MS.1)).await;
    }
    hours.rest.cancel();
    let seal_waits = || -> u64 {
        stage.nodes.iter().map(|it| it.host.mark_hits("segment.roll_waits_for_seal")).sum()
    };
    let seal_waits_before = seal_waits();
    sleep_until(world, spec.faults_ms + spec.quiet_ms + late_ms).await;
    if Knobs::current() == Knobs::Usual && seal_waits() == seal_waits_before {
        return;
    }
    // With lowered limits, or a disk that cannot seal small segments any faster, clients can write as fast as a replica
    // catches up, so its whole backlog may remain.
    let is_recent = |at: Duration| world.sim_time() < at + CATCH_UP_PAUSE;
    while stage.insight.last_commit().is_some_and(is_recent) && late_ms < SETTLE_MS.0 {
        late_ms += SETTLE_MS.1;
        global_sleep(Duration::from_millis(SETTLE_MS.1)).await;
    }
}

async fn sleep_until(world: &SimHost, at_ms: u64) {
    global_sleep(Duration::from_millis(at_ms).saturating_sub(world.sim_time())).await;
}
