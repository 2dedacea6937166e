//! The transport under the links. The frames are the same on every transport.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sierradb_io::{Fut, Io, Listener, NetError, Stream};

use super::address::host_and_port;

/// Connections of some kind.
pub(super) trait Wires: Send + Sync {
    /// Connects to whoever is at an address.
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<Wire, NoWire>>;

    /// The next connection that another node makes, and where it comes from.
    fn accept(&self) -> Fut<'_, Result<(Arriving, Option<IpAddr>), String>>;

    /// Where other nodes connect.
    fn listens(&self) -> SocketAddr;

    /// Addresses that a name stands for now; `None` if names are connected to as they are, or if it is no name.
    fn look_up<'a>(&'a self, _: &'a str) -> Option<Fut<'a, Result<Vec<String>, String>>> {
        None
    }

    /// The address of a node that showed itself; never ready where nobody looks for them.
    fn found(&self) -> Fut<'_, String> {
        Box::pin(std::future::pending())
    }
}

/// A connection.
pub(super) struct Wire {
    pub(super) stream: Box<dyn Stream>,
    /// The key that the other side has proven, if any.
    pub(super) key: Option<String>,
}

/// A connection that another node is making.
pub(super) type Arriving = Fut<'static, Result<Wire, String>>;

/// Why there is no connection.
pub(super) enum NoWire {
    /// The address is one of this very node.
    #[cfg_attr(not(feature = "libp2p"), expect(dead_code, reason = "sockets find out later"))]
    Own,
    /// A node answered, but the handshake failed, as it does with another cluster secret.
    #[cfg_attr(not(feature = "libp2p"), expect(dead_code, reason = "sockets have no handshake"))]
    Handshake(String),
    /// It was tried.
    Failed(String),
}

/// The port where other nodes connect, and the plain sockets through it. Clones share the port.
///
/// It is bound once and exclusively, before the node takes any lasting step. One [`Links`](super::Links) at a time uses it.
#[derive(Clone)]
pub struct LinkPort {
    io: Io,
    listener: Arc<dyn Listener>,
}

impl LinkPort {
    /// Listens on `listen`; port 0 picks a free one.
    ///
    /// # Errors
    /// The address is in use, or is not one of this machine.
    pub async fn bind(io: Io, listen: SocketAddr) -> Result<Self, NetError> {
        let listener = io.net().bind_one_family(listen).await?.into();
        Ok(Self { io, listener })
    }

    /// Where it listens, with the real port.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }
}

impl Wires for LinkPort {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<Wire, NoWire>> {
        Box::pin(async move {
            let failed = |cause: String| NoWire::Failed(cause);
            let Some((host, port)) = host_and_port(address) else {
                return Err(failed("not a TCP multiaddr".to_owned()));
            };
            let connected = self.io.net().connect(&host, port).await;
            let stream = connected.map_err(|error| failed(error.to_string()))?;
            Ok(Wire { stream, key: None })
        })
    }

    fn accept(&self) -> Fut<'_, Result<(Arriving, Option<IpAddr>), String>> {
        Box::pin(async move {
            let accepted = self.listener.accept().await;
            let (stream, from) = accepted.map_err(|error| error.to_string())?;
            let arriving: Arriving = Box::pin(async { Ok(Wire { stream, key: None }) });
            Ok((arriving, Some(from.ip())))
        })
    }

    fn listens(&self) -> SocketAddr {
        self.local_addr()
    }
}
