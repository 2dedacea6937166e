//! The form that appends an event. The form includes an event id, so submitting it twice stores only one event.

use maud::{Html, html};
use sierradb_protocol::ExpectedVersion;
use sierradb_protocol::limits::{EVENT_NAME_MAX_BYTES, STREAM_ID_MAX_BYTES};
use sierradb_protocol::reply::Appended;
use uuid::Uuid;

use crate::error::{PageError, Result};
use crate::limits::EVENT_MAX_BYTES;
use crate::link::Link;
use crate::list::source::key_arguments;
use crate::page_request::{Content, PageRequest};
use crate::view::components::input;
use crate::view::format::{is_hidden, quoted, user_text};
use crate::view::layout::error_notice;

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    if let Some(mut values) = visit.form.clone() {
        let error = match append(visit, &values).await {
            Ok(event) => return Ok(Content::Redirect(event)),
            Err(error) => error,
        };
        if matches!(error, PageError::UsedEventId) || values.get("id").is_none() {
            values = values.with("id", Uuid::new_v4());
        }
        return Ok(Content::Fixed(render_form(&visit.link, &values, Some(&error))));
    }
    let (server, mut last) = (visit.server().await?, None);
    if let Some(stream) = visit.link.get("stream") {
        server.check_permission(&["EAPPEND", stream, "Event"]).await?;
        let request = [vec!["ESVER", stream], key_arguments(&visit.link)].concat();
        last = server.call_if_permitted(&request).await?.and_then(|it| it.number::<u64>().ok());
    } else {
        // This request is incomplete, so the server checks only its command.
        server.check_permission(&["EAPPEND", "stream", "Event", "PAYLOAD"]).await?;
    }
    let expected = last.map_or_else(|| "empty".to_owned(), |version| version.to_string());
    let values = visit.link.only(&["key"]).with("expected", expected).with("id", Uuid::new_v4());
    Ok(Content::Fixed(render_form(&visit.link, &values, None)))
}

async fn append(visit: &mut PageRequest, values: &Link) -> Result<Link> {
    let server = visit.server().await?;
    let text = |field| values.get(field).unwrap_or_default();
    let (stream, name) = (visit.link.get("stream").unwrap_or(text("stream")), text("name"));
    let [expected, key, id] = ["expected", "key", "id"].map(|it| text(it).trim());
    check_length("stream id", stream, STREAM_ID_MAX_BYTES)?;
    check_length("event name", name, EVENT_NAME_MAX_BYTES)?;
    check_visible("event name", name)?;
    match ExpectedVersion::from_word(expected.as_bytes()) {
        // The stream exists, so its id is no mistake.
        Some(ExpectedVersion::Exact(_) | ExpectedVersion::Exists) => {}
        Some(_) => check_visible("stream id", stream)?,
        None => {
            return Err(invalid(
                "Enter the expected version: that of the stream's last event, or “empty” for a new stream, or “exists” or “any”.",
            ));
        }
    }
    if !key.is_empty() && Uuid::try_parse(key).is_err() {
        return Err(invalid(
            "The partition key must be a UUID. Leave it empty for the default key.",
        ));
    }
    if Uuid::try_parse(id).is_err() {
        return Err(invalid(match id {
            "" => {
                "The event id was empty. The form has a new one, with which you can send it again."
            }
            _ => "The event id must be a UUID. Clear it to get a new one.",
        }));
    }
    // Restore LF line breaks, because a browser sends each line break in a form as CRLF.
    let [payload, metadata] = ["payload", "metadata"].map(|it| text(it).replace("\r\n", "\n"));
    if payload.len() + metadata.len() > EVENT_MAX_BYTES {
        return Err(PageError::TooLarge);
    }
    let mut request = vec!["EAPPEND", stream, name, "PAYLOAD", &payload, "METADATA", &metadata];
    request.extend(["EVENT_ID", id, "EXPECTED_VERSION", expected]);
    if !key.is_empty() {
        request.extend(["PARTITION_KEY", key]);
    }
    let appended = Appended::read(&server.call(&request).await?)?;
    Ok(Link::to_stream("event", stream, appended.partition_key)
        .with("version", appended.stream_version))
}

fn check_length(label: &str, text: &str, max_bytes: usize) -> Result<()> {
    match text.len() {
        0 => Err(invalid(format!("Enter the {label}."))),
        len if len > max_bytes => {
            Err(invalid(format!("The {label} has {len} bytes. Shorten it to {max_bytes}.")))
        }
        _ => Ok(()),
    }
}

/// Refuses a name that looks like another one, as pasted text often does.
fn check_visible(label: &str, text: &str) -> Result<()> {
    let problem = if text != text.trim() {
        "begins or ends with a space"
    } else if text.contains(is_hidden) {
        "has an invisible character"
    } else {
        return Ok(());
    };
    Err(invalid(format!(
        "The {label} {} {problem}, so it differs from one that looks the same. Remove that character.",
        quoted(text)
    )))
}

fn invalid(text: impl Into<String>) -> PageError {
    PageError::Invalid(text.into())
}

fn render_form(link: &Link, values: &Link, error: Option<&PageError>) -> Html {
    html! { form.card.append method="post" action=(link) {
        h1 { "Append an event" @if let Some(id) = link.get("stream") { " to " a href=(link.with_page("stream")) { (user_text(id)) } } }
        @if let Some(error) = error {
            (error_notice(error))
            @if error.is_temporary() { p { "The event may have been stored. Send the form again unchanged, which cannot store it twice." } }
            @if matches!(error, PageError::Login) { p { a href="./login" target="_blank" { "Log in in another tab" } ", and send the form again." } }
        }
        @if link.get("stream").is_none() { (input("Stream id", "stream", values, "")) }
        (input("Event name", "name", values, ""))
        (input("Expected version", "expected", values, "a number, empty, exists or any"))
        // Start each text area with an extra line break, because browsers drop the first one.
        label { "Payload" textarea name="payload" rows="8" spellcheck="false" { "\n" (values.get("payload").unwrap_or_default()) } }
        label { "Metadata" textarea name="metadata" rows="2" spellcheck="false" { "\n" (values.get("metadata").unwrap_or_default()) } }
        (input("Partition key", "key", values, "only if the application appends to this stream with a key"))
        (input("Event id", "id", values, ""))
        div.toolbar { button.primary { "Append" } span.muted { "A stored event cannot be edited, only erased or trimmed." } }
    } }
}
