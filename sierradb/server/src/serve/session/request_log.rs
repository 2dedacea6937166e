//! Records each request and its outcome in the request log for debug bundles, if `debug.op_log_bytes` is set.
//!
//! Each line has enough to replay the request: the arrival time, the arguments, the outcome, and the ids and positions
//! that the server chose. The command table decides how arguments are recorded, so a new command needs no code here.

use std::collections::VecDeque;
use std::sync::Arc;

use sierradb::AppendResult;
use sierradb_io::Mono;
use sierradb_net::Dialect;
use sierradb_protocol::command::{Command, Spec};
use sierradb_protocol::{KeyRule, parse_number};

use crate::base::debug::arguments::put_arguments;
use crate::base::debug::json_line::JsonLine;
use crate::base::debug::op_log::OpLog;
use crate::base::limits::OP_LOG_REPLY_VALUES;
use crate::serve::handler::Target;
use crate::serve::session::Reply;

/// Records the requests of one connection. Unanswered requests are queued in order, one per pending reply.
pub(crate) struct RequestLogger {
    log: Arc<OpLog>,
    client: u64,
    pending: VecDeque<(Mono, JsonLine)>,
}

impl RequestLogger {
    pub(crate) fn new(log: Arc<OpLog>, client: u64) -> Self {
        Self { log, client, pending: VecDeque::new() }
    }

    /// Keeps the log line of a new request until the request is answered. `line` comes from [`request_line`] or [`rejection_line`].
    pub(crate) fn record_request(&mut self, line: JsonLine, now: Mono) {
        self.pending.push_back((now, line));
    }

    /// Logs the oldest unanswered request with the outcome of `reply`.
    pub(crate) fn record_reply(&mut self, reply: &Reply, dialect: Dialect, now: Mono) {
        let Some((started, mut line)) = self.pending.pop_front() else { return };
        line.number("took_us", now.since(started).as_micros());
        put_outcome(&mut line, reply, dialect);
        self.log.write(self.client, started, line);
    }
}

impl Drop for RequestLogger {
    /// Logs the remaining requests as unanswered: the connection closed before the client learned their outcome.
    fn drop(&mut self) {
        for (started, mut line) in std::mem::take(&mut self.pending) {
            line.text("outcome", "unanswered");
            self.log.write(self.client, started, line);
        }
    }
}

pub(crate) fn request_line(command: &Command, target: &Target, rule: KeyRule) -> JsonLine {
    let mut line = JsonLine::new();
    line.text("cmd", command.spec().name);
    if let Target::Append(_, partition)
    | Target::Transaction(_, Some(partition))
    | Target::Read(partition) = target
    {
        line.number("partition", partition.get());
    }
    put_arguments(&mut line, command, rule);
    line
}

/// Starts the log line for a rejected request. `command` is `None` if the request was not recognized.
pub(crate) fn rejection_line(command: Option<&Spec>) -> JsonLine {
    let mut line = JsonLine::new();
    match command {
        Some(command) => line.text("cmd", command.name),
        None => line.null("cmd"),
    }
    line.text("omitted", "rejected");
    line
}

fn put_positions(line: &mut JsonLine, result: &AppendResult) {
    line.number("sequence", result.first_partition_sequence);
    line.numbers("versions", result.stream_versions());
    line.ids("ids", result.events.iter().map(|event| event.event_id));
    line.boolean("repeated", result.duplicate);
}

/// Adds to the log line the request's outcome, and any sequences and versions that `reply` contains.
fn put_outcome(line: &mut JsonLine, reply: &Reply, dialect: Dialect) {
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
        Reply::Event(found) => line.objects("found", found.as_slice(), |line, event| {
            line.number("partition", event.partition_id.get());
            line.number("sequence", event.partition_sequence);
            line.number("version", event.stream_version);
        }),
        Reply::Position(Some(position)) => line.number("position", *position),
        Reply::Position(None) => line.null("position"),
        Reply::Subscribed(prepared) => line.id("subscription", Some(prepared.id)),
        Reply::Encoded(bytes) => put_encoded(line, bytes, dialect),
        Reply::Leased(long) => put_encoded(line, &long.bytes, dialect),
        _ => {}
    }
}

fn put_encoded(line: &mut JsonLine, reply: &[u8], dialect: Dialect) {
    line.number("resp", dialect.version());
    line.number("reply_len", reply.len());
    line.numbers("numbers", leading_numbers(reply));
}

/// Returns the integers of an encoded reply that precede its first nested array or map, such as a delivery number.
fn leading_numbers(mut reply: &[u8]) -> impl Iterator<Item = u64> {
    let values = (0..OP_LOG_REPLY_VALUES).map_while(move |nth| {
        let header = reply.split_off(..=reply.iter().position(|byte| *byte == b'\n')?)?;
        let (kind, text) = header.trim_ascii_end().split_first()?;
        match (kind, parse_number(text)) {
            (b':', number) => Some(number),
            (b'*' | b'%', _) if nth > 0 => None,
            (b'$', Some(len)) => reply.split_off(..usize::try_from(len).ok()? + 2).map(|_| None),
            _ => Some(None),
        }
    });
    values.flatten()
}
