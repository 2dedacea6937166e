//! The nodes of a cluster, their replicas, and the moves in progress.

use maud::{Html, html};
use sierradb_protocol::Value;
use tokio::time::timeout;

use crate::error::Result;
use crate::limits::REPLICA_TIMEOUT;
use crate::page_request::{Content, PageRequest};
use crate::server::{ServerConnection, field, is_standalone, number_field, reply_text};
use crate::view::components::{labelled_value, paginate, table};
use crate::view::format::{count, size, user_text};

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let ask = |subject| server.call(&["ECLUSTER", subject]);
    let (status, nodes, buckets) =
        (ask("STATUS").await?, ask("NODES").await?, ask("PARTITIONS").await?);
    let all_moves = server.call_if_permitted(&["ECLUSTER", "MOVES"]).await?;
    let (nodes, buckets) = (nodes.items()?, buckets.items()?);
    let fewest_up = buckets.iter().map(|it| working_voters(it, nodes)).min().unwrap_or(0);
    let (buckets, pages) = paginate(buckets, &visit.link, "page")?;
    let moves = all_moves.as_ref().map(Value::items).transpose()?.unwrap_or_default();
    let (moves, move_pages) = paginate(moves, &visit.link, "moves")?;
    let mut buckets = buckets.to_vec();
    match timeout(REPLICA_TIMEOUT, add_follower_progress(&server, &status, &mut buckets)).await {
        Ok(added) => added?,
        // Drop the connection, because its pending reply would delay the next update.
        Err(_) => visit.disconnect(),
    }
    let has_zones = nodes.iter().any(|node| field(node, "zone").text().is_ok());
    let has_names = nodes.iter().any(|node| field(node, "name").text().is_ok());
    // A single-node server has no Raft log, and a node knows the entries of only its own replicas.
    let (has_log, own) = (!is_standalone(&status), number_field(&status, "node_id"));
    Ok(visit.live_content(html! {
        div.heading { h1 { "Cluster" } span.muted { "as node " (format_field(&status, "node_id")) " sees it" } }
        dl.tiles {
            (labelled_value("Nodes up", format!("{} of {}", format_field(&status, "nodes_up"), format_field(&status, "nodes_total"))))
            (labelled_value("Buckets", format_field(&status, "buckets")))
            (labelled_value("Without a leader", format_field(&status, "without_leader")))
            (labelled_value("Replication factor", format_field(&status, "factor")))
            (labelled_value("Fewest working replicas", fewest_up))
            (labelled_value("Moving or waiting", format_field(&status, "moving")))
        }
        @for warning in warnings(&status) { p.notice.warn { (warning) } }
        h2 { "Nodes" }
        (table("Nodes", "", &html! {
            thead { tr { th { "Node" } @if has_names { th { "Name" } } th { "Status" } th { "State" } @if has_zones { th { "Zone" } } th { "Address" } th.number { "Buckets led" } th.number { "Voting replicas" } th.number { "Startups" } } }
            tbody { @for node in nodes { tr id={ "node-" (format_field(node, "node_id")) } {
                th scope="row" { "Node " (format_field(node, "node_id")) }
                @if has_names { td { (user_text(&format_field(node, "name"))) } }
                td { span.badge.(if is_up(node) { "good" } else { "bad" }) { (format_field(node, "status")) } " " (user_text(&format_field(node, "reason"))) }
                td { (format_field(node, "state")) } @if has_zones { td { (format_field(node, "zone")) } } td { (user_text(&format_field(node, "reachable_address"))) }
                @for column in ["leaders", "replicas", "boot"] { td.number { (format_field(node, column)) } }
            } } }
        }))
        h2 { "Replicas" }
        (pages)
        (table("Replicas", "replicas", &html! {
            thead { tr { th { "Bucket" } @for node in nodes { th { "Node " (format_field(node, "node_id")) } } @if has_log { th.number { "Term" } th.number { "Entries applied on node " (format_field(&status, "node_id")) } } } }
            tbody { @for bucket in &buckets { tr {
                th scope="row" { "Bucket " (format_field(bucket, "bucket")) }
                @for node in nodes { td { (render_replica(bucket, node)) } }
                @if has_log {
                    td.number { (format_field(bucket, "term")) }
                    td.number.applied { @if find_replica(bucket, own).is_some() { (format_field(bucket, "commit")) } @else { span.muted { "no replica" } } }
                }
            } } }
        }))
        h2 { "Moves" @if field(&status, "paused").boolean() == Ok(true) { " " span.badge.warn { "paused" } } }
        (move_pages)
        @if all_moves.is_none() { p.muted { "The list of moves needs the permission +ecluster|moves." } }
        @else if moves.is_empty() { p.muted { "No replica is moving." } } @else {
            (table("Moves", "", &html! {
                thead { tr { th { "Bucket" } th { "Step" } th { "Node" } th { "Progress" } th { "Reason" } } }
                tbody { @for it in moves { tr {
                    th scope="row" { "Bucket " (format_field(it, "bucket")) } td { (format_field(it, "step")) } td { (format_field(it, "node")) }
                    td { @if let Some((total @ 1.., left)) = number_field(it, "bytes").zip(number_field(it, "bytes_left")) {
                        progress aria-label="Copied" value=(total.saturating_sub(left)) max=(total) {}
                        " " (size(left)) " left, " (size(number_field(it, "bytes_per_second").unwrap_or(0))) "/s"
                    } }
                    td.wrap { (format_field(it, "reason")) }
                } } }
            }))
        }
    }))
}

/// Returns the warnings in a reply to `ECLUSTER STATUS` as sentences.
pub(super) fn warnings(status: &Value) -> impl Iterator<Item = String> {
    field(status, "warnings").items().unwrap_or_default().iter().map(|warning| {
        let mut sentence = reply_text(warning) + ".";
        sentence.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
        sentence
    })
}

/// Fetches the follower progress of buckets that other nodes lead. The server reports it only for one bucket at a time.
async fn add_follower_progress(
    server: &ServerConnection,
    status: &Value,
    buckets: &mut [Value],
) -> Result<()> {
    for bucket in buckets {
        if ![None, number_field(status, "node_id")].contains(&number_field(bucket, "leader")) {
            // `ECLUSTER PARTITIONS` expects a partition number. The bucket number works, because bucket n holds
            // partition n.
            let partition = number_field(bucket, "bucket").unwrap_or(0).to_string();
            let reply = server.call(&["ECLUSTER", "PARTITIONS", &partition]).await?;
            reply.items()?.iter().for_each(|detailed| bucket.clone_from(detailed));
        }
    }
    Ok(())
}

/// Counts the voters of `bucket` that are up and can store entries.
fn working_voters(bucket: &Value, nodes: &[Value]) -> usize {
    let voters = field(bucket, "replicas").items().unwrap_or_default();
    let votes = |node: &Value| {
        voters.iter().any(|it| number_field(it, "node_id") == number_field(node, "node_id"))
    };
    nodes.iter().filter(|node| is_up(node) && votes(node) && !is_stuck(bucket, node)).count()
}

fn is_stuck(bucket: &Value, node: &Value) -> bool {
    field(node, "stuck").items().unwrap_or_default().contains(field(bucket, "bucket"))
}

/// Returns the replica of `bucket` on the node `node_id`, and its role.
fn find_replica(bucket: &Value, node_id: Option<u64>) -> Option<(&Value, String)> {
    let find = |list| {
        let replicas = field(bucket, list).items().ok()?;
        replicas.iter().find(|it| number_field(it, "node_id") == node_id)
    };
    let voter = find("replicas").map(|it| (it, format_field(it, "state")));
    voter.or_else(|| Some((find("learners")?, "learner".to_owned())))
}

fn render_replica(bucket: &Value, node: &Value) -> Html {
    let Some((replica, role)) = find_replica(bucket, number_field(node, "node_id")) else {
        return html! { span.muted { "–" } };
    };
    // Only the leader of a bucket knows how many entries a replica lacks.
    let lag = number_field(bucket, "commit")
        .zip(number_field(replica, "match"))
        .map(|(commit, has)| commit.saturating_sub(has));
    html! {
        @if !is_up(node) { span.badge.bad { (format_field(node, "status")) } }
        @else if is_stuck(bucket, node) { span.badge.bad { "stuck" } }
        @else { span.badge.leader[role == "leader"] { (role) } }
        " " span.muted { @match (lag, field(replica, "caught_up").boolean()) {
            (Some(lag @ 1..), _) => { (count(lag)) " behind" },
            (None, Ok(false)) if is_up(node) && number_field(bucket, "leader").is_some() => "behind",
            _ => "",
        } }
    }
}

fn is_up(node: &Value) -> bool {
    format_field(node, "status") == "up"
}

fn format_field(map: &Value, name: &'static str) -> String {
    number_field(map, name).map_or_else(|| reply_text(field(map, name)), count)
}
