//! The requests, replies and faults that a server recorded.

use std::fmt;

use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use sierradb_protocol::limits::TIMESTAMP_MAX_MS;
use sierradb_protocol::{Delivery, PartitionId};

use super::load::Bundle;

/// A request, from `ops.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct RecordedRequest {
    /// Arrival time, in microseconds since 1970.
    pub t_us: u64,
    /// Time until the reply, in microseconds.
    #[serde(default)]
    pub took_us: u64,
    /// Id of the connection.
    pub conn: u64,
    /// The command name, or `None` if the request could not be parsed.
    pub cmd: Option<String>,
    /// The target partition.
    pub partition: Option<u16>,
    /// `ok`, an error code, `queued` or `unanswered`.
    pub outcome: String,
    /// The subcommand name.
    pub subcommand: Option<String>,
    /// The arguments after the command and subcommand.
    pub args: Option<Vec<RecordedArg>>,
    /// Why the arguments are missing or incomplete.
    pub omitted: Option<OmitReason>,
    /// Sequence assigned to the first event.
    pub sequence: Option<u64>,
    /// Stream versions assigned to the events.
    #[serde(default)]
    pub versions: Vec<u64>,
    /// Ids of the events.
    #[serde(default)]
    pub ids: Vec<String>,
    /// Whether the events were already stored.
    #[serde(default)]
    pub repeated: bool,
    /// The event that `EGET` found, if any.
    pub found: Option<Vec<EventPosition>>,
    /// A reply that is a version, a sequence or null.
    #[serde(default, deserialize_with = "deserialize_present")]
    pub position: Option<Option<u64>>,
    /// The id of a new subscription.
    pub subscription: Option<String>,
    /// The length of the reply in bytes.
    pub reply_len: Option<usize>,
    /// The RESP version that `reply_len` refers to.
    pub resp: Option<u8>,
    /// The integers at the start of the reply.
    #[serde(default)]
    pub numbers: Vec<u64>,
}

/// A recorded argument.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum RecordedArg {
    /// A keyword or a readable value.
    Text(String),
    /// A redacted value.
    Hashed {
        /// Its length in bytes.
        len: usize,
        /// Its hash, or that of its filler.
        xxh3: Option<String>,
    },
}

/// The reason why a request was recorded without its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OmitReason {
    /// They may include a secret.
    Secret,
    /// The request was refused before it ran.
    Rejected,
    /// They exceed the size limit.
    Long,
    /// Any other reason.
    #[serde(other)]
    Other,
}

/// The position of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct EventPosition {
    /// Its partition.
    pub partition: u16,
    /// Its sequence in the partition.
    pub sequence: u64,
    /// Its version in the stream.
    pub version: u64,
}

impl RecordedRequest {
    /// Returns the names of the command and its subcommand.
    pub fn name(&self) -> String {
        let name = self.cmd.as_deref().unwrap_or("unknown");
        self.subcommand.as_ref().map_or_else(|| name.to_owned(), |it| format!("{name} {it}"))
    }

    pub(super) fn end_us(&self) -> u64 {
        self.t_us.saturating_add(self.took_us)
    }

    pub(super) fn ends_transaction(&self) -> bool {
        matches!(self.cmd.as_deref(), Some("EXEC" | "DISCARD"))
    }

    /// Returns the delivery and the `next` of a reply to `EGROUP READ`.
    pub(super) fn delivery(&self) -> Option<(Delivery, u64)> {
        let [partition, number, next, ..] = *self.numbers else { return None };
        Some((Delivery { partition: PartitionId(partition.try_into().ok()?), number }, next))
    }
}

impl fmt::Display for RecordedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {} us on connection {}", self.name(), self.t_us, self.conn)
    }
}

/// A lifecycle event or fault of the server, from `events.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct ServerEvent {
    /// Timestamp in microseconds since 1970.
    pub t_us: u64,
    /// The kind of event: `start`, `stop`, `bucket`, `stall`, `clock_step`, …
    pub event: String,
    /// The OS error number of a disk error.
    pub errno: Option<i32>,
    /// For a `stall` event, how long all of the server's tasks were stalled, in milliseconds.
    pub late_ms: Option<u64>,
    /// For a `clock_step` event, how far the wall clock jumped, in milliseconds.
    pub by_ms: Option<i64>,
}

/// The history recorded in a bundle.
#[derive(Debug, Clone, Default)]
pub struct Recording {
    /// Requests in arrival order.
    pub ops: Vec<RecordedRequest>,
    /// Server events, oldest first.
    pub notes: Vec<ServerEvent>,
    /// The number of requests that the server could not record.
    pub dropped: u64,
    /// The number of lines of the request log that do not parse.
    pub unreadable: u64,
}

impl Recording {
    /// Extracts the history from a bundle.
    pub fn from_bundle(bundle: &Bundle) -> Self {
        let text = |member| bundle.member_text(member).unwrap_or_default();
        Self::parse(&text("ops.jsonl"), &text("events.jsonl"))
    }

    /// Parses the contents of `ops.jsonl` and `events.jsonl`.
    pub fn parse(ops: &str, notes: &str) -> Self {
        let notes = notes.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let mut record = Self { notes, ..Self::default() };
        for line in ops.lines() {
            let line: Json = serde_json::from_str(line).unwrap_or_default();
            if let Some(count) = line.get("dropped").and_then(Json::as_u64) {
                record.dropped = record.dropped.saturating_add(count);
            } else if line.get("format").is_none() {
                match RecordedRequest::deserialize(line) {
                    Ok(op) if op.end_us() / 1_000 <= TIMESTAMP_MAX_MS => record.ops.push(op),
                    Ok(_) | Err(_) => record.unreadable += 1,
                }
            }
        }
        record.ops.sort_by_key(|op| op.t_us);
        record
    }

    /// Returns the arrival time of the first request.
    pub(super) fn start_us(&self) -> u64 {
        self.ops.first().map_or(0, |op| op.t_us)
    }
}

/// Distinguishes a field that is null from a missing one.
fn deserialize_present<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(field).map(Some)
}
