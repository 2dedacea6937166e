//! The nodes of a cluster, their replicas, and the moves in progress.

use maud::{Markup, html};
use sierradb_client::Value;
use tokio::time::timeout;

use crate::error::Result;
use crate::limits::REPLICA_PATIENCE;
use crate::server::{Server, field, number, text};
use crate::view::format::{count, name, size};
use crate::view::parts::{fact, paged, table};
use crate::visit::{Content, Visit};

pub(super) async fn show(visit: &mut Visit) -> Result<Content> {
    let server = visit.server().await?;
    let ask = |subject| server.call(&["ECLUSTER", subject]);
    let (status, nodes, buckets, moves) =
        (ask("STATUS").await?, ask("NODES").await?, ask("PARTITIONS").await?, ask("MOVES").await?);
    let (nodes, buckets) = (nodes.items()?, buckets.items()?);
    let fewest_up = buckets.iter().map(|it| working_voters(it, nodes)).min().unwrap_or(0);
    let (buckets, pages) = paged(buckets, &visit.link, "page")?;
    let (moves, move_pages) = paged(moves.items()?, &visit.link, "moves")?;
    let mut buckets = buckets.to_vec();
    match timeout(REPLICA_PATIENCE, add_details(&server, &status, &mut buckets)).await {
        Ok(added) => added?,
        // Drop the connection, because its pending reply would delay the next update.
        Err(_) => visit.disconnect(),
    }
    let has_zones = nodes.iter().any(|node| field(node, "zone").text().is_ok());
    Ok(visit.live(html! {
        div.heading { h1 { "Cluster" } span.muted { "as node " (shown(&status, "node_id")) " sees it" } }
        dl.tiles {
            (fact("Nodes up", format!("{} of {}", shown(&status, "nodes_up"), shown(&status, "nodes_total"))))
            (fact("Buckets", shown(&status, "buckets")))
            (fact("Without a leader", shown(&status, "without_leader")))
            (fact("Replication factor", shown(&status, "factor")))
            (fact("Fewest working replicas", fewest_up))
            (fact("Moving or waiting", shown(&status, "moving")))
        }
        @for warning in warnings(&status) { p.notice.warn { (warning) } }
        h2 { "Nodes" }
        (table("Nodes", "", &html! {
            thead { tr { th { "Node" } th { "Status" } th { "State" } @if has_zones { th { "Zone" } } th { "Address" } th.number { "Buckets led" } th.number { "Voting replicas" } th.number { "Startups" } } }
            tbody { @for node in nodes { tr id={ "node-" (shown(node, "node_id")) } {
                th scope="row" { "Node " (shown(node, "node_id")) }
                td { span.badge.(if is_up(node) { "good" } else { "bad" }) { (shown(node, "status")) } " " (name(&shown(node, "reason"))) }
                td { (shown(node, "state")) } @if has_zones { td { (shown(node, "zone")) } } td { (name(&shown(node, "client_address"))) }
                @for column in ["leaders", "replicas", "boot"] { td.number { (shown(node, column)) } }
            } } }
        }))
        h2 { "Replicas" }
        (pages)
        (table("Replicas", "replicas", &html! {
            thead { tr { th { "Bucket" } @for node in nodes { th { "Node " (shown(node, "node_id")) } } th.number { "Term" } th.number { "Committed entries" } } }
            tbody { @for bucket in &buckets { tr {
                th scope="row" { "Bucket " (shown(bucket, "bucket")) }
                @for node in nodes { td { (replica(bucket, node)) } }
                td.number { (shown(bucket, "term")) } td.number { (shown(bucket, "commit")) }
            } } }
        }))
        h2 { "Moves" @if field(&status, "paused").boolean() == Ok(true) { " " span.badge.warn { "paused" } } }
        (move_pages)
        @if moves.is_empty() { p.muted { "No replica is moving." } } @else {
            (table("Moves", "", &html! {
                thead { tr { th { "Bucket" } th { "Step" } th { "Node" } th { "Progress" } th { "Reason" } } }
                tbody { @for it in moves { tr {
                    th scope="row" { "Bucket " (shown(it, "bucket")) } td { (shown(it, "step")) } td { (shown(it, "node")) }
                    td { @if let Some((total @ 1.., left)) = number(it, "bytes").zip(number(it, "bytes_left")) {
                        progress aria-label="Copied" value=(total.saturating_sub(left)) max=(total) {}
                        " " (size(left)) " left, " (size(number(it, "bytes_per_second").unwrap_or(0))) "/s"
                    } }
                    td.wrap { (shown(it, "reason")) }
                } } }
            }))
        }
    }))
}

/// Returns the warnings in a reply to `ECLUSTER STATUS` as sentences.
pub(super) fn warnings(status: &Value) -> impl Iterator<Item = String> {
    field(status, "warnings").items().unwrap_or_default().iter().map(|warning| {
        let mut sentence = text(warning) + ".";
        sentence.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
        sentence
    })
}

/// Fetches the follower progress of buckets that other nodes lead. The server reports it only for one bucket at a time.
async fn add_details(server: &Server, status: &Value, buckets: &mut [Value]) -> Result<()> {
    for bucket in buckets {
        if ![None, number(status, "node_id")].contains(&number(bucket, "leader")) {
            // `ECLUSTER PARTITIONS` expects a partition number. The bucket number works, because bucket n holds
            // partition n.
            let partition = number(bucket, "bucket").unwrap_or(0).to_string();
            let reply = server.call(&["ECLUSTER", "PARTITIONS", &partition]).await?;
            reply.items()?.iter().for_each(|detailed| bucket.clone_from(detailed));
        }
    }
    Ok(())
}

/// Counts the voters of `bucket` that are up and can store entries.
fn working_voters(bucket: &Value, nodes: &[Value]) -> usize {
    let voters = field(bucket, "replicas").items().unwrap_or_default();
    let votes =
        |node: &Value| voters.iter().any(|it| number(it, "node_id") == number(node, "node_id"));
    nodes.iter().filter(|node| is_up(node) && votes(node) && !is_stuck(bucket, node)).count()
}

fn is_stuck(bucket: &Value, node: &Value) -> bool {
    field(node, "stuck").items().unwrap_or_default().contains(field(bucket, "bucket"))
}

fn replica(bucket: &Value, node: &Value) -> Markup {
    let find = |list| {
        field(bucket, list)
            .items()
            .ok()?
            .iter()
            .find(|it| number(it, "node_id") == number(node, "node_id"))
    };
    let (replica, role) = match (find("replicas"), find("learners")) {
        (Some(voter), _) => (voter, shown(voter, "state")),
        (None, Some(learner)) => (learner, "learner".to_owned()),
        (None, None) => return html! { span.muted { "–" } },
    };
    // Only the leader of a bucket knows how many entries a replica lacks.
    let lag = number(bucket, "commit")
        .zip(number(replica, "match"))
        .map(|(commit, has)| commit.saturating_sub(has));
    html! {
        @if !is_up(node) { span.badge.bad { (shown(node, "status")) } }
        @else if is_stuck(bucket, node) { span.badge.bad { "stuck" } }
        @else { span.badge.leader[role == "leader"] { (role) } }
        " " span.muted { @match (lag, field(replica, "caught_up").boolean()) {
            (Some(lag @ 1..), _) => { (count(lag)) " behind" },
            (None, Ok(false)) if is_up(node) && number(bucket, "leader").is_some() => "behind",
            _ => "",
        } }
    }
}

fn is_up(node: &Value) -> bool {
    shown(node, "status") == "up"
}

/// Formats a numeric or string field of `map` for display.
fn shown(map: &Value, name: &'static str) -> String {
    number(map, name).map_or_else(|| text(field(map, name)), count)
}
