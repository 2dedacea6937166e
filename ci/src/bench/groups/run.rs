//! Lists the consumer group benchmarks, and runs the selected benchmarks.

use super::{backlog, idle, latency};
use crate::bench::rounds::Results;
use crate::bench::rows::Row;
use crate::bench::sides::Bench;
use crate::error::Failure;

pub(in crate::bench) fn rows() -> Vec<&'static Row> {
    backlog::ROWS.iter().chain([&latency::ROW, &idle::ROW]).collect()
}

pub(in crate::bench) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    if backlog::ROWS.iter().any(|row| bench.options.selects(row)) {
        backlog::measure(bench, results)?;
    }
    if bench.options.selects(&latency::ROW) {
        latency::measure(bench, results)?;
    }
    if bench.options.selects(&idle::ROW) {
        idle::measure(bench, results)?;
    }
    Ok(())
}
