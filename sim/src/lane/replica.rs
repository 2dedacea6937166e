//! The harness of the replication simulation: runs one program per machine, linked by queues that may lose, duplicate
//! and reorder messages.
//!
//! The harness is independent of the programs. They get an `Io` and their links at each start, and a checker inspects
//! the disks at the end. All machines share one thread and one virtual clock.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_io::sim::{CrashKind, SectorWrites, SimConfig, SimHost, run_with};
use sierradb_io::{ClusterLink, Io, NodeId, Prng, Shutdown, Site};

use super::world_sleep;
use crate::campaign::panic_text;
use crate::link::queue::{Held, Switchboard, Traffic, Weather};
use crate::nemesis::act::{Act, PARTS, Parted, Scheduled};
use crate::nemesis::machine;
use crate::nemesis::recipe::{self, Scene};
use crate::violation::{Checked, Violation};

/// Duration of the fault phase. It includes the few seconds that a new cluster needs to form.
const FAULTS_MS: u64 = 13_000;

/// Delay before restarting a program that has exited.
const START_AGAIN_MS: u64 = 100;

/// Time limit for background work to finish after the faults end, and the polling interval.
const SETTLE_MS: (u64, u64) = (60_000, 500);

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
    pub weather: Weather,
    /// The scheduled faults, such as crashes, network partitions and disk faults.
    pub nemesis: Vec<Scheduled>,
    /// Names of the enabled deliberate bugs.
    #[serde(default)]
    pub mutants: BTreeSet<String>,
}

impl ReplicaSpec {
    /// Generates the simulation parameters for `seed`, with three or five machines and random network conditions.
    pub fn draw(seed: u64) -> Self {
        let mut draw = Prng::new(seed ^ 0x6c61_6e65_0000_0002);
        let nodes = draw.pick(&[3, 3, 3, 5]).copied().unwrap_or(3);
        Self::draw_on(seed, nodes, &mut draw)
    }

    /// Generates random simulation parameters for a cluster of `nodes` machines.
    pub fn draw_on(seed: u64, nodes: u8, draw: &mut Prng) -> Self {
        let longest = draw.pick(&[500, 5_000, 80_000]).copied().unwrap_or(500);
        let mut permille = || draw.pick(&[0, 0, 10, 200]).copied().unwrap_or(0);
        let (lost_permille, repeated_permille) = (permille(), permille());
        let overtakes = draw.chance(1, 2);
        let weather =
            Weather { delay_us: (100, longest), lost_permille, repeated_permille, overtakes };
        let scene = Scene { faults_ms: FAULTS_MS, nodes, clients: 0 };
        let nemesis = recipe::plan_for_replicas(seed, &scene);
        let (faults_ms, quiet_ms, mutants) = (scene.faults_ms, 10_000, BTreeSet::new());
        Self { seed, nodes, faults_ms, quiet_ms, weather, nemesis, mutants }
    }
}

/// The environment that a simulated node's program receives at each start.
#[derive(Clone)]
pub struct Seat {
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

/// Signals for the end of the faults and the end of the workload.
#[derive(Clone, Default)]
struct Hours {
    calm: Shutdown,
    rest: Shutdown,
}

/// The result and statistics of one replication simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The checker's result. A panic counts as a violation.
    pub result: Checked,
    /// Hash of the trace, which is equal for identical runs; 0 after a panic.
    pub trace_hash: u128,
    /// Message counters.
    pub traffic: Traffic,
    /// Number of program starts.
    pub boots: u64,
    /// How often each coverage mark (instrumented code location) was reached, summed over all machines.
    pub marks: BTreeMap<Site, u64>,
}

/// Hooks through which fault injection queries and controls the system under test.
pub trait Insight {
    /// Returns the zero-based machine number of the last known leader.
    fn leader(&self) -> Option<usize>;

    /// Transfers leadership to a machine.
    fn hand_over(&self, to: usize);

    /// Flips a bit of a stored frame, as in [`Act::Rot`].
    fn rot(&self, number: usize, machine: &SimHost, back: u64, byte: u64, bit: u8);

    /// Returns whether the programs have finished their background work. The run waits up to a minute for this.
    fn is_settled(&self) -> bool {
        true
    }
}

/// No-op hooks for programs without a leader or a known file format.
impl Insight for () {
    fn leader(&self) -> Option<usize> {
        None
    }

    fn hand_over(&self, _: usize) {}

    fn rot(&self, _: usize, _: &SimHost, _: u64, _: u64, _: u8) {}
}

/// Runs `program` on every machine of `spec` through the fault phase and the fault-free phase, then calls `check` on
/// the disks.
pub fn run<F: Future<Output = ()>>(
    spec: &ReplicaSpec,
    insight: &impl Insight,
    program: impl Fn(Seat) -> F,
    check: impl FnOnce(&[SimHost]) -> Checked,
) -> Outcome {
    let run = || {
        run_with(spec.seed, SimConfig::default(), |world| async move {
            course(spec, insight, world, &program, check).await
        })
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| {
        let result = Err(Violation::new("panic", "program", panic_text(payload.as_ref())));
        let (traffic, marks) = (Traffic::default(), BTreeMap::new());
        Outcome { result, trace_hash: 0, traffic, boots: 0, marks }
    })
}

async fn course<F: Future<Output = ()>>(
    spec: &ReplicaSpec,
    insight: &impl Insight,
    world: SimHost,
    program: &impl Fn(Seat) -> F,
    check: impl FnOnce(&[SimHost]) -> Checked,
) -> Outcome {
    let board = Switchboard::new(spec.seed, world.clone(), spec.weather);
    let nodes: Vec<Node> = (1..=spec.nodes).map(|it| Node::new(spec, it)).collect();
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let (hours, machines) = (Hours::default(), nodes.iter().map(|node| node.host.clone()));
    let machines: Vec<SimHost> = machines.collect();
    let lives = nodes.iter().map(|node| node.live(&board, &ids, &machines, hours.clone(), program));
    let stage = Stage {
        nodes: &nodes,
        board: &board,
        insight,
        cast: (0..nodes.len()).collect(),
        struck: BTreeMap::new(),
    };
    tokio::select! {
        biased; // inject faults before polling the programs
        () = strike(spec, &world, stage, &hours) => {}
        _ = futures_util::future::join_all(lives) => {}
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
    let boots = hosts.iter().map(SimHost::boots).sum();
    let mut marks = BTreeMap::new();
    for (site, hits) in hosts.iter().flat_map(SimHost::marks) {
        *marks.entry(site).or_default() += hits;
    }
    Outcome { result, trace_hash, traffic, boots, marks }
}

/// A machine and its restart state.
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
            least_knobs: crate::config::least_knobs(seed),
            // Make sector writes atomic, because a torn sector could corrupt synced data, which this simulation's
            // checkers do not expect.
            sectors: SectorWrites::Atomic,
            ..SimConfig::swarm(seed)
        };
        crate::reader::recompute::enable(&mut config);
        if config.read_log.is_some() {
            config.read_log = Some(|_, _, _| None); // other lanes run the checks that read the log
        }
        Self {
            id: NodeId(number.into()),
            host: SimHost::new(seed, config),
            down_ms: Cell::new(START_AGAIN_MS),
            stop: RefCell::new(Shutdown::new()),
        }
    }

    /// Runs the program, and restarts it whenever it exits or crashes.
    async fn live<F: Future<Output = ()>>(
        &self,
        board: &Arc<Switchboard>,
        nodes: &[NodeId],
        machines: &[SimHost],
        Hours { calm, rest }: Hours,
        program: &impl Fn(Seat) -> F,
    ) {
        loop {
            let stop = Shutdown::new();
            *self.stop.borrow_mut() = stop.clone();
            let (io, link) = (self.host.boot(), board.attach(self.id));
            let (nodes, machines) = (nodes.to_vec(), machines.to_vec());
            let (calm, rest) = (calm.clone(), rest.clone());
            let body = program(Seat { io, link, nodes, stop, calm, rest, machines });
            self.host.until_crash(body).await;
            self.host.kill();
            board.detach(self.id);
            world_sleep(Duration::from_millis(self.down_ms.replace(START_AGAIN_MS))).await;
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

/// Whether a scheduled fault begins or ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Ends,
    Begins,
}

/// The nodes and links that faults are injected into.
struct Stage<'a, I> {
    nodes: &'a [Node],
    board: &'a Switchboard,
    insight: &'a I,
    /// The node index for each leader-relative node number: entry 0 is the leader as of the last `Act::Cast`, entry 1
    /// the next node, and so on.
    cast: Vec<usize>,
    /// The resolved node and peer of each active fault, saved because the mapping in `cast` may change before the fault
    /// ends.
    struck: BTreeMap<usize, (usize, usize)>,
}

impl<I: Insight> Stage<'_, I> {
    fn begin(&mut self, number: usize, act: &Act) {
        let peer = if let Act::Part { peer, .. } = act { *peer } else { act.node() };
        let (at, peer_at) = (self.place(act.node()), self.place(peer));
        self.struck.insert(number, (at, peer_at));
        let Some(node) = self.nodes.get(at) else { return };
        match act {
            Act::Cast => {
                let first = self.insight.leader().unwrap_or(0);
                self.cast = (0..self.nodes.len()).map(|it| it + first).collect();
            }
            Act::HandOver { .. } => self.insight.hand_over(at),
            Act::Part { how, .. } => self.part((at, peer_at), *how, Edge::Begins),
            Act::Kill { down_ms, .. } => node.crash(CrashKind::Kill, *down_ms),
            Act::Power { down_ms, .. } => node.crash(CrashKind::Power, *down_ms),
            Act::Stop { down_ms, .. } => {
                node.down_ms.set(*down_ms);
                node.stop.borrow().cancel();
            }
            Act::Crash { down_ms, .. } => {
                node.down_ms.set(*down_ms);
                machine::strike(&node.host, act);
            }
            Act::Rot { back, byte, bit, .. } => {
                self.insight.rot(at, &node.host, *back, *byte, *bit);
            }
            _ => machine::strike(&node.host, act),
        }
    }

    fn end(&mut self, number: usize, act: &Act) {
        let Some(ends) = self.struck.remove(&number) else { return };
        match act {
            Act::Part { how, .. } => self.part(ends, *how, Edge::Ends),
            _ => {
                if let Some(node) = self.nodes.get(ends.0) {
                    machine::relent(&node.host, act);
                }
            }
        }
    }

    /// Resolves an absolute or leader-relative node number to a node index.
    fn place(&self, number: u8) -> usize {
        let count = self.nodes.len().max(1);
        let part = number.checked_sub(PARTS).map(|part| usize::from(part) % count);
        let node = part.and_then(|part| self.cast.get(part).copied());
        node.unwrap_or(number.into()) % count
    }

    fn part(&self, (at, peer_at): (usize, usize), how: Parted, edge: Edge) {
        let (Some(node), Some(peer)) = (self.nodes.get(at), self.nodes.get(peer_at)) else {
            return;
        };
        let is_one_way = !matches!(how, Parted::Both | Parted::Held);
        let back = (!is_one_way).then_some((peer.id, node.id));
        for (from, to) in [Some((node.id, peer.id)), back].into_iter().flatten() {
            match (edge, how) {
                _ if from == to => {}
                (Edge::Ends, _) => self.board.heal(from, to),
                (Edge::Begins, Parted::Held) => self.board.hold(from, to, Held::All),
                (Edge::Begins, Parted::LateRequests) => self.board.hold(from, to, Held::Requests),
                (Edge::Begins, Parted::SomeLateRequests) => {
                    self.board.hold(from, to, Held::SomeRequests);
                }
                (Edge::Begins, Parted::LateEntries) => self.board.hold(from, to, Held::Entries),
                (Edge::Begins, Parted::Both | Parted::OneWay) => self.board.cut(from, to),
            }
        }
    }
}

/// Executes the fault schedule, then heals all faults and waits for the run to end.
async fn strike<I: Insight>(
    spec: &ReplicaSpec,
    world: &SimHost,
    mut stage: Stage<'_, I>,
    hours: &Hours,
) {
    let edges = |(number, it): (usize, &Scheduled)| {
        let until = it.at_ms + it.act.lasts_ms();
        [(it.at_ms, Edge::Begins, number), (until, Edge::Ends, number)]
    };
    let mut plan: Vec<(u64, Edge, usize)> =
        spec.nemesis.iter().enumerate().flat_map(edges).collect();
    plan.sort_by_key(|(at_ms, edge, _)| (*at_ms, *edge));
    for (at_ms, edge, number) in plan.into_iter().filter(|it| it.0 < spec.faults_ms) {
        until(world, at_ms).await;
        let Some(Scheduled { act, .. }) = spec.nemesis.get(number) else { continue };
        match edge {
            Edge::Begins => stage.begin(number, act),
            Edge::Ends => stage.end(number, act),
        }
    }
    until(world, spec.faults_ms).await;
    stage.board.set_weather(Weather::default());
    for node in stage.nodes {
        node.host.heal();
        node.host.resume();
        stage.nodes.iter().for_each(|peer| stage.board.heal(node.id, peer.id));
    }
    hours.calm.cancel();
    until(world, spec.faults_ms + spec.quiet_ms * 6 / 10).await;
    let mut late_ms = 0;
    while !stage.insight.is_settled() && late_ms < SETTLE_MS.0 {
        late_ms += SETTLE_MS.1;
        world_sleep(Duration::from_millis(SETTLE_MS.1)).await;
    }
    hours.rest.cancel();
    until(world, spec.faults_ms + spec.quiet_ms + late_ms).await;
}

async fn until(world: &SimHost, at_ms: u64) {
    world_sleep(Duration::from_millis(at_ms).saturating_sub(world.world_time())).await;
}
