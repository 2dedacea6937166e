//! The context that each role runs in. It provides the model, server connections, a machine for running tools, and
//! helpers for restoring or recovering the cluster.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use sierradb_io::sim::SimHost;
use sierradb_io::{Io, Prng};
use sierradb_protocol::{Command, ErrorCode, Value};
use tokio::sync::MutexGuard;

use super::link::{Link, split_args};
use super::{members, users};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::history::AppendFailure;
use crate::lane::everything::fleet::{Fleet, MemberStatus, StartMode};
use crate::net::TurmoilNet;
use crate::oracle::quorum::read_frames;
use crate::oracle::removal_permits;
use crate::spec::RunSpec;
use crate::violation::CheckResult;
use crate::workload::checks::AppendAttempt;
use crate::workload::context::{Phase, RunContext, now_ms, now_us, sleep_ms, timeout_after};
use crate::workload::plan::{EventPlan, RelativeVersion};
use crate::workload::replies::{self, PendingReply};
use crate::workload::requests::{append_to_stream, single_append};
use crate::workload::session::PORT;
use crate::workload::wire::RespConnection;

/// How long a role waits for a connection.
const CONNECT_MS: u64 = 1_000;

/// How often a role checks a condition that it waits for.
const POLL_MS: u64 = 50;

/// The fault-free time after which a cluster is assumed to have elected its leaders and reconnected its nodes.
pub(super) const SETTLE_MS: u64 = 6_000;

/// One actor's handle to the simulation: its own machine and network access, and the state shared with other actors.
#[derive(Debug)]
pub struct ActorEnv {
    /// The model, the machines and the trace.
    pub ctx: Rc<RunContext>,
    /// The actor's number among the clients and roles.
    pub number: usize,
    /// The actor's own machine. No other actor and no scheduled fault touches its disk.
    pub host: SimHost,
    net: TurmoilNet,
    appends: Cell<u32>,
    /// Whether the actor may still append, so that subscribers must keep waiting.
    is_busy: Cell<bool>,
}

/// A guard that keeps all servers down, and keeps other roles from starting them.
#[derive(Debug)]
pub struct HaltGuard<'a> {
    env: &'a ActorEnv,
    to_restart: Vec<usize>,
    old_client: members::OldClientState,
    _servers_lock: MutexGuard<'a, ()>,
}

impl ActorEnv {
    /// Creates the context of actor `number`.
    pub fn new(ctx: Rc<RunContext>, number: usize, host: SimHost) -> Self {
        let net = TurmoilNet::new(ctx.fleet.spec.seed ^ (number as u64 + 1), 0);
        Self { ctx, number, host, net, appends: Cell::new(0), is_busy: Cell::new(true) }
    }

    /// Returns the actor's host name.
    pub fn name(&self) -> String {
        format!("c{}", self.number + 1)
    }

    /// Returns the specification of the run.
    pub fn spec(&self) -> &RunSpec {
        &self.ctx.fleet.spec
    }

    /// Returns the server machines.
    pub fn fleet(&self) -> &Fleet {
        &self.ctx.fleet
    }

    /// Runs a role to its end.
    pub async fn run_role(&self, role: impl Future<Output = CheckResult>) {
        if let Err(violation) = role.await {
            self.ctx.report_violation(violation, now_us());
        }
        self.set_activity("done");
        self.mark_inactive();
    }

    fn mark_inactive(&self) {
        let RunContext { busy, active, .. } = &*self.ctx;
        busy.set(busy.get().saturating_sub(self.is_busy.replace(false).into()));
        active.set(active.get().saturating_sub(1));
    }

    /// Adds an event to the trace.
    pub fn trace_event(&self, kind: &str, fields: &[(&str, u64)]) {
        self.ctx.trace_event(self.number, kind, fields);
    }

    /// Records the role's current activity, which is reported if the run hangs.
    pub fn set_activity(&self, what: impl std::fmt::Display) {
        self.ctx.set_activity(self.number, || what.to_string());
    }

    /// Sleeps until the simulation time `at_ms` or the end of the fault phase, whichever comes first.
    pub async fn sleep_until(&self, at_ms: u64) {
        sleep_ms(at_ms.min(self.spec().settings.faults_ms).saturating_sub(now_ms())).await;
    }

    /// Whether the members have been up, connected and unchanged for long enough that every request must succeed.
    pub fn is_stable(&self) -> bool {
        let since = self.fleet().stable_since_ms();
        since.is_some_and(|since| {
            since.max(self.fleet().client_cut_until_ms(self.number)) + SETTLE_MS <= now_ms()
        })
    }

    /// Returns the start of the current fault-free period, or `None` during the fault phase or if an error is still
    /// excusable.
    pub fn healthy_since_ms(&self) -> Option<u64> {
        self.fleet()
            .stable_since_ms()
            .filter(|_| self.ctx.faults_ended() && self.is_stable() && !self.may_lack_majority())
    }

    /// Returns whether a bucket may stay without a leader, because a replica with a corrupt log does not vote.
    pub(super) fn may_lack_majority(&self) -> bool {
        self.ctx.world.trouble == FaultClass::Rot
            && self.fleet().factor.get() < 3
            && !self.spec().undoes_corruption()
    }

    /// Returns whether `error` reports that a node did not confirm a feature flag, and the membership has changed. The
    /// error is then acceptable, because a node that died or abandoned its join stays in the member list and never
    /// confirms.
    pub(super) fn is_flag_error_excused(&self, error: &str) -> bool {
        error.contains("did not confirm") && self.fleet().has_changed()
    }

    /// Returns whether a read error is acceptable because an injected fault may have caused it.
    pub(super) fn allows_read_error(
        &self,
        code: ErrorCode,
        text: &str,
        was_healthy: bool,
    ) -> CheckResult<bool> {
        match code {
            ErrorCode::ReadErr => self.ctx.world.check_read_error(None, text).map(|()| true),
            ErrorCode::TryAgain if self.is_flag_error_excused(text) => Ok(true),
            _ => Ok(matches!(code, ErrorCode::TryAgain | ErrorCode::ClusterDown) && !was_healthy),
        }
    }

    /// Returns whether the cluster replaces a node that is down for a few seconds.
    pub(super) fn has_fast_replacement(&self) -> bool {
        self.spec().settings.extra.contains_key("cluster.replace_after_ms")
    }

    pub(super) fn is_standalone(&self, machine: usize) -> bool {
        self.fleet().machine(machine).launch.get() == StartMode::Single
    }

    pub(super) fn members(&self) -> Vec<usize> {
        self.fleet().with_status(MemberStatus::Member)
    }

    /// Returns the number of events that clients have seen in each partition.
    pub(super) fn observed_ends(&self) -> Vec<u64> {
        let world = &self.ctx.world;
        (0..world.partitions).map(|it| world.ledger.borrow().sequence_floor(it)).collect()
    }

    /// Connects to a random member with all permissions.
    pub(super) async fn connect_any(&self, rng: &mut Prng) -> Option<Link> {
        self.connect(self.fleet().member(rng.next_u64())).await
    }

    /// Waits until the faults have ended and the cluster [is stable](ActorEnv::is_stable). Other roles may disturb it again.
    pub async fn wait_until_stable(&self) {
        while self.ctx.phase.get() == Phase::Faults || !self.is_stable() {
            sleep_ms(POLL_MS).await;
        }
    }

    /// Waits until the cluster is healthy and every other client and role has either finished or is also waiting in
    /// this method. Call it at most once per actor.
    pub async fn wait_for_exclusive(&self) {
        self.mark_inactive();
        while self.ctx.active.get() > 0 || !self.ctx.faults_ended() || !self.is_stable() {
            sleep_ms(POLL_MS).await;
        }
        self.ctx.active.set(1);
    }

    /// Boots `host` to run a tool, killing any process already running there. `host` must be the role's own machine, or
    /// a server machine whose server is stopped.
    ///
    /// Run the tool within `host.until_crash`, and call [`ActorEnv::shut_down`] afterwards.
    pub fn boot(&self, host: &SimHost) -> Io {
        let io = host.boot_at(turmoil::sim_elapsed().unwrap_or_default());
        io.with_net(Arc::new(TurmoilNet::new(self.spec().seed ^ host.boot_count(), 0)))
    }

    /// Kills the process that [`ActorEnv::boot`] started on `host`.
    pub fn shut_down(&self, host: &SimHost) {
        host.kill();
        host.drop_tasks();
    }

    /// Connects to a machine's client port without sending `HELLO` or logging in.
    pub async fn dial(&self, machine: usize) -> Option<Link> {
        let name = &self.fleet().machine(machine).name;
        let stream = timeout_after(CONNECT_MS, self.net.dial(name, PORT)).await?.ok()?;
        Some(Link::new(Rc::clone(&self.ctx), machine, RespConnection::new(stream)))
    }

    /// Opens a RESP3 connection to `machine`, logged in with all permissions.
    pub async fn connect(&self, machine: usize) -> Option<Link> {
        let mut link = self.dial(machine).await?;
        let mut hello = split_args("HELLO 3");
        if let Some((user, password)) = self.ctx.login.clone() {
            hello.extend(["AUTH".into(), user.into(), password.into()]);
        }
        matches!(link.request(hello).await?, Value::Map(_)).then_some(link)
    }

    /// Records the `EAPPEND` of a small event in the ledger. The caller must send it and report its outcome.
    pub(super) fn register_append(
        &self,
        key: u32,
        stream: u32,
    ) -> CheckResult<(Command, PendingReply)> {
        let step = self.appends.replace(self.appends.get() + 1);
        let event = EventPlan { stream, expect: RelativeVersion::Any, len: 30 };
        single_append(&self.ctx.world, self.number, step, key, event)
    }

    /// Appends a small event to one of the workload's streams, and checks the reply against the model. The link must
    /// have no subscription.
    ///
    /// # Errors
    /// Fails if the reply violates a guarantee. `NOPERM` is accepted, and means that the event must never be stored.
    pub async fn append(
        &self,
        link: &mut Link,
        key: u32,
        stream: u32,
    ) -> CheckResult<Option<Value>> {
        self.send_append(link, self.register_append(key, stream)?).await
    }

    /// Like [`ActorEnv::append`], for any `stream` under the first key.
    pub(super) async fn append_to_stream(
        &self,
        link: &mut Link,
        stream: &str,
    ) -> CheckResult<Option<Value>> {
        let step = self.appends.replace(self.appends.get() + 1);
        self.send_append(link, append_to_stream(&self.ctx.world, self.number, step, stream)?).await
    }

    async fn send_append(
        &self,
        link: &mut Link,
        (command, awaited): (Command, PendingReply),
    ) -> CheckResult<Option<Value>> {
        let world = &self.ctx.world;
        let PendingReply::Append { attempt, partition, .. } = awaited else { return Ok(None) };
        let acked_end = self.ctx.client_acked_end(self.number, partition);
        let reply = link.request(command.to_args()).await;
        let attempt = AppendAttempt { boot: world.disks.boot_count(), ..attempt };
        match &reply {
            None => world.check_failure(attempt, &AppendFailure::Unknown, "no reply")?,
            Some(Value::Error { code: ErrorCode::NoPerm | ErrorCode::NoAuth, text }) => {
                world.check_failure(attempt, &AppendFailure::Busy, text)?;
            }
            Some(reply) => {
                self.ctx.check_concurrent_append((self.number, partition), acked_end, || {
                    replies::check_reply(&self.ctx, self.number, awaited, reply)
                })?
            }
        }
        Ok(reply)
    }

    /// Kills all servers for a restore or a recovery. The model ignores their disks until the returned guard is
    /// consumed.
    ///
    /// Returns `None` if the faults have ended, or if the run has bit rot, which could corrupt the only remaining
    /// replica.
    ///
    /// # Errors
    /// Fails if the logs violate a guarantee.
    pub async fn halt_all(&self) -> CheckResult<Option<HaltGuard<'_>>> {
        let turn = self.fleet().lock_servers().await;
        let old_client = members::OldClientState::capture(self).await;
        if self.ctx.faults_ended() || self.ctx.world.trouble == FaultClass::Rot {
            return Ok(None);
        }
        self.trace_event("op.halt_all", &[]);
        let to_restart = self.fleet().kill_all().await;
        removal_permits::check(&self.ctx)?;
        self.ctx.world.disks.set_frozen(true);
        Ok(Some(HaltGuard { env: self, to_restart, old_client, _servers_lock: turn }))
    }
}

impl HaltGuard<'_> {
    /// Starts the servers again. Their data directories must be unchanged.
    pub fn resume(self) {
        self.env.ctx.world.disks.set_frozen(false);
        self.to_restart.iter().for_each(|machine| self.env.fleet().machine(*machine).start());
    }

    /// Founds a new cluster from the restored or recovered data directory on `machine`.
    ///
    /// That machine becomes the first node, the other machines are wiped, and up to `joiners` of them join it. Returns
    /// once the faults have ended and the new cluster has settled.
    ///
    /// # Errors
    /// Fails if the directory contradicts earlier replies to clients, or if the cluster does not form.
    pub async fn start_new_cluster(self, machine: usize, joiners: usize) -> CheckResult {
        let Self { env, old_client, _servers_lock: turn, .. } = self;
        let fleet = env.fleet();
        env.trace_event("op.refound", &[("n", machine as u64 + 1)]);
        env.ctx.begin_era(machine)?;
        env.ctx.count("eras");
        for (number, other) in fleet.machines.iter().enumerate() {
            other.own_settings.take();
            if number != machine {
                other.wipe();
                other.status.set(MemberStatus::Spare);
            }
        }
        let first = fleet.machine(machine);
        fleet.factor.set(3);
        // With names, the restored node waits for two further founders. Two nodes would have another factor.
        let others = fleet.with_status(MemberStatus::Spare).into_iter().filter(|it| *it != machine);
        let others: Vec<_> = others.take(joiners.min(2)).collect();
        // Without log entries, it would be one of three equal founders, but the model expects it to begin alone.
        let has_entries = (0..env.ctx.world.buckets).any(|bucket| {
            !read_frames(&first.host, &format!("{DIR}/buckets/{bucket:05}")).is_empty()
        });
        let others = others.iter().filter(|_| others.len() == 2 && has_entries).copied();
        *fleet.founders.borrow_mut() = others.chain([machine]).collect();
        let successor = users::begin_era(env, machine);
        first.disk_changes.set(first.disk_changes.get() + 1);
        first.status.set(MemberStatus::Member);
        first.launch.set(StartMode::First(fleet.factor.get()));
        first.start();
        let rebuild = members::rebuild_cluster(env, joiners, old_client, turn);
        futures_util::future::try_join(rebuild, successor.share(env)).await.map(drop)
    }
}
