//! The page that lists the retention rules, and the consumer groups that keep each rule from trimming events.

use maud::{Html, html};
use sierradb_protocol::GroupName;
use sierradb_protocol::reply::ListedRule;

use crate::error::Result;
use crate::link::Link;
use crate::page_request::{Content, PageRequest};
use crate::view::components::{cli_command, paginate, table};
use crate::view::format::{count, seconds, size, user_text};

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let rules = ListedRule::read_all(&server.call(&["ERETAIN", "LIST"]).await?)?;
    let (rules, pages) = paginate(&rules, &visit.link, "page")?;
    let estimate = ["ERETAIN", "SET", "telemetry-", "AGE", "2592000000", "DRYRUN"];
    let estimate =
        if rules.is_empty() { cli_command(visit, &server, &estimate).await? } else { None };
    Ok(visit.live_content(html! {
        h1 { "Retention rules" }
        (pages)
        @if rules.is_empty() {
            div.empty {
                h2 { "There are no retention rules" }
                p { "A rule trims old events." @if estimate.is_some() { " This command shows what a rule of 30 days would trim, and changes nothing." } }
                (estimate.unwrap_or_default())
            }
        } @else {
            (table("Retention rules", "rules", &html! {
                thead { tr {
                    th { "Prefix" } th { "Held back by" }
                    th.number { "Age" } th.number { "Events per stream" } th.number { "Size per partition" }
                } }
                tbody { @for rule in rules { (render_rule(rule)) } }
            }))
            p.muted { "An event is trimmed once it exceeds any limit of a rule, unless a consumer group has yet to process it." }
        }
    }))
}

fn render_rule(ListedRule { rule, held_by, .. }: &ListedRule) -> Html {
    let age = |ms| if ms < 1_000 { format!("{ms} ms") } else { seconds(ms / 1_000) };
    html! {
        tr {
            td.name { a href=(Link::to("streams").with("prefix", &rule.prefix)) { (user_text(&rule.prefix)) } }
            td.groups {
                @if held_by.is_empty() { span.muted { "no group" } }
                @for group in held_by {
                    @if GroupName::new(group).is_ok() { a.badge.warn href=(Link::to("group").with("group", group)) { (user_text(group)) } }
                    @else { span.badge.warn { "groups that you may not see" } }
                    " "
                }
            }
            @for limit in [rule.age_ms.map(age), rule.count.map(count), rule.bytes.map(size)] {
                td.number { @if let Some(limit) = limit { (limit) } @else { span.muted { "no limit" } } }
            }
        }
    }
}
