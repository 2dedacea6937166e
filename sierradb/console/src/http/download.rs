//! Downloads of the rows of a list, and of the stored bytes of an event. They are always attachments.
//!
//! A browser must notice a download that breaks off. That takes a `Content-Length`, because a proxy that speaks HTTP/1.0 to
//! the console, as nginx does by default, takes a closed connection for the end of the body. The `ETag` is a precaution:
//! a browser that cannot resume a download may take a short body for a wrong length, and save it as complete.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::StatusCode;
use sierradb_client::TaggedEvent;
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

use super::response::{Response, buffered, streamed, with_header};
use crate::error::{PageError, Result};
use crate::list::scan::ListPosition;
use crate::list::source::ListSource;
use crate::list::window::parse_positions;
use crate::page_request::PageRequest;
use crate::pages::event;

/// A response body that holds a download permit until it has been sent.
struct DownloadBody {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for DownloadBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Sends the selected events as JSON Lines, oldest first. To keep only one event in memory, reads each event twice:
/// once to compute `Content-Length`, and once to send it.
///
/// A page can begin or end inside a transaction. The download adds the rest, so that an import does not store half of it.
pub(super) async fn send_rows(visit: &mut PageRequest) -> Result<Response> {
    let source = ListSource::from_request(visit).await?;
    let ends = source.end_cursor().await?;
    let places = parse_positions(visit.link.require("rows")?, &ends)?;
    let (permit, dump_line) = (acquire_permit(visit)?, visit.console.options.dump_line);
    let mut measured = Vec::new();
    let mut included: BTreeSet<_> = places.iter().copied().collect();
    for place in places {
        let event = find_event(&source, place).await?.ok_or_else(|| {
            PageError::NotFound(
                "An event of this list was trimmed or erased. Load the list again.".to_owned(),
            )
        })?;
        let mut found = vec![(place, dump_line(&event).len() + 1)];
        for step in [1, -1] {
            let mut next = place;
            while let Some(position) = next.position.checked_add_signed(step) {
                next.position = position;
                if included.contains(&next) || ends.get(next.track) == Some(&position) {
                    break;
                }
                match find_event(&source, next).await? {
                    Some(other) if other.transaction_id == event.transaction_id => {
                        included.insert(next);
                        found.push((next, dump_line(&other).len() + 1));
                    }
                    _ => break,
                }
            }
        }
        found.sort_unstable();
        measured.extend(found.into_iter().rev());
    }
    let total: usize = measured.iter().map(|(_, len)| len).sum();
    let state = (source, measured, permit);
    let lines = stream::unfold(state, move |(source, mut measured, permit)| async move {
        let (place, len) = measured.pop()?;
        let line = match source.read_event(place).await.map(|event| dump_line(&event) + "\n") {
            Ok(line) if line.len() != len => {
                Err(PageError::Busy("An event was erased during the download. Try again."))
            }
            line => line,
        };
        Some((line, (source, measured, permit)))
    });
    let response = streamed("application/jsonl", lines.boxed());
    Ok(as_attachment(with_header(response, "content-length", &total.to_string()), "events.jsonl"))
}

pub(super) async fn send_event_bytes(visit: &mut PageRequest) -> Result<Response> {
    // Connect to the server first, so that a visitor whose login fails does not use up a download permit.
    visit.server().await?;
    let permit = acquire_permit(visit)?;
    let event = event::read(visit).await?.event;
    let (part, bytes) = match visit.link.get("part") {
        Some("metadata") => ("metadata", event.metadata),
        _ => ("payload", event.payload),
    };
    let body = Bytes::from_owner(DownloadBody { bytes, _permit: permit });
    let response = buffered(StatusCode::OK, "application/octet-stream", body);
    Ok(as_attachment(response, &format!("{}-{part}.bin", event.event_id)))
}

async fn find_event(source: &ListSource, place: ListPosition) -> Result<Option<TaggedEvent>> {
    match source.read_event(place).await {
        Err(PageError::Trimmed | PageError::NotFound(_)) => Ok(None),
        event => event.map(Some),
    }
}

fn acquire_permit(visit: &PageRequest) -> Result<OwnedSemaphorePermit> {
    let permit = visit.console.downloads.clone().try_acquire_owned();
    permit.map_err(|_| PageError::Busy("Too many downloads are in flight. Try again."))
}

fn as_attachment(response: Response, name: &str) -> Response {
    let response = with_header(response, "etag", &format!("\"{}\"", Uuid::new_v4()));
    with_header(response, "content-disposition", &format!("attachment; filename=\"{name}\""))
}
