//! The lifecycle of a simulated disk operation: it starts, waits and completes. If the host crashes first, it stays
//! pending forever.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::clock::sim_sleep;
use super::config::SimConfig;
use super::crash::CrashKind;
use super::directory_tree::NodeId;
use super::fault::OpFault;
use super::history::DiskAction;
use super::host::HostState;
use super::num::{hash_below, mix_seed};
use super::probe::trace_kind;
use super::state::DiskState;
use crate::{DiskError, DiskOp};

/// A handle for running disk operations on a simulated host. It is valid only until the host next crashes or reboots.
#[derive(Clone)]
pub(crate) struct OpRunner {
    pub(crate) host: Arc<HostState>,
    pub(crate) boot: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct OpRequest<'a> {
    pub(crate) op: DiskOp,
    /// The open file, or `None` for a path-based operation.
    pub(crate) node: Option<NodeId>,
    pub(crate) path: &'a Path,
    /// The number of bytes read or written.
    pub(crate) bytes: u64,
}

/// The latency, fault and crash that were chosen for an operation when it started.
#[derive(Debug)]
pub(crate) struct OpPlan {
    pub(crate) op: DiskOp,
    /// The seed for this operation's remaining random choices.
    pub(crate) key: u64,
    /// The sequence number that the disk's next change would have had when this operation started. A sync makes only
    /// changes with lower numbers durable.
    pub(crate) seq: u64,
    pub(crate) fault: Option<OpFault>,
    wait: Duration,
    yields: u32,
    /// A crash that ends the boot before this operation has any effect.
    crash: Option<CrashKind>,
}

/// How much of an operation is applied before its latency elapses. This matters only if the operation is cancelled or
/// the host crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlyEffect {
    Nothing,
    /// A prefix of the data is applied. Its length is given in thousandths of the total.
    Part(u64),
    All,
}

impl OpPlan {
    pub(crate) fn new(op: DiskOp, key: u64, seq: u64, fault: Option<OpFault>) -> Self {
        Self { op, key, seq, fault, wait: Duration::ZERO, yields: 0, crash: None }
    }

    #[must_use]
    pub(crate) fn with_delay(mut self, wait: Duration, yields: u32) -> Self {
        self.wait = wait;
        self.yields = yields;
        self
    }

    #[must_use]
    pub(crate) fn with_crash(mut self, crash: Option<CrashKind>) -> Self {
        self.crash = crash;
        self
    }

    pub(crate) fn has_delay(&self) -> bool {
        self.yields > 0 || self.wait > Duration::ZERO
    }

    /// Chooses how much of the operation is applied before its latency elapses.
    pub(crate) fn early_effect(&self) -> EarlyEffect {
        if !self.has_delay() || self.fault.is_some() {
            return EarlyEffect::Nothing;
        }
        match hash_below(mix_seed(self.key, 0x6561), 4) {
            0 => EarlyEffect::All,
            1 => EarlyEffect::Part(hash_below(mix_seed(self.key, 0x7072), 1_000)),
            _ => EarlyEffect::Nothing,
        }
    }

    pub(crate) async fn wait(&self) {
        for _ in 0..self.yields {
            tokio::task::yield_now().await;
        }
        if self.wait > Duration::ZERO {
            sim_sleep(self.wait).await;
        }
    }
}

impl OpRunner {
    /// Runs one simulated disk operation. `apply` performs its effect, usually after the operation's latency, but
    /// sometimes (chosen at random) before it.
    pub(crate) async fn perform<T>(
        &self,
        subject: OpRequest<'_>,
        apply: impl FnOnce(&mut DiskState, &OpPlan) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let plan = self.begin(subject).await;
        if plan.early_effect() == EarlyEffect::All && can_apply_early(subject.op) {
            let result = self.apply_early(&plan, apply).await;
            plan.wait().await;
            return self.complete(&plan, |_, _| result).await;
        }
        plan.wait().await;
        self.complete(&plan, apply).await
    }

    /// Starts a disk operation and chooses its latency, fault and crash. Never returns if the host has crashed.
    pub(crate) async fn begin(&self, subject: OpRequest<'_>) -> OpPlan {
        let record = |action| self.record(action, subject.path, subject.node);
        match subject.op {
            DiskOp::Write => record(DiskAction::Write),
            DiskOp::Zero | DiskOp::SetLen => record(DiskAction::Truncate),
            DiskOp::Sync => record(DiskAction::Sync),
            DiskOp::SyncDir => record(DiskAction::SyncDir),
            _ => {}
        }
        let world_ns = if self.host.disk().needs_time() { self.host.clock.sim_ns() } else { 0 };
        let plan = self.host.disk().plan_op(self.boot, subject, world_ns);
        match plan {
            Some(plan) => plan,
            None => pending().await,
        }
    }

    pub(crate) async fn apply_early<T>(
        &self,
        plan: &OpPlan,
        apply: impl FnOnce(&mut DiskState, &OpPlan) -> T,
    ) -> T {
        let result = {
            let mut state = self.host.disk();
            if state.is_running(self.boot) { Some(apply(&mut state, plan)) } else { None }
        };
        match result {
            Some(result) => result,
            None => pending().await,
        }
    }

    /// Completes an operation. Never returns if this triggers a scheduled crash, or if the boot has already ended.
    pub(crate) async fn complete<T>(
        &self,
        plan: &OpPlan,
        apply: impl FnOnce(&mut DiskState, &OpPlan) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        match self.try_complete(plan, apply) {
            Some(result) => result,
            None => pending().await,
        }
    }

    fn try_complete<T>(
        &self,
        plan: &OpPlan,
        apply: impl FnOnce(&mut DiskState, &OpPlan) -> Result<T, DiskError>,
    ) -> Option<Result<T, DiskError>> {
        self.host.crash_if_due();
        let mut state = self.host.disk();
        if !state.is_running(self.boot) {
            return None;
        }
        let due: Option<CrashKind> = plan.crash.or(state.complete_op(plan.op));
        let takes_effect = plan.crash.is_none() && hash_below(mix_seed(plan.key, 0x6372), 2) == 0;
        if due.is_none() || takes_effect {
            let result = apply(&mut state, plan);
            if due.is_none() {
                drop(state);
                self.trace(plan, result.as_ref().err());
                return Some(result.inspect_err(|error| self.record_failure(error)));
            }
        }
        if let Some(kind) = due {
            state.crash(kind);
            drop(state);
            self.host.end_boot(kind);
        }
        None
    }
}

impl OpRunner {
    /// Adds a completed operation to the trace, if the trace level includes disk operations.
    fn trace(&self, plan: &OpPlan, error: Option<&DiskError>) {
        if self.host.probe.traces_disk_ops() {
            let errno = error.map_or(0, |error| error.errno.unwrap_or(-1));
            let errno = u64::try_from(errno).unwrap_or(u64::MAX);
            let time_us = self.host.clock.sim_ns() / 1_000;
            let fields = [("key", plan.key), ("errno", errno)];
            self.host.probe.record(time_us, trace_kind(plan.op), &fields);
        }
    }
}

/// Returns whether `op` may take effect before it completes. That excludes a sync, which is durable only on completion,
/// and an open, which creates a handle.
fn can_apply_early(op: DiskOp) -> bool {
    match op {
        DiskOp::CreateDir
        | DiskOp::Rename
        | DiskOp::Remove
        | DiskOp::Allocate
        | DiskOp::Zero
        | DiskOp::SetLen => true,
        DiskOp::Open
        | DiskOp::List
        | DiskOp::SyncDir
        | DiskOp::Space
        | DiskOp::Lock
        | DiskOp::Read
        | DiskOp::Write
        | DiskOp::Sync
        | DiskOp::Len => false,
    }
}

/// The disk-wide conditions that affect an operation's latency.
pub(crate) struct DiskConditions {
    pub(crate) yield_one_in: u32,
    pub(crate) slow_factor: u32,
    pub(crate) stalled: Duration,
}

/// Returns the latency of an operation and the number of times that it yields.
pub(crate) fn choose_latency(
    config: &SimConfig,
    key: u64,
    bytes: u64,
    pace: &DiskConditions,
) -> (Duration, u32) {
    let one_in = u64::from(pace.yield_one_in);
    let mut yields = u32::from(one_in > 1 && hash_below(mix_seed(key, 0x7969), one_in) == 0);
    let mut wait = Duration::ZERO;
    if let Some(latency) = &config.latency {
        let tail = hash_below(mix_seed(key, 0x7461), 1_024);
        let micros = latency.base_us
            + (latency.per_mib_us.saturating_mul(bytes) >> 20)
            + (latency.tail_us.saturating_mul(tail * tail * tail) >> 30);
        // Timers have millisecond resolution, so round the remainder at random, and yield at least once.
        let rest = u64::from(hash_below(mix_seed(key, 0x6d73), 1_000) < micros % 1_000);
        wait += Duration::from_millis(micros / 1_000 + rest);
        yields = yields.max(1);
    }
    if pace.slow_factor > 1 {
        let least = Duration::from_millis(u64::from(pace.slow_factor));
        wait = wait.saturating_mul(pace.slow_factor).max(least);
    }
    (wait + pace.stalled, yields)
}
