//! The model of one server process: its counters, its slow log and its latency records, as `info.md` and `wire.md` define
//! them.

use std::collections::{BTreeMap, VecDeque};

use super::clock::{MILLI, SECOND};

/// The counters that `CONFIG RESETSTAT` resets.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) requests: u64,
    pub(super) input_bytes: u64,
    pub(super) output_bytes: u64,
    pub(super) events_sent: u64,
    pub(super) push_bytes: u64,
    pub(super) errors: BTreeMap<String, u64>,
    /// By the name of the command in lower case.
    pub(super) commands: BTreeMap<String, Calls>,
    /// The value of `requests` at the last sample of the rate.
    pub(super) sampled_requests: u64,
}

/// The calls of one command.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The duration of each call, in ascending order.
    pub(super) micros: Vec<u64>,
    pub(super) rejected: u64,
    pub(super) failed: u64,
}

/// An entry of the slow log.
#[derive(Debug, Clone, Default)]
pub(super) struct SlowEntry {
    pub(super) id: u64,
    pub(super) ended_wall_us: u64,
    pub(super) micros: u64,
    pub(super) command: String,
    pub(super) stream: Option<String>,
    pub(super) address: String,
    pub(super) client_name: String,
    /// The code of its reply, or nothing if it has succeeded.
    pub(super) error: String,
}

/// The settings that `CONFIG SET` changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tuning {
    pub(super) slower_than_us: i64,
    pub(super) slowlog_len: i64,
    pub(super) latency_threshold_ms: i64,
}

impl Default for Tuning {
    fn default() -> Self {
        Self { slower_than_us: 10_000, slowlog_len: 128, latency_threshold_ms: 0 }
    }
}

/// Everything that a restart resets.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) started_us: u64,
    pub(super) started_wall_us: u64,
    pub(super) counters: Counters,
    pub(super) accepted: u64,
    pub(super) rejected: u64,
    /// Failed logins, denied commands and denied streams.
    pub(super) denied: [u64; 3],
    /// The ids of the connections that tools made.
    pub(super) tool_ids: Vec<u64>,
    pub(super) tuning: Tuning,
    /// The slow log, newest first.
    pub(super) slow: VecDeque<SlowEntry>,
    pub(super) next_slow_id: u64,
    /// The first id in the slow log that was not exported as a span yet.
    pub(super) next_span_id: u64,
    /// The second and the longest duration in milliseconds, oldest first.
    pub(super) spikes: Vec<(u64, u64)>,
    /// Both clocks when the server last sampled itself, which it does once a second.
    pub(super) sampled_us: (u64, u64),
    pub(super) requests_per_second: u64,
    /// The value of `rejected` at that sample.
    pub(super) sampled_rejected: u64,
    pub(super) blocked: u64,
    pub(super) appends_in_flight: u64,
    pub(super) append_bytes: u64,
    /// Appends that were stored. Each one needs its own fsync, because they never overlap.
    pub(super) appends: u64,
    /// Buckets that refuse appends.
    pub(super) refusing: u64,
    /// The bucket, segment and offset of the corrupt frame that the server knows of.
    pub(super) damaged: Option<(u16, u64, u64)>,
    pub(super) scrub_passes: u64,
    pub(super) scrub_bytes: u64,
}

impl Counters {
    /// Counts a request that has ended. `micros` is `None` if it was rejected before it ran.
    pub(super) fn count(
        &mut self,
        command: Option<&str>,
        micros: Option<u64>,
        error: Option<&str>,
    ) {
        self.requests += 1;
        if let Some(code) = error {
            *self.errors.entry(code.to_owned()).or_default() += 1;
        }
        let Some(command) = command else { return };
        let calls = self.commands.entry(command.to_lowercase()).or_default();
        match micros {
            Some(micros) => {
                calls.micros.insert(calls.micros.partition_point(|it| *it <= micros), micros);
                calls.failed += u64::from(error.is_some());
            }
            None => calls.rejected += 1,
        }
    }
}

impl Process {
    /// Records a request in the slow log and in the latency records, if it took long enough.
    pub(super) fn time(&mut self, entry: SlowEntry) {
        let Tuning { slower_than_us, slowlog_len, latency_threshold_ms } = self.tuning;
        let (second, millis) = (entry.ended_wall_us / SECOND, entry.micros / MILLI);
        if latency_threshold_ms > 0 && millis >= latency_threshold_ms.unsigned_abs() {
            match self.spikes.last_mut() {
                Some((last, longest)) if *last == second => *longest = millis.max(*longest),
                _ => self.spikes.push((second, millis)),
            }
        }
        if slower_than_us >= 0 && entry.micros >= slower_than_us.unsigned_abs() {
            self.slow.push_front(SlowEntry { id: self.next_slow_id, ..entry });
            self.slow.truncate(usize::try_from(slowlog_len).unwrap_or(0));
            self.next_slow_id += 1;
        }
    }
}
