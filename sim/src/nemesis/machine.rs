//! Injects the scheduled faults that affect a single machine.

use std::time::Duration;

use sierradb_io::DiskOp;
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimHost, Target};

use super::act::{
    Act, CRASH_MARKS, CrashTrigger, DiskFailure, MEMBERSHIP_MARKS, REMOVAL_MARKS, REPLICA_MARKS,
};

/// Free bytes that remain on a filled disk.
const FULL_BYTES: u64 = 4_096;

/// Injects the fault `act` if doing so needs only `host`. The caller must handle faults that stop the process, cut
/// links or depend on file contents.
pub fn inject(host: &SimHost, act: &Act) {
    match act {
        Act::Crash { point, power, .. } => {
            let kind = if *power { CrashKind::Power } else { CrashKind::Kill };
            if let Some(point) = crash_point(point) {
                host.crash_at(point, kind);
            }
        }
        Act::Pause { .. } => host.pause(),
        Act::ClockJump { by_ms, .. } => host.clock_jump(*by_ms),
        Act::ClockDrift { ppm, .. } => host.clock_drift(*ppm),
        Act::ClockFreeze { for_ms, .. } => host.clock_freeze(Duration::from_millis(*for_ms)),
        Act::Stall { for_ms, .. } => host.inject(Fault::Stall(Duration::from_millis(*for_ms))),
        Act::Slow { factor, for_ms, .. } => {
            let duration = Duration::from_millis(*for_ms);
            host.inject(Fault::Slow { factor: *factor, duration });
        }
        Act::Fill { free_bytes, .. } => {
            host.inject(Fault::Fill { free_bytes: free_bytes.unwrap_or(FULL_BYTES) })
        }
        Act::Fail { how, suffix, after, .. } => {
            let (op, fault) = to_op_fault(*how);
            let target = Target::Suffix(suffix.clone());
            host.inject(Fault::On { op, target, after: *after, fault });
        }
        Act::FailAfterMark { how, group, after, .. } => {
            let (op, fault) = to_op_fault(*how);
            let fault = Box::new(Fault::On { op, target: Target::Any, after: *after, fault });
            host.inject(Fault::AtMark { group: *group, fault });
        }
        Act::FailInTask { how, task, after, .. } => {
            let (op, fault) = to_op_fault(*how);
            host.fail_in_task(task, op, *after, fault);
        }
        Act::Jitter { seed, late_ms, for_ms, .. } => {
            host.jitter(*seed, late_ms.map(Duration::from_millis), Duration::from_millis(*for_ms));
        }
        Act::StallTask { role, polls, for_ms, .. } => {
            host.stall_task((*role).into(), *polls, Duration::from_millis(*for_ms));
        }
        Act::Cast
        | Act::StallBucket { .. }
        | Act::Lose { .. }
        | Act::HandOver { .. }
        | Act::Kill { .. }
        | Act::Power { .. }
        | Act::Stop { .. }
        | Act::Cut { .. }
        | Act::Hold { .. }
        | Act::Part { .. }
        | Act::Corrupt { .. }
        | Act::Rot { .. } => {}
    }
}

/// Ends a temporary fault.
pub fn end_fault(host: &SimHost, act: &Act) {
    match act {
        Act::Pause { .. } => host.resume(),
        Act::Fill { .. } => host.inject(Fault::Free),
        _ => {}
    }
}

fn crash_point(moment: &CrashTrigger) -> Option<CrashPoint> {
    Some(match moment {
        CrashTrigger::Operation(nth) => CrashPoint::Completion((*nth).max(1)),
        CrashTrigger::Sync(nth) => CrashPoint::Sync((*nth).max(1)),
        CrashTrigger::TornSync(nth) => CrashPoint::Unsynced(".seg", (*nth).max(1)),
        CrashTrigger::AfterMark { group, nth, operation } => {
            let (nth, operation) = ((*nth).max(1), (*operation).max(1));
            CrashPoint::AfterMark { group: *group, nth, operation }
        }
        CrashTrigger::Mark(name, nth) => {
            let marks = CRASH_MARKS.into_iter().chain(REPLICA_MARKS).chain(REMOVAL_MARKS);
            let known = marks.chain(MEMBERSHIP_MARKS).find(|known| known == name)?;
            CrashPoint::Mark(known, (*nth).max(1))
        }
    })
}

fn to_op_fault(how: DiskFailure) -> (DiskOp, OpFault) {
    /// The OS error number `EMFILE`.
    const TOO_MANY_FILES: i32 = 24;
    match how {
        DiskFailure::Sync => (DiskOp::Sync, OpFault::Eio),
        DiskFailure::Write => (DiskOp::Write, OpFault::Eio),
        DiskFailure::WriteSpace => (DiskOp::Write, OpFault::NoSpace),
        DiskFailure::AllocateSpace => (DiskOp::Allocate, OpFault::NoSpace),
        DiskFailure::Open => (DiskOp::Open, OpFault::Errno(TOO_MANY_FILES)),
        DiskFailure::Read => (DiskOp::Read, OpFault::Eio),
        DiskFailure::Rename => (DiskOp::Rename, OpFault::Eio),
        DiskFailure::Remove => (DiskOp::Remove, OpFault::Eio),
        DiskFailure::SyncDir => (DiskOp::SyncDir, OpFault::Eio),
        DiskFailure::SlowSync => (DiskOp::Sync, OpFault::Stall(Duration::from_millis(300))),
        DiskFailure::LostWrite => (DiskOp::Write, OpFault::Phantom),
        DiskFailure::MisdirectedWrite => {
            (DiskOp::Write, OpFault::Misdirected { path: None, offset: 0 })
        }
        DiskFailure::LyingSync => (DiskOp::Sync, OpFault::LyingFlush),
    }
}
