//! Connections that do not become cluster links: outgoing probes of another node, and incoming connections ("calls")
//! from another cluster.
//!
//! If a cluster member dials a peer and reaches a node of a different cluster, it reports which node id it expected.
//! The dialed node thereby learns that it started with an empty data directory because its real one is lost or not
//! mounted.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::{Io, Mono, NodeId};
use tokio::sync::watch;

use super::address::multiaddr;
use super::foreign::{ContactKind, ForeignNode};
use super::handshake::{ANY_MEMBER, Greeting};
use super::introduction::dial_address;
use super::links::{LinkContext, Links};
use super::session;
use super::transport::{DialError, PeerStream};
use crate::limits::{LINK_DIAL_TIMEOUT, LINK_FOREIGN_EXPIRY, LINK_MAX_CALLERS, LINK_WARN_INTERVAL};

/// An incoming connection from a node of another cluster, which expected a member of its own at this node's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignDial {
    /// The cluster id of the connecting node.
    pub cluster: u128,
    /// The node id that the connecting node expected to reach, or `None` if it dialed this address only as a seed.
    pub node: Option<NodeId>,
    /// The connecting node's listen address as a multiaddr, or an empty string if it is unknown.
    pub from: String,
}

/// Why no node of the wanted cluster was found at an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The connection failed or timed out.
    #[error("{0}")]
    Unreachable(String),
    /// The handshake failed.
    #[error("{0}")]
    Handshake(String),
    /// This node has refused the peer.
    #[error(
        "NO_SECRET: a new node on another machine needs a cluster secret. Give all nodes the same cluster.secret, for example from `openssl rand -hex 32`. To admit everyone who can reach the cluster port, set it to `none`"
    )]
    NoSecret,
    /// The address belongs to a node of another cluster, or to this process.
    #[error("no node of the expected cluster listens at this address")]
    OtherCluster,
}

/// A watch channel for the latest incoming connection ([`ForeignDial`]) from another cluster.
pub(super) type ForeignDials = watch::Sender<Option<ForeignDial>>;

#[derive(Default)]
pub(super) struct LogThrottle(Mutex<Option<Mono>>);

impl LogThrottle {
    pub(super) fn should_log(&self, io: &Io) -> bool {
        let (now, mut last) =
            (io.clock().now(), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let is_due = last.is_none_or(|last| now.since(last) >= LINK_WARN_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

impl Links {
    /// Returns the last connection from another cluster. One that names a node takes precedence.
    pub fn last_foreign_dial(&self) -> Option<ForeignDial> {
        self.shared.foreign_dials.borrow().clone()
    }

    /// Returns the addresses of the servers that have recently dialed this one without getting a link.
    pub fn callers(&self) -> Vec<String> {
        self.shared.recent_callers().keys().cloned().collect()
    }

    /// Waits for an incoming connection from another cluster that satisfies `is_wanted`.
    pub async fn wait_foreign_dial(&self, is_wanted: impl Fn(&ForeignDial) -> bool) -> ForeignDial {
        let mut calls = self.shared.foreign_dials.subscribe();
        let is_found = |call: &Option<ForeignDial>| call.as_ref().is_some_and(&is_wanted);
        let call = calls.wait_for(is_found).await.ok().and_then(|call| call.clone());
        match call {
            Some(call) => call,
            None => std::future::pending().await, // the sender lives as long as `self`
        }
    }

    /// Checks that a node of `cluster` answers at `address` and has the same secret. Returns the multiaddr at which
    /// that node can reach this one.
    ///
    /// # Errors
    /// Fails with a [`ProbeError`] if no such node answers.
    pub async fn probe(&self, address: &str, cluster: u128) -> Result<String, ProbeError> {
        let (peer, wire) = self.shared.fetch_greeting(address).await?;
        self.shared.check_admission(&wire, peer.node)?;
        let own_ip = wire.stream.local_addr().ip();
        if peer.cluster != cluster {
            return Err(ProbeError::OtherCluster);
        }
        let listens = self.shared.transport.listen_addr();
        let ip = if listens.ip().is_unspecified() { own_ip } else { listens.ip() };
        Ok(multiaddr(SocketAddr::new(ip, listens.port())))
    }
}

impl LinkContext {
    /// Reads the greeting of the node at `address` without sending one. Also returns the connection.
    pub(super) async fn fetch_greeting(
        &self,
        address: &str,
    ) -> Result<(Greeting, PeerStream), ProbeError> {
        let look = async {
            let mut wire = self.transport.connect(address).await.map_err(|error| match error {
                DialError::Own => ProbeError::OtherCluster,
                DialError::Handshake(cause) => ProbeError::Handshake(cause),
                DialError::Failed(cause) => ProbeError::Unreachable(cause),
            })?;
            let peer =
                session::read_greeting(&mut wire.stream).await.map_err(ProbeError::Unreachable)?;
            Ok((peer, wire))
        };
        let looked = self.io.timeout(LINK_DIAL_TIMEOUT, look).await;
        looked.unwrap_or_else(|| Err(ProbeError::Unreachable("timed out".to_owned())))
    }

    pub(super) fn record_foreign_dial(&self, peer: &Greeting, ip: Option<IpAddr>) {
        let Some(node) = peer.expects.filter(|_| !peer.is_waiting) else { return };
        let node = Some(node).filter(|node| *node != ANY_MEMBER);
        let from = dial_address(ip, peer.listen).unwrap_or_default();
        let foreign = ForeignNode::classify(&self.own, peer);
        self.foreign.record(&self.io, &from, ContactKind::Other, foreign);
        if let Some(node) = node
            && self.own.node != Links::UNASSIGNED
            && self.foreign_warning.should_log(&self.io)
        {
            tracing::error!(
                "WRONG_CLUSTER: the node at {from} belongs to a different cluster and expects its node {} at this address. If this server is meant to be that node, its disk may not be mounted: stop the server, mount the disk (or empty the data directory if the disk is lost), and start it again",
                node.0 - 1
            );
        }
        self.foreign_dials.send_if_modified(|call| {
            let is_news = node.is_some() || call.as_ref().is_none_or(|it| it.node.is_none());
            if is_news {
                *call = Some(ForeignDial { cluster: peer.cluster, node, from });
            }
            is_news
        });
    }

    pub(super) fn record_caller(&self, peer: &Greeting, ip: Option<IpAddr>) {
        let Some(address) = dial_address(ip, peer.listen) else { return };
        let mut callers = self.recent_callers();
        if callers.len() < LINK_MAX_CALLERS || callers.contains_key(&address) {
            callers.insert(address, self.io.clock().now());
        }
    }

    fn recent_callers(&self) -> MutexGuard<'_, BTreeMap<String, Mono>> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.io.clock().now();
        callers.retain(|_, met| now.since(*met) < LINK_FOREIGN_EXPIRY);
        callers
    }
}
