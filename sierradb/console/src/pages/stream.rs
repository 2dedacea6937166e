//! The events of one stream, or its *story*: the events of all streams with its partition key.

use maud::{Html, html};
use sierradb_protocol::Value;
use sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS;
use sierradb_protocol::reply::StreamInfo;

use crate::error::{PageError, Result};
use crate::link::Link;
use crate::list::source::{ListSource, key_arguments};
use crate::list::table;
use crate::page_request::{Content, PageRequest};
use crate::server::ServerConnection;
use crate::view::components::{labelled_value, scope_notice, tab};
use crate::view::format::{count, quoted, time, user_text};
use crate::view::layout::error_notice;

/// A jump that has led nowhere.
struct FailedJump<'a> {
    target: &'a str,
    error: PageError,
}

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    render(visit, None).await
}

/// Redirects to the stream page that starts at a version or a time. If there is none, shows the stream with the reason.
pub(super) async fn jump(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let target = visit.link.get("to").unwrap_or_default().trim().to_owned();
    let link = Link::parse("stream", visit.link.require("in")?.as_bytes());
    match find_start(visit, &server, &link, &target).await {
        Err(error @ (PageError::Invalid(_) | PageError::NotFound(_))) => {
            visit.link = link;
            Ok(match render(visit, Some(FailedJump { target: &target, error })).await? {
                // An update would remove the reason.
                Content::Live(content, _) => Content::Fixed(content),
                content => content,
            })
        }
        start => start.map(Content::Redirect),
    }
}

async fn render(visit: &mut PageRequest, failed: Option<FailedJump<'_>>) -> Result<Content> {
    let server = visit.server().await?;
    let id = visit.link.require("stream")?.to_owned();
    let may_append = server.may_append_to(&id).await?;
    let Some(info) = fetch_info(&server, &visit.link).await? else {
        return Ok(visit.live_content(render_missing(visit, &id, may_append)));
    };
    let first_version = info.first_version;
    let own = Link::to_stream("stream", &id, info.partition_key);
    let jump_time_ms = visit.link.parse_param("at")?;
    visit.link = visit.link.without(&["at"]).with("key", own.get("key").unwrap_or_default());
    let is_story = visit.link.get("view") == Some("story");
    let heading = html! {
        div.heading {
            h1 { (user_text(&id)) }
            @if visit.permitted_pages().contains("events") {
                nav.joined aria-label="View" {
                    (tab("This stream", &own, !is_story))
                    (tab("Story of its key", &own.with("view", "story"), is_story))
                }
            }
            @if is_story { (scope_notice(&server)) }
            form.joined.end action="./jump" {
                // Pass the stream id URL-encoded, because browsers normalize line breaks in form fields.
                input type="hidden" name="in" value=(own.query());
                input name="to" value=[failed.as_ref().map(|it| it.target)] required aria-label="Version or time (UTC)"
                    placeholder="Version or time (UTC)" autocomplete="off";
                button { "Jump" }
            }
            @if may_append { a.button href=(own.with_page("append")) { "Append" } }
        }
        @if let Some(failed) = &failed { (error_notice(&failed.error)) }
        dl.facts {
            (labelled_value("Events", count((info.stream_version + 1).saturating_sub(first_version))))
            (labelled_value(if first_version > 0 { "Version 0 (UTC)" } else { "First (UTC)" }, time(info.first_timestamp_ms)))
            (labelled_value("Last (UTC)", time(info.last_timestamp_ms)))
            (labelled_value("Partition", info.partition_id.get()))
            (labelled_value("Partition key", html! { code { (info.partition_key) } }))
        }
        @if first_version > 0 {
            p.notice #trimmed {
                @if first_version == 1 { "Version 0 is trimmed." }
                @else { "Versions 0 to " (count(first_version - 1)) " are trimmed." }
            }
        }
        @if let Some(time_ms) = jump_time_ms { p.muted #since { "This page begins with the first event since " (time(time_ms)) " UTC." } }
    };
    let empty = html! {
        p.empty {
            @if first_version > info.stream_version {
                "All events of this stream are trimmed. The next one gets version " (count(first_version)) "."
            } @else if is_story { "A story needs a pattern such as ~order-* for its streams." }
            @else { "The events of this page are trimmed." }
        }
    };
    table::show(visit, &heading, &empty).await
}

fn render_missing(visit: &PageRequest, id: &str, may_append: bool) -> Html {
    html! {
        h1 { (user_text(id)) }
        p.empty {
            "This stream has no events under " @if visit.link.get("key").is_some() { "this" } @else { "its default" } " partition key."
            @if visit.permitted_pages().contains("streams") {
                " " a href=(Link::to("streams").with("prefix", id)) { "Look for it under other keys" } "."
            }
            @if may_append { " If it is new, " a href=(visit.link.with_page("append")) { "append its first event" } "." }
        }
    }
}

/// Returns the page of the stream `link` that starts at `target`. A number is a version if the stream has that version,
/// or if it is too small for a time.
async fn find_start(
    visit: &PageRequest,
    server: &ServerConnection,
    link: &Link,
    target: &str,
) -> Result<Link> {
    let end: u64 = ListSource::for_stream(server.clone(), link)?.end_cursor().await?.iter().sum();
    let number = target.replace(',', "").parse().ok();
    let start = link.with("order", "oldest");
    match number.filter(|it| !target.contains(',') || count(*it) == target) {
        Some(version) if version < end => Ok(start.with("after", version)),
        Some(version) if version < TIMESTAMPS_LIKE_SECONDS.start => {
            Err(PageError::NotFound(format!(
                "The stream has no version {}. Its last one is {}. Write a time as 2024-10-18 10:30.",
                count(version),
                count(end.saturating_sub(1))
            )))
        }
        _ => {
            let time_ms = visit.parse_time(target)?.to_string();
            let seek =
                [vec!["ESEEK", link.require("stream")?, "TIME", &time_ms], key_arguments(link)];
            let version: u64 = server.call(&seek.concat()).await?.number().map_err(|_| {
                PageError::NotFound(format!(
                    "The stream has no event at or after {}. A time without a zone is UTC.",
                    quoted(target)
                ))
            })?;
            Ok(start.with("after", version).with("at", time_ms))
        }
    }
}

/// Returns the `ESINFO` summary of the stream that `link` names, or `None` if the stream has never had an event.
pub(crate) async fn fetch_info(
    server: &ServerConnection,
    link: &Link,
) -> Result<Option<StreamInfo>> {
    let reply: Value = server
        .call(&[vec!["ESINFO", link.require("stream")?], key_arguments(link)].concat())
        .await?;
    Ok(StreamInfo::read(&reply)?)
}
