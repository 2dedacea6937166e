//! The requests, replies and faults that a server recorded.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::load::Bundle;

/// A request, from `ops.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct Op {
    /// When it was taken, in microseconds since 1970.
    pub t_us: u64,
    /// Until its answer.
    #[serde(default)]
    pub took_us: u64,
    /// Its connection.
    pub conn: u64,
    /// Its name; none if it could not be understood.
    pub cmd: Option<String>,
    /// The partition it was about.
    pub partition: Option<u16>,
    /// `ok`, an error code, or `unanswered`.
    pub outcome: String,
    /// The partition key given.
    pub key: Option<String>,
    /// The stream asked about.
    pub stream: Option<String>,
    /// First position, last position and most events of a scan.
    pub range: Option<[u64; 3]>,
    /// What it appends.
    #[serde(default)]
    pub events: Vec<OpEvent>,
    /// Sequence that the first event got.
    pub sequence: Option<u64>,
    /// Versions that the events got.
    #[serde(default)]
    pub versions: Vec<u64>,
    /// Ids that they have.
    #[serde(default)]
    pub ids: Vec<String>,
}

/// An event of an append.
#[derive(Debug, Clone, Deserialize)]
pub struct OpEvent {
    /// Its stream.
    pub stream: String,
    /// What the stream was to be at.
    pub expected: OpExpected,
    /// Bytes of its payload.
    pub payload_len: usize,
}

/// An expected version as it was written down.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OpExpected {
    /// Exactly this one.
    Version(u64),
    /// `any`, `exists` or `empty`.
    Word(String),
}

/// Something that happened to the server, from `events.jsonl`.
#[derive(Debug, Clone, Deserialize)]
pub struct Note {
    /// When, in microseconds since 1970.
    pub t_us: u64,
    /// What: `start`, `stop`, `bucket`, `stall`, `clock_step`, …
    pub event: String,
    /// The system's number of a disk error.
    pub errno: Option<i32>,
    /// How long all tasks waited.
    pub late_ms: Option<u64>,
    /// How far the wall clock was set.
    pub by_ms: Option<i64>,
}

/// What a bundle tells of the past.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// Requests, by the time they were taken.
    pub ops: Vec<Op>,
    /// What happened, oldest first.
    pub notes: Vec<Note>,
}

impl Record {
    /// What a bundle has of it.
    pub fn of(bundle: &Bundle) -> Self {
        let text = |member| bundle.text(member).unwrap_or_default();
        Self::read(&text("ops.jsonl"), &text("events.jsonl"))
    }

    /// Reads both rings. A line that cannot be read, as the first one with its format, is left out.
    pub fn read(ops: &str, notes: &str) -> Self {
        let mut ops: Vec<Op> = lines(ops);
        ops.sort_by_key(|op| op.t_us);
        Self { ops, notes: lines(notes) }
    }
}

fn lines<T: DeserializeOwned>(text: &str) -> Vec<T> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}
