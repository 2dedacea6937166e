//! Connections to the sandbox server. Every request passes through here, and its line in the request log is predicted.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use serde_json::{Value as Json, json};
use sierradb_io::{Prng, Stream};
use sierradb_protocol::command::table;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

use super::journal::logged_arguments;
use super::{CONTROL, PORT, Sandbox, run_until_idle};
use crate::roles::monitor::compare::{
    ensure_eq, ensure_json_eq, error_code, extend, field, pick, text, to_json, violation,
};
use crate::roles::monitor::stats::Stats;
use crate::violation::CheckResult;
use crate::workload::resp::{self, DecodeError};

const MAX_POLLS: u32 = 200;

/// The client's end of a connection.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    /// Replies that have arrived, each with its length.
    pub(super) replies: VecDeque<(Json, usize)>,
    /// Whether the server has closed the connection.
    pub(super) is_closed: bool,
}

pub(super) struct PendingRequest {
    pub(super) id: u64,
    command: Option<&'static str>,
    request: String,
    started_us: u64,
    /// The command-specific fields expected in this request's line in the request log.
    pub(super) logged: Json,
}

/// Appends the bytes already received on `stream` to `input`, without letting other tasks run. Returns whether the
/// stream has ended.
pub(super) fn read_available(stream: &mut Box<dyn Stream>, input: &mut Vec<u8>) -> bool {
    let mut buffer = [0; 4_096];
    let read_all = std::future::poll_fn(|_| {
        loop {
            let mut part = ReadBuf::new(&mut buffer);
            let mut context = Context::from_waker(Waker::noop());
            match Pin::new(&mut *stream).poll_read(&mut context, &mut part) {
                Poll::Pending => return Poll::Ready(false),
                Poll::Ready(Ok(())) if !part.filled().is_empty() => input.extend(part.filled()),
                Poll::Ready(_) => return Poll::Ready(true),
            }
        }
    });
    tokio::task::unconstrained(read_all).now_or_never().unwrap_or(false)
}

impl Connection {
    pub(super) fn address(&self) -> String {
        self.stream.local_addr().to_string()
    }

    /// Decodes newly received bytes into `replies`, and returns the number of bytes received.
    pub(super) fn receive(&mut self) -> CheckResult<usize> {
        let before = self.input.len();
        self.is_closed |= read_available(&mut self.stream, &mut self.input);
        let arrived = self.input.len() - before;
        loop {
            match resp::decode(&self.input) {
                Ok((value, len)) => {
                    self.input.drain(..len);
                    self.replies.push_back((to_json(&value), len));
                }
                Err(DecodeError::Short(_)) => return Ok(arrived),
                Err(DecodeError::Malformed(what)) => return Err(violation("sandbox/reply", what)),
            }
        }
    }
}

impl Sandbox {
    pub(super) async fn dial(&self, port: u16) -> CheckResult<Box<dyn Stream>> {
        let stream = self.io.net().connect("127.0.0.1", port).await;
        stream.map_err(|error| violation("sandbox/connect", error.to_string()))
    }

    /// Opens a connection and returns its id. If the server is at its client limit, first closes another connection.
    pub(super) async fn connect(&mut self) -> CheckResult<u64> {
        self.free_client_slot().await;
        let stream = self.dial(PORT).await?;
        let connection =
            Connection { stream, input: Vec::new(), replies: VecDeque::new(), is_closed: false };
        self.process.accepted += 1;
        self.connections.insert(self.process.accepted, connection);
        run_until_idle().await;
        Ok(self.process.accepted)
    }

    /// Closes the newest connection if the server has no room for another one.
    pub(super) async fn free_client_slot(&mut self) {
        if self.connections.len() as u64 >= self.settings.max_clients {
            self.connections.pop_last();
            run_until_idle().await;
        }
    }

    /// Picks or opens a connection other than [`CONTROL`], and returns its id.
    pub(super) async fn any_connection(&mut self, rng: &mut Prng) -> CheckResult<u64> {
        let ids: Vec<u64> = self.connections.keys().copied().filter(|id| *id != CONTROL).collect();
        if ids.is_empty() || rng.chance(1, 4) { self.connect().await } else { Ok(pick(rng, &ids)) }
    }

    pub(super) async fn resp3_connection(&mut self, rng: &mut Prng) -> CheckResult<u64> {
        let id = self.any_connection(rng).await?;
        self.request(id, "HELLO 3").await?;
        Ok(id)
    }

    pub(super) fn connection(&mut self, id: u64) -> &mut Connection {
        self.connections.get_mut(&id).expect("steps use only open connections")
    }

    /// Lets the server run, and reads from all connections, until nothing more arrives.
    pub(super) async fn drain_connections(&mut self) -> CheckResult {
        loop {
            run_until_idle().await;
            let mut arrived = 0;
            for connection in self.connections.values_mut() {
                arrived += connection.receive()?;
            }
            // Stop if less than 32 KiB arrived. No socket buffer was full then, so the server has no output left to
            // send.
            if arrived < 32 << 10 {
                return Ok(());
            }
        }
    }

    /// Sends a request whose arguments are separated by single spaces.
    pub(super) async fn send(&mut self, id: u64, line: &str) -> CheckResult<PendingRequest> {
        let words: Vec<&str> = line.split(' ').collect();
        let mut request = format!("*{}\r\n", words.len());
        request.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        let command = words.first().and_then(|name| table::find(name.as_bytes())).map(|it| it.name);
        let started_us = self.clock.now_us();
        self.sent.push(line.to_owned());
        let written = self.connection(id).stream.write_all(request.as_bytes()).await;
        written.map_err(|error| violation("sandbox/closed", format!("{line}: {error}")))?;
        Ok(PendingRequest { id, command, request: line.to_owned(), started_us, logged: json!({}) })
    }

    /// Waits for the next reply on a connection, and returns it with its length.
    pub(super) async fn reply(&mut self, id: u64) -> CheckResult<(Json, usize)> {
        for _ in 0..MAX_POLLS {
            if let Some(reply) = self.connection(id).replies.pop_front() {
                return Ok(reply);
            }
            self.drain_connections().await?;
        }
        let detail = format!("connection {id} got no reply after {:.80?}", self.sent.last());
        Err(violation("sandbox/no-reply", detail))
    }

    pub(super) fn predict_log_line(&mut self, mut pending: PendingRequest, reply: &Json) {
        if matches!(pending.command, Some("ESUB" | "EPSUB")) {
            extend(&mut pending.logged, json!({ "subscription": reply }));
        }
        let micros = self.clock.now_us() - pending.started_us;
        let outcome = error_code(reply).unwrap_or(if reply == "QUEUED" { "queued" } else { "ok" });
        self.log_request(pending, json!({ "outcome": outcome, "took_us": micros }));
    }

    /// Records the request log line that is expected for `pending`.
    pub(super) fn log_request(&mut self, pending: PendingRequest, mut line: Json) {
        let t_us = self.process.started_wall_us + pending.started_us - self.process.started_us;
        extend(&mut line, json!({ "t_us": t_us, "conn": pending.id, "cmd": pending.command }));
        let arguments = logged_arguments(&pending.request, text(field(&line, "outcome")));
        extend(&mut line, arguments);
        extend(&mut line, pending.logged);
        self.requests.expected.push(line);
    }

    /// Waits for the reply to a request, and records the expected request log line.
    pub(super) async fn finish_request(&mut self, pending: PendingRequest) -> CheckResult<Json> {
        let (reply, _) = self.reply(pending.id).await?;
        self.predict_log_line(pending, &reply);
        Ok(reply)
    }

    pub(super) async fn request(&mut self, id: u64, line: &str) -> CheckResult<Json> {
        let pending = self.send(id, line).await?;
        self.finish_request(pending).await
    }

    pub(super) async fn expect_error(&mut self, id: u64, line: &str, code: &str) -> CheckResult {
        ensure_eq("reply/error", line, error_code(&self.request(id, line).await?), Some(code))
    }

    pub(super) async fn info(&mut self, section: &str) -> CheckResult<Stats> {
        Stats::parse_info(text(&self.request(CONTROL, format!("INFO {section}").trim_end()).await?))
    }

    pub(super) async fn expect_reply(
        &mut self,
        id: u64,
        line: &str,
        expected: Json,
    ) -> CheckResult {
        let reply = self.request(id, line).await?;
        let is_name = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase());
        let name: Vec<&str> = line.split(' ').take(2).take_while(is_name).collect();
        ensure_json_eq(&format!("reply/{}", name.join("-").to_lowercase()), line, &reply, &expected)
    }
}
