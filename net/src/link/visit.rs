//! Asks the node at an address what it is, without becoming its peer.
//!
//! A server with a new data directory visits its seeds before it knows its own node id. A node sends its first message on
//! every new link, so the visitor connects under a random id that no member can have, reads that message and disconnects.
//! It announces no port, so other nodes never dial it. This also works with earlier releases.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use sierradb_io::{Class, NodeId};
use tokio::io::AsyncReadExt;

use super::foreign_dials::ProbeError;
use super::frame::{self, Kind};
use super::handshake::{Candidate, Greeting};
use super::links::Links;
use super::session::{self, CloseReason};
use super::transport::{DialError, PeerStream};
use crate::limits::{LINK_DIAL_TIMEOUT, LINK_READ_MIN_BYTES};

/// The bit that is set in the node id of a visitor.
const VISITOR_BIT: u32 = 1 << 30;

/// What a visit has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Visited {
    /// This process.
    Own,
    /// A server that has no node id yet.
    Unassigned {
        /// The cluster id in its greeting.
        cluster: u128,
        /// What it has [announced](Links::announce).
        candidate: Option<Candidate>,
    },
    /// A server that has a node id.
    Node {
        /// Its node id.
        node: NodeId,
        /// The first message that it has sent.
        message: Bytes,
        /// Whether it runs on this machine.
        is_local: bool,
    },
}

impl Links {
    /// Returns the addresses that `seed` stands for, which are none if its name does not resolve.
    pub async fn resolve_seed(&self, seed: &str) -> Vec<String> {
        match self.shared.transport.resolve(seed) {
            Some(found) => found.await.unwrap_or_default(),
            None => vec![seed.to_owned()],
        }
    }

    /// Asks the server at `address` what it is.
    ///
    /// # Errors
    /// Fails with [`ProbeError::Unreachable`] if nothing answers, with [`ProbeError::Handshake`] if a server answers
    /// but does not identify itself, and with [`ProbeError::NoSecret`] if this node does not admit it.
    pub async fn visit(&self, address: &str) -> Result<Visited, ProbeError> {
        let io = &self.shared.io;
        let mut wire =
            match io.timeout(LINK_DIAL_TIMEOUT, self.shared.transport.connect(address)).await {
                Some(Ok(wire)) => wire,
                Some(Err(DialError::Own)) => return Ok(Visited::Own),
                Some(Err(DialError::Handshake(cause))) => return Err(ProbeError::Handshake(cause)),
                Some(Err(DialError::Failed(cause))) => return Err(ProbeError::Unreachable(cause)),
                None => return Err(ProbeError::Unreachable("timed out".to_owned())),
            };
        let visited = io.timeout(LINK_DIAL_TIMEOUT, self.identify(&mut wire, address)).await;
        visited.unwrap_or_else(|| Err(ProbeError::Handshake("timed out".to_owned())))
    }

    async fn identify(&self, wire: &mut PeerStream, address: &str) -> Result<Visited, ProbeError> {
        let own = self.shared.own;
        let peer = session::read_greeting(&mut wire.stream).await.map_err(ProbeError::Handshake)?;
        if (peer.boot_id, peer.node) == (own.boot_id, own.node) {
            return Ok(Visited::Own);
        }
        // Greet even a peer that is not admitted, so that both nodes log why they do not work together.
        let answer = ask(wire, own, peer, visitor_id(own.boot_id, address)).await;
        self.shared.check_admission(wire, peer.node)?;
        answer.map_err(ProbeError::Handshake)
    }
}

/// Returns the node id for a visit to `address`. A node keeps one link for each id, so simultaneous visits to two of its
/// addresses would end each other if they had the same.
fn visitor_id(boot_id: u64, address: &str) -> NodeId {
    let mixed =
        address.bytes().fold(boot_id, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    NodeId(VISITOR_BIT | u32::try_from(mixed % u64::from(VISITOR_BIT)).unwrap_or(0))
}

async fn ask(
    wire: &mut PeerStream,
    own: Greeting,
    peer: Greeting,
    node: NodeId,
) -> Result<Visited, CloseReason> {
    let (is_local, stream) = (wire.is_local(), &mut wire.stream);
    if peer.node == Links::UNASSIGNED {
        // The greeting lets the peer visit this process in turn.
        session::send_greeting(stream, Greeting { node: Links::UNASSIGNED, ..own }).await?;
        return Ok(Visited::Unassigned { cluster: peer.cluster, candidate: peer.candidate });
    }
    let listen = SocketAddr::new(own.listen.ip(), 0);
    let visitor = Greeting { cluster: peer.cluster, node, listen, is_waiting: true, ..own };
    session::send_greeting(stream, visitor).await?;
    let mut bytes = BytesMut::new();
    loop {
        match frame::take_frame(&mut bytes).map_err(|error| error.to_string())? {
            Some((Kind::Message(Class::Rpc), message)) => {
                return Ok(Visited::Node { node: peer.node, message, is_local });
            }
            Some(_) => continue,
            None => bytes.reserve(LINK_READ_MIN_BYTES),
        }
        if stream.read_buf(&mut bytes).await.map_err(|error| error.to_string())? == 0 {
            return Err("the peer closed the connection".to_owned());
        }
    }
}
