//! Renders a text timeline: one column per node, one row per state change, and then the last events in full.

use std::collections::BTreeMap;

use crate::repro::Repro;
use crate::trace::Event;

/// Maximum number of node state changes shown in the timeline.
const MAX_ROWS: usize = 24;

/// Number of events printed in full after the state rows.
const LAST_EVENTS: usize = 15;

/// Maximum line width in characters.
const WIDTH: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NodeDisplay {
    /// The node's status symbol: `+` up, `-` down, `!` without power, `Z` paused.
    status: char,
    /// The synced end of each bucket's log, in bytes.
    synced: BTreeMap<String, String>,
}

impl NodeDisplay {
    fn cell(&self) -> String {
        let synced: Vec<String> =
            self.synced.iter().map(|(bucket, end)| format!("d{bucket}:{end}")).collect();
        format!("{} {}", self.status, synced.join(" "))
    }
}

/// Returns the value of an event's field, such as `7` for `seq=7`.
pub(crate) fn field<'a>(event: &'a Event, name: &str) -> Option<&'a str> {
    event.fields.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Renders the timeline as at most 40 lines of text.
pub fn render_text(repro: &Repro, events: &[Event]) -> Vec<String> {
    let mut nodes: BTreeMap<String, NodeDisplay> = BTreeMap::new();
    let mut rows: Vec<String> = Vec::new();
    for event in events.iter().filter(|event| event.t_us <= repro.violation.t_us) {
        let who = match event.kind.starts_with("fault.") {
            true => format!("n{}", field(event, "n").unwrap_or("1")),
            false => event.who.clone(),
        };
        if !who.starts_with('n') {
            continue;
        }
        let state = nodes.entry(who).or_default();
        let before = state.clone();
        match event.kind.as_str() {
            "host.boot" => state.status = '+',
            "host.kill" => state.status = '-',
            "host.power_loss" => state.status = '!',
            "fault.pause" => state.status = 'Z',
            "bucket.synced" => {
                state.status = '+';
                let of = |name| field(event, name).unwrap_or("?").to_owned();
                state.synced.insert(of("b"), of("end"));
            }
            _ => {}
        }
        if *state != before && (state.status != before.status || event.kind.starts_with("fault.")) {
            let cells: Vec<String> = nodes.values().map(NodeDisplay::cell).collect();
            let what = format!("{} {}", event.kind, event.fields);
            rows.push(format_row(event.t_us, &cells.join(" | "), &what));
        }
    }
    let skipped = rows.len().saturating_sub(MAX_ROWS);
    let mut lines = vec![header_row(nodes.keys())];
    lines.extend(rows.into_iter().skip(skipped));
    let told = events
        .iter()
        .filter(|event| !event.kind.starts_with("disk.") && event.kind != "net.message");
    let told: Vec<&Event> = told.collect();
    let first = told.len().saturating_sub(LAST_EVENTS);
    lines.extend(told.iter().skip(first).map(|event| truncate_line(&event.to_string())));
    lines
}

fn header_row<'a>(names: impl Iterator<Item = &'a String>) -> String {
    format!("{:>9} | {} | event", "time", names.cloned().collect::<Vec<_>>().join(" | "))
}

fn format_row(t_us: u64, cells: &str, what: &str) -> String {
    truncate_line(&format!("{:>8.3}s | {cells} | {what}", crate::cli::seconds(t_us)))
}

fn truncate_line(line: &str) -> String {
    line.chars().take(WIDTH).collect()
}
