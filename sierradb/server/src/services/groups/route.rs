//! Sends the requests of a client to the leaders of the buckets, and combines their results.
//!
//! For a `READ`, every node is asked whether the consumer has a delivery there, or a free lane has events left. With
//! `BLOCK`, each waits up to a second for one. The client's node does not wait for nodes that lead nothing, and once it
//! has an offer, it gives each further leader 200 ms.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use sierradb_io::{Mono, NodeId, Shutdown, cold_sort_by_key, site};
use sierradb_net::Dialect;
use sierradb_protocol::command::{Command, EGroup, GroupRead};
use sierradb_protocol::reply::{FailingEvent, GroupInfo, GroupPartition, ParkedStream};
use sierradb_protocol::{PartitionId, PartitionSelector, Refusal};

use super::definitions::Definition;
use super::message::{GroupError, GroupId, Outcome, ParkedRow, PartitionRow, PeekReply, Request};
use super::{GroupService, offer, serve};
use crate::base::blocking::time_left;
use crate::base::errors;
use crate::base::limits::{
    GROUP_LEADER_WAIT, GROUP_OFFER_WAIT, GROUP_TICK, PARKED_LISTED_MAX, SEARCH_TIME_MS,
};
use crate::data::coordinator::{self, AttemptError, Destination, RetryPolicy};

/// To avoid a busy loop, `EGROUP READ` sleeps briefly after this many attempts in which a bucket appeared to have
/// events but yielded no batch.
const OFFERS_PER_PAUSE: u32 = 64;
const RETRY: RetryPolicy = RetryPolicy { pause: GROUP_LEADER_WAIT, tries_at_shutdown: true };

/// Routes one client's requests for one group to the bucket leaders.
#[derive(Clone, Copy)]
pub(crate) struct GroupRouter<'a> {
    pub(crate) service: &'a GroupService,
    pub(crate) group: &'a Definition,
    pub(crate) dialect: Dialect,
}

/// The combined result of asking all nodes for a batch.
enum Offer {
    Batch(Destination, u16),
    Nothing,
    /// No batch was found, but some bucket could not be checked.
    Incomplete,
}

impl GroupRouter<'_> {
    /// Runs `ACK`, `RELEASE`, `PARK` or `FAIL`.
    pub(crate) async fn update_delivery(
        self,
        partition: PartitionId,
        command: &EGroup,
    ) -> Result<(), Refusal> {
        self.run_in_bucket(self.bucket_of(partition)?, command).await.map(drop)
    }

    /// Runs `RETRY` or `SKIP` in one partition or in all, and returns the number of retried streams or skipped events.
    pub(crate) async fn retry_or_skip(
        self,
        partition: Option<PartitionId>,
        command: &EGroup,
    ) -> Result<u64, Refusal> {
        let outcomes = match partition {
            Some(partition) => vec![self.run_in_bucket(self.bucket_of(partition)?, command).await?],
            None => self.run_in_all_buckets(command).await?,
        };
        Ok(outcomes.iter().map(|it| if let Outcome::Number(count) = it { *count } else { 0 }).sum())
    }

    pub(crate) async fn resume(self) -> Result<(), Refusal> {
        let group = self.group.create.group.clone();
        if self.group.settings().is_paused {
            return Err(Refusal::GroupPaused { group });
        }
        self.run_in_all_buckets(&EGroup::Resume(group)).await.map(drop)
    }

    /// Runs `EGROUP WAIT`, and returns whether the group processed the event at `sequence` within the timeout.
    pub(crate) async fn wait_until_processed(
        self,
        partition: PartitionId,
        sequence: u64,
        timeout_ms: u64,
    ) -> Result<bool, Refusal> {
        let (bucket_id, clock) = (self.bucket_of(partition)?, self.service.io.clock());
        let (began, _blocked) = (clock.now(), self.service.metrics.track_blocked());
        let left = || Duration::from_millis(timeout_ms).saturating_sub(clock.now().since(began));
        loop {
            let timeout_ms = ceil_millis(left());
            let group = self.group.create.group.clone();
            let command = EGroup::Wait { group, partition, sequence, timeout_ms };
            match self.run_in_bucket(bucket_id, &command).await? {
                Outcome::Number(verdict) => return Ok(verdict == 1),
                _ if left().is_zero() || self.service.coordinator.stopping.is_cancelled() => {
                    return Ok(false);
                }
                _ => {}
            }
        }
    }

    /// Returns the progress in each partition, with the positions of its lanes if its leader reports them.
    pub(super) async fn partition_progress(
        self,
    ) -> Result<Vec<(GroupPartition, Vec<u64>)>, Refusal> {
        let mut partitions = Vec::new();
        let command = EGroup::Info(self.group.create.group.clone());
        for outcome in self.run_in_all_buckets(&command).await? {
            let Outcome::Partitions(rows, waits, lanes) = outcome else {
                return Err(unexpected_reply());
            };
            let (mut waits, mut lanes) = (waits.into_iter().flatten(), lanes.into_iter().flatten());
            for PartitionRow { partition, next, lag, consumer, tries, parked } in rows {
                let mut row = GroupPartition::new(PartitionId::new(partition), next, lag);
                (row.consumer, row.tries, row.parked) = (consumer, tries, parked);
                let (wait, lanes) =
                    (waits.next().unwrap_or_default(), lanes.next().unwrap_or_default());
                (row.resumes_in_ms, row.last_error) =
                    (ceil_millis(wait.resumes_in), wait.last_error);
                row.waiting_since_ms = lanes.waiting_since_ms;
                if let Some(found) = lanes.failing {
                    let event = row.failing.insert(FailingEvent::default());
                    event.stream_id = found.stream.into();
                    (event.stream_version, event.partition_sequence) =
                        (found.version, found.sequence);
                }
                partitions.push((row, lanes.positions));
            }
        }
        cold_sort_by_key(&mut partitions, |(it, _)| it.partition);
        Ok(partitions)
    }

    pub(crate) async fn info(self) -> Result<GroupInfo, Refusal> {
        let (create, mut info) = (&self.group.create, GroupInfo::default());
        info.partitions = self.partition_progress().await?.into_iter().map(|(it, _)| it).collect();
        (info.name, info.id, info.filter) =
            (create.group.to_string(), self.group.id, create.filter_args());
        let settings = self.group.settings();
        (info.lease_ms, info.max_tries) = (settings.lease_ms, settings.tries.map(u32::from));
        (info.delay_ms, info.revisit_ms) = (settings.delay_ms, settings.revisit_ms);
        (info.lanes, info.is_paused) = (create.lanes, settings.is_paused);
        Ok(info)
    }

    pub(crate) async fn parked_streams(self) -> Result<Vec<ParkedStream>, Refusal> {
        let mut streams = Vec::new();
        let command = EGroup::Parked(self.group.create.group.clone());
        for outcome in self.run_in_all_buckets(&command).await? {
            let Outcome::Parked(rows) = outcome else { return Err(unexpected_reply()) };
            for ParkedRow { partition, stream, version, sequence, reason, is_retrying } in rows {
                let partition = PartitionId::new(partition);
                let mut row =
                    ParkedStream::new(partition, stream.into(), (version, sequence), reason);
                row.is_retrying = is_retrying;
                streams.push(row);
            }
        }
        cold_sort_by_key(&mut streams, |it| it.partition);
        streams.truncate(PARKED_LISTED_MAX);
        Ok(streams)
    }

    /// Runs `READ`, which arrived at `received`, and returns the encoded batch. A read that has begun to wait returns
    /// `None` once its client has `closed`, because nobody would handle the batch.
    pub(crate) async fn read(
        self,
        read: &GroupRead,
        received: Mono,
        closed: &Shutdown,
    ) -> Result<Option<Bytes>, Refusal> {
        self.group.check_read(read)?;
        let (service, command) = (self.service, EGroup::Read(read.clone()));
        let (io, _blocked) = (&service.io, read.block_ms.map(|_| service.metrics.track_blocked()));
        let left = || time_left(io, read.block_ms, received).unwrap_or_default();
        let search_end = io.clock().now() + Duration::from_millis(SEARCH_TIME_MS);
        let (mut wait, mut offers, mut has_waited) = (Duration::ZERO, 0_u32, false);
        let mut repair_end = None;
        loop {
            has_waited |= !wait.is_zero();
            let offer = tokio::select! {
                biased; // a closed client must not take a batch that is ready too
                () = closed.cancelled(), if has_waited => None,
                offer = service.coordinator.stopping.run_until_cancelled(self.find_offer(read, wait)) => offer,
            };
            let Some(offer) = offer.transpose()? else { return Ok(None) };
            let is_complete = match offer {
                Offer::Batch(node, bucket_id) => {
                    match self.run_on_node(node, bucket_id, &command).await {
                        Ok(Outcome::Batch(reply)) => return Ok(Some(reply)),
                        Ok(_) | Err(GroupError::NotLeader) => None,
                        Err(fault) => {
                            let (error, now) = (fault.into_refusal(self.group), io.clock().now());
                            let coordinator = &service.coordinator;
                            let is_late = now
                                >= *repair_end.get_or_insert(now + coordinator.timeout)
                                || (left().is_zero() && now >= search_end);
                            if is_late || !coordinator.awaits_repair(bucket_id, &error) {
                                return Err(error);
                            }
                            io.mark(site!("groups.read_awaits_repair"));
                            io.sleep(RETRY.pause).await;
                            wait = Duration::ZERO;
                            continue;
                        }
                    }
                }
                Offer::Nothing => Some(true),
                Offer::Incomplete => Some(false),
            };
            match (is_complete, left().is_zero()) {
                (Some(true), true) => return Ok(None),
                (Some(false), true) => return Err(Refusal::PartitionUnavailable),
                (Some(true), false) => wait = left().min(GROUP_TICK),
                (Some(false), false) => wait = left().min(GROUP_LEADER_WAIT),
                (None, true) if io.clock().now() >= search_end => return Ok(None),
                // Ask all nodes again without waiting, because a leader may have leased a batch to this consumer
                // although its reply was lost.
                (None, _) => {
                    (wait, offers) = (Duration::ZERO, offers.wrapping_add(1));
                    io.mark(site!("groups.empty_offer"));
                    match offers % OFFERS_PER_PAUSE {
                        0 => io.sleep(Duration::from_millis(1)).await,
                        _ => tokio::task::yield_now().await,
                    }
                }
            }
        }
    }

    /// Asks all nodes which bucket may have a batch for the consumer. A bucket in which the consumer already has a
    /// lease takes priority. So if `wait` is zero, any other bucket is picked only after all leaders have replied,
    /// or a slow one has had its time.
    async fn find_offer(self, read: &GroupRead, wait: Duration) -> Result<Offer, Refusal> {
        let Self { service, group, .. } = self;
        let consumer = read.consumer.as_str();
        let peek = |node: Destination| async move {
            let Some(peer) = node else {
                return (node, offer::peek_buckets(service, group, consumer, wait).await);
            };
            let wait_ms = ceil_millis(wait);
            let request =
                Request::Peek { group: self.group_id(), consumer: consumer.to_owned(), wait_ms };
            match send_request(service, peer, &request).await {
                Ok(Outcome::Peeked(peeked)) => (node, peeked),
                Ok(_) | Err(GroupError::NotLeader) => (node, PeekReply::default()),
                Err(fault) => (node, PeekReply { fault: Some(fault), ..PeekReply::default() }),
            }
        };
        let nodes = [None].into_iter().chain(service.coordinator.peers().into_iter().map(Some));
        let mut replies: FuturesUnordered<_> = nodes.map(peek).collect();
        let (mut free, mut buckets, mut fault) = (Vec::new(), 0_usize, None);
        let mut leaders = service.coordinator.leaders();
        while buckets < service.database.bucket_count().into() || !leaders.is_empty() {
            let reply = match free.is_empty() {
                true => replies.next().await,
                false => service.io.timeout(GROUP_OFFER_WAIT, replies.next()).await.flatten(),
            };
            let Some((node, peeked)) = reply else { break };
            leaders.retain(|leader| *leader != node);
            if let Some(bucket_id) = peeked.own.or(peeked.free.filter(|_| !wait.is_zero())) {
                return Ok(Offer::Batch(node, bucket_id));
            }
            free.extend(peeked.free.map(|bucket_id| (node, bucket_id)));
            (buckets, fault) = (buckets + peeked.buckets, fault.or(peeked.fault));
        }
        let turn = service.turn.fetch_add(1, Ordering::Relaxed);
        match (free.get(offer::hashed_index(turn, free.len())), fault) {
            (Some((node, bucket_id)), _) => Ok(Offer::Batch(*node, *bucket_id)),
            (None, Some(fault)) => Err(fault.into_refusal(self.group)),
            (None, None) if buckets < service.database.bucket_count().into() => {
                Ok(Offer::Incomplete)
            }
            (None, None) => Ok(Offer::Nothing),
        }
    }

    fn group_id(self) -> GroupId {
        (self.group.id, self.group.version)
    }

    fn bucket_of(self, partition: PartitionId) -> Result<u16, Refusal> {
        let database = &self.service.database;
        let partition = PartitionSelector::Id(partition).resolve(database.partition_count())?;
        Ok(partition.get() % database.bucket_count())
    }

    async fn run_in_all_buckets(self, command: &EGroup) -> Result<Vec<Outcome>, Refusal> {
        let buckets = 0..self.service.database.bucket_count();
        try_join_all(buckets.map(|it| self.run_in_bucket(it, command))).await
    }

    async fn run_in_bucket(self, bucket_id: u16, command: &EGroup) -> Result<Outcome, Refusal> {
        let attempt = |leader| async move {
            match self.run_on_node(leader, bucket_id, command).await {
                Ok(outcome) => Ok(outcome),
                Err(GroupError::NotLeader) => Err(AttemptError::NoLeader),
                Err(fault) => Err(AttemptError::Refused(fault.into_refusal(self.group))),
            }
        };
        self.service.coordinator.on_leader(bucket_id, RETRY, attempt).await
    }

    async fn run_on_node(
        self,
        node: Destination,
        bucket_id: u16,
        command: &EGroup,
    ) -> Result<Outcome, GroupError> {
        let Some(peer) = node else {
            return serve::run(self.service, self.group, bucket_id, command, self.dialect).await;
        };
        let is_resp3 = self.dialect == Dialect::Resp3;
        let args = Command::from(command.clone()).to_args();
        let request = Request::Run { group: self.group_id(), bucket_id, args, is_resp3 };
        send_request(self.service, peer, &request).await
    }
}

/// Asks the connected nodes to refresh their group definitions, and waits at most `GROUP_TICK` for their replies.
pub(super) async fn broadcast_refresh(service: &GroupService) {
    service.coordinator.broadcast(coordinator::GROUPS_SERVICE, &Request::Refresh, GROUP_TICK).await;
}

fn ceil_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

fn unexpected_reply() -> Refusal {
    errors::internal("a leader has answered another request")
}

async fn send_request(
    service: &GroupService,
    peer: NodeId,
    request: &Request,
) -> Result<Outcome, GroupError> {
    let reply = service.coordinator.request(peer, coordinator::GROUPS_SERVICE, request).await?;
    reply.ok_or(GroupError::NotLeader)?
}

pub(crate) async fn handle_request(
    service: &GroupService,
    request: &[u8],
) -> impl serde::Serialize + use<> {
    run_encoded(service, request).await
}

async fn run_encoded(service: &GroupService, request: &[u8]) -> Result<Outcome, GroupError> {
    let definitions = &service.definitions;
    let find = async |id| definitions.find_by_id(service, id).await?.ok_or(GroupError::Deleted);
    match postcard::from_bytes(request).map_err(|it| errors::internal(&it.to_string()))? {
        Request::Refresh => Ok(definitions.refresh(service).await.map(|()| Outcome::Done)?),
        Request::RefreshUsers => Err(errors::internal("groups do not refresh users").into()),
        Request::Peek { group, consumer, wait_ms } => {
            let (group, wait) =
                (find(group).await?, Duration::from_millis(wait_ms).min(GROUP_TICK));
            Ok(Outcome::Peeked(offer::peek_buckets(service, &group, &consumer, wait).await))
        }
        Request::Run { group, bucket_id, args, is_resp3 } => {
            let Ok(Command::EGroup(command)) = Command::from_args(&args) else {
                return Err(errors::internal("the leader does not understand this request").into());
            };
            let dialect = if is_resp3 { Dialect::Resp3 } else { Dialect::Resp2 };
            serve::run(service, &*find(group).await?, bucket_id, &command, dialect).await
        }
    }
}
