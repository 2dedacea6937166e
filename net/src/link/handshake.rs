//! The greeting, the first frame from each side: it identifies the node and its cluster.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sierradb_io::NodeId;

use super::links::Links;

const MAGIC: [u8; 4] = *b"SRL1";

/// Version of the protocol between nodes.
const VERSION: u16 = 4;

/// Minimum length of a greeting. Further fields are optional, so that even a node of the oldest release gets a link, on
/// which it is refused with a reason.
const MIN_GREETING_LEN: usize = 52;

/// The value of `Greeting::expects` when the sender dialed a seed address and does not know which node id to expect.
pub(super) const ANY_MEMBER: NodeId = NodeId(u32::MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Greeting {
    /// The cluster id, derived from the cluster's name and its immutable settings, such as the partition count.
    pub(super) cluster: u128,
    pub(super) node: NodeId,
    /// A random id of the process, which changes with each restart.
    pub(super) boot_id: u64,
    /// The address on which the sender listens for other nodes; port 0 if it is not known yet.
    pub(super) listen: SocketAddr,
    /// Whether the sender is waiting to take over the node id `node`, which another process may still be using.
    pub(super) is_waiting: bool,
    /// The node id that the sender expected to reach. Set only if the dialed address turned out to be outside its
    /// cluster.
    pub(super) expects: Option<NodeId>,
    pub(super) candidate: Option<Candidate>,
}

/// What a server without a node id tells others, so that they can decide whether to create a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The server's index, if it is one of the founders.
    pub founder: Option<u16>,
    /// The state of its data directory.
    pub directory: DirectoryState,
}

/// The state of a data directory that is not a member of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryState {
    /// It holds no events.
    Empty,
    /// It holds a restored database, or that of a single server.
    HasEvents,
    /// It has met a cluster, or has belonged to one.
    KnowsCluster,
}

impl Candidate {
    fn encode(self, out: &mut BytesMut) {
        out.put_u16_le(self.founder.unwrap_or(u16::MAX));
        out.put_u8(match self.directory {
            DirectoryState::Empty => 0,
            DirectoryState::HasEvents => 1,
            DirectoryState::KnowsCluster => 2,
        });
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let founder = Some(bytes.try_get_u16_le().ok()?).filter(|index| *index != u16::MAX);
        let directory = match bytes.try_get_u8().ok()? {
            0 => DirectoryState::Empty,
            1 => DirectoryState::HasEvents,
            _ => DirectoryState::KnowsCluster, // an unknown state must not allow a new cluster
        };
        Some(Self { founder, directory })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum GreetingError {
    #[error("the peer does not speak the SierraDB cluster protocol")]
    Magic,
    #[error("VERSION: the peer uses link protocol {found}, this node uses {VERSION}")]
    Version { found: u16 },
    #[error(
        "WRONG_CLUSTER: the peer belongs to a different cluster. If it should belong to this one, check that cluster.name, node.count, replication.factor, bucket.count, partition.count and segment.size_bytes are the same on both nodes"
    )]
    Cluster,
    #[error("the peer has an empty data directory and has not joined a cluster yet")]
    Unassigned,
    #[error("NODE_ID_TAKEN: the peer also claims to be node {index}; give each node its own --node-index", index = node.0.saturating_sub(1))]
    Same { node: NodeId },
}

impl Greeting {
    pub(super) fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(MIN_GREETING_LEN + 5);
        out.put_slice(&MAGIC);
        out.put_u16_le(VERSION);
        out.put_u128_le(self.cluster);
        out.put_u32_le(self.node.0);
        out.put_u64_le(self.boot_id);
        let ip = match self.listen.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        out.put_slice(&ip.octets());
        out.put_u16_le(self.listen.port());
        out.put_u8(u8::from(self.is_waiting));
        out.put_u32_le(self.expects.map_or(0, |node| node.0));
        self.candidate.into_iter().for_each(|candidate| candidate.encode(&mut out));
        out.freeze()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, GreetingError> {
        if bytes.len() < MIN_GREETING_LEN || !bytes.starts_with(&MAGIC) {
            return Err(GreetingError::Magic);
        }
        bytes.advance(MAGIC.len());
        let found = bytes.get_u16_le();
        if found != VERSION {
            return Err(GreetingError::Version { found });
        }
        let cluster = bytes.get_u128_le();
        let (node, boot_id) = (NodeId(bytes.get_u32_le()), bytes.get_u64_le());
        let ip = Ipv6Addr::from(bytes.get_u128()).to_canonical();
        let listen = SocketAddr::new(ip, bytes.get_u16_le());
        let is_waiting = bytes.try_get_u8().is_ok_and(|byte| byte == 1);
        let expects = bytes.try_get_u32_le().ok().filter(|node| *node != 0).map(NodeId);
        let candidate = Candidate::decode(bytes);
        Ok(Self { cluster, node, boot_id, listen, is_waiting, expects, candidate })
    }

    /// Checks that `peer` belongs to the same cluster and is not another process with our node id.
    pub(super) fn check_peer(self, peer: Self) -> Result<Self, GreetingError> {
        if peer.node == Links::UNASSIGNED {
            return Err(GreetingError::Unassigned);
        }
        if peer.cluster != self.cluster {
            return Err(GreetingError::Cluster);
        }
        if peer.node == self.node && peer.boot_id != self.boot_id {
            return Err(GreetingError::Same { node: peer.node });
        }
        Ok(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_nodes_of_the_same_cluster_are_accepted() {
        let listen = SocketAddr::from(([10, 0, 0, 7], 9191));
        let own = Greeting {
            cluster: 7,
            node: NodeId(1),
            boot_id: 5,
            listen,
            is_waiting: false,
            expects: None,
            candidate: None,
        };
        let check = |bytes: &[u8]| Greeting::decode(bytes).and_then(|peer| own.check_peer(peer));
        let peer = Greeting { node: NodeId(2), ..own };
        assert_eq!(check(&peer.encode()), Ok(peer));
        assert_eq!(check(&peer.encode()[..MIN_GREETING_LEN]), Ok(peer), "as 0.4.0 greets");
        let waiting = Greeting { is_waiting: true, expects: Some(NodeId(1)), ..peer };
        assert_eq!(check(&waiting.encode()), Ok(waiting));
        for (founder, directory) in
            [(Some(2), DirectoryState::HasEvents), (None, DirectoryState::KnowsCluster)]
        {
            let founding = Greeting { candidate: Some(Candidate { founder, directory }), ..peer };
            assert_eq!(check(&founding.encode()), Ok(founding));
        }
        let stranger = Greeting { cluster: 8, ..peer };
        assert_eq!(check(&stranger.encode()), Err(GreetingError::Cluster));
        let twin = Greeting { boot_id: 6, ..own };
        assert_eq!(check(&twin.encode()), Err(GreetingError::Same { node: NodeId(1) }));
        assert_eq!(check(b"*1\r\n$4\r\nPING\r\n, and something more"), Err(GreetingError::Magic));
    }
}
