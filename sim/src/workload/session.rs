//! A network client. It executes its plan over a connection that may break at any time, and passes every reply to the
//! checkers.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use sierradb_protocol::command::{Auth, Command, EAck, EUnsub, Hello, RespVersion};
use sierradb_protocol::reply::{FoundPage, Frame, FrameEnd, StreamPage};
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::answer::{self, Awaited};
use super::follower::Follower;
use super::judge::Attempt;
use super::message::{self, Message};
use super::plan::{ClientPlan, Request, Step};
use super::stage::{Phase, Stage, now_ms, now_us, sleep_ms, within_ms};
use super::tour::{EventTour, StreamTour};
use super::wire::{Broken, Wire};
use crate::history::Failure;
use crate::lane::everything::fleet::Launch;
use crate::net::WorldNet;
use crate::oracle::ledger::OpId;
use crate::roles::table;
use crate::violation::{Checked, Violation, require};

/// Port of the servers.
pub const PORT: u16 = 9_090;

/// How long a client waits for a connection.
const CONNECT_MS: u64 = 1_000;

/// Reply timeout during the fault phase, after which the client drops the connection.
const PATIENCE_MS: u64 = 2_000;

/// Reply timeout after the faults have ended.
const ANSWER_MS: u64 = 8_000;

/// Delay between connection attempts.
const RETRY_MS: u64 = 40;

/// Delay before acknowledging pushed events, so that subscription flow-control windows sometimes fill up.
const ACK_DELAY_MS: u64 = 20;

/// Idle time after which the client sends a `PING`, because a dead connection is otherwise undetectable.
const HEARTBEAT_MS: u64 = 1_000;

/// How often a client that has finished its steps checks whether its subscriptions have caught up.
const LOOK_MS: u64 = 50;

/// The state of one simulated network client.
pub struct Session {
    pub(super) stage: Rc<Stage>,
    pub(super) number: usize,
    pub(super) sent: Vec<OpId>,
    plan: ClientPlan,
    net: WorldNet,
    /// Number of connection attempts so far.
    dials: usize,
    /// The era (number of restores and recoveries) in which the client's positions are valid.
    era: usize,
    line: Option<Line>,
    followers: Vec<Follower>,
    pub(super) event_tour: EventTour,
    pub(super) stream_tour: StreamTour,
}

/// A connection and its outstanding requests.
struct Line {
    wire: Wire,
    since_ms: u64,
    heard_ms: u64,
    answered_ms: u64,
    awaited: VecDeque<Awaited>,
}

/// Why work on a connection stopped.
enum Halt {
    Broken(Broken),
    Violation(Violation),
}

impl From<Broken> for Halt {
    fn from(broken: Broken) -> Self {
        Self::Broken(broken)
    }
}

impl From<Violation> for Halt {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

fn followers(plan: &ClientPlan, stage: &Stage) -> Vec<Follower> {
    let follower = |follow| Follower::new(follow, &stage.world, stage.world.partitions);
    plan.follows.iter().cloned().map(follower).collect()
}

/// Converts commands to argument lists, and records them in the command coverage.
fn arguments(stage: &Stage, commands: &[Command]) -> Vec<Vec<Bytes>> {
    let requests: Vec<_> = commands.iter().map(Command::to_args).collect();
    requests.iter().for_each(|request| table::record(&mut stage.sent.borrow_mut(), request));
    requests
}

impl Session {
    /// Creates the client with the index `number`.
    pub fn new(stage: Rc<Stage>, number: usize, plan: ClientPlan, net: WorldNet) -> Self {
        let (followers, era) = (followers(&plan, &stage), stage.era());
        let (event_tour, stream_tour) = Default::default();
        let (sent, line, dials) = (Vec::new(), None, 0);
        Self {
            stage,
            number,
            sent,
            plan,
            net,
            dials,
            era,
            line,
            followers,
            event_tour,
            stream_tour,
        }
    }

    /// Carries out the plan.
    pub async fn run(mut self) {
        if let Err(violation) = self.live().await {
            self.stage.report(violation, now_us());
        }
    }

    async fn live(&mut self) -> Checked {
        let steps = std::mem::take(&mut self.plan.steps);
        for (done, step) in steps.iter().enumerate() {
            self.stage.does(self.number, || format!("step {done} of {}", steps.len()));
            // Once the faults are over, run the remaining steps without long waits.
            let wait_ms =
                if self.stage.is_quiet() { step.wait_ms.min(LOOK_MS) } else { step.wait_ms };
            self.idle(wait_ms).await?;
            self.step(step).await?;
        }
        self.stage.busy.set(self.stage.busy.get().saturating_sub(1));
        self.stage.does(self.number, || "draining its subscriptions".to_owned());
        while !self.may_end() {
            self.idle(LOOK_MS).await?;
        }
        self.stage.does(self.number, || "done".to_owned());
        self.hang_up("op.hang_up");
        self.stage.active.set(self.stage.active.get().saturating_sub(1));
        Ok(())
    }

    /// Returns whether the client may finish: it has no subscriptions, or all writers are done and it has caught up.
    fn may_end(&self) -> bool {
        self.followers.is_empty()
            || (self.stage.is_quiet()
                && self.stage.busy.get() == 0
                && self.followers.iter().all(|follower| follower.is_caught_up(&self.stage.world)))
    }

    /// Waits for `ms` while handling pushes.
    async fn idle(&mut self, ms: u64) -> Checked {
        let until = now_ms() + ms;
        while now_ms() < until {
            if self.followers.is_empty() {
                sleep_ms(until - now_ms()).await;
                return Ok(());
            }
            self.connect().await?;
            let rest = until.saturating_sub(now_ms()).clamp(1, ACK_DELAY_MS);
            let heard = within_ms(rest, self.hear(usize::MAX)).await;
            self.settle(heard.unwrap_or(Ok(())))?;
            let acknowledged = self.acknowledge().await;
            self.settle(acknowledged)?;
            if self.line.as_ref().is_some_and(|line| self.is_in_doubt(line)) {
                let asked = self.ask(Command::Ping(None), Awaited::Pong).await;
                self.settle(asked)?;
                self.await_answers().await?;
            }
        }
        Ok(())
    }

    /// Returns whether an idle connection needs a `PING`. Pings stop once the server has replied after the faults,
    /// because a request could mask a lost wakeup in the server.
    fn is_in_doubt(&self, line: &Line) -> bool {
        !self.is_proven(line) && now_ms() > line.heard_ms + HEARTBEAT_MS
    }

    /// Returns whether the server has replied on this connection since fault injection ended.
    fn is_proven(&self, line: &Line) -> bool {
        matches!(self.stage.phase.get(), Phase::Quiet(from) if line.answered_ms > from)
    }

    /// Sends the acknowledgements and unsubscribes that are due. The model's window advances only here, so earlier
    /// pushes are checked against the old window.
    async fn acknowledge(&mut self) -> Result<(), Halt> {
        let is_calm = self.line.as_ref().is_some_and(|line| self.is_proven(line));
        for at in 0..self.followers.len() {
            let due = self.followers.get_mut(at).and_then(Follower::acknowledges);
            if let Some((subscription_id, cursor)) = due {
                let command = Command::EAck(EAck { subscription_id, cursor });
                self.ask(command, Awaited::Acknowledgement).await?;
            }
            if let Some(subscription_id) =
                self.followers.get_mut(at).and_then(|it| it.ends(is_calm))
            {
                let command = Command::EUnsub(EUnsub { subscription_id });
                self.ask(command, Awaited::End(at)).await?;
            }
        }
        Ok(())
    }

    /// Waits for all outstanding replies, up to the timeout.
    async fn await_answers(&mut self) -> Checked {
        let answered = within_ms(self.patience_ms(), self.hear(0)).await;
        match answered {
            Some(result) => self.settle(result),
            None => self.unanswered(),
        }
    }

    async fn step(&mut self, step: &Step) -> Checked {
        self.connect().await?;
        let mut commands = Vec::with_capacity(step.requests.len());
        for (nth, request) in (0..).zip(&step.requests) {
            commands.extend(self.prepare(step.number, nth, request)?);
        }
        let (commands, awaited): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        let Some(line) = &mut self.line else { return Ok(()) };
        line.awaited.extend(awaited);
        let sent = line.wire.send(&arguments(&self.stage, &commands)).await.map_err(Halt::from);
        self.settle(sent)?;
        if step.hangs_up {
            self.hang_up("op.hang_up");
            return Ok(());
        }
        self.await_answers().await
    }

    fn patience_ms(&self) -> u64 {
        if self.stage.is_quiet() { ANSWER_MS } else { PATIENCE_MS }
    }

    /// Handles a reply timeout. It is a violation if the connection was opened after the servers became healthy.
    fn unanswered(&mut self) -> Checked {
        if let (Phase::Quiet(from_ms), Some(line)) = (self.stage.phase.get(), &self.line)
            && line.since_ms > from_ms
        {
            let awaited = line.awaited.front();
            let detail =
                format!("no reply within {ANSWER_MS} ms from a healthy server: {awaited:?}");
            return Err(Violation::new("liveness", "unanswered", detail));
        }
        self.hang_up("op.timeout");
        Ok(())
    }

    /// Connects and subscribes, retrying until it succeeds.
    async fn connect(&mut self) -> Checked {
        if self.era != self.stage.era() {
            self.hang_up("op.broken");
        }
        while self.line.is_none() {
            let fleet = &self.stage.fleet;
            // Reconnect to the same server until the cluster's membership changes. After that, rotate through the
            // members.
            let choice = self.number + if fleet.has_changed() { self.dials } else { 0 };
            self.dials += 1;
            let name = &fleet.machine(fleet.member(choice as u64)).name;
            match within_ms(CONNECT_MS, self.net.dial(name, PORT)).await {
                Some(Ok(stream)) => {
                    if self.era != self.stage.era() {
                        self.enter_era();
                    }
                    let wire = Wire::new(stream);
                    let awaited = VecDeque::new();
                    let now_ms = now_ms();
                    self.line = Some(Line {
                        wire,
                        since_ms: now_ms,
                        heard_ms: now_ms,
                        answered_ms: now_ms,
                        awaited,
                    });
                    self.stage.note(self.number, "op.connect", &[]);
                    let greeted = within_ms(self.patience_ms(), self.greet()).await;
                    match greeted {
                        Some(result) => self.settle(result)?,
                        None => self.unanswered()?,
                    }
                }
                Some(Err(_)) | None => sleep_ms(RETRY_MS).await,
            }
        }
        Ok(())
    }

    /// Resets the client's subscriptions, cursors and append history after a restore or recovery.
    fn enter_era(&mut self) {
        self.era = self.stage.era();
        self.followers = followers(&self.plan, &self.stage);
        (self.event_tour, self.stream_tour) = Default::default();
        self.sent.clear();
    }

    async fn greet(&mut self) -> Result<(), Halt> {
        let login = self.stage.login.clone();
        let auth = login
            .map(|(user, password)| Auth { user: Some(user.into()), password: password.into() });
        if self.plan.is_resp2 {
            if let Some(auth) = auth {
                self.ask(Command::Auth(auth), Awaited::Acknowledgement).await?;
            }
            return self.hear(0).await;
        }
        let hello = Hello { version: Some(RespVersion::V3), auth, name: None };
        self.ask(Command::Hello(hello), Awaited::Hello).await?;
        self.hear(0).await?;
        for at in 0..self.followers.len() {
            let Some(follower) = self.followers.get_mut(at).filter(|it| !it.is_over) else {
                continue;
            };
            let command = follower.ask(&self.stage.world)?;
            self.ask(command, Awaited::Subscription(at)).await?;
            self.hear(0).await?;
        }
        Ok(())
    }

    async fn ask(&mut self, command: Command, awaited: Awaited) -> Result<(), Halt> {
        let Some(line) = &mut self.line else { return Ok(()) };
        line.awaited.push_back(awaited);
        Ok(line.wire.send(&arguments(&self.stage, &[command])).await?)
    }

    /// Handles replies and pushes until at most `rest` replies are outstanding, or indefinitely if `rest` is
    /// `usize::MAX`.
    async fn hear(&mut self, rest: usize) -> Result<(), Halt> {
        while let Some(line) = &mut self.line {
            if line.awaited.len() <= rest && rest != usize::MAX {
                return Ok(());
            }
            let value = line.wire.next().await?;
            if self.era != self.stage.era() {
                return Err(Broken::Ended("the server belongs to an earlier era".to_owned()).into());
            }
            line.heard_ms = now_ms();
            match value {
                Value::Push(items) => match self.channel_of(&items) {
                    Some(at) => self.published(at, &items)?,
                    None => self.pushed(&Value::Push(items)).await?,
                },
                value => {
                    line.answered_ms = line.heard_ms;
                    let unasked = || {
                        let detail = format!("a reply without a request: {value:?}");
                        Violation::new("wire", "unasked", detail)
                    };
                    let awaited = line.awaited.pop_front().ok_or_else(unasked)?;
                    self.answered(awaited, &value)?;
                }
            }
        }
        Ok(())
    }

    fn answered(&mut self, awaited: Awaited, value: &Value) -> Checked {
        match awaited {
            Awaited::Hello => {
                let is_greeting = matches!(value, Value::Map(_));
                require(is_greeting, "wire", "hello", || format!("got the reply {value:?}"))
            }
            Awaited::Subscription(at) => {
                let id = answer::subscription_id(value);
                match (id, self.followers.get_mut(at)) {
                    (Some(id), Some(follower)) => follower.granted(id, &self.stage.world),
                    _ => self.not_granted(at, value),
                }
            }
            Awaited::End(at) => {
                // Accept `NOTFOUND` too, because the server may just have ended the subscription. Either way, no frame
                // of the subscription may follow this reply.
                self.followers.get_mut(at).into_iter().for_each(|it| it.id = None);
                let is_end = matches!(
                    value,
                    Value::Simple(_) | Value::Error { code: ErrorCode::NotFound, .. }
                );
                require(is_end, "wire", "unsubscribed", || format!("got the reply {value:?}"))
            }
            Awaited::EventPage(cursor) if !matches!(value, Value::Error { .. }) => {
                let page = FoundPage::read(value).map_err(answer::unreadable(value))?;
                self.event_tour.page(&self.stage.world, &cursor, page)
            }
            Awaited::StreamPage(cursor) if !matches!(value, Value::Error { .. }) => {
                let page = StreamPage::read(value).map_err(answer::unreadable(value))?;
                self.stream_tour.page(&self.stage.world, &cursor, page)
            }
            other => answer::take(&self.stage, self.number, other, value),
        }
    }

    /// Returns the index in `followers` of the subscription that a pub/sub frame belongs to.
    fn channel_of(&self, items: &[Value]) -> Option<usize> {
        let name = items.get(1)?.bytes().ok()?;
        self.followers.iter().position(|follower| follower.channel.as_ref() == Some(&name))
    }

    /// Handles a pub/sub frame, which must be a `SUBSCRIBE` confirmation or a message. Client libraries would
    /// misinterpret any other kind of frame.
    fn published(&mut self, at: usize, items: &[Value]) -> Checked {
        let kind = items.first().and_then(|kind| kind.bytes().ok()).unwrap_or_default();
        let Some(follower) = self.followers.get_mut(at) else { return Ok(()) };
        let awaited = self.line.as_mut().map(|line| &mut line.awaited);
        match (kind.as_ref(), awaited.and_then(|it| it.pop_front_if(|it| it.is_channel(at)))) {
            (b"subscribe", Some(_)) => {
                follower.granted(Uuid::from_u128(at as u128), &self.stage.world)
            }
            (b"message", None) => {
                let text = items.get(2).and_then(|text| text.bytes().ok()).unwrap_or_default();
                match message::read(&text)? {
                    Message::Event(seen) => {
                        self.stage.world.event(&seen)?;
                        self.stage.pushes.set(self.stage.pushes.get() + 1);
                        follower.message(&self.stage.world, &seen)
                    }
                    Message::Error(why) => {
                        follower.is_over = true;
                        self.stage.world.read_failed(None, &why)
                    }
                }
            }
            _ => Err(Violation::new("wire", "push", format!("unexpected push {items:?}"))),
        }
    }

    fn not_granted(&mut self, at: usize, value: &Value) -> Checked {
        match value {
            Value::Error { code: ErrorCode::TryAgain, .. } => Ok(()),
            // Reconnect and retry, because without a leader the server cannot determine the subscription's start
            // position.
            Value::Error { code: ErrorCode::ClusterDown, .. }
                if self.stage.fleet.machines.len() > 1
                    || self.stage.fleet.machine(0).launch.get() != Launch::Single =>
            {
                self.hang_up("op.hang_up");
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
                self.stage.world.read_failed(None, text)?;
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
        let partitions = self.followers.get(at).map(Follower::partitions);
        partitions.into_iter().flatten().any(|it| self.stage.world.is_damaged(it))
    }

    async fn pushed(&mut self, value: &Value) -> Result<(), Halt> {
        let broken = |text: String| Halt::Violation(Violation::new("wire", "push", text));
        let frame = Frame::read(value).map_err(|error| broken(format!("{error}: {value:?}")))?;
        let (Frame::Subscribed { subscription_id: id, .. }
        | Frame::Event { subscription_id: id, .. }
        | Frame::Ahead { subscription_id: id, .. }
        | Frame::Ended { subscription_id: id, .. }) = &frame;
        let id = *id;
        let mut followers = self.followers.iter_mut();
        let Some(follower) = followers.find(|follower| follower.id == Some(id)) else {
            return Err(broken(format!("a frame of an unknown subscription: {value:?}")));
        };
        match frame {
            // Ignore `Ahead` frames: after data loss, the log may end before the client's position. Other checkers
            // decide whether the loss was acceptable.
            Frame::Subscribed { .. } | Frame::Ahead { .. } => {}
            Frame::Event { cursor, event, .. } => {
                let seen = answer::framed(*event, value)?;
                self.stage.world.event(&seen)?;
                self.stage.pushes.set(self.stage.pushes.get() + 1);
                follower.event(&self.stage.world, cursor, &seen)?;
                let (partition, sequence) = (u64::from(seen.partition), seen.sequence);
                self.stage.note(self.number, "sub.event", &[("p", partition), ("seq", sequence)]);
            }
            Frame::Ended { end, next_cursor, text, .. } => {
                follower.ended(next_cursor)?;
                if end == FrameEnd::Error {
                    self.stage.world.read_failed(None, &text)?;
                    follower.is_over = true;
                }
            }
        }
        Ok(())
    }

    /// Handles the result of connection I/O: propagates violations, and drops a broken connection.
    fn settle(&mut self, result: Result<(), Halt>) -> Checked {
        match result {
            Ok(()) => Ok(()),
            Err(Halt::Violation(violation)) => Err(violation),
            Err(Halt::Broken(Broken::Malformed(text))) => {
                Err(Violation::new("wire", "malformed", text))
            }
            Err(Halt::Broken(Broken::Ended(_))) => {
                self.hang_up("op.broken");
                Ok(())
            }
        }
    }

    /// Drops the connection, and marks the outcome of its in-flight appends as unknown.
    fn hang_up(&mut self, kind: &str) {
        let Some(line) = self.line.take() else { return };
        self.stage.note(self.number, kind, &[("unanswered", line.awaited.len() as u64)]);
        self.followers.iter_mut().for_each(|follower| follower.id = None);
        let boot = self.stage.world.disks.boots();
        for awaited in line.awaited {
            if let Awaited::Append { attempt, .. } = awaited {
                let attempt = Attempt { boot, ..attempt };
                let lost = self.stage.world.refused(attempt, &Failure::Unknown, "no reply");
                lost.into_iter().for_each(drop);
            }
        }
    }

    /// Converts a planned request into commands, each with the context for checking its reply. Returns none if the
    /// request does not apply now.
    fn prepare(
        &mut self,
        step: u32,
        nth: u32,
        request: &Request,
    ) -> Checked<Vec<(Command, Awaited)>> {
        super::ask::prepare(self, step, nth, request)
    }
}
