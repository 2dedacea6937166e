//! The requests, replies and faults that a server recorded.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::load::Bundle;

/// A request, from `ops.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct Op {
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
    /// `ok`, an error code, or `unanswered`.
    pub outcome: String,
    /// The partition key, if the client supplied one.
    pub key: Option<String>,
    /// The target stream of a read.
    pub stream: Option<String>,
    /// Start position, end position and maximum event count of a scan.
    pub range: Option<[u64; 3]>,
    /// The events to append.
    #[serde(default)]
    pub events: Vec<OpEvent>,
    /// Sequence assigned to the first event.
    pub sequence: Option<u64>,
    /// Stream versions assigned to the events.
    #[serde(default)]
    pub versions: Vec<u64>,
    /// Ids of the events.
    #[serde(default)]
    pub ids: Vec<String>,
}

/// An event of an append.
#[derive(Debug, Clone, Deserialize)]
pub struct OpEvent {
    /// The stream id.
    pub stream: String,
    /// The expected stream version.
    pub expected: OpExpected,
    /// Payload size in bytes.
    pub payload_len: usize,
}

/// An expected version in its recorded form.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OpExpected {
    /// An exact version.
    Version(u64),
    /// `any`, `exists` or `empty`.
    Word(String),
}

/// A lifecycle event or fault of the server, from `events.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct Note {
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
pub struct Record {
    /// Requests in arrival order.
    pub ops: Vec<Op>,
    /// Server events, oldest first.
    pub notes: Vec<Note>,
}

impl Record {
    /// Extracts the history from a bundle.
    pub fn of(bundle: &Bundle) -> Self {
        let text = |member| bundle.text(member).unwrap_or_default();
        Self::read(&text("ops.jsonl"), &text("events.jsonl"))
    }

    /// Parses the contents of `ops.jsonl` and `events.jsonl`. Skips lines that do not parse, such as the format header.
    pub fn read(ops: &str, notes: &str) -> Self {
        let mut ops: Vec<Op> = lines(ops);
        ops.sort_by_key(|op| op.t_us);
        Self { ops, notes: lines(notes) }
    }
}

fn lines<T: DeserializeOwned>(text: &str) -> Vec<T> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}
