//! Appends, reads and invalid requests, which give the request log something to record.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sierradb_io::sim::OpFault;
use sierradb_io::{DiskOp, Prng};
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use super::clock::{MILLI, SECOND};
use super::connection::PendingRequest;
use super::{CONTROL, Sandbox};
use crate::history::SeenEvent;
use crate::roles::monitor::compare::{
    ensure_eq, ensure_json_eq, error_code, extend, field, items, pick,
};
use crate::roles::to_usize;
use crate::violation::CheckResult;

/// The sandbox's stream names. The last name must be escaped in JSON.
const STREAMS: [&str; 6] = ["s0", "s1", "s2", "s3", "s4", "s\"5\\"];

/// How long an fsync stalls, in simulated time. The server's manual clock does not advance with it.
const STALL: Duration = Duration::from_millis(30);

#[derive(Debug, Clone, Default)]
pub(super) struct Append {
    pub(super) line: String,
    stream: &'static str,
    /// The id of each event, if the request has one.
    events: Vec<Option<String>>,
}

pub(super) fn random_stream(rng: &mut Prng) -> &'static str {
    pick(rng, &STREAMS)
}

fn key_of(stream: &str) -> String {
    default_partition_key(stream.as_bytes()).to_string()
}

fn id_of(event: &SeenEvent) -> String {
    Uuid::from_u128(event.id).to_string()
}

impl Append {
    /// Adds an event. `expected` is its expected version.
    fn push(
        &mut self,
        rng: &mut Prng,
        payload_len: u64,
        expected: Json,
        timestamp_ms: Option<u64>,
    ) {
        let id = Uuid::from_u64_pair(rng.next_u64(), rng.next_u64()).to_string();
        let id = rng.chance(2, 3).then_some(id);
        let filler = |letter: &str, len: u64| letter.repeat(to_usize(len));
        let (payload, metadata) = (filler("p", payload_len), filler("m", rng.between(1, 9)));
        let (stream, version) = (self.stream, expected.to_string().replace('"', ""));
        let mut line = format!(
            " {stream} Happened PAYLOAD {payload} METADATA {metadata} EXPECTED_VERSION {version}"
        );
        line.extend(id.iter().map(|id| format!(" EVENT_ID {id}")));
        line.extend(timestamp_ms.map(|millis| format!(" TIMESTAMP {millis}")));
        self.line.push_str(&line);
        self.events.push(id);
    }

    pub(super) fn unconditional(rng: &mut Prng, stream: &'static str) -> Self {
        let mut append = Self { line: "EAPPEND".to_owned(), stream, ..Self::default() };
        append.push(rng, 10, json!("any"), None);
        append
    }

    fn empty_emappend(stream: &'static str) -> Self {
        let key = key_of(stream);
        Self { line: format!("EMAPPEND {key}"), stream, ..Self::default() }
    }
}

impl Sandbox {
    pub(super) fn partition_of(&self, stream: &str) -> u64 {
        let hash = (default_partition_key(stream.as_bytes()).as_u128() >> 46) & 0xffff;
        u64::try_from(hash).unwrap_or(0) % self.settings.number("partition.count")
    }

    /// Generates a random append whose expected versions are correct, so that it must succeed.
    pub(super) fn random_append(
        &self,
        rng: &mut Prng,
        stream: &'static str,
        most_bytes: u64,
    ) -> Append {
        let count = pick(rng, &[1, 1, 2, 4]);
        let one = Append { line: "EAPPEND".to_owned(), stream, ..Append::default() };
        let mut append = if count == 1 { one } else { Append::empty_emappend(stream) };
        for next in (self.contents.stream_events(stream).len() as u64..).take(count) {
            let choices = match next.checked_sub(1) {
                Some(last) => [json!("any"), json!("exists"), json!(last)],
                None => [json!("any"), json!("any"), json!("empty")],
            };
            let (len, expected) =
                (rng.between(most_bytes / 2, most_bytes) / count as u64, pick(rng, &choices));
            append.push(rng, len.max(1), expected, None);
        }
        append
    }

    /// Sends an append, and records the fields expected in its request log line.
    pub(super) async fn send_append(
        &mut self,
        id: u64,
        append: &Append,
    ) -> CheckResult<PendingRequest> {
        let mut pending = self.send(id, &append.line).await?;
        let partition = self.partition_of(append.stream);
        pending.logged = json!({ "partition": partition });
        Ok(pending)
    }

    /// Waits for an append's acknowledgement, and predicts its request log line from the stream's newest events on
    /// disk.
    pub(super) async fn await_ack(
        &mut self,
        mut pending: PendingRequest,
        append: &Append,
        is_retry: bool,
    ) -> CheckResult {
        let (reply, _) = self.reply(pending.id).await?;
        ensure_eq("sandbox/append", &reply.to_string(), error_code(&reply), None)?;
        self.process.appends += u64::from(!is_retry);
        self.contents.refresh(&self.host);
        let stream = self.contents.stream_events(append.stream);
        let events =
            stream.get(stream.len().saturating_sub(append.events.len())..).unwrap_or_default();
        let positions = json!({
            "sequence": events.first().map(|it| it.sequence),
            "versions": events.iter().map(|it| it.version).collect::<Json>(),
            "ids": events.iter().map(|it| id_of(it)).collect::<Json>(),
            "repeated": is_retry,
        });
        extend(&mut pending.logged, positions);
        self.predict_log_line(pending, &reply);
        Ok(())
    }

    async fn append_and_wait(&mut self, id: u64, append: &Append, is_retry: bool) -> CheckResult {
        let pending = self.send_append(id, append).await?;
        self.await_ack(pending, append, is_retry).await
    }

    /// Appends a few small events, and sometimes repeats the request.
    pub(super) async fn append(&mut self, rng: &mut Prng) -> CheckResult {
        let (id, stream) = (self.any_connection(rng).await?, random_stream(rng));
        let append = self.random_append(rng, stream, 200);
        self.append_and_wait(id, &append, false).await?;
        let has_ids = append.events.iter().all(Option::is_some);
        if has_ids && rng.chance(1, 3) {
            self.append_and_wait(id, &append, true).await?;
        }
        Ok(())
    }

    /// Appends about one segment's worth of data, mostly to one stream.
    pub(super) async fn fill_segment(&mut self, rng: &mut Prng) -> CheckResult {
        let favourite = random_stream(rng);
        for _ in 0..7 {
            let stream = if rng.chance(1, 6) { random_stream(rng) } else { favourite };
            let append = self.random_append(rng, stream, 30_000);
            self.append_and_wait(CONTROL, &append, false).await?;
        }
        self.verify_index().await
    }

    /// Advances the clock by a random amount while an append waits for its fsync.
    pub(super) async fn slow_append(&mut self, rng: &mut Prng) -> CheckResult {
        let (id, stream) = (self.any_connection(rng).await?, random_stream(rng));
        self.inject_fault(DiskOp::Sync, OpFault::Stall(STALL));
        let append = self.random_append(rng, stream, 200);
        let pending = self.send_append(id, &append).await?;
        self.drain_connections().await?;
        if self.connection(id).replies.is_empty() {
            let longest = pick(rng, &[40, 40 * MILLI, 3 * SECOND]);
            self.advance_clock(rng.below(longest)).await?;
        }
        self.await_ack(pending, &append, false).await
    }

    /// Queues an append, and executes or discards it.
    pub(super) async fn run_transaction(&mut self, rng: &mut Prng) -> CheckResult {
        let (id, stream) = (self.any_connection(rng).await?, random_stream(rng));
        let append = self.random_append(rng, stream, 200);
        self.expect_reply(id, "MULTI", json!("OK")).await?;
        self.expect_reply(id, &append.line, json!("QUEUED")).await?;
        if rng.chance(1, 3) {
            return self.expect_reply(id, "DISCARD", json!("OK")).await;
        }
        let mut pending = self.send(id, "EXEC").await?;
        let partition = self.partition_of(stream);
        pending.logged = json!({ "partition": partition });
        self.await_ack(pending, &append, false).await
    }

    pub(super) async fn read(&mut self, rng: &mut Prng) -> CheckResult {
        let (id, stream) = (self.resp3_connection(rng).await?, random_stream(rng));
        let (partition, events) = (self.partition_of(stream), self.contents.stream_events(stream));
        let (first, last, count) = (rng.below(3), rng.between(3, 9), rng.between(1, 3));
        let (line, mut logged, expected) = match (rng.below(5), events.last()) {
            (0, newest) => {
                let position = json!(newest.map(|it| it.version));
                let logged = json!({ "position": position });
                (format!("ESVER {stream}"), logged, Some(position))
            }
            (1, _) => {
                let newest =
                    self.contents.events.iter().rfind(|it| u64::from(it.partition) == partition);
                let position = json!(newest.map(|it| it.sequence));
                (format!("EPSEQ {partition}"), json!({ "position": position }), Some(position))
            }
            // Use `EGET` only for small events, because the request log records just the length of a large reply, not
            // the event's position.
            (2, Some(event)) if event.payload.len() < 1_000 => {
                let found = json!({ "partition": partition, "sequence": event.sequence, "version": event.version });
                (format!("EGET {}", id_of(event)), json!({ "found": [found] }), None)
            }
            (2 | 3, _) => {
                let key = key_of(stream);
                let line =
                    format!("ESCAN {stream} {first} {last} COUNT {count} PARTITION_KEY {key}");
                (line, json!({}), None)
            }
            _ => (format!("EPSCAN {partition} {first} {last} COUNT {count}"), json!({}), None),
        };
        let mut pending = self.send(id, &line).await?;
        let (reply, len) = self.reply(id).await?;
        if !line.starts_with("EGET") {
            extend(&mut logged, json!({ "partition": partition }));
        }
        if line.contains("SCAN") {
            extend(&mut logged, json!({ "resp": 3, "reply_len": len, "numbers": [] }));
        }
        pending.logged = logged;
        self.predict_log_line(pending, &reply);
        expected.map_or(Ok(()), |expected| ensure_json_eq("reply/read", &line, &reply, &expected))
    }

    /// Lets an `EREAD` block, and then wakes it with an append or kills its connection.
    pub(super) async fn blocking_read(&mut self, rng: &mut Prng) -> CheckResult {
        let (id, stream) = (self.resp3_connection(rng).await?, random_stream(rng));
        let next = self.contents.stream_events(stream).len();
        let mut pending =
            self.send(id, &format!("EREAD STREAMS {stream} FROM {next} BLOCK 0")).await?;
        self.drain_connections().await?;
        self.advance_clock(rng.below(40 * SECOND)).await?;
        self.verify(rng).await?;
        if rng.chance(1, 3) {
            self.expect_reply(CONTROL, &format!("CLIENT KILL ID {id}"), json!(1)).await?;
            self.log_request(pending, json!({ "outcome": "unanswered" }));
            return self.check_closed(id).await;
        }
        let append = self.random_append(rng, stream, 200);
        self.append_and_wait(CONTROL, &append, false).await?;
        let (reply, len) = self.reply(id).await?;
        pending.logged = json!({ "resp": 3, "reply_len": len, "numbers": [] });
        self.predict_log_line(pending, &reply);
        let events = items(field(&reply, "events"));
        ensure_eq("reply/eread", "the number of events", events.len(), append.events.len())
    }

    /// Sends a request that is rejected before it runs, or one that runs and fails.
    pub(super) async fn bad_request(&mut self, rng: &mut Prng) -> CheckResult {
        let id = self.any_connection(rng).await?;
        let requests = [
            ("NOSUCHCOMMAND", "ERR"),
            ("ECHO", "ERR"),
            ("EGET not-an-id", "INVALIDARG"),
            ("CLIENT SETNAME a\tb", "ERR"),
            ("EPSEQ 999", "INVALIDARG"),
            ("DISCARD", "ERR"),
            ("EUNSUB 550e8400-e29b-41d4-a716-446655440000", "NOTFOUND"),
        ];
        let (line, code) = pick(rng, &requests);
        self.expect_error(id, line, code).await
    }

    /// Floods the request log with long lines from rejected appends, sometimes until both of the log's files have been
    /// overwritten.
    pub(super) async fn flood_request_log(&mut self, rng: &mut Prng) -> CheckResult {
        let mut append = Append::empty_emappend(random_stream(rng));
        (0..150).for_each(|_| append.push(rng, 1, json!(1_000_000), Some(1_700_000_000_000)));
        for _ in 0..pick(rng, &[1, 1, 1, 1, 1, 7]) {
            for _ in 0..pick(rng, &[1, 5, 5]) {
                let pending = self.send_append(CONTROL, &append).await?;
                let reply = self.finish_request(pending).await?;
                ensure_eq("reply/error", "a flood", error_code(&reply), Some("WRONGVER"))?;
            }
            self.flush_journal().await?;
            self.check_requests()?;
        }
        Ok(())
    }
}
