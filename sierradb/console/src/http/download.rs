//! Downloads of the rows of a list, and of the stored bytes of an event. They are always attachments.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::StatusCode;
use tokio::sync::OwnedSemaphorePermit;

use super::response::{Response, streamed, whole, with_header};
use crate::error::{PageError, Result};
use crate::list::source::Source;
use crate::list::window::parse_places;
use crate::pages::event;
use crate::visit::Visit;

/// Bytes that count as a download until they are sent.
struct Held {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Sends events as JSON Lines, oldest first. It reads one event at a time.
pub(super) async fn rows(visit: &mut Visit) -> Result<Response> {
    let source = Source::of(visit).await?;
    let places = parse_places(visit.link.require("rows")?, &source.ends().await?)?;
    let (permit, dump_line) = (admit(visit)?, visit.console.options.dump_line);
    let lines =
        stream::unfold((source, places, permit), move |(source, mut places, permit)| async move {
            let line = match source.event(places.pop()?).await {
                // The event has left the list since the page was shown.
                Err(PageError::Trimmed | PageError::NotFound(_)) => Ok(String::new()),
                event => event.map(|event| dump_line(&event) + "\n"),
            };
            Some((line, (source, places, permit)))
        });
    Ok(attach(streamed("application/jsonl", lines.boxed()), "events.jsonl"))
}

pub(super) async fn bytes(visit: &mut Visit) -> Result<Response> {
    let permit = admit(visit)?;
    let event = event::read(visit).await?.event;
    let (part, bytes) = match visit.link.get("part") {
        Some("metadata") => ("metadata", event.metadata),
        _ => ("payload", event.payload),
    };
    let body = Bytes::from_owner(Held { bytes, _permit: permit });
    Ok(attach(
        whole(StatusCode::OK, "application/octet-stream", body),
        &format!("{}-{part}.bin", event.event_id),
    ))
}

fn admit(visit: &Visit) -> Result<OwnedSemaphorePermit> {
    let permit = visit.console.downloads.clone().try_acquire_owned();
    permit.map_err(|_| PageError::Busy("Too many downloads are in flight. Try again."))
}

fn attach(response: Response, name: &str) -> Response {
    with_header(response, "content-disposition", &format!("attachment; filename=\"{name}\""))
}
