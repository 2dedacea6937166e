//! A role's connection to a server. `sim run --log sim=debug` prints its requests and replies.

use std::rc::Rc;

use bytes::Bytes;
use sierradb_protocol::Value;

use super::command_table;
use crate::violation::Violation;
use crate::workload::context::{RunContext, now_ms, now_us, timeout_after};
use crate::workload::wire::{RespConnection, WireError};

/// The reply timeout of [`Link::request`] while faults are injected.
const TIMEOUT_MS: u64 = 2_000;

const HEALTHY_TIMEOUT_MS: u64 = 10_000;

/// A connection to a server. It is treated as closed once a restore or recovery replaces the database.
#[derive(Debug)]
pub struct Link {
    /// The index of the machine that the server runs on.
    pub machine: usize,
    /// The time when the connection was opened.
    pub since_ms: u64,
    ctx: Rc<RunContext>,
    era: usize,
    /// `None` once the connection has ended.
    wire: Option<RespConnection>,
}

/// Splits a request into its arguments at spaces.
pub fn split_args(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

impl Link {
    pub(super) fn new(ctx: Rc<RunContext>, machine: usize, wire: RespConnection) -> Self {
        Self { machine, since_ms: now_ms(), era: ctx.era(), ctx, wire: Some(wire) }
    }

    /// Returns whether the connection may still deliver replies.
    pub fn is_open(&self) -> bool {
        self.wire.is_some() && self.era == self.ctx.era()
    }

    /// Closes the connection without reading the outstanding replies.
    pub fn close(&mut self) {
        self.wire = None;
    }

    /// Sends requests in one write. If that fails, the link is closed.
    pub async fn send(&mut self, requests: &[Vec<Bytes>]) {
        tracing::debug!("to n{}: {:.1000}", self.machine + 1, format!("{requests:?}"));
        requests
            .iter()
            .for_each(|it| command_table::record_coverage(&mut self.ctx.sent.borrow_mut(), it));
        if let Some(wire) = &mut self.wire
            && wire.send(requests).await.is_err()
        {
            self.close();
        }
    }

    /// Sends bytes that need not be a valid request.
    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        tracing::debug!("to n{}: {:.1000}", self.machine + 1, bytes.escape_ascii().to_string());
        if let Some(wire) = &mut self.wire
            && wire.send_bytes(bytes).await.is_err()
        {
            self.close();
        }
    }

    /// Returns the next reply or push message, or `None` if the link is closed or nothing arrives within `ms`. Invalid
    /// RESP is reported as a violation.
    pub async fn next(&mut self, ms: u64) -> Option<Value> {
        match timeout_after(ms, self.wire.as_mut()?.next()).await? {
            Ok(value) if self.is_open() => {
                tracing::debug!("from n{}: {:.1000}", self.machine + 1, format!("{value:?}"));
                return Some(value);
            }
            Err(WireError::Malformed(text)) => {
                self.ctx.report_violation(Violation::new("wire", "malformed", text), now_us());
            }
            Ok(_) | Err(WireError::Ended(_)) => {}
        }
        self.close();
        None
    }

    /// Sends one request and returns the next value. If none arrives in time, the link is closed.
    pub async fn request(&mut self, request: Vec<Bytes>) -> Option<Value> {
        self.send(&[request]).await;
        let ms = if self.ctx.faults_ended() { HEALTHY_TIMEOUT_MS } else { TIMEOUT_MS };
        self.reply(ms).await
    }

    /// Returns the next value. If none arrives within `ms`, the link is closed.
    pub async fn reply(&mut self, ms: u64) -> Option<Value> {
        let reply = self.next(ms).await;
        if reply.is_none() {
            self.close();
        }
        reply
    }

    /// Splits `line` with [`split_args`], sends it as one request, and waits at most `ms` for the reply.
    pub async fn request_within(&mut self, line: &str, ms: u64) -> Option<Value> {
        self.send(&[split_args(line)]).await;
        self.reply(ms).await
    }

    /// Calls [`Link::request`] with the words of `line`.
    pub async fn request_line(&mut self, line: &str) -> Option<Value> {
        self.request(split_args(line)).await
    }
}
