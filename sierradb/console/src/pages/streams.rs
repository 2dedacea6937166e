//! The Streams page, which shows stream categories and lists streams by prefix.

use std::collections::BTreeSet;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use maud::html;
use sierradb_protocol::Tenant;
use sierradb_protocol::prefix::ANY_TENANT;
use sierradb_protocol::reply::StreamPage;
use tokio::time::Instant;

use super::stream::fetch_info;
use crate::error::{Result, if_permitted};
use crate::limits::{CATEGORY_SAMPLE, LISTING_TIMEOUT, PAGE_ROWS, REQUESTS_IN_FLIGHT};
use crate::link::Link;
use crate::list::scan::{Direction, scan};
use crate::list::source::ListSource;
use crate::page_request::{Content, PageRequest, Progress};
use crate::server::{ServerConnection, lossy_string};
use crate::view::components::{append_button, button, empty_database, input, table, wildcard_hint};
use crate::view::format::{count, time, user_text};

/// The prefix of the streams in which the server announces erasures.
const ERASURE_PREFIX: &str = "sierradb.erased.";

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    if let Some(link) = visit.link.with_plain_prefix() {
        return Ok(Content::Redirect(link));
    }
    let server = visit.server().await?;
    let source = ListSource::for_partitions(server.clone(), &Link::default())?;
    let ends = source.end_cursor().await?;
    let own_prefix = server.prefixes.iter().flatten().next().map(String::as_str);
    let prefix = visit.link.get("prefix").or(own_prefix).unwrap_or_default();
    let (link, is_empty) = (visit.link.with("prefix", prefix), ends.iter().all(|end| *end == 0));
    let bookmarks = &visit.console.bookmarks;
    let cursor = bookmarks.expand(link.get("cursor").unwrap_or("0"))?;
    let page = fetch_streams(&server, &link, cursor, PAGE_ROWS, &visit.progress, &ends).await?;
    let links: Vec<_> = page
        .streams
        .iter()
        .map(|it| Link::to_stream("stream", &lossy_string(&it.stream_id), it.partition_key))
        .collect();
    let reads: Vec<_> =
        links.iter().map(|link| fetch_info(&server, link).map(if_permitted).boxed()).collect();
    let infos: Vec<_> = stream::iter(reads).buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
    let categories: BTreeSet<String> = match &server.prefixes {
        Some(own) => own.iter().cloned().collect(),
        None => {
            let start = vec![0; ends.len()];
            let progress = Progress::default();
            let newest =
                scan(&source, &start..&ends, Direction::Older, CATEGORY_SAMPLE, &progress).await?;
            let ids = newest.rows.iter().map(|row| row.stream.as_str());
            ids.chain(links.iter().filter_map(|it| it.get("stream")))
                .filter_map(|it| category(it, prefix))
                .collect()
        }
    };
    let has_trims = infos.iter().flatten().flatten().any(|info| info.first_version > 0);
    let first_steps = if is_empty { Some(empty_database(visit, &server).await?) } else { None };
    let content = html! {
        div.heading {
            h1 { "Streams" }
            div.actions.end {
                (append_button(visit))
                @if visit.permitted_pages().contains("retention") { (button("Retention rules", Some(Link::to("retention")))) }
            }
        }
        form.fields action="./streams" {
            (input("Tenant", "tenant", &link.with_tenant(), "any"))
            (input("Prefix", "prefix", &link.with_tenant(), "any"))
            button { "List" }
            @if !categories.is_empty() { div.categories {
                span.muted { @if server.prefixes.is_some() { "Your prefixes" } @else { "Categories of recent events" } }
                @for category in categories.iter().take(PAGE_ROWS) {
                    a.tag href=(Link::to("streams").with("prefix", category)) { (user_text(category)) }
                }
            } }
        }
        (wildcard_hint("prefix", prefix))
        div.toolbar {
            nav.joined aria-label="Pages" {
                (button("Start", link.get("cursor").map(|_| link.without(&["cursor"]))))
                (button("More", page.has_more.then(|| link.with("cursor", bookmarks.shorten(&page.cursor.to_string())))))
            }
            (button("Show their events", Some(Link::to("events").with("prefix", prefix))))
            @if page.has_more { span.muted { "The list goes through one partition after another, and is not complete yet." } }
        }
        @if let Some(first_steps) = first_steps {
            (first_steps)
        } @else if links.is_empty() {
            p.empty { "No " @if link.get("cursor").is_some() { "further " } "stream id begins with “" (user_text(prefix)) "”." }
        } @else {
            (table("Streams", "", &html! {
                thead { tr { th { "Stream" } th.number { "Events" } @if has_trims { th.number { "Trimmed" } } th { "Last event" } th { "Last time (UTC)" } th.number { "Partition" } } }
                tbody { @for (link, info) in links.iter().zip(infos) { tr {
                    td.name { a href=(link) { (user_text(link.get("stream").unwrap_or_default())) } }
                    @if let Some(info) = info.flatten() { @let trimmed = info.first_version;
                        td.number { (count((info.stream_version + 1).saturating_sub(trimmed))) }
                        @if has_trims { td.number.trimmed { (count(trimmed)) } }
                        td.name { a href=(link.with_page("event").with("version", info.stream_version)) { (user_text(&lossy_string(&info.last_event_name))) } }
                        td { (time(info.last_timestamp_ms)) }
                        td.number { (info.partition_id.get()) }
                    }
                } } }
            }))
        }
    };
    Ok(if is_empty { visit.live_content(content) } else { Content::Fixed(content) })
}

/// Returns true if a stream id begins with the `prefix` of `link`.
pub(super) async fn has_streams(
    server: &ServerConnection,
    link: &Link,
    progress: &Progress,
) -> Result<bool> {
    let ends = ListSource::for_partitions(server.clone(), link)?.end_cursor().await?;
    let page = fetch_streams(server, link, "0".to_owned(), 1, progress, &ends).await?;
    Ok(!page.streams.is_empty())
}

/// Fetches up to `limit` streams. This can take many requests, because the server scans the log to find them.
async fn fetch_streams(
    server: &ServerConnection,
    link: &Link,
    mut cursor: String,
    limit: usize,
    progress: &Progress,
    ends: &[u64],
) -> Result<StreamPage> {
    let mut streams = Vec::new();
    let prefix = link.get("prefix").map(|it| vec!["PREFIX", it]).unwrap_or_default();
    let started = Instant::now();
    progress.set(0, ends.iter().sum());
    loop {
        let wanted = (limit - streams.len()).to_string();
        let request = [&["ESTREAMS", &cursor, "COUNT", &wanted][..], &prefix].concat();
        let mut page = StreamPage::read(&server.call(&request).await?)?;
        streams.append(&mut page.streams);
        let is_enough = !streams.is_empty() && started.elapsed() > LISTING_TIMEOUT;
        if !page.has_more || streams.len() >= limit || is_enough {
            streams.sort_by(|a, b| a.stream_id.cmp(&b.stream_id));
            return Ok(StreamPage { streams, ..page });
        }
        progress.set_cursor(&page.cursor, ends);
        cursor = page.cursor.to_string();
    }
}

/// Returns the category of a stream: its id up to and including the first separator. The server has an index for such
/// prefixes. That of a tenant's stream applies to the tenant of the listed `prefix`, or else to all tenants.
fn category(stream: &str, prefix: &str) -> Option<String> {
    if let Some(own) = Tenant::of(stream.as_bytes()) {
        let name = category(stream.strip_prefix(&own.prefix())?, "").unwrap_or_default();
        return match Tenant::of(prefix.as_bytes()) {
            Some(listed) => (listed == own).then(|| own.prefix() + &name),
            None => Some(format!("{ANY_TENANT}{name}")),
        };
    }
    // The ids of erasure streams end with a UUID. Splitting at its first hyphen would give each stream its own
    // category.
    if stream.starts_with(ERASURE_PREFIX) {
        return Some(ERASURE_PREFIX.to_owned());
    }
    stream.get(..=stream.find(['-', ':', '/', '{'])?).map(str::to_owned)
}
