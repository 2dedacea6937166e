//! Measures servers in turns.

use crate::load::Sample;
use crate::usage::{cpu_time, wait_until_idle};
use anyhow::Result;
use ci::process::Process;
use std::time::Duration;

/// A turn ends once the server has been idle for this long.
pub(crate) const IDLE_TIME: Duration = Duration::from_millis(250);

/// One turn of one server: what the client observed, and the server's CPU time per request.
pub(crate) struct Round {
    pub(crate) sample: Sample,
    pub(crate) cpu_micros: f64,
}

impl Round {
    pub(crate) fn new(sample: Sample, cpu_time: Duration) -> Self {
        Self { cpu_micros: cpu_time.as_secs_f64() * 1e6 / sample.requests.max(1) as f64, sample }
    }

    /// Runs `client` against idle servers. The CPU time is their sum, with the background work that the requests cause.
    pub(crate) fn measure(
        servers: &[&Process],
        client: impl FnOnce() -> Result<Sample>,
    ) -> Result<Self> {
        let before = cpu_time(servers)?;
        let sample = client()?;
        wait_until_idle(servers, IDLE_TIME)?;
        Ok(Self::new(sample, cpu_time(servers)?.saturating_sub(before)))
    }
}

/// Calls `turn` for each side in each round, and rotates which side goes first. Returns the results of each side.
pub(crate) fn alternate<S, T>(
    rounds: u64,
    sides: &mut [S],
    mut turn: impl FnMut(&mut S, u64) -> Result<T>,
) -> Result<Vec<Vec<T>>> {
    let mut results = Vec::from_iter(sides.iter().map(|_| Vec::new()));
    for round in 0..rounds {
        for step in 0..sides.len() {
            let index = (round as usize + step) % sides.len();
            results[index].push(turn(&mut sides[index], round)?);
        }
    }
    Ok(results)
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_begins_with_another_side() {
        let mut order = String::new();
        let results = alternate(2, &mut ['a', 'b', 'c'], |side, round| {
            order.push(*side);
            Ok(format!("{side}{round}"))
        });
        assert_eq!(order, "abcbca");
        assert_eq!(results.unwrap(), [["a0", "a1"], ["b0", "b1"], ["c0", "c1"]]);
    }
}
