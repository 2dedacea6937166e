//! Formats the results of the `--grown` benchmark and their performance targets as Markdown.

use super::options::Scale;
use super::rows::{Row, Workload};
use crate::bench::page::{Page, Threshold};
use crate::bench::report::{machine, mib};
use crate::bench::rounds::median;
use std::time::Duration;

const BESIDE_CACHE_MIB: Threshold = Threshold::AtMost(600.0);
const WRITTEN_PER_LOG_BYTE: Threshold = Threshold::AtMost(1.3);
const START_SECONDS: Threshold = Threshold::AtMost(1.0);
/// The largest share of the log that a search may read. This limit and the index size limit below apply only to
/// `Scale::Full`, because in a small log the searched events are too large a share of all events.
const SEARCHED_SHARE: Threshold = Threshold::AtMost(0.05);
const INDEX_BYTES_PER_EVENT: Threshold = Threshold::AtMost(2.0);

pub(super) struct Results {
    pub(super) scale: Scale,
    pub(super) method: String,
    /// The measurements after filling each server: the small database first, then the large database, then peers such
    /// as Redis.
    pub(super) sides: Vec<FillStats>,
    pub(super) compared: Vec<Comparison>,
    pub(super) footprint: Footprint,
    pub(super) searches: Searches,
    /// The time from starting the large database's server to its first reply, after a clean shutdown.
    pub(super) after_stop: Duration,
    pub(super) after_kill: Duration,
}

/// The measurements taken right after a server was filled.
#[derive(Clone)]
pub(super) struct FillStats {
    pub(super) name: String,
    pub(super) events: u64,
    pub(super) rate: f64,
    pub(super) resident_bytes: u64,
    pub(super) log: Option<Log>,
}

/// The size of the log, summed over all buckets.
#[derive(Clone, Copy)]
pub(super) struct Log {
    pub(super) segments: u64,
    pub(super) bytes: u64,
}

/// The results of one workload: the repeated measurements of each server.
pub(super) struct Comparison {
    pub(super) row: Row,
    pub(super) rounds: Vec<Vec<Round>>,
}

#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) figure: f64,
    pub(super) processor_micros: f64,
}

/// The resource usage of the large database's server: disk writes while it was filled, and memory use over the whole
/// benchmark.
pub(super) struct Footprint {
    /// Bytes passed to `write` calls. This excludes replies, which use `send`.
    pub(super) written_bytes: u64,
    /// The total size of the pages that the server dirtied. A partly written page is counted in full, and is counted
    /// again if it is modified after a sync.
    pub(super) dirtied_bytes: u64,
    pub(super) log_bytes: u64,
    pub(super) resident_bytes: u64,
    pub(super) peak_bytes: u64,
    /// The combined capacity of the block cache and the stream cache.
    pub(super) cache_bytes: u64,
    pub(super) limit_bytes: Option<u64>,
}

/// The size and search cost of the secondary index in the large database.
pub(super) struct Searches {
    /// The total size of the `.sdx` files right after the database was filled.
    pub(super) index_bytes: u64,
    /// The number of events in sealed segments when `index_bytes` was measured.
    pub(super) sealed_events: u64,
    pub(super) rare_events: u64,
    /// The bytes that the server read to return the events with the rare name.
    pub(super) name_bytes: u64,
    /// The bytes that the server read to return the events with the rare tag.
    pub(super) tag_bytes: u64,
}

/// Returns the Markdown report and the number of missed performance targets.
pub(super) fn markdown(results: &Results) -> (String, usize) {
    let text =
        format!("# A grown database vs. a young one\n\n{}\n\n{}\n", machine(), results.method);
    let mut page = Page { text, ..Page::default() };
    page.fills(&results.sides);
    let names = || results.sides.iter().map(|side| side.name.clone());
    page.head("Medians (CPU time per request)", names());
    for compared in &results.compared {
        let figures = compared.medians(|it| it.figure);
        let both = figures.into_iter().zip(compared.medians(|it| it.processor_micros));
        let cells = both
            .map(|(value, each)| format!("{} ({each:.1} µs)", figure(compared.row.work, value)));
        page.line(compared.row.name, cells);
    }
    page.head("Grown vs. (limit)", names().take(1).chain(names().skip(2)));
    for compared in &results.compared {
        page.ratios(compared, results.scale);
    }
    page.searches(results);
    page.facts(results);
    (page.text, page.missed)
}

impl Comparison {
    fn medians(&self, of: fn(&Round) -> f64) -> Vec<f64> {
        self.rounds.iter().map(|rounds| median(rounds, of, f64::total_cmp)).collect()
    }
}

impl Page {
    fn fills(&mut self, sides: &[FillStats]) {
        let headings = ["events", "fill rate", "memory", "segments", "log"].map(String::from);
        self.head("After the fill", headings);
        for side in sides {
            let all =
                [side.events.to_string(), format!("{:.0}/s", side.rate), mib(side.resident_bytes)];
            let log = side.log.iter().flat_map(|log| [log.segments.to_string(), mib(log.bytes)]);
            self.line(&side.name, all.into_iter().chain(log));
        }
    }

    fn ratios(&mut self, compared: &Comparison, scale: Scale) {
        let (work, medians) = (compared.row.work, compared.medians(|round| round.figure));
        let [young, grown, peers @ ..] = medians.as_slice() else { return };
        let peers = peers.iter().map(|peer| (peer, work.peer_target(scale)));
        let mut cells = Vec::new();
        for (other, mark) in [(young, work.small_db_target())].into_iter().chain(peers) {
            let (more, ratio) = (grown - other, grown / other.max(1e-9));
            cells.push(match work {
                Workload::AppendAlone => format!("{more:+.0} µs{}", self.check_target(more, mark)),
                _ => format!("{ratio:.2}{}", self.check_target(ratio, mark)),
            });
        }
        self.line(compared.row.name, cells);
    }

    fn searches(&mut self, results: &Results) {
        let Searches { index_bytes, sealed_events, rare_events, name_bytes, tag_bytes } =
            results.searches;
        let limit = |mark| (results.scale == Scale::Full).then_some(mark);
        self.head("The secondary index", ["(limit)", "total"].map(String::from));
        for (kind, bytes) in [("name", name_bytes), ("tag", tag_bytes)] {
            let share = bytes as f64 / results.footprint.log_bytes.max(1) as f64;
            let cell = format!("{share:.4}{}", self.check_target(share, limit(SEARCHED_SHARE)));
            let name = format!(
                "share of the log that is read for {rare_events} events of one {kind} (`rchar`)"
            );
            self.line(&name, [cell, mib(bytes)]);
        }
        // If there are no index files, use NaN so that the size target is reported as missed.
        let each =
            if index_bytes == 0 { f64::NAN } else { index_bytes as f64 / sealed_events as f64 };
        let cell = format!("{each:.2}{}", self.check_target(each, limit(INDEX_BYTES_PER_EVENT)));
        self.line("bytes of `.sdx` files per event in sealed segments", [cell, mib(index_bytes)]);
    }

    fn facts(&mut self, results: &Results) {
        let used = &results.footprint;
        let in_mib = |bytes: u64| bytes as f64 / 1024.0 / 1024.0;
        let per_log_byte = |bytes: u64| bytes as f64 / used.log_bytes.max(1) as f64;
        let beside_cache = in_mib(used.peak_bytes.saturating_sub(used.cache_bytes));
        let (written, dirtied) =
            (per_log_byte(used.written_bytes), per_log_byte(used.dirtied_bytes));
        let (stop, kill) = (results.after_stop.as_secs_f64(), results.after_kill.as_secs_f64());
        self.head("The grown server", ["(limit)".to_owned()]);
        for (name, value, digits, mark) in [
            ("memory after all rows, MiB", in_mib(used.resident_bytes), 0, None),
            ("peak memory, MiB", in_mib(used.peak_bytes), 0, None),
            (
                "peak minus full block and stream caches, MiB",
                beside_cache,
                0,
                Some(BESIDE_CACHE_MIB),
            ),
            ("written per byte of log (`wchar`)", written, 2, Some(WRITTEN_PER_LOG_BYTE)),
            ("the same in whole pages (`write_bytes`)", dirtied, 2, None),
            ("startup after a clean shutdown, s", stop, 3, Some(START_SECONDS)),
            ("startup after kill -9, s", kill, 3, Some(START_SECONDS)),
        ] {
            let cell = format!("{value:.digits$}{}", self.check_target(value, mark));
            self.line(name, [cell]);
        }
        if let Some(limit) = used.limit_bytes.map(in_mib) {
            let over = in_mib(used.peak_bytes) - limit;
            let label = format!("peak minus `memory.limit_bytes` of {limit:.0} MiB, MiB");
            self.line(&label, [format!("{over:+.0}")]);
        }
        self.text.push_str(
            "\nStartup is the time to the first reply. Writes are measured during the fill and include the zeros that preallocate the log; `--set segment.preallocate=reserve` avoids those.\n",
        );
    }
}

/// Formats a measured latency or throughput with its unit.
pub(super) fn figure(work: Workload, value: f64) -> String {
    match work {
        Workload::AppendAlone => format!("p50 {value:.0} µs"),
        _ => format!("{value:.0}/s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(work: Workload, scale: Scale, figures: [f64; 3]) -> Page {
        let rounds = figures.map(|figure| vec![Round { figure, processor_micros: 0.0 }]).to_vec();
        let mut page = Page { columns: 2, ..Page::default() };
        page.ratios(&Comparison { row: Row { name: "r", work }, rounds }, scale);
        page
    }

    #[test]
    fn append_throughput_target_against_peers_applies_only_at_full_scale() {
        let figures = [100.0, 90.0, 75.0];
        assert_eq!(judged(Workload::AppendMany, Scale::Small, figures).missed, 0);
        let page = judged(Workload::AppendMany, Scale::Full, figures);
        assert_eq!(
            (&*page.text, page.missed),
            ("| r | 0.90 (≥ 0.8) | 1.20 (≥ 1.5, missed) |\n", 1)
        );
    }

    #[test]
    fn append_latency_target_limits_the_absolute_increase_instead_of_a_ratio() {
        let page = judged(Workload::AppendAlone, Scale::Small, [100.0, 131.0, 140.0]);
        assert_eq!(page.text, "| r | +31 µs (≤ 30, missed) | -9 µs |\n");
    }
}
