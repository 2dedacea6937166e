//! A client's subscription, which resumes from its last position on each new connection.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytes::Bytes;
use sierradb_protocol::command::{
    Channel, Command, EPSub, ESub, FollowFrom, PushKind, StreamSource,
};
use sierradb_protocol::{PartitionId, PartitionItem, PartitionSelector, PartitionSet, StreamId};
use uuid::Uuid;

use super::checks::Oracle;
use super::plan::{SubscriptionPlan, SubscriptionTarget};
use crate::config::FaultClass;
use crate::history::SeenEvent;
use crate::oracle::subscription::{Source, StartRange, Subscription};
use crate::violation::{CheckResult, Violation};

/// One subscription of a client.
#[derive(Debug)]
pub struct Subscriber {
    plan: SubscriptionPlan,
    /// The subscription id on the current connection.
    pub id: Option<Uuid>,
    /// Whether the subscription has ended permanently, on request or because its data is corrupt.
    pub is_over: bool,
    /// The channel name of a pub/sub subscription.
    pub channel: Option<Bytes>,
    subscription: Subscription,
    sources: Vec<Source>,
    /// The end of each subscribed stream or partition, as observed by clients when the subscribe request was sent.
    floors: BTreeMap<Source, u64>,
}

impl Subscriber {
    /// Creates a follower that has not subscribed yet.
    pub fn new(plan: SubscriptionPlan, world: &Oracle, partitions: u16) -> Self {
        let home = |key: u32| world.keyspace.key_at(key);
        let sources = match &plan.what {
            SubscriptionTarget::Stream(key, stream) => {
                vec![Source::Stream(world.keyspace.stream_at(*key, *stream))]
            }
            SubscriptionTarget::Partitions(keys) => {
                let mut all: Vec<Source> =
                    keys.iter().map(|key| Source::Partition(home(*key).partition)).collect();
                all.sort();
                all.dedup();
                all
            }
            SubscriptionTarget::All => (0..partitions).map(Source::Partition).collect(),
            SubscriptionTarget::Streams(places) => {
                let stream = |(key, stream): &(u32, u32)| world.keyspace.stream_at(*key, *stream);
                let mut all: Vec<_> = places.iter().map(stream).collect();
                // Keep only one stream per stream id, because `FROM MAP` cannot distinguish equal ids in different
                // partitions.
                all.sort_by(|one, other| one.1.cmp(&other.1));
                all.dedup_by(|one, other| one.1 == other.1);
                all.into_iter().map(Source::Stream).collect()
            }
            SubscriptionTarget::Channel(key) => vec![Source::Partition(home(*key).partition)],
        };
        let mut subscription = Subscription::new(plan.window.map(u64::from));
        if plan.from_start {
            sources.iter().for_each(|source| subscription.start_at(source.clone(), 0));
        }
        let floors = BTreeMap::new();
        let (id, channel) = (None, None);
        Self { plan, id, is_over: false, channel, subscription, sources, floors }
    }

    /// Returns the partition number of each subscribed stream or partition.
    pub fn partitions(&self) -> Vec<u16> {
        let partition = |source: &Source| match source {
            Source::Stream((partition, _)) | Source::Partition(partition) => *partition,
        };
        self.sources.iter().map(partition).collect()
    }

    /// Returns the command that starts or resumes the subscription.
    ///
    /// # Errors
    /// Fails if a stream id is invalid.
    pub fn subscribe_command(&mut self, world: &Oracle) -> CheckResult<Command> {
        let ledger = world.ledger.borrow();
        let floor = |source: &Source| match source {
            Source::Stream(stream) => ledger.version_floor(stream),
            Source::Partition(partition) => ledger.sequence_floor(*partition),
        };
        self.floors = self.sources.iter().map(|source| (source.clone(), floor(source))).collect();
        drop(ledger);
        match &self.plan.what {
            SubscriptionTarget::Stream(..) | SubscriptionTarget::Streams(_) => {
                self.streams_command(world)
            }
            SubscriptionTarget::Channel(_) => self.channel_command(),
            SubscriptionTarget::Partitions(_) | SubscriptionTarget::All => {
                Ok(self.partitions_command())
            }
        }
    }

    fn streams_command(&self, world: &Oracle) -> CheckResult<Command> {
        let (mut sources, mut entries) = (Vec::new(), Vec::new());
        for source in &self.sources {
            let Source::Stream(stream) = source else { continue };
            let stream_id = StreamId::new(stream.1.as_str())
                .map_err(|error| Violation::new("workload", "stream-id", error.to_string()))?;
            let next = self.subscription.next_position(source);
            entries.extend(next.map(|next| (stream_id.clone(), next)));
            sources.push(StreamSource { stream_id, partition_key: world.keyspace.key_of(stream) });
        }
        let from = match (sources.len(), entries.as_slice()) {
            (_, []) => FollowFrom::Latest,
            (1, [(_, next)]) => FollowFrom::At(*next),
            _ => FollowFrom::Map { entries, default: None },
        };
        let (window, push) = (self.plan.window.and_then(NonZeroU32::new), PushKind::default());
        Ok(Command::ESub(ESub { window, push, ..ESub::new(sources, from) }))
    }

    /// Subscribes as a plain Redis client would, with the resume position in the channel name.
    fn channel_command(&mut self) -> CheckResult<Command> {
        let source = self.sources.first();
        let next = source.and_then(|source| self.subscription.next_position(source));
        let name = match source {
            Some(Source::Partition(partition)) => format!("es:partition:{partition}"),
            _ => String::new(),
        };
        let name = next.map_or(name.clone(), |next| format!("{name}?from={next}"));
        let channel = Channel::from_word(name.clone().into());
        let channel = channel.ok_or_else(|| Violation::new("workload", "channel", name))?;
        self.channel = Some(channel.name.clone());
        Ok(Command::Subscribe(vec![channel]))
    }

    fn partitions_command(&self) -> Command {
        let (window, push) = (self.plan.window.and_then(NonZeroU32::new), PushKind::default());
        let partition = |source: &Source| match source {
            Source::Partition(partition) => Some(PartitionSelector::Id(PartitionId(*partition))),
            Source::Stream(_) => None,
        };
        let partitions = match &self.plan.what {
            SubscriptionTarget::All => PartitionSet::All,
            _ => {
                let items = self.sources.iter().filter_map(partition).map(PartitionItem::One);
                PartitionSet::Some(items.collect())
            }
        };
        let positions = self.subscription.positions();
        let entries: Vec<_> =
            positions.filter_map(|(source, next)| Some((partition(source)?, next))).collect();
        let from = match entries.is_empty() {
            true => FollowFrom::Latest,
            false => FollowFrom::Map { entries, default: None },
        };
        Command::EPSub(EPSub { window, push, ..EPSub::new(partitions, from) })
    }

    /// Checks and records a pub/sub event. The message carries no cursor, so it is given the next cursor in sequence.
    ///
    /// # Errors
    /// Fails if the event violates a guarantee.
    pub fn on_message(&mut self, world: &Oracle, seen: &SeenEvent) -> CheckResult {
        let cursor = self.subscription.last_cursor().map_or(0, |last| last + 1);
        self.on_event(world, cursor, seen)
    }

    /// Records that the server has confirmed the subscription.
    ///
    /// # Errors
    /// Fails if the durable log is invalid.
    pub fn on_subscribed(&mut self, id: Uuid, world: &Oracle) -> CheckResult {
        self.id = Some(id);
        self.subscription.resubscribe();
        let mut disk_log = world.disk_log.borrow_mut();
        let is_lying = world.trouble == FaultClass::Lying;
        if !is_lying {
            disk_log.read_new_frames(&world.disks, &world.ledger.borrow())?;
        }
        for source in &self.sources {
            if self.subscription.next_position(source).is_none() {
                let floor = self.floors.get(source).copied().unwrap_or(0);
                // If the disk lies about fsync, the server may be ahead of the durable log, so the subscription's start
                // position has no upper bound.
                let ceiling =
                    if is_lying { u64::MAX } else { source_end(source, disk_log.next_positions()) };
                let latest = StartRange { floor, ceiling };
                self.subscription.start_latest(source.clone(), latest);
            }
        }
        Ok(())
    }

    /// Checks and records a pushed event.
    ///
    /// # Errors
    /// Fails if the event violates a guarantee.
    pub fn on_event(&mut self, world: &Oracle, cursor: u64, seen: &SeenEvent) -> CheckResult {
        let source = match self.plan.what {
            SubscriptionTarget::Stream(..) | SubscriptionTarget::Streams(_) => {
                let name = String::from_utf8_lossy(&seen.stream).into_owned();
                Source::Stream((seen.partition, name))
            }
            SubscriptionTarget::Partitions(_)
            | SubscriptionTarget::All
            | SubscriptionTarget::Channel(_) => Source::Partition(seen.partition),
        };
        if world.has_removals
            && matches!(source, Source::Partition(_))
            && self.subscription.next_position(&source) != Some(seen.sequence)
        {
            world.read_disks()?;
            let disk_log = world.disk_log.borrow();
            self.subscription.skip_trimmed(&source, |start| {
                disk_log.removals.window().skip_trimmed(seen.partition, start, seen.sequence)
            });
        }
        self.subscription.check_event(&source, cursor, seen)
    }

    /// Returns the subscription id and cursor if an acknowledgement is due, and advances the model's window.
    pub fn take_due_ack(&mut self) -> Option<(Uuid, u64)> {
        let id = self.id.filter(|_| self.channel.is_none())?;
        let last = self.subscription.last_cursor()?;
        let every = u64::from(self.plan.ack_every.max(1));
        let cursor = ((last + 1) / every * every).checked_sub(1)?;
        self.subscription.acknowledge(cursor).then_some((id, cursor))
    }

    /// Returns the subscription id if the client should now unsubscribe permanently. `is_calm` is true if the faults
    /// are over and the server has replied since.
    pub fn take_due_unsubscribe(&mut self, is_calm: bool) -> Option<Uuid> {
        let received = self.subscription.received;
        let has_enough = self.plan.ends_after.is_some_and(|after| received >= u64::from(after));
        if self.is_over || !(has_enough || is_calm && self.plan.ends_in_quiet) {
            return None;
        }
        self.is_over = true;
        self.id
    }

    /// Records that the server has ended the subscription at `next_cursor`.
    ///
    /// # Errors
    /// Fails if `next_cursor` does not follow the last received frame.
    pub fn on_ended(&mut self, next_cursor: u64) -> CheckResult {
        self.id = None;
        let received = self.subscription.last_cursor().map_or(0, |last| last + 1);
        crate::violation::require(next_cursor == received, "subscription", "end", || {
            format!("ended before cursor {next_cursor}, but {received} frames arrived")
        })
    }

    /// Returns whether the subscription has received all durable events of its streams or partitions.
    pub fn is_caught_up(&self, world: &Oracle) -> bool {
        let disk_log = world.disk_log.borrow();
        let has_all = |source: &Source, next: u64| {
            let (Source::Stream((partition, _)) | Source::Partition(partition)) = source;
            let end = source_end(source, disk_log.next_positions());
            let next = match source {
                Source::Stream(_) => next,
                Source::Partition(_) => {
                    disk_log.removals.window().skip_trimmed(*partition, next, end)
                }
            };
            next >= end || world.may_be_corrupt(*partition)
        };
        self.is_over || self.subscription.positions().all(|(source, next)| has_all(source, next))
    }
}

fn source_end(source: &Source, progress: &crate::oracle::gapless::NextPositions) -> u64 {
    match source {
        Source::Stream(stream) => progress.versions().get(stream).copied().unwrap_or(0),
        Source::Partition(partition) => progress.sequences().get(partition).copied().unwrap_or(0),
    }
}
