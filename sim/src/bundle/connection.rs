//! A connection of the replay, which gets exactly one reply for each request and discards push frames.

use bytes::Bytes;
use sierradb_io::{Io, Stream};
use sierradb_protocol::command::Flag;
use sierradb_protocol::{Command, Value};

use crate::roles::split_args;
use crate::violation::{CheckResult, Violation};
use crate::workload::context::timeout_after;
use crate::workload::wire::{RespConnection, WireError};

pub(super) const PORT: u16 = 9_090;

/// A request without a reply after this long is a violation.
const TIMEOUT_MS: u64 = 120_000;

pub(super) struct Connection {
    wire: RespConnection<Box<dyn Stream>>,
    /// The RESP version, if it is known.
    resp: Option<u8>,
    /// The requests since `MULTI`, while a transaction is open.
    queue: Option<Vec<Command>>,
}

/// A request with its reply.
pub(super) struct Exchange {
    pub(super) command: Command,
    /// For `EXEC`, the requests of its transaction.
    pub(super) queued: Vec<Command>,
    pub(super) reply: Value,
    pub(super) reply_len: usize,
}

impl Exchange {
    /// Returns the outcome in the terms of the request log.
    pub(super) fn outcome(&self) -> &'static str {
        match &self.reply {
            Value::Error { code, .. } => code.as_str(),
            Value::Simple(word) if word == "QUEUED" => "queued",
            _ => "ok",
        }
    }
}

impl Connection {
    pub(super) async fn open(io: &Io) -> CheckResult<Self> {
        let stream = io.net().connect("127.0.0.1", PORT).await;
        let stream = stream.map_err(|error| wire_violation(WireError::Ended(error.to_string())))?;
        Ok(Self { wire: RespConnection::new(stream), resp: None, queue: None })
    }

    /// Sends a request in the RESP version `resp`, and waits for its reply.
    pub(super) async fn request(&mut self, command: Command, resp: u8) -> CheckResult<Exchange> {
        if self.queue.is_none() && self.resp.replace(resp) != Some(resp) {
            self.round_trip(&[split_args(&format!("HELLO {resp}"))]).await?;
        }
        let spec = command.spec();
        let is_of_subscriptions = spec.flags.contains(&Flag::PubSub) && self.queue.is_none();
        if is_of_subscriptions {
            // Read pending push frames first, because a request can only acknowledge frames that were sent.
            while timeout_after(0, self.wire.next())
                .await
                .transpose()
                .map_err(wire_violation)?
                .is_some()
            {}
        }
        let reply = if is_of_subscriptions && spec.group == "pubsub" {
            // Channels are confirmed with any number of push frames, so a `PING` marks their end.
            let first = self.round_trip(&[command.to_args(), split_args("PING")]).await?;
            if first.text() != Ok("PONG") {
                self.reply().await?;
            }
            first
        } else {
            self.round_trip(&[command.to_args()]).await?
        };
        let mut exchange =
            Exchange { command, queued: Vec::new(), reply, reply_len: self.wire.last_len() };
        match (spec.name, exchange.outcome()) {
            (_, "queued") => self.queue.get_or_insert_default().push(exchange.command.clone()),
            ("MULTI", "ok") => self.queue = Some(Vec::new()),
            ("EXEC", _) => exchange.queued = self.queue.take().unwrap_or_default(),
            ("DISCARD", _) => self.queue = None,
            ("HELLO" | "RESET", "ok") => (self.resp, self.queue) = (None, None),
            _ => {}
        }
        Ok(exchange)
    }

    pub(super) async fn discard_multi(&mut self) -> CheckResult {
        if self.queue.take().is_some() {
            self.round_trip(&[Command::Discard.to_args()]).await?;
        }
        Ok(())
    }

    async fn round_trip(&mut self, requests: &[Vec<Bytes>]) -> CheckResult<Value> {
        self.wire.send(requests).await.map_err(wire_violation)?;
        self.reply().await
    }

    async fn reply(&mut self) -> CheckResult<Value> {
        loop {
            let silent = || Violation::new("liveness", "stuck", "the server did not reply");
            let value = timeout_after(TIMEOUT_MS, self.wire.next()).await.ok_or_else(silent)?;
            match value.map_err(wire_violation)? {
                Value::Push(_) => {}
                reply => return Ok(reply),
            }
        }
    }
}

fn wire_violation(error: WireError) -> Violation {
    match error {
        WireError::Ended(text) => Violation::new("liveness", "connection-ended", text),
        WireError::Malformed(text) => Violation::new("wire", "malformed", text),
    }
}
