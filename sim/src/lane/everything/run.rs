//! Drives one run: steps the simulation, injects faults between steps, then heals all faults and checks that the system
//! recovers.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use sierradb_io::Site;
use sierradb_io::sim::SimHost;
use turmoil::Sim;

use super::fault_injector::FaultInjector;
use super::fleet::{Fleet, MemberStatus};
use super::identity::Identities;
use super::message_tracer::{ActorsByIp, MessageTracer};
use super::node::Node;
use super::{audit, corruption};
use crate::campaign::RunStats;
use crate::config::FaultClass;
use crate::disks::{DIR, Disks, DurableView};
use crate::net::TurmoilNet;
use crate::oracle::fallbacks::{self, Cause};
use crate::oracle::{recovery, resources, syncs};
use crate::roles::command_table::CommandForm;
use crate::roles::{ActorEnv, Role};
use crate::spec::{RunSpec, Settings};
use crate::trace::{Actor, Event, Trace, TraceMode, keep_lines};
use crate::violation::{CheckResult, Violation};
use crate::workload::checks::Oracle;
use crate::workload::context::{Phase, RunContext};
use crate::workload::session::Session;

/// Time allowed for a single server to become available after all faults have healed.
const GRACE_MS: u64 = 4_000;

/// Time allowed for a cluster to become available after all faults have healed. It includes detecting dead links and
/// electing leaders.
const CLUSTER_GRACE_MS: u64 = 12_000;

/// Time allowed for clients to finish after all faults have healed.
const CLIENTS_LIMIT_MS: u64 = 60_000;

/// Extra time, on top of `CLIENTS_LIMIT_MS`, for roles (simulated operators and specialised clients) to finish.
const ROLES_LIMIT_MS: u64 = 240_000;

/// Additional time allowed per stored event, because a subscription or scan may deliver only one event per round trip.
/// Clusters get more, because a server may forward the read to the leader, which contacts its followers.
const PER_EVENT_MS: u64 = 100;
const PER_FORWARDED_EVENT_MS: u64 = 400;

/// How long an idle server may take to write its missing index files.
const INDEX_LIMIT_MS: u64 = 60_000;

const STOP_LIMIT_MS: u64 = 10_000;

/// Number of steps allowed for the remaining tasks of a stopped server to finish.
const STEPS_AFTER_STOP: u32 = 10;

const IDENTITY_CHECK_MS: u64 = 2_000;

/// Simulation options that are not part of the `RunSpec`.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Names of the enabled deliberate bugs.
    pub mutants: BTreeSet<String>,
    /// Whether to record every trace event.
    pub keeps_events: bool,
}

/// The statistics of one whole-system simulation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Simulated time.
    pub simulated_ms: u64,
    /// Number of server starts.
    pub boots: u64,
    /// Number of scheduled faults that were injected.
    pub acts: u64,
    /// Number of acknowledged appends.
    pub acks: u64,
    /// Number of events delivered by subscriptions.
    pub pushes: u64,
    /// Number of durable events at the end.
    pub events: u64,
    /// How often each coverage mark (instrumented code location) was reached.
    pub marks: BTreeMap<Site, u64>,
    /// Number of disk faults that triggered, by class.
    pub faults: BTreeMap<&'static str, u64>,
    /// Named counters reported by the roles (simulated operators and specialised clients).
    pub counts: BTreeMap<&'static str, u64>,
    /// The commands, subcommands and options that were sent.
    pub sent: BTreeSet<CommandForm>,
}

impl Report {
    /// Converts the report to named counters.
    pub fn into_stats(self) -> RunStats {
        let counts = [
            ("simulated-ms", self.simulated_ms),
            ("boots", self.boots),
            ("acts", self.acts),
            ("acks", self.acks),
            ("pushes", self.pushes),
            ("events", self.events),
        ];
        let counts = counts.into_iter().chain(self.faults).chain(self.counts).collect();
        RunStats { counts, marks: self.marks, sent: self.sent, ..RunStats::default() }
    }
}

/// The result, statistics and trace of one simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The violation and its detection time in microseconds.
    pub violation: Option<(Violation, u64)>,
    /// Statistics up to the end of the run or the violation.
    pub report: Report,
    /// Hash of the trace, which is equal for identical runs.
    pub trace_hash: u128,
    /// All trace events, if they were recorded.
    pub events: Vec<Event>,
}

/// Runs the simulation that `spec` describes, and returns its statistics and any violation.
pub fn run(spec: &RunSpec, options: &Options) -> Outcome {
    let actors = spec.clients.len() + spec.roles.len();
    let clients: Vec<String> = (1..=actors).map(|it| format!("c{it}")).collect();
    let machine = |number| {
        let mut config = spec.machine.config(number);
        config.mutants = options.mutants.clone();
        if number <= u64::from(spec.machines()) {
            crate::reader::recompute::enable(&mut config);
        }
        if options.keeps_events {
            keep_lines(&mut config);
        }
        SimHost::new(spec.seed, config)
    };
    let servers: Vec<SimHost> = (1..=u64::from(spec.machines())).map(machine).collect();
    servers.iter().for_each(|host| host.make_dir(DIR));
    // Give each role (a simulated operator or specialised client) its own machine to run command-line tools on.
    let desks: Vec<SimHost> = (101..).take(spec.roles.len()).map(machine).collect();
    let hosts = [servers.as_slice(), &desks].concat();
    let fleet = Fleet::new(Rc::new(spec.clone()), &servers);
    let keep = if options.keeps_events { TraceMode::Events } else { TraceMode::Hash };
    let ctx = Rc::new(RunContext::new(new_oracle(spec, &servers), fleet, Trace::new(keep), actors));
    let tap = options.keeps_events.then(Default::default);
    let mut course = Simulation {
        spec,
        ctx: Rc::clone(&ctx),
        clients,
        names: Vec::new(),
        now_ms: 0,
        acts: 0,
        identities: Identities::default(),
        tap,
    };
    let go = || spec.machine.limits.run_with(spec.seed, || course.run(&desks));
    let result = catch_unwind(AssertUnwindSafe(go));
    let now_us = course.now_ms * 1_000;
    let has_panicked = result.is_err();
    let panics: Vec<String> = hosts.iter().flat_map(SimHost::panics).collect();
    let violation = match result {
        _ if !panics.is_empty() => Some((panic_violation(&panics.join("; ")), now_us)),
        Err(payload) => ctx.violation().or_else(|| {
            Some((panic_violation(&crate::campaign::panic_text(payload.as_ref())), now_us))
        }),
        Ok(result) => ctx.violation().or(result.err().map(|violation| (violation, now_us))),
    };
    let report = Report {
        simulated_ms: course.now_ms,
        boots: servers.iter().map(SimHost::boot_count).sum(),
        acts: course.acts,
        acks: ctx.acks.get(),
        pushes: ctx.pushes.get(),
        events: ctx.world.disk_log.borrow().events().len() as u64,
        marks: sum_by_key(hosts.iter().flat_map(SimHost::marks)),
        faults: sum_by_key(hosts.iter().flat_map(SimHost::fault_counts)),
        counts: ctx.counts.take(),
        sent: ctx.sent.take(),
    };
    let trace = ctx.trace.borrow();
    let lines = |host: &SimHost| {
        let mut lines = host.trace_lines();
        // Omit the final kill, which is only the harness's teardown.
        drop(lines.pop_if(|it| it.kind == "host.kill"));
        lines
    };
    let lines: Vec<_> = servers.iter().map(lines).collect();
    let events = if options.keeps_events { trace.merge_host_traces(&lines) } else { Vec::new() };
    let hash = |hash: u128, host: &SimHost| hash.rotate_left(7) ^ host.trace_hash();
    let trace_hash = trace.hash() ^ hosts.iter().fold(0, hash);
    Outcome { violation, report, trace_hash: if has_panicked { 0 } else { trace_hash }, events }
}

fn sum_by_key<K: Ord>(counts: impl Iterator<Item = (K, u64)>) -> BTreeMap<K, u64> {
    let mut sums = BTreeMap::new();
    counts.for_each(|(key, count)| *sums.entry(key).or_default() += count);
    sums
}

fn panic_violation(text: &str) -> Violation {
    Violation::new("panic", "server", text)
}

fn new_oracle(spec: &RunSpec, hosts: &[SimHost]) -> Oracle {
    let Settings { trouble, buckets, .. } = spec.settings;
    let first = hosts.first().expect("a run has a server").clone();
    let mut world = Oracle::new(first, Path::new(DIR), trouble, buckets, spec.keyspace_size());
    world.disks = Disks::new(hosts.to_vec(), spec.settings.nodes, spec.settings.factor);
    world.corruption.get_mut().is_undone = spec.undoes_corruption();
    world.has_removals = spec.has_removals();
    world
}

#[expect(clippy::disallowed_types, reason = "the simulation starts at a fixed time")]
fn turmoil_builder(spec: &RunSpec) -> turmoil::Builder {
    let ms = Duration::from_millis;
    let settings = &spec.settings;
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(spec.seed)
        .epoch(std::time::SystemTime::UNIX_EPOCH + ms(1_767_225_600_000))
        .tick_duration(ms(settings.tick_ms))
        .simulation_duration(Duration::MAX) // each phase has its own limit, which grows with the data
        .min_message_latency(ms(settings.latency_min_ms))
        .max_message_latency(ms(settings.latency_max_ms))
        .tcp_capacity(65_536)
        .ephemeral_ports(10_000..=u16::MAX) // turmoil never frees the port of a refused connection
        .fail_rate(0.0)
        .enable_random_order();
    builder
}

pub(super) struct Simulation<'a> {
    spec: &'a RunSpec,
    pub(super) ctx: Rc<RunContext>,
    clients: Vec<String>,
    /// Host names of all servers, clients and roles.
    names: Vec<String>,
    now_ms: u64,
    acts: u64,
    identities: Identities,
    /// Records network messages if trace events are kept.
    tap: Option<(MessageTracer, ActorsByIp)>,
}

impl Simulation<'_> {
    fn run(&mut self, desks: &[SimHost]) -> CheckResult {
        let mut sim = turmoil_builder(self.spec).build();
        let add = |number| Node::add(&mut sim, &self.ctx, number);
        let mut nodes =
            (0..self.ctx.fleet.machines.len()).map(add).collect::<Result<Vec<_>, _>>()?;
        self.names = nodes.iter().map(|node| node.name.clone()).collect();
        self.names.extend(self.clients.iter().cloned());
        for (number, (name, plan)) in self.clients.iter().zip(&self.spec.clients).enumerate() {
            let net = TurmoilNet::new(self.spec.seed ^ (number as u64 + 1), 0);
            let session = Session::new(Rc::clone(&self.ctx), number, plan.clone(), net);
            let task = self.ctx.report_panics(async move {
                session.run().await;
                Ok(())
            });
            sim.client(name.as_str(), task);
        }
        let first = self.spec.clients.len();
        for ((number, role), host) in (first..).zip(&self.spec.roles).zip(desks) {
            let (env, role) =
                (ActorEnv::new(Rc::clone(&self.ctx), number, host.clone()), role.clone());
            let name = env.name();
            let task = self.ctx.report_panics(async move {
                env.run_role(role.run(&env)).await;
                Ok(())
            });
            sim.client(name, task);
        }
        for (index, node) in (0..).zip(&nodes) {
            self.register_host(&sim, &node.name, Actor::Node(index));
        }
        for (number, name) in (0..).zip(&self.clients.clone()) {
            self.register_host(&sim, name, Actor::Client(number));
        }
        let result = self.run_phases(&mut sim, &mut nodes);
        // Kill all hosts first, so that dropping the simulation has no side effects.
        nodes.iter().map(|node| &node.host).chain(desks).for_each(SimHost::kill);
        result
    }

    /// Registers the IP address of host `name`, so that the trace attributes its network messages to `actor`.
    pub(super) fn register_host(&mut self, sim: &Sim<'_>, name: &str, actor: Actor) {
        if let Some((_, names)) = &mut self.tap {
            names.insert(sim.lookup(name), actor);
        }
    }

    fn run_phases(&mut self, sim: &mut Sim<'_>, nodes: &mut [Node]) -> CheckResult {
        let mut nemesis = FaultInjector::new(&self.spec.nemesis, &self.clients, nodes.len());
        self.run_fault_phase(sim, nodes, &mut nemesis)?;
        self.run_quiet_phase(sim, nodes, &mut nemesis)?;
        audit::run(self, sim, nodes)?;
        let until = self.now_ms + INDEX_LIMIT_MS;
        while let Err(violation) = self.check_members(fallbacks::check_index_files_exist) {
            if self.now_ms > until {
                return Err(violation);
            }
            self.step(sim, nodes)?;
        }
        let idle: Vec<_> =
            nodes.iter().flat_map(|it| fallbacks::active_segments(&it.host)).collect();
        self.stop(sim, nodes)?;
        for node in nodes {
            syncs::check(&node.host)?;
            node.sync_reports().check()?;
            fallbacks::check_explained(&node.host.marks(), &self.fallback_causes(node))?;
        }
        if self.spec.settings.trouble != FaultClass::Crashes {
            return Ok(()); // a failed save is not repeated until the log grows
        }
        self.check_members(|host| fallbacks::check_saved(host, &idle))
    }

    /// Checks the disk of each cluster member, unless faults may have destroyed data.
    fn check_members(&self, check: impl Fn(&SimHost) -> CheckResult) -> CheckResult {
        let RunContext { fleet, world, .. } = &*self.ctx;
        let members = fleet.with_status(MemberStatus::Member).into_iter();
        let mut intact = members.filter(|_| world.expects_all_readable());
        intact.try_for_each(|it| check(&fleet.machine(it).host))
    }

    fn fallback_causes(&self, node: &Node) -> Vec<Cause> {
        let has_restarted = node.host.boot_count() > 1 || node.machine().disk_changes.get() > 0;
        let has_find = self.spec.roles.iter().any(|it| matches!(it, Role::Find(_)));
        let mut causes = Cause::from_fault_class(self.spec.settings.trouble);
        causes.extend(has_restarted.then_some(Cause::Restart));
        causes.extend((has_restarted && has_find).then_some(Cause::BadSecondary));
        causes.extend(self.spec.has_removals().then_some(Cause::Removal));
        causes.extend(self.ctx.counts.borrow().get("divergences").map(|_| Cause::Fork));
        causes
    }

    fn run_fault_phase(
        &mut self,
        sim: &mut Sim<'_>,
        nodes: &mut [Node],
        nemesis: &mut FaultInjector,
    ) -> CheckResult {
        while self.now_ms < self.spec.settings.faults_ms {
            nemesis.tick(sim, nodes, &self.ctx, self.now_ms);
            self.acts = nemesis.injected;
            self.step(sim, nodes)?;
        }
        Ok(())
    }

    /// Heals all faults and waits for the clients to finish their remaining work.
    fn run_quiet_phase(
        &mut self,
        sim: &mut Sim<'_>,
        nodes: &mut [Node],
        nemesis: &mut FaultInjector,
    ) -> CheckResult {
        nemesis.end_all(sim, nodes, &self.ctx, self.now_ms);
        for node in nodes.iter_mut() {
            if self.spec.settings.trouble == FaultClass::Errors {
                // A disk error makes a bucket read-only until the server starts again.
                node.stop(0);
            }
            if self.spec.undoes_corruption() {
                self.ctx.world.corruption.borrow().recoverable.iter().for_each(|it| it.undo());
                node.stop(0); // its caches may hold corrupt bytes
            }
            node.end_downtime();
        }
        let grace_ms = if nodes.len() > 1 { CLUSTER_GRACE_MS } else { GRACE_MS };
        self.ctx.phase.set(Phase::Quiet(self.now_ms + grace_ms));
        let latency_ms = self.spec.settings.latency_min_ms.max(1);
        sim.set_max_message_latency(Duration::from_millis(latency_ms));
        let roles_ms = if self.spec.roles.is_empty() { 0 } else { ROLES_LIMIT_MS };
        self.run_until_done(sim, nodes, CLIENTS_LIMIT_MS + roles_ms)?;
        // Wait for the rest of `grace_ms`, because a store whose disk was full checks for free space only periodically.
        while self.ctx.phase.get() > Phase::Quiet(self.now_ms) {
            self.step(sim, nodes)?;
        }
        // A simulated operator may have restarted a server after the faults healed, so give such servers time to
        // recover too.
        let (ctx, until) = (Rc::clone(&self.ctx), self.now_ms + 2 * grace_ms);
        let is_recovering = |number: &usize, now_ms: u64| {
            ctx.fleet.machine(*number).down_until_ms.get() + grace_ms / 2 > now_ms
        };
        let members = ctx.fleet.with_status(MemberStatus::Member);
        while self.now_ms < until && members.iter().any(|it| is_recovering(it, self.now_ms)) {
            self.step(sim, nodes)?;
        }
        Ok(())
    }

    /// Stops the servers, and checks that they exit in time and that the disks match the model.
    fn stop(&mut self, sim: &mut Sim<'_>, nodes: &mut [Node]) -> CheckResult {
        let until = self.now_ms + STOP_LIMIT_MS;
        nodes.iter_mut().for_each(Node::stop_permanently);
        while !nodes.iter().all(Node::has_ended) {
            if self.now_ms > until {
                let tasks = nodes.first().map(|node| node.host.task_counts());
                return Err(Violation::new("liveness", "does-not-stop", format!("{tasks:?}")));
            }
            self.step(sim, nodes)?;
        }
        for _ in 0..STEPS_AFTER_STOP {
            self.step(sim, nodes)?;
        }
        let mut running = nodes.iter().filter(|it| it.is_up());
        running.try_for_each(|node| resources::check_no_leaks(&node.host))?;
        let world = &self.ctx.world;
        if world.trouble == FaultClass::Lying {
            return Ok(());
        }
        let mut disk_log = world.disk_log.borrow_mut();
        let ledger = world.ledger.borrow();
        disk_log.read_new_frames(&world.disks, &ledger)?;
        ledger.positions().try_for_each(|(id, place)| disk_log.check_position(id, place))?;
        if nodes.len() > 1 {
            return Ok(()); // each replica seals its segments at its own pace
        }
        disk_log.check_sealed_segments(&world.host)
    }

    /// Advances the simulation by one step. Returns true once all clients have finished.
    pub(super) fn step(&mut self, sim: &mut Sim<'_>, nodes: &mut [Node]) -> CheckResult<bool> {
        for node in nodes {
            if let Some(error) = node.supervise(sim, self.now_ms, &self.names)? {
                let is_healthy =
                    matches!(self.ctx.world.trouble, FaultClass::Crashes | FaultClass::Derived);
                if is_healthy {
                    recovery::check_opened(Some(&error))?;
                }
            }
        }
        corruption::update_unreadable(&self.ctx, self.now_ms);
        let is_over = sim.step();
        self.now_ms += self.spec.settings.tick_ms;
        if let Some((tap, names)) = &mut self.tap {
            tap.poll_links(sim, names, &mut self.ctx.trace.borrow_mut(), self.now_ms * 1_000);
        }
        if let Some((violation, _)) = self.ctx.violation() {
            return Err(violation);
        }
        if self.ctx.fleet.is_changing() {
            self.ctx.world.disks.refresh()?; // a replica's files may be deleted soon
        }
        if self.now_ms % IDENTITY_CHECK_MS < self.spec.settings.tick_ms
            && self.ctx.world.expects_all_readable()
        {
            self.identities.check(&self.ctx.fleet)?;
        }
        is_over.map_err(|error| Violation::new("harness", "step", error.to_string()))
    }

    /// Steps until all clients have finished. The time limit is `limit_ms` plus an allowance per stored event.
    pub(super) fn run_until_done(
        &mut self,
        sim: &mut Sim<'_>,
        nodes: &mut [Node],
        limit_ms: u64,
    ) -> CheckResult {
        let events = self.ctx.world.disk_log.borrow().events().len() as u64;
        let per_event_ms = if nodes.len() > 1 { PER_FORWARDED_EVENT_MS } else { PER_EVENT_MS };
        let until = self.now_ms + limit_ms + events * per_event_ms;
        while !self.step(sim, nodes)? {
            if self.now_ms > until {
                let doing = self.ctx.activities.borrow().join("; ");
                return Err(Violation::new("liveness", "stuck", doing));
            }
        }
        Ok(())
    }
}
