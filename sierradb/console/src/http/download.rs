//! Downloads of a stream, of the rows of a list, and of the stored bytes of an event. They are always attachments.
//!
//! A browser must notice a download that breaks off. That takes a `Content-Length`, because a proxy that speaks HTTP/1.0 to
//! the console, as nginx does by default, takes a closed connection for the end of the body. The `ETag` is a precaution:
//! a browser that cannot resume a download may take a short body for a wrong length, and save it as complete.

mod lines;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::StatusCode;
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

use self::lines::Lines;
pub use self::lines::{DumpContent, DumpLine};
use super::response::{Response, buffered, streamed, with_header};
use crate::error::{PageError, Result};
use crate::page_request::PageRequest;
use crate::pages::event;

/// The number of characters of a stream id that the name of its file keeps.
const FILE_NAME_CHARS: usize = 100;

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

pub(super) async fn send_rows(visit: &mut PageRequest) -> Result<Response> {
    let permit = acquire_permit(visit).await?;
    send_lines(Lines::of_rows(visit).await?, permit, "events.jsonl").await
}

pub(super) async fn send_stream(visit: &mut PageRequest) -> Result<Response> {
    let permit = acquire_permit(visit).await?;
    let id = visit.link.require("stream")?.chars().take(FILE_NAME_CHARS);
    let name: String =
        id.map(|it| if it.is_ascii_alphanumeric() || it == '-' { it } else { '_' }).collect();
    send_lines(Lines::of_stream(visit).await?, permit, &format!("{name}.jsonl")).await
}

pub(super) async fn send_event_bytes(visit: &mut PageRequest) -> Result<Response> {
    let permit = acquire_permit(visit).await?;
    let event = event::read(visit).await?;
    let (part, bytes) = match visit.link.get("part") {
        Some("metadata") => ("metadata", event.metadata),
        _ => ("payload", event.payload),
    };
    let body = Bytes::from_owner(DownloadBody { bytes, _permit: permit });
    let response = buffered(StatusCode::OK, "application/octet-stream", body);
    Ok(as_attachment(response, &format!("{}-{part}.bin", event.event_id)))
}

/// To keep little in memory, this reads the events twice: once to compute `Content-Length`, and once to send them.
async fn send_lines(lines: Lines, permit: OwnedSemaphorePermit, name: &str) -> Result<Response> {
    let (mut measured, mut total) = (lines.clone(), 0);
    while !measured.is_done() {
        total += measured.read().await?.len();
    }
    let body = stream::try_unfold((lines, total, permit), |(mut lines, left, permit)| async move {
        if lines.is_done() {
            return Ok(None);
        }
        let text = lines.read().await?;
        // The announced length must be reached with the last line, and not before it.
        let left = left.checked_sub(text.len()).filter(|it| (*it == 0) == lines.is_done());
        let left = left.ok_or(PageError::Busy("An event was erased during the download."))?;
        Ok(Some((text, (lines, left, permit))))
    });
    let response = streamed("application/jsonl", body.boxed());
    Ok(as_attachment(with_header(response, "content-length", &total.to_string()), name))
}

/// Connects to the server first, so that a visitor whose login fails does not use up a permit.
async fn acquire_permit(visit: &mut PageRequest) -> Result<OwnedSemaphorePermit> {
    visit.server().await?;
    let permit = visit.console.downloads.clone().try_acquire_owned();
    permit.map_err(|_| PageError::Busy("Too many downloads are in flight. Try again."))
}

fn as_attachment(response: Response, name: &str) -> Response {
    let response = with_header(response, "etag", &format!("\"{}\"", Uuid::new_v4()));
    with_header(response, "content-disposition", &format!("attachment; filename=\"{name}\""))
}
