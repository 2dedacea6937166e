//! Generates the documentation page on placement. It uses the product's functions to show how many replicas move when
//! nodes join or leave a large cluster.

use std::fmt::Write;

use sierradb_cluster::{Charter, Holders, Rehearsal, rebalance, rehearse};
use sierradb_io::NodeId;
use uuid::Uuid;

/// Paths of the page and its chart, relative to the repository root.
pub const PATHS: [&str; 2] =
    ["sierradb/docs/internals/placement.md", "sierradb/docs/internals/placement.svg"];

const NODES: u16 = 100;
const BUCKETS: u16 = 1_000;
const FACTOR: u16 = 3;
const SEED: u64 = 1;

/// Height in pixels of a chart row, and of one replica in a bar.
const ROW: usize = 84;
const UNIT: usize = 2;

const INTRODUCTION: &str = "\
# Placement

This page shows how many replicas move when nodes join or leave a cluster with 100 nodes, 1,000 buckets and a replication factor of 3. \
`cargo run --package sim -- placement` generates the page and its chart, using the same functions as the server.

A new cluster puts each bucket on the nodes with the highest hash score for that bucket, but loads no node more than 10 % above an even share \
(`membership/placement`). Every later placement is derived from the previous one (`membership/rebalance`). The replicas \
of a node that leaves go to the nodes that hold the fewest, and a new node takes its share from the nodes that hold the most.

![Replicas per node after each change, split into kept and copied replicas](placement.svg)

| Change | Nodes | Replicas copied | Share of all replicas | Minimum | If recomputed | Replicas per node | Steps | Rounds |
|---|--:|--:|--:|--:|--:|--:|--:|--:|
";

const LEGEND: &str = "
- *Minimum* is the fewest copies that any algorithm needs: the replicas of the nodes that leave, or an even share for the nodes that join, rounded down.
- *If recomputed* is the number of copies if the initial placement were computed again for the new set of nodes. It is higher, which is why placement is incremental.
- *Steps* counts the [membership changes and leadership transfers](replication.md#steps-of-a-move) in all buckets until the cluster \
has settled. Each bucket takes at most one step every 200 ms, independently of the others.
- *Rounds* counts the copies that must run in sequence, because a node copies one bucket at a time. A round lasts as long as it takes to copy one bucket's log at \
`replication.copy_bytes_per_second`.
";

/// A change in the number of nodes, with the placements before and after it.
struct Change {
    name: &'static str,
    before: Holders,
    after: Holders,
    nodes: Vec<NodeId>,
    least: usize,
    scored_anew: usize,
}

fn first(nodes: u16) -> Holders {
    let charter = Charter {
        cluster: Uuid::from_u64_pair(SEED, 0),
        identity: Uuid::nil(),
        founders: nodes,
        factor: FACTOR,
        partition_count: BUCKETS,
        bucket_count: BUCKETS,
        segment_size_bytes: 0,
        max_transaction_bytes: 0,
    };
    charter.first_holders()
}

fn up_to(nodes: u16) -> Vec<NodeId> {
    (1..=nodes).map(|number| NodeId(number.into())).collect()
}

fn load(holders: &Holders, node: NodeId) -> usize {
    holders.iter().filter(|it| it.contains(&node)).count()
}

impl Change {
    /// Rebalances the initial placement of `from` nodes onto `to` nodes. The highest-numbered nodes join or leave.
    fn new(name: &'static str, from: u16, to: u16) -> Self {
        let (before, nodes) = (first(from), up_to(to));
        let after = rebalance(&before, &nodes, FACTOR, SEED);
        let leaving = up_to(from).into_iter().skip(to.into()).map(|node| load(&before, node));
        let share = usize::from(BUCKETS) * usize::from(FACTOR) / usize::from(to);
        let least = leaving.sum::<usize>() + usize::from(to.saturating_sub(from)) * share;
        let scored_anew = rehearse(&before, &first(to)).copies;
        Self { name, before, after, nodes, least, scored_anew }
    }

    fn line(&self) -> String {
        let Self { name, least, scored_anew, .. } = self;
        let Rehearsal { copies, steps, rounds } = rehearse(&self.before, &self.after);
        let loads = || self.nodes.iter().map(|node| load(&self.after, *node));
        let (fewest, most) = (loads().min().unwrap_or(0), loads().max().unwrap_or(0));
        let permille = copies * 1_000 / (usize::from(BUCKETS) * usize::from(FACTOR));
        let (nodes, whole, tenth) = (self.nodes.len(), permille / 10, permille % 10);
        format!(
            "| {name} | {nodes} | {copies} | {whole}.{tenth} % | {least} | {scored_anew} | {fewest} to {most} | {steps} | {rounds} |\n"
        )
    }

    /// Draws one SVG bar per node, with its baseline at `floor`.
    fn bars(&self, floor: usize) -> String {
        let mut shapes = format!("<text x=\"8\" y=\"{}\">{}</text>\n", floor - 12, self.name);
        let (mut stayed, mut came) = (String::new(), String::new());
        for (node, x) in self.nodes.iter().zip((190..).step_by(6)) {
            let both = self.before.iter().zip(&self.after);
            let old =
                UNIT * both.filter(|(was, is)| was.contains(node) && is.contains(node)).count();
            let new = UNIT * load(&self.after, *node) - old;
            write!(stayed, "M{x} {floor}v-{old}").unwrap_or_default();
            write!(came, "M{x} {}v-{new}", floor - old).unwrap_or_default();
        }
        for (class, path) in [("stayed", stayed), ("came", came)] {
            writeln!(shapes, "<path class=\"{class}\" d=\"{path}\"/>").unwrap_or_default();
        }
        shapes
    }
}

/// Returns the Markdown page and its SVG chart.
pub fn page() -> [String; 2] {
    let changes = [
        Change::new("The first start", NODES, NODES),
        Change::new("One node joins", NODES, NODES + 1),
        Change::new("Ten join at once", NODES, NODES + 10),
        Change::new("One leaves", NODES, NODES - 1),
        Change::new("Ten leave at once", NODES, NODES - 10),
        Change::new("50 nodes become 100", NODES / 2, NODES),
    ];
    let lines: String = changes.iter().map(Change::line).collect();
    let height = ROW * changes.len() + 50;
    let bars: String = changes.iter().zip(1..).map(|(it, nth)| it.bars(30 + nth * ROW)).collect();
    let picture = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 860 {height}\" font-family=\"sans-serif\" font-size=\"14\">\n\
         <style>path{{stroke-width:5}}.stayed{{stroke:#8fa3b5}}.came{{stroke:#d9580d}}</style>\n\
         <rect width=\"860\" height=\"{height}\" fill=\"#fff\"/>\n\
         <text x=\"188\" y=\"24\">One bar per node: its replicas that stayed</text><path class=\"stayed\" d=\"M480 26v-14\"/>\n\
         <text x=\"500\" y=\"24\">and those that were copied to it</text><path class=\"came\" d=\"M724 26v-14\"/>\n\
         {bars}</svg>\n"
    );
    [format!("{INTRODUCTION}{lines}{LEGEND}"), picture]
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn generated_placement_page_is_up_to_date() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (path, text) in PATHS.into_iter().zip(page()) {
            let kept = crate::files::read(&root.join(path), 1 << 20).unwrap();
            assert!(kept == text.as_bytes(), "{path}: run `cargo run --package sim -- placement`");
        }
    }
}
