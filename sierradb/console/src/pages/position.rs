//! Finds the position of an event in the order of all events, and the event at a position.
//!
//! Neither uses `EALL … ORDERED`, because its first use in a cluster can enable a feature that prevents downgrades.

use maud::html;
use sierradb_protocol::reply::Event;
use sierradb_protocol::{Position, Value};

use crate::error::{PageError, Result};
use crate::link::Link;
use crate::list::scan::ListPosition;
use crate::list::source::ListSource;
use crate::page_request::Content;
use crate::server::{ServerConnection, lossy_string};
use crate::view::format::{count, user_text};

/// Returns the position of `event`, or `None` if the server does not report it.
pub(super) async fn fetch_position(
    server: &ServerConnection,
    event: &Event,
) -> Result<Option<Position>> {
    match server.call_if_permitted(&["EGET", &event.event_id.to_string(), "WITHPOSITION"]).await {
        // `EGET` can need other buckets than that of the event.
        Ok(None | Some(Value::Null)) | Err(PageError::Unavailable(_)) => Ok(None),
        // An id is unique only within a partition, so the reply can be about another event.
        Ok(Some(reply)) => Ok(Event::read(&reply)?.position.filter(|it| {
            it.partition == event.partition_id && it.sequence == event.partition_sequence
        })),
        Err(error) => Err(error),
    }
}

/// Leads to the event at the position `text`. Returns `None` if the text does not resemble a position.
pub(super) async fn search(server: &ServerConnection, text: &str) -> Result<Option<Content>> {
    let Some(position) = Position::from_word(text.to_ascii_lowercase().as_bytes()) else {
        return if is_mistyped(text) { Err(malformed_error()) } else { Ok(None) };
    };
    let event = event_at(server, position).await?;
    let (stream, version) = (lossy_string(&event.stream_id), event.stream_version);
    let link = Link::to_stream("event", &stream, event.partition_key).with("version", version);
    match fetch_position(server, &event).await? {
        Some(actual) if actual == position => Ok(Some(Content::Redirect(link))),
        Some(_) => Err(not_found_error(server)),
        None => Ok(Some(Content::Fixed(html! {
            h1 { "Unconfirmed position" }
            p.notice.warn { span {
                "The partition and sequence of this position lead to "
                a href=(link) { "version " (count(version)) " of " (user_text(&stream)) }
                ". If the position comes from another database, that is the wrong event."
            } }
            p.muted {
                "The server did not report the position of that event. "
                "That needs permission for EGET, and an event id that no other partition has."
            }
        }))),
    }
}

/// Reads the event with the partition and sequence of `position`, whatever its append time.
async fn event_at(server: &ServerConnection, position: Position) -> Result<Event> {
    let source = ListSource::for_partitions(server.clone(), &Link::default())?;
    let track = usize::from(position.partition.get());
    if source.end_cursor().await?.get(track).is_none_or(|end| position.sequence >= *end) {
        return Err(not_found_error(server));
    }
    match source.read_event(ListPosition { track, position: position.sequence }).await {
        // A filtered read also counts trimmed events of other streams, and those after a hidden event.
        Err(PageError::Trimmed) if !source.is_unfiltered() => Err(not_found_error(server)),
        Err(PageError::NotFound(_)) => Err(not_found_error(server)),
        event => event,
    }
}

/// Recognises a position with missing, extra or wrong characters. The leading zeros of its sequence distinguish it from
/// a hash or a UUID, with which stream ids can begin.
fn is_mistyped(text: &str) -> bool {
    text.split_at_checked(16).is_some_and(|(time, rest)| {
        time.bytes().all(|it| it.is_ascii_hexdigit())
            && rest.bytes().all(|it| it.is_ascii_alphanumeric())
            && rest.contains("000000")
    })
}

fn malformed_error() -> PageError {
    PageError::Invalid(
        "This is not a valid position, which has exactly 36 hexadecimal digits. Copy it again, or add * to search for a stream prefix."
            .to_owned(),
    )
}

fn not_found_error(server: &ServerConnection) -> PageError {
    let problem = if server.prefixes.is_some() {
        "No event that your user may list has this position. It may be trimmed, or belong to another stream or database."
    } else {
        "No event has this position. Check that it comes from this database."
    };
    PageError::NotFound(format!("{problem} To search for a stream prefix, add *."))
}
