//! The connections of a node, its subscriptions, and its slow log.

use std::cmp::Reverse;

use maud::{Html, html};
use sierradb_protocol::Value;

use crate::error::Result;
use crate::limits::PAGE_ROWS;
use crate::page_request::{Content, PageRequest};
use crate::server::{Properties, reply_text};
use crate::view::components::{paginate, table};
use crate::view::format::{count, micros, seconds, size, time, user_text, user_texts};

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let list = server.call_if_permitted(&["CLIENT", "LIST"]).await?.map(|it| reply_text(&it));
    let lines: Vec<_> = list.iter().flat_map(|it| it.lines()).collect();
    let parse = |line: &&str| Properties::parse(line, ' ', '=');
    let (shown, pages) = paginate(&lines, &visit.link, "page")?;
    let subscriptions = subscriptions(&server.info(&["subscribers"]).await?);
    let (subscriptions, subscription_pages) =
        paginate(&subscriptions, &visit.link, "subscriptions")?;
    let slow = server.call_if_permitted(&["SLOWLOG", "GET", &PAGE_ROWS.to_string()]).await?;
    Ok(visit.live_content(html! {
        div.heading { h1 { "Clients" } span.muted { "of " (visit.console.options.server.address) } }
        h2 { "Connections" }
        (pages)
        @if list.is_none() { p.muted { "The list of connections needs the permission +client|list." } } @else { (table("Connections", "", &html! {
            thead { tr {
                @for title in ["Id", "Address", "Name", "User", "Library", "Last command"] { th { (title) } }
                @for title in ["Age", "Idle", "Unsent"] { th.number { (title) } }
            } }
            tbody { @for client in shown.iter().map(parse) { tr {
                @for column in ["id", "addr", "name", "user", "lib-name", "cmd"] { td { (user_text(client.text(column))) } }
                td.number { (seconds(client.number("age"))) }
                td.number { (seconds(client.number("idle"))) }
                td.number { (size(client.number("omem"))) }
            } } }
        })) }
        h2 { "Subscriptions" }
        (subscription_pages)
        @if subscriptions.is_empty() { p.muted { "No client has a subscription." } } @else {
            (table("Subscriptions", "", &html! {
                thead { tr { th { "Subscription" } th { "Client" } th.number { "Lag in events" } th.number { "Lag in time" } } }
                tbody { @for (id, it) in subscriptions { tr {
                    @let start = format!("id={} ", it.text("client"));
                    td { code { (id) } }
                    td { @if let Some(client) = lines.iter().find(|line| line.starts_with(&start)).map(parse) {
                        (client.text("addr")) " " (user_text(client.text("name")))
                    } @else { "id " (it.text("client")) } }
                    td.number { (count(it.number("lag"))) } td.number { (seconds(it.number("lag_ms") / 1_000)) }
                } } }
            }))
        }
        h2 { "Slow log" }
        @match slow.as_ref().map(Value::items).transpose()? {
            None => p.muted { "The slow log needs the permission +slowlog|get." },
            Some([]) => p.muted { "No request was slow." },
            Some(entries) => (slow_log(entries)),
        }
    }))
}

/// Returns the subscriptions in `INFO subscribers` with their ids, highest lag first.
pub(super) fn subscriptions(info: &Properties) -> Vec<(String, Properties)> {
    let parse = |(name, line): (&String, &String)| {
        Some((name.strip_prefix("subscription_")?.to_owned(), Properties::parse(line, ',', '=')))
    };
    let mut all: Vec<_> = info.0.iter().filter_map(parse).collect();
    all.sort_by_cached_key(|(_, it)| Reverse(it.number("lag")));
    all
}

fn slow_log(entries: &[Value]) -> Html {
    table(
        "Slow log",
        "",
        &html! {
            thead { tr { th { "Time (UTC)" } th.number { "Duration" } th { "Request" } th { "Client" } } }
            tbody { @for entry in entries { @if let Ok([_, second, duration, request, address, client, ..]) = entry.items() { tr {
                td { (time(second.number().unwrap_or(0_u64).saturating_mul(1_000))) }
                td.number { (micros(duration.number().unwrap_or(0))) }
                td { code { (user_texts(request.items().unwrap_or_default().iter().map(reply_text), " ")) } }
                td { (reply_text(address)) " " (user_text(&reply_text(client))) }
            } } } }
        },
    )
}
