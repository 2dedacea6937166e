//! Records the membership commands that the operator has sent.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_protocol::ErrorCode::{ClusterDown, InvalidArg, TryAgain};
use sierradb_protocol::Value;
use tokio::sync::MutexGuard;

use super::{TargetState, convergence, directory_copies, names};
use crate::disks::DIR;
use crate::lane::everything::fleet::MemberStatus;
use crate::oracle::quorum::DurableFiles;
use crate::reader::first_voters;
use crate::roles::ActorEnv;
use crate::roles::reply;
use crate::violation::{CheckResult, Violation};
use crate::workload::context::{now_ms, sleep_ms, timeout_after};

pub(super) const RETRY_MS: u64 = 200;

/// How long an operator step may keep retrying after fault injection ends before it is reported as stuck.
const TIMEOUT_MS: u64 = 60_000;

/// The timeout for acquiring the lock on stopping and starting servers. On a timeout the operator completes its pending
/// membership changes, because the role holding the lock may be waiting for them.
const LOCK_TIMEOUT_MS: u64 = 5_000;

/// The state that the operator last requested for a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RequestedState {
    pub(super) target: TargetState,
    /// An unanswered command that may still take effect. No other command is sent for this node until the cluster has
    /// settled.
    pub(super) in_doubt: Option<TargetState>,
}

/// The outcome of a membership command that was retried until a node answered.
#[derive(Debug)]
pub(super) struct CommandOutcome {
    /// The error text, if the command was rejected.
    pub(super) refusal: Option<String>,
    /// Whether an earlier attempt may still take effect.
    pub(super) is_in_doubt: bool,
}

/// The state of the simulated cluster operator. It is reset when a restore or recovery replaces the cluster.
pub(super) struct Operator<'a> {
    pub(super) env: &'a ActorEnv,
    era: usize,
    /// Whether the cluster may have changed since it last settled.
    has_changes: bool,
    /// The node number of each machine, as far as it is known.
    pub(super) numbers: BTreeMap<usize, usize>,
    /// The requested state of each machine. The default is `Keep`.
    pub(super) requested: BTreeMap<usize, RequestedState>,
    /// The machine that is switched off for good.
    pub(super) dead: Option<usize>,
    /// The number of nodes destroyed while joining. Each may remain in the member list without ever coming up.
    pub(super) abandoned: usize,
    /// Whether an unanswered `ECLUSTER MOVES` command may still take effect.
    pub(super) may_pause: bool,
    /// Whether the operator has killed a node to change its zone or its address.
    pub(super) has_killed: bool,
    /// Spare machines that hold the old disk of a replaced node.
    pub(super) old_disks: BTreeSet<usize>,
    /// The disk of the last node with a name that was to be removed.
    pub(super) old_volume: Option<names::OldVolume>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self {
            env,
            era: env.ctx.era(),
            has_changes: false,
            numbers: BTreeMap::new(),
            requested: BTreeMap::new(),
            dead: None,
            abandoned: 0,
            may_pause: false,
            has_killed: false,
            old_disks: BTreeSet::new(),
            old_volume: None,
        }
    }

    /// Resets the operator's state if a restore or recovery has replaced the cluster.
    fn sync_era(&mut self) {
        if self.era != self.env.ctx.era() {
            *self = Self::new(self.env);
        }
    }

    /// Acquires the lock that lets only one role at a time stop or start servers.
    pub(super) async fn lock_servers(&mut self) -> CheckResult<MutexGuard<'a, ()>> {
        loop {
            let turn = timeout_after(LOCK_TIMEOUT_MS, self.env.fleet().lock_servers()).await;
            self.sync_era();
            match turn {
                Some(turn) => return Ok(turn),
                None if self.env.ctx.faults_ended() => self.await_convergence().await?,
                None => {}
            }
        }
    }

    /// Waits for the end of the faults, and checks that the cluster reaches the requested state.
    pub(super) async fn await_convergence(&mut self) -> CheckResult {
        while !self.env.ctx.faults_ended() {
            sleep_ms(RETRY_MS).await;
        }
        self.sync_era();
        if self.has_changes {
            convergence::run(self).await?;
            self.has_changes = false;
            self.env.fleet().set_changing(false);
        }
        Ok(())
    }

    /// Lets the cluster settle, and checks that it refuses the old disk of a replaced node, but takes that of a removed
    /// node with a name.
    pub(super) async fn finish(&mut self) -> CheckResult {
        self.await_convergence().await?;
        if let Some(spare) = self.old_disks.pop_first() {
            let _turn = self.lock_servers().await?;
            directory_copies::run_outdated_copy(self, spare).await?;
            self.await_convergence().await?;
        }
        if self.old_volume.is_some() {
            let _turn = self.lock_servers().await?;
            if let Some(volume) = self.old_volume.take().filter(|_| self.dead.is_none()) {
                names::scale_up(self, volume).await?;
                self.await_convergence().await?;
            }
        }
        Ok(())
    }

    pub(super) fn is_cluster(&self) -> bool {
        !self.env.is_standalone(self.env.fleet().member(0))
    }

    pub(super) fn is_kept(&self, machine: usize) -> bool {
        self.requested.get(&machine).is_none_or(|it| it.target == TargetState::Keep)
    }

    pub(super) fn kept_members(&self) -> Vec<usize> {
        self.env.members().into_iter().filter(|it| self.is_kept(*it)).collect()
    }

    pub(super) fn voter_count(&self, active: usize) -> usize {
        let factor = usize::from(self.env.fleet().factor.get());
        let copies = active.min(factor);
        if factor % 2 == 1 && copies.is_multiple_of(2) { copies.saturating_sub(1) } else { copies }
    }

    /// Prepares the model for membership changes, after waiting until the founding nodes have created the buckets.
    pub(super) async fn begin_changes(&mut self) -> CheckResult {
        let (fleet, disks) = (self.env.fleet(), &self.env.ctx.world.disks);
        let began_ms = now_ms();
        while disks.with_members(|_| ()).is_none() {
            match self.first_voters() {
                Some(first) => disks.track_membership(first),
                None => self.wait_before_retry(began_ms, "the first start of the cluster").await?,
            }
        }
        let rotten = fleet.machines.iter().position(|machine| machine.has_bit_rot.get());
        let rotten = rotten.and_then(|machine| disks.node_on(machine));
        // Treat the run as fault-free only if this is the only role, because other roles also stop servers.
        let spec = self.env.spec();
        let is_undisturbed = spec.nemesis.is_empty()
            && spec.roles.len() == 1
            && !self.env.has_fast_replacement()
            && !self.has_killed;
        let undisturbed = is_undisturbed.then(|| fleet.factor.get().into());
        disks.with_members(|members| {
            members.faulty = members.faulty.or(rotten);
            members.undisturbed =
                undisturbed.filter(|_| members.faulty.is_none() && self.dead.is_none());
        });
        self.has_changes = true;
        fleet.set_changing(true);
        Ok(())
    }

    /// Returns the replica ids of each bucket's initial voters, or `None` if they are not on any disk yet.
    fn first_voters(&self) -> Option<Vec<Vec<u64>>> {
        let (fleet, buckets) = (self.env.fleet(), self.env.ctx.world.buckets);
        let members = fleet.with_status(MemberStatus::Member);
        if members.len() == 1 {
            return Some(vec![vec![1]; buckets.into()]);
        }
        let voters = |bucket| {
            let disk = |it: &usize| DurableFiles::new(&fleet.machine(*it).host, DIR, bucket);
            members.iter().find_map(|it| first_voters(&disk(it)))
        };
        (0..buckets).map(voters).collect()
    }

    /// Sleeps before a retry. Fails if the operation that began at `began_ms` has taken too long.
    pub(super) async fn wait_before_retry(
        &self,
        began_ms: u64,
        what: impl std::fmt::Display,
    ) -> CheckResult {
        if now_ms() > began_ms.max(self.env.spec().settings.faults_ms) + TIMEOUT_MS {
            let detail = format!("still waiting for {what}, {TIMEOUT_MS} ms after the faults");
            return Err(Violation::new("members", "stuck", detail));
        }
        sleep_ms(RETRY_MS).await;
        Ok(())
    }

    /// Returns the node number of a machine, and queries the machine if it is not cached.
    pub(super) async fn node_number(&mut self, machine: usize) -> CheckResult<usize> {
        let began_ms = now_ms();
        loop {
            if let Some(number) = self.numbers.get(&machine) {
                return Ok(*number);
            }
            match self.status_field(machine, "node_id").await {
                Some(number) => drop(self.numbers.insert(machine, number)),
                None => {
                    self.wait_before_retry(began_ms, format_args!("n{} to serve", machine + 1))
                        .await?
                }
            }
        }
    }

    pub(super) async fn status_field(&self, machine: usize, name: &str) -> Option<usize> {
        reply::number(&self.request(machine, "ECLUSTER STATUS").await?, name)
    }

    /// Sends one request on a new connection.
    pub(super) async fn request(&self, machine: usize, line: &str) -> Option<Value> {
        self.env.connect(machine).await?.request_line(line).await
    }

    /// Sends the command `line` to each member in turn until one acknowledges or rejects it.
    pub(super) async fn retry_until_decided(
        &self,
        via: u8,
        line: &str,
    ) -> CheckResult<CommandOutcome> {
        let (began_ms, mut is_in_doubt, mut via) = (now_ms(), false, u64::from(via));
        loop {
            if let Some(mut link) = self.env.connect(self.env.fleet().member(via)).await {
                self.env.trace_event("op.order", &[("n", link.machine as u64 + 1)]);
                match link.request_line(line).await {
                    Some(Value::Simple(text)) if text == "OK" => {
                        self.env.ctx.count("orders");
                        return Ok(CommandOutcome { refusal: None, is_in_doubt });
                    }
                    Some(Value::Error { code: InvalidArg, text }) => {
                        self.env.ctx.count("refused orders");
                        return Ok(CommandOutcome { refusal: Some(text), is_in_doubt });
                    }
                    None | Some(Value::Error { code: ClusterDown | TryAgain, .. }) => {
                        is_in_doubt = true
                    }
                    Some(other) => {
                        let detail = format!("{line}: {other:?}");
                        return Err(Violation::new("members", "reply", detail));
                    }
                }
            }
            via += 1;
            self.wait_before_retry(began_ms, format_args!("a reply to {line}")).await?;
        }
    }
}
