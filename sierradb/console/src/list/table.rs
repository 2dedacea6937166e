//! Renders a list of events with its controls.

use maud::{Html, html};

use super::scan::Row;
use super::source::ListSource;
use super::window::{Window, format_cursor, is_oldest_first};
use crate::error::Result;
use crate::link::Link;
use crate::page_request::{Content, PageRequest};
use crate::view::components::{button, tab, table, tags};
use crate::view::format::{count, payload_preview, plural, size, stream_id, time, user_text};

/// The maximum number of tags shown in a row. The event page shows all of them.
const SHOWN_TAGS: usize = 3;

/// Reads the events that the request's URL selects, and renders them below `heading`. Renders `empty` if there are no
/// events.
pub(crate) async fn show(visit: &mut PageRequest, heading: &Html, empty: &Html) -> Result<Content> {
    let source = ListSource::from_request(visit).await?;
    let window = Window::read(&source, visit).await?;
    let (link, is_ascending) =
        (visit.link.without(&["before", "after"]), is_oldest_first(&visit.link));
    let bookmarks = &visit.console.bookmarks;
    let has_older = window.older.iter().any(|position| *position > 0);
    let mut ordered: Vec<_> = window.rows.iter().collect();
    if is_ascending {
        ordered.reverse();
    }
    let newest = if is_ascending { link.with("before", "end") } else { link.clone() };
    // Do not count trimmed events for a stream, because the stream page has its own notice about trimmed versions.
    let trimmed = if source.is_stream() { 0 } else { window.trimmed_count(&source) };
    let content = html! {
        (heading)
        div.toolbar #pager {
            nav.joined aria-label="Pages" {
                (button("Oldest", has_older.then(|| link.with("after", "start"))))
                (button("Older", has_older.then(|| link.with("before", format_cursor(&window.older, bookmarks)))))
                (button("Newer", window.has_newer.then(|| link.with("after", format_cursor(&window.newer, bookmarks)))))
                (button("Newest", (!window.is_live || window.has_newer).then_some(newest)))
            }
            nav.joined aria-label="Order" {
                (tab("Newest first", &link.with("order", "newest"), !is_ascending))
                (tab("Oldest first", &link.with("order", "oldest"), is_ascending))
            }
            @if source.is_stream() {
                (button("Download the whole stream", Some(link.only(&["stream", "key"]).with_page("stream.jsonl"))))
            } @else {
                (button("Download this page", (!ordered.is_empty()).then(|| link.with_page("events.jsonl").with("rows", window.format_positions()))))
            }
            @if trimmed > 0 {
                span.muted #trimmed { "This page leaves out " (plural(trimmed, "trimmed event")) "." }
            }
            @if window.skipped > 0 {
                span.muted #skipped {
                    "The live view skipped " @if !source.is_unfiltered() { "up to " } (plural(window.skipped, "event")) " to keep up."
                }
            }
        }
        @if !ordered.is_empty() {
            (render_rows("Events", &ordered, &source))
        } @else if has_older || window.has_newer {
            p.empty { "There are no further events in this direction." }
        } @else if trimmed > 0 { p.empty { "All events are trimmed." } }
        @else {
            (empty)
        }
    };
    Ok(if window.is_live {
        Content::Live(content, window.resume_link(&visit.link, bookmarks))
    } else {
        Content::Fixed(content)
    })
}

pub(crate) fn render_rows(label: &str, rows: &[&Row], source: &ListSource) -> Html {
    let has_streams = !source.is_stream();
    table(
        label,
        "events",
        &html! {
            thead { tr {
                th.time { "Time (UTC)" }
                @if has_streams { th.stream { "Stream" } }
                th.number.version { "Version" } th.event { "Event" } th { "Payload" } th.number.size { "Size" }
            } }
            tbody { @for row in rows {
                @let stream = Link::to_stream("stream", &row.stream, row.key);
                tr id={ "row-" (row.place.track) "-" (row.place.position) } {
                    td.time { (time(row.time_ms)) }
                    @if has_streams { td.stream.name { a href=(stream) title=(row.stream) { (stream_id(&row.stream)) } } }
                    td.number.version { (count(row.version)) }
                    td.event.name { a href=(stream.with_page("event").with("version", row.version)) title=(row.name) { (user_text(&row.name)) } }
                    td.preview {
                        (tags(row.tags.get(..SHOWN_TAGS).unwrap_or(&row.tags)))
                        @if row.tags.len() > SHOWN_TAGS { "+" (row.tags.len() - SHOWN_TAGS) " " }
                        @if row.is_erased { span.badge { "erased" } }
                        @else if let Some((text, _)) = &row.preview { (payload_preview(text)) } @else { "(not loaded)" }
                    }
                    td.number.size { @if let (Some((_, len)), false) = (&row.preview, row.is_erased) { (size(*len as u64)) } }
                }
            } }
        },
    )
}
