//! Peer discovery. A node sends each connected peer the addresses of its other peers, so one seed is enough to find all
//! nodes.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sierradb_io::NodeId;

use super::address::{host_and_port, multiaddr};

/// Maximum length of an introduced address: the longest DNS name plus the rest of the multiaddr.
const MAX_ADDRESS_BYTES: usize = 300;

/// A message that announces another node's id and address to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Introduction {
    pub(super) node: NodeId,
    /// The node's listen address, as a multiaddr.
    pub(super) address: String,
}

impl Introduction {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(4 + self.address.len());
        out.put_u32_le(self.node.0);
        out.put_slice(self.address.as_bytes());
        out.freeze()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let node = NodeId(bytes.try_get_u32_le().ok()?);
        let address = std::str::from_utf8(bytes).ok().filter(|it| it.len() <= MAX_ADDRESS_BYTES)?;
        host_and_port(address)?;
        Some(Self { node, address: address.to_owned() })
    }
}

/// Returns the multiaddr of a node that connected from `ip` and listens on `listen`. Uses `ip` if `listen` is a
/// wildcard address. Returns `None` if the address is not known yet.
pub(super) fn dial_address(ip: Option<IpAddr>, listen: SocketAddr) -> Option<String> {
    let ip = if listen.ip().is_unspecified() { ip? } else { listen.ip() };
    (listen.port() != 0).then(|| multiaddr(SocketAddr::new(ip, listen.port())))
}

/// Returns whether `address` should be shared with the node at address `peer`. A loopback address is shared only with
/// nodes on the same machine.
pub(super) fn can_share_with(address: &str, peer: &str) -> bool {
    let is_loopback = |address: &str| {
        let host = host_and_port(address).map(|(host, _)| host).unwrap_or_default();
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    };
    !is_loopback(address) || is_loopback(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_announcement_round_trips_and_malformed_input_is_rejected() {
        let all = |port: u16| SocketAddr::from(([0; 4], port));
        let from = "::ffff:10.0.0.7".parse().ok();
        let address = dial_address(from, all(9191)).unwrap();
        assert_eq!(address, "/ip4/10.0.0.7/tcp/9191");
        let one = SocketAddr::from(([10, 0, 0, 8], 9192));
        assert_eq!(dial_address(from, one).as_deref(), Some("/ip4/10.0.0.8/tcp/9192"));
        assert_eq!(dial_address(from, all(0)), None);
        let introduction = Introduction { node: NodeId(3), address };
        let bytes = introduction.encode();
        assert_eq!(Introduction::decode(&bytes), Some(introduction));
        for wrong in [&b""[..], b"\x01\0\0", b"\x01\0\0\0", b"\x01\0\0\0/ip4/10.0.0.7/udp/1"] {
            assert_eq!(Introduction::decode(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn loopback_addresses_are_shared_only_with_local_peers() {
        let (here, there) = ("/ip4/127.0.0.1/tcp/1", "/ip4/10.0.0.7/tcp/1");
        let good = [(here, here), (there, here), (there, there)];
        assert!(good.iter().all(|(address, peer)| can_share_with(address, peer)));
        assert!(!can_share_with(here, there));
        assert!(!can_share_with("/dns4/localhost/tcp/1", there));
    }
}
