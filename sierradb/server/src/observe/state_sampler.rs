//! Samples the server's state once a second, and records changes in the `events` debug log, which is always enabled.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value as Json, json};
use sierradb::Stats;
use sierradb_io::{Io, Mono};

use crate::base::limits::{CLOCK_STEP_MIN, OUTAGE_MIN_SAMPLES, STALL_MIN, STATE_SAMPLE_INTERVAL};
use crate::serve::memory::slow_clients::SlowClients;
use crate::serve::shared::Shared;

/// Records state changes until the server stops.
pub(crate) async fn run_sampler(shared: Arc<Shared>) {
    let io = &shared.io;
    let (mut seen, mut clocks) = (LastSample::default(), ClockSample::read(io));
    let (mut slow_clients, mut outage) = (SlowClients::default(), OutageDetector::default());
    let mut set_aside = 0;
    let tell = |event: &str, fields| shared.debug.record(io, event, fields);
    loop {
        let (stats, all) = (shared.database.local().stats(), shared.database.bucket_count());
        // A node may hold only some buckets, so a bucket's index in `stats` is not its id.
        let held = (0..all).filter(|bucket| shared.database.local().log_bytes(*bucket).is_some());
        seen.check_buckets(held, &stats, tell);
        if let Some(node) = shared.database.node() {
            let count = node.diverged_count();
            if std::mem::replace(&mut set_aside, count) != count {
                shared.clients.kill_subscribers();
            }
            let refusing = shared.database.refusal_reasons(&stats);
            match (outage.observe(refusing.len()), refusing.first()) {
                (Some(OutageEvent::Started), Some(cause)) => {
                    let count = refusing.len();
                    tracing::warn!(target: "sierradb", "{count} of {all} buckets are refusing appends: {cause}; see `sierradb cluster status`");
                }
                (Some(OutageEvent::Ended), _) => {
                    tracing::info!(target: "sierradb", "all buckets accept appends again");
                }
                _ => {}
            }
        }
        seen.check_rejections(shared.counts.rejected(), tell);
        slow_clients.disconnect_stalled(&shared);
        shared.metrics.sample_rate(io.clock().now());
        tokio::select! {
            biased; // check shutdown first; the server records its own stop
            () = shared.stopping.cancelled() => return,
            () = io.sleep(STATE_SAMPLE_INTERVAL) => {}
        }
        clocks.detect_jumps(io, tell);
    }
}

/// The last recorded state, used to detect changes.
#[derive(Default)]
struct LastSample {
    /// The buckets that refuse appends, with the reason for each.
    refusing: BTreeMap<u16, String>,
    /// The number of corrupt ranges in each bucket.
    corrupt: BTreeMap<u16, usize>,
    rejected: u64,
}

impl LastSample {
    fn check_buckets(
        &mut self,
        held: impl IntoIterator<Item = u16>,
        stats: &Stats,
        tell: impl Fn(&str, Json),
    ) {
        for (bucket, stats) in held.into_iter().zip(&stats.buckets) {
            if self.refusing.get(&bucket) != stats.refusing.as_ref() {
                let errno = parse_errno(stats.refusing.as_ref());
                let fields =
                    json!({ "bucket": bucket, "refusing": stats.refusing, "errno": errno });
                tell("bucket", fields);
                match &stats.refusing {
                    Some(cause) => drop(self.refusing.insert(bucket, cause.clone())),
                    None => drop(self.refusing.remove(&bucket)),
                }
            }
            let told = self.corrupt.insert(bucket, stats.damaged.len()).unwrap_or(0);
            for place in stats.damaged.iter().skip(told) {
                tell(
                    "damage",
                    json!({
                        "bucket": bucket,
                        "segment": place.segment,
                        "offset": place.offset,
                        "cause": place.cause,
                    }),
                );
            }
        }
    }

    fn check_rejections(&mut self, rejected: u64, tell: impl Fn(&str, Json)) {
        if rejected > self.rejected {
            tell("clients_refused", json!({ "count": rejected - self.rejected }));
            self.rejected = rejected;
        }
    }
}

/// Detects when a cluster's buckets refuse appends for a prolonged time, so that the outage can be logged. Without
/// this, an outage caused by a missing leader would not appear in the log, unlike one caused by a disk error.
#[derive(Default)]
struct OutageDetector {
    /// The number of consecutive samples in which some bucket refused appends.
    samples: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum OutageEvent {
    Started,
    Ended,
}

impl OutageDetector {
    /// Records a sample in which `refusing` buckets refuse appends. Reports the start and end of an outage only if it
    /// lasts longer than an election.
    fn observe(&mut self, refusing: usize) -> Option<OutageEvent> {
        let looks = if refusing == 0 { 0 } else { self.samples.saturating_add(1) };
        let before = std::mem::replace(&mut self.samples, looks);
        if looks == OUTAGE_MIN_SAMPLES {
            return Some(OutageEvent::Started);
        }
        (looks == 0 && before >= OUTAGE_MIN_SAMPLES).then_some(OutageEvent::Ended)
    }
}

fn parse_errno(cause: Option<&String>) -> Option<i32> {
    let (_, behind) = cause?.rsplit_once("(os error ")?;
    behind.split(')').next()?.parse().ok()
}

struct ClockSample {
    now: Mono,
    wall_ms: u64,
}

impl ClockSample {
    fn read(io: &Io) -> Self {
        Self { now: io.clock().now(), wall_ms: io.clock().wall().0 }
    }

    /// Records a runtime stall if this task woke late, and a clock step if the wall clock jumped.
    fn detect_jumps(&mut self, io: &Io, tell: impl Fn(&str, Json)) {
        let before = std::mem::replace(self, Self::read(io));
        let passed = self.now.since(before.now);
        let late = passed.saturating_sub(STATE_SAMPLE_INTERVAL);
        if late >= STALL_MIN {
            tell("stall", json!({ "late_ms": millis(late) }));
        }
        let expected = before.wall_ms.saturating_add(millis(passed));
        let step = i128::from(self.wall_ms) - i128::from(expected);
        if step.unsigned_abs() >= CLOCK_STEP_MIN.as_millis() {
            tell("clock_step", json!({ "by_ms": i64::try_from(step).unwrap_or(i64::MAX) }));
        }
    }
}

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use sierradb::{BucketStats, DamagedPlace};

    use super::*;

    #[test]
    fn long_append_outage_is_reported_once_and_a_brief_outage_is_not_reported() {
        let mut outage = OutageDetector::default();
        let mut news = |refusing, looks| -> Vec<_> {
            (0..looks).filter_map(|_| outage.observe(refusing)).collect()
        };
        assert_eq!(news(4, OUTAGE_MIN_SAMPLES - 1), []);
        assert_eq!(news(0, 3), [], "an election");
        assert_eq!(news(4, 3 * OUTAGE_MIN_SAMPLES), [OutageEvent::Started]);
        assert_eq!(news(1, 3), [], "not over yet");
        assert_eq!(news(0, 3), [OutageEvent::Ended]);
    }

    #[test]
    fn each_state_change_is_recorded_once() {
        let told = RefCell::new(Vec::new());
        let tell = |event: &str, fields: Json| told.borrow_mut().push(format!("{event} {fields}"));
        let mut seen = LastSample::default();
        let mut stats = Stats { buckets: vec![BucketStats::default(); 2], ..Stats::default() };
        seen.check_buckets([0, 3], &stats, tell);
        stats.buckets[1].refusing = Some("sync x: input/output error (os error 5)".to_owned());
        let place = DamagedPlace { segment: 3, offset: 4096, cause: "rot".to_owned() };
        stats.buckets[0].damaged.push(place);
        seen.check_buckets([0, 3], &stats, tell);
        seen.check_buckets([0, 3], &stats, tell);
        stats.buckets[1].refusing = None;
        seen.check_buckets([0, 3], &stats, tell);
        seen.check_rejections(2, tell);
        seen.check_rejections(2, tell);
        assert_eq!(
            told.into_inner(),
            [
                r#"damage {"bucket":0,"cause":"rot","offset":4096,"segment":3}"#,
                r#"bucket {"bucket":3,"errno":5,"refusing":"sync x: input/output error (os error 5)"}"#,
                r#"bucket {"bucket":3,"errno":null,"refusing":null}"#,
                r#"clients_refused {"count":2}"#,
            ]
        );
    }
}
