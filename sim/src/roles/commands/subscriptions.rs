//! The model of a connection's subscriptions, channels and patterns, and the checks of their frames.
//!
//! Each source delivers its events in order, once each, from its start position and within the window. No frame arrives before
//! the reply that starts a subscription, or after the one that ends it.

use std::collections::VecDeque;

use bytes::Bytes;
use sierradb_protocol::command::{Command, PushKind};
use sierradb_protocol::{Value, glob_matches_exactly};
use uuid::Uuid;

use super::client::Client;
use super::log::{self, LogBounds, PartitionEnds, Source, StartPositions};
use super::replies::{
    Dialect, Reply, bulk, check_event, ensure, number, parse_positions, short_debug, simple_string,
    uuid,
};
use super::session::Session;
use crate::history::SeenEvent;
use crate::oracle::filter::ReadFilter;
use crate::violation::{CheckResult, Violation};
use crate::workload::checks::Oracle;
use crate::workload::message::{self, Message};

mod commands;

#[derive(Debug, Clone, PartialEq, Eq)]
enum SubscriptionKind {
    Frames(PushKind, ReadFilter),
    Channel(Bytes),
    Pattern { name: Bytes, glob: Bytes },
}

/// The range in which the next event delivered from a stream or partition must lie. The event is at `least` or later,
/// and no event from `most` on may be skipped.
#[derive(Debug)]
struct PositionRange {
    source: Source,
    least: u64,
    most: u64,
}

/// One subscription, channel or pattern.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The subscription id, once known. A channel reveals its id only in its messages, and only if it has a window.
    pub(super) id: Option<Uuid>,
    pub(super) received: u64,
    pub(super) acknowledged: u64,
    kind: SubscriptionKind,
    window: Option<u64>,
    positions: Vec<PositionRange>,
    /// The subscription count expected in the initial `subscribe` frame. `None` once that frame has arrived.
    greeting: Option<u64>,
    has_sent_ahead: bool,
    /// The messages that a pattern subscription must still deliver for its latest event, one per matching channel, as
    /// (channel, event id) pairs.
    repeats: VecDeque<(Bytes, u128)>,
    starts: StartPositions,
    /// Lower and upper bounds on where each partition ended when the server ran the subscribe request.
    bounds: LogBounds,
}

impl SubscriptionKind {
    fn name(&self) -> Option<&Bytes> {
        match self {
            Self::Frames(..) => None,
            Self::Channel(name) | Self::Pattern { name, .. } => Some(name),
        }
    }

    fn is_pattern(&self) -> bool {
        matches!(self, Self::Pattern { .. })
    }

    /// Returns the channels on which a pattern subscription delivers `seen`, or `None` if this is not a pattern
    /// subscription.
    fn matching_channels(&self, seen: &SeenEvent) -> Option<Vec<Bytes>> {
        let Self::Pattern { glob, .. } = self else { return None };
        let stream = [b"es:stream:".as_slice(), &seen.stream].concat();
        let all: [Bytes; 3] =
            [stream.into(), format!("es:partition:{}", seen.partition).into(), "es:all".into()];
        Some(all.into_iter().filter(|it| glob_matches_exactly(glob, it)).collect())
    }

    fn has_undelivered(&self, world: &Oracle, position: &PositionRange, end: u64) -> bool {
        let mut events = (position.most..end).map_while(|it| position.source.event_at(world, it));
        let disk_log = world.disk_log.borrow();
        events.any(|it| match self {
            Self::Frames(_, wanted) => wanted.must_return(&disk_log, &it),
            _ if disk_log.removals.window().may_hide(it.position()) => false,
            _ => self.matching_channels(&it).is_none_or(|channels| !channels.is_empty()),
        })
    }
}

impl Subscription {
    fn new(
        world: &Oracle,
        kind: SubscriptionKind,
        starts: StartPositions,
        bounds: LogBounds,
    ) -> Self {
        let position = |(source, start): &(Source, Option<u64>)| {
            let (least, most) =
                start.map_or_else(|| bounds.len_range(world, source), |it| (it, it));
            PositionRange { source: source.clone(), least, most }
        };
        Self {
            id: None,
            received: 0,
            acknowledged: 0,
            kind,
            window: None,
            positions: starts.iter().map(position).collect(),
            greeting: None,
            has_sent_ahead: false,
            repeats: VecDeque::new(),
            starts,
            bounds,
        }
    }

    pub(super) fn name(&self) -> Option<&Bytes> {
        self.kind.name()
    }

    pub(super) fn is_channel(&self) -> bool {
        matches!(self.kind, SubscriptionKind::Channel(_))
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.window.is_some_and(|window| self.received >= self.acknowledged + window)
    }

    /// Returns whether the server still has to send a frame, given that the partitions have reached `floors`.
    pub(super) fn is_behind(&self, world: &Oracle, floors: &PartitionEnds) -> bool {
        let ceilings = log::durable_ends(world);
        let is_ahead = |(source, start): &(Source, Option<u64>)| {
            *start > Some(source.end(world, &ceilings) + 100)
        };
        let owes_ahead = self.name().is_none() && self.bounds.is_complete && !self.has_sent_ahead;
        self.greeting.is_some()
            || !self.repeats.is_empty()
            || (owes_ahead && self.starts.iter().any(is_ahead))
            || self
                .positions
                .iter()
                .any(|it| self.kind.has_undelivered(world, it, it.source.end(world, floors)))
    }

    /// Checks that a delivered event is in order and within the flow-control window. `permitted` is one past the
    /// highest cursor that an in-flight `EACK` may already have acknowledged.
    fn check_delivery(&mut self, world: &Oracle, seen: &SeenEvent, permitted: u64) -> CheckResult {
        if world.has_removals
            && !self.positions.iter().any(|it| it.source.position(seen) == Some(it.most))
        {
            world.read_disks()?;
        }
        let form = &self.kind;
        let fitting = self.positions.iter_mut().filter_map(|it| {
            let at = it.source.position(seen)?;
            (at >= it.least && !form.has_undelivered(world, it, at)).then_some((at, it))
        });
        let Some((at, position)) = fitting.max_by_key(|(_, it)| it.least) else {
            let (partition, sequence, version) = (seen.partition, seen.sequence, seen.version);
            let detail = format!(
                "{:?}: got {partition}/{sequence}, version {version}, at {:?}",
                self.kind, self.positions
            );
            return Err(Violation::new("commands", "subscription-order", detail));
        };
        (position.least, position.most) = (at + 1, at + 1);
        self.received += 1;
        let permitted = permitted.max(self.acknowledged);
        let is_within_window =
            self.window.is_none_or(|it| self.received <= permitted.saturating_add(it));
        ensure(is_within_window, "window", || {
            format!(
                "{} events with {permitted} acknowledged and a window of {:?}",
                self.received, self.window
            )
        })
    }
}

impl Session {
    /// Returns the number of subscribed channels and patterns.
    pub(super) fn channel_count(&self) -> usize {
        self.subscriptions.iter().filter(|it| it.name().is_some()).count()
    }

    pub(super) fn pattern_count(&self) -> usize {
        self.subscriptions.iter().filter(|it| it.kind.is_pattern()).count()
    }

    fn find_subscription(&mut self, id: Uuid) -> Option<&mut Subscription> {
        self.subscriptions.iter_mut().find(|it| it.id == Some(id))
    }

    fn find_channel(&self, name: &Bytes, is_pattern: bool) -> Option<usize> {
        let mut all = self.subscriptions.iter();
        all.position(|it| it.name() == Some(name) && it.kind.is_pattern() == is_pattern)
    }
}

impl Client<'_> {
    /// If `value` is a subscription frame, checks it and returns true. Otherwise returns false.
    pub(super) fn handle_frame(&mut self, value: &Value) -> CheckResult<bool> {
        let judged = match value.items().unwrap_or_default() {
            [Value::Simple(kind), Value::Simple(id), Value::Integer(_), rest @ ..]
                if rest.len() <= 1 =>
            {
                let Ok(id) = id.parse() else { return Ok(false) };
                self.handle_event_frame(kind, id, value, rest.first())
            }
            [Value::Bulk(kind), Value::Bulk(name), Value::Bulk(text)] if kind == "message" => {
                self.handle_message(name, None, text, value)
            }
            [Value::Bulk(kind), Value::Bulk(name), Value::Bulk(channel), Value::Bulk(text)]
                if kind == "pmessage" =>
            {
                self.handle_message(name, Some(channel), text, value)
            }
            _ => return Ok(false),
        };
        self.env.ctx.count("drawn-frames");
        judged.map(|()| true)
    }

    /// Returns one past the highest cursor of subscription `id` in any in-flight `EACK`, or 0 if there is none.
    fn pending_ack_end(&self, id: Option<Uuid>) -> u64 {
        let acks = self.pending.iter().filter_map(|it| match &it.command {
            Ok(Command::EAck(ack)) if Some(ack.subscription_id) == id => {
                Some(ack.cursor.saturating_add(1))
            }
            _ => None,
        });
        acks.max().unwrap_or(0)
    }

    /// Returns whether the frame for `seen` must use the connection's current RESP version, because no protocol switch
    /// can have raced with it.
    fn has_fixed_dialect(&self, seen: &SeenEvent) -> bool {
        let switches = |it: &Command| matches!(it.spec().name, "HELLO" | "RESET");
        self.session.switched_at.get(&seen.partition).is_none_or(|end| seen.sequence >= *end)
            && !self.pending.iter().any(|it| it.command.as_ref().is_ok_and(switches))
    }

    fn handle_event_frame(
        &mut self,
        kind: &str,
        id: Uuid,
        frame: &Value,
        body: Option<&Value>,
    ) -> CheckResult {
        let (world, permitted) = (self.world, self.pending_ack_end(Some(id)));
        let stray = || Violation::new("commands", "stray-frame", short_debug(frame));
        let subscription = self.session.find_subscription(id).ok_or_else(stray)?;
        let head = frame.items().unwrap_or_default().get(..3).unwrap_or_default();
        let has_events = matches!(subscription.kind, SubscriptionKind::Frames(PushKind::Event, _));
        let (due_kind, count) = match (subscription.greeting.take(), kind) {
            (_, "end" | "error") => (kind, subscription.received),
            (Some(count), _) => ("subscribe", count),
            (None, "ahead") if !subscription.has_sent_ahead => (kind, subscription.received),
            (None, "trimmed") if world.has_removals => (kind, subscription.received),
            (None, _) if has_events => ("event", subscription.received),
            (None, _) => ("message", subscription.received),
        };
        let expected = [simple_string(due_kind), uuid(id.as_u128()), number(count)];
        ensure(head == expected, "frame", || {
            format!("expected {expected:?}, got {}", short_debug(frame))
        })?;
        match (kind, body) {
            ("subscribe", None) => Ok(()),
            ("trimmed", Some(body)) => parse_positions(body)
                .filter(|it| it.iter().all(|it| it.1 > 0))
                .map(drop)
                .ok_or_else(stray),
            ("ahead", Some(body)) => {
                subscription.has_sent_ahead = true;
                world.read_disks()?;
                let (starts, floors) =
                    (subscription.starts.clone(), subscription.bounds.floors.clone());
                let (ceilings, removals) = (log::durable_ends(world), Default::default());
                let bounds = LogBounds { floors, ceilings, removals, is_complete: false };
                let ahead = parse_positions(body).filter(|it| !it.is_empty()).ok_or_else(stray)?;
                self.check_ahead(&starts, &ahead, &bounds)
            }
            ("end" | "error", Some(Value::Bulk(text))) => {
                self.handle_end_frame(kind, &String::from_utf8_lossy(text))
            }
            ("event" | "message", Some(body)) => {
                let SubscriptionKind::Frames(_, wanted) = &subscription.kind else {
                    return Err(stray());
                };
                let is_map = matches!(body, Value::Map(_));
                let dialect = if is_map { Dialect::Resp3 } else { Dialect::Resp2 };
                let seen = Reply { value: body, dialect }.check_event(world, wanted)?;
                subscription.check_delivery(world, &seen, permitted)?;
                let dialect = self.session.dialect;
                let is_right = (matches!(frame, Value::Push(_)), is_map)
                    == (dialect != Dialect::Resp2, dialect == Dialect::Resp3);
                ensure(is_right || !self.has_fixed_dialect(&seen), "frame-protocol", || {
                    format!("{dialect:?}: {}", short_debug(frame))
                })
            }
            _ => Err(stray()),
        }
    }

    /// Checks the frame with which the server ends a subscription, and drops the connection.
    fn handle_end_frame(&mut self, kind: &str, text: &str) -> CheckResult {
        if kind == "error" {
            self.world.check_read_error(None, text)?;
        } else {
            let is_right = text == "TRYAGAIN server is shutting down";
            ensure(is_right, "ended", || text.to_owned())?;
        }
        self.disconnect()
    }

    fn handle_message(
        &mut self,
        name: &Bytes,
        channel: Option<&Bytes>,
        text: &[u8],
        frame: &Value,
    ) -> CheckResult {
        let stray = || Violation::new("commands", "stray-frame", short_debug(frame));
        let at = self.session.find_channel(name, channel.is_some()).ok_or_else(stray)?;
        let seen = match message::parse(text)? {
            Message::Event(seen) => *seen,
            Message::Error(why) => return self.handle_end_frame("error", &why),
        };
        check_event(self.world, &seen)?;
        let is_right = matches!(frame, Value::Push(_)) == (self.session.dialect == Dialect::Resp3);
        let is_allowed = is_right || !self.has_fixed_dialect(&seen);
        ensure(is_allowed, "frame-protocol", || short_debug(frame))?;
        let permitted =
            self.pending_ack_end(self.session.subscriptions.get(at).and_then(|it| it.id));
        let subscription = self.session.subscriptions.get_mut(at).ok_or_else(stray)?;
        let fields: serde_json::Value = serde_json::from_slice(text).unwrap_or_default();
        let id = fields.get("subscription_id").and_then(|it| it.as_str()?.parse().ok());
        let cursor = fields.get("cursor").and_then(serde_json::Value::as_u64);
        subscription.id = subscription.id.or(id);
        let is_right = cursor == subscription.window.map(|_| subscription.received)
            && id == subscription.id
            && id.is_some() == cursor.is_some()
            && fields.get("payload").is_some() == std::str::from_utf8(&seen.payload).is_ok();
        ensure(is_right, "message", || short_debug(frame))?;
        if subscription.repeats.is_empty() {
            subscription.check_delivery(self.world, &seen, permitted)?;
            let channels = subscription.kind.matching_channels(&seen).unwrap_or_default();
            subscription.repeats = channels.into_iter().map(|it| (it, seen.id)).collect();
        }
        let expected = subscription.repeats.pop_front();
        ensure(expected == channel.map(|it| (it.clone(), seen.id)), "message", || {
            format!("expected {expected:?}, got {}", short_debug(frame))
        })
    }
}

fn expected_confirmation(kind: &str, name: Option<&Bytes>, count: usize) -> Value {
    Value::Push(vec![bulk(kind), name.map_or(Value::Null, bulk), number(count as u64)])
}
