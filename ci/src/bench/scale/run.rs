//! Selects the measurements, and collects their report and the points of the chart.

use super::nodes::{BUCKETS, PARTITIONS, invalid};
use super::{costs, faults, ratios};
use crate::bench::chart::{self, Point};
use crate::bench::page::{Page, Threshold};
use crate::bench::report::machine;
use crate::bench::rounds::median;
use crate::bench::run::write;
use crate::bench::sides::Bench;
use crate::error::Failure;
use std::path::Path;

type Measure = fn(&mut Run<'_>) -> Result<(), Failure>;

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

/// The measurements in progress.
pub(super) struct Run<'a> {
    pub(super) bench: &'a Bench<'a>,
    /// The number of nodes to measure now.
    pub(super) count: u16,
    page: Page,
    points: Vec<Point>,
}

/// Writes the chart, and returns the report and the number of missed limits. A failed measurement counts as missed.
pub(in crate::bench) fn measure(bench: &Bench<'_>) -> Result<(String, usize), Failure> {
    let options = bench.options;
    let simulated = options.simulated.as_deref().map(read_points).transpose()?.unwrap_or_default();
    let each = options.nodes.iter().flat_map(|count| FOR_EACH_COUNT.map(|it| (*count, it)));
    let first =
        options.nodes.iter().take(1).flat_map(|count| FOR_FIRST_COUNT.map(|it| (*count, it)));
    let mut selected = Vec::from_iter(each.chain(first));
    selected.retain(|(_, (name, _))| name.contains(options.only.as_deref().unwrap_or_default()));
    if selected.is_empty() {
        return Err(Failure::NoRows);
    }
    let mut run = Run { bench, count: 0, page: Page::default(), points: Vec::new() };
    for (count, (name, measure)) in selected {
        run.count = count;
        let printed = run.page.text.len();
        run.page.head(&format!("{name}, {count} nodes"), ["result (limit)".to_owned()]);
        if let Err(failure) = measure(&mut run) {
            run.fail(name, &failure);
        }
        print!("{}", run.page.text.get(printed..).unwrap_or_default());
        bench.clear()?;
    }
    if !run.points.is_empty() {
        write(bench, "scale.svg", &chart::by_nodes(&run.points, &simulated))?;
    }
    let text = format!(
        "# Many nodes\n\n{}\n\nEach cluster has {BUCKETS} buckets and {PARTITIONS} partitions. In round-trips, replay \
         and slow-node, a round trip between nodes takes {} ms.\n{}",
        machine(),
        options.delay_ms,
        run.page.text
    );
    Ok((text, run.page.missed))
}

impl Run<'_> {
    pub(super) fn check_target(&mut self, name: &str, value: f64, mark: Option<Threshold>) {
        let rounded = (value * 100.0).round() / 100.0;
        let cell = format!("**{rounded}**{}", self.page.check_target(value, mark));
        self.page.line(name, [cell]);
    }

    pub(super) fn list(&mut self, name: &str, values: &[f64]) {
        let values = Vec::from_iter(values.iter().map(|it| format!("{it:.1}")));
        self.page.line(name, [values.join(" ")]);
    }

    pub(super) fn fail(&mut self, name: &str, failure: &Failure) {
        self.page.missed += 1;
        self.page.line(name, [format!("unknown: {failure}")]);
    }

    /// Adds a point to the chart, beside the figure of `sim scale` that has this name.
    pub(super) fn plot(&mut self, name: &str, value: f64) {
        self.points.push(Point { name: name.to_owned(), nodes: self.count, value });
    }
}

/// Measures both sides `rounds` times, and changes which goes first. Returns the results of each side.
pub(super) fn measure_alternately<S>(
    rounds: usize,
    sides: &[S; 2],
    mut turn: impl FnMut(&S, usize) -> Result<f64, Failure>,
) -> Result<[Vec<f64>; 2], Failure> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        let mut order = Vec::from_iter(sides.iter().zip(&mut results));
        order.rotate_left(round % 2);
        for (side, results) in order {
            results.push(turn(side, round)?);
        }
    }
    Ok(results)
}

pub(super) fn median_value(values: &[f64]) -> f64 {
    median(values, |it| *it, f64::total_cmp)
}

pub(super) fn highest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

fn read_points(path: &Path) -> Result<Vec<Point>, Failure> {
    let text = std::fs::read_to_string(path).map_err(Failure::file(path))?;
    let points: Vec<(String, u16, f64)> = serde_json::from_str(&text).map_err(|error| {
        invalid(format!("{} is not from `sim scale --out`: {error}", path.display()))
    })?;
    Ok(points.into_iter().map(|(name, nodes, value)| Point { name, nodes, value }).collect())
}
