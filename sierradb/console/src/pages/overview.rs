//! The overview: warnings, traffic, sizes and consumer groups.

use std::time::UNIX_EPOCH;

use maud::html;
use sierradb_protocol::reply::GroupInfo;

use super::groups;
use super::routes::menu;
use super::warnings::Warnings;
use crate::error::Result;
use crate::limits::PAGE_ROWS;
use crate::link::Link;
use crate::page_request::{Content, PageRequest};
use crate::server::ServerConnection;
use crate::view::components::{empty_database, labelled_value};
use crate::view::format::{count, seconds, size};

/// The `INFO` sections that the overview reads. `Keyspace` is omitted, because counting the streams can take a second.
const SECTIONS: [&str; 8] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "partitions",
    "segments",
    "consensus",
    "subscribers",
];

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    if !visit.permitted_pages().contains("") {
        return Ok(start_elsewhere(visit));
    }
    let (info, mut attention) = (server.info(&SECTIONS).await?, Warnings::default());
    attention.check_server(&info, UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    let histograms = server.call_if_permitted(&["LATENCY", "HISTOGRAM"]).await?;
    histograms.iter().for_each(|it| visit.traffic.add_sample(it));
    let nodes = info.number("node_count");
    if nodes > 1 {
        let status = server.call_if_permitted(&["ECLUSTER", "STATUS"]).await?;
        match status.zip(server.call_if_permitted(&["ECLUSTER", "NODES"]).await?) {
            Some((status, nodes)) => attention.check_cluster(&status, nodes.items()?),
            None => attention.check_peers(&info),
        }
    }
    // Skip the consumer groups while a bucket is unavailable. Without a leader, `EGROUP` would delay the overview for
    // seconds, just when it is needed most.
    let is_unavailable = nodes > 1 && info.number("unavailable_buckets") > 0;
    let groups = match is_unavailable || !visit.permitted_pages().contains("groups") {
        true => None,
        false => check_groups(&server, &mut attention).await.ok(),
    };
    attention.unchecked.extend(groups.is_none().then(|| "the consumer groups".to_owned()));
    let backup_age = info.text("last_backup_age_seconds").parse();
    let backup = backup_age.map_or("none reported".to_owned(), |age| seconds(age) + " ago");
    let has_all = info.number("held") == server.partitions;
    let is_empty = has_all && info.number("events") == 0;
    let first_steps = if is_empty { Some(empty_database(visit, &server).await?) } else { None };
    let content = html! {
        div.heading {
            h1 { "Overview" }
            span.muted {
                @if nodes > 1 { "node " (info.text("node_index")) " at " } (visit.console.options.server.address)
                " · version " (info.text("sierradb_version")) " · up for " (seconds(info.number("uptime_in_seconds")))
            }
        }
        (attention.render())
        (first_steps.unwrap_or_default())
        @if histograms.is_some() { (visit.traffic.charts()) } @else { p.notice { "The charts need the permission +latency|histogram." } }
        dl.tiles #sizes {
            (labelled_value(if has_all { "Events appended" } else { "Events appended here" }, count(info.number("events"))))
            (labelled_value("Log on disk", size(info.number("bytes").saturating_sub(info.number("compaction_saved_bytes")))))
            (labelled_value("Disk free", size(info.number("disk_free_bytes"))))
            (labelled_value("Memory", size(info.number("used_memory_rss"))))
            (labelled_value("Connections", count(info.number("connected_clients"))))
            (labelled_value("Nodes up", format!("{} of {nodes}", info.number("peers_connected") + 1)))
            (labelled_value("Last backup", backup))
        }
        @if let Some(groups) = groups.filter(|it| !it.is_empty()) { h2 { "Consumer groups" } (groups::render_summary(&groups)) }
    };
    Ok(visit.live_content(content))
}

/// Leads a user who may not see the overview to the first page that this user may see.
fn start_elsewhere(visit: &PageRequest) -> Content {
    match menu(visit).find(|(page, _)| matches!(*page, "events" | "streams")) {
        Some((page, _)) => Content::Redirect(Link::to(page)),
        None => Content::Fixed(html! {
            h1 { "Open a stream" }
            p.empty { "Your user may not see the overview or list events. Enter the id of a stream or an event in the search box." }
        }),
    }
}

async fn check_groups(
    server: &ServerConnection,
    attention: &mut Warnings,
) -> Result<Vec<GroupInfo>> {
    let mut names = groups::fetch_names(server).await?;
    if names.len() > PAGE_ROWS {
        attention.unchecked.push(format!("the consumer groups after the first {PAGE_ROWS}"));
        names.truncate(PAGE_ROWS);
    }
    let groups = groups::fetch_infos(server, &names).await?;
    groups.iter().for_each(|group| attention.check_group(group));
    Ok(groups)
}
