//! Advances the sandbox clock, and checks the server's debug journal: the request log and the `events` ring log.

use serde_json::{Value as Json, json};
use sierradb_protocol::AnyCommand;
use xxhash_rust::xxh3::xxh3_64;

use super::Sandbox;
use super::clock::{MILLI, SECOND};
use super::lifecycle::REQUEST_LOG_BYTES;
use crate::disks::DIR;
use crate::roles::monitor::compare::{
    ensure, ensure_eq, ensure_json_eq, extend, field, number, text,
};
use crate::roles::split_args;
use crate::violation::CheckResult;

/// The maximum delay before the server writes a buffered line to its debug journal.
const WRITE_DELAY_US: u64 = 10 * MILLI;

/// In the sandbox's requests, the word after each of these must be recorded by length and hash.
const BEFORE_HASHED: [&str; 12] = [
    "PAYLOAD",
    "METADATA",
    "ECHO",
    "SETNAME",
    "LIB-NAME",
    "LIB-VER",
    "ADDR",
    "LADDR",
    "USER",
    "CLUSTER",
    "HISTORY",
    "HISTOGRAM",
];

/// The expected contents of the request log.
#[derive(Debug, Default)]
pub(super) struct RequestLog {
    /// The lines that must have been added since the last check.
    pub(super) expected: Vec<Json>,
    /// The last line of the log at the last check.
    last: Option<String>,
}

impl Sandbox {
    pub(super) fn until_sample_us(&self) -> u64 {
        self.process.sampled_us.0 + SECOND - self.clock.now_us()
    }

    /// Advances the clock of an idle server in one jump.
    pub(super) async fn advance_clock(&mut self, micros: u64) -> CheckResult {
        let is_sampled = micros >= self.until_sample_us();
        self.clock.advance(micros);
        if is_sampled {
            self.predict_sample();
        }
        self.drain_connections().await
    }

    fn predict_sample(&mut self) {
        let now = (self.clock.now_us(), self.clock.wall_us());
        let process = &mut self.process;
        let before = std::mem::replace(&mut process.sampled_us, now);
        let refused = std::mem::take(&mut process.refused);
        let passed_ms = (now.0 - before.0) / MILLI;
        if passed_ms >= 1_500 {
            self.expect_event("stall", json!({ "late_ms": passed_ms - 1_000 }));
        }
        let by_ms = (now.1 / MILLI).cast_signed() - (before.1 / MILLI + passed_ms).cast_signed();
        if by_ms.abs() >= 1_000 {
            self.expect_event("clock_step", json!({ "by_ms": by_ms }));
        }
        if refused > 0 {
            self.expect_event("clients_refused", json!({ "count": refused }));
        }
    }

    /// Records that the `events` ring log must contain this event with the current time.
    pub(super) fn expect_event(&mut self, event: &str, mut fields: Json) {
        extend(&mut fields, json!({ "event": event, "t_us": self.clock.wall_us() }));
        self.events.push(fields);
    }

    /// Advances the clock until the server has written all buffered debug journal lines.
    pub(super) async fn flush_journal(&mut self) -> CheckResult {
        if self.until_sample_us() <= WRITE_DELAY_US {
            self.advance_clock(self.until_sample_us()).await?;
        }
        self.advance_clock(WRITE_DELAY_US).await
    }

    /// Returns the lines of a ring log (a debug log that alternates between two files), oldest first. Checks that the
    /// files have consecutive sequence numbers and are within their size limit.
    fn read_ring_log(&self, name: &str) -> CheckResult<Vec<String>> {
        let mut halves = Vec::new();
        for half in [0, 1] {
            let path = format!("{DIR}/debug/{name}.{half}.jsonl");
            let Some(bytes) = self.host.current_image(&path) else { continue };
            let content = String::from_utf8(bytes).unwrap_or_default();
            let mut lines = content.lines().filter(|line| !line.is_empty()).map(str::to_owned);
            let head = parse(&lines.next().unwrap_or_default());
            let is_right = number(&head, "format") == 1
                && number(&head, "half") % 2 == half
                && content.len() as u64 <= REQUEST_LOG_BYTES / 2;
            ensure(is_right, "journal/half", || {
                format!("{path} has {head} and {} bytes", content.len())
            })?;
            halves.push((number(&head, "half"), lines.collect::<Vec<_>>()));
        }
        halves.sort_by_key(|(number, _)| *number);
        if let [(older, _), (newer, _)] = halves.as_slice() {
            ensure_eq("journal/half", "the number of the newer half", *newer, older + 1)?;
        }
        Ok(halves.into_iter().flat_map(|(_, lines)| lines).collect())
    }

    /// Checks that exactly the expected lines were added to the request log since the last check. The caller must flush
    /// the journal first.
    pub(super) fn check_requests(&mut self) -> CheckResult {
        let lines = self.read_ring_log("ops")?;
        let is_new = |line: &&String| Some(*line) != self.requests.last.as_ref();
        let mut found: Vec<Json> =
            lines.iter().rev().take_while(is_new).map(|it| parse(it)).collect();
        let is_kept = self.requests.last.is_none() || found.len() < lines.len();
        ensure(is_kept, "journal/lost", || "the request log has lost recent lines".to_owned())?;
        found.reverse();
        found.retain(|line| !self.process.tool_ids.contains(&number(line, "conn")));
        let mut expected = std::mem::take(&mut self.requests.expected);
        // Group the lines by connection, because the request log guarantees no order between connections.
        for lines in [&mut found, &mut expected] {
            lines.sort_by_key(|line| number(line, "conn"));
        }
        for (found, expected) in found.iter().zip(&expected) {
            ensure_json_eq("journal/request", "a line of the request log", found, expected)?;
        }
        self.requests.last = lines.last().cloned();
        ensure_eq("journal/request", "the number of new lines", found.len(), expected.len())
    }

    /// Checks the `events` ring log. The caller must flush the journal first. `bucket` and `damage` events are checked
    /// by the steps that cause them.
    pub(super) fn check_events(&self) -> CheckResult {
        let is_modelled = |line: &Json| !["bucket", "damage"].contains(&text(field(line, "event")));
        let found: Json =
            self.read_ring_log("events")?.iter().map(|it| parse(it)).filter(is_modelled).collect();
        ensure_json_eq("journal/events", "the ring of events", &found, &json!(self.events))
    }

    /// Advances the clock until the server samples its state, and returns the lines of type `kind` in the `events` ring
    /// log.
    pub(super) async fn sampled_events(&mut self, kind: &str) -> CheckResult<Vec<Json>> {
        self.advance_clock(SECOND).await?;
        self.flush_journal().await?;
        let lines = self.read_ring_log("events")?;
        Ok(lines.iter().map(|it| parse(it)).filter(|line| field(line, "event") == kind).collect())
    }
}

pub(super) fn logged_arguments(request: &str, outcome: &str) -> Json {
    let command = AnyCommand::from_args(&split_args(request)).ok().filter(|_| outcome != "NOPERM");
    let Some(command) = command else { return json!({ "omitted": "rejected" }) };
    let words: Vec<String> =
        command.to_args().iter().map(|it| String::from_utf8_lossy(it).into()).collect();
    let logged = |(before, word): (&String, &String)| {
        if BEFORE_HASHED.contains(&before.as_str()) || (before == "KILL" && word.contains(':')) {
            json!({ "len": word.len(), "xxh3": format!("{:016x}", xxh3_64(word.as_bytes())) })
        } else {
            json!(word)
        }
    };
    let mut args = words.iter().zip(words.iter().skip(1)).map(logged);
    let subcommand = if command.spec().subcommands.is_empty() { None } else { args.next() };
    let mut fields = subcommand.map_or_else(|| json!({}), |it| json!({ "subcommand": it }));
    if request.contains("AUTH ") || request.starts_with("CONFIG SET") {
        extend(&mut fields, json!({ "omitted": "secret" }));
    } else {
        extend(&mut fields, json!({ "args": args.collect::<Json>() }));
    }
    fields
}

fn parse(line: &str) -> Json {
    serde_json::from_str(line).unwrap_or_else(|_| json!(line))
}
