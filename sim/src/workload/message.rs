//! Parses the JSON messages that carry events on pub/sub channels.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;
use uuid::Uuid;

use crate::history::SeenEvent;
use crate::violation::{CheckResult, Violation};

pub(crate) enum Message {
    Event(Box<SeenEvent>),
    /// The error that ended the subscription.
    Error(String),
}

const NANOS_PER_MILLI: u64 = 1_000_000;

/// Parses a pub/sub message.
///
/// # Errors
/// Fails if the message is neither an event nor an error.
pub(crate) fn parse(text: &[u8]) -> CheckResult<Message> {
    let shown = || String::from_utf8_lossy(text).chars().take(300).collect::<String>();
    let broken = || Violation::new("wire", "message", shown());
    let fields: Value = serde_json::from_slice(text).map_err(|_| broken())?;
    if let Some(why) = fields.get("error").and_then(Value::as_str) {
        return Ok(Message::Error(why.to_owned()));
    }
    parse_event(&fields).map(|seen| Message::Event(Box::new(seen))).ok_or_else(broken)
}

fn parse_event(fields: &Value) -> Option<SeenEvent> {
    let id = |name| Some(fields.get(name)?.as_str()?.parse::<Uuid>().ok()?.as_u128());
    let number = |name| fields.get(name)?.as_u64();
    let text = |name| Some(Bytes::from(fields.get(name)?.as_str()?.to_owned()));
    let bytes = |name, in_base64: &str| {
        let encoded = || STANDARD.decode(fields.get(in_base64)?.as_str()?).ok().map(Bytes::from);
        text(name).or_else(encoded)
    };
    let tag = |it: &Value| Some(Bytes::from(it.as_str()?.to_owned()));
    Some(SeenEvent {
        id: id("event_id")?,
        partition: u16::try_from(number("partition_id")?).ok()?,
        sequence: number("partition_sequence")?,
        version: number("stream_version")?,
        partition_key: id("partition_key")?,
        transaction_id: id("transaction_id"),
        timestamp_ns: number("timestamp")? * NANOS_PER_MILLI,
        stream: text("stream_id")?,
        name: text("event_name")?,
        is_erased: fields.get("erased") == Some(&Value::Bool(true)),
        metadata: bytes("metadata", "metadata_base64")?,
        payload: bytes("payload", "payload_base64")?,
        tags: match fields.get("tags") {
            Some(tags) => tags.as_array()?.iter().map(tag).collect::<Option<_>>()?,
            None => Vec::new(),
        },
    })
}
