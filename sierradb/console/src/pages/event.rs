//! The page that shows one event, with its payload, its metadata and its transaction.

use maud::{Html, html};
use sierradb_protocol::reply::Event;

use super::position;
use crate::error::{PageError, Result, if_permitted};
use crate::limits::PAGE_ROWS;
use crate::link::{Link, invalid_param};
use crate::list::scan::{Direction, ListPosition, scan};
use crate::list::source::ListSource;
use crate::list::table;
use crate::list::window::add_previews;
use crate::page_request::{Content, PageRequest, Progress};
use crate::payload::show::PayloadFormat;
use crate::server::{ServerConnection, lossy_string};
use crate::view::components::{button, cli_command, labelled_value, scope_notice, tab, tags};
use crate::view::format::{count, size, time, user_text};

/// The size limit for events whose page offers a `redis-cli` command to append a copy.
const COMMAND_MAX_BYTES: usize = 2_048;

pub(crate) async fn read(visit: &mut PageRequest) -> Result<Event> {
    let source = ListSource::for_stream(visit.server().await?, &visit.link)?;
    let position = visit.link.parse_param("version")?.ok_or_else(|| invalid_param("version"))?;
    source.read_event(ListPosition { track: 0, position }).await
}

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let event = match read(visit).await {
        Err(PageError::Trimmed) => return trimmed_page(&visit.link),
        event => event?,
    };
    let server = visit.server().await?;
    let link = &visit.link;
    let (id, version, event_name) =
        (lossy_string(&event.stream_id), event.stream_version, lossy_string(&event.event_name));
    let stream = Link::to_stream("stream", &id, event.partition_key);
    let ends = ListSource::for_stream(server.clone(), link)?.end_cursor().await?;
    let has_newer = ends.iter().any(|end| *end > version + 1);
    let position = position::fetch_position(&server, &event).await?;
    let has_lists = visit.permitted_pages().contains("events");
    let transaction = match has_lists {
        true => if_permitted(render_transaction(server.clone(), &event).await)?,
        false => None,
    };
    let key = event.partition_key.to_string();
    let read_command = cli_command(visit, &server, &["EGET", &event.event_id.to_string()]).await?;
    let copy_command = match copy_arguments(&event, &key).filter(|_| !event.is_erased) {
        Some(arguments) => cli_command(visit, &server, &arguments).await?,
        None => None,
    };
    let own_tags: Vec<_> = event.tags.iter().map(|it| lossy_string(it)).collect();
    Ok(Content::Fixed(html! {
        div.heading {
            h1 { (user_text(&event_name)) }
            span.muted { "version " (count(version)) " of " a href=(stream) { (user_text(&id)) } }
            nav.joined.end aria-label="Pages" {
                (button("Older", version.checked_sub(1).map(|it| link.with("version", it))))
                (button("Newer", has_newer.then(|| link.with("version", version + 1))))
            }
        }
        div.columns {
            @if event.is_erased {
                div.card #erased {
                    h2 { "This event is erased" }
                    p.muted { "Its payload, metadata and tags were removed for good. Its name, ids, time and position stay." }
                }
            } @else {
                div {
                (render_data_section("Payload", &event.payload, link))
                (render_data_section("Metadata", &event.metadata, link))
            }
            }
            dl.card.details {
                (labelled_value("Time (UTC)", html! { (time(event.timestamp_ms)) " " span.muted { "(" (event.timestamp_ms) ")" } }))
                @if !own_tags.is_empty() { (labelled_value("Tags", tags(&own_tags))) }
                (labelled_value("Event id", html! { code { (event.event_id) } }))
                (labelled_value("Transaction id", html! { code { (event.transaction_id) } }))
                (labelled_value("Partition key", html! { a href=[has_lists.then(|| stream.with("view", "story"))] { code { (key) } } }))
                (labelled_value("Sequence", format!("{} of partition {}", count(event.partition_sequence), event.partition_id.get())))
                @if let Some(position) = position { (labelled_value("Position", html! { code #position { (position) } })) }
            }
        }
        (transaction.unwrap_or_default())
        @if let Some(command) = read_command { h2 { "Read it with redis-cli" } (command) }
        @if let Some(command) = copy_command { h2 { "Append a copy with redis-cli" } (command) }
    }))
}

fn trimmed_page(link: &Link) -> Result<Content> {
    let stream = link.without(&["version", "payload", "metadata"]);
    let stream = stream.with_page("stream").with("order", "oldest");
    Ok(Content::Fixed(html! {
        div.heading {
            h1 { "Trimmed event" }
            span.muted { "version " (user_text(link.require("version")?)) " of " a href=(stream) { (user_text(link.require("stream")?)) } }
        }
        p.empty { (PageError::Trimmed) " " a href=(stream) { "Show the rest of the stream" } "." }
    }))
}

fn render_data_section(title: &str, bytes: &[u8], link: &Link) -> Html {
    let (parameter, guess) = (title.to_lowercase(), PayloadFormat::guess(bytes));
    let name = link.get(&parameter);
    let chosen = PayloadFormat::ALL.into_iter().find(|it| name == Some(it.name())).unwrap_or(guess);
    html! { section.part id=(parameter) {
        div.heading {
            h2 { (title) }
            @if bytes.is_empty() { span.muted { "empty" } } @else {
                span.muted { (size(bytes.len() as u64)) ", guessed: " (if guess == PayloadFormat::Hex { "binary" } else { guess.name() }) }
                nav.joined.end aria-label={ "Decoding of the " (parameter) } { @for decoding in PayloadFormat::ALL {
                    (tab(decoding.name(), &link.with(&parameter, decoding.name()), decoding == chosen))
                } }
                a.button href=(link.with_page("bytes").with("part", &parameter)) { "Download" }
            }
        }
        @if !bytes.is_empty() {
            @let limit = (bytes.len() > chosen.shown_bytes()).then(|| size(chosen.shown_bytes() as u64));
            @if let Some(content) = chosen.render(bytes) {
                pre.hex[chosen == PayloadFormat::Hex] tabindex="0" { code { (content) } }
                @if let Some(limit) = limit { p.muted { "Only the first " (limit) " are shown. The download has all bytes." } }
            } @else {
                p.muted {
                    "These bytes cannot be decoded as " (chosen.name()) "."
                    @if let Some(limit) = limit { " The console decodes at most " (limit) "." }
                }
            }
        }
    } }
}

/// Renders the nearby events that belong to the same transaction as `event`.
async fn render_transaction(server: ServerConnection, event: &Event) -> Result<Html> {
    let source = ListSource::for_partitions(server.clone(), &Link::default())?;
    let (mut end, reach) = (source.end_cursor().await?, PAGE_ROWS as u64 / 2);
    let (mut start, track) = (end.clone(), usize::from(event.partition_id.get()));
    if let Some((start, end)) = start.get_mut(track).zip(end.get_mut(track)) {
        *start = event.partition_sequence.saturating_sub(reach);
        *end = (event.partition_sequence + reach).min(*end);
    }
    let mut rows =
        scan(&source, &start..&end, Direction::Newer, PAGE_ROWS, &Progress::default()).await?.rows;
    rows.retain(|row| row.transaction == event.transaction_id);
    if rows.len() < 2 {
        return Ok(Html::default());
    }
    add_previews(&source, &mut rows).await?;
    Ok(html! {
        h2 { "Transaction " (scope_notice(&server)) }
        @if rows.len() as u64 >= reach { p.muted { "These are the nearest events of the transaction. It may have more." } }
        (table::render_rows("Transaction", &rows.iter().collect::<Vec<_>>(), &source))
    })
}

/// Builds the `EWRITE` arguments that append a copy of `event`. Returns `None` unless the event is small and consists
/// of text that a shell can pass as an argument.
fn copy_arguments<'a>(event: &'a Event, key: &'a str) -> Option<Vec<&'a str>> {
    (event.payload.len() + event.metadata.len() <= COMMAND_MAX_BYTES).then_some(())?;
    let text = |bytes| str::from_utf8(bytes).ok().filter(|it| !it.contains('\0'));
    let (stream, name) = (text(&event.stream_id)?, text(&event.event_name)?);
    let mut arguments = vec!["EWRITE", "*", "PARTITION_KEY", key, "EVENT", stream, name];
    // Without this, the server would refuse the write if the id also exists under its default key.
    arguments.extend(["EXPECTED_VERSION", "exists"]);
    let parts = [("PAYLOAD", &event.payload), ("METADATA", &event.metadata)];
    for (word, bytes) in
        event.tags.iter().map(|tag| ("TAG", tag)).chain(parts).filter(|(_, it)| !it.is_empty())
    {
        arguments.extend([word, text(bytes)?]);
    }
    Some(arguments)
}
