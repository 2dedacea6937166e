//! Measures a workload repeatedly, alternating between the compared servers, and computes the medians.

use super::load::LoadResult;
use super::page::Threshold;
use super::process::{Process, wait_until_idle};
use super::rows::Row;
use crate::error::Failure;
use std::cmp::Ordering;
use std::time::Duration;

/// A measurement ends once the server has been idle for this long.
pub(super) const IDLE_TIME: Duration = Duration::from_millis(250);

/// The throughput and latency that the client observed during one measurement of one server.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    /// Requests per second.
    pub(super) rate: f64,
    pub(super) p50: Duration,
    pub(super) p99: Duration,
    /// The total number of requests sent, including warm-up requests.
    pub(super) requests: u64,
}

/// One measurement of one server: the client's throughput and latency, and the server's CPU time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) sample: Sample,
    pub(super) cpu_micros: f64,
}

/// All repeated measurements of one workload on one server.
#[derive(Debug, Clone, Default)]
pub(super) struct Series {
    pub(super) name: String,
    pub(super) rounds: Vec<Round>,
}

/// The results of one workload on SierraDB and on the servers that it is compared with.
pub(super) struct Comparison {
    pub(super) row: &'static Row,
    pub(super) ours: Series,
    /// The compared server with the highest median throughput. Reported ratios are relative to this server.
    pub(super) best: Series,
    pub(super) others: Vec<Series>,
}

/// A standalone measurement with its own performance target, such as the bytes written while idle.
pub(super) struct TargetMetric {
    pub(super) name: String,
    /// The value as the report shows it.
    pub(super) text: String,
    pub(super) value: f64,
    pub(super) mark: Threshold,
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) compared: Vec<Comparison>,
    pub(super) limited: Vec<TargetMetric>,
    /// Name-value pairs for the report: settings, and measurements that have no target.
    pub(super) facts: Vec<(String, String)>,
}

impl From<LoadResult> for Sample {
    fn from(measured: LoadResult) -> Self {
        let (p50, p99) = (measured.latency.p50(), measured.latency.p99());
        Self { rate: measured.rate(), p50, p99, requests: measured.all_replies }
    }
}

impl Round {
    /// Runs `client` against an idle server. The CPU time includes the background work that the requests cause.
    pub(super) fn measure(
        server: &Process,
        client: impl FnOnce() -> Result<Sample, Failure>,
    ) -> Result<Self, Failure> {
        Self::measure_all(&[server], client)
    }

    /// Like [`Self::measure`], but sums the CPU time of several servers.
    pub(super) fn measure_all(
        servers: &[&Process],
        client: impl FnOnce() -> Result<Sample, Failure>,
    ) -> Result<Self, Failure> {
        let cpu_time = || servers.iter().map(|it| it.cpu_time()).sum::<Result<Duration, _>>();
        let before = cpu_time()?;
        let sample = client()?;
        wait_until_idle(servers, IDLE_TIME)?;
        let used = cpu_time()?.saturating_sub(before);
        Ok(Self { sample, cpu_micros: used.as_secs_f64() * 1e6 / sample.requests.max(1) as f64 })
    }
}

impl Series {
    pub(super) fn rate(&self) -> f64 {
        median(&self.rounds, |round| round.sample.rate, f64::total_cmp)
    }

    pub(super) fn cpu_micros(&self) -> f64 {
        median(&self.rounds, |round| round.cpu_micros, f64::total_cmp)
    }

    pub(super) fn latency(&self, of: fn(&Sample) -> Duration) -> Duration {
        median(&self.rounds, |round| of(&round.sample), Duration::cmp)
    }
}

impl Comparison {
    /// Calls `turn` to measure each server in `sides`, and repeats this `rounds` times, rotating which server goes
    /// first. The first entry of `sides` is the server under test.
    pub(super) fn measure_alternately<S>(
        row: &'static Row,
        rounds: usize,
        sides: impl IntoIterator<Item = (String, S)>,
        mut turn: impl FnMut(&mut S, u64) -> Result<Round, Failure>,
    ) -> Result<Self, Failure> {
        let begin = |(name, side)| (Series { name, rounds: Vec::new() }, side);
        let mut sides: Vec<(Series, S)> = sides.into_iter().map(begin).collect();
        for number in 0..rounds {
            let start = number % sides.len().max(1);
            let (last, first) = sides.split_at_mut(start);
            for (series, side) in first.iter_mut().chain(last) {
                let round = turn(side, number as u64)?;
                let (name, rate, cpu) = (&series.name, round.sample.rate, round.cpu_micros);
                println!("{:54} {name}: {rate:.0}/s, {cpu:.1} µs CPU per request", row.name);
                if rate <= 0.0 {
                    return Err(Failure::NoReplies { name: name.clone() });
                }
                series.rounds.push(round);
            }
        }
        let mut all = sides.into_iter().map(|(series, _)| series);
        let (ours, mut others) = (all.next().unwrap_or_default(), Vec::from_iter(all));
        others.sort_by(|a, b| a.rate().total_cmp(&b.rate()));
        Ok(Self { row, ours, best: others.pop().unwrap_or_default(), others })
    }

    pub(super) fn rate_ratio(&self) -> f64 {
        self.ours.rate() / self.best.rate().max(1e-9)
    }

    pub(super) fn cpu_ratio(&self) -> f64 {
        self.ours.cpu_micros() / self.best.cpu_micros().max(1e-9)
    }

    /// Divides SierraDB's CPU time by the fastest compared server's CPU time for each pair of measurements, and returns
    /// the lowest and the highest ratio.
    pub(super) fn cpu_ratio_range(&self) -> (f64, f64) {
        let pairs = self.ours.rounds.iter().zip(&self.best.rounds);
        let ratios = pairs.map(|(ours, best)| ours.cpu_micros / best.cpu_micros.max(1e-9));
        ratios.fold((f64::INFINITY, 0.0), |(low, high), it| (low.min(it), high.max(it)))
    }
}

/// Returns the median of `value` over `items`.
pub(super) fn median<T, V: Copy + Default>(
    items: &[T],
    value: impl Fn(&T) -> V,
    order: impl Fn(&V, &V) -> Ordering,
) -> V {
    let mut values: Vec<V> = items.iter().map(value).collect();
    values.sort_by(order);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::rows::Group;

    #[test]
    fn benchmark_fails_if_a_server_sends_no_replies_during_a_measurement() {
        let silent = Round { sample: Sample::default(), cpu_micros: 0.0 };
        let sides = [("peer".to_owned(), ())];
        let compared =
            Comparison::measure_alternately(Group::Appends.rows()[0], 1, sides, |(), _| Ok(silent));
        assert!(matches!(compared, Err(Failure::NoReplies { .. })));
    }

    #[test]
    fn comparison_rotates_server_order_and_reports_ratios_against_the_fastest_peer() {
        let sides = [("ours", 60.0), ("fast", 40.0), ("slow", 20.0)];
        let sides = sides.map(|(name, rate)| (name.to_owned(), rate));
        let mut order = Vec::new();
        let compared =
            Comparison::measure_alternately(Group::Appends.rows()[0], 2, sides, |rate, _| {
                order.push(*rate);
                let sample = Sample { rate: *rate, ..Sample::default() };
                Ok(Round { sample, cpu_micros: *rate + 40.0 })
            })
            .unwrap();
        assert_eq!(order, [60.0, 40.0, 20.0, 40.0, 20.0, 60.0]);
        assert_eq!((compared.rate_ratio(), compared.cpu_ratio()), (1.5, 1.25));
        assert_eq!(compared.cpu_ratio_range(), (1.25, 1.25));
    }
}
