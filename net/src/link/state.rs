//! The connected peers, with their send queues and the frames received from them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sierradb_io::{Class, LinkEpoch, LinkEvent, NodeId, Proof, SendError, Shutdown};
use tokio::sync::Notify;

use super::frame::Kind;
use super::handshake::Greeting;
use super::introduction::{Introduction, can_share_with};
use crate::limits::{
    LINK_MAX_EVENTS, LINK_MAX_REFUSED, LINK_QUEUE_BYTES, LINK_QUEUE_FRAMES, MAX_LINK_FRAME_BYTES,
};

/// All links of a node.
#[derive(Default)]
pub(super) struct LinkTable {
    connections: BTreeMap<NodeId, Connection>,
    events: VecDeque<LinkEvent>,
    epochs: u64,
    /// The last known address and process of each cluster member.
    locations: BTreeMap<NodeId, MemberLocation>,
    /// The process ids (`Greeting::boot_id`) of the most recently refused peers.
    refused: VecDeque<u64>,
}

#[derive(Debug, Clone, Default)]
struct MemberLocation {
    address: String,
    /// The id (`Greeting::boot_id`) of the member's most recently trusted process, or `None` if this node has not trusted the
    /// member since starting up.
    boot_id: Option<u64>,
    /// The id of a process that claimed this member's node id from a new address. It is set once a probe of the old
    /// `address` gets no answer, so that the probe is not repeated when that process reconnects.
    checked_for: Option<u64>,
}

/// Whether the cluster layer trusts a peer.
enum PeerTrust {
    /// The cluster layer has neither accepted nor refused the peer yet.
    Pending,
    /// The peer is trusted. Contains the rejection frames to send to any other process that claims the peer's node id.
    Trusted(Vec<Bytes>),
    /// The peer was refused, or is still waiting for its node id. Another process may take over the link.
    Replaceable,
}

pub(super) enum Registration {
    /// The connection is now the peer's link.
    Registered(LinkHandle),
    /// The new connection is redundant, because an existing connection to the same process takes precedence.
    Duplicate,
    /// Another process holds the link for this node id.
    Held(ExistingLink),
}

/// Describes a peer's existing connection, which prevents a second process from connecting with the same node id.
pub(super) struct ExistingLink {
    /// The connection's id and its number of socket reads, used to check whether the connected process is still
    /// sending.
    pub(super) activity: (LinkEpoch, u64),
    pub(super) boot_id: u64,
    pub(super) address: Option<String>,
    /// The frames to send to another process that claims this node id. Empty unless the connected process is trusted.
    pub(super) rejection: Vec<Bytes>,
}

struct Connection {
    /// The random id of the peer's process.
    boot_id: u64,
    info: ConnectionInfo,
    trust: PeerTrust,
    /// The ids and addresses of other nodes that have yet to be announced to this peer.
    introductions: BTreeMap<NodeId, String>,
    queues: [Queue; 3],
    handle: LinkHandle,
}

/// The send queue for one peer and traffic class.
#[derive(Default)]
struct Queue {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl Queue {
    fn has_room(&self) -> bool {
        self.frames.len() < LINK_QUEUE_FRAMES && self.bytes < LINK_QUEUE_BYTES
    }

    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }
}

#[derive(Debug, Clone)]
pub(super) struct ConnectionInfo {
    pub(super) dialer: NodeId,
    /// Where the peer can be reached, as far as is known.
    pub(super) address: Option<String>,
    /// The key with which the peer authenticated.
    pub(super) key: Option<String>,
}

/// A connection task's handle to its entry in `LinkTable`.
#[derive(Clone)]
pub(super) struct LinkHandle {
    pub(super) epoch: LinkEpoch,
    /// Cancelled when another connection replaces this one.
    pub(super) end: Shutdown,
    /// Notified when frames are queued. It is per connection, so that traffic on other links does not delay pings.
    pub(super) queued: Arc<Notify>,
    /// The number of successful socket reads. An increase shows that the peer is alive.
    reads: Arc<AtomicU64>,
}

impl LinkHandle {
    pub(super) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }
}

fn queue_index(class: Class) -> usize {
    match class {
        Class::Raft => 0,
        Class::Rpc => 1,
        Class::Bulk => 2,
    }
}

impl Connection {
    fn summary(&self) -> ExistingLink {
        let rejection = match &self.trust {
            PeerTrust::Trusted(frames) => frames.clone(),
            PeerTrust::Pending | PeerTrust::Replaceable => Vec::new(),
        };
        let activity = (self.handle.epoch, self.handle.reads.load(Ordering::Relaxed));
        let address = self.info.address.clone();
        ExistingLink { activity, boot_id: self.boot_id, address, rejection }
    }
}

impl LinkTable {
    /// Registers a connection as the peer's link, unless an existing connection takes precedence.
    ///
    /// If both nodes dialed at once, the connection dialed by the lower node id is kept. A new process with the same
    /// node id takes over only if the existing link is [replaceable](PeerTrust::Replaceable), and the new process is
    /// neither refused nor waiting for the node id to become free.
    pub(super) fn register(
        &mut self,
        own: NodeId,
        peer: Greeting,
        info: ConnectionInfo,
    ) -> Registration {
        let mut trust = if peer.is_waiting { PeerTrust::Replaceable } else { PeerTrust::Pending };
        if let Some(known) = self.connections.get_mut(&peer.node) {
            let is_contender = !peer.is_waiting && !self.refused.contains(&peer.boot_id);
            if known.boot_id != peer.boot_id {
                if !(is_contender && matches!(known.trust, PeerTrust::Replaceable)) {
                    return Registration::Held(known.summary());
                }
            } else if known.info.dialer == own.min(peer.node) {
                return Registration::Duplicate;
            } else {
                std::mem::swap(&mut trust, &mut known.trust);
            }
            known.handle.end.cancel();
            let epoch = known.handle.epoch;
            self.unregister(peer.node, epoch);
        }
        self.epochs += 1;
        let epoch = LinkEpoch(self.epochs);
        let ticket = LinkHandle {
            epoch,
            end: Shutdown::new(),
            queued: Arc::default(),
            reads: Arc::default(),
        };
        let connection = Connection {
            boot_id: peer.boot_id,
            info,
            trust,
            introductions: BTreeMap::new(),
            queues: Default::default(),
            handle: ticket.clone(),
        };
        self.add_and_introduce(peer.node, connection);
        self.events.push_back(LinkEvent::Up { peer: peer.node, epoch });
        Registration::Registered(ticket)
    }

    /// Marks a peer as trusted, so that no other process can take over its link, and records its address.
    pub(super) fn accept(&mut self, peer: NodeId, epoch: LinkEpoch, for_rivals: Vec<Bytes>) {
        let known = self.connections.get_mut(&peer).filter(|it| it.handle.epoch == epoch);
        let Some(known) = known else { return };
        known.trust = PeerTrust::Trusted(for_rivals);
        self.refused.retain(|boot_id| *boot_id != known.boot_id);
        let home = self.locations.entry(peer).or_default();
        home.boot_id = Some(known.boot_id);
        if let Some(address) = &known.info.address {
            home.address.clone_from(address);
        }
    }

    /// Marks a peer as refused, so that another process with the same node id may take over its link.
    pub(super) fn refuse(&mut self, peer: NodeId, epoch: LinkEpoch) {
        let known = self.connections.get_mut(&peer).filter(|it| it.handle.epoch == epoch);
        let Some(known) = known else { return };
        known.trust = PeerTrust::Replaceable;
        if !self.refused.contains(&known.boot_id) {
            self.refused.push_front(known.boot_id);
            self.refused.truncate(LINK_MAX_REFUSED);
        }
    }

    pub(super) fn was_refused(&self, peer: &Greeting) -> bool {
        self.refused.contains(&peer.boot_id)
    }

    /// Replaces the list of other cluster members. A member given with an empty address keeps its known address.
    pub(super) fn set_members(&mut self, members: &[(NodeId, String)]) {
        let mut before = std::mem::take(&mut self.locations);
        for (node, address) in members {
            let mut home = before.remove(node).unwrap_or_default();
            if !address.is_empty() {
                home.address.clone_from(address);
            }
            self.locations.insert(*node, home);
        }
    }

    pub(super) fn member_at(&self, address: &str) -> Option<NodeId> {
        self.locations.iter().rfind(|(_, home)| home.address == address).map(|(node, _)| *node)
    }

    /// Returns the address to probe for an older process with the same node id as `peer`. Returns `None` if `peer` is
    /// the known process, uses the known address, or has already caused a probe that got no answer.
    pub(super) fn previous_address(&self, peer: &Greeting, way: &ConnectionInfo) -> Option<String> {
        let home = self.locations.get(&peer.node).filter(|home| !home.address.is_empty())?;
        let is_same =
            home.boot_id == Some(peer.boot_id) || way.address.as_ref() == Some(&home.address);
        (!is_same && home.checked_for != Some(peer.boot_id)).then(|| home.address.clone())
    }

    /// Records that no process answered at the [previous address](Self::previous_address) for the node id of `peer`.
    pub(super) fn mark_address_vacant(&mut self, peer: &Greeting) {
        if let Some(home) = self.locations.get_mut(&peer.node) {
            home.checked_for = Some(peer.boot_id);
        }
    }

    /// Stores a new connection, and queues messages that announce the new peer's address to all other peers and vice
    /// versa.
    fn add_and_introduce(&mut self, peer: NodeId, mut connection: Connection) {
        for (other, known) in &mut self.connections {
            let (Some(address), Some(others)) = (&connection.info.address, &known.info.address)
            else {
                continue;
            };
            if can_share_with(others, address) {
                connection.introductions.insert(*other, others.clone());
            }
            if can_share_with(address, others) {
                known.introductions.insert(peer, address.clone());
                known.handle.queued.notify_one();
            }
        }
        self.connections.insert(peer, connection);
    }

    /// Removes the connection `epoch` to `peer` and queues a `Down` event. Does nothing if a newer connection has
    /// replaced it.
    pub(super) fn unregister(&mut self, peer: NodeId, epoch: LinkEpoch) {
        if self.connections.get(&peer).is_some_and(|known| known.handle.epoch == epoch) {
            self.connections.remove(&peer);
            self.events.push_back(LinkEvent::Down { peer, epoch });
        }
    }

    /// Whether there is a link to the process that sent this greeting.
    pub(super) fn is_linked_with(&self, peer: &Greeting) -> bool {
        self.connections.get(&peer.node).is_some_and(|known| known.boot_id == peer.boot_id)
    }

    pub(super) fn address_of(&self, peer: NodeId) -> Option<String> {
        self.connections.get(&peer)?.info.address.clone()
    }

    pub(super) fn proof_of(&self, peer: NodeId, epoch: LinkEpoch) -> Proof {
        match self.connections.get(&peer).filter(|known| known.handle.epoch == epoch) {
            Some(known) => known.info.key.clone().map_or(Proof::Nothing, Proof::Key),
            None => Proof::Gone,
        }
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.connections.contains_key(&peer)
    }

    pub(super) fn send(
        &mut self,
        peer: NodeId,
        class: Class,
        body: Bytes,
    ) -> Result<(), SendError> {
        if body.len() > MAX_LINK_FRAME_BYTES {
            return Err(SendError::TooLarge);
        }
        let connection = self.connections.get_mut(&peer).ok_or(SendError::Down)?;
        let queue = connection.queues.get_mut(queue_index(class)).ok_or(SendError::Down)?;
        if !queue.has_room() {
            return Err(SendError::Full);
        }
        queue.push(body);
        connection.handle.queued.notify_one();
        Ok(())
    }

    /// Whether the send queue of `class` has room. Also true if the peer is down, since waiting would not help.
    pub(super) fn has_room(&self, peer: NodeId, class: Class) -> bool {
        let queue = self.connections.get(&peer).and_then(|it| it.queues.get(queue_index(class)));
        queue.is_none_or(Queue::has_room)
    }

    /// Returns the next frame to send to `peer`. Announcements of other nodes' addresses go first, followed by Raft,
    /// RPC and bulk frames.
    pub(super) fn next_frame(&mut self, peer: NodeId, epoch: LinkEpoch) -> Option<(Kind, Bytes)> {
        let connection = self.connections.get_mut(&peer).filter(|it| it.handle.epoch == epoch)?;
        if let Some((node, address)) = connection.introductions.pop_first() {
            return Some((Kind::Introduction, Introduction { node, address }.encode()));
        }
        let classes = [Class::Raft, Class::Rpc, Class::Bulk];
        let mut queues = classes.into_iter().zip(&mut connection.queues);
        queues.find_map(|(class, queue)| Some((Kind::Message(class), queue.pop()?)))
    }

    pub(super) fn can_receive(&self) -> bool {
        self.events.len() < LINK_MAX_EVENTS
    }

    /// Queues a received frame, unless its connection is no longer in use.
    pub(super) fn receive(&mut self, peer: NodeId, epoch: LinkEpoch, class: Class, body: Bytes) {
        if self.connections.get(&peer).is_some_and(|known| known.handle.epoch == epoch) {
            self.events.push_back(LinkEvent::Frame { peer, epoch, class, body });
        }
    }

    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::SocketAddr;

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn hello(node: u32, boot_id: u64) -> Greeting {
        let listen = SocketAddr::from(([0; 4], 0));
        Greeting {
            cluster: 1,
            node: NodeId(node),
            boot_id,
            listen,
            is_waiting: false,
            expects: None,
            candidate: None,
        }
    }

    impl Registration {
        fn handle(self) -> Option<LinkHandle> {
            if let Self::Registered(ticket) = self { Some(ticket) } else { None }
        }
    }

    fn dialed_by(dialer: NodeId) -> ConnectionInfo {
        ConnectionInfo { dialer, address: None, key: None }
    }

    #[test]
    fn both_sides_keep_the_same_connection_after_dialing_simultaneously() {
        let (mut lower, mut higher) = (LinkTable::default(), LinkTable::default());
        // Node 1 and node 2 have connected to each other at the same time.
        let (one, two) = (hello(1, 10), hello(2, 20));
        assert!(lower.register(OWN, two, dialed_by(one.node)).handle().is_some());
        assert!(lower.register(OWN, two, dialed_by(two.node)).handle().is_none());
        let second = higher.register(two.node, one, dialed_by(two.node)).handle().unwrap();
        assert!(higher.register(two.node, one, dialed_by(one.node)).handle().is_some());
        assert!(second.end.is_cancelled());
    }

    #[test]
    fn process_with_the_same_node_id_replaces_a_peer_only_after_that_peer_is_refused() {
        let mut state = LinkTable::default();
        let before = state.register(OWN, hello(2, 20), dialed_by(OWN)).handle().unwrap().epoch;
        let registration = state.register(OWN, hello(2, 21), dialed_by(NodeId(2)));
        assert!(registration.handle().is_none(), "not judged yet");
        state.accept(NodeId(2), before, Vec::new());
        let registration = state.register(OWN, hello(2, 21), dialed_by(NodeId(2)));
        assert!(registration.handle().is_none(), "trusted");
        state.refuse(NodeId(2), before);
        let epoch = state.register(OWN, hello(2, 21), dialed_by(NodeId(2))).handle().unwrap().epoch;
        state.receive(NodeId(2), before, Class::Raft, Bytes::new());
        state.unregister(NodeId(2), before);
        let events: Vec<_> = std::iter::from_fn(|| state.next_event()).collect();
        let peer = NodeId(2);
        let expected = [
            LinkEvent::Up { peer, epoch: before },
            LinkEvent::Down { peer, epoch: before },
            LinkEvent::Up { peer, epoch },
        ];
        assert_eq!(events, expected);
        state.refuse(peer, epoch);
        let again = state.register(OWN, hello(2, 20), dialed_by(OWN)).handle();
        assert!(again.is_none(), "two refused processes do not take turns");
    }

    #[test]
    fn process_waiting_for_a_node_id_does_not_replace_the_connected_member() {
        let mut state = LinkTable::default();
        let (member, waiting) = (hello(2, 20), Greeting { is_waiting: true, ..hello(2, 21) });
        let first = state.register(OWN, waiting, dialed_by(NodeId(2))).handle().unwrap();
        let second = state.register(OWN, member, dialed_by(NodeId(2))).handle().unwrap();
        assert!(first.end.is_cancelled());
        assert!(state.register(OWN, waiting, dialed_by(NodeId(2))).handle().is_none());
        assert!(!second.end.is_cancelled());
    }

    #[test]
    fn peer_send_queue_rejects_frames_once_its_byte_limit_is_reached() {
        let (mut state, peer) = (LinkTable::default(), NodeId(2));
        let epoch = state.register(OWN, hello(2, 20), dialed_by(OWN)).handle().unwrap().epoch;
        let frame = Bytes::from(vec![0; MAX_LINK_FRAME_BYTES]);
        while state.has_room(peer, Class::Bulk) {
            state.send(peer, Class::Bulk, frame.clone()).unwrap();
        }
        assert_matches!(state.send(peer, Class::Bulk, frame.clone()), Err(SendError::Full));
        assert!(state.has_room(peer, Class::Raft), "the others are not held up");
        let mut taken = 0;
        while state.next_frame(peer, epoch).is_some() {
            taken += frame.len();
        }
        assert!((LINK_QUEUE_BYTES..LINK_QUEUE_BYTES + frame.len()).contains(&taken));
        assert!(state.has_room(peer, Class::Bulk));
    }
}
