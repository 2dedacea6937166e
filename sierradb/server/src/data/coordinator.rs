//! Routes the requests of internal services, such as consumer groups and erasure, to the leader of a bucket or to other
//! nodes.
//!
//! The first byte of a request identifies the service, and the rest is encoded with `postcard`. Each service defines
//! its own requests and replies. A single-node server leads all buckets, so a service uses the same code with and
//! without a cluster.

use std::fmt::Display;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sierradb::internal::Arrival;
use sierradb::{PendingAppend, Transaction};
use sierradb_io::{Io, NodeId, Shutdown, site};
use sierradb_protocol::{ErrorCode, Refusal};

use super::store::Store;
use crate::base::errors;

/// The service id (first byte) of inter-node requests about consumer groups and shared users.
pub(crate) const GROUPS_SERVICE: u8 = 0;

/// The request type, within the [`GROUPS_SERVICE`] service, that asks a node to load the latest shared users.
pub(crate) const REFRESH_USERS: u8 = 3;
/// The service id (first byte) of inter-node requests about erasure, trims and retention.
pub(crate) const REMOVAL_SERVICE: u8 = 1;

/// The service id (first byte) of the inter-node request for a node's `trim.grace_ms`.
pub(crate) const GRACE_SERVICE: u8 = 2;

/// The target of a request: the id of another node, or `None` for this node.
pub(crate) type Destination = Option<NodeId>;

#[derive(Clone, Copy)]
pub(crate) struct RetryPolicy {
    pub(crate) pause: Duration,
    /// If true, a stopping server makes one last attempt, and replies `CLUSTERDOWN` if that fails. Otherwise it replies
    /// `TRYAGAIN` without another attempt.
    pub(crate) tries_at_shutdown: bool,
}

pub(crate) enum AttemptError {
    /// The node does not lead the bucket, or has not replied. The attempt may have taken effect.
    NoLeader,
    Refused(Refusal),
}

/// Finds the leaders of buckets and sends requests to other nodes.
#[derive(Clone)]
pub(crate) struct Coordinator {
    pub(crate) io: Io,
    pub(crate) database: Store,
    pub(crate) stopping: Shutdown,
    /// The time after which a request is not retried any more.
    pub(crate) timeout: Duration,
}

impl Coordinator {
    /// Calls `attempt` with the leader of a bucket, and retries across changes of leader.
    pub(crate) async fn on_leader<T, F: Future<Output = Result<T, AttemptError>>>(
        &self,
        bucket_id: u16,
        policy: RetryPolicy,
        attempt: impl Fn(Destination) -> F,
    ) -> Result<T, Refusal> {
        let attempt = &attempt;
        let find_and_attempt = |is_leader_stale| async move {
            let Some(node) = self.database.node() else { return attempt(None).await };
            let leader = Box::pin(node.find_leader(bucket_id, is_leader_stale)).await;
            attempt(self.destination(leader.ok_or(AttemptError::NoLeader)?)).await
        };
        self.retry(bucket_id, policy, find_and_attempt).await
    }

    /// Retries `attempt` until the timeout. `attempt` is passed true once an earlier attempt has failed with
    /// `NoLeader`, which means that the cached leader may be stale.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, AttemptError>>>(
        &self,
        bucket_id: u16,
        policy: RetryPolicy,
        attempt: impl Fn(bool) -> F,
    ) -> Result<T, Refusal> {
        let deadline = self.io.clock().now() + self.timeout;
        let mut refusal = Refusal::NoGroupLeader { bucket: bucket_id };
        let mut is_leader_stale = false;
        while policy.tries_at_shutdown || !self.stopping.is_cancelled() {
            self.io.chaos(site!("step.on_leader")).await;
            match attempt(is_leader_stale).await {
                Ok(outcome) => return Ok(outcome),
                Err(AttemptError::NoLeader) => is_leader_stale = true,
                Err(AttemptError::Refused(error)) if self.awaits_repair(bucket_id, &error) => {
                    refusal = error;
                }
                Err(AttemptError::Refused(error)) => return Err(error),
            }
            let was_last = policy.tries_at_shutdown && self.stopping.is_cancelled();
            if was_last || self.io.clock().now() >= deadline {
                return Err(refusal);
            }
            self.io.sleep(policy.pause).await;
        }
        Err(Refusal::ShuttingDown)
    }

    /// Whether a corrupt frame of the bucket can be repaired from another replica.
    pub(crate) fn is_replicated(&self, bucket_id: u16) -> bool {
        self.database.node().is_some_and(|node| node.voters(bucket_id).len() > 1)
    }

    /// Whether `error` is a failed read that starts a repair from another replica, so that a retry may succeed.
    pub(crate) fn awaits_repair(&self, bucket_id: u16, error: &Refusal) -> bool {
        error.code() == ErrorCode::ReadErr && self.is_replicated(bucket_id)
    }

    pub(crate) fn destination(&self, id: NodeId) -> Destination {
        self.database.node().is_some_and(|node| node.id() != id).then_some(id)
    }

    /// Returns the known leader of each bucket in a cluster.
    pub(crate) fn leaders(&self) -> Vec<Destination> {
        let Some(node) = self.database.node() else { return Vec::new() };
        let leaders = (0..self.database.bucket_count()).filter_map(|it| node.leader(it));
        leaders.map(|(leader, _)| self.destination(leader)).collect()
    }

    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.database.node().map(|node| node.connected_peers()).unwrap_or_default()
    }

    /// Sends a request to a service of another node. Returns `None` if that node does not reply; it may still have acted.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        peer: NodeId,
        service: u8,
        request: &impl Serialize,
    ) -> Result<Option<T>, Refusal> {
        let Some(node) = self.database.node() else { return Ok(None) };
        let internal = |error: &dyn Display| errors::internal(&error.to_string());
        let request = postcard::to_vec(&(service, request)).map_err(|it| internal(&it))?;
        let reply = Box::pin(node.call_coordinator(peer, request.into())).await;
        reply.map(|reply| postcard::from_bytes(&reply).map_err(|it| internal(&it))).transpose()
    }

    /// Sends a request to all connected nodes, and waits at most `wait` for their replies, which it ignores.
    pub(crate) async fn broadcast(&self, service: u8, request: &impl Serialize, wait: Duration) {
        let ask = |peer| self.request::<()>(peer, service, request);
        self.io.timeout(wait, join_all(self.peers().into_iter().map(ask))).await;
    }
}

/// This node's leadership of a bucket in one Raft term. The node may have lost the leadership without knowing it, in
/// which case appends through this value fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    bucket_id: u16,
    /// The Raft term, or `None` on a single-node server.
    term: Option<u64>,
}

impl Leadership {
    /// Returns `None` unless this node believes that it leads the bucket.
    pub(crate) fn current(store: &Store, bucket_id: u16) -> Option<Self> {
        let Some(node) = store.node() else { return Some(Self { bucket_id, term: None }) };
        Some(Self { bucket_id, term: Some(node.leading_term(bucket_id)?) })
    }

    pub(crate) fn is_current(self, store: &Store) -> bool {
        Self::current(store, self.bucket_id) == Some(self)
    }

    /// Returns whether a later Raft term has begun. This differs from `!is_current`: a failed leadership transfer or a
    /// membership change suspends the leadership without ending its term.
    pub(crate) fn has_ended(self, store: &Store) -> bool {
        self.term < store.node().and_then(|node| node.leader(self.bucket_id)).map(|(_, term)| term)
    }

    /// Returns whether a majority confirms that this node is still the leader. If so, local reads see everything that
    /// was committed before this call.
    pub(crate) async fn confirm(self, store: &Store) -> bool {
        let Some((node, term)) = store.node().zip(self.term) else { return true };
        node.confirm_leading(self.bucket_id, term).await
    }

    /// Appends an internal record (note) to the bucket. The append fails if this leadership's term has ended.
    pub(crate) fn append(self, io: &Io, store: &Store, note: Transaction) -> PendingAppend {
        match self.term {
            Some(term) => store.local().begin_append_in(term, note, Arrival::now(io)),
            None => store.local().begin_append_at(note, Arrival::now(io)),
        }
    }
}
