//! The events of one stream, or its *story*: the events of all streams with its partition key.

use maud::html;
use sierradb_client::{StreamInfo, Value};
use sierradb_protocol::reply::read_first_version;

use crate::error::{PageError, Result};
use crate::link::Link;
use crate::list::source::{ListSource, key_arguments};
use crate::list::table;
use crate::page_request::{Content, PageRequest};
use crate::server::ServerConnection;
use crate::view::components::{labelled_value, scope_notice, tab};
use crate::view::format::{count, time, user_text};

/// A number entered in the "Version or time" field is a Unix time in milliseconds if it is at least this value, and a
/// stream version otherwise.
const MIN_TIME_MS: u64 = 100_000_000_000;

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let id = visit.link.require("stream")?.to_owned();
    let Some((info, first_version)) = fetch_info(&server, &visit.link).await? else {
        return Ok(visit.live_content(html! {
            h1 { (user_text(&id)) }
            p.empty {
                "This stream has no events under " @if visit.link.get("key").is_some() { "this" } @else { "its default" } " partition key. "
                a href=(Link::to("streams").with("prefix", &id)) { "Look for it under other keys" } " before you "
                a href=(visit.link.with_page("append")) { "append its first event" } "."
            }
        }));
    };
    let own = Link::to_stream("stream", &id, info.partition_key);
    visit.link = visit.link.with("key", own.get("key").unwrap_or_default());
    let is_story = visit.link.get("view") == Some("story");
    let heading = html! {
        div.heading {
            h1 { (user_text(&id)) }
            nav.joined aria-label="View" {
                (tab("This stream", &own, !is_story))
                (tab("Story of its key", &own.with("view", "story"), is_story))
            }
            @if is_story { (scope_notice(&server)) }
            form.joined.end action="./jump" {
                // Pass the stream id URL-encoded, because browsers normalize line breaks in form fields.
                input type="hidden" name="in" value=(own.query());
                input name="to" required aria-label="Version or time" placeholder="Version or time" autocomplete="off";
                button { "Jump" }
            }
            a.button href=(own.with_page("append")) { "Append" }
        }
        dl.facts {
            (labelled_value("Events", count((info.stream_version + 1).saturating_sub(first_version))))
            (labelled_value("First", time(info.first_timestamp_ms)))
            (labelled_value("Last", time(info.last_timestamp_ms)))
            (labelled_value("Partition", info.partition_id.get()))
            (labelled_value("Partition key", html! { code { (info.partition_key) } }))
        }
        @if first_version > 0 {
            p.notice #trimmed {
                @if first_version == 1 { "Version 0 is trimmed." }
                @else { "Versions 0 to " (count(first_version - 1)) " are trimmed." }
            }
        }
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

/// Redirects to the stream page that starts at a version or a time.
pub(super) async fn redirect_to_start(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let (link, target) =
        (Link::parse("stream", visit.link.require("in")?.as_bytes()), visit.link.require("to")?);
    let end: u64 = ListSource::for_stream(server.clone(), &link)?.end_cursor().await?.iter().sum();
    let version = match target.trim().replace(',', "").parse() {
        Ok(version @ ..MIN_TIME_MS) => version,
        _ => {
            let seek =
                ["ESEEK", link.require("stream")?, "TIME", &visit.parse_time(target)?.to_string()];
            server.call(&[&seek[..], &key_arguments(&link)].concat()).await?.number().unwrap_or(end)
        }
    };
    if version >= end {
        return Err(PageError::NotFound(format!("The stream has no event at or after {target}.")));
    }
    Ok(Content::Redirect(link.with("order", "oldest").with("after", version)))
}

/// Returns the `ESINFO` summary of the stream that `link` names, and the stream's first untrimmed version. Returns
/// `None` if the stream has never had an event.
pub(super) async fn fetch_info(
    server: &ServerConnection,
    link: &Link,
) -> Result<Option<(StreamInfo, u64)>> {
    let reply: Value = server
        .call(&[vec!["ESINFO", link.require("stream")?], key_arguments(link)].concat())
        .await?;
    Ok(StreamInfo::read(&reply)?.zip(Some(read_first_version(&reply)?)))
}
