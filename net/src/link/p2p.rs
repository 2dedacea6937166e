//! Connections by libp2p: between nodes that prove who they are by their keys, found by multicast if wanted.
//!
//! It has threads, timers and chance of its own, so it stays below everything that can be simulated: here are streams of
//! bytes and addresses, and no decisions. A pair of nodes has one stream, so a connection is that stream: with a
//! multiplexer in between, three nodes on one machine appended a tenth less.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use libp2p::core::multiaddr::Protocol;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, PortUse, TransportEvent};
use libp2p::core::{Endpoint, Transport};
use libp2p::swarm::behaviour::{ExpiredListenAddr, NewListenAddr};
use libp2p::swarm::{FromSwarm, NetworkBehaviour, ToSwarm};
use libp2p::{Multiaddr, PeerId, identity, mdns, noise, tcp};
use sierradb_io::{Fut, Io, Stream};

use super::address::{host_and_port, multiaddr, socket_addr};
use super::secure::secure;
use super::wires::{Arriving, NoWire, Wire, Wires};
use crate::limits::{LINK_FOUND, MDNS_QUERY_INTERVAL};

/// What both sides must mean when they prove who they are.
const PROTOCOL: &[u8] = b"/sierradb/link/2";

/// Whether nodes are looked for in the local network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// Nobody looks, and this node does not show itself.
    Off,
    /// Those on this machine.
    ThisMachine,
    /// All.
    Network,
}

/// What libp2p needs beside the options of all links.
#[derive(Clone)]
pub struct P2pOptions {
    /// Secret of the node's ed25519 key.
    pub secret: [u8; 32],
    /// No handshake succeeds with a node that has another one, or none. It is never sent.
    pub password: Option<String>,
    /// Whom to look for.
    pub finding: Finding,
}

/// Connections by libp2p.
pub(super) struct P2p {
    io: Io,
    own: PeerId,
    connections: Mutex<Boxed<(PeerId, Box<dyn Stream>)>>,
    finding: Finding,
    finder: Mutex<Finder>,
}

/// Who looks for other nodes.
struct Finder {
    /// `None` if nobody does.
    mdns: Option<mdns::tokio::Behaviour>,
    /// Addresses of this machine.
    own: BTreeSet<IpAddr>,
    /// Where this node listens; port 0 before it does.
    listens: SocketAddr,
    /// Addresses of nodes that showed themselves.
    found: Vec<String>,
}

impl P2p {
    /// Listens on `listen`.
    pub(super) fn start(io: Io, listen: SocketAddr, options: P2pOptions) -> Result<Self, String> {
        let P2pOptions { mut secret, password, finding } = options;
        let key = identity::Keypair::ed25519_from_bytes(&mut secret);
        let key = key.map_err(|error| format!("the node's key is of no use: {error}"))?;
        let own = key.public().to_peer_id();
        let noise = noise::Config::new(&key).map_err(|error| error.to_string())?;
        // All keys of a connection follow from the prologue as well.
        let prologue = [PROTOCOL, password.unwrap_or_default().as_bytes()].concat();
        let noise = noise.with_prologue(prologue);
        let mut connections = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
            .and_then(move |socket, point| Box::pin(secure(noise, socket, point.is_dialer())))
            .boxed();
        let at = Multiaddr::from(listen.ip()).with(Protocol::Tcp(listen.port()));
        connections.listen_on(ListenerId::next(), at).map_err(|error| error.to_string())?;
        let mdns = (finding != Finding::Off).then(|| {
            let config =
                mdns::Config { query_interval: MDNS_QUERY_INTERVAL, ..mdns::Config::default() };
            mdns::tokio::Behaviour::new(config, own)
        });
        let mdns = mdns.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "nodes in the local network are not looked for");
            None
        });
        let own_ips = BTreeSet::from([IpAddr::from([127, 0, 0, 1])]);
        let finder = Mutex::new(Finder { mdns, own: own_ips, listens: listen, found: Vec::new() });
        Ok(Self { io, own, connections: Mutex::new(connections), finding, finder })
    }

    async fn dial(&self, address: &str) -> Result<(PeerId, Box<dyn Stream>), String> {
        let at = socket_addr(address).ok_or_else(|| "it is no address of TCP".to_owned())?;
        let address = Multiaddr::from(at.ip()).with(Protocol::Tcp(at.port()));
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
        let dialed = {
            let connections = self.connections.lock();
            connections.unwrap_or_else(PoisonError::into_inner).dial(address, options)
        };
        dialed.map_err(|error| error.to_string())?.await.map_err(|error| error.to_string())
    }

    fn finder(&self) -> MutexGuard<'_, Finder> {
        self.finder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Finder {
    /// This node listens on one more address.
    fn listens(&mut self, listener_id: ListenerId, addr: &Multiaddr) {
        self.own.extend(ip_of(addr));
        let port = addr.iter().find_map(|part| match part {
            Protocol::Tcp(port) => Some(port),
            _ => None,
        });
        self.listens.set_port(port.unwrap_or(self.listens.port()));
        if let Some(mdns) = &mut self.mdns {
            mdns.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
        }
    }

    fn listens_no_more(&mut self, listener_id: ListenerId, addr: &Multiaddr) {
        if let Some(mdns) = &mut self.mdns {
            let event = ExpiredListenAddr { listener_id, addr };
            mdns.on_swarm_event(FromSwarm::ExpiredListenAddr(event));
        }
    }

    /// The next address of another node.
    fn poll(&mut self, finding: Finding, context: &mut Context<'_>) -> Poll<String> {
        loop {
            if let Some(address) = self.found.pop() {
                return Poll::Ready(address);
            }
            let Some(mdns) = &mut self.mdns else { return Poll::Pending };
            if let ToSwarm::GenerateEvent(mdns::Event::Discovered(nodes)) =
                ready!(mdns.poll(context))
            {
                let is_meant = |address: &Multiaddr| {
                    let is_here = ip_of(address).is_some_and(|ip| self.own.contains(&ip));
                    is_here || finding == Finding::Network
                };
                let addresses = nodes.into_iter().map(|(_, address)| address);
                // With too many at once the rest shows itself again.
                let addresses = addresses.filter(is_meant).take(LINK_FOUND);
                self.found.extend(addresses.map(|it| it.to_string()));
            }
        }
    }
}

fn wire(peer: PeerId, stream: Box<dyn Stream>) -> Wire {
    Wire { stream, key: Some(peer.to_string()) }
}

fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    })
}

impl Wires for P2p {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<Wire, NoWire>> {
        Box::pin(async move {
            let addresses = match self.look_up(address) {
                Some(found) => found.await.map_err(NoWire::Failed)?,
                None => vec![address.to_owned()],
            };
            let mut last = NoWire::Failed("the name has no such address".to_owned());
            for address in addresses {
                match self.dial(&address).await {
                    Ok((peer, stream)) if peer != self.own => return Ok(wire(peer, stream)),
                    Ok(_) => last = NoWire::Own,
                    Err(cause) => last = NoWire::Failed(cause),
                }
            }
            Err(last)
        })
    }

    fn accept(&self) -> Fut<'_, Result<(Arriving, Option<IpAddr>), String>> {
        Box::pin(async move {
            loop {
                let event = poll_fn(|context| {
                    let connections = self.connections.lock();
                    Pin::new(&mut *connections.unwrap_or_else(PoisonError::into_inner))
                        .poll(context)
                });
                match event.await {
                    TransportEvent::Incoming { upgrade, send_back_addr, .. } => {
                        let arriving: Arriving = Box::pin(async {
                            let made = upgrade.await.map_err(|error| error.to_string());
                            made.map(|(peer, stream)| wire(peer, stream))
                        });
                        return Ok((arriving, ip_of(&send_back_addr)));
                    }
                    TransportEvent::NewAddress { listener_id, listen_addr } => {
                        tracing::info!("listening for other nodes on {listen_addr}");
                        self.finder().listens(listener_id, &listen_addr);
                    }
                    TransportEvent::AddressExpired { listener_id, listen_addr } => {
                        self.finder().listens_no_more(listener_id, &listen_addr);
                    }
                    TransportEvent::ListenerError { error, .. } => return Err(error.to_string()),
                    TransportEvent::ListenerClosed { reason, .. } => {
                        let reason = reason.err().map(|error| error.to_string());
                        return Err(reason.unwrap_or_else(|| "nobody listens any more".to_owned()));
                    }
                }
            }
        })
    }

    fn listens(&self) -> SocketAddr {
        self.finder().listens
    }

    fn look_up<'a>(&'a self, name: &'a str) -> Option<Fut<'a, Result<Vec<String>, String>>> {
        let (host, port) = host_and_port(name).filter(|_| name.starts_with("/dns"))?;
        let is_meant = |at: &SocketAddr| match name.split('/').nth(1) {
            Some("dns4") => at.is_ipv4(),
            Some("dns6") => at.is_ipv6(),
            _ => true,
        };
        Some(Box::pin(async move {
            let found = self.io.net().resolve(&host, port).await.map_err(|it| it.to_string())?;
            Ok(found.into_iter().filter(is_meant).take(LINK_FOUND).map(multiaddr).collect())
        }))
    }

    fn found(&self) -> Fut<'_, String> {
        Box::pin(poll_fn(|context| self.finder().poll(self.finding, context)))
    }
}
