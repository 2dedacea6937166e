//! Decides which peers get a link if they have not proved a cluster secret.
//!
//! A link gives access to all data, so such a peer must run on this machine, or be a member whose key this node has
//! recorded. The second rule keeps a cluster of several machines running that has never had a secret, but lets no new
//! directory into it. A refused peer still exchanges [greetings](super::handshake), so that an empty node learns that a
//! cluster exists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sierradb_io::NodeId;

use super::foreign_dials::ProbeError;
use super::links::LinkContext;
use super::transport::PeerStream;

/// The peers that are admitted without a cluster secret, besides those on this machine.
#[derive(Debug, Clone, Default)]
pub struct Admission {
    /// Whether every peer is admitted.
    pub is_open: bool,
    /// The recorded key of each other member. It is empty if that member has not presented one.
    pub members: BTreeMap<NodeId, String>,
    /// Shared by all clones.
    has_remote_member: Arc<AtomicBool>,
}

impl Admission {
    /// Returns the policy that admits every peer.
    pub fn open() -> Self {
        Self { is_open: true, ..Self::default() }
    }

    /// Whether a peer on another machine has been admitted only because it is a member. That peer would refuse a new node.
    pub fn has_remote_member(&self) -> bool {
        self.has_remote_member.load(Ordering::Relaxed)
    }

    fn admits(&self, wire: &PeerStream, node: NodeId) -> bool {
        if self.is_open || wire.has_secret || wire.is_local() {
            return true;
        }
        let is_member = match &wire.key {
            Some(key) => self.members.values().any(|it| it == key),
            None => self.members.get(&node).is_some_and(String::is_empty), // plain TCP has no keys
        };
        self.has_remote_member.fetch_or(is_member, Ordering::Relaxed);
        is_member
    }
}

/// Returns whether a connection between the addresses `own` and `peer` stays on one machine.
pub fn is_same_machine(own: IpAddr, peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer.to_canonical() == own.to_canonical()
}

impl LinkContext {
    /// Fails, and logs the remedy, unless the peer that has greeted as `node` is admitted.
    pub(super) fn check_admission(
        &self,
        wire: &PeerStream,
        node: NodeId,
    ) -> Result<(), ProbeError> {
        if self.admission.admits(wire, node) {
            return Ok(());
        }
        if self.refusal_warning.should_log(&self.io) {
            let from = wire.stream.peer_addr().ip().to_canonical();
            tracing::warn!("refused the node at {from}: {}", ProbeError::NoSecret);
        }
        Err(ProbeError::NoSecret)
    }
}
