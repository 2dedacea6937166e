//! Runs a tool as a process on the operator's machine, and injects a fault at a random disk operation.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimHost, Target};
use sierradb_io::{DiskOp, Fut, Io, Prng, Probe, Site};

use super::console::{Output, OutputCapture};
use crate::oracle::syncs;
use crate::roles::ActorEnv;
use crate::roles::files::DirView;
use crate::violation::CheckResult;
use crate::workload::context::timeout_after;

/// A tool that runs longer than this is considered hung.
const LIMIT_MS: u64 = 100_000;

/// A fault on the operator's machine while a tool runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ToolFault {
    #[default]
    None,
    PowerLoss,
    Kill,
    /// A backup is killed or loses power while it applies tombstones, after it has added its snapshot to the catalog.
    CrashWhileErasing,
    /// A disk operation stalls for more than a second, which makes the tool save and print its progress.
    Stall,
    /// An operation stalls, and the power fails later.
    StallAndPowerLoss,
    /// An operation other than a read fails.
    DiskError,
    ReadError,
    FullDisk,
    /// The file system cannot sync directories.
    NoDirectorySync,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunConditions {
    pub(super) fault: ToolFault,
    /// The estimated number of disk operations that the tool performs, used to choose when the fault occurs.
    pub(super) operations: u64,
    /// How many bytes of previously copied segments a backup re-reads to verify them. `None` keeps the default of 64
    /// MiB.
    pub(super) reread_bytes: Option<u64>,
    /// The time after which the operator kills the tool.
    pub(super) timeout_ms: Option<u64>,
}

pub(super) struct ToolRun {
    pub(super) output: Output,
    /// The fault that was actually triggered.
    pub(super) triggered: ToolFault,
}

impl ToolFault {
    pub(super) const ALL: [Self; 11] = [
        Self::PowerLoss,
        Self::PowerLoss,
        Self::Kill,
        Self::Kill,
        Self::Stall,
        Self::StallAndPowerLoss,
        Self::DiskError,
        Self::DiskError,
        Self::ReadError,
        Self::FullDisk,
        Self::NoDirectorySync,
    ];

    pub(super) fn arm(self, host: &SimHost, operations: u64, rng: &mut Prng) {
        let nth = match rng.below(4) {
            0 => rng.between(1, 24),
            1 => operations.saturating_sub(rng.below(24)).max(1),
            _ => rng.between(1, operations.max(1)),
        };
        let on = |op, target, after, fault| host.inject(Fault::On { op, target, after, fault });
        let segments = Target::Suffix(".seg".to_owned());
        match self {
            Self::None => {}
            Self::PowerLoss => host.crash_at(CrashPoint::Completion(nth), CrashKind::Power),
            Self::Kill => host.crash_at(CrashPoint::Completion(nth), CrashKind::Kill),
            Self::CrashWhileErasing => {
                let mark =
                    if rng.chance(1, 2) { "backup.segment_redacted" } else { "redaction.patched" };
                let kind = if rng.chance(1, 2) { CrashKind::Kill } else { CrashKind::Power };
                host.crash_at(CrashPoint::Mark(mark, 1), kind);
            }
            Self::Stall | Self::StallAndPowerLoss => {
                let stall = OpFault::Stall(Duration::from_millis(1_100));
                on(DiskOp::Write, segments.clone(), rng.below(5), stall.clone());
                on(DiskOp::Read, segments, rng.below(nth / 4 + 1), stall);
                if self == Self::StallAndPowerLoss {
                    let nth = rng.between(operations / 3, operations);
                    host.crash_at(CrashPoint::Completion(nth.max(1)), CrashKind::Power);
                }
            }
            Self::DiskError => {
                use DiskOp::{
                    CreateDir, Len, List, Open, Remove, Rename, SetLen, Sync, SyncDir, Write,
                };
                let ops =
                    [Open, List, CreateDir, SyncDir, Rename, Remove, Write, Sync, Len, SetLen];
                let op = rng.pick(&ops).copied().unwrap_or(Write);
                on(op, Target::Any, rng.below(nth / 8 + 2), OpFault::Eio);
            }
            Self::ReadError => on(DiskOp::Read, Target::Any, rng.below(nth / 4 + 1), OpFault::Eio),
            Self::FullDisk => {
                let most = 1 << rng.between(6, 21);
                host.inject(Fault::Fill { free_bytes: rng.below(most) });
            }
            Self::NoDirectorySync => {
                const EINVAL: i32 = 22;
                (0..400).for_each(|_| on(DiskOp::SyncDir, Target::Any, 0, OpFault::Errno(EINVAL)));
            }
        }
    }
}

impl ToolRun {
    /// Returns whether the tool crashed or hit an injected disk fault, in which case it is allowed to fail.
    pub(super) fn has_hit_fault(&self) -> bool {
        use ToolFault::{DiskError, FullDisk, ReadError};
        self.output.code.is_none() || matches!(self.triggered, DiskError | ReadError | FullDisk)
    }
}

/// Runs `tool` as a new process. Afterwards the machine is healthy again, but may have unsynced data.
pub(super) async fn run(
    env: &ActorEnv,
    mirror: &DirView,
    conditions: RunConditions,
    rng: &mut Prng,
    tool: impl AsyncFnOnce(&Io, &OutputCapture) -> std::io::Result<u8>,
) -> CheckResult<ToolRun> {
    let RunConditions { fault, operations, reread_bytes, timeout_ms } = conditions;
    syncs::check_unfinished(&env.host)?;
    let (host, io) = (&env.host, env.boot(&env.host));
    let io = io.clone().with_probe(Arc::new(KnobOverride { io, reread_bytes }));
    let faults = host.fault_counts();
    fault.arm(host, operations, rng);
    let capture = OutputCapture::new(&io, mirror);
    let running = Box::pin(host.until_crash(tool(&io, &capture)));
    let ended = timeout_after(timeout_ms.unwrap_or(LIMIT_MS), running).await;
    env.shut_down(host);
    host.clear_faults();
    let is_overdue = ended.is_none() && timeout_ms.is_none();
    let output = capture.finish(ended.flatten().and_then(Result::ok));
    env.trace_event("backup.exit", &[("code", output.code.map_or(255, u64::from))]);
    output.require(!is_overdue, "hangs", || format!("the tool to end despite {fault:?}"))?;
    let triggered = if host.fault_counts() == faults { ToolFault::None } else { fault };
    if output.code.is_some() {
        output.check_stderr()?;
    }
    match output.code {
        Some(0) => syncs::check(host)?,
        _ => syncs::check_unfinished(host)?,
    }
    Ok(ToolRun { output, triggered })
}

/// Runs `body` as a new process on a healthy machine.
pub(super) async fn with_io<T>(env: &ActorEnv, body: impl AsyncFnOnce(&Io) -> T) -> T {
    let io = env.boot(&env.host);
    let io = io.clone().with_probe(Arc::new(KnobOverride { io, reread_bytes: None }));
    let result = Box::pin(body(&io)).await;
    env.shut_down(&env.host);
    result
}

struct KnobOverride {
    io: Io,
    reread_bytes: Option<u64>,
}

impl Probe for KnobOverride {
    fn mark(&self, site: Site) {
        self.io.mark(site);
    }

    fn chaos(&self, site: Site) -> Fut<'_, ()> {
        Box::pin(self.io.chaos(site))
    }

    fn knob(&self, site: Site, usual: u64, min: u64) -> u64 {
        match site.name() {
            "backup.reread_bytes" => self.reread_bytes.unwrap_or(usual),
            _ => self.io.knob(site, usual, min),
        }
    }

    fn mutant(&self, name: &'static str) -> bool {
        crate::mutants::is_enabled(&self.io, name)
    }

    fn event(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        self.io.event(kind, fields);
    }
}
