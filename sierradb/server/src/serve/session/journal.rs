//! Records each request and its outcome in the request log for debug bundles, if `debug.op_log_bytes` is set.
//!
//! Each line has enough to replay the request: the arrival time, arguments, outcome and assigned positions. Payloads
//! and metadata are recorded only by length and hash. Commands that touch no events are recorded only by name, so
//! passwords never appear. Tags and conditions are only counted, and write ids are left out.

use std::collections::VecDeque;
use std::sync::Arc;

use sierradb::AppendResult;
use sierradb_io::Mono;
use sierradb_protocol::command::{AnyCommand, AppendEvent, Command, EScan, EWrite, Spec};
use sierradb_protocol::{ExpectedVersion, Range};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::debug::line::Line;
use crate::base::debug::op_log::OpLog;
use crate::serve::handler::Target;
use crate::serve::session::Reply;
use crate::serve::session::order::Touches;

/// Records the requests of one connection. Unanswered requests are queued in order, one per pending reply.
pub(crate) struct Journal {
    log: Arc<OpLog>,
    client: u64,
    asked: VecDeque<(Mono, Line)>,
}

impl Journal {
    pub(crate) fn new(log: Arc<OpLog>, client: u64) -> Self {
        Self { log, client, asked: VecDeque::new() }
    }

    /// Keeps the log line of a new request until the request is answered. `line` comes from [`request`] or [`refused`].
    pub(crate) fn asked(&mut self, line: Line, now: Mono) {
        self.asked.push_back((now, line));
    }

    /// Logs the oldest unanswered request with the outcome of `reply`.
    pub(crate) fn answered(&mut self, reply: &Reply, now: Mono) {
        let Some((started, mut line)) = self.asked.pop_front() else { return };
        line.number("took_us", now.since(started).as_micros());
        put_outcome(&mut line, reply);
        self.log.write(self.client, started, line);
    }
}

impl Drop for Journal {
    /// Logs the remaining requests as unanswered: the connection closed before the client learned their outcome.
    fn drop(&mut self) {
        for (started, mut line) in std::mem::take(&mut self.asked) {
            line.text("outcome", "unanswered");
            self.log.write(self.client, started, line);
        }
    }
}

/// Starts the log line for `command`, with its partition and arguments.
pub(crate) fn request(command: &AnyCommand, target: &Target) -> Line {
    let mut line = refused(Some(command.spec()));
    if let Touches::Write(partition) | Touches::Read(partition) = target.touches() {
        line.number("partition", partition.get());
    }
    if let Target::Transaction(multi, _) = target {
        line.id("key", multi.key);
        put_events(&mut line, &multi.events);
    }
    if let AnyCommand::EScanFields(it) = command {
        put_scan(&mut line, &it.scan);
    }
    if let AnyCommand::EWrite(write) = command {
        put_write(&mut line, write, target);
    }
    let Some(command) = command.as_base() else { return line };
    match command {
        Command::EAppend(append) => {
            line.id("key", append.partition_key);
            put_events(&mut line, std::slice::from_ref(&append.event));
        }
        Command::EMAppend(append) => {
            line.id("key", Some(append.partition_key));
            put_events(&mut line, &append.events);
        }
        Command::EGet(get) => line.id("id", Some(get.event_id)),
        Command::EScan(scan) => put_scan(&mut line, scan),
        Command::EPScan(scan) => put_range(&mut line, scan.range, scan.count()),
        Command::ESVer(version) => {
            line.text("stream", version.stream_id.as_str());
            line.id("key", version.partition_key);
        }
        _ => {}
    }
    line
}

/// Starts the log line for a rejected request. `command` is `None` if the request was not recognized.
pub(crate) fn refused(command: Option<&Spec>) -> Line {
    let mut line = Line::new();
    match command {
        Some(command) => line.text("cmd", command.name),
        None => line.null("cmd"),
    }
    line
}

fn put_scan(line: &mut Line, scan: &EScan) {
    line.text("stream", scan.stream_id.as_str());
    line.id("key", scan.partition_key);
    put_range(line, scan.range, scan.count());
}

/// Writes the first and last requested position, both inclusive, and the maximum event count.
fn put_range(line: &mut Line, range: Range, count: u64) {
    line.numbers("range", [range.first(), range.last(), count]);
}

fn put_write(line: &mut Line, write: &EWrite, target: &Target) {
    if let Target::Append(key, _) = target {
        line.id("key", Some(key.partition_key()));
    }
    line.switch("has_write_id", write.write_id.is_some());
    line.number("conditions", write.conditions.len());
    line.list("events", &write.events, |line, written| {
        put_event(line, &written.event);
        line.number("tags", written.tags.len());
    });
}

fn put_events(line: &mut Line, events: &[AppendEvent]) {
    line.list("events", events, put_event);
}

fn put_event(line: &mut Line, event: &AppendEvent) {
    line.id("id", event.event_id);
    line.text("stream", event.stream_id.as_str());
    line.text("name", event.event_name.as_str());
    match event.expected_version {
        ExpectedVersion::Any => line.text("expected", "any"),
        ExpectedVersion::Exists => line.text("expected", "exists"),
        ExpectedVersion::Empty => line.text("expected", "empty"),
        ExpectedVersion::Exact(version) => line.number("expected", version),
    }
    match event.timestamp_ms {
        Some(timestamp_ms) => line.number("timestamp_ms", timestamp_ms),
        None => line.null("timestamp_ms"),
    }
    line.number("payload_len", event.payload.len());
    line.hash("payload_xxh3", xxh3_64(&event.payload));
    line.number("metadata_len", event.metadata.len());
    line.hash("metadata_xxh3", xxh3_64(&event.metadata));
}

fn put_positions(line: &mut Line, result: &AppendResult) {
    line.number("sequence", result.first_partition_sequence);
    line.numbers("versions", result.stream_versions());
    line.ids("ids", result.events.iter().map(|event| event.event_id));
    line.switch("repeated", result.duplicate);
}

/// Adds to the log line the request's outcome, and any sequences and versions that `reply` contains.
fn put_outcome(line: &mut Line, reply: &Reply) {
    if let Reply::Failed(code, _) | Reply::Rejected(code, _) = reply {
        return line.text("outcome", code.as_str());
    }
    if let Reply::Queued = reply {
        return line.text("outcome", "queued");
    }
    line.text("outcome", "ok");
    match reply {
        Reply::Appended(result)
        | Reply::AppendedMany(result, _)
        | Reply::Written(result, _)
        | Reply::Executed(Some(result), _) => put_positions(line, result),
        Reply::AppendedLong(appended) => put_positions(line, &appended.0),
        Reply::Event(found) => line.list("found", found.as_slice(), |line, event| {
            line.number("partition", event.partition_id.get());
            line.number("sequence", event.partition_sequence);
            line.number("version", event.stream_version);
        }),
        Reply::Position(Some(position)) => line.number("position", *position),
        Reply::Position(None) => line.null("position"),
        Reply::Encoded(bytes) => line.number("reply_len", bytes.len()),
        Reply::Long(long) => line.number("reply_len", long.bytes.len()),
        _ => {}
    }
}
