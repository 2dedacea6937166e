//! Dials other nodes: seeds, members, and addresses learned from mDNS or from peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::NodeId;
use tokio::sync::Notify;

use super::address::{host_and_port, multiaddr};
use super::foreign::{ContactKind, ForeignNode};
use super::handshake::Greeting;
use super::introduction::Introduction;
use super::links::{Initiator, LinkContext};
use super::transport::DialError;
use crate::limits::{
    LINK_DIAL_ATTEMPTS, LINK_DIAL_TIMEOUT, LINK_LOOKUP_INTERVAL, LINK_MAX_INTRODUCED,
    LINK_RETRY_MAX, LINK_RETRY_MIN, LINK_WATCH_INTERVAL, MDNS_MAX_ADDRESSES, MDNS_REDIAL_INTERVAL,
};

#[derive(Default)]
pub(super) struct KnownAddresses {
    /// The addresses that need no new dial task: they already have one, or they belong to this node.
    dialed: Mutex<BTreeSet<String>>,
    /// The latest address that was learned for each node.
    introduced: Mutex<BTreeMap<NodeId, String>>,
    address_added: Notify,
    /// The node id and process id of each [`DialClaim`].
    claimed: Mutex<BTreeSet<(NodeId, u64)>>,
}

/// The right to have an outgoing connection to a process.
///
/// Several tasks can dial one process, for example by name and by address. If two of them sent a greeting, the two nodes
/// could register the connections in opposite orders, and each would close the one that the other keeps.
pub(super) struct DialClaim<'a> {
    known: &'a KnownAddresses,
    process: (NodeId, u64),
}

impl KnownAddresses {
    /// Returns `None` if another task has the claim for `peer`.
    pub(super) fn claim(&self, peer: &Greeting) -> Option<DialClaim<'_>> {
        let process = (peer.node, peer.boot_id);
        let is_free = lock(&self.claimed).insert(process);
        is_free.then(|| DialClaim { known: self, process })
    }
}

impl Drop for DialClaim<'_> {
    fn drop(&mut self) {
        lock(&self.known.claimed).remove(&self.process);
    }
}

/// How long to retry an address that does not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RedialPolicy {
    /// Retry forever, because the address is a configured seed.
    Seed,
    /// Retry for as long as the address is the last known address of a cluster member.
    Member,
    /// Retry only a few times, because the address came from mDNS and will be reported again. If a node answers,
    /// a separate task takes over redialing that node.
    Discovered,
    /// Like `Discovered`, for an address to which the DNS name of a seed has resolved.
    Resolved,
    /// Like `Discovered`, but failures are not logged, because the address was tried before.
    Rediscovered,
    /// Retry until a newer address is learned for the node.
    Introduced,
}

impl RedialPolicy {
    /// Returns how a foreign node at such an address is recorded. mDNS is expected to find other clusters, and an
    /// introduced address may be long outdated.
    pub(super) fn contact_kind(self) -> Option<ContactKind> {
        match self {
            Self::Seed | Self::Resolved => Some(ContactKind::Seed),
            Self::Member => Some(ContactKind::Other),
            Self::Discovered | Self::Rediscovered | Self::Introduced => None,
        }
    }

    fn is_limited(self) -> bool {
        matches!(self, Self::Discovered | Self::Resolved | Self::Rediscovered)
    }
}

/// Why an address is no longer dialed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// The address leads to this node.
    Own,
    /// The address is outdated or unreachable, or another task now dials it.
    Other,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LinkContext {
    /// Starts a task that maintains a connection to `address`, unless such a task already exists.
    pub(super) fn spawn_dialer(
        self: &Arc<Self>,
        address: String,
        peer: Option<NodeId>,
        policy: RedialPolicy,
    ) {
        let mut kept = lock(&self.known.dialed);
        if kept.insert(address.clone()) {
            let key = u64::try_from(kept.len()).unwrap_or(u64::MAX);
            let shared = Arc::clone(self);
            let body = async move {
                if shared.keep_connected(&address, peer, policy).await != StopReason::Own {
                    lock(&shared.known.dialed).remove(&address);
                }
            };
            self.spawn("link-peer", key, Box::pin(body));
        }
    }

    /// Resolves `name` periodically and connects to all of its addresses.
    pub(super) async fn dial_dns_name(self: Arc<Self>, name: String) {
        let mut told = String::new();
        loop {
            let Some(found) = self.transport.resolve(&name) else { return };
            match found.await {
                Ok(found) => found
                    .into_iter()
                    .for_each(|it| self.spawn_dialer(it, None, RedialPolicy::Resolved)),
                Err(cause) if cause == told => {}
                Err(cause) => {
                    tracing::info!("failed to resolve seed {name}, retrying: {cause}");
                    told = cause;
                }
            }
            self.io.sleep(LINK_LOOKUP_INTERVAL).await;
        }
    }

    /// Connects to nodes that mDNS discovers. mDNS reports each address only once, so addresses are remembered and
    /// retried.
    pub(super) async fn dial_discovered(self: Arc<Self>) {
        let mut found = BTreeSet::new();
        loop {
            match self.io.timeout(MDNS_REDIAL_INTERVAL, self.transport.next_discovered()).await {
                Some(address) => {
                    let likely = self.on_loopback(&address).unwrap_or_else(|| address.clone());
                    if found.len() < MDNS_MAX_ADDRESSES {
                        found.extend([address, likely.clone()]);
                    }
                    self.spawn_dialer(likely, None, RedialPolicy::Discovered);
                }
                None => found
                    .iter()
                    .for_each(|it| self.spawn_dialer(it.clone(), None, RedialPolicy::Rediscovered)),
            }
        }
    }

    /// If this node listens on loopback, returns the loopback address with the port of `discovered`. The other nodes
    /// probably listen there too, but mDNS reports every node at the address of a network interface.
    fn on_loopback(&self, discovered: &str) -> Option<String> {
        let own = Some(self.own.listen.ip()).filter(IpAddr::is_loopback)?;
        Some(multiaddr(SocketAddr::new(own, host_and_port(discovered)?.1)))
    }

    pub(super) fn handle_introduction(&self, body: &[u8]) {
        if let Some(Introduction { node, address }) = Introduction::decode(body) {
            self.record_address(node, address);
        }
    }

    /// Records the address at which to dial `node` from now on.
    fn record_address(&self, node: NodeId, address: String) {
        let mut introduced = lock(&self.known.introduced);
        let is_known = introduced.contains_key(&node);
        if node != self.own.node && (is_known || introduced.len() < LINK_MAX_INTRODUCED) {
            introduced.insert(node, address);
            self.known.address_added.notify_one();
        }
    }

    pub(super) async fn dial_introduced(self: Arc<Self>) {
        let mut known = BTreeSet::new();
        loop {
            let nodes: Vec<NodeId> = {
                let introduced = lock(&self.known.introduced);
                introduced.keys().copied().filter(|node| known.insert(*node)).collect()
            };
            for node in nodes {
                let body = Arc::clone(&self).keep_node_connected(node);
                self.spawn("link-to", node.0.into(), Box::pin(body));
            }
            self.known.address_added.notified().await;
        }
    }

    /// Keeps a connection to `node`, by redialing its most recently learned address after each disconnect.
    async fn keep_node_connected(self: Arc<Self>, node: NodeId) {
        loop {
            let address = lock(&self.known.introduced).get(&node).cloned().unwrap_or_default();
            self.keep_connected(&address, Some(node), RedialPolicy::Introduced).await;
            self.io.sleep(LINK_RETRY_MIN).await;
        }
    }

    fn is_outdated(&self, wanted: Option<NodeId>, address: &str) -> bool {
        let introduced = lock(&self.known.introduced);
        wanted.and_then(|node| introduced.get(&node)).is_some_and(|latest| latest != address)
    }

    /// Dials `address` whenever its node is disconnected.
    async fn keep_connected(
        &self,
        address: &str,
        wanted: Option<NodeId>,
        policy: RedialPolicy,
    ) -> StopReason {
        let (mut pause, mut failures, mut peer) = (LINK_RETRY_MIN, 0, wanted);
        let mut told = String::new();
        loop {
            if policy == RedialPolicy::Introduced && self.is_outdated(wanted, address) {
                return StopReason::Other;
            }
            if policy == RedialPolicy::Member && self.lock().member_at(address).is_none() {
                return StopReason::Other;
            }
            if peer.is_some_and(|peer| self.lock().is_connected(peer)) {
                self.io.sleep(LINK_WATCH_INTERVAL).await;
                continue;
            }
            let connected = self.io.timeout(LINK_DIAL_TIMEOUT, self.transport.connect(address));
            let ended = match connected.await {
                Some(Ok(wire)) => {
                    self.serve(wire, Initiator::Local(address, policy, &mut peer)).await
                }
                Some(Err(DialError::Failed(cause))) => Err(cause),
                Some(Err(DialError::Handshake(cause))) => {
                    if let Some(contact) = policy.contact_kind() {
                        let foreign = Some(ForeignNode::Unauthenticated);
                        self.foreign.record(&self.io, address, contact, foreign);
                    }
                    Err(cause)
                }
                Some(Err(DialError::Own)) => {
                    peer = Some(self.own.node);
                    Ok(())
                }
                None => Err("timed out".to_owned()),
            };
            let ended = match (policy, peer) {
                (RedialPolicy::Introduced, met) if met != wanted => {
                    peer = wanted;
                    Err("wrong node at this address".to_owned())
                }
                (_, Some(met)) if met == self.own.node => return StopReason::Own,
                (_, Some(met)) if policy.is_limited() && ended.is_ok() => {
                    self.record_address(met, address.to_owned());
                    return StopReason::Other;
                }
                _ => ended,
            };
            match ended {
                Ok(()) => (pause, failures) = (LINK_RETRY_MIN, 0),
                Err(cause) => {
                    if cause != told
                        && !matches!(policy, RedialPolicy::Rediscovered | RedialPolicy::Introduced)
                    {
                        tracing::info!("failed to connect to the node at {address}: {cause}");
                        told = cause;
                    }
                    pause = (pause * 2).min(LINK_RETRY_MAX);
                    failures += 1;
                    if policy.is_limited() && failures >= LINK_DIAL_ATTEMPTS {
                        return StopReason::Other;
                    }
                }
            }
            self.io.sleep(pause).await;
        }
    }
}
