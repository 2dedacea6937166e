//! Checks replies to the commands that start, acknowledge, count and end subscriptions.

use bytes::Bytes;
use sierradb_protocol::command::{Channel, Command, EAck, Pattern, PubSub, PushKind, Topic};
use sierradb_protocol::{Filter, Quoted, Refusal, Value, glob_matches_exactly};
use uuid::Uuid;

use super::{Subscription, SubscriptionKind, expected_confirmation};
use crate::oracle::filter::ReadFilter;
use crate::roles::commands::client::{Client, PendingRequest};
use crate::roles::commands::log::{self, Source, StartPositions};
use crate::roles::commands::replies::{
    Reply, bulk, ensure, number, number_after, refusal_reply, short_debug, simple_string,
};
use crate::violation::CheckResult;

/// The maximum number of subscriptions per connection.
const MAX_SUBSCRIPTIONS: usize = 1_024;

impl Client<'_> {
    /// For `SUBSCRIBE`, records which connection first requested each channel. For `EACK`, returns the number of events
    /// that the subscription has received so far. Returns 0 for all commands but `EACK`.
    pub(in crate::roles::commands) fn track_request(&mut self, command: &Command) -> u64 {
        match command {
            Command::EAck(ack) => {
                let subscription = self.session.find_subscription(ack.subscription_id);
                return subscription.map_or(0, |it| it.received);
            }
            Command::Subscribe(channels) => {
                for channel in channels {
                    self.first_subscriber.entry(channel.name.clone()).or_insert(self.connections);
                }
            }
            _ => {}
        }
        0
    }

    pub(in crate::roles::commands) fn check_subscribe(
        &mut self,
        pending: &PendingRequest,
        command: &Command,
        reply: Reply<'_>,
    ) -> CheckResult {
        let (starts, window, push, filter) = match command {
            Command::ESub(it) => (
                Ok(log::stream_starts(self.world, &it.sources, &it.from)),
                it.window,
                it.push,
                Filter::default(),
            ),
            Command::EPSub(it) => (
                log::partition_starts(self.world, &it.partitions, &it.from),
                it.window,
                it.push,
                it.filter.clone(),
            ),
            _ => return Ok(()),
        };
        let count = self.session.subscriptions.len();
        let starts = match starts {
            _ if count >= MAX_SUBSCRIPTIONS => {
                return reply
                    .require_refusal(&Refusal::TooManySubscriptions { limit: MAX_SUBSCRIPTIONS });
            }
            Ok(starts) => starts,
            Err(error) => return reply.require_refusal(&error.into()),
        };
        let id = reply.value.uuid().map_err(|_| reply.format_violation())?;
        reply.require("subscribe", simple_string(&id.to_string()))?;
        let is_new = self.session.find_subscription(id).is_none();
        ensure(is_new, "subscribe", || format!("{id} is in use"))?;
        let names = [&self.session.name, &self.session.library.0];
        let needs_events = |it: &Bytes| it.starts_with(b"node-redis") || it.starts_with(b"ioredis");
        let push = match push {
            PushKind::Suited if names.into_iter().any(needs_events) => PushKind::Event,
            PushKind::Suited => PushKind::Message,
            push => push,
        };
        let kind = SubscriptionKind::Frames(push, ReadFilter { filter, key: None });
        self.session.subscriptions.push(Subscription {
            id: Some(id),
            window: window.map(|it| it.get().into()),
            greeting: (push == PushKind::Message).then_some(count as u64 + 1),
            ..Subscription::new(self.world, kind, starts, self.log_bounds(pending)?)
        });
        Ok(())
    }

    /// Checks the reply to `EACK`. `received` is the number of events that had arrived when the request was sent.
    pub(in crate::roles::commands) fn check_ack(
        &mut self,
        ack: EAck,
        received: u64,
        reply: Reply<'_>,
    ) -> CheckResult {
        self.world.read_disks()?;
        let (cursor, stored) = (ack.cursor, self.world.disk_log.borrow().events().len() as u64);
        let Some(subscription) = self.session.find_subscription(ack.subscription_id) else {
            return reply.require_refusal(&Refusal::NoSuchSubscription);
        };
        if cursor.saturating_add(1) < subscription.acknowledged {
            let acknowledged = subscription.acknowledged - 1;
            return reply.require_refusal(&Refusal::CursorBehind { cursor, acknowledged });
        }
        let last_sent = number_after(reply.value, "the last cursor sent is ");
        let sent = last_sent.map_or(0, |it| it + 1);
        if *reply.value == refusal_reply(&Refusal::CursorNotSent { cursor, last_sent })
            && (received..=cursor).contains(&sent)
        {
            return Ok(());
        }
        // The server rejects `EACK` for a subscription that it is ending.
        let is_gone = *reply.value == refusal_reply(&Refusal::NoSuchSubscription);
        let most = (stored * subscription.positions.len() as u64)
            .min(subscription.window.map_or(u64::MAX, |it| subscription.acknowledged + it));
        subscription.acknowledged = cursor.saturating_add(1);
        if is_gone && !self.is_fault_free() {
            return self.disconnect();
        }
        reply.require("ack", simple_string("OK"))?;
        ensure(cursor < most, "ack", || format!("at most {most} events can have been sent"))
    }

    pub(in crate::roles::commands) fn check_unsubscribe(
        &mut self,
        id: Uuid,
        reply: Reply<'_>,
    ) -> CheckResult {
        let is_gone = *reply.value == refusal_reply(&Refusal::NoSuchSubscription);
        match self.session.find_subscription(id).map(|it| it.received) {
            None => return reply.require_refusal(&Refusal::NoSuchSubscription),
            Some(_) if is_gone && !self.is_fault_free() => return self.disconnect(),
            Some(_) => self.session.subscriptions.retain(|it| it.id != Some(id)),
        }
        reply.require("unsubscribe", simple_string("OK"))
    }

    /// Checks one confirmation in the reply to `(P)SUBSCRIBE` or `(P)UNSUBSCRIBE`. Returns whether the reply is
    /// complete.
    pub(in crate::roles::commands) fn check_channels(
        &mut self,
        pending: &mut PendingRequest,
        command: &Command,
        reply: Reply<'_>,
    ) -> CheckResult<bool> {
        if self.is_error_excused(pending, reply)? {
            return Ok(true);
        }
        let wanted = match command {
            Command::Unsubscribe(names) => {
                return self.check_channel_unsub(pending, names, false, reply);
            }
            Command::PUnsubscribe(names) => {
                return self.check_channel_unsub(pending, names, true, reply);
            }
            Command::Subscribe(channels) => Ok(channels
                .iter()
                .map(|it| (SubscriptionKind::Channel(it.name.clone()), it.clone()))
                .collect()),
            Command::PSubscribe(names) => names.iter().map(parse_pattern).collect(),
            _ => Ok(Vec::new()),
        };
        let wanted: Vec<_> = match wanted {
            Ok(wanted) => wanted,
            Err(refusal) => return reply.require_refusal(&refusal).map(|()| true),
        };
        let nth = pending.confirmations.len();
        if nth == 0 && self.is_subscribe_refused(pending, &wanted, reply)? {
            return Ok(true);
        }
        let (form, channel) = wanted.get(nth).ok_or_else(|| reply.format_violation())?;
        if self.session.find_channel(&channel.name, form.is_pattern()).is_none() {
            let starts = self.channel_starts(channel).map_err(|_| reply.format_violation())?;
            self.session.subscriptions.push(Subscription {
                window: channel.window.map(|it| it.get().into()),
                ..Subscription::new(self.world, form.clone(), starts, self.log_bounds(pending)?)
            });
        }
        let kind = if form.is_pattern() { "psubscribe" } else { "subscribe" };
        let expected =
            expected_confirmation(kind, Some(&channel.name), self.session.channel_count());
        reply.require("confirmation", expected)?;
        pending.confirmations.push(reply.value.clone());
        Ok(nth + 1 == wanted.len())
    }

    /// Checks that a subscribe request is rejected as a whole if and only if one of its channels must be rejected.
    /// Returns whether the request was rejected.
    fn is_subscribe_refused(
        &self,
        pending: &PendingRequest,
        wanted: &[(SubscriptionKind, Channel)],
        reply: Reply<'_>,
    ) -> CheckResult<bool> {
        let is_new = |it: &&(SubscriptionKind, Channel)| {
            self.session.find_channel(&it.1.name, it.0.is_pattern()).is_none()
        };
        let names: std::collections::BTreeSet<_> =
            wanted.iter().filter(is_new).map(|it| &it.1.name).collect();
        if self.session.subscriptions.len() + names.len() > MAX_SUBSCRIPTIONS {
            reply.require_refusal(&Refusal::TooManySubscriptions { limit: MAX_SUBSCRIPTIONS })?;
            return Ok(true);
        }
        let bounds = self.log_bounds(pending)?;
        for (_, channel) in wanted.iter().filter(is_new) {
            let starts = match self.channel_starts(channel) {
                Ok(starts) => starts,
                Err(refusal) => return reply.require_refusal(&refusal).map(|()| true),
            };
            let next = channel.from.map_or(0, log::clamp_position);
            let channel = Quoted::new(&channel.name);
            if let Some(end) = number_after(reply.value, "the next event will be ")
                && *reply.value == refusal_reply(&Refusal::ChannelAhead { channel, next, end })
            {
                let mut ranges = starts.iter().map(|it| bounds.len_range(self.world, &it.0));
                if end < next && ranges.any(|(least, most)| (least..=most).contains(&end)) {
                    return Ok(true);
                }
            }
            self.check_ahead(&starts, &[], &bounds)?;
        }
        Ok(false)
    }

    fn channel_starts(&self, channel: &Channel) -> Result<StartPositions, Refusal> {
        let sources = match &channel.topic {
            Topic::Stream(id, key) => vec![Source::stream(self.world, id, *key)],
            Topic::Partition(it) => {
                vec![Source::partition(it.resolve(self.world.partitions)?.get())]
            }
            Topic::All => (0..self.world.partitions).map(Source::partition).collect(),
        };
        Ok(sources.into_iter().map(|it| (it, channel.from.map(log::clamp_position))).collect())
    }

    fn check_channel_unsub(
        &mut self,
        pending: &mut PendingRequest,
        names: &[Bytes],
        is_pattern: bool,
        reply: Reply<'_>,
    ) -> CheckResult<bool> {
        let any_left = |client: &Self| {
            let mut all =
                client.session.subscriptions.iter().filter(|it| it.kind.is_pattern() == is_pattern);
            all.find_map(|it| it.name().cloned())
        };
        // If the request names no channels, the server may unsubscribe them in any order.
        let told = reply.value.items().ok().and_then(|it| it.get(1)?.bytes().ok());
        let told = told.filter(|it| self.session.find_channel(it, is_pattern).is_some());
        let name =
            names.get(pending.confirmations.len()).cloned().or(told).or_else(|| any_left(self));
        if let Some(at) = name.as_ref().and_then(|it| self.session.find_channel(it, is_pattern)) {
            self.session.subscriptions.remove(at);
        }
        let kind = if is_pattern { "punsubscribe" } else { "unsubscribe" };
        let expected = expected_confirmation(kind, name.as_ref(), self.session.channel_count());
        reply.require("confirmation", expected)?;
        pending.confirmations.push(reply.value.clone());
        let confirmed = pending.confirmations.len();
        Ok(if names.is_empty() { any_left(self).is_none() } else { confirmed == names.len() })
    }

    /// Checks the reply to `PUBSUB`. Subscriber counts are checked exactly only for channels that no other connection
    /// has subscribed to.
    pub(in crate::roles::commands) fn check_pubsub(
        &self,
        query: &PubSub,
        reply: Reply<'_>,
    ) -> CheckResult {
        let items = reply.value.items().unwrap_or_default();
        let prefix = format!("es:stream:{}", self.args.own_prefix());
        let has = |name: &Bytes| self.session.find_channel(name, false).is_some();
        let is_private = |name: &Bytes| {
            name.starts_with(prefix.as_bytes())
                && self.first_subscriber.get(name).is_none_or(|it| *it == self.connections)
        };
        let is_right = match query {
            PubSub::Channels(glob) => {
                let is_wanted = |name: &Bytes| {
                    glob.as_ref().is_none_or(|glob| glob_matches_exactly(glob, name))
                };
                let channels = self.session.subscriptions.iter().filter(|it| it.is_channel());
                let mut own = channels.filter_map(Subscription::name);
                let is_possible = |it: &Value| matches!(it, Value::Bulk(name) if is_wanted(name) && !name.starts_with(b"*") && (has(name) || !is_private(name)));
                own.all(|name| !is_wanted(name) || items.contains(&bulk(name)))
                    && items.iter().all(is_possible)
            }
            PubSub::NumSub(names) => {
                let counts =
                    items.iter().skip(1).step_by(2).map(|it| it.number::<u64>().unwrap_or(0));
                let counts = counts.chain(std::iter::repeat(0));
                let expected = names.iter().zip(counts).flat_map(|(name, count)| {
                    let own = u64::from(has(name));
                    [bulk(name), number(if is_private(name) { own } else { count.max(own) })]
                });
                return reply.require("pubsub", Value::Array(expected.collect()));
            }
            PubSub::NumPat => {
                reply.value.number::<usize>().is_ok_and(|it| it >= self.session.pattern_count())
            }
            PubSub::Help => items.len() > 1,
        };
        ensure(is_right, "pubsub", || short_debug(reply.value))
    }
}

/// Parses a `PSUBSCRIBE` pattern. The model treats a pattern as a channel that covers all partitions.
fn parse_pattern(name: &Bytes) -> Result<(SubscriptionKind, Channel), Refusal> {
    let Pattern { name, glob, from_start } = Pattern::from_word(name.clone())?;
    let from = from_start.then_some(0);
    let all = Channel { name: name.clone(), topic: Topic::All, from, window: None };
    Ok((SubscriptionKind::Pattern { name, glob }, all))
}
