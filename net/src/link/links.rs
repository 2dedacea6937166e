//! A node's connections to its peers. Every node dials all known peers, and one connection per pair of nodes is kept.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sierradb_io::{
    Class, ClusterLink, Fut, Io, LinkEpoch, LinkEvent, Mono, NodeId, Proof, SendError, Shutdown,
    TaskName, site,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::admission::Admission;
use super::dial::{DialClaim, KnownAddresses, RedialPolicy};
use super::foreign::{ForeignNode, ForeignNodes};
use super::foreign_dials::{ForeignDials, LogThrottle};
use super::frame::Kind;
use super::handshake::{ANY_MEMBER, Candidate, Greeting, GreetingError};
use super::introduction::dial_address;
use super::session;
use super::state::{ConnectionInfo, LinkTable};
use super::transport::{LinkPort, PeerStream, Transport};
use crate::limits::{
    LINK_DIAL_TIMEOUT, LINK_MAX_HANDSHAKES, LINK_MAX_ID_CONFLICTS, LINK_RETRY_MAX,
};

/// The configuration of a node's links.
#[derive(Debug, Clone)]
pub struct LinkOptions {
    /// The id of the local node.
    pub node: NodeId,
    /// The cluster id, which is the same on all of its nodes and differs between clusters.
    pub cluster: u128,
    /// The multiaddrs to dial at startup. They may belong to any nodes, including this one.
    pub seeds: Vec<String>,
    /// The peers that are admitted without a cluster secret.
    pub admission: Admission,
}

/// Links to all other nodes.
pub struct Links {
    pub(super) shared: Arc<LinkContext>,
}

/// State shared by the tasks of all links.
pub(super) struct LinkContext {
    pub(super) io: Io,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) own: Greeting,
    pub(super) admission: Admission,
    pub(super) refusal_warning: LogThrottle,
    is_waiting: AtomicBool,
    candidate: Mutex<Option<Candidate>>,
    state: Mutex<LinkTable>,
    pub(super) known: KnownAddresses,
    /// Limits the number of peer connections that are waiting because another process is connected with the same node
    /// id.
    pub(super) id_conflicts: Semaphore,
    pub(super) conflict_warning: LogThrottle,
    pub(super) foreign_dials: ForeignDials,
    /// The listen address of each server that has dialed without getting a link, with the time of its last attempt.
    pub(super) callers: Mutex<BTreeMap<String, Mono>>,
    pub(super) foreign_warning: LogThrottle,
    pub(super) foreign: ForeignNodes,
    /// Notified when a frame arrives or a link goes up or down.
    event_ready: Notify,
    /// Notified when a send queue or the receive queue has room again.
    room: Notify,
    stop: Shutdown,
}

impl Links {
    /// The node id of a process that has not joined a cluster. Such a process can only [probe](Self::probe) other nodes
    /// and wait for [incoming connections](Self::wait_foreign_dial) from a cluster.
    pub const UNASSIGNED: NodeId = NodeId(0);

    /// Sets what this [unassigned](Self::UNASSIGNED) process tells its [visitors](Self::visit).
    pub fn announce(&self, candidate: Candidate) {
        *self.shared.candidate.lock().unwrap_or_else(PoisonError::into_inner) = Some(candidate);
    }

    /// Listens for other nodes on plain sockets, and connects to the seeds.
    pub fn over_tcp(io: Io, port: LinkPort, options: LinkOptions) -> Self {
        Self::start(io, options, Arc::new(port))
    }

    /// Like `over_tcp`, but uses libp2p for encryption and node discovery.
    ///
    /// # Errors
    /// Fails if the node key or the Noise handshake cannot be set up.
    #[cfg(feature = "libp2p")]
    pub fn over_libp2p(
        io: Io,
        port: LinkPort,
        options: LinkOptions,
        p2p: super::p2p::P2pOptions,
    ) -> Result<Self, String> {
        let wires = super::p2p::P2pTransport::new(io.clone(), port, p2p)?;
        Ok(Self::start(io, options, Arc::new(wires)))
    }

    pub(super) fn start(io: Io, options: LinkOptions, wires: Arc<dyn Transport>) -> Self {
        let boot_id = io.entropy().stream("link", 0).next_u64();
        Self::start_with_boot_id(io, options, wires, boot_id)
    }

    /// Starts accepting and dialing connections. `boot_id` is a random id that distinguishes this process from restarts
    /// and copies of the same node.
    pub(super) fn start_with_boot_id(
        io: Io,
        options: LinkOptions,
        transport: Arc<dyn Transport>,
        boot_id: u64,
    ) -> Self {
        let (cluster, node, listen) = (options.cluster, options.node, transport.listen_addr());
        let own = Greeting {
            cluster,
            node,
            boot_id,
            listen,
            is_waiting: false,
            expects: None,
            candidate: None,
        };
        let shared = Arc::new(LinkContext {
            io,
            transport,
            own,
            admission: options.admission,
            refusal_warning: LogThrottle::default(),
            is_waiting: AtomicBool::new(false),
            candidate: Mutex::default(),
            state: Mutex::default(),
            known: KnownAddresses::default(),
            id_conflicts: Semaphore::new(LINK_MAX_ID_CONFLICTS),
            conflict_warning: LogThrottle::default(),
            foreign_dials: ForeignDials::new(None),
            callers: Mutex::default(),
            foreign_warning: LogThrottle::default(),
            foreign: ForeignNodes::default(),
            event_ready: Notify::new(),
            room: Notify::new(),
            stop: Shutdown::new(),
        });
        shared.spawn("link-accept", 0, Box::pin(Arc::clone(&shared).accept()));
        shared.spawn("link-found", 0, Box::pin(Arc::clone(&shared).dial_discovered()));
        let body = Arc::clone(&shared).dial_introduced();
        shared.spawn("link-introduced", 0, Box::pin(body));
        for (seed, key) in options.seeds.into_iter().zip(0..) {
            if shared.transport.resolve(&seed).is_some() {
                shared.spawn("link-name", key, Box::pin(Arc::clone(&shared).dial_dns_name(seed)));
            } else {
                shared.spawn_dialer(seed, None, RedialPolicy::Seed);
            }
        }
        Self { shared }
    }
}

pub(super) enum Initiator<'a> {
    /// This node dialed the address. The `&mut Option<NodeId>` is set to the id of the node that answered.
    Local(&'a str, RedialPolicy, &'a mut Option<NodeId>),
    /// The peer dialed. The permit counts the connection against `LINK_MAX_HANDSHAKES` until its greeting arrives.
    Remote(Option<IpAddr>, OwnedSemaphorePermit),
}

impl Drop for Links {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

impl ClusterLink for Links {
    fn local(&self) -> NodeId {
        self.shared.own.node
    }

    fn set_peers(&self, peers: &[(NodeId, String)]) {
        self.shared.lock().set_members(peers);
        for (peer, address) in peers.iter().filter(|(_, address)| !address.is_empty()) {
            self.shared.spawn_dialer(address.clone(), Some(*peer), RedialPolicy::Member);
        }
    }

    fn listens(&self) -> Option<SocketAddr> {
        Some(self.shared.transport.listen_addr())
    }

    fn address_of(&self, peer: NodeId) -> Option<String> {
        self.shared.lock().address_of(peer)
    }

    fn proof_of(&self, peer: NodeId, epoch: LinkEpoch) -> Proof {
        self.shared.lock().proof_of(peer, epoch)
    }

    fn foreign_members(&self) -> Vec<String> {
        self.shared.foreign.members(&self.shared.io)
    }

    fn foreign_seed(&self) -> Option<String> {
        self.shared.foreign.seeds(&self.shared.io).pop().map(|(address, _)| address)
    }

    fn set_waiting(&self, is_waiting: bool) {
        self.shared.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    fn accept_peer(&self, peer: NodeId, epoch: LinkEpoch, for_rivals: Vec<Bytes>) {
        self.shared.lock().accept(peer, epoch, for_rivals);
    }

    fn refuse_peer(&self, peer: NodeId, epoch: LinkEpoch) {
        self.shared.lock().refuse(peer, epoch);
    }

    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError> {
        self.shared.lock().send(peer, class, body)
    }

    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()> {
        Box::pin(async move {
            loop {
                let room = self.shared.room.notified();
                if self.shared.lock().has_room(peer, class) {
                    return;
                }
                room.await;
            }
        })
    }

    fn recv(&self) -> Fut<'_, LinkEvent> {
        Box::pin(async move {
            loop {
                let came = self.shared.event_ready.notified();
                let next = self.shared.lock().next_event();
                if let Some(event) = next {
                    self.shared.room.notify_waiters();
                    return event;
                }
                came.await;
            }
        })
    }
}

impl LinkContext {
    pub(super) fn lock(&self) -> MutexGuard<'_, LinkTable> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn spawn(&self, role: &'static str, key: u64, body: Fut<'static, ()>) {
        let stop = self.stop.clone();
        let body = async move {
            tokio::select! {
                biased; // shutdown takes priority
                () = stop.cancelled() => {}
                () = body => {}
            }
        };
        self.io.spawner().spawn(TaskName { role, key }, Box::pin(body));
    }

    async fn accept(self: Arc<Self>) {
        let strangers = Arc::new(Semaphore::new(LINK_MAX_HANDSHAKES));
        let mut number = 0;
        loop {
            let Ok(place) = Arc::clone(&strangers).acquire_owned().await else { return };
            match self.transport.accept().await {
                Ok((arriving, from)) => {
                    number += 1;
                    let shared = Arc::clone(&self);
                    let body = async move {
                        let arrived = shared.io.timeout(LINK_DIAL_TIMEOUT, arriving).await;
                        let ended = match arrived {
                            Some(Ok(wire)) => {
                                shared.serve(wire, Initiator::Remote(from, place)).await.err()
                            }
                            Some(Err(cause)) => Some(cause),
                            None => Some("handshake timed out".to_owned()),
                        };
                        tracing::debug!(?ended, "incoming node connection ended");
                    };
                    self.spawn("link", number, Box::pin(body));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection from another node; retrying. If this persists, check the open file limit (ulimit -n)");
                    self.io.sleep(LINK_RETRY_MAX).await;
                }
            }
        }
    }

    /// Exchanges greetings, and returns the peer's greeting and the connection's details. The accepting side greets
    /// first, so a dialer that is already connected to that node can hang up without replacing the existing connection.
    async fn exchange_greetings(
        &self,
        PeerStream { stream, key, .. }: &mut PeerStream,
        maker: Initiator<'_>,
    ) -> Result<Option<(Greeting, ConnectionInfo, Option<DialClaim<'_>>)>, session::CloseReason>
    {
        let is_waiting = self.is_waiting.load(Ordering::Relaxed);
        let candidate = *self.candidate.lock().unwrap_or_else(PoisonError::into_inner);
        let own = Greeting { is_waiting, candidate, ..self.own };
        match maker {
            Initiator::Local(address, policy, known) => {
                let peer = session::read_greeting(stream).await?;
                if let Some(contact) = policy.contact_kind() {
                    let foreign = ForeignNode::classify(&own, &peer);
                    self.foreign.record(&self.io, address, contact, foreign);
                }
                let checked = own.check_peer(peer);
                if matches!(checked, Err(GreetingError::Cluster | GreetingError::Unassigned)) {
                    let is_seed = matches!(
                        policy,
                        RedialPolicy::Seed | RedialPolicy::Discovered | RedialPolicy::Resolved
                    );
                    let expects = self.lock().member_at(address).or(is_seed.then_some(ANY_MEMBER));
                    session::send_greeting(stream, Greeting { expects, ..own }).await?;
                }
                let peer = checked.map_err(|refused| refused.to_string())?;
                *known = Some(peer.node);
                if peer.node == self.own.node || self.lock().is_linked_with(&peer) {
                    return Ok(None);
                }
                let Some(claim) = self.known.claim(&peer) else { return Ok(None) };
                session::send_greeting(stream, own).await?;
                let address = Some(address.to_owned());
                let way = ConnectionInfo { dialer: own.node, address, key: key.clone() };
                Ok(Some((peer, way, Some(claim))))
            }
            Initiator::Remote(ip, _place) => {
                session::send_greeting(stream, own).await?;
                let peer = session::read_greeting(stream).await?;
                if peer.cluster != own.cluster || peer.node == Links::UNASSIGNED {
                    self.record_caller(&peer, ip);
                }
                if peer.cluster != own.cluster {
                    self.record_foreign_dial(&peer, ip);
                }
                let peer = own.check_peer(peer).map_err(|refused| refused.to_string())?;
                let address = dial_address(ip, peer.listen);
                let way = ConnectionInfo { dialer: peer.node, address, key: key.clone() };
                Ok((peer.node != own.node).then_some((peer, way, None)))
            }
        }
    }

    /// Runs a connection until it ends. Fails if the greeting fails or the peer is refused.
    pub(super) async fn serve(
        &self,
        mut wire: PeerStream,
        maker: Initiator<'_>,
    ) -> Result<(), session::CloseReason> {
        let greeted =
            self.io.timeout(LINK_DIAL_TIMEOUT, self.exchange_greetings(&mut wire, maker)).await;
        let greeted = greeted.ok_or_else(|| "the peer sent no greeting in time".to_owned())??;
        let Some((peer, way, _claim)) = greeted else { return Ok(()) };
        self.check_admission(&wire, peer.node).map_err(|refused| refused.to_string())?;
        let Some(ticket) = self.admit(&mut wire.stream, peer, way).await? else {
            self.io.mark(site!("link.second_connection"));
            return Ok(());
        };
        self.event_ready.notify_waiters();
        let ended = tokio::select! {
            biased; // stop at once if this connection was replaced
            () = ticket.end.cancelled() => "replaced by another connection".to_owned(),
            ended = session::run(self, wire.stream, peer.node, &ticket) => ended,
        };
        tracing::debug!(node = peer.node.0.saturating_sub(1), %ended, "link down");
        self.lock().unregister(peer.node, ticket.epoch);
        self.event_ready.notify_waiters();
        self.room.notify_waiters();
        Ok(())
    }

    pub(super) fn next_frame(&self, peer: NodeId, epoch: LinkEpoch) -> Option<(Kind, Bytes)> {
        let next = self.lock().next_frame(peer, epoch);
        if next.is_some() {
            self.room.notify_waiters();
        }
        next
    }

    /// Queues a received frame, waiting while the receive queue is full.
    pub(super) async fn receive(&self, peer: NodeId, epoch: LinkEpoch, class: Class, body: Bytes) {
        loop {
            let room = self.room.notified();
            {
                let mut state = self.lock();
                if state.can_receive() {
                    state.receive(peer, epoch, class, body);
                    break;
                }
            }
            room.await;
        }
        self.event_ready.notify_waiters();
    }
}
