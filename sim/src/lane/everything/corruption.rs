//! Injects [`Corruption`], and tracks when it or a failing disk explains `READERR`.
//!
//! In a cluster, that is only while corruption is unrepaired and another fault may keep the good copy away. The lane
//! `replica` accepts it only after a disk has lost data or failed, and never for an append that began after the faults.
//! On a single server, the bucket must stay writable, and `EGET` may fail only for the events that were hit.

use crate::nemesis::corruption::Corruption;
use crate::workload::context::RunContext;

/// How long reads may still fail after a fault, because nodes reconnect and replies are in flight.
const SETTLE_MS: u64 = 6_000;

pub(super) fn inject(ctx: &RunContext, machine: usize, what: &Corruption, now_ms: u64) {
    let RunContext { fleet, world, .. } = ctx;
    if fleet.has_changed() {
        return; // the disk of a former member is no good copy
    }
    // The model cannot read past corruption.
    if let Err(violation) = world.read_disks() {
        return ctx.report_violation(violation, now_ms * 1_000);
    }
    let hosts: Vec<_> = fleet
        .machines
        .iter()
        .take(fleet.spec.settings.nodes.into())
        .map(|it| it.host.clone())
        .collect();
    for hit in what.inject(&fleet.machine(machine).host, &hosts) {
        fleet.machine(machine).has_bit_rot.set(true);
        ctx.count("corrupted");
        world.corruption.borrow_mut().recoverable.push(hit);
    }
}

/// Lets the reads of all buckets fail until the faults end.
pub(super) fn allow_read_errors(ctx: &RunContext) {
    let all = (0..ctx.world.buckets).map(|it| (it, ctx.fleet.spec.settings.faults_ms));
    ctx.world.corruption.borrow_mut().unreadable.extend(all);
}

/// Lets the reads of a bucket fail only while it has unrepaired corruption, and there is no good copy or another fault
/// may keep that copy away.
pub(super) fn update_unreadable(ctx: &RunContext, now_ms: u64) {
    let (fleet, state) = (&ctx.fleet, &mut *ctx.world.corruption.borrow_mut());
    for hit in state.recoverable.iter().filter(|it| it.is_unrepaired()) {
        let founders = fleet.machines.iter().take(fleet.spec.settings.nodes.into());
        let outages = founders.map(|it| it.down_until_ms.get().max(it.faulty_until_ms.get()));
        let last_ms = outages.chain(fleet.parted_until_ms.borrow().values().copied()).max();
        let last_ms = last_ms.filter(|_| !state.is_undone).unwrap_or(now_ms);
        state.unreadable.insert(hit.bucket, last_ms.min(now_ms));
    }
    let held_ms = fleet.cut_until_ms.borrow().values().copied().max().unwrap_or(0);
    state.unreadable.retain(|_, last_ms| held_ms.max(*last_ms).saturating_add(SETTLE_MS) > now_ms);
}
