//! `sierradb cluster status`: prints a table of the nodes, warnings about them, and the pending replica moves.

use std::io::Write;

use super::down_nodes;
use super::moves::CopyProgress;
use super::view::{ClusterView, Member};

/// Prints the node table, followed by warnings and replica moves.
pub(super) fn print(view: &ClusterView, out: &mut impl Write) -> std::io::Result<()> {
    // The column of zones appears only if a node has one.
    let zones = view.nodes.iter().filter_map(Member::running_zone);
    let width = zones.map(|it| it.len().max("zone".len())).max();
    let cell = |text: &str| width.map(|width| format!("{text:<width$}  ")).unwrap_or_default();
    writeln!(out, "node  status   state     holds  leads  {}clients", cell("zone"))?;
    for node in &view.nodes {
        let Member { id, status, state, holds, leads, address, reason, .. } = node;
        let zone = cell(node.running_zone().unwrap_or("-"));
        let line = format!(
            "{id:>4}  {status:<7}  {state:<8}  {holds:>5}  {leads:>5}  {zone}{address}  {reason}"
        );
        writeln!(out, "{}", line.trim_end())?;
    }
    let absences = view.nodes.iter().filter_map(|node| node.down_reason(&view.flags));
    for note in
        absences.chain(view.access_warnings()).chain(view.stuck_warnings()).chain(view.outages())
    {
        writeln!(out, "{note}")?;
    }
    view.warnings.iter().try_for_each(|it| writeln!(out, "warning: {it}"))?;
    // Skip the moves of unavailable buckets: the outage printed above explains why they are stalled.
    let is_available = |id| view.buckets.iter().any(|it| it.id == id && view.is_available(it));
    let moves: Vec<_> = view.moves.iter().filter(|it| is_available(it.bucket)).collect();
    moves.iter().try_for_each(|it| writeln!(out, "{it}"))?;
    if let Some(sum) = CopyProgress::sum(moves) {
        writeln!(out, "all moves: {sum}")?;
    }
    if let Some(advice) = down_nodes::explain_stalled_moves(view) {
        writeln!(out, "{advice}")?;
    }
    if view.is_paused {
        writeln!(out, "moves are paused")?;
    }
    Ok(())
}
