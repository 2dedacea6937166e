//! Renders a text timeline: one column per node, one row per state change, and then the last events in full.

use std::collections::BTreeMap;

use crate::explain::describe_event;
use crate::repro::Repro;
use crate::trace::Event;

/// Maximum number of node state changes shown in the timeline.
const MAX_ROWS: usize = 40;

/// Number of events printed in full after the state rows.
const LAST_EVENTS: usize = 15;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NodeDisplay {
    /// The node's status symbol: `+` up, `-` down, `!` without power, `Z` paused.
    status: char,
    /// The synced end of each bucket's log, in bytes.
    synced: BTreeMap<String, String>,
    /// For each bucket: `L` and the term if the node leads it, and its last synced and committed entries.
    replicas: BTreeMap<String, [String; 3]>,
}

impl NodeDisplay {
    fn apply(&mut self, event: &Event) {
        let of = |name| field(event, name).unwrap_or("?").to_owned();
        match event.kind.as_str() {
            "host.boot" => self.status = '+',
            "host.kill" => self.status = '-',
            "host.power_loss" => self.status = '!',
            "host.wipe" => self.replicas.clear(),
            "fault.pause" => self.status = 'Z',
            "bucket.synced" => {
                self.status = '+';
                self.synced.insert(of("b"), of("end"));
            }
            _ => {}
        }
        if matches!(self.status, '-' | '!') {
            self.replicas.values_mut().for_each(|[term, ..]| term.clear());
        }
        let Some(bucket) = field(event, "b").filter(|_| event.is_any(&["raft.", "bucket."])) else {
            return;
        };
        let [term, synced, committed] = self.replicas.entry(bucket.to_owned()).or_default();
        match event.kind.as_str() {
            "raft.lead" => *term = format!("L{} ", of("term")),
            "raft.follow" => term.clear(),
            "raft.commit" => *committed = of("index"),
            "bucket.synced" => *synced = of("index"),
            _ => {}
        }
    }

    fn bytes_cell(&self) -> String {
        let buckets = self.synced.iter().map(|(bucket, end)| format!("d{bucket}:{end}"));
        format!("{} {}", self.status, Vec::from_iter(buckets).join(" "))
    }

    fn raft_cell(&self) -> String {
        let buckets = self.replicas.iter().map(|(bucket, [term, synced, committed])| {
            format!("b{bucket}:{term}{synced:0>1}/{committed:0>1}")
        });
        format!("{} {}", self.status, Vec::from_iter(buckets).join(" "))
    }
}

/// Returns the value of an event's field, such as `7` for `seq=7`.
pub(crate) fn field<'a>(event: &'a Event, name: &str) -> Option<&'a str> {
    event.fields.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Renders the timeline as text. The lanes `replica` and `members` also get rows for faults and leaders.
pub fn render_text(repro: &Repro, events: &[Event]) -> Vec<String> {
    let has_raft = repro.run.replicas().is_some();
    let cell = if has_raft { NodeDisplay::raft_cell } else { NodeDisplay::bytes_cell };
    let events = events.iter().filter(|it| it.t_us <= repro.violation.t_us && !it.is_routine());
    let mut nodes: BTreeMap<String, NodeDisplay> = BTreeMap::new();
    let mut rows = Vec::new();
    let time = |t_us| format!("{:.3}s", crate::cli::seconds(t_us));
    for event in events.clone() {
        let who = match event.is_any(&["fault"]) {
            true => format!("n{}", field(event, "n").unwrap_or("1")),
            false => event.who.clone(),
        };
        if !who.starts_with('n') {
            continue;
        }
        let state =
            nodes.entry(who).or_insert(NodeDisplay { status: '-', ..NodeDisplay::default() });
        let before = state.status;
        state.apply(event);
        let is_notable = event.is_any(&["fault", "host.", "raft.lead", "raft.follow", "raft.cut"]);
        if state.status != before || (has_raft && is_notable) {
            let what = describe_event(event).filter(|_| has_raft);
            let what = what.unwrap_or_else(|| format!("{} {}", event.kind, event.fields));
            rows.push((time(event.t_us), Vec::from_iter(nodes.values().map(cell)), what));
        }
    }
    rows.push((time(repro.violation.t_us), nodes.values().map(cell).collect(), "end".to_owned()));
    rows.drain(..rows.len().saturating_sub(MAX_ROWS));
    rows.insert(0, ("time".to_owned(), nodes.into_keys().collect(), "event".to_owned()));
    let widths = rows.iter().flat_map(|(_, cells, _)| cells).map(String::len);
    let width = widths.max().filter(|_| has_raft).unwrap_or(0);
    let legend =
        "`b0:L2 9/7`: the node leads bucket 0 in term 2, has synced entry 9 and committed entry 7";
    let mut lines = Vec::from_iter(has_raft.then(|| legend.to_owned()));
    let count = rows.first().map_or(0, |(_, names, _)| names.len());
    for (time, mut cells, what) in rows {
        cells.resize(count, "-".to_owned());
        let cells: String = cells.iter().map(|cell| format!("{cell:width$} | ")).collect();
        lines.push(format!("{time:>9} | {cells}{what}"));
    }
    let first = events.clone().count().saturating_sub(LAST_EVENTS);
    lines.extend(events.skip(first).map(ToString::to_string));
    lines
}
