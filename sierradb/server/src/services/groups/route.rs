//! Sends the requests of a client to the leaders of the buckets, and combines their results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use sierradb_io::{Mono, NodeId, site};
use sierradb_net::Dialect;
use sierradb_protocol::command::{AnyCommand, EGroup, GroupRead};
use sierradb_protocol::reply::{GroupInfo, GroupPartition, ParkedStream};
use sierradb_protocol::{PartitionId, PartitionSelector, Refusal};

use super::definitions::Definition;
use super::message::{Fault, GroupId, Outcome, ParkedRow, PartitionRow, Peeked, Request};
use super::{offer, serve};
use crate::base::errors;
use crate::base::limits::{
    GROUP_LEADER_WAIT, GROUP_TICK, PARKED_LISTED_MAX, SEARCH_TIME_MS, USERS_TICK,
};
use crate::data::coordinator;
use crate::read::pull::time_left;
use crate::serve::shared::Shared;
use crate::services::users;

/// A read sleeps briefly after this many immediate offers that yielded no batch, to avoid spinning.
const OFFERS_PER_PAUSE: u32 = 64;

/// Routes one client's requests for one group to the bucket leaders.
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) group: &'a Definition,
    pub(crate) dialect: Dialect,
}

/// A node id, or `None` for the local node.
type Place = Option<NodeId>;

/// The combined result of asking all nodes for a batch.
enum Offer {
    Batch(Place, u16),
    Nothing,
    /// No batch was found, but some bucket could not be checked.
    Incomplete,
}

impl Route<'_> {
    /// Runs `ACK`, `RELEASE` or `PARK`.
    pub(crate) async fn finish(
        self,
        partition: PartitionId,
        command: &EGroup,
    ) -> Result<(), Refusal> {
        self.on_leader(self.bucket_of(partition)?, command).await.map(drop)
    }

    /// Runs `RETRY` in one partition or in all, and returns the number of streams.
    pub(crate) async fn retry(
        self,
        partition: Option<PartitionId>,
        command: &EGroup,
    ) -> Result<u64, Refusal> {
        let outcomes = match partition {
            Some(partition) => vec![self.on_leader(self.bucket_of(partition)?, command).await?],
            None => self.on_all_leaders(command).await?,
        };
        Ok(outcomes.iter().map(|it| if let Outcome::Number(count) = it { *count } else { 0 }).sum())
    }

    /// Runs `WAIT`, and returns whether the event is done.
    pub(crate) async fn wait(
        self,
        (partition, sequence): (PartitionId, u64),
        timeout_ms: u64,
    ) -> Result<bool, Refusal> {
        let (bucket_id, clock) = (self.bucket_of(partition)?, self.shared.io.clock());
        let (began, _blocked) = (clock.now(), self.shared.metrics.block());
        let left = || Duration::from_millis(timeout_ms).saturating_sub(clock.now().since(began));
        loop {
            let timeout_ms =
                u64::try_from(left().as_micros().div_ceil(1_000)).unwrap_or(timeout_ms);
            let group = self.group.create.group.clone();
            match self
                .on_leader(bucket_id, &EGroup::Wait { group, partition, sequence, timeout_ms })
                .await?
            {
                Outcome::Number(verdict) => return Ok(verdict == 1),
                _ if left().is_zero() || self.shared.stopping.is_cancelled() => return Ok(false),
                _ => {}
            }
        }
    }

    pub(crate) async fn info(self) -> Result<GroupInfo, Refusal> {
        let (create, mut info) = (&self.group.create, GroupInfo::default());
        for outcome in self.on_all_leaders(&EGroup::Info(create.group.clone())).await? {
            let Outcome::Partitions(rows) = outcome else { return Err(unexpected()) };
            for PartitionRow { partition, next, lag, consumer, tries, parked } in rows {
                let mut row = GroupPartition::new(PartitionId::new(partition), next, lag);
                (row.consumer, row.tries, row.parked) = (consumer, tries, parked);
                info.partitions.push(row);
            }
        }
        info.partitions.sort_by_key(|it| it.partition);
        (info.name, info.id, info.filter) =
            (create.group.to_string(), self.group.id, create.filter_args());
        (info.lease_ms, info.max_tries) = (create.lease_ms, create.tries.map(u32::from));
        Ok(info)
    }

    pub(crate) async fn parked(self) -> Result<Vec<ParkedStream>, Refusal> {
        let mut streams = Vec::new();
        for outcome in self.on_all_leaders(&EGroup::Parked(self.group.create.group.clone())).await?
        {
            let Outcome::Parked(rows) = outcome else { return Err(unexpected()) };
            for ParkedRow { partition, stream, version, sequence, reason, is_retrying } in rows {
                let partition = PartitionId::new(partition);
                let mut row =
                    ParkedStream::new(partition, stream.into(), (version, sequence), reason);
                row.is_retrying = is_retrying;
                streams.push(row);
            }
        }
        streams.sort_by_key(|it| it.partition);
        streams.truncate(PARKED_LISTED_MAX);
        Ok(streams)
    }

    /// Runs `READ`, which arrived at `received`, and returns the encoded batch.
    pub(crate) async fn read(
        self,
        read: &GroupRead,
        received: Mono,
    ) -> Result<Option<Bytes>, Refusal> {
        let (shared, command) = (self.shared, EGroup::Read(read.clone()));
        let (io, _blocked) = (&shared.io, read.block_ms.map(|_| shared.metrics.block()));
        let left = || time_left(io, read.block_ms, received).unwrap_or_default();
        let search_end = io.clock().now() + Duration::from_millis(SEARCH_TIME_MS);
        let (mut wait, mut offers) = (Duration::ZERO, 0_u32);
        loop {
            let offer = shared.stopping.run_until_cancelled(self.offer(read, wait)).await;
            let Some(offer) = offer.transpose()? else { return Ok(None) };
            let is_complete = match offer {
                Offer::Batch(place, bucket_id) => match self.on(place, bucket_id, &command).await {
                    Ok(Outcome::Batch(reply)) => return Ok(Some(reply)),
                    Ok(_) | Err(Fault::NotLeader) => None,
                    Err(fault) => return Err(self.refusal(fault).await),
                },
                Offer::Nothing => Some(true),
                Offer::Incomplete => Some(false),
            };
            match (is_complete, left().is_zero()) {
                (Some(true), true) => return Ok(None),
                (Some(false), true) => return Err(Refusal::PartitionUnavailable),
                (Some(true), false) => wait = left().min(GROUP_TICK),
                (Some(false), false) => wait = left().min(GROUP_LEADER_WAIT),
                (None, true) if io.clock().now() >= search_end => return Ok(None),
                // All nodes are asked again, because the consumer may have got a delivery whose reply was lost.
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

    /// Asks all nodes for a batch. If `wait` is zero, it awaits every reply before choosing, so that it finds a
    /// delivery that the consumer already holds.
    async fn offer(self, read: &GroupRead, wait: Duration) -> Result<Offer, Refusal> {
        let Self { shared, group, .. } = self;
        let consumer = read.consumer.as_str();
        let peek = |place: Place| async move {
            let Some(peer) = place else {
                return (place, offer::peek(shared, group, consumer, wait).await);
            };
            let wait_ms = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(0);
            let request =
                Request::Peek { group: self.id(), consumer: consumer.to_owned(), wait_ms };
            match ask(shared, peer, &request).await {
                Ok(Outcome::Peeked(peeked)) => (place, peeked),
                Ok(_) | Err(Fault::NotLeader) => (place, Peeked::default()),
                Err(fault) => (place, Peeked { fault: Some(fault), ..Peeked::default() }),
            }
        };
        let places = [None].into_iter().chain(peers(shared).into_iter().map(Some));
        let mut replies: FuturesUnordered<_> = places.map(peek).collect();
        let (mut free, mut buckets, mut fault) = (Vec::new(), 0, None);
        while let Some((place, peeked)) = replies.next().await {
            if let Some(bucket_id) = peeked.own.or(peeked.free.filter(|_| !wait.is_zero())) {
                return Ok(Offer::Batch(place, bucket_id));
            }
            free.extend(peeked.free.map(|bucket_id| (place, bucket_id)));
            (buckets, fault) = (buckets + peeked.buckets, fault.or(peeked.fault));
        }
        let turn = shared.groups.turn.fetch_add(1, Ordering::Relaxed);
        match (free.get(offer::spread(turn, free.len())), fault) {
            (Some((place, bucket_id)), _) => Ok(Offer::Batch(*place, *bucket_id)),
            (None, Some(fault)) => Err(self.refusal(fault).await),
            (None, None) if buckets < shared.database.bucket_count().into() => {
                Ok(Offer::Incomplete)
            }
            (None, None) => Ok(Offer::Nothing),
        }
    }

    fn id(self) -> GroupId {
        (self.group.id, self.group.version)
    }

    fn bucket_of(self, partition: PartitionId) -> Result<u16, Refusal> {
        let database = &self.shared.database;
        let partition = PartitionSelector::Id(partition).resolve(database.partition_count())?;
        Ok(partition.get() % database.bucket_count())
    }

    async fn on_all_leaders(self, command: &EGroup) -> Result<Vec<Outcome>, Refusal> {
        try_join_all((0..self.shared.database.bucket_count()).map(|it| self.on_leader(it, command)))
            .await
    }

    /// Runs a request on the leader of a bucket, and repeats it across changes of leader until the append timeout.
    async fn on_leader(self, bucket_id: u16, command: &EGroup) -> Result<Outcome, Refusal> {
        let (shared, clock) = (self.shared, self.shared.io.clock());
        let (deadline, mut is_repeated) =
            (clock.now() + shared.config.database.append_timeout, false);
        loop {
            let place = match shared.database.node() {
                Some(node) => {
                    let leader = Box::pin(node.find_leader(bucket_id, is_repeated)).await;
                    leader.map(|leader| (leader != node.id()).then_some(leader))
                }
                None => Some(None),
            };
            let outcome = match place {
                Some(place) => self.on(place, bucket_id, command).await,
                None => Err(Fault::NotLeader),
            };
            match outcome {
                Ok(outcome) => return Ok(outcome),
                Err(Fault::NotLeader)
                    if shared.stopping.is_cancelled() || clock.now() >= deadline =>
                {
                    // An attempt may have reached a leader.
                    return Err(Refusal::NoGroupLeader { bucket: bucket_id });
                }
                Err(Fault::NotLeader) => is_repeated = true,
                Err(fault) => return Err(self.refusal(fault).await),
            }
            shared.io.sleep(GROUP_LEADER_WAIT).await;
        }
    }

    async fn on(self, place: Place, bucket_id: u16, command: &EGroup) -> Result<Outcome, Fault> {
        let Some(peer) = place else {
            return serve::run(self.shared, (self.group, bucket_id), command, self.dialect).await;
        };
        let args = AnyCommand::from(command.clone()).to_args();
        let is_resp3 = self.dialect == Dialect::Resp3;
        ask(self.shared, peer, &Request::Run { group: self.id(), bucket_id, args, is_resp3 }).await
    }

    async fn refusal(self, fault: Fault) -> Refusal {
        if matches!(fault, Fault::Deleted) {
            // The next request may find a new group of that name. A failed refresh is repeated in the background.
            Box::pin(self.shared.groups.definitions.refresh(self.shared)).await.ok();
        }
        fault.into_refusal(self.group)
    }
}

/// Asks the connected nodes to refresh their group definitions, and waits at most one tick for them.
pub(crate) async fn announce(shared: &Shared) {
    let refresh = |peer| ask(shared, peer, &Request::Refresh);
    shared.io.timeout(GROUP_TICK, join_all(peers(shared).into_iter().map(refresh))).await;
}

/// Asks the connected nodes to apply the newest shared users, and waits at most one tick for them.
pub(crate) async fn announce_users(shared: &Shared) {
    let refresh = |peer| ask(shared, peer, &Request::RefreshUsers);
    shared.io.timeout(USERS_TICK, join_all(peers(shared).into_iter().map(refresh))).await;
}

fn peers(shared: &Shared) -> Vec<NodeId> {
    shared.database.node().map(|node| node.connected_peers()).unwrap_or_default()
}

fn unexpected() -> Refusal {
    errors::internal("a leader has answered another request")
}

async fn ask(shared: &Shared, peer: NodeId, request: &Request) -> Result<Outcome, Fault> {
    coordinator::ask(shared, (peer, coordinator::GROUPS), request).await?.ok_or(Fault::NotLeader)?
}

/// Answers the encoded request of another node.
pub(crate) async fn answer(shared: &Arc<Shared>, request: &[u8]) -> impl serde::Serialize + use<> {
    run_encoded(shared, request).await
}

async fn run_encoded(shared: &Arc<Shared>, request: &[u8]) -> Result<Outcome, Fault> {
    let definitions = &shared.groups.definitions;
    let find = async |id| definitions.find_id(shared, id).await?.ok_or(Fault::Deleted);
    match postcard::from_bytes(request).map_err(|it| errors::internal(&it.to_string()))? {
        Request::Refresh => Ok(definitions.refresh(shared).await.map(|()| Outcome::Done)?),
        Request::RefreshUsers => {
            users::follow::refresh(shared).await;
            Ok(Outcome::Done)
        }
        Request::Peek { group, consumer, wait_ms } => {
            let (group, wait) =
                (find(group).await?, Duration::from_millis(wait_ms).min(GROUP_TICK));
            Ok(Outcome::Peeked(offer::peek(shared, &group, &consumer, wait).await))
        }
        Request::Run { group, bucket_id, args, is_resp3 } => {
            let Ok(AnyCommand::EGroup(command)) = AnyCommand::from_args(&args) else {
                return Err(errors::internal("the leader does not understand this request").into());
            };
            let dialect = if is_resp3 { Dialect::Resp3 } else { Dialect::Resp2 };
            serve::run(shared, (&*find(group).await?, bucket_id), &command, dialect).await
        }
    }
}
