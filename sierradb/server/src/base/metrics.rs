//! Counters behind `INFO`: totals, per command, per error code, and latencies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sierradb_io::Mono;
use sierradb_protocol::ErrorCode;
use sierradb_protocol::command::Spec;
use sierradb_protocol::command::table::{COMMANDS, position};

use crate::base::limits::LATENCY_BUCKETS;

#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) started: Mono,
    pub(crate) commands: Counter,
    /// Requests for one partition whose bucket this node did not lead.
    pub(crate) forwarded: Counter,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    pub(crate) events_sent: Counter,
    pub(crate) push_bytes: Counter,
    /// How often a subscription had to wait for its client.
    pub(crate) throttled: Counter,
    /// Connections closed because they did not read while memory was short.
    pub(crate) closed_slow: Counter,
    /// The number of connections closed because they stalled while sending a long request, and other clients were
    /// waiting to send theirs.
    pub(crate) closed_uploads: Counter,
    blocked: AtomicU64,
    errors: [Counter; ErrorCode::ALL.len()],
    /// Per-command statistics, in the order of [`COMMANDS`].
    per_command: Vec<CommandStats>,
    rate: RequestRate,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn add_len(&self, n: usize) {
        self.add(u64::try_from(n).unwrap_or(u64::MAX));
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// A guard that counts a request as blocked until it is dropped.
#[derive(Debug)]
pub(crate) struct BlockedGuard<'a>(&'a AtomicU64);

impl Drop for BlockedGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct CommandStats {
    /// The command name in upper case.
    pub(crate) name: &'static str,
    pub(crate) calls: Counter,
    pub(crate) micros: Counter,
    /// Requests that were refused before they ran.
    pub(crate) rejected: Counter,
    /// Requests that ran and returned an error.
    pub(crate) failed: Counter,
    latency: [Counter; LATENCY_BUCKETS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestStatus {
    Succeeded,
    /// The request ran and failed with this code.
    Failed(ErrorCode),
    /// The request was refused with this code before it ran.
    Rejected(ErrorCode),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestOutcome {
    /// The command, or `None` if the request named no known command.
    pub(crate) command: Option<&'static Spec>,
    pub(crate) started: Mono,
    pub(crate) status: RequestStatus,
}

impl RequestOutcome {
    /// Whether both outcomes update the same counters. Commands are compared by pointer, because comparing names would
    /// slow down every request.
    fn has_same_counters(&self, other: &Self) -> bool {
        let is_same_command = match (self.command, other.command) {
            (Some(one), Some(other)) => std::ptr::eq(one, other),
            (None, None) => true,
            _ => false,
        };
        is_same_command && self.started == other.started && self.status == other.status
    }
}

/// Batches the outcomes of requests that end at the same time. Pipelined requests mostly have identical outcomes, which
/// are recorded in one update.
#[derive(Debug)]
pub(crate) struct OutcomeBatch {
    now: Mono,
    current: Option<RequestOutcome>,
    requests: u64,
}

impl OutcomeBatch {
    pub(crate) fn new(now: Mono) -> Self {
        Self { now, current: None, requests: 0 }
    }

    /// Adds an outcome, first flushing the current batch if the outcome differs from it.
    pub(crate) fn add(&mut self, metrics: &Metrics, outcome: RequestOutcome) {
        if self.current.is_none_or(|alike| !alike.has_same_counters(&outcome)) {
            self.flush(metrics);
            self.current = Some(outcome);
        }
        self.requests += 1;
    }

    pub(crate) fn flush(&mut self, metrics: &Metrics) {
        if let Some(outcome) = self.current.take() {
            metrics.record(outcome, self.now, std::mem::take(&mut self.requests));
        }
    }
}

/// Requests per second over the last full second.
#[derive(Debug, Default)]
struct RequestRate {
    sampled_ms: AtomicU64,
    at_start: AtomicU64,
    last: AtomicU64,
}

impl Metrics {
    pub(crate) fn new(started: Mono) -> Self {
        Self {
            started,
            commands: Counter::default(),
            forwarded: Counter::default(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            events_sent: Counter::default(),
            push_bytes: Counter::default(),
            throttled: Counter::default(),
            closed_slow: Counter::default(),
            closed_uploads: Counter::default(),
            blocked: AtomicU64::new(0),
            errors: std::array::from_fn(|_| Counter::default()),
            per_command: COMMANDS.iter().map(|spec| CommandStats::new(spec.name)).collect(),
            rate: RequestRate::default(),
        }
    }

    /// Counts a request as blocked until the returned guard is dropped.
    pub(crate) fn track_blocked(&self) -> BlockedGuard<'_> {
        self.blocked.fetch_add(1, Ordering::Relaxed);
        BlockedGuard(&self.blocked)
    }

    pub(crate) fn blocked_count(&self) -> u64 {
        self.blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn reset(&self) {
        let totals = [
            &self.commands,
            &self.forwarded,
            &self.input_bytes,
            &self.output_bytes,
            &self.events_sent,
            &self.push_bytes,
            &self.throttled,
            &self.closed_slow,
            &self.closed_uploads,
        ];
        let of_commands = self.per_command.iter().flat_map(|stats| {
            [&stats.calls, &stats.micros, &stats.rejected, &stats.failed]
                .into_iter()
                .chain(&stats.latency)
        });
        totals.into_iter().chain(&self.errors).chain(of_commands).for_each(Counter::reset);
        self.rate.at_start.store(0, Ordering::Relaxed);
    }

    /// Records a number of `requests` that had the same outcome and ended at `now`.
    fn record(&self, outcome: RequestOutcome, now: Mono, requests: u64) {
        let RequestOutcome { command, started, status } = outcome;
        self.commands.add(requests);
        if let RequestStatus::Failed(code) | RequestStatus::Rejected(code) = status {
            self.count_error(code, requests);
        }
        if let Some(stats) = command.and_then(|spec| self.command_stats(spec.name)) {
            stats.record(now.since(started), status, requests);
        }
    }

    fn command_stats(&self, name: &str) -> Option<&CommandStats> {
        self.per_command.get(position(name.as_bytes())?)
    }

    fn count_error(&self, code: ErrorCode, requests: u64) {
        let numbered = ErrorCode::ALL.iter().zip(&self.errors);
        numbered
            .filter(|(known, _)| **known == code)
            .for_each(|(_, counter)| counter.add(requests));
    }

    /// Returns each error code that has been sent to a client, with the number of times it was sent.
    pub(crate) fn error_counts(&self) -> impl Iterator<Item = (ErrorCode, u64)> + '_ {
        let numbered = ErrorCode::ALL.into_iter().zip(&self.errors);
        numbered.map(|(code, counter)| (code, counter.get())).filter(|(_, count)| *count > 0)
    }

    /// Returns the statistics of every command that has been run or rejected at least once.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &CommandStats> {
        self.per_command.iter().filter(|stats| stats.calls.get() + stats.rejected.get() > 0)
    }

    /// Requests per second between the last two samples.
    pub(crate) fn request_rate(&self) -> u64 {
        self.rate.last.load(Ordering::Relaxed)
    }

    /// The server calls this every second, so that the rate does not depend on how often clients query it.
    pub(crate) fn sample_rate(&self, now: Mono) {
        let (millis, total) = (now.0 / 1_000_000, self.commands.get());
        let elapsed = millis.saturating_sub(self.rate.sampled_ms.swap(millis, Ordering::Relaxed));
        let since = total.saturating_sub(self.rate.at_start.swap(total, Ordering::Relaxed));
        self.rate.last.store(since.saturating_mul(1_000) / elapsed.max(1), Ordering::Relaxed);
    }
}

impl CommandStats {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            calls: Counter::default(),
            micros: Counter::default(),
            rejected: Counter::default(),
            failed: Counter::default(),
            latency: std::array::from_fn(|_| Counter::default()),
        }
    }

    pub(crate) fn record_success(&self, took: Duration) {
        self.record(took, RequestStatus::Succeeded, 1);
    }

    fn record(&self, took: Duration, ended: RequestStatus, requests: u64) {
        match ended {
            RequestStatus::Rejected(_) => return self.rejected.add(requests),
            RequestStatus::Failed(_) => self.failed.add(requests),
            RequestStatus::Succeeded => {}
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.calls.add(requests);
        self.micros.add(micros.saturating_mul(requests));
        if let Some(counter) = self.latency.get(latency_bucket(micros)) {
            counter.add(requests);
        }
    }

    /// Returns the cumulative latency histogram as `(upper bound in µs, calls)`. Bounds are powers of two, and steps
    /// that add no calls are omitted.
    pub(crate) fn histogram(&self) -> Vec<(u64, u64)> {
        let mut steps: Vec<(u64, u64)> = Vec::new();
        let mut sum = 0;
        for (bucket, count) in self.latency.iter().map(Counter::get).enumerate() {
            sum += count;
            if count > 0 {
                let top = bucket_upper_bound(bucket).max(1).next_power_of_two();
                match steps.last_mut() {
                    Some(last) if last.0 == top => last.1 = sum,
                    _ => steps.push((top, sum)),
                }
            }
        }
        steps
    }

    /// Returns a non-cumulative latency histogram as `(exclusive upper bound, calls)`. The bounds are the powers of two
    /// from 32 µs to about 17 s, followed by `None` for all slower calls. They are fixed, so that histograms of several
    /// servers can be summed.
    #[cfg(feature = "http")]
    pub(crate) fn fixed_histogram(&self) -> Vec<(Option<Duration>, u64)> {
        let (mut counts, mut taken) = (self.latency.iter().map(Counter::get), 0);
        let step = |micros: u64| {
            let buckets = latency_bucket(micros) - taken;
            taken += buckets;
            (Some(Duration::from_micros(micros)), counts.by_ref().take(buckets).sum())
        };
        let mut steps: Vec<_> = (5..=24).map(|exponent| 1 << exponent).map(step).collect();
        steps.push((None, counts.sum()));
        steps
    }

    /// Returns a latency percentile in microseconds, accurate to within 13 %. A `permille` of 990 gives the 99th
    /// percentile.
    pub(crate) fn percentile(&self, permille: u64) -> u64 {
        let total: u64 = self.latency.iter().map(Counter::get).sum();
        let wanted = (total.saturating_mul(permille)).div_ceil(1000).max(1);
        let mut seen = 0;
        for (bucket, counter) in self.latency.iter().enumerate() {
            seen += counter.get();
            if seen >= wanted {
                return bucket_upper_bound(bucket);
            }
        }
        0
    }
}

/// Returns the histogram bucket for a latency. There are eight buckets per power of two.
fn latency_bucket(micros: u64) -> usize {
    let number = if micros < 8 {
        micros
    } else {
        let exponent = u64::from(micros.ilog2());
        (exponent - 2) * 8 + ((micros >> (exponent - 3)) & 7)
    };
    usize::try_from(number).unwrap_or(usize::MAX).min(LATENCY_BUCKETS - 1)
}

/// Returns the highest latency, in microseconds, that falls into the histogram `bucket`.
fn bucket_upper_bound(bucket: usize) -> u64 {
    let bucket = u64::try_from(bucket).unwrap_or(u64::MAX);
    if bucket < 8 {
        return bucket;
    }
    let exponent = bucket / 8 - 1;
    ((8 + bucket % 8 + 1) << exponent) - 1
}

#[cfg(test)]
mod tests {
    use sierradb_protocol::command::table::find;

    use super::*;

    #[test]
    fn every_latency_is_within_the_bounds_of_its_histogram_bucket() {
        for micros in (0..5_000).chain([65_535, 65_536, 10_000_000]) {
            let bucket = latency_bucket(micros);
            assert!(micros <= bucket_upper_bound(bucket), "{micros}");
            assert!(bucket == 0 || micros > bucket_upper_bound(bucket - 1), "{micros}");
        }
        assert_eq!(latency_bucket(u64::MAX), LATENCY_BUCKETS - 1);
    }

    /// Builds the outcome of a command that ends at `END`.
    fn outcome(name: &str, took: Duration, status: RequestStatus) -> RequestOutcome {
        let nanos = u64::try_from(took.as_nanos()).unwrap();
        RequestOutcome { command: find(name.as_bytes()), started: Mono(END.0 - nanos), status }
    }

    const END: Mono = Mono(1_000_000_000);

    #[test]
    fn latency_percentiles_are_accurate_to_one_histogram_bucket() {
        let metrics = Metrics::new(Mono(0));
        for micros in 1..=100 {
            metrics.record(
                outcome("PING", Duration::from_micros(micros), RequestStatus::Succeeded),
                END,
                1,
            );
        }
        let rejected = RequestStatus::Rejected(ErrorCode::NoAuth);
        metrics.record(outcome("PING", Duration::ZERO, rejected), END, 1);
        let stats = metrics.commands().next().unwrap();
        assert_eq!((stats.calls.get(), stats.rejected.get(), stats.failed.get()), (100, 1, 0));
        assert!((50..=56).contains(&stats.percentile(500)), "{}", stats.percentile(500));
        assert!((99..=111).contains(&stats.percentile(990)));
        assert_eq!(metrics.error_counts().collect::<Vec<_>>(), [(ErrorCode::NoAuth, 1)]);
        assert_eq!(metrics.commands.get(), 101);
    }

    #[test]
    #[cfg(feature = "http")]
    fn fixed_histogram_counts_each_call_under_the_next_higher_bound() {
        let stats = CommandStats::new("PING");
        for micros in [0, 31, 32, 63, 64, (1 << 24) - 1, 1 << 24, 1 << 40] {
            stats.record_success(Duration::from_micros(micros));
        }
        let used = stats.fixed_histogram().into_iter().filter(|(_, count)| *count > 0);
        let used: Vec<_> = used.map(|(top, count)| (top.map(|it| it.as_micros()), count)).collect();
        assert_eq!(
            used,
            [(Some(32), 2), (Some(64), 2), (Some(128), 1), (Some(1 << 24), 1), (None, 2)]
        );
    }

    #[test]
    fn request_rate_covers_only_the_last_sampling_interval() {
        let metrics = Metrics::new(Mono(0));
        metrics.commands.add(300);
        metrics.sample_rate(Mono(1_500_000_000));
        assert_eq!(metrics.request_rate(), 200);
        metrics.sample_rate(Mono(2_500_000_000));
        assert_eq!(metrics.request_rate(), 0);
    }

    #[test]
    fn batched_counting_matches_counting_requests_individually() {
        let [together, single] = [0; 2].map(|_| Metrics::new(Mono(0)));
        let (short, long) = (Duration::from_micros(5), Duration::from_micros(500));
        let (well, failed) = (RequestStatus::Succeeded, RequestStatus::Failed(ErrorCode::WrongVer));
        let outcomes = [
            ("PING", short, well),
            ("PING", short, well),
            ("PING", long, well),
            ("ECHO", long, well),
            ("ECHO", long, failed),
            ("ECHO", long, failed),
            ("no command", long, RequestStatus::Rejected(ErrorCode::Err)),
            ("PING", short, well),
        ];
        let mut tally = OutcomeBatch::new(END);
        for (name, took, ended) in outcomes {
            tally.add(&together, outcome(name, took, ended));
            single.record(outcome(name, took, ended), END, 1);
        }
        tally.flush(&together);
        tally.flush(&together);
        assert_eq!(together.commands.get(), 8);
        assert_eq!(format!("{together:?}"), format!("{single:?}"));
    }
}
