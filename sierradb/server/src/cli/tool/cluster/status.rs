//! `sierradb cluster status`: prints a table of the nodes, warnings about them, and the pending replica moves.

use std::io::Write;

use super::down_nodes;
use super::moves::CopyProgress;
use super::view::{ClusterView, Member};

/// Prints the node table, followed by warnings and replica moves.
pub(super) fn print(view: &ClusterView, out: &mut impl Write) -> std::io::Result<()> {
    // The columns of names and zones appear only if a node has one.
    let column = |value: fn(&Member) -> Option<&str>| {
        let width = view.nodes.iter().filter_map(value).map(|it| it.len().max("name".len())).max();
        move |text: &str| width.map(|width| format!("{text:<width$}  ")).unwrap_or_default()
    };
    let (name_cell, zone_cell) = (column(|it| it.name.as_deref()), column(Member::running_zone));
    writeln!(
        out,
        "node  {}status   state     holds  leads  {}clients",
        name_cell("name"),
        zone_cell("zone")
    )?;
    for node in &view.nodes {
        let Member { id, status, state, holds, leads, address, reason, .. } = node;
        let name = name_cell(node.name.as_deref().unwrap_or("-"));
        let zone = zone_cell(node.running_zone().unwrap_or("-"));
        let line = format!(
            "{id:>4}  {name}{status:<7}  {state:<8}  {holds:>5}  {leads:>5}  {zone}{address}  {reason}"
        );
        writeln!(out, "{}", line.trim_end())?;
    }
    let absences = view.nodes.iter().filter_map(|node| node.down_reason(view));
    for note in
        absences.chain(view.access_warnings()).chain(view.stuck_warnings()).chain(view.outages())
    {
        writeln!(out, "{note}")?;
    }
    for node in view.nodes.iter().filter(|it| view.is_disk_full(it.id) && it.stuck.is_empty()) {
        writeln!(out, "warning: the disk of {} is nearly full. Free space on it", node.label())?;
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
