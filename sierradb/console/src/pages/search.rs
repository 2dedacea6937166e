//! The search box. It tries its text as an event id, a stream id, a tag, an event name, a position, and finally a
//! prefix.

use sierradb_client::{FoundPage, TaggedEvent, Value};
use uuid::Uuid;

use super::position;
use super::stream::fetch_info;
use crate::error::{PageError, Result, if_permitted};
use crate::link::Link;
use crate::list::source::ListSource;
use crate::page_request::{Content, PageRequest, Progress};
use crate::server::{ServerConnection, lossy_string};

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let (server, typed) = (visit.server().await?, visit.link.require("q")?);
    let text = Some(typed.trim()).filter(|it| !it.is_empty()).unwrap_or(typed);
    if let Ok(id) = Uuid::try_parse(text)
        && let Some(reply @ Value::Map(_)) =
            if_permitted(server.call(&["EGET", &id.to_string()]).await)?
    {
        let event = TaggedEvent::read(&reply)?;
        let link = Link::to_stream("event", &lossy_string(&event.stream_id), event.partition_key);
        return Ok(Content::Redirect(link.with("version", event.stream_version)));
    }
    for id in [typed, text] {
        let link = Link::to("stream").with("stream", id);
        if if_permitted(fetch_info(&server, &link).await)?.flatten().is_some() {
            return Ok(Content::Redirect(link));
        }
    }
    for kind in ["tag", "name"] {
        let link = Link::to("events").with(kind, text);
        if if_permitted(has_match(&server, &link, &visit.progress).await)? == Some(true) {
            return Ok(Content::Redirect(link));
        }
    }
    if let Some(content) = position::search(&server, text).await? {
        return Ok(content);
    }
    let mut prefix = text.trim_end_matches('*');
    if let Some(own) =
        server.prefixes.as_ref().filter(|own| !own.iter().any(|it| prefix.starts_with(it)))
    {
        let none =
            || PageError::NotFound("Nothing that your user may read matches this text.".to_owned());
        prefix = own.iter().find(|it| it.starts_with(prefix)).ok_or_else(none)?;
    }
    Ok(Content::Redirect(Link::to("streams").with("prefix", prefix)))
}

async fn has_match(server: &ServerConnection, filter: &Link, progress: &Progress) -> Result<bool> {
    let source = ListSource::for_partitions(server.clone(), filter)?;
    let (ends, mut cursor) = (source.end_cursor().await?, "0".to_owned());
    loop {
        let page =
            FoundPage::read(&source.call(&["EALL", &cursor], &["NOPAYLOAD", "COUNT", "1"]).await?)?;
        if !page.has_more || !page.events.is_empty() {
            return Ok(!page.events.is_empty());
        }
        progress.set_cursor(&page.cursor, &ends);
        cursor = page.cursor.to_string();
    }
}
