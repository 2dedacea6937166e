//! Makes trims permanent when their grace period ends.
//!
//! A leader uses the longest `trim.grace_ms` among the reachable nodes, which must include a majority of the bucket's
//! voters. So one node with a short setting cannot make a trim permanent early, and a node that is down does not
//! prevent shortening the period in an emergency.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use sierradb::Feature;
use sierradb_io::{Mono, NodeId, mutant};

use super::Removals;
use super::lead::Leader;
use super::message::Fault;
use super::report::Topic;
use crate::base::limits::{
    GRACE_CHECKS, GRACE_SURVEY_INTERVAL, REMOVAL_INTERVAL_MIN, REMOVAL_TICK,
    RETENTION_LOOKUP_TIMEOUT,
};
use crate::data::coordinator::{self, Added};

/// The `trim.grace_ms` of each peer that replied. It is `None` for peers on release 0.6.0, which do not report it.
type Replies = BTreeMap<NodeId, Option<Duration>>;

/// The cached `trim.grace_ms` values of the other nodes, and the time at which they were fetched.
#[derive(Default)]
pub(super) struct Survey(tokio::sync::Mutex<Option<(Mono, Replies)>>);

/// Returns this node's grace period to another node that asks for it.
pub(crate) fn answer_survey(service: &Removals) -> Added<Duration> {
    Added(Some(service.tuning.trim_grace()))
}

/// Fetches `trim.grace_ms` from the other nodes, or returns recently cached replies. Logs values that differ from this
/// node's.
async fn survey(service: &Removals) -> Replies {
    let Some(node) = service.database.node() else { return Replies::new() };
    let (mut last, clock) = (service.survey.0.lock().await, service.io.clock());
    if let Some((_, replies)) = last.as_ref().filter(|(at, _)| clock.now() < *at + REMOVAL_TICK) {
        return replies.clone();
    }
    let mut peers = node.members();
    peers.retain(|it| *it != node.id() && node.is_supported_by(*it, Feature::Trim));
    let ask = |peer| async move {
        let reply = service.coordinator.ask::<Added<Duration>>(peer, coordinator::GRACE, &());
        let Added(grace) = service.io.timeout(RETENTION_LOOKUP_TIMEOUT, reply).await?.ok()??;
        Some((peer, grace))
    };
    let replies: Replies =
        join_all(peers.into_iter().map(ask)).await.into_iter().flatten().collect();
    let own = service.tuning.trim_grace();
    for (peer, other) in replies.iter().filter_map(|(peer, it)| Some((*peer, (*it)?))) {
        if other != own && service.warnings.is_due(service, Topic::Grace(peer, own, other)) {
            tracing::warn!(
                target: "sierradb_server::removal::grace",
                node = peer.0.saturating_sub(1),
                its_grace_ms = other.as_millis(),
                own_grace_ms = own.as_millis(),
                "another node has a different trim.grace_ms, so the longer one applies while that node is up; give all nodes the same value"
            );
        }
    }
    *last = Some((clock.now(), replies.clone()));
    replies
}

/// Returns the longest grace period among the reachable nodes. Fails unless they include a majority of the bucket's
/// voters.
async fn agreed(leader: Leader<'_>) -> Result<Duration, Fault> {
    let service = leader.service;
    let node = service.database.node().filter(|_| !mutant!(service.io, grace_ignores_other_nodes));
    let Some(node) = node else { return Ok(service.tuning.trim_grace()) };
    let (replies, voters) = (survey(service).await, node.holders(leader.bucket_id));
    let heard = voters.iter().filter(|it| **it == node.id() || replies.contains_key(it)).count();
    if heard <= voters.len() / 2 {
        return Err(Fault::Retry);
    }
    Ok(replies.into_values().flatten().fold(service.tuning.trim_grace(), Duration::max))
}

/// Periodically compares `trim.grace_ms` with the other nodes, so that a mismatch is logged even before the first trim.
pub(super) async fn keep_comparing(service: &Removals) {
    while service.database.node().is_some() {
        service.io.sleep(GRACE_SURVEY_INTERVAL).await;
        survey(service).await;
    }
}

/// While this node leads the bucket, periodically commits the log records that advance the grace period and make trims
/// permanent.
pub(super) async fn keep_advancing(service: &Removals, bucket_id: u16) {
    loop {
        if let Some(leader) = Leader::of(service, bucket_id)
            && let Err(fault) = advance(leader).await
        {
            tracing::debug!(
                target: "sierradb_server::removal::grace",
                bucket = bucket_id,
                ?fault,
                "failed to advance the grace period of trims; retrying"
            );
        }
        let pause = service.tuning.trim_grace() / GRACE_CHECKS;
        service.io.sleep(pause.clamp(REMOVAL_INTERVAL_MIN, REMOVAL_TICK)).await;
    }
}

async fn advance(leader: Leader<'_>) -> Result<(), Fault> {
    let (database, bucket_id) = (leader.database(), leader.bucket_id);
    // If no grace record is due under this node's `trim.grace_ms`, none is due under a peer's longer value either, so
    // there is no need to ask the peers.
    if database.due_grace_note(bucket_id, leader.service.tuning.trim_grace()).await?.is_none() {
        return Ok(());
    }
    let (grace, mut turn) = (agreed(leader).await?, leader.turn().await?);
    match database.due_grace_note(bucket_id, grace).await? {
        Some(note) => turn.commit(vec![note]).await,
        None => Ok(()),
    }
}

/// In each bucket that this node leads, commits a log record of how much of the trims' grace period has elapsed, so
/// that a restart does not lose that time.
pub(crate) async fn save_elapsed(service: &Removals) {
    let try_save = |leader| async move {
        if let Err(fault) = save(leader).await {
            tracing::debug!(target: "sierradb_server::removal::grace", ?fault, "failed to save the progress of the grace period of trims");
        }
    };
    let leaders = (0..service.database.bucket_count()).filter_map(|it| Leader::of(service, it));
    service.io.timeout(RETENTION_LOOKUP_TIMEOUT, join_all(leaders.map(try_save))).await;
}

async fn save(leader: Leader<'_>) -> Result<(), Fault> {
    let (database, bucket_id) = (leader.database(), leader.bucket_id);
    if database.removal_status(bucket_id).await?.undoable == 0 {
        return Ok(());
    }
    let (grace, mut turn) = (agreed(leader).await?, leader.turn().await?);
    turn.commit(vec![database.grace_note(bucket_id, grace).await?]).await
}
