//! P21: append times increase within a bucket and stay close to the wall clocks, a server-assigned timestamp equals its
//! append time, and a search by time finds the first matching event.

use std::collections::BTreeMap;

use super::disk_log::DiskLog;
use crate::history::{SeenEvent, StreamKey};
use crate::lane::everything::fleet::StartMode;
use crate::nemesis::act::Act;
use crate::reader::StoredFrame;
use crate::violation::{CheckResult, require};
use crate::workload::context::{RunContext, now_ms};

/// The length of a leader's time lease. For `EALL ORDERED`, a leader may promise that no new event will get an append
/// time up to this far past its newest log entry.
pub const LEASE_NS: u64 = 1_000_000_000;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The target of a search by time.
#[derive(Debug, Clone)]
pub enum SeekTarget {
    /// A stream. The search returns a stream version.
    Stream(StreamKey),
    /// A partition. The search returns a partition sequence.
    Partition(u16),
}

impl SeekTarget {
    /// Returns the partition that is searched.
    pub fn partition(&self) -> u16 {
        match self {
            Self::Stream((partition, _)) | Self::Partition(partition) => *partition,
        }
    }

    fn position(&self, seen: &SeenEvent) -> Option<u64> {
        match self {
            Self::Stream((partition, name)) => {
                let is_it = seen.partition == *partition && seen.stream == name.as_bytes();
                is_it.then_some(seen.version)
            }
            Self::Partition(partition) => (seen.partition == *partition).then_some(seen.sequence),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct TermAndTime {
    term: u64,
    time_ns: u64,
    /// Whether the transaction is a `tick` or `enabled-order` log record, which servers write only to support `EALL
    /// ORDERED`.
    is_of_order: bool,
}

/// The append times of the durable transactions.
#[derive(Debug, Default)]
pub struct AppendTimes {
    logs: BTreeMap<u16, Vec<TermAndTime>>,
    by_id: BTreeMap<u128, u64>,
}

impl AppendTimes {
    /// Adds the next transaction in the log of `bucket`.
    ///
    /// # Errors
    /// Fails if the append time does not increase, or if ordered reads are enabled and a new leader uses a time within
    /// `LEASE_NS` of the previous leader's last transaction.
    pub fn add(&mut self, bucket: u16, frame: &StoredFrame) -> CheckResult {
        let (log, time_ns) = (self.logs.entry(bucket).or_default(), frame.append_time_ns);
        if let Some(last) = log.last() {
            let detail = || {
                let term = frame.term;
                format!("bucket {bucket}: the time {time_ns} in term {term} follows {last:?}")
            };
            require(time_ns > last.time_ns, "times", "fell", detail)?;
            // A new leader must skip `LEASE_NS` only if ordered reads were enabled on all nodes before its term. An
            // earlier `tick` or `enabled-order` log record proves that they were.
            let has_lease = frame.term > last.term && log.iter().any(|it| it.is_of_order);
            let is_after_lease = !has_lease || time_ns > last.time_ns + LEASE_NS;
            require(is_after_lease, "order", "lease-ignored", detail)?;
        }
        let is_of_order = frame.is_note
            && frame.events.iter().all(|it| it.name == "tick" || it.name == "enabled-order");
        log.push(TermAndTime { term: frame.term, time_ns, is_of_order });
        self.by_id.extend(frame.events.iter().map(|event| (event.id, time_ns)));
        Ok(())
    }

    /// Forgets the last transaction in the log of `bucket`.
    pub fn roll_back(&mut self, bucket: u16) {
        self.logs.entry(bucket).or_default().pop();
    }

    /// The append time of an event.
    pub fn time_of(&self, id: u128) -> Option<u64> {
        self.by_id.get(&id).copied()
    }

    /// The append time of the last transaction in a bucket, or 0.
    pub fn newest_ns(&self, bucket: u16) -> u64 {
        self.logs.get(&bucket).and_then(|log| log.last()).map_or(0, |last| last.time_ns)
    }
}

/// Checks a server-assigned timestamp.
///
/// # Errors
/// Fails if the timestamp differs from the transaction's append time.
pub fn check_timestamp(append_time_ns: u64, seen: &SeenEvent) -> CheckResult {
    require(seen.timestamp_ns == append_time_ns, "times", "not-append-time", || {
        format!(
            "event {:032x} has timestamp {}, but was appended at {append_time_ns}",
            seen.id, seen.timestamp_ns
        )
    })
}

/// Checks `time_ns`, the append time of a request that was sent at `sent_ms` and is acknowledged now. It may be ahead
/// of the fastest wall clock by at most `LEASE_NS` for each leader elected so far. On a single server, it must not be
/// behind the wall clock.
///
/// # Errors
/// Fails if the injected clock faults cannot explain the time.
pub fn check_near_wall_clock(ctx: &RunContext, sent_ms: u64, time_ns: u64) -> CheckResult {
    let (first, now_ms) = (ctx.fleet.machine(0), now_ms());
    let clock = &first.host.config().clock;
    let start_ms = i128::from(clock.epoch_ms) + i128::from(clock.offset_ms);
    // Allow for clock drift, which is below 0.1 %, and for the length of a simulation step.
    let slack_ms = i128::from(now_ms / 1_000 + 2 * ctx.fleet.spec.settings.tick_ms + 2);
    let mut least = start_ms + i128::from(sent_ms) - slack_ms;
    let mut most = start_ms + i128::from(now_ms) + slack_ms;
    for it in ctx.fleet.spec.nemesis.iter().filter(|it| it.at_ms <= now_ms) {
        match it.act {
            Act::ClockJump { by_ms, .. } if by_ms > 0 => most += i128::from(by_ms),
            Act::ClockJump { by_ms, .. } => least += i128::from(by_ms),
            Act::ClockFreeze { for_ms, .. } => least -= i128::from(for_ms),
            _ => {}
        }
    }
    if first.launch.get() != StartMode::Single {
        least = 0; // a batch of forwarded appends has the arrival time of its first one
        most += i128::from(ctx.world.disk_log.borrow().term_sum() * (LEASE_NS / NANOS_PER_MILLI));
    }
    // Skip the upper bound after a restore or recovery. The bound allows one `LEASE_NS` per Raft term, and a restored
    // log may not show all earlier terms.
    let time_ms = i128::from(time_ns / NANOS_PER_MILLI);
    require(least <= time_ms && (time_ms <= most || ctx.era() > 0), "times", "far-off", || {
        format!("an append has the time {time_ms} ms; the clocks explain {least} to {most}")
    })
}

/// Checks that a wall clock can have reached `time_ns`, in a run without jumps of the clocks.
///
/// # Errors
/// Fails if that time is still ahead.
pub fn check_not_in_future(ctx: &RunContext, time_ns: u64) -> CheckResult {
    let (clock, now_ms) = (&ctx.fleet.machine(0).host.config().clock, now_ms());
    let most_ms =
        clock.epoch_ms + now_ms + now_ms / 1_000 + 2 * ctx.fleet.spec.settings.tick_ms + 2;
    let early_ms =
        i128::from(time_ns / NANOS_PER_MILLI) - i128::from(most_ms) - i128::from(clock.offset_ms);
    require(early_ms <= 0, "group", "early", || {
        format!("an event came {early_ms} ms before the end of its DELAY")
    })
}

/// Checks the result of a search for the first position at or after `time_ms`. `floor` is the end that clients had
/// observed before the request.
///
/// # Errors
/// Fails if `answer` is not the first matching position.
pub fn check_seek(
    disk_log: &DiskLog,
    searched: &SeekTarget,
    time_ms: u64,
    floor: u64,
    answer: Option<u64>,
    may_read: impl Fn(&[u8]) -> Option<bool>,
) -> CheckResult {
    let is_late = |seen: &&SeenEvent| seen.timestamp_ns / NANOS_PER_MILLI >= time_ms;
    let late = disk_log.events().values().filter(is_late);
    let window = disk_log.removals.window();
    let counts = |it: &&SeenEvent| {
        let is_answer = answer.is_some() && searched.position(it) == answer;
        match may_read(&it.stream) {
            Some(true) => !window.may_hide(it.position()) || is_answer,
            Some(false) => false,
            None => is_answer,
        }
    };
    let first = late.filter(counts).filter_map(|seen| searched.position(seen)).min();
    // An empty result is valid if the first match may have been appended after the request.
    let is_right = answer == first || (answer.is_none() && first.is_none_or(|it| it >= floor));
    require(is_right, "times", "search", || {
        format!("search of {searched:?} from {time_ms} ms returned {answer:?}, expected {first:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_times_must_increase_and_skip_the_previous_leaders_lease() {
        let mut timeline = AppendTimes::default();
        let mut add = |term, append_time_ns, is_note| {
            let (segment, offset, len, events, change) = (1, 0, 0, Vec::new(), None);
            let frame = StoredFrame {
                segment,
                offset,
                len,
                events,
                compacted: Vec::new(),
                is_note,
                term,
                append_time_ns,
                change,
            };
            timeline.add(0, &frame).err().map(|violation| violation.signature)
        };
        assert_eq!(add(1, 5, false), None);
        assert_eq!(add(1, 5, false).as_deref(), Some("times/fell"));
        assert_eq!(add(2, 6, true), None);
        assert_eq!(add(3, 6 + LEASE_NS, false).as_deref(), Some("order/lease-ignored"));
        assert_eq!(add(3, 7 + LEASE_NS, false), None);
    }
}
