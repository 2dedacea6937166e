//! Moves the clock, and checks what the server records meanwhile: the request log, the ring `events` (both described in
//! section 9.4 of `wire.md`), and the spans that it sends to a trace collector.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use serde_json::{Value as Json, json};
use tokio::io::AsyncWriteExt;

use super::clock::{MILLI, SECOND};
use super::connection::take_arrived;
use super::lifecycle::REQUEST_LOG_BYTES;
use super::model::SlowEntry;
use super::{Sandbox, settle};
use crate::disks::DIR;
use crate::roles::monitor::compare::{
    ensure, extend, field, items, number, same, same_json, text, violation,
};
use crate::roles::monitor::http::Message;
use crate::violation::{Checked, Violation};

pub(super) const COLLECTOR_PORT: u16 = 4318;

/// The server writes the lines of its journal within this time.
const WRITE_DELAY_US: u64 = 10 * MILLI;

/// What the request log must contain.
#[derive(Debug, Default)]
pub(super) struct RequestLog {
    /// The lines that it must have got since the last check.
    pub(super) expected: Vec<Json>,
    /// Its last line at that check.
    last: Option<String>,
}

impl Sandbox {
    /// The time until the server next samples itself and exports its spans.
    pub(super) fn until_sample_us(&self) -> u64 {
        self.process.sampled_us.0 + SECOND - self.clock.now_us()
    }

    /// Advances the clock of an idle server in one jump.
    pub(super) async fn advance(&mut self, micros: u64) -> Checked {
        let is_sampled = micros >= self.until_sample_us();
        self.clock.advance(micros);
        if is_sampled {
            self.sample();
        }
        self.pump().await?;
        if is_sampled { self.collect_spans().await } else { Ok(()) }
    }

    fn sample(&mut self) {
        let now = (self.clock.now_us(), self.clock.wall_us());
        let process = &mut self.process;
        let before = std::mem::replace(&mut process.sampled_us, now);
        let counters = &mut process.counters;
        let requests = counters.requests
            - std::mem::replace(&mut counters.sampled_requests, counters.requests);
        process.requests_per_second = requests * 1_000 / (now.0 / MILLI - before.0 / MILLI);
        let refused =
            process.rejected - std::mem::replace(&mut process.sampled_rejected, process.rejected);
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

    /// Adds a line that the ring `events` must get now.
    pub(super) fn expect_event(&mut self, event: &str, mut fields: Json) {
        extend(&mut fields, json!({ "event": event, "t_us": self.clock.wall_us() }));
        self.events.push(fields);
    }

    /// Lets the server write all lines of its journal.
    pub(super) async fn flush_journal(&mut self) -> Checked {
        if self.until_sample_us() <= WRITE_DELAY_US {
            self.advance(self.until_sample_us()).await?;
        }
        self.advance(WRITE_DELAY_US).await
    }

    /// The lines of a ring, oldest first. Its halves must have consecutive numbers and stay within their size.
    fn ring(&self, name: &str) -> Result<Vec<String>, Violation> {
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
            same("journal/half", "the number of the newer half", *newer, older + 1)?;
        }
        Ok(halves.into_iter().flat_map(|(_, lines)| lines).collect())
    }

    /// Checks that the request log has got exactly the expected lines since the last check. It must be flushed.
    pub(super) fn check_requests(&mut self) -> Checked {
        let lines = self.ring("ops")?;
        let is_new = |line: &&String| Some(*line) != self.requests.last.as_ref();
        let mut found: Vec<Json> =
            lines.iter().rev().take_while(is_new).map(|it| parse(it)).collect();
        let is_kept = self.requests.last.is_none() || found.len() < lines.len();
        ensure(is_kept, "journal/lost", || "the request log has lost recent lines".to_owned())?;
        found.reverse();
        found.retain(|line| !self.process.tool_ids.contains(&number(line, "conn")));
        let mut expected = std::mem::take(&mut self.requests.expected);
        // The order is defined only within a connection.
        for lines in [&mut found, &mut expected] {
            lines.sort_by_key(|line| number(line, "conn"));
        }
        for (found, expected) in found.iter().zip(&expected) {
            same_json("journal/request", "a line of the request log", found, expected)?;
        }
        self.requests.last = lines.last().cloned();
        same("journal/request", "the number of new lines", found.len(), expected.len())
    }

    /// Checks the ring `events`, which must be flushed. The steps that cause lines about buckets check those.
    pub(super) fn check_events(&self) -> Checked {
        let is_modelled = |line: &Json| !["bucket", "damage"].contains(&text(field(line, "event")));
        let found: Json =
            self.ring("events")?.iter().map(|it| parse(it)).filter(is_modelled).collect();
        same_json("journal/events", "the ring of events", &found, &json!(self.events))
    }

    /// Lets the server sample itself, and returns the lines of one kind in the ring `events`.
    pub(super) async fn sampled_events(&mut self, kind: &str) -> Result<Vec<Json>, Violation> {
        self.advance(SECOND).await?;
        self.flush_journal().await?;
        let lines = self.ring("events")?;
        Ok(lines.iter().map(|it| parse(it)).filter(|line| field(line, "event") == kind).collect())
    }

    /// Acts as the collector. Each entry that the slow log has got and kept since the last export must arrive as a span.
    async fn collect_spans(&mut self) -> Checked {
        let process = &mut self.process;
        let new = process.slow.iter().rev().filter(|entry| entry.id >= process.next_span_id);
        let expected: Vec<Json> = new.map(span).collect();
        process.next_span_id = process.next_slow_id;
        let accepted = self.collector.as_ref().and_then(|it| it.accept().now_or_never()?.ok());
        same("traces/sent", "an export", accepted.is_some(), !expected.is_empty())?;
        let Some((mut stream, _)) = accepted else { return Ok(()) };
        let mut bytes = Vec::new();
        let request = loop {
            let before = bytes.len();
            take_arrived(&mut stream, &mut bytes);
            match Message::parse(&bytes, false) {
                Some(request) => break request,
                None if bytes.len() == before => {
                    return Err(violation("traces/request", "an export is incomplete"));
                }
                None => settle().await,
            }
        };
        // The server must not repeat spans that the collector has refused.
        let status =
            if self.round.is_multiple_of(3) { "503 Service Unavailable" } else { "200 OK" };
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap_or_default();
        settle().await;
        let head = (request.first_line.as_str(), request.header("content-type"));
        same(
            "traces/request",
            "an export",
            head,
            ("POST /v1/traces HTTP/1.1", "application/json"),
        )?;
        self.check_export(parse(&request.body), expected)
    }

    fn check_export(&self, mut body: Json, spans: Vec<Json>) -> Checked {
        let found = body.pointer_mut("/resourceSpans/0/scopeSpans/0/spans");
        let mut ids = BTreeSet::new();
        for span in found.and_then(Json::as_array_mut).into_iter().flatten() {
            for (name, digits) in [("traceId", 32), ("spanId", 16)] {
                let id = span.as_object_mut().and_then(|it| it.remove(name)).unwrap_or_default();
                let is_new = text(&id).len() == digits && ids.insert(id.to_string());
                ensure(is_new, "traces/id", || format!("a span has the {name} {id}"))?;
            }
        }
        let [_, _, peer_id] = &self.identity;
        let resource = attributes(&[
            ("service.name", "sierradb"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", peer_id),
        ]);
        let scope = json!({ "scope": { "name": "sierradb.slowlog" }, "spans": spans });
        let expected = json!([{ "resource": { "attributes": resource }, "scopeSpans": [scope] }]);
        same_json(
            "traces/spans",
            "an export",
            &json!(items(field(&body, "resourceSpans"))),
            &expected,
        )
    }
}

fn parse(line: &str) -> Json {
    serde_json::from_str(line).unwrap_or_else(|_| json!(line))
}

/// The span of an entry of the slow log, without its random ids.
fn span(entry: &SlowEntry) -> Json {
    json!({
        "name": entry.command,
        "kind": 2,
        "startTimeUnixNano": ((entry.ended_wall_us - entry.micros) * 1_000).to_string(),
        "endTimeUnixNano": (entry.ended_wall_us * 1_000).to_string(),
        "status": { "code": if entry.error.is_empty() { 0 } else { 2 } },
        "attributes": attributes(&[
            ("db.system.name", "sierradb"),
            ("db.operation.name", &entry.command),
            ("db.response.status_code", &entry.error),
            ("error.type", &entry.error),
            ("client.address", "127.0.0.1"),
            ("sierradb.client.name", &entry.client_name),
            ("sierradb.stream.id", entry.stream.as_deref().unwrap_or_default()),
        ]),
    })
}

fn attributes(all: &[(&str, &str)]) -> Json {
    let present = all.iter().filter(|(_, value)| !value.is_empty());
    present.map(|(key, value)| json!({ "key": key, "value": { "stringValue": value } })).collect()
}
