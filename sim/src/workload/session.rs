//! A network client. It executes its plan over a connection that may break at any time, and passes every reply to the
//! checkers.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use sierradb_protocol::command::{Auth, Command, EAck, EUnsub, Hello, RespVersion};
use sierradb_protocol::reply::{EventPage, Frame, FrameEnd, StreamPage};
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::checks::AppendAttempt;
use super::context::{Phase, RunContext, now_ms, now_us, sleep_ms, timeout_after};
use super::message::{self, Message};
use super::paging::{EventPager, StreamPager};
use super::plan::{ClientPlan, Step};
use super::replies::{self, PendingReply};
use super::subscriber::Subscriber;
use super::wire::{RespConnection, WireError};
use crate::history::{AppendFailure, SeenEvent};
use crate::lane::everything::fleet::StartMode;
use crate::net::TurmoilNet;
use crate::oracle::ledger::OpId;
use crate::roles::command_table;
use crate::violation::{CheckResult, Violation, require};

/// Port of the servers.
pub const PORT: u16 = 9_090;

const CONNECT_MS: u64 = 1_000;

/// Reply timeout during the fault phase, after which the client drops the connection.
const TIMEOUT_MS: u64 = 2_000;

/// The same for a steady client. It is longer than the server's timeout of an append.
const STEADY_TIMEOUT_MS: u64 = 11_000;

/// Reply timeout after the faults have ended.
const HEALTHY_TIMEOUT_MS: u64 = 8_000;

const RETRY_MS: u64 = 40;

/// Delay before acknowledging pushed events, so that subscription flow-control windows sometimes fill up.
const ACK_DELAY_MS: u64 = 20;

/// Idle time after which the client sends a `PING`, because a dead connection is otherwise undetectable.
const HEARTBEAT_MS: u64 = 1_000;

/// How often a client that has finished its steps checks whether its subscriptions have caught up.
const POLL_MS: u64 = 50;

/// The state of one simulated network client.
pub struct Session {
    pub(super) ctx: Rc<RunContext>,
    pub(super) number: usize,
    pub(super) sent: Vec<OpId>,
    plan: ClientPlan,
    net: TurmoilNet,
    /// Number of connection attempts so far.
    dials: usize,
    /// The era (number of restores and recoveries) in which the client's positions are valid.
    era: usize,
    line: Option<Connection>,
    followers: Vec<Subscriber>,
    pub(super) event_pager: EventPager,
    pub(super) stream_pager: StreamPager,
}

struct Connection {
    wire: RespConnection,
    since_ms: u64,
    heard_ms: u64,
    answered_ms: u64,
    awaited: VecDeque<PendingReply>,
}

enum SessionError {
    Broken(WireError),
    Violation(Violation),
}

impl From<WireError> for SessionError {
    fn from(broken: WireError) -> Self {
        Self::Broken(broken)
    }
}

impl From<Violation> for SessionError {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

fn new_subscribers(plan: &ClientPlan, ctx: &RunContext) -> Vec<Subscriber> {
    let follower = |follow| Subscriber::new(follow, &ctx.world, ctx.world.partitions);
    plan.follows.iter().cloned().map(follower).collect()
}

/// Converts commands to argument lists, and records them in the command coverage.
fn encode_commands(ctx: &RunContext, commands: &[Command]) -> Vec<Vec<Bytes>> {
    let requests: Vec<_> = commands.iter().map(Command::to_args).collect();
    requests.iter().for_each(|it| command_table::record_coverage(&mut ctx.sent.borrow_mut(), it));
    requests
}

impl Session {
    /// Creates the client with the index `number`.
    pub fn new(ctx: Rc<RunContext>, number: usize, plan: ClientPlan, net: TurmoilNet) -> Self {
        let (followers, era) = (new_subscribers(&plan, &ctx), ctx.era());
        let (event_pager, stream_pager) = Default::default();
        let (sent, line, dials) = (Vec::new(), None, 0);
        Self {
            ctx,
            number,
            sent,
            plan,
            net,
            dials,
            era,
            line,
            followers,
            event_pager,
            stream_pager,
        }
    }

    /// Carries out the plan.
    pub async fn run(mut self) {
        if let Err(violation) = self.run_plan().await {
            self.ctx.report_violation(violation, now_us());
        }
    }

    async fn run_plan(&mut self) -> CheckResult {
        let steps = std::mem::take(&mut self.plan.steps);
        for (done, step) in steps.iter().enumerate() {
            self.ctx.set_activity(self.number, || format!("step {done} of {}", steps.len()));
            if self.plan.is_steady && self.ctx.faults_ended() {
                break;
            }
            // Once the faults are over, run the remaining steps without long waits.
            let wait_ms =
                if self.ctx.faults_ended() { step.wait_ms.min(POLL_MS) } else { step.wait_ms };
            self.idle(wait_ms).await?;
            self.step(step).await?;
        }
        if self.plan.is_steady {
            self.await_replies().await?;
        }
        self.ctx.busy.set(self.ctx.busy.get().saturating_sub(1));
        self.ctx.set_activity(self.number, || "draining its subscriptions".to_owned());
        while !self.may_end() {
            self.idle(POLL_MS).await?;
        }
        self.ctx.set_activity(self.number, || "done".to_owned());
        self.disconnect("op.hang_up");
        self.ctx.active.set(self.ctx.active.get().saturating_sub(1));
        Ok(())
    }

    /// Returns whether the client may finish: it has no subscriptions, or all writers are done and it has caught up.
    fn may_end(&self) -> bool {
        self.followers.is_empty()
            || (self.ctx.faults_ended()
                && self.ctx.busy.get() == 0
                && self.followers.iter().all(|follower| follower.is_caught_up(&self.ctx.world)))
    }

    /// Waits for `ms` while handling pushes.
    async fn idle(&mut self, ms: u64) -> CheckResult {
        let until = now_ms() + ms;
        while now_ms() < until {
            if self.followers.is_empty() {
                sleep_ms(until - now_ms()).await;
                return Ok(());
            }
            self.connect().await?;
            let rest = until.saturating_sub(now_ms()).clamp(1, ACK_DELAY_MS);
            let heard = timeout_after(rest, self.receive(usize::MAX)).await;
            self.handle_io_result(heard.unwrap_or(Ok(())))?;
            let acknowledged = self.acknowledge().await;
            self.handle_io_result(acknowledged)?;
            if self.line.as_ref().is_some_and(|line| self.needs_ping(line)) {
                let asked = self.send(Command::Ping(None), PendingReply::Pong).await;
                self.handle_io_result(asked)?;
                self.await_replies().await?;
            }
        }
        Ok(())
    }

    /// Returns whether an idle connection needs a `PING`. Pings stop once the server has replied after the faults,
    /// because a request could mask a lost wakeup in the server.
    fn needs_ping(&self, line: &Connection) -> bool {
        !self.has_post_fault_reply(line) && now_ms() > line.heard_ms + HEARTBEAT_MS
    }

    fn has_post_fault_reply(&self, line: &Connection) -> bool {
        matches!(self.ctx.phase.get(), Phase::Quiet(from) if line.answered_ms > from)
    }

    /// Sends the acknowledgements and unsubscribes that are due. The model's window advances only here, so earlier
    /// pushes are checked against the old window.
    async fn acknowledge(&mut self) -> Result<(), SessionError> {
        let is_calm = self.line.as_ref().is_some_and(|line| self.has_post_fault_reply(line));
        for at in 0..self.followers.len() {
            let due = self.followers.get_mut(at).and_then(Subscriber::take_due_ack);
            if let Some((subscription_id, cursor)) = due {
                let command = Command::EAck(EAck { subscription_id, cursor });
                self.send(command, PendingReply::Acknowledgement).await?;
            }
            if let Some(subscription_id) =
                self.followers.get_mut(at).and_then(|it| it.take_due_unsubscribe(is_calm))
            {
                let command = Command::EUnsub(EUnsub { subscription_id });
                self.send(command, PendingReply::End(at)).await?;
            }
        }
        Ok(())
    }

    async fn await_replies(&mut self) -> CheckResult {
        let answered = timeout_after(self.timeout_ms(), self.receive(0)).await;
        match answered {
            Some(result) => self.handle_io_result(result),
            None => self.on_timeout(),
        }
    }

    async fn step(&mut self, step: &Step) -> CheckResult {
        self.connect().await?;
        let mut commands = Vec::with_capacity(step.requests.len());
        for (nth, request) in (0..).zip(&step.requests) {
            commands.extend(super::requests::prepare(self, step.number, nth, request)?);
        }
        let (commands, awaited): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        let Some(line) = &mut self.line else { return Ok(()) };
        line.awaited.extend(awaited);
        let sent = line.wire.send(&encode_commands(&self.ctx, &commands)).await;
        let sent = sent.map_err(SessionError::from);
        self.handle_io_result(sent)?;
        if step.hangs_up {
            self.disconnect("op.hang_up");
            return Ok(());
        }
        if self.plan.is_steady { Ok(()) } else { self.await_replies().await }
    }

    fn timeout_ms(&self) -> u64 {
        if self.ctx.faults_ended() {
            HEALTHY_TIMEOUT_MS
        } else if self.plan.is_steady {
            STEADY_TIMEOUT_MS
        } else {
            TIMEOUT_MS
        }
    }

    /// Handles a reply timeout. It is a violation if the connection was opened after the servers became healthy.
    fn on_timeout(&mut self) -> CheckResult {
        if let (Phase::Quiet(from_ms), Some(line)) = (self.ctx.phase.get(), &self.line)
            && line.since_ms > from_ms
        {
            let awaited = line.awaited.front();
            let detail = format!(
                "no reply within {HEALTHY_TIMEOUT_MS} ms from a healthy server: {awaited:?}"
            );
            return Err(Violation::new("liveness", "unanswered", detail));
        }
        self.disconnect("op.timeout");
        Ok(())
    }

    /// Connects and subscribes, retrying until it succeeds.
    async fn connect(&mut self) -> CheckResult {
        if self.era != self.ctx.era() {
            self.disconnect("op.broken");
        }
        while self.line.is_none() {
            let fleet = &self.ctx.fleet;
            // Reconnect to the same server until the cluster's membership changes. After that, rotate through the
            // members.
            let choice = self.number + if fleet.has_changed() { self.dials } else { 0 };
            self.dials += 1;
            let name = &fleet.machine(fleet.member(choice as u64)).name;
            match timeout_after(CONNECT_MS, self.net.dial(name, PORT)).await {
                Some(Ok(stream)) => {
                    if self.era != self.ctx.era() {
                        self.enter_era();
                    }
                    let wire = RespConnection::new(stream);
                    let awaited = VecDeque::new();
                    let now_ms = now_ms();
                    let [since_ms, heard_ms, answered_ms] = [now_ms; 3];
                    self.line = Some(Connection { wire, since_ms, heard_ms, answered_ms, awaited });
                    self.ctx.trace_event(self.number, "op.connect", &[]);
                    let greeted = timeout_after(self.timeout_ms(), self.handshake()).await;
                    match greeted {
                        Some(result) => self.handle_io_result(result)?,
                        None => self.on_timeout()?,
                    }
                }
                Some(Err(_)) | None => sleep_ms(RETRY_MS).await,
            }
        }
        Ok(())
    }

    /// Resets the client's subscriptions, cursors and append history after a restore or recovery.
    fn enter_era(&mut self) {
        self.era = self.ctx.era();
        self.followers = new_subscribers(&self.plan, &self.ctx);
        (self.event_pager, self.stream_pager) = Default::default();
        self.sent.clear();
    }

    async fn handshake(&mut self) -> Result<(), SessionError> {
        let login = self.ctx.login.clone();
        let auth = login
            .map(|(user, password)| Auth { user: Some(user.into()), password: password.into() });
        if self.plan.is_resp2 {
            if let Some(auth) = auth {
                self.send(Command::Auth(auth), PendingReply::Acknowledgement).await?;
            }
            return self.receive(0).await;
        }
        let hello = Hello { version: Some(RespVersion::V3), auth, ..Hello::default() };
        self.send(Command::Hello(hello), PendingReply::Hello).await?;
        self.receive(0).await?;
        for at in 0..self.followers.len() {
            let Some(follower) = self.followers.get_mut(at).filter(|it| !it.is_over) else {
                continue;
            };
            let command = follower.subscribe_command(&self.ctx.world)?;
            self.ctx.trace_event(self.number, "sub.start", &[("sub", at as u64 + 1)]);
            self.ctx
                .trace
                .borrow_mut()
                .annotate(|| format!(" | {}", command.to_args().join(&b' ').escape_ascii()));
            self.send(command, PendingReply::Subscription(at)).await?;
            self.receive(0).await?;
        }
        Ok(())
    }

    async fn send(&mut self, command: Command, awaited: PendingReply) -> Result<(), SessionError> {
        let Some(line) = &mut self.line else { return Ok(()) };
        line.awaited.push_back(awaited);
        Ok(line.wire.send(&encode_commands(&self.ctx, &[command])).await?)
    }

    /// Handles replies and pushes until at most `rest` replies are outstanding, or indefinitely if `rest` is
    /// `usize::MAX`.
    async fn receive(&mut self, rest: usize) -> Result<(), SessionError> {
        while let Some(line) = &mut self.line {
            if line.awaited.len() <= rest && rest != usize::MAX {
                return Ok(());
            }
            let value = line.wire.next().await?;
            if self.era != self.ctx.era() {
                let ended = WireError::Ended("the server belongs to an earlier era".to_owned());
                return Err(ended.into());
            }
            line.heard_ms = now_ms();
            match value {
                Value::Push(items) => match self.subscriber_index(&items) {
                    Some(at) => self.on_pubsub_frame(at, &items)?,
                    None => self.on_push(&Value::Push(items)).await?,
                },
                value => {
                    line.answered_ms = line.heard_ms;
                    let unasked = || {
                        let detail = format!("a reply without a request: {value:?}");
                        Violation::new("wire", "unasked", detail)
                    };
                    let awaited = line.awaited.pop_front().ok_or_else(unasked)?;
                    self.on_reply(awaited, &value)?;
                }
            }
        }
        Ok(())
    }

    fn on_reply(&mut self, awaited: PendingReply, value: &Value) -> CheckResult {
        match awaited {
            PendingReply::Hello => {
                let is_greeting = matches!(value, Value::Map(_));
                require(is_greeting, "wire", "hello", || format!("got the reply {value:?}"))
            }
            PendingReply::Subscription(at) => {
                let id = replies::subscription_id(value);
                match (id, self.followers.get_mut(at)) {
                    (Some(id), Some(follower)) => follower.on_subscribed(id, &self.ctx.world),
                    _ => self.on_subscribe_error(at, value),
                }
            }
            PendingReply::End(at) => {
                // Accept `NOTFOUND` too, because the server may just have ended the subscription. Either way, no frame
                // of the subscription may follow this reply.
                self.followers.get_mut(at).into_iter().for_each(|it| it.id = None);
                let is_end = matches!(
                    value,
                    Value::Simple(_) | Value::Error { code: ErrorCode::NotFound, .. }
                );
                require(is_end, "wire", "unsubscribed", || format!("got the reply {value:?}"))
            }
            PendingReply::EventPage(cursor) if !matches!(value, Value::Error { .. }) => {
                let page = EventPage::read(value).map_err(replies::parse_violation(value))?;
                self.event_pager.check_page(&self.ctx.world, &cursor, page)
            }
            PendingReply::StreamPage(cursor) if !matches!(value, Value::Error { .. }) => {
                let page = StreamPage::read(value).map_err(replies::parse_violation(value))?;
                self.stream_pager.check_page(&self.ctx.world, &cursor, page)
            }
            other => replies::check_reply(&self.ctx, self.number, other, value),
        }
    }

    fn subscriber_index(&self, items: &[Value]) -> Option<usize> {
        let name = items.get(1)?.bytes().ok()?;
        self.followers.iter().position(|follower| follower.channel.as_ref() == Some(&name))
    }

    /// Handles a pub/sub frame, which must be a `SUBSCRIBE` confirmation or a message. Client libraries would
    /// misinterpret any other kind of frame.
    fn on_pubsub_frame(&mut self, at: usize, items: &[Value]) -> CheckResult {
        let kind = items.first().and_then(|kind| kind.bytes().ok()).unwrap_or_default();
        let Some(follower) = self.followers.get_mut(at) else { return Ok(()) };
        let awaited = self.line.as_mut().map(|line| &mut line.awaited);
        match (kind.as_ref(), awaited.and_then(|it| it.pop_front_if(|it| it.is_subscription(at)))) {
            (b"subscribe", Some(_)) => {
                follower.on_subscribed(Uuid::from_u128(at as u128), &self.ctx.world)
            }
            (b"message", None) => {
                let text = items.get(2).and_then(|text| text.bytes().ok()).unwrap_or_default();
                match message::parse(&text)? {
                    Message::Event(seen) => {
                        record_push(&self.ctx, self.number, at, &seen)?;
                        follower.on_message(&self.ctx.world, &seen)
                    }
                    Message::Error(why) => {
                        follower.is_over = true;
                        self.ctx.world.check_read_error(None, &why)
                    }
                }
            }
            _ => Err(Violation::new("wire", "push", format!("unexpected push {items:?}"))),
        }
    }

    fn on_subscribe_error(&mut self, at: usize, value: &Value) -> CheckResult {
        match value {
            Value::Error { code: ErrorCode::TryAgain, .. } => Ok(()),
            // Reconnect and retry, because without a leader the server cannot determine the subscription's start
            // position.
            Value::Error { code: ErrorCode::ClusterDown, .. }
                if self.ctx.fleet.machines.len() > 1
                    || self.ctx.fleet.machine(0).launch.get() != StartMode::Single =>
            {
                self.disconnect("op.hang_up");
                Ok(())
            }
            // The resume position is beyond the end of the log, because a faulty disk lost events that the client had
            // already received.
            Value::Error { code: ErrorCode::InvalidArg, text }
                if text.contains("begins with event") && self.has_lost_events(at) =>
            {
                self.followers.get_mut(at).into_iter().for_each(|it| it.is_over = true);
                Ok(())
            }
            Value::Error { code: ErrorCode::ReadErr, text } => {
                self.ctx.world.check_read_error(None, text)?;
                self.followers.get_mut(at).into_iter().for_each(|it| it.is_over = true);
                Ok(())
            }
            other => {
                Err(Violation::new("wire", "subscription", format!("got the reply {other:?}")))
            }
        }
    }

    /// Returns whether the subscription with index `at` may have received events that a disk fault later destroyed.
    fn has_lost_events(&self, at: usize) -> bool {
        let partitions = self.followers.get(at).map(Subscriber::partitions);
        partitions.into_iter().flatten().any(|it| self.ctx.world.may_be_corrupt(it))
    }

    async fn on_push(&mut self, value: &Value) -> Result<(), SessionError> {
        let broken = |text: String| SessionError::Violation(Violation::new("wire", "push", text));
        let frame = Frame::read(value).map_err(|error| broken(format!("{error}: {value:?}")))?;
        let id = match frame {
            // The follower checks each gap at its next event, and the role `forget` checks the counts.
            Frame::Trimmed { .. } => return Ok(()),
            Frame::Subscribed { subscription_id: id, .. }
            | Frame::Event { subscription_id: id, .. }
            | Frame::Ahead { subscription_id: id, .. }
            | Frame::Ended { subscription_id: id, .. } => id,
        };
        let mut followers = self.followers.iter_mut().enumerate();
        let Some((at, follower)) = followers.find(|(_, follower)| follower.id == Some(id)) else {
            return Err(broken(format!("a frame of an unknown subscription: {value:?}")));
        };
        match frame {
            // Ignore `Ahead` frames: after data loss, the log may end before the client's position. Other checkers
            // decide whether the loss was acceptable.
            Frame::Subscribed { .. } | Frame::Ahead { .. } | Frame::Trimmed { .. } => {}
            Frame::Event { cursor, event, .. } => {
                let seen = replies::to_seen_event(&event);
                record_push(&self.ctx, self.number, at, &seen)?;
                follower.on_event(&self.ctx.world, cursor, &seen)?;
            }
            Frame::Ended { end, next_cursor, text, .. } => {
                follower.on_ended(next_cursor)?;
                if end == FrameEnd::Error {
                    self.ctx.world.check_read_error(None, &text)?;
                    follower.is_over = true;
                }
            }
        }
        Ok(())
    }

    /// Handles the result of connection I/O: propagates violations, and drops a broken connection.
    fn handle_io_result(&mut self, result: Result<(), SessionError>) -> CheckResult {
        match result {
            Ok(()) => Ok(()),
            Err(SessionError::Violation(violation)) => Err(violation),
            Err(SessionError::Broken(WireError::Malformed(text))) => {
                Err(Violation::new("wire", "malformed", text))
            }
            Err(SessionError::Broken(WireError::Ended(_))) => {
                self.disconnect("op.broken");
                Ok(())
            }
        }
    }

    /// Drops the connection, and marks the outcome of its in-flight appends as unknown.
    fn disconnect(&mut self, kind: &str) {
        let Some(line) = self.line.take() else { return };
        self.ctx.trace_event(self.number, kind, &[("unanswered", line.awaited.len() as u64)]);
        self.followers.iter_mut().for_each(|follower| follower.id = None);
        let boot = self.ctx.world.disks.boot_count();
        for awaited in line.awaited {
            if let PendingReply::Append { attempt, .. } = awaited {
                let attempt = AppendAttempt { boot, ..attempt };
                let lost =
                    self.ctx.world.check_failure(attempt, &AppendFailure::Unknown, "no reply");
                lost.into_iter().for_each(drop);
            }
        }
    }
}

/// Traces, counts and checks an event that subscription `at` of a client has received.
fn record_push(ctx: &RunContext, client: usize, at: usize, seen: &SeenEvent) -> CheckResult {
    let fields = [("sub", at as u64 + 1), ("p", seen.partition.into()), ("seq", seen.sequence)];
    ctx.trace_event(client, "sub.event", &fields);
    ctx.pushes.set(ctx.pushes.get() + 1);
    ctx.world.check_event(seen).map(drop)
}
