//! Lane 2: programs that speak only by messages, each on a machine of its own, over queues that may lose, repeat and
//! overtake what is sent.
//!
//! The lane knows nothing of what its programs do: they get an `Io` and their links at each start, and a checker looks
//! at the disks in the end. All machines share one thread and one virtual clock.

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

/// How long things go wrong: the nodes of a new cluster need some seconds to meet.
const FAULTS_MS: u64 = 13_000;

/// How long a program that ended by itself stays down.
const START_AGAIN_MS: u64 = 100;

/// How long programs may need for their own work once all is healthy, and how often they are asked.
const SETTLE_MS: (u64, u64) = (60_000, 500);

/// A run of lane 2.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSpec {
    /// Root of all keyed draws.
    pub seed: u64,
    /// Machines.
    pub nodes: u8,
    /// How long things go wrong.
    pub faults_ms: u64,
    /// How long everything is healthy after that, before the disks are looked at.
    pub quiet_ms: u64,
    /// What becomes of messages while things go wrong.
    pub weather: Weather,
    /// What goes wrong beside it.
    pub nemesis: Vec<Scheduled>,
    /// Deliberate bugs switched on.
    #[serde(default)]
    pub mutants: BTreeSet<String>,
}

impl ReplicaSpec {
    /// The run of `seed`: three to five machines in any weather.
    pub fn draw(seed: u64) -> Self {
        let mut draw = Prng::new(seed ^ 0x6c61_6e65_0000_0002);
        let nodes = draw.pick(&[3, 3, 3, 5]).copied().unwrap_or(3);
        Self::draw_on(seed, nodes, &mut draw)
    }

    /// The same for so many machines.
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

/// What a program is given at each start.
#[derive(Clone)]
pub struct Seat {
    /// The machine.
    pub io: Io,
    /// The way to its peers; whom to be connected to is for the program to say.
    pub link: Arc<dyn ClusterLink>,
    /// All nodes of the run, itself included.
    pub nodes: Vec<NodeId>,
    /// Asks it to end.
    pub stop: Shutdown,
    /// Cancelled when nothing goes wrong any more.
    pub calm: Shutdown,
    /// Cancelled when no new work is to be begun: what is left of the run is for catching up.
    pub rest: Shutdown,
    /// All machines; for checkers alone.
    pub machines: Vec<SimHost>,
}

/// When a run becomes quiet.
#[derive(Clone, Default)]
struct Hours {
    calm: Shutdown,
    rest: Shutdown,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// What the checker said, or a panic.
    pub result: Checked,
    /// Equal for equal runs; 0 after a panic.
    pub trace_hash: u128,
    /// What happened to messages.
    pub traffic: Traffic,
    /// Starts of programs.
    pub boots: u64,
    /// Hits of coverage marks on all machines.
    pub marks: BTreeMap<Site, u64>,
}

/// What faults need to know of the programs they strike.
pub trait Insight {
    /// The machine that leads, from 0, as far as anybody can tell.
    fn leader(&self) -> Option<usize>;

    /// Hands the lead to a machine.
    fn hand_over(&self, to: usize);

    /// Flips a bit of a stored frame, as in [`Act::Rot`].
    fn rot(&self, numbered: (usize, &SimHost), back: u64, byte_and_bit: (u64, u8));

    /// Whether the programs have nothing left to do by themselves: only then does the run come to its end, or after a minute.
    fn is_settled(&self) -> bool {
        true
    }
}

/// Programs that nobody leads, and whose files nobody knows.
impl Insight for () {
    fn leader(&self) -> Option<usize> {
        None
    }

    fn hand_over(&self, _: usize) {}

    fn rot(&self, _: (usize, &SimHost), _: u64, _: (u64, u8)) {}
}

/// Runs `program` on every machine of `spec`, through all its faults and a quiet time; then `check` looks at the disks.
pub fn run<F: Future<Output = ()>>(
    spec: &ReplicaSpec,
    insight: &impl Insight,
    program: impl Fn(Seat) -> F,
    check: impl FnOnce(&[SimHost]) -> Checked,
) -> Outcome {
    let run = || {
        run_with(spec.seed, SimConfig::default(), |world| async move {
            course(spec, insight, (world, &program), check).await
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
    (world, program): (SimHost, &impl Fn(Seat) -> F),
    check: impl FnOnce(&[SimHost]) -> Checked,
) -> Outcome {
    let board = Switchboard::new(spec.seed, world.clone(), spec.weather);
    let nodes: Vec<Node> = (1..=spec.nodes).map(|it| Node::new(spec, it)).collect();
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let (hours, machines) = (Hours::default(), nodes.iter().map(|node| node.host.clone()));
    let machines: Vec<SimHost> = machines.collect();
    let lives =
        nodes.iter().map(|node| node.live(&board, (&ids, &machines), hours.clone(), program));
    let stage = Stage {
        nodes: &nodes,
        board: &board,
        insight,
        cast: (0..nodes.len()).collect(),
        struck: BTreeMap::new(),
    };
    tokio::select! {
        biased; // what strikes comes before what is struck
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

/// A machine, and how it comes back after a crash.
struct Node {
    id: NodeId,
    host: SimHost,
    down_ms: Cell<u64>,
    stop: RefCell<Shutdown>,
}

impl Node {
    fn new(spec: &ReplicaSpec, number: u8) -> Self {
        let seed = spec.seed;
        let config = SimConfig {
            mutants: spec.mutants.clone(),
            host: number.into(),
            least_knobs: crate::config::least_knobs(seed),
            // Garbage in a torn sector may replace what was synced: damage, which these runs do without.
            sectors: SectorWrites::Atomic,
            ..SimConfig::swarm(seed)
        };
        Self {
            id: NodeId(number.into()),
            host: SimHost::new(seed, config),
            down_ms: Cell::new(START_AGAIN_MS),
            stop: RefCell::new(Shutdown::new()),
        }
    }

    /// One life after the other.
    async fn live<F: Future<Output = ()>>(
        &self,
        board: &Arc<Switchboard>,
        (nodes, machines): (&[NodeId], &[SimHost]),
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

/// Whether an act begins or ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Ends,
    Begins,
}

/// Where faults strike.
struct Stage<'a, I> {
    nodes: &'a [Node],
    board: &'a Switchboard,
    insight: &'a I,
    /// Who plays each part.
    cast: Vec<usize>,
    /// The node and the peer that an act of the plan struck; parts may have changed since.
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
                self.insight.rot((at, &node.host), *back, (*byte, *bit));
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

    /// The node that a number of the plan means now.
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

/// Carries out the plan, then lets everything be healthy.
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
