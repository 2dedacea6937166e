//! The replication simulation (`--lane replica`): three to five SierraDB nodes must agree on one event history despite
//! message and machine faults. Clients call the nodes in-process, which tests replication without the server layer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb::internal::{Arrival, EventDraft, IdOrigin};
use sierradb::{
    AppendError, AppendResult, CurrentVersion, EventName, ExpectedVersion, OpenError,
    PendingAppend, StreamId, Transaction,
};
use sierradb_cluster::{BootstrapMode, Node, NodeOptions, StartError};
use sierradb_io::sim::{Fault, SimHost};
use sierradb_io::{DiskOp, NodeId, Prng};
use uuid::Uuid;

use self::checks::{check_final_logs, check_marks};
use self::params::RunParams;
use super::everything::Options;
use super::replica::{self, ClusterHooks, NodeEnv, ReplicaSpec};
use crate::campaign::{Outcome, RunStats};
use crate::nemesis::act::{Act, PartitionKind, ScheduledAct};
use crate::nemesis::corruption::{self, CorruptBytes};
use crate::nemesis::replicas::{
    SCENARIO_MS, bit_rot_scenario, competing_leaders, isolate_then_crash, random_scenario,
    unreadable_files,
};
use crate::nemesis::timing;
use crate::oracle::members::{MemberHistory, machine_of};
use crate::oracle::quorum::{ReaderCache, ReplicaLogs, read_frames};
use crate::reader::segment_name;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::payload::payload;

mod checks;
mod data_loss;
pub mod membership;
mod params;
mod pipeline;
mod reads;
mod shrink;
mod votes;

const DIR: &str = "/data";

const POLL_MS: u64 = 20;

/// The interval at which clients switch to a new stream. During the first half of each interval, appends use
/// `ExpectedVersion::Exists`, so they fail instead of creating the stream.
const STREAM_SWITCH_NS: u64 = 8_000_000_000;

/// Duration of one full scrub (background checksum scan). It is short enough for two scrubs to fit into the fault-free
/// phase.
const SCRUB_INTERVAL: Duration = Duration::from_secs(4);

/// The event id bit that marks the second append of a pipelined pair.
const SECOND_APPEND_BIT: u64 = 1 << 63;

/// The specification of a run of this lane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsensusSpec {
    pub(super) spec: ReplicaSpec,
    pub(super) sizes: RunParams,
}

/// The combined observations of all clients in a run.
#[derive(Default)]
struct Observations {
    /// The first event id observed at each partition and sequence.
    history: BTreeMap<(u16, u64), u128>,
    /// Partition and sequence of each acknowledged event.
    acked: BTreeMap<u128, (u16, u64)>,
    submitted: BTreeSet<u128>,
    /// The highest acknowledged version of each stream.
    versions: BTreeMap<StreamId, u64>,
    /// The id of the event acknowledged at each stream version.
    owners: BTreeMap<(StreamId, u64), u128>,
    /// Ids of definitely rejected events, which must never be stored.
    refused: BTreeSet<u128>,
    counts: BTreeMap<&'static str, u64>,
    violation: Option<Violation>,
    /// Number of appends acknowledged in each bucket since all faults ended.
    calm_acks: BTreeMap<u16, u64>,
    /// The simulated time at which a replica last committed new events.
    last_commit: Option<Duration>,
    /// The zero-based numbers of the machines that hold each bucket.
    holders: BTreeMap<u16, Vec<usize>>,
    /// The leader of each bucket in each term.
    leaders: BTreeMap<(u16, u64), NodeId>,
    /// The target of a pending leadership transfer for bucket 0.
    next_leader: Option<NodeId>,
    /// Disk positions of the most recently acknowledged events.
    bookmarks: ReaderCache,
    /// The machine with bit rot, and its repair count when the rot was injected.
    bit_rot: Option<(usize, u64)>,
    /// Whether old log data was corrupted. Such corruption is repaired only when it is read, which may be late in the
    /// simulation.
    has_old_bit_rot: bool,
    /// Whether bit rot hit a frame without events. No read touches such a frame, so only a scrub finds it.
    needs_scrub: bool,
    /// The effects of all acts [`Act::Corrupt`].
    corrupted: Vec<CorruptBytes>,
    /// Files that lost a page while their node was running, with the machine and its boot number.
    lost_in_use: Vec<((usize, u64), String)>,
    /// The pages that were made unreadable before a startup, by file and number.
    lost_pages: BTreeSet<(PathBuf, u64)>,
    /// An earlier disk snapshot of the machine that was chosen for data loss, used to roll it back.
    copy: Option<data_loss::DiskSnapshot>,
    /// A machine whose disk was wiped or rolled back, and which the other nodes reject.
    lost_disk: Option<usize>,
    /// The appends that were in flight when the disk of `lost_disk` was lost. That disk may have been part of their
    /// quorum.
    in_flight: BTreeSet<u128>,
    /// The membership history read from the disks, in runs with membership changes.
    members: Option<MemberHistory>,
}

impl Observations {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Adds the clients' counters to the harness's outcome, and checks the marks that were reached.
    fn into_outcome(mut self, outcome: replica::Outcome) -> Outcome {
        let replica::Outcome { result, trace_hash, traffic, boots, marks, end_us, events } =
            outcome;
        self.counts.extend([("boots", boots), ("messages", traffic.received)]);
        self.counts.extend(self.members.map(|members| ("changes", members.change_count())));
        let result = result.and_then(|()| check_marks(&marks, &self.counts));
        let result =
            result.map(|()| RunStats { counts: self.counts, marks, ..RunStats::default() });
        Outcome { result, trace_hash, end_us, requests: self.submitted.len(), events }
    }

    /// Records that a machine's disk was wiped or rolled back to an older snapshot.
    fn record_disk_loss(&mut self, victim: usize) {
        self.lost_disk = Some(victim);
        let is_open = |id: &&u128| !self.acked.contains_key(*id) && !self.refused.contains(*id);
        self.in_flight = self.submitted.iter().filter(is_open).copied().collect();
    }

    fn record_position(&mut self, (partition, sequence): (u16, u64), id: u128) -> CheckResult {
        let known = *self.history.entry((partition, sequence)).or_insert(id);
        require(known == id, "raft-safety", "two-histories", || {
            format!("partition {partition} sequence {sequence} changed from {known:x} to {id:x}")
        })?;
        require(!self.refused.contains(&id), "version-lin", "refused-and-stored", || {
            format!("{id:x} was rejected but is stored in partition {partition} at {sequence}")
        })
    }
}

impl Observations {
    fn record_corruption(&mut self, number: usize, machine: &SimHost) {
        self.bit_rot = Some((number, machine.mark_hits("replica.healed")));
        self.count("rotten");
    }

    /// Returns whether a disk may have corruption that is not yet repaired.
    fn may_need_repair(&self, machines: &[SimHost]) -> bool {
        let was_truncated = |it: &SimHost| it.mark_hits("replica.damage_cleared") > 0;
        self.has_old_bit_rot
            || self.has_corrupt_bytes()
            || !self.corrupted.is_empty() && machines.iter().any(was_truncated)
            || self.bit_rot.is_some_and(|(number, before)| {
                let machine = machines.get(number);
                machine.is_some_and(|machine| machine.mark_hits("replica.healed") == before)
            })
    }

    fn has_corrupt_bytes(&self) -> bool {
        self.corrupted.iter().any(CorruptBytes::is_unrepaired)
    }

    /// Records `node` as the bucket's leader in `term`, and checks that the term has no other leader.
    fn record_leader(&mut self, bucket: u16, term: u64, node: NodeId) -> CheckResult {
        let known = *self.leaders.entry((bucket, term)).or_insert(node);
        require(known == node, "raft-safety", "two-leaders", || {
            format!("in term {term} bucket {bucket} is led by node {} and node {}", known.0, node.0)
        })
    }
}

impl ClusterHooks for RefCell<Observations> {
    fn has_failed(&self) -> bool {
        self.borrow().violation.is_some()
    }

    fn leader(&self) -> Option<usize> {
        let observed = self.borrow();
        let (_, last) = observed.leaders.range((0, 0)..(1, 0)).next_back()?;
        usize::try_from(last.0 - 1).ok()
    }

    fn transfer_leadership(&self, to: usize) {
        self.borrow_mut().next_leader = u32::try_from(to + 1).ok().map(NodeId);
    }

    fn record_corrupt_bytes(&self, hits: Vec<CorruptBytes>) {
        let mut observed = self.borrow_mut();
        hits.iter().for_each(|_| observed.count("rotten"));
        observed.corrupted.extend(hits);
    }

    fn is_idle(&self) -> bool {
        self.borrow().violation.is_some() || !self.borrow().has_corrupt_bytes()
    }

    fn last_commit(&self) -> Option<Duration> {
        self.borrow().last_commit
    }

    fn inject_bit_rot(&self, number: usize, machine: &SimHost, back: u64, byte: u64, bit: u8) {
        let dir = format!("{DIR}/buckets/00000");
        let frames = read_frames(machine, &dir);
        let back = usize::try_from(back).unwrap_or(0);
        let Some(frame) = frames.iter().rev().nth(back) else { return };
        let path = format!("{dir}/{}", segment_name(frame.segment));
        let offset = frame.offset + byte % frame.len;
        if is_lost_sector(byte) {
            // An unreadable sector also affects the other frames in its page.
            machine.inject(Fault::LatentSector { path: path.clone().into(), offset });
            self.borrow_mut().count("lost sectors");
            if machine.is_up() {
                self.borrow_mut().lost_in_use.push(((number, machine.boot_count()), path.clone()));
            }
        } else if byte % 3 == 1 && !machine.is_up() {
            // Destroy the end of the log, which only a leader can restore.
            let rest =
                frames.iter().filter(|it| it.segment == frame.segment && it.offset >= frame.offset);
            let garbage: Vec<u8> = rest.flat_map(|it| (0..it.len).map(|_| 0x5a)).collect();
            machine.overwrite(&path, frame.offset, &garbage);
        } else {
            machine.flip_bit(&path, offset, bit);
        }
        // Remove the checkpoint, or startup would trust it and not rescan the segment.
        machine.remove_file(path.replace(".seg", ".ckp"));
        self.borrow_mut().needs_scrub |= frame.events.is_empty();
        self.borrow_mut().record_corruption(number, machine);
    }
}

/// Returns whether an [`Act::Rot`] at `byte` makes a sector unreadable, instead of changing its contents.
fn is_lost_sector(byte: u64) -> bool {
    byte.is_multiple_of(3)
}

/// Generates the fault schedule for a seed.
fn generate_spec(seed: u64) -> ReplicaSpec {
    let mut spec = ReplicaSpec::generate(seed);
    let mut rng = Prng::new(seed ^ 0x6772_6f75_7000_0002);
    let sizes = RunParams::generate(seed, spec.nodes);
    let acts = match sizes.victim {
        Some((victim, _)) => isolate_then_crash(&mut rng, victim, spec.nodes, spec.faults_ms),
        None if sizes.is_unreadable => unreadable_files(&mut rng),
        None if rng.chance(1, 3) => bit_rot_scenario(&mut rng, spec.nodes, sizes.factor),
        None => random_scenario(&mut rng, spec.nodes),
    };
    if rng.chance(1, 2) {
        spec.nemesis.clear(); // run the scenario without other faults
    }
    if Prng::new(seed ^ 0x7761_726d).chance(3, 4) {
        spec.nemesis.retain(|it| it.at_ms >= timing::REPLICA_START_MS);
    }
    // A delay of entries seldom ends at the right moment for a retry, so that scenario is repeated.
    if acts
        .iter()
        .all(|it| matches!(it.act, Act::Cast | Act::Part { how: PartitionKind::LateEntries, .. }))
    {
        for round in 1..5 {
            let later = |it: &ScheduledAct| ScheduledAct {
                at_ms: it.at_ms + round * SCENARIO_MS,
                act: it.act.clone(),
            };
            spec.nemesis.extend(acts.iter().map(later));
            spec.faults_ms += SCENARIO_MS;
        }
    }
    // The other kinds of data loss do not check that a good copy remains.
    let has_loss =
        sizes.victim.is_some() || acts.iter().any(|it| matches!(it.act, Act::Rot { .. }));
    let rot = &mut Prng::new(seed ^ 0x0072_6f74);
    if !has_loss && rot.chance(1, 2) {
        spec.nemesis.extend(corruption::plan(rot, spec.nodes, sizes.buckets, spec.faults_ms));
    }
    spec.nemesis.extend(acts);
    timing::adjust_replicas(&mut spec, sizes.payload_bytes.1 <= 100);
    let terms = &mut Prng::new(seed ^ 0x0074_6572_6d73);
    if !has_loss && !sizes.is_unreadable && terms.chance(1, 2) {
        let (acts, end_ms) = competing_leaders(terms, spec.nodes, spec.faults_ms);
        spec.nemesis.extend(acts);
        spec.faults_ms = end_ms;
    }
    spec.nemesis.sort_by_key(|it| it.at_ms);
    let seals_often =
        sizes.victim.is_some() && sizes.payload_bytes.1 * 8 > sizes.segment_size_bytes;
    let loses_sector =
        |it: &ScheduledAct| matches!(it.act, Act::Rot { byte, .. } if is_lost_sector(byte));
    if seals_often || spec.nemesis.iter().any(loses_sector) {
        // Allow more time for repair. With large events and small segments, a replica under repair seals a segment
        // every few events, and each seal takes 100 ms on some disks. Around an unreadable sector, startup and every
        // attempt at a repair read page by page, which takes seconds on those disks.
        spec.quiet_ms += 6_000;
    }
    spec
}

impl ConsensusSpec {
    pub(super) fn generate(seed: u64) -> Self {
        let spec = generate_spec(seed);
        Self { sizes: RunParams::generate(seed, spec.nodes), spec }
    }

    pub(super) fn run(&self, options: &Options) -> Outcome {
        run_spec(&self.spec.with_options(options), &self.sizes)
    }
}

fn run_spec(spec: &ReplicaSpec, sizes: &RunParams) -> Outcome {
    let seed = spec.seed;
    let observed = RefCell::new(Observations::default());
    let (lives, bad_vote) = (Cell::new(0), Arc::new(Mutex::new(None)));
    let watch = |env| votes::watch(env, Arc::clone(&bad_vote));
    let outcome = replica::run(
        spec,
        &observed,
        |env| run_boot(watch(env), sizes, &observed, seed, lives.replace(lives.get() + 1)),
        |machines| {
            let observed = observed.borrow();
            bad_vote.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), Err)?;
            observed.violation.clone().map_or(Ok(()), Err)?;
            let logs = ReplicaLogs::new(machines, DIR, observed.holders.clone());
            check_final_logs(&logs.without_machine(observed.lost_disk), &observed)?;
            checks::check_disks(machines, &observed)
        },
    );
    observed.into_inner().into_outcome(outcome)
}

/// Returns how many disk operations of `machine` have failed with an injected error.
fn disk_errors(machine: &SimHost) -> u64 {
    let counts = machine.fault_counts();
    ["eio", "errno"].into_iter().filter_map(|kind| counts.get(kind)).sum()
}

/// Returns a function that tells whether a disk fault that is injected from now on explains a failed start.
fn excuse_for_start(env: &NodeEnv) -> impl Fn(&StartError) -> bool {
    let machine = env.machines.get(machine_of(env.link.local().0.into()));
    let lost_sectors = |it: &SimHost| it.fault_counts().remove("latent-sector");
    let counts = move || machine.map(|it| (disk_errors(it), lost_sectors(it))).unwrap_or_default();
    let (errors_before, lost_before) = counts();
    move |error| {
        let (errors, lost) = counts();
        // Startup must survive the read of a lost sector. But if it had read that page before, it may write to a
        // part of it, which fails. The next start finds the sector unreadable.
        let is_write =
            matches!(error, StartError::Open(OpenError::Disk(it)) if it.op == DiskOp::Write);
        errors > errors_before || is_write && lost > lost_before
    }
}

/// Runs a node and its clients for one boot.
async fn run_boot(
    env: NodeEnv,
    sizes: &RunParams,
    observed: &RefCell<Observations>,
    seed: u64,
    life: u64,
) {
    let nodes = u16::try_from(env.nodes.len()).unwrap_or(u16::MAX);
    let beginning =
        BootstrapMode::Together { nodes, factor: sizes.factor, cluster: u128::from(seed) << 64 };
    let options = NodeOptions::new(DIR.into(), sizes.database_options(), beginning);
    data_loss::inject(&env, sizes.victim, observed, seed, life);
    let is_excused = excuse_for_start(&env);
    // Make startup cancellable, because it may never finish: a node with a wiped disk waits for an operator to admit
    // it, and this simulation has no operator.
    let start = Node::start(env.io.clone(), env.link.clone(), options);
    let Some(started) = env.stop.run_until_cancelled(start).await else { return };
    let node = match started {
        Ok(node) => node,
        // Startup waits for all buckets, so it may report a disk error after the faults have ended.
        Err(error @ StartError::Open(_)) if is_excused(&error) => {
            return observed.borrow_mut().count("unreadable start");
        }
        Err(error) => {
            let violation = Violation::new("recovery", "no-start", error.to_string());
            observed.borrow_mut().violation.get_or_insert(violation);
            return;
        }
    };
    if sizes.is_scrubbed {
        node.database().set_scrub_pace(SCRUB_INTERVAL, u64::MAX);
    }
    for bucket in 0..sizes.buckets {
        let holders = node.voters(bucket).into_iter();
        let holders = holders.map(|node| usize::try_from(node.0 - 1).unwrap_or(0)).collect();
        observed.borrow_mut().holders.insert(bucket, holders);
    }
    tokio::select! {
        biased; // check for shutdown first
        () = env.stop.cancelled() => node.close().await,
        () = supervise_node(&env, &node, sizes, observed) => {}
        () = run_clients(&env, &node, sizes, observed, seed, life) => {
            // Operator actions end with the clients, but the node may still be catching up.
            while !env.stop.is_cancelled() {
                poll_commits(&env, &node, observed).await;
            }
        }
    }
}

async fn run_clients(
    env: &NodeEnv,
    node: &Node,
    sizes: &RunParams,
    observed: &RefCell<Observations>,
    seed: u64,
    life: u64,
) {
    let client = |number: u64| {
        let key = (life << 8) | number;
        let rng = Prng::new(seed ^ key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Client { node, env, sizes, observed, rng, key, ops: 0, is_calm: false }
    };
    let clients = futures_util::future::join_all((0..sizes.clients.0).map(|it| client(it).run()));
    let probe = async {
        if let Err(violation) = client(0xff).probe_buckets().await {
            observed.borrow_mut().violation.get_or_insert(violation);
        }
    };
    futures_util::future::join(clients, probe).await;
}

/// Waits for one polling interval, and records the time if the node committed events during it.
async fn poll_commits(env: &NodeEnv, node: &Node, observed: &RefCell<Observations>) {
    let committed = reads::committed_events(node);
    env.io.sleep(Duration::from_millis(POLL_MS)).await;
    if reads::committed_events(node) > committed {
        observed.borrow_mut().last_commit = env.machines.first().map(SimHost::sim_time);
    }
}

/// Records the node's leadership terms and commits, and performs operator actions (restarts and leadership transfers).
/// Returns only if a term has two leaders.
async fn supervise_node(
    env: &NodeEnv,
    node: &Node,
    sizes: &RunParams,
    observed: &RefCell<Observations>,
) {
    let (own_id, mut is_scrubbed) = (env.link.local(), sizes.is_scrubbed);
    loop {
        poll_commits(env, node, observed).await;
        let buckets = 0..node.database().bucket_count();
        let led = buckets.filter_map(|bucket| Some((bucket, node.leader(bucket)?)));
        let own = led.filter(|(_, (leader, _))| *leader == own_id);
        for (bucket, (leader, term)) in own {
            let noted = observed.borrow_mut().record_leader(bucket, term, leader);
            if let Err(violation) = noted {
                observed.borrow_mut().violation.get_or_insert(violation);
                return;
            }
        }
        if sizes.is_scrubbed && sizes.victim.is_none() && observed.borrow().members.is_none() {
            data_loss::corrupt_oldest_entry(env, &mut observed.borrow_mut());
        }
        let needs_scrub = || observed.borrow().needs_scrub || observed.borrow().has_corrupt_bytes();
        if !is_scrubbed && env.calm.is_cancelled() && needs_scrub() {
            node.database().set_scrub_pace(SCRUB_INTERVAL, u64::MAX); // caches can hide it from reads
            is_scrubbed = true;
        }
        if data_loss::needs_restart(env, node, &observed.borrow()) {
            observed.borrow_mut().count("restarted");
            env.stop.cancel();
        }
        let wanted = observed.borrow().next_leader;
        match (wanted, node.leader(0)) {
            (Some(wanted), Some((leader, _))) if leader == own_id && wanted == own_id => {
                observed.borrow_mut().next_leader = None;
            }
            (Some(wanted), Some((leader, _))) if leader == own_id => {
                node.transfer_leadership(0, wanted).await;
            }
            _ => {}
        }
    }
}

/// A simulated client that calls one node in-process.
struct Client<'a> {
    node: &'a Node,
    env: &'a NodeEnv,
    sizes: &'a RunParams,
    observed: &'a RefCell<Observations>,
    rng: Prng,
    key: u64,
    ops: u64,
    /// Whether all faults had ended when the client's last append began.
    is_calm: bool,
}

impl Client<'_> {
    async fn run(mut self) {
        let done = self.run_workload().await;
        let is_first = self.key & 0xff == 0;
        let done = match done {
            // Read all data, because without a scrub, corruption in a sealed segment is repaired only when a read
            // encounters it.
            Ok(()) if is_first && !self.sizes.is_scrubbed => match self.read_all().await {
                Ok(()) => self.check_local_replicas().await,
                broken => broken,
            },
            done => done,
        };
        if let Err(violation) = done {
            self.observed.borrow_mut().violation.get_or_insert(violation);
        }
    }

    async fn run_workload(&mut self) -> CheckResult {
        while !self.env.rest.is_cancelled() {
            let pause = Duration::from_millis(self.rng.between(1, self.sizes.clients.1));
            self.env.io.sleep(pause).await;
            if self.env.rest.is_cancelled() {
                break; // a new request could still be in flight when the disks are compared
            }
            self.ops += 1;
            if self.sizes.is_silent(self.env) {
                continue;
            }
            match self.rng.chance(1, 5) {
                true => self.read().await,
                false if self.sizes.is_unreadable || (self.key + self.ops) % 24 == 5 => {
                    self.append_pipelined().await
                }
                false => self.append().await,
            }?;
        }
        Ok(())
    }

    /// After the faults, appends to each bucket until it has acknowledged an append.
    async fn probe_buckets(mut self) -> CheckResult {
        self.env.calm.cancelled().await;
        self.is_calm = true;
        // These numbers reach the bits of a key that select its partition.
        for number in (1..).map(|it: u64| it << 15) {
            self.env.io.sleep(Duration::from_millis(POLL_MS)).await;
            if self.env.rest.is_cancelled() {
                break;
            }
            let (stream_id, key) = self.stream(number);
            let bucket = self.node.database().partition_of_key(key).get() % self.sizes.buckets;
            if *self.observed.borrow_mut().calm_acks.entry(bucket).or_default() == 0 {
                let (id, any) = (Uuid::from_u64_pair(self.key, number), ExpectedVersion::Any);
                let answer = self.begin_append(id, stream_id.clone(), key, any, 0, false).await;
                self.check_append(id.as_u128(), any, stream_id, None, answer)?;
            }
        }
        Ok(())
    }

    /// Returns the id and the partition key of stream `number`.
    fn stream(&self, number: u64) -> (StreamId, Uuid) {
        let stream = StreamId::new(format!("stream-{number}")).expect("a valid id");
        let key = Uuid::from_u64_pair(number, number.wrapping_mul(0x9e37_79b9));
        (stream, key)
    }

    async fn append(&mut self) -> CheckResult {
        self.is_calm = self.env.calm.is_cancelled();
        // Sometimes use a new stream, so that an append with `ExpectedVersion::Exists` can arrive before the stream is
        // created.
        let now_ns = self.env.io.clock().wall_ns();
        let is_young = self.rng.chance(1, 3);
        let number = match is_young {
            true => self.sizes.streams + now_ns / STREAM_SWITCH_NS,
            false => self.rng.below(self.sizes.streams),
        };
        let is_too_early =
            now_ns % STREAM_SWITCH_NS < STREAM_SWITCH_NS / 2 || self.rng.chance(2, 3);
        let event_id = Uuid::from_u64_pair(self.key, self.ops);
        // Reordering can be provoked only by the first two pipelined appends to a stream, so half of the pipelined
        // pairs use a new stream.
        let is_first_pair = is_young && is_too_early && self.ops % 4 == 1;
        let (stream_id, key) =
            self.stream(if is_first_pair { (self.key + 1) << 32 | self.ops } else { number });
        let partition = self.node.database().partition_of_key(key);
        let told = self.observed.borrow().versions.get(&stream_id).copied();
        let expected = if is_young && is_too_early {
            ExpectedVersion::Exists
        } else if self.rng.chance(1, 2) {
            // Sometimes expect a version beyond any that has been acknowledged.
            let ahead = self.rng.below(6).saturating_sub(3);
            told.map_or(ExpectedVersion::Empty, |told| ExpectedVersion::Exact(told + ahead))
        } else if self.rng.chance(1, 3) {
            // Expect the version in the local replica, which may be stale.
            let known = self.node.database().stream_version(partition, &stream_id).await;
            known.ok().flatten().map_or(ExpectedVersion::Empty, ExpectedVersion::Exact)
        } else {
            ExpectedVersion::Any
        };
        let (shortest, longest) = self.sizes.payload_bytes;
        let len = usize::try_from(shortest + self.rng.below(longest - shortest)).unwrap_or(0);
        let is_given = self.rng.chance(1, 3);
        let first = self.begin_append(event_id, stream_id.clone(), key, expected, len, is_given);
        if expected != ExpectedVersion::Exists || self.ops.is_multiple_of(2) {
            return self.check_append(event_id.as_u128(), expected, stream_id, told, first.await);
        }
        // Pipeline a second append that creates the stream. It must not overtake the first.
        let (behind, any) =
            (Uuid::from_u64_pair(self.key | SECOND_APPEND_BIT, self.ops), ExpectedVersion::Any);
        let second = self.begin_append(behind, stream_id.clone(), key, any, len, is_given);
        let (first, second) = futures_util::future::join(first, second).await;
        let [sequence, next] = [&first, &second]
            .map(|answer| answer.as_ref().ok().map(|appended| appended.first_partition_sequence));
        self.check_append(event_id.as_u128(), expected, stream_id.clone(), told, first)?;
        self.check_append(behind.as_u128(), any, stream_id, told, second)?;
        let is_reversed = sequence.zip(next).is_some_and(|(sequence, next)| sequence > next);
        require(!is_reversed, "version-lin", "order", || {
            format!("{event_id} got sequence {sequence:?}, but a later append got {next:?}")
        })
    }

    fn begin_append(
        &self,
        event_id: Uuid,
        stream_id: StreamId,
        key: Uuid,
        expected: ExpectedVersion,
        len: usize,
        is_given: bool,
    ) -> PendingAppend {
        self.env.trace_client("op.append", || {
            let (id, partition) =
                (event_id.as_u128(), self.node.database().partition_of_key(key).get());
            format!("op={id:x} events=1 p={partition} | {stream_id}, expecting {expected:?}")
        });
        let draft = EventDraft {
            event_id,
            id_origin: if is_given { IdOrigin::Given } else { IdOrigin::Assigned },
            stream_id,
            expected,
            event_name: EventName::new("Happened").expect("a valid name"),
            timestamp_ns: None,
            payload: payload(self.key, self.ops, len),
            metadata: bytes::Bytes::new(),
            extensions: bytes::Bytes::new(),
        };
        self.observed.borrow_mut().submitted.insert(event_id.as_u128());
        let transaction = Transaction::from_drafts(key, key, vec![draft]);
        let clock = self.env.io.clock();
        let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
        self.node.begin_append(transaction.expect("a valid transaction"), arrival)
    }

    fn check_append(
        &mut self,
        id: u128,
        expected: ExpectedVersion,
        stream_id: StreamId,
        told: Option<u64>,
        answer: Result<AppendResult, AppendError>,
    ) -> CheckResult {
        self.env.trace_client(
            if answer.is_ok() { "op.ack" } else { "op.fail" },
            || match &answer {
                Ok(it) => format!(
                    "op={id:x} p={} seq={}",
                    it.partition_id.get(),
                    it.first_partition_sequence
                ),
                Err(error) => format!("op={id:x} | {error}"),
            },
        );
        let mut observed = self.observed.borrow_mut();
        match answer {
            Ok(result) => {
                let place = (result.partition_id.get(), result.first_partition_sequence);
                observed.count("acks");
                *observed.calm_acks.entry(place.0 % self.sizes.buckets).or_default() +=
                    u64::from(self.env.calm.is_cancelled());
                observed.acked.insert(id, place);
                let version = result.stream_versions().next().unwrap_or(0);
                let before = version.checked_sub(1);
                let before = before.map_or(CurrentVersion::Empty, CurrentVersion::Current);
                require(expected.is_met_by(before), "acked", "expectation", || {
                    format!("{id:x} expected {expected:?} but got version {version}")
                })?;
                let owner = *observed.owners.entry((stream_id.clone(), version)).or_insert(id);
                require(owner == id, "version-lin", "used-twice", || {
                    format!("version {version} of {stream_id} went to both {owner:x} and {id:x}")
                })?;
                let known = observed.versions.entry(stream_id).or_default();
                *known = version.max(*known);
                observed.record_position(place, id)?;
                let lost = observed.lost_disk.filter(|_| observed.in_flight.contains(&id));
                let logs = ReplicaLogs::new(&self.env.machines, DIR, observed.holders.clone())
                    .assume_complete(lost);
                let Observations { members, bookmarks, .. } = &mut *observed;
                let checked = match members {
                    Some(members) => members.require_quorum(&self.env.machines, place, id, lost),
                    None => logs.require_quorum(bookmarks, place, id),
                };
                if checked.is_err() && observed.may_need_repair(&self.env.machines) {
                    observed.count("met a repair");
                    return Ok(());
                }
                checked
            }
            Err(AppendError::WrongVersion { current, .. }) => {
                observed.count("conflicts");
                observed.refused.insert(id);
                require(!expected.is_met_by(current), "version-lin", "refused-what-fits", || {
                    format!("{id:x} was rejected although the stream matched {expected:?}")
                })?;
                let current = match current {
                    CurrentVersion::Empty => None,
                    CurrentVersion::Current(version) => Some(version),
                };
                require(current >= told, "version-lin", "refused-by-the-past", || {
                    format!(
                        "{stream_id} was at {told:?} before {id:x} was sent, but rejected it at {current:?}"
                    )
                })
            }
            Err(AppendError::OutcomeUnknown { .. }) => {
                observed.count("unknown");
                Ok(())
            }
            Err(
                AppendError::NoLeader { .. }
                | AppendError::Outrun { .. }
                | AppendError::Busy { .. },
            ) => {
                observed.count("no-leader");
                observed.refused.insert(id);
                Ok(())
            }
            // A healthy replica normally takes over from a bad disk, but during the faults it may be unreachable until
            // the append times out.
            Err(AppendError::Read(_) | AppendError::ReadOnly { .. })
                if (observed.counts.contains_key("rotten")
                    || self.sizes.is_unreadable
                        && self.env.machines.iter().any(|it| disk_errors(it) > 0))
                    && !self.is_calm =>
            {
                observed.count("unreadable");
                observed.refused.insert(id);
                Ok(())
            }
            Err(error) => {
                Err(Violation::new("wire", "unexpected-error", format!("{id:x}: {error}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::queue::NetConditions;
    use crate::nemesis::act::{Act, LEADER_BASE, ScheduledAct};

    #[test]
    fn node_with_an_unwritable_page_catches_up_after_a_restart() {
        // Corrupt the leader first, then a follower.
        for node in [LEADER_BASE, LEADER_BASE + 1] {
            for seed in 0..2 {
                let acts = [Act::Cast, Act::Rot { node, back: 0, byte: 0, bit: 0 }];
                let spec = ReplicaSpec {
                    nodes: 3,
                    faults_ms: 6_000,
                    network: NetConditions::default(),
                    nemesis: acts.map(|act| ScheduledAct { at_ms: 4_000, act }).into(),
                    ..ReplicaSpec::generate(seed)
                };
                let sizes = RunParams {
                    buckets: 1,
                    partitions: 1,
                    segment_size_bytes: 1 << 20,
                    factor: 3,
                    payload_bytes: (0, 10),
                    streams: 4,
                    clients: (1, 2_000), // so slow that the log is still in its first page
                    victim: None,
                    is_unreadable: false,
                    is_scrubbed: false,
                    reads_streams: false,
                    busy_seconds: None,
                };
                let result = run_spec(&spec, &sizes).result;
                let tally = result.unwrap_or_else(|it| panic!("part {node}, seed {seed}: {it}"));
                assert_eq!(tally.counts.get("restarted"), Some(&1), "part {node}, seed {seed}");
            }
        }
    }
}
