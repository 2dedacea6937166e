//! The transport trait for connections between nodes, and its TCP implementation. All transports use the same framing.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sierradb_io::{Fut, Io, Listener, NetError, Stream};

use super::address::host_and_port;
use super::admission::is_same_machine;

pub(super) trait Transport: Send + Sync {
    /// Connects to a multiaddr.
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<PeerStream, DialError>>;

    /// Accepts the next incoming connection, and returns it with the remote IP address.
    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>>;

    fn listen_addr(&self) -> SocketAddr;

    /// Resolves a DNS multiaddr. Returns `None` for other addresses, or if the transport dials names directly.
    fn resolve<'a>(&'a self, _: &'a str) -> Option<Fut<'a, Result<Vec<String>, String>>> {
        None
    }

    /// Waits for the address of a discovered node. Never completes on a transport without discovery.
    fn next_discovered(&self) -> Fut<'_, String> {
        Box::pin(std::future::pending())
    }
}

pub(super) struct PeerStream {
    pub(super) stream: Box<dyn Stream>,
    /// The key with which the peer authenticated, if any.
    pub(super) key: Option<String>,
    /// Whether the peer has proved that it knows a cluster secret.
    pub(super) has_secret: bool,
}

impl PeerStream {
    fn plain(stream: Box<dyn Stream>) -> Self {
        Self { stream, key: None, has_secret: false }
    }

    /// Whether the peer runs on this machine.
    pub(super) fn is_local(&self) -> bool {
        is_same_machine(self.stream.local_addr().ip(), self.stream.peer_addr().ip())
    }
}

pub(super) type PendingHandshake = Fut<'static, Result<PeerStream, String>>;

pub(super) enum DialError {
    /// The address belongs to this node.
    #[cfg_attr(not(feature = "libp2p"), expect(dead_code, reason = "TCP detects this later"))]
    Own,
    /// A node answered, but the handshake failed, for example because the cluster secrets differ.
    #[cfg_attr(not(feature = "libp2p"), expect(dead_code, reason = "sockets have no handshake"))]
    Handshake(String),
    /// The connection could not be established.
    Failed(String),
}

/// The listening port for other nodes, and the plain TCP transport on that port. Clones share the port.
///
/// The port is bound once and exclusively, before the node makes any durable change. Only one [`Links`](super::Links)
/// instance uses it at a time.
#[derive(Clone)]
pub struct LinkPort {
    io: Io,
    listener: Arc<dyn Listener>,
}

impl LinkPort {
    /// Listens on `listen`; port 0 picks a free one.
    ///
    /// # Errors
    /// Fails if the address is in use or does not belong to this machine.
    pub async fn bind(io: Io, listen: SocketAddr) -> Result<Self, NetError> {
        let listener = io.net().bind_one_family(listen).await?.into();
        Ok(Self { io, listener })
    }

    /// Returns the listening address, with the port that was actually bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }
}

impl Transport for LinkPort {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<PeerStream, DialError>> {
        Box::pin(async move {
            let failed = |cause: String| DialError::Failed(cause);
            let Some((host, port)) = host_and_port(address) else {
                return Err(failed("not a TCP multiaddr".to_owned()));
            };
            let connected = self.io.net().connect(&host, port).await;
            let stream = connected.map_err(|error| failed(error.to_string()))?;
            Ok(PeerStream::plain(stream))
        })
    }

    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>> {
        Box::pin(async move {
            let accepted = self.listener.accept().await;
            let (stream, from) = accepted.map_err(|error| error.to_string())?;
            let arriving: PendingHandshake = Box::pin(async { Ok(PeerStream::plain(stream)) });
            Ok((arriving, Some(from.ip())))
        })
    }

    fn listen_addr(&self) -> SocketAddr {
        self.local_addr()
    }
}
