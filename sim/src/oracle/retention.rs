//! P39: a retention rule trims only events that exceed one of its limits. [`super::group`] checks that retention keeps
//! events that consumer groups have not processed yet.

use sierradb_protocol::command::RetentionRule;

use super::disk_log::DiskLog;
use super::removals::RemovalNote;
use crate::history::SeenEvent;
use crate::nemesis::act::Act;
use crate::workload::context::{RunContext, now_ms};

/// Returns the tolerance for time comparisons, because clocks drift and advance in ticks.
pub(super) fn slack_ms(ctx: &RunContext) -> u64 {
    now_ms() / 1_000 + 2 * ctx.fleet.spec.settings.tick_ms + 2
}

/// Returns whether the retention `rule` justifies the log record `note` trimming `event`.
pub(super) fn may_trim(
    ctx: &RunContext,
    disk_log: &DiskLog,
    rule: &RetentionRule,
    note: &RemovalNote,
    event: &SeenEvent,
) -> bool {
    let time_of = |id| disk_log.append_times().time_of(id).unwrap_or(0);
    let has_prefix = |it: &&SeenEvent| it.stream.starts_with(rule.prefix.as_bytes());
    let newer = || {
        let events = disk_log.events_from(event.partition, event.sequence).filter(has_prefix);
        events.take_while(|it| time_of(it.id) < time_of(note.id))
    };
    let is_older = |age_ms| time_of(event.id) / 1_000_000 + age_ms <= latest_time_ms(ctx);
    has_prefix(&event)
        && (rule.age_ms.is_some_and(is_older)
            || rule.count.is_some_and(|most| {
                newer().filter(|it| it.stream == event.stream).count() as u64 > most
            })
            || rule.bytes.is_some_and(|most| newer().map(content_bytes).sum::<u64>() > most))
}

/// Returns the size of an event as the `BYTES` limit counts it.
#[must_use]
pub fn content_bytes(event: &SeenEvent) -> u64 {
    (event.payload.len() + event.metadata.len()) as u64
}

/// Returns the latest wall-clock time that a majority of any bucket's voters can have reached, allowing for injected
/// clock jumps.
#[must_use]
pub fn latest_time_ms(ctx: &RunContext) -> u64 {
    let (fleet, now_ms) = (&ctx.fleet, now_ms());
    let mut jumps = vec![0; fleet.machines.len()];
    for scheduled in fleet.spec.nemesis.iter().filter(|it| it.at_ms <= now_ms) {
        if let Act::ClockJump { node, by_ms } = scheduled.act
            && let Some(sum) = jumps.get_mut(usize::from(node) % fleet.machines.len())
        {
            *sum += by_ms.max(0).unsigned_abs();
        }
    }
    jumps.sort_unstable();
    let majority = if fleet.has_changed() { 1 } else { usize::from(fleet.factor.get()) / 2 + 1 };
    let clock = &fleet.machine(0).host.config().clock;
    let jumped_ms = jumps.iter().nth_back(majority - 1).copied().unwrap_or(0);
    clock.epoch_ms.saturating_add_signed(clock.offset_ms) + now_ms + jumped_ms + slack_ms(ctx)
}
