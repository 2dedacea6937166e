//! Connections that authenticate nodes by their keys, using the Noise handshake of libp2p.
//!
//! libp2p has its own threads, timers and randomness and cannot be simulated, so this module only provides byte streams
//! and addresses, and makes no decisions. A pair of nodes needs one stream, so there is no multiplexer, which would
//! cost a tenth of the append throughput (measured with three nodes on one machine).
//!
//! The cluster secret is part of the handshake's prologue, so the accepting side must choose a secret before it knows
//! which secret the dialer uses. A node with two secrets alternates between them for incoming connections, so a dialer
//! tries each of its own secrets twice.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use libp2p::{PeerId, identity, noise};
use sierradb_io::{Fut, Io, connect_to_any};

use super::address::{host_and_port, multiaddr, socket_addr};
use super::discovery::{MdnsDiscovery, MdnsMode};
use super::secure::noise_handshake;
use super::transport::{DialError, LinkPort, PeerStream, PendingHandshake, Transport};
use crate::limits::MDNS_MAX_ADDRESSES;

/// The protocol name in the handshake's prologue. It must match on both sides.
const PROTOCOL: &[u8] = b"/sierradb/link/2";

/// Options for libp2p, in addition to `LinkOptions`.
#[derive(Clone)]
pub struct P2pOptions {
    /// Secret of the node's ed25519 key.
    pub secret: [u8; 32],
    /// The cluster secret. Handshakes with nodes that have a different secret, or no secret, fail. The secret is never
    /// sent.
    pub password: Option<String>,
    /// A second cluster secret that is also accepted. `Some(None)` also accepts nodes that have no secret.
    pub previous_password: Option<Option<String>>,
    /// The scope of mDNS discovery.
    pub mdns: MdnsMode,
}

pub(super) struct P2pTransport {
    io: Io,
    own: PeerId,
    port: LinkPort,
    /// One handshake per accepted cluster secret, the current one first.
    handshakes: Vec<Handshake>,
    /// The number of accepted connections, which is used to alternate between the entries of `handshakes`.
    accepted: AtomicUsize,
    discovery: Option<Mutex<MdnsDiscovery>>,
}

#[derive(Clone)]
struct Handshake {
    noise: noise::Config,
    has_secret: bool,
}

impl P2pTransport {
    pub(super) fn new(io: Io, port: LinkPort, options: P2pOptions) -> Result<Self, String> {
        let P2pOptions { mut secret, password, previous_password, mdns } = options;
        let key = identity::Keypair::ed25519_from_bytes(&mut secret);
        let key = key.map_err(|error| format!("invalid node key: {error}"))?;
        let own = key.public().to_peer_id();
        let noise = noise::Config::new(&key).map_err(|error| error.to_string())?;
        // Put the cluster secret into the Noise prologue. The session keys depend on the prologue, so the handshake
        // fails if the nodes' secrets differ.
        let handshake = |password: Option<String>| Handshake {
            has_secret: password.is_some(),
            noise: noise
                .clone()
                .with_prologue([PROTOCOL, password.unwrap_or_default().as_bytes()].concat()),
        };
        let handshakes = [password].into_iter().chain(previous_password).map(handshake).collect();
        let discovery = MdnsDiscovery::start(own, port.local_addr(), mdns).map(Mutex::new);
        Ok(Self { io, own, port, handshakes, accepted: AtomicUsize::new(0), discovery })
    }

    async fn dial(&self, address: &str) -> Result<PeerStream, DialError> {
        let mut cause = String::new();
        for Handshake { noise, has_secret } in self.handshakes.iter().flat_map(|it| [it, it]) {
            let socket = self.port.connect(address).await?.stream;
            match noise_handshake(noise.clone(), socket, true).await {
                Ok((peer, _)) if peer == self.own => return Err(DialError::Own),
                Ok((peer, stream)) => {
                    let (key, has_secret) = (Some(peer.to_string()), *has_secret);
                    return Ok(PeerStream { stream, key, has_secret });
                }
                Err(error) => cause = error.to_string(),
            }
        }
        Err(DialError::Handshake(cause))
    }
}

impl Transport for P2pTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<PeerStream, DialError>> {
        Box::pin(async move {
            let Some(found) = self.resolve(address) else { return self.dial(address).await };
            let found = found.await.map_err(DialError::Failed)?;
            let found = found.iter().filter_map(|it| socket_addr(it)).collect();
            let dial = |address| async move { self.dial(&multiaddr(address)).await };
            let wire = connect_to_any(found, dial, |delay| self.io.sleep(delay)).await;
            wire.unwrap_or_else(|| {
                Err(DialError::Failed("DNS returned no usable address".to_owned()))
            })
        })
    }

    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>> {
        Box::pin(async move {
            let (socket, from) = self.port.accept().await?;
            let turn = self.accepted.fetch_add(1, Ordering::Relaxed) % self.handshakes.len();
            let Handshake { noise, has_secret } =
                self.handshakes.get(turn).expect("the index is below the length").clone();
            let own = self.own;
            let arriving: PendingHandshake = Box::pin(async move {
                let secured = noise_handshake(noise, socket.await?.stream, false).await;
                let (peer, stream) = secured.map_err(|error| error.to_string())?;
                // A node may be among its own seeds, and must not take that connection for another node's.
                if peer == own {
                    return Err("this node has dialed itself".to_owned());
                }
                Ok(PeerStream { stream, key: Some(peer.to_string()), has_secret })
            });
            Ok((arriving, from))
        })
    }

    fn listen_addr(&self) -> SocketAddr {
        self.port.local_addr()
    }

    fn resolve<'a>(&'a self, name: &'a str) -> Option<Fut<'a, Result<Vec<String>, String>>> {
        let (host, port) = host_and_port(name).filter(|_| name.starts_with("/dns"))?;
        let is_meant = |at: &SocketAddr| match name.split('/').nth(1) {
            Some("dns4") => at.is_ipv4(),
            Some("dns6") => at.is_ipv6(),
            _ => true,
        };
        Some(Box::pin(async move {
            let found = self.io.net().resolve(&host, port).await.map_err(|it| it.to_string())?;
            Ok(found.into_iter().filter(is_meant).take(MDNS_MAX_ADDRESSES).map(multiaddr).collect())
        }))
    }

    fn next_discovered(&self) -> Fut<'_, String> {
        let Some(finder) = &self.discovery else { return Box::pin(std::future::pending()) };
        Box::pin(poll_fn(|context| {
            finder.lock().unwrap_or_else(PoisonError::into_inner).poll(context)
        }))
    }
}
