//! The form that appends an event. The form includes an event id, so submitting it twice stores only one event.

use maud::{Markup, html};
use sierradb_client::Appended;
use uuid::Uuid;

use crate::error::{PageError, Result, if_permitted};
use crate::link::Link;
use crate::list::source::{ListSource, key_arguments};
use crate::page_request::{Content, PageRequest};
use crate::view::components::input;
use crate::view::format::user_text;
use crate::view::layout::error_notice;

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    if let Some(values) = visit.form.clone() {
        return Ok(match append(visit, &values).await {
            Ok(event) => Content::Redirect(event),
            Err(error) => Content::Fixed(render_form(&visit.link, &values, Some(&error))),
        });
    }
    let (server, mut last) = (visit.server().await?, None);
    if visit.link.get("stream").is_some() {
        let ends = if_permitted(ListSource::for_stream(server, &visit.link)?.end_cursor().await)?;
        last = ends.and_then(|ends| ends.first()?.checked_sub(1));
    }
    let expected = last.map_or_else(|| "empty".to_owned(), |version| version.to_string());
    let values = Link::default()
        .with("key", visit.link.get("key").unwrap_or_default())
        .with("expected", expected)
        .with("id", Uuid::new_v4());
    Ok(Content::Fixed(render_form(&visit.link, &values, None)))
}

async fn append(visit: &mut PageRequest, values: &Link) -> Result<Link> {
    let server = visit.server().await?;
    let stream = visit.link.require("stream").or_else(|_| values.require("stream"))?;
    // Restore LF line breaks, because a browser sends each line break in a form as CRLF.
    let [payload, metadata] =
        ["payload", "metadata"].map(|it| values.get(it).unwrap_or_default().replace("\r\n", "\n"));
    let name = values.require("name")?;
    let mut request = vec!["EAPPEND", stream, name, "PAYLOAD", &payload, "METADATA", &metadata];
    request.extend(["EVENT_ID", values.require("id")?.trim()]);
    request.extend(["EXPECTED_VERSION", values.require("expected")?.trim()]);
    request.extend(key_arguments(values));
    let appended = Appended::read(&server.call(&request).await?)?;
    Ok(Link::to_stream("event", stream, appended.partition_key)
        .with("version", appended.stream_version))
}

fn render_form(link: &Link, values: &Link, error: Option<&PageError>) -> Markup {
    html! { form.card.append method="post" action=(link) {
        h1 { "Append an event" @if let Some(id) = link.get("stream") { " to " a href=(link.with_page("stream")) { (user_text(id)) } } }
        @if let Some(error) = error {
            (error_notice(error))
            @if error.is_temporary() { p { "The event may have been stored. Send the form again unchanged, which cannot store it twice." } }
            @if matches!(error, PageError::Login) { p { a href="./login" target="_blank" { "Log in in another tab" } ", and send the form again." } }
        }
        @if link.get("stream").is_none() { (input("Stream", "stream", values, "")) }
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
