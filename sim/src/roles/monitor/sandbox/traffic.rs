//! Appends, reads and invalid requests, which give the request log something to record.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sierradb_io::sim::OpFault;
use sierradb_io::{DiskOp, Prng};
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use super::clock::{MILLI, SECOND};
use super::connection::Pending;
use super::{CONTROL, Sandbox};
use crate::history::Seen;
use crate::roles::monitor::compare::{error_code, extend, field, items, pick, same, same_json};
use crate::roles::narrow;
use crate::violation::Checked;

/// The sandbox's stream names. The last name must be escaped in JSON.
const STREAMS: [&str; 6] = ["s0", "s1", "s2", "s3", "s4", "s\"5\\"];

/// How long an fsync stalls, in simulated time. The server's manual clock does not advance with it.
const STALL: Duration = Duration::from_millis(30);

/// An append of some events to one stream.
#[derive(Debug, Clone, Default)]
pub(super) struct Append {
    pub(super) line: String,
    stream: &'static str,
    /// The id of each event, if the request has one.
    events: Vec<Option<String>>,
}

pub(super) fn any_stream(draw: &mut Prng) -> &'static str {
    pick(draw, &STREAMS)
}

fn key_of(stream: &str) -> String {
    default_partition_key(stream.as_bytes()).to_string()
}

fn id_of(event: &Seen) -> String {
    Uuid::from_u128(event.id).to_string()
}

impl Append {
    /// Adds an event. `expected` is its expected version.
    fn push(
        &mut self,
        draw: &mut Prng,
        payload_len: u64,
        expected: Json,
        timestamp_ms: Option<u64>,
    ) {
        let id = Uuid::from_u64_pair(draw.next_u64(), draw.next_u64()).to_string();
        let id = draw.chance(2, 3).then_some(id);
        let filler = |letter: &str, len: u64| letter.repeat(narrow(len));
        let (payload, metadata) = (filler("p", payload_len), filler("m", draw.between(1, 9)));
        let (stream, version) = (self.stream, expected.to_string().replace('"', ""));
        let mut line = format!(
            " {stream} Happened PAYLOAD {payload} METADATA {metadata} EXPECTED_VERSION {version}"
        );
        line.extend(id.iter().map(|id| format!(" EVENT_ID {id}")));
        line.extend(timestamp_ms.map(|millis| format!(" TIMESTAMP {millis}")));
        self.line.push_str(&line);
        self.events.push(id);
    }

    /// Creates an append of one small event with `EXPECTED_VERSION any`.
    pub(super) fn unconditional(draw: &mut Prng, stream: &'static str) -> Self {
        let mut append = Self { line: "EAPPEND".to_owned(), stream, ..Self::default() };
        append.push(draw, 10, json!("any"), None);
        append
    }

    fn many(stream: &'static str) -> Self {
        let key = key_of(stream);
        Self { line: format!("EMAPPEND {key}"), stream, ..Self::default() }
    }
}

impl Sandbox {
    /// Returns the partition that the stream's default partition key maps to.
    pub(super) fn partition_of(&self, stream: &str) -> u64 {
        let hash = (default_partition_key(stream.as_bytes()).as_u128() >> 46) & 0xffff;
        u64::try_from(hash).unwrap_or(0) % self.setup.number("partition.count")
    }

    /// Generates a random append whose expected versions are correct, so that it must succeed.
    pub(super) fn draw_append(
        &self,
        draw: &mut Prng,
        stream: &'static str,
        most_bytes: u64,
    ) -> Append {
        let count = pick(draw, &[1, 1, 2, 4]);
        let one = Append { line: "EAPPEND".to_owned(), stream, ..Append::default() };
        let mut append = if count == 1 { one } else { Append::many(stream) };
        for next in (self.holdings.stream(stream).len() as u64..).take(count) {
            let choices = match next.checked_sub(1) {
                Some(last) => [json!("any"), json!("exists"), json!(last)],
                None => [json!("any"), json!("any"), json!("empty")],
            };
            let (len, expected) =
                (draw.between(most_bytes / 2, most_bytes) / count as u64, pick(draw, &choices));
            append.push(draw, len.max(1), expected, None);
        }
        append
    }

    /// Sends an append, and records the fields expected in its request log line.
    pub(super) async fn send_append(&mut self, id: u64, append: &Append) -> Checked<Pending> {
        let mut pending = self.send(id, &append.line).await?;
        let partition = self.partition_of(append.stream);
        pending.logged = json!({ "partition": partition });
        Ok(pending)
    }

    /// Waits for an append's acknowledgement, and predicts its request log line from the stream's newest events on
    /// disk.
    pub(super) async fn acknowledged(
        &mut self,
        mut pending: Pending,
        append: &Append,
        is_retry: bool,
    ) -> Checked {
        let (reply, _) = self.reply(pending.id).await?;
        same("sandbox/append", &reply.to_string(), error_code(&reply), None)?;
        self.process.appends += u64::from(!is_retry);
        self.holdings.refresh(&self.host);
        let stream = self.holdings.stream(append.stream);
        let events =
            stream.get(stream.len().saturating_sub(append.events.len())..).unwrap_or_default();
        let positions = json!({
            "sequence": events.first().map(|it| it.sequence),
            "versions": events.iter().map(|it| it.version).collect::<Json>(),
            "ids": events.iter().map(|it| id_of(it)).collect::<Json>(),
            "repeated": is_retry,
        });
        extend(&mut pending.logged, positions);
        self.record(pending, &reply);
        Ok(())
    }

    async fn store(&mut self, id: u64, append: &Append, is_retry: bool) -> Checked {
        let pending = self.send_append(id, append).await?;
        self.acknowledged(pending, append, is_retry).await
    }

    /// Appends a few small events, and sometimes repeats the request.
    pub(super) async fn append(&mut self, draw: &mut Prng) -> Checked {
        let (id, stream) = (self.any_connection(draw).await?, any_stream(draw));
        let append = self.draw_append(draw, stream, 200);
        self.store(id, &append, false).await?;
        let has_ids = append.events.iter().all(Option::is_some);
        if has_ids && draw.chance(1, 3) { self.store(id, &append, true).await } else { Ok(()) }
    }

    /// Appends about one segment's worth of data, mostly to one stream.
    pub(super) async fn fill_segment(&mut self, draw: &mut Prng) -> Checked {
        let favourite = any_stream(draw);
        for _ in 0..7 {
            let stream = if draw.chance(1, 6) { any_stream(draw) } else { favourite };
            let append = self.draw_append(draw, stream, 30_000);
            self.store(CONTROL, &append, false).await?;
        }
        self.verify_index().await
    }

    /// Advances the clock by a random amount while an append waits for its fsync.
    pub(super) async fn slow_append(&mut self, draw: &mut Prng) -> Checked {
        let (id, stream) = (self.any_connection(draw).await?, any_stream(draw));
        self.fault_next(DiskOp::Sync, OpFault::Stall(STALL));
        let append = self.draw_append(draw, stream, 200);
        let pending = self.send_append(id, &append).await?;
        self.pump().await?;
        if self.connection(id).replies.is_empty() {
            let longest = pick(draw, &[40, 40 * MILLI, 3 * SECOND]);
            self.advance(draw.below(longest)).await?;
        }
        self.acknowledged(pending, &append, false).await
    }

    /// Queues an append, and executes or discards it.
    pub(super) async fn transaction(&mut self, draw: &mut Prng) -> Checked {
        let (id, stream) = (self.any_connection(draw).await?, any_stream(draw));
        let append = self.draw_append(draw, stream, 200);
        self.expect(id, "MULTI", json!("OK")).await?;
        self.expect(id, &append.line, json!("QUEUED")).await?;
        if draw.chance(1, 3) {
            return self.expect(id, "DISCARD", json!("OK")).await;
        }
        let mut pending = self.send(id, "EXEC").await?;
        let partition = self.partition_of(stream);
        pending.logged = json!({ "partition": partition });
        self.acknowledged(pending, &append, false).await
    }

    /// Sends a random read: `ESVER`, `EPSEQ`, `EGET`, `ESCAN` or `EPSCAN`.
    pub(super) async fn read(&mut self, draw: &mut Prng) -> Checked {
        let (id, stream) = (self.resp3_connection(draw).await?, any_stream(draw));
        let (partition, events) = (self.partition_of(stream), self.holdings.stream(stream));
        let (first, last, count) = (draw.below(3), draw.between(3, 9), draw.between(1, 3));
        let (line, mut logged, expected) = match (draw.below(5), events.last()) {
            (0, newest) => {
                let position = json!(newest.map(|it| it.version));
                let logged = json!({ "position": position });
                (format!("ESVER {stream}"), logged, Some(position))
            }
            (1, _) => {
                let newest =
                    self.holdings.events.iter().rfind(|it| u64::from(it.partition) == partition);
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
            _ => {
                let line = format!("EPSCAN {partition} {first} {last} COUNT {count}");
                (line, json!({}), None)
            }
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
        self.record(pending, &reply);
        expected.map_or(Ok(()), |expected| same_json("reply/read", &line, &reply, &expected))
    }

    /// Lets an `EREAD` block, and then wakes it with an append or kills its connection.
    pub(super) async fn blocking_read(&mut self, draw: &mut Prng) -> Checked {
        let (id, stream) = (self.resp3_connection(draw).await?, any_stream(draw));
        let next = self.holdings.stream(stream).len();
        let mut pending =
            self.send(id, &format!("EREAD STREAMS {stream} FROM {next} BLOCK 0")).await?;
        self.pump().await?;
        self.advance(draw.below(40 * SECOND)).await?;
        self.verify(draw).await?;
        if draw.chance(1, 3) {
            self.expect(CONTROL, &format!("CLIENT KILL ID {id}"), json!(1)).await?;
            self.log_request(pending, json!({ "outcome": "unanswered" }));
            return self.check_closed(id).await;
        }
        let append = self.draw_append(draw, stream, 200);
        self.store(CONTROL, &append, false).await?;
        let (reply, len) = self.reply(id).await?;
        pending.logged = json!({ "resp": 3, "reply_len": len, "numbers": [] });
        self.record(pending, &reply);
        same(
            "reply/eread",
            "the number of events",
            items(field(&reply, "events")).len(),
            append.events.len(),
        )
    }

    /// Sends a request that is rejected before it runs, or one that runs and fails.
    pub(super) async fn bad_request(&mut self, draw: &mut Prng) -> Checked {
        let id = self.any_connection(draw).await?;
        let requests = [
            ("NOSUCHCOMMAND", "ERR"),
            ("ECHO", "ERR"),
            ("EGET not-an-id", "INVALIDARG"),
            ("CLIENT SETNAME a\tb", "ERR"),
            ("EPSEQ 999", "INVALIDARG"),
            ("DISCARD", "ERR"),
            ("EUNSUB 550e8400-e29b-41d4-a716-446655440000", "NOTFOUND"),
        ];
        let (line, code) = pick(draw, &requests);
        self.expect_error(id, line, code).await
    }

    /// Floods the request log with long lines from rejected appends, sometimes until both of the log's files have been
    /// overwritten.
    pub(super) async fn flood(&mut self, draw: &mut Prng) -> Checked {
        let mut append = Append::many(any_stream(draw));
        (0..150).for_each(|_| append.push(draw, 1, json!(1_000_000), Some(1_700_000_000_000)));
        for _ in 0..pick(draw, &[1, 1, 1, 1, 1, 7]) {
            for _ in 0..pick(draw, &[1, 5, 5]) {
                let pending = self.send_append(CONTROL, &append).await?;
                same(
                    "reply/error",
                    "a flood",
                    error_code(&self.finish(pending).await?),
                    Some("WRONGVER"),
                )?;
            }
            self.flush_journal().await?;
            self.check_requests()?;
        }
        Ok(())
    }
}
