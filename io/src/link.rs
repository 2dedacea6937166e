//! The interface for sending frames between cluster nodes.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;

use crate::Fut;

/// The id of a cluster node, which is its index plus 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

/// Identifies one connection to a peer. Each reconnection starts a new epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkEpoch(pub u64);

/// The traffic class of a frame. Each class has its own queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Consensus messages: small, dropped when late.
    Raft,
    /// Requests and their replies.
    Rpc,
    /// Large transfers, such as segments.
    Bulk,
}

/// A connection change or an incoming frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkEvent {
    /// A peer has connected, and its identity has been verified.
    Up {
        /// The peer that connected.
        peer: NodeId,
        /// The epoch of the new connection.
        epoch: LinkEpoch,
    },
    /// A connection has closed. An unknown number of its last frames are lost.
    Down {
        /// The peer that disconnected.
        peer: NodeId,
        /// The epoch (id) of the connection that closed.
        epoch: LinkEpoch,
    },
    /// A frame has arrived.
    Frame {
        /// The sender.
        peer: NodeId,
        /// The epoch (id) of the connection on which the frame was sent.
        epoch: LinkEpoch,
        /// The traffic class.
        class: Class,
        /// The payload.
        body: Bytes,
    },
}

/// The credential that a peer has authenticated with, in addition to its node id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// The peer holds the private key for this public key.
    Key(String),
    /// The transport does not use keys.
    Nothing,
    /// The link has closed, so the peer's key is no longer known.
    Gone,
}

/// Why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The peer is not connected.
    #[error("no connection to the peer")]
    Down,
    /// The send queue of the frame's class is full.
    #[error("the send queue for the peer is full")]
    Full,
    /// The frame exceeds the size limit.
    #[error("the frame is too large")]
    TooLarge,
}

/// The connections to all other nodes. The server builds the link from its settings and passes it alongside `Io`.
///
/// # Contract
/// - Frames arrive in order and without duplicates for each peer, class and *epoch* (one lifetime of a link).
/// - After `Down`, no frame of that epoch arrives, and an unknown number of its last frames are lost.
/// - The peer's identity is verified before `Up`.
/// - Queues are bounded, and `try_send` reports `Full`.
pub trait ClusterLink: Send + Sync {
    /// Returns the id of this node.
    fn local(&self) -> NodeId;

    /// Sets the ids and addresses of all other cluster members. A member given with an empty address keeps its known
    /// address.
    fn set_peers(&self, peers: &[(NodeId, String)]);

    /// Queues a frame without waiting.
    ///
    /// # Errors
    /// Fails with a [`SendError`] if the frame was not queued.
    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError>;

    /// Waits until the send queue for `peer` and the traffic class `class` has room.
    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()>;

    /// Waits for the next connection change or frame.
    fn recv(&self) -> Fut<'_, LinkEvent>;

    /// Returns the address on which this node accepts peers, if the transport has one.
    fn listens(&self) -> Option<SocketAddr> {
        None
    }

    /// Returns the address of a connected peer, in the format of [`set_peers`](Self::set_peers).
    fn address_of(&self, _peer: NodeId) -> Option<String> {
        None
    }

    /// Returns the credential that the peer authenticated with on the connection identified by `epoch`.
    fn proof_of(&self, _peer: NodeId, _epoch: LinkEpoch) -> Proof {
        Proof::Nothing
    }

    /// Returns the addresses of members of other clusters that this node has recently met.
    fn foreign_members(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns a seed at which a node outside this cluster has recently answered.
    fn foreign_seed(&self) -> Option<String> {
        None
    }

    /// Sets whether this process is still waiting to take over its node id from another process. The connections of a
    /// waiting process do not replace the connections of the current holder of the id.
    fn set_waiting(&self, _is_waiting: bool) {}

    /// Marks the peer process on the connection `epoch` as trusted. While that process is alive, any other process that
    /// claims the same node id is denied a link and is sent the messages in `for_rivals` as [`Class::Rpc`] frames.
    fn accept_peer(&self, _peer: NodeId, _epoch: LinkEpoch, _for_rivals: Vec<Bytes>) {}

    /// Marks the peer process on the connection `epoch` as refused, so that another process with the same node id may
    /// take over the link.
    fn refuse_peer(&self, _peer: NodeId, _epoch: LinkEpoch) {}

    /// Returns a future to poll while waiting for a reply, with which the simulator detects a wait without a timeout.
    fn watchdog(&self) -> Option<Fut<'static, Infallible>> {
        None
    }
}
