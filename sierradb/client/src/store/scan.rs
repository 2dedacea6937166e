//! Reads a page of a stream under a store's key.
//!
//! The server uses a key only to choose a partition, in which it can find the stream under another key. A keyed store
//! must see such a stream as empty, as it does if the two keys have different partitions.

use sierradb_protocol::reply::{Fields, RowBatch};
use sierradb_protocol::{EventField, FieldList, Value};
use uuid::Uuid;

use super::error::Error;
use super::session::KeyedSession;
use crate::connection::convert::words;

pub(super) fn is_other_key(scope: &KeyedSession, found: Uuid) -> bool {
    scope.key.as_ref().is_some_and(|own| scope.session.key_rule.key_of(own.as_bytes()) != found)
}

/// Returns up to `count` events from the version `first` on.
pub(super) async fn scan(
    scope: &KeyedSession,
    stream: &str,
    first: u64,
    count: u64,
    fields: FieldList,
) -> Result<RowBatch, Error> {
    let is_checked = scope.key.is_some();
    let fields = if is_checked { fields.with(EventField::PartitionKey) } else { fields };
    let names: Vec<_> = fields.as_slice().iter().map(|it| it.name()).collect();
    let mut words = words!["ESCAN", stream, first, "+", scope.key_arguments()];
    words.arg(("COUNT", count, "FIELDS", names.len(), names));
    let mut page = RowBatch::read(&scope.request(words, stream).await?, fields)?;
    let mut found = page.rows.first().and_then(|it| it.partition_key);
    if is_checked && found.is_none() && page.trimmed > 0 {
        found = match stream_key(scope, stream).await {
            Err(Error::Denied { .. }) => None, // loads have never needed `+esinfo`
            found => found?,
        };
    }
    if found.is_some_and(|it| is_other_key(scope, it)) {
        (page.has_more, page.trimmed, page.rows) = (false, 0, Vec::new());
    }
    Ok(page)
}

/// Returns whether a stream that the server has found belongs to another key.
pub(super) async fn is_hidden(scope: &KeyedSession, stream: &str) -> Result<bool, Error> {
    if scope.key.is_none() {
        return Ok(false);
    }
    let page = scan(scope, stream, 0, 1, FieldList::new(EventField::StreamVersion)).await?;
    Ok(page.rows.is_empty() && page.trimmed == 0)
}

/// Returns the key that the stream has in the partition of the store's key, or `None` if it is not there.
pub(super) async fn stream_key(scope: &KeyedSession, stream: &str) -> Result<Option<Uuid>, Error> {
    match scope.request(words!["ESINFO", stream, scope.key_arguments()], stream).await? {
        Value::Null => Ok(None),
        info => Ok(Some(Fields::of(&info)?.get("partition_key")?.uuid()?)),
    }
}
