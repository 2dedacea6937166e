//! The search box. It tries its text as an event id, a stream id, a tag, an event name, a position, and finally a
//! prefix.

use sierradb_protocol::reply::{Event, EventPage};
use sierradb_protocol::{StreamId, Value};
use uuid::Uuid;

use super::position;
use super::stream::fetch_info;
use super::streams::has_streams;
use crate::error::{PageError, Result, if_permitted};
use crate::link::Link;
use crate::list::source::ListSource;
use crate::page_request::{Content, PageRequest, Progress};
use crate::server::{ServerConnection, lossy_string};
use crate::view::format::quoted;

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let (server, typed) = (visit.server().await?, visit.link.require("q")?);
    let text = Some(typed.trim()).filter(|it| !it.is_empty()).unwrap_or(typed);
    if StreamId::new(text).is_err() {
        return Err(no_match_error(&server, text));
    }
    if let Ok(id) = Uuid::try_parse(text)
        && let Some(reply @ Value::Map(_)) =
            server.call_if_permitted(&["EGET", &id.to_string()]).await?
    {
        let event = Event::read(&reply)?;
        let link = Link::to_stream("event", &lossy_string(&event.stream_id), event.partition_key);
        return Ok(Content::Redirect(link.with("version", event.stream_version)));
    }
    for id in [typed, text] {
        let link = Link::to("stream").with("stream", id);
        if StreamId::new(id).is_ok()
            && server.may(&["ESINFO", id]).await?
            && if_permitted(fetch_info(&server, &link).await)?.flatten().is_some()
        {
            return Ok(Content::Redirect(link));
        }
    }
    for kind in ["tag", "name"] {
        let link = Link::to("events").with(kind, text);
        match if_permitted(has_match(&server, &link, &visit.progress).await) {
            Ok(Some(true)) => return Ok(Content::Redirect(link)),
            // The server refuses a name or tag with `*` that no event has.
            Err(PageError::Invalid(_)) if text.contains('*') => {}
            Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    if let Some(content) = position::search(&server, text).await? {
        return Ok(content);
    }
    let mut prefix = text.trim_end_matches('*');
    if let Some(own) =
        server.prefixes.as_ref().filter(|own| !own.iter().any(|it| prefix.starts_with(it)))
    {
        let none = || no_match_error(&server, text);
        prefix = own.iter().find(|it| it.starts_with(prefix)).ok_or_else(none)?;
    }
    let link = Link::to("streams").with("prefix", prefix);
    match if_permitted(has_streams(&server, &link, &visit.progress).await)? {
        Some(true) => Ok(Content::Redirect(link)),
        _ => Err(no_match_error(&server, text)),
    }
}

/// The server does not tell a trimmed event from an unknown one.
fn no_match_error(server: &ServerConnection, text: &str) -> PageError {
    let (is_id, text) = (Uuid::try_parse(text).is_ok(), quoted(text));
    PageError::NotFound(match (is_id, server.prefixes.is_some()) {
        (true, false) => format!(
            "No event has the id {text}: it is trimmed, or was never stored in this database. The search does not find transaction ids and partition keys."
        ),
        (true, true) => format!(
            "Nothing that your user may read has the id {text}. The event is trimmed, belongs to another stream, or was never stored in this database."
        ),
        (false, false) => format!(
            "No tag or event name is {text}, and no stream id begins with it. Case and spaces count, and trimmed events are not searched."
        ),
        (false, true) => format!("Nothing that your user may read matches {text}."),
    })
}

async fn has_match(server: &ServerConnection, filter: &Link, progress: &Progress) -> Result<bool> {
    let source = ListSource::for_partitions(server.clone(), filter)?;
    let (ends, mut cursor) = (source.end_cursor().await?, "0".to_owned());
    loop {
        let page =
            EventPage::read(&source.call(&["EALL", &cursor], &["NOPAYLOAD", "COUNT", "1"]).await?)?;
        if !page.has_more || !page.events.is_empty() {
            return Ok(!page.events.is_empty());
        }
        progress.set_cursor(&page.cursor, &ends);
        cursor = page.cursor.to_string();
    }
}
