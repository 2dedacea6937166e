//! Renders a timeline as a self-contained HTML page. The script in `page.html` draws the embedded events.

use serde_json::json;

use crate::explain::describe_event;
use crate::repro::Repro;
use crate::trace::Event;

/// The page template, with placeholders for the title and the data.
const TEMPLATE: &str = include_str!("page.html");

/// The event count above which disk syncs are left out of the timeline.
const MAX_EVENTS: usize = 20_000;

/// Routine messages, and all messages of a long run, are drawn only for this period before the violation.
const MESSAGES_US: u64 = 200_000;

/// Returns the HTML timeline of a run.
pub fn render_html(repro: &Repro, events: &[Event]) -> String {
    let is_crowded = events.iter().filter(|it| !it.is_routine()).count() > MAX_EVENTS;
    let broken_us = repro.violation.t_us;
    let is_drawn = |event: &&Event| match event.kind.as_str() {
        "net.message" if event.is_routine() || is_crowded => {
            event.t_us + MESSAGES_US >= broken_us && event.t_us <= broken_us
        }
        "disk.sync" => !is_crowded,
        _ => !event.is_routine(),
    };
    let row = |it: &Event| json!([it.id, it.t_us, it.who, it.kind, it.fields, describe_event(it)]);
    let drawn: Vec<_> = events.iter().filter(is_drawn).map(row).collect();
    let servers = repro.run.servers();
    let cluster = servers.map(|it| (it.machines(), it.settings.faults_ms));
    let cluster = cluster.or(repro.run.replicas().map(|it| (it.nodes, it.faults_ms)));
    let (nodes, faults_ms) = cluster.unwrap_or((1, u64::MAX));
    let data = json!({
        "seed": format!("{:#x}", repro.run.seed()),
        "signature": repro.violation.signature,
        "detail": repro.violation.detail,
        "broken_us": broken_us,
        "mutants": repro.mutants,
        "nodes": nodes,
        "clock_ms": servers.map_or(0, |it| it.machine.offset_ms),
        "clients": servers.map_or(0, |it| it.clients.len()),
        "faults_ms": faults_ms,
        "events": drawn,
    });
    // Escape `<` so that the data cannot close its script element.
    let data = data.to_string().replace('<', "\\u003c");
    let title = repro.violation.signature.replace(['<', '>', '&'], " ");
    TEMPLATE.replacen("@TITLE@", &title, 1).replacen("@DATA@", &data, 1)
}
