//! Makes trims permanent when their grace period ends.
//!
//! A leader uses the longest `trim.grace_ms` among the reachable nodes, which must include a majority of the bucket's
//! voters. So one node with a short setting cannot make a trim permanent early, and a node that is down does not
//! prevent shortening the period in an emergency.
//!
//! The leader measures the elapsed time on its monotonic clock. While a trim is not final, it records that time at
//! shutdown and up to 1,024 times per grace period. One note adds at most an hour, so an outage that prevents an undo
//! does not use up a longer grace period.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use sierradb_io::{Mono, NodeId};

use super::RemovalService;
use super::leader::Leader;
use super::message::StepError;
use super::report::WarningTopic;
use crate::base::limits::{
    GRACE_CHECKS, GRACE_POLL_INTERVAL, REMOVAL_INTERVAL_MIN, REMOVAL_TICK, RETENTION_LOOKUP_TIMEOUT,
};
use crate::data::coordinator::GRACE_SERVICE;

/// The `trim.grace_ms` of each peer that replied.
type PeerGraces = BTreeMap<NodeId, Duration>;

/// The cached `trim.grace_ms` values of the other nodes, and the time at which they were fetched.
#[derive(Default)]
pub(super) struct PeerGraceCache(tokio::sync::Mutex<Option<(Mono, PeerGraces)>>);

pub(crate) fn local_grace_reply(service: &RemovalService) -> Option<Duration> {
    Some(service.tuning.trim_grace())
}

/// Fetches `trim.grace_ms` from the other nodes, or returns recently cached replies. Logs values that differ from this
/// node's.
async fn fetch_peer_graces(service: &RemovalService) -> PeerGraces {
    let Some(node) = service.database.node() else { return PeerGraces::new() };
    let (mut last, clock) = (service.graces.0.lock().await, service.io.clock());
    if let Some((_, replies)) = last.as_ref().filter(|(at, _)| clock.now() < *at + REMOVAL_TICK) {
        return replies.clone();
    }
    let peers = node.connected_peers();
    let ask = |peer| async move {
        let reply = service.coordinator.request::<Option<Duration>>(peer, GRACE_SERVICE, &());
        let grace = service.io.timeout(RETENTION_LOOKUP_TIMEOUT, reply).await?.ok()???;
        Some((peer, grace))
    };
    let replies: PeerGraces =
        join_all(peers.into_iter().map(ask)).await.into_iter().flatten().collect();
    let own = service.tuning.trim_grace();
    for (&peer, &other) in &replies {
        if other != own
            && service.warnings.should_log(service, WarningTopic::Grace(peer, own, other))
        {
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
async fn longest_grace(leader: Leader<'_>) -> Result<Duration, StepError> {
    let service = leader.service;
    let Some(node) = service.database.node() else { return Ok(service.tuning.trim_grace()) };
    let (replies, voters) = (fetch_peer_graces(service).await, node.voters(leader.bucket_id));
    let heard = voters.iter().filter(|it| **it == node.id() || replies.contains_key(it)).count();
    if heard <= voters.len() / 2 {
        return Err(StepError::Retry);
    }
    Ok(replies.into_values().fold(service.tuning.trim_grace(), Duration::max))
}

/// Periodically compares `trim.grace_ms` with the other nodes, so that a mismatch is logged even before the first trim.
pub(super) async fn compare_loop(service: &RemovalService) {
    while service.database.node().is_some() {
        service.io.sleep(GRACE_POLL_INTERVAL).await;
        fetch_peer_graces(service).await;
    }
}

/// While this node leads the bucket, periodically commits the log records that advance the grace period and make trims
/// permanent.
pub(super) async fn advance_loop(service: &RemovalService, bucket_id: u16) {
    loop {
        if let Some(leader) = Leader::for_bucket(service, bucket_id)
            && let Err(fault) = advance_grace(leader).await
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

async fn advance_grace(leader: Leader<'_>) -> Result<(), StepError> {
    let (database, bucket_id) = (leader.database(), leader.bucket_id);
    // If no grace record is due under this node's `trim.grace_ms`, none is due under a peer's longer value either, so
    // there is no need to ask the peers.
    if database.due_grace_note(bucket_id, leader.service.tuning.trim_grace()).await?.is_none() {
        return Ok(());
    }
    let (grace, mut turn) = (longest_grace(leader).await?, leader.lock_commits().await?);
    match database.due_grace_note(bucket_id, grace).await? {
        Some(note) => turn.commit(vec![note]).await,
        None => Ok(()),
    }
}

/// In each bucket that this node leads, commits a log record of how much of the trims' grace period has elapsed, so
/// that a restart does not lose that time.
pub(crate) async fn save_elapsed_grace(service: &RemovalService) {
    let try_save = |leader| async move {
        if let Err(fault) = save_bucket_elapsed(leader).await {
            tracing::debug!(target: "sierradb_server::removal::grace", ?fault, "failed to save the progress of the grace period of trims");
        }
    };
    let leaders =
        (0..service.database.bucket_count()).filter_map(|it| Leader::for_bucket(service, it));
    service.io.timeout(RETENTION_LOOKUP_TIMEOUT, join_all(leaders.map(try_save))).await;
}

async fn save_bucket_elapsed(leader: Leader<'_>) -> Result<(), StepError> {
    let (database, bucket_id) = (leader.database(), leader.bucket_id);
    if database.removal_status(bucket_id).await?.undoable == 0 {
        return Ok(());
    }
    let (grace, mut turn) = (longest_grace(leader).await?, leader.lock_commits().await?);
    turn.commit(vec![database.grace_note(bucket_id, grace).await?]).await
}
