//! Discovers other nodes in the local network with mDNS, and announces the local node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll, ready};

use if_watch::IfEvent;
use if_watch::tokio::IfWatcher;
use libp2p::core::multiaddr::Protocol;
use libp2p::core::transport::ListenerId;
use libp2p::swarm::behaviour::{ExpiredListenAddr, NewListenAddr};
use libp2p::swarm::{FromSwarm, NetworkBehaviour, ToSwarm};
use libp2p::{Multiaddr, PeerId, mdns};

use crate::limits::{MDNS_MAX_ADDRESSES, MDNS_QUERY_INTERVAL};

/// The scope of mDNS discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MdnsMode {
    /// Neither discover other nodes nor announce this one.
    Off,
    /// Discover only nodes on this machine.
    ThisMachine,
    /// Discover all nodes in the local network.
    Network,
}

pub(super) struct MdnsDiscovery {
    mdns: mdns::tokio::Behaviour,
    mode: MdnsMode,
    listener_id: ListenerId,
    watcher: AddressWatcher,
    /// Addresses of this machine.
    own: BTreeSet<IpAddr>,
    /// Discovered addresses that `poll` has not returned yet.
    found: Vec<String>,
}

/// Tracks a listener's IP addresses as network interfaces go up and down. mDNS announces each address on its own
/// interface.
struct AddressWatcher {
    at: SocketAddr,
    /// The listener's IP address, if it is bound to one specific address. `poll` reports the address once and then
    /// clears this field.
    only: Option<IpAddr>,
    /// Watches the network interfaces, if the listener is bound to all of them or to loopback.
    interfaces: Option<IfWatcher>,
}

#[derive(Debug, PartialEq, Eq)]
enum AddressChange {
    Added(IpAddr),
    Removed(IpAddr),
}

impl MdnsDiscovery {
    /// Starts discovery for the node `own`, which listens on `at`. Returns `None` if mDNS is off or fails to start.
    pub(super) fn start(own: PeerId, at: SocketAddr, mode: MdnsMode) -> Option<Self> {
        if mode == MdnsMode::Off {
            return None;
        }
        let config =
            mdns::Config { query_interval: MDNS_QUERY_INTERVAL, ..mdns::Config::default() };
        let started = AddressWatcher::new(at).and_then(|watcher| {
            Ok(Self {
                mdns: mdns::tokio::Behaviour::new(config, own)?,
                mode,
                listener_id: ListenerId::next(),
                watcher,
                own: BTreeSet::from([IpAddr::from([127, 0, 0, 1])]),
                found: Vec::new(),
            })
        });
        let warn = |error: &std::io::Error| {
            tracing::warn!(%error, "failed to start mDNS, so this node cannot discover other nodes; list them with --seed");
        };
        started.inspect_err(warn).ok()
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<String> {
        while let Poll::Ready(change) = self.watcher.poll(context) {
            self.announce(&change);
        }
        loop {
            if let Some(address) = self.found.pop() {
                return Poll::Ready(address);
            }
            if let ToSwarm::GenerateEvent(mdns::Event::Discovered(nodes)) =
                ready!(self.mdns.poll(context))
            {
                let is_meant = |address: &Multiaddr| {
                    let is_here = ip_of(address).is_some_and(|ip| self.own.contains(&ip));
                    is_here || self.mode == MdnsMode::Network
                };
                let addresses = nodes.into_iter().map(|(_, address)| address);
                // Addresses beyond `MDNS_MAX_ADDRESSES` can be dropped, because their nodes will announce themselves again.
                let addresses = addresses.filter(is_meant).take(MDNS_MAX_ADDRESSES);
                self.found.extend(addresses.map(|it| it.to_string()));
            }
        }
    }

    fn announce(&mut self, change: &AddressChange) {
        let (AddressChange::Added(ip) | AddressChange::Removed(ip)) = *change;
        let addr = &Multiaddr::from(ip).with(Protocol::Tcp(self.watcher.at.port()));
        let listener_id = self.listener_id;
        self.own.insert(ip);
        self.mdns.on_swarm_event(match change {
            AddressChange::Added(_) => {
                FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr })
            }
            AddressChange::Removed(_) => {
                FromSwarm::ExpiredListenAddr(ExpiredListenAddr { listener_id, addr })
            }
        });
    }
}

impl AddressWatcher {
    fn new(at: SocketAddr) -> std::io::Result<Self> {
        // mDNS skips the loopback interface, so a loopback listener is announced on the others.
        let only = Some(at.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback());
        Ok(Self { at, only, interfaces: only.is_none().then(IfWatcher::new).transpose()? })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<AddressChange> {
        if let Some(ip) = self.only.take() {
            return Poll::Ready(AddressChange::Added(ip));
        }
        while let Some(interfaces) = &mut self.interfaces {
            let is_served = |ip: IpAddr| ip.is_ipv4() == self.at.is_ipv4();
            match ready!(interfaces.poll_if_event(context)) {
                Ok(IfEvent::Up(net)) if is_served(net.addr()) => {
                    return Poll::Ready(AddressChange::Added(net.addr()));
                }
                Ok(IfEvent::Down(net)) if is_served(net.addr()) => {
                    return Poll::Ready(AddressChange::Removed(net.addr()));
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to watch the network interfaces; mDNS will not announce new addresses");
                    self.interfaces = None;
                }
            }
        }
        Poll::Pending
    }
}

fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use sierradb_io::{Io, TaskName, os};
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn loopback_address_is_reported_for_loopback_and_wildcard_listeners() {
        let (io, (tell, told)) = (Io::os(), oneshot::channel());
        let body = async move {
            let loopback = IpAddr::from([127, 0, 0, 1]);
            for ip in [loopback, IpAddr::from([0; 4])] {
                let mut listening = AddressWatcher::new(SocketAddr::new(ip, 9_191)).unwrap();
                while poll_fn(|context| listening.poll(context)).await
                    != AddressChange::Added(loopback)
                {}
            }
            tell.send(()).unwrap();
        };
        io.spawner().spawn(TaskName { role: "test", key: 0 }, Box::pin(body));
        let told = os::wait(io.timeout(std::time::Duration::from_secs(30), told));
        assert_eq!(told, Some(Ok(())));
    }
}
