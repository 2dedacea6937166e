//! Collects the figures of several cluster sizes, and judges their growth.
//!
//! No figure may grow by more than half from nine nodes to the largest cluster, except the idle rate, because each node
//! has a link to every other.

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::{appends, commands};
use crate::violation::{CheckResult, Violation};

/// The size with which the largest cluster is compared. In smaller ones, most nodes hold most buckets.
const BASE_NODES: u8 = 9;
const GROWTH_MAX: f64 = 1.5;
/// The one figure that may grow, because each node has a link to every other.
const IDLE: &str = "idle messages per node and second";

/// A number of messages or round trips.
#[derive(Debug, Clone, PartialEq)]
pub struct Measurement {
    /// The name of the measurement.
    pub name: &'static str,
    /// The number, or the reason why the command failed.
    pub value: CheckResult<f64>,
}

/// The figures for each number of nodes.
#[derive(Debug, Default)]
pub struct Report(BTreeMap<u8, Vec<Measurement>>);

impl Report {
    /// Measures a cluster of this size.
    ///
    /// # Errors
    /// Fails if the cluster does not start, an append fails, or a server panics.
    pub fn measure(&mut self, seed: u64, nodes: u8) -> CheckResult {
        Cluster::run(seed, nodes, async |cluster| {
            let messages = appends::measure_messages(cluster).await?;
            let mut figures = vec![
                Measurement { name: IDLE, value: Ok(messages.idle_per_node_and_second) },
                Measurement { name: "messages per append", value: Ok(messages.per_append) },
            ];
            figures.extend(commands::measure(cluster).await?.into_iter().map(|(it, _)| it));
            self.0.insert(nodes, figures);
            Ok(())
        })
    }

    /// Returns the commands that failed, and the figures that grow too much from nine nodes to the largest cluster.
    pub fn violations(&self) -> Vec<Violation> {
        let mut found =
            Vec::from_iter(self.0.values().flatten().filter_map(|it| it.value.clone().err()));
        let Some((base, (nodes, largest))) = self.0.get(&BASE_NODES).zip(self.0.last_key_value())
        else {
            return found;
        };
        for (Measurement { name, value }, large) in base.iter().zip(largest) {
            if let (Ok(from), Ok(to)) = (value, &large.value)
                && *name != IDLE
                && *to > from * GROWTH_MAX
            {
                let detail =
                    format!("{name}: {from:.1} on {BASE_NODES} nodes, but {to:.1} on {nodes}");
                found.push(Violation::new("scale", "growth", detail));
            }
        }
        found
    }

    /// Formats the figures as a table with a column for each size.
    pub fn table(&self) -> String {
        let names = self.0.values().take(1).flatten().map(|it| it.name);
        let mut lines =
            Vec::from_iter(["nodes"].into_iter().chain(names).map(|it| format!("{it:34}")));
        let cell = |it: &Measurement| {
            it.value.as_ref().map_or("failed".to_owned(), |it| format!("{it:.1}"))
        };
        for (nodes, figures) in &self.0 {
            let cells = [nodes.to_string()].into_iter().chain(figures.iter().map(cell));
            lines.iter_mut().zip(cells).for_each(|(line, cell)| *line += &format!("{cell:>8}"));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_idle_rate_may_grow_by_more_than_half_from_nine_nodes() {
        let violations = |name, largest| {
            let column = |(nodes, value)| (nodes, vec![Measurement { name, value: Ok(value) }]);
            Report([(3, 1.0), (9, 2.0), (99, largest)].map(column).into()).violations().len()
        };
        let counts = [violations("EGET", 3.0), violations("EGET", 3.1), violations(IDLE, 20.0)];
        assert_eq!(counts, [0, 1, 0]);
    }
}
