//! Connections to the sandbox server. Every request and every byte passes through here and is entered in the model.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use serde_json::{Value as Json, json};
use sierradb_io::{Prng, Stream};
use sierradb_protocol::Value;
use sierradb_protocol::command::table;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

use super::model::{Counters, SlowEntry};
use super::subscriptions::Subscription;
use super::{CONTROL, PORT, Sandbox, settle};
use crate::roles::monitor::compare::{
    error_code, extend, items, json_of, pick, same_json, text, violation,
};
use crate::violation::{Checked, Violation};
use crate::workload::resp::{self, Unread};

/// How often the sandbox lets the server run before it gives up on a reply.
const PATIENCE: u32 = 200;

/// A connection, with what the server must report about it.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    /// Replies that have arrived, each with its length.
    pub(super) replies: VecDeque<(Json, usize)>,
    /// Whether the server has closed it.
    pub(super) is_closed: bool,
    pub(super) shown: Shown,
    pub(super) subscriptions: Vec<Subscription>,
}

/// The fields of a line of `CLIENT LIST`.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) address: String,
    pub(super) name: String,
    pub(super) library: [String; 2],
    pub(super) user: &'static str,
    pub(super) resp: u64,
    pub(super) opened_us: u64,
    pub(super) active_us: u64,
    pub(super) command: Option<String>,
    pub(super) channels: u64,
    pub(super) patterns: u64,
    /// The number of commands that wait for `EXEC`, inside a transaction.
    pub(super) queued: Option<u64>,
}

/// A request whose reply was not taken yet.
pub(super) struct Pending {
    pub(super) id: u64,
    command: Option<&'static str>,
    started_us: u64,
    /// The stream that the slow log names.
    pub(super) stream: Option<String>,
    /// The fields of its line in the request log, except those that every line has.
    pub(super) logged: Json,
    /// Whether the server must refuse it without running it.
    pub(super) is_rejected: bool,
}

/// Takes the bytes that have arrived, without letting other tasks run. Returns whether the stream has ended.
pub(super) fn take_arrived(stream: &mut Box<dyn Stream>, input: &mut Vec<u8>) -> bool {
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
    /// The number of its subscriptions, channels and patterns.
    pub(super) fn subscribed(&self) -> u64 {
        self.subscriptions.len() as u64 + self.shown.channels + self.shown.patterns
    }

    /// Decodes what has arrived, and returns whether there was anything. Event frames are marked with `round`.
    pub(super) fn receive(
        &mut self,
        counters: &mut Counters,
        round: u64,
    ) -> Result<bool, Violation> {
        let before = self.input.len();
        self.is_closed |= take_arrived(&mut self.stream, &mut self.input);
        let (arrived, mut used) = (self.input.len() - before, 0);
        counters.output_bytes += arrived as u64;
        loop {
            let (value, len) = match resp::value(self.input.get(used..).unwrap_or_default()) {
                Ok(decoded) => decoded,
                Err(Unread::Short(_)) => break,
                Err(Unread::Malformed(what)) => return Err(violation("sandbox/reply", what)),
            };
            used += len;
            let reply = json_of(&value);
            match (value, items(&reply)) {
                (Value::Push(_), [kind, id, _, event]) if kind == "event" => {
                    counters.events_sent += 1;
                    counters.push_bytes += len as u64;
                    let mut all = self.subscriptions.iter_mut();
                    // The first events can arrive together with the id of a new subscription.
                    if let Some(it) = all.find(|it| it.id == text(id) || it.id.is_empty()) {
                        it.receive(event, round);
                    }
                }
                _ => self.replies.push_back((reply, len)),
            }
        }
        self.input.drain(..used);
        Ok(arrived > 0)
    }
}

impl Sandbox {
    /// Opens a socket to a port of the sandbox.
    pub(super) async fn dial(&self, port: u16) -> Result<Box<dyn Stream>, Violation> {
        let stream = self.io.net().connect("127.0.0.1", port).await;
        stream.map_err(|error| violation("sandbox/connect", error.to_string()))
    }

    /// Opens a connection that the server must accept, and returns its id. It closes another one if there is no room.
    pub(super) async fn connect(&mut self) -> Result<u64, Violation> {
        self.make_room().await;
        let stream = self.dial(PORT).await?;
        let now_us = self.clock.now_us();
        let shown = Shown {
            address: stream.local_addr().to_string(),
            user: "default",
            resp: self.setup.number("network.default_protocol"),
            opened_us: now_us,
            active_us: now_us,
            ..Shown::default()
        };
        let (input, replies, subscriptions) = Default::default();
        let connection =
            Connection { stream, input, replies, is_closed: false, shown, subscriptions };
        self.process.accepted += 1;
        self.connections.insert(self.process.accepted, connection);
        settle().await;
        Ok(self.process.accepted)
    }

    /// Closes the newest connection if the server has no room for another one.
    pub(super) async fn make_room(&mut self) {
        if self.connections.len() as u64 >= self.setup.max_clients {
            self.connections.pop_last();
            settle().await;
        }
    }

    /// Closes a connection.
    pub(super) async fn close(&mut self, id: u64) {
        self.connections.remove(&id);
        settle().await;
    }

    /// A connection other than [`CONTROL`], which may be a new one.
    pub(super) async fn any_connection(&mut self, draw: &mut Prng) -> Result<u64, Violation> {
        let ids: Vec<u64> = self.connections.keys().copied().filter(|id| *id != CONTROL).collect();
        if ids.is_empty() || draw.chance(1, 4) {
            self.connect().await
        } else {
            Ok(pick(draw, &ids))
        }
    }

    /// The same, switched to RESP3.
    pub(super) async fn resp3_connection(&mut self, draw: &mut Prng) -> Result<u64, Violation> {
        let id = self.any_connection(draw).await?;
        if self.connection(id).shown.resp != 3 {
            self.ask(id, "HELLO 3").await?;
            self.connection(id).shown.resp = 3;
        }
        Ok(id)
    }

    pub(super) fn connection(&mut self, id: u64) -> &mut Connection {
        self.connections.get_mut(&id).expect("steps use only open connections")
    }

    /// Lets the server run, and reads from all connections, until nothing more arrives.
    pub(super) async fn pump(&mut self) -> Checked {
        self.round += 1;
        loop {
            settle().await;
            let sent_before = self.process.counters.output_bytes;
            for connection in self.connections.values_mut() {
                connection.receive(&mut self.process.counters, self.round)?;
            }
            // The server can have more to send only if it has filled a socket.
            if self.process.counters.output_bytes - sent_before < 32 << 10 {
                return Ok(());
            }
        }
    }

    /// Sends a request whose arguments are separated by single spaces.
    pub(super) async fn send(&mut self, id: u64, line: &str) -> Result<Pending, Violation> {
        let words: Vec<&str> = line.split(' ').collect();
        let mut request = format!("*{}\r\n", words.len());
        request.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        let command = words.first().and_then(|name| table::find(name.as_bytes())).map(|it| it.name);
        let started_us = self.clock.now_us();
        self.process.counters.input_bytes += request.len() as u64;
        self.sent.push(line.to_owned());
        let connection = self.connection(id);
        connection.shown.active_us = started_us;
        if connection.shown.queued.is_none() {
            connection.shown.command = command.map(str::to_lowercase);
        }
        let written = connection.stream.write_all(request.as_bytes()).await;
        written.map_err(|error| violation("sandbox/closed", format!("{line}: {error}")))?;
        Ok(Pending { id, command, started_us, stream: None, logged: json!({}), is_rejected: false })
    }

    /// Waits for the next reply on a connection, and returns it with its length.
    pub(super) async fn reply(&mut self, id: u64) -> Result<(Json, usize), Violation> {
        for _ in 0..PATIENCE {
            if let Some(reply) = self.connection(id).replies.pop_front() {
                return Ok(reply);
            }
            self.pump().await?;
        }
        let command = &self.connection(id).shown.command;
        Err(violation("sandbox/no-reply", format!("connection {id} got no reply to {command:?}")))
    }

    /// Enters a request that has ended with `reply` in the model.
    pub(super) fn record(&mut self, pending: Pending, reply: &Json) {
        let micros = self.clock.now_us() - pending.started_us;
        let (code, is_queued) = (error_code(reply), reply == "QUEUED");
        if !is_queued {
            let ran = (!pending.is_rejected).then_some(micros);
            self.process.counters.count(pending.command, ran, code);
        }
        if let Some(command) = pending.command.filter(|name| *name != "EREAD") {
            let ended_wall_us = self.clock.wall_us();
            let shown = &self.connection(pending.id).shown;
            let (address, client_name) = (shown.address.clone(), shown.name.clone());
            let (command, stream) = (command.to_owned(), pending.stream.clone());
            let error = code.unwrap_or_default().to_owned();
            let entry = SlowEntry {
                id: 0,
                ended_wall_us,
                micros,
                command,
                stream,
                address,
                client_name,
                error,
            };
            self.process.time(entry);
        }
        let outcome = code.unwrap_or(if is_queued { "queued" } else { "ok" });
        self.log_request(pending, json!({ "outcome": outcome, "took_us": micros }));
    }

    /// Adds the line that the request log must get for a request.
    pub(super) fn log_request(&mut self, pending: Pending, mut line: Json) {
        let t_us = self.process.started_wall_us + pending.started_us - self.process.started_us;
        extend(&mut line, json!({ "t_us": t_us, "conn": pending.id, "cmd": pending.command }));
        extend(&mut line, pending.logged);
        self.requests.expected.push(line);
    }

    /// Waits for the reply to a request, and enters the request in the model.
    pub(super) async fn finish(&mut self, pending: Pending) -> Result<Json, Violation> {
        let (reply, _) = self.reply(pending.id).await?;
        self.record(pending, &reply);
        Ok(reply)
    }

    /// Sends a request and returns its reply.
    pub(super) async fn ask(&mut self, id: u64, line: &str) -> Result<Json, Violation> {
        let pending = self.send(id, line).await?;
        self.finish(pending).await
    }

    /// Sends a request and checks its reply.
    pub(super) async fn expect(&mut self, id: u64, line: &str, expected: Json) -> Checked {
        let reply = self.ask(id, line).await?;
        let is_name = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase());
        let name: Vec<&str> = line.split(' ').take(2).take_while(is_name).collect();
        same_json(&format!("reply/{}", name.join("-").to_lowercase()), line, &reply, &expected)
    }
}
