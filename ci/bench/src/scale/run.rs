//! Selects the measurements, and reports their figures.

use super::{costs, faults, ratios};
use crate::context::Bench;
use crate::rounds::alternate;
use anyhow::{Result, ensure};

type Measure = fn(&Run<'_>) -> Result<()>;

/// The measurements for every count of `--nodes`, with their names for `--only`.
const FOR_EACH_COUNT: [(&str, Measure); 2] =
    [("round-trips", costs::round_trips), ("segments", costs::segments)];
const FOR_FIRST_COUNT: [(&str, Measure); 5] = [
    ("replay", ratios::replay),
    ("capacity", ratios::capacity),
    ("freeze", faults::freeze),
    ("slow-node", faults::slow_node),
    ("dropped", faults::overload_link),
];

/// One measurement of one number of nodes.
pub(super) struct Run<'a> {
    pub(super) bench: &'a Bench,
    pub(super) count: u16,
    name: &'static str,
}

/// A failed measurement does not prevent the later ones, because each has its own clusters.
pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let counts = || bench.options.nodes.iter().copied();
    let each = counts().flat_map(|count| FOR_EACH_COUNT.map(|it| (count, it)));
    let first = counts().take(1).flat_map(|count| FOR_FIRST_COUNT.map(|it| (count, it)));
    let mut failed = 0;
    for (count, (name, measure)) in each.chain(first).filter(|(_, it)| bench.options.selects(it.0))
    {
        bench.clear()?;
        if let Err(error) = measure(&Run { bench, count, name }) {
            bench.figure(format!("{name}, {count} nodes"), format!("failed: {error:#}"));
            failed += 1;
        }
    }
    ensure!(failed == 0, "{failed} measurements failed; see the report");
    Ok(())
}

impl Run<'_> {
    pub(super) fn report(&self, what: &str, values: &[f64]) {
        let values =
            Vec::from_iter(values.iter().map(|it| ((it * 100.0).round() / 100.0).to_string()));
        self.bench.figure(format!("{}, {} nodes: {what}", self.name, self.count), values.join(" "));
    }

    /// Measures two sides in turns, and returns the results of each. `--rounds` overrides `rounds`.
    pub(super) fn alternate<S>(
        &self,
        rounds: u64,
        sides: &[S; 2],
        mut turn: impl FnMut(&S, usize) -> Result<f64>,
    ) -> Result<[Vec<f64>; 2]> {
        let rounds = self.bench.options.rounds_or(rounds);
        let results =
            alternate(rounds, &mut sides.each_ref(), |side, round| turn(side, round as usize))?;
        Ok(results.try_into().expect("there are two sides"))
    }
}

pub(super) fn highest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}
