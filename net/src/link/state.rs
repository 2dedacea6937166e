//! The connected peers, with their send queues and the frames received from them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sierradb_io::{Class, LinkEpoch, LinkEvent, NodeId, Proof, SendError, Shutdown};
use tokio::sync::Notify;

use super::frame::Kind;
use super::handshake::Hello;
use super::introduction::{Introduction, is_good_for};
use crate::limits::{
    LINK_EVENTS, LINK_QUEUE_BYTES, LINK_QUEUE_FRAMES, LINK_REFUSED, MAX_LINK_FRAME_BYTES,
};

/// All links of a node.
#[derive(Default)]
pub(super) struct LinkTable {
    connections: BTreeMap<NodeId, Connection>,
    events: VecDeque<LinkEvent>,
    epochs: u64,
    /// The last known address and process of each cluster member.
    homes: BTreeMap<NodeId, Home>,
    /// The process ids (`Hello::life`) of the most recently refused peers.
    refused: VecDeque<u64>,
}

/// The last known address and process of a cluster member.
#[derive(Debug, Clone, Default)]
struct Home {
    address: String,
    /// The id (`Hello::life`) of the member's most recently trusted process, or `None` if this node has not trusted the
    /// member since starting up.
    life: Option<u64>,
    /// The id of a process that claimed this member's node id from a new address. It is set once a probe of the old
    /// `address` gets no answer, so that the probe is not repeated when that process reconnects.
    checked_for: Option<u64>,
}

/// Whether the cluster layer trusts a peer.
enum Standing {
    /// The cluster layer has neither accepted nor refused the peer yet.
    Unjudged,
    /// The peer is trusted. Contains the rejection frames to send to any other process that claims the peer's node id.
    Trusted(Vec<Bytes>),
    /// The peer was refused, or is still waiting for its node id. Another process may take over the link.
    Replaceable,
}

/// The result of trying to register a new connection as a peer's link.
pub(super) enum Entry {
    /// The connection is now the peer's link.
    Entered(Ticket),
    /// The new connection is redundant, because an existing connection to the same process takes precedence.
    Duplicate,
    /// Another process holds the link for this node id.
    Held(Holder),
}

/// Describes a peer's existing connection, which prevents a second process from connecting with the same node id.
pub(super) struct Holder {
    /// The connection's id and its number of socket reads, used to check whether the connected process is still
    /// sending.
    pub(super) activity: (LinkEpoch, u64),
    pub(super) life: u64,
    pub(super) address: Option<String>,
    /// The frames to send to another process that claims this node id. Empty unless the connected process is trusted.
    pub(super) for_rivals: Vec<Bytes>,
}

/// A connection that is in use.
struct Connection {
    /// The random id of the peer's process.
    life: u64,
    way: Way,
    standing: Standing,
    /// The ids and addresses of other nodes that have yet to be announced to this peer.
    introductions: BTreeMap<NodeId, String>,
    queues: [Queue; 3],
    ticket: Ticket,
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

/// How a connection was established.
#[derive(Debug, Clone)]
pub(super) struct Way {
    /// The node that dialed.
    pub(super) dialer: NodeId,
    /// Where the peer can be reached, as far as is known.
    pub(super) address: Option<String>,
    /// The key with which the peer authenticated.
    pub(super) key: Option<String>,
}

/// A connection task's handle to its entry in `LinkTable`.
#[derive(Clone)]
pub(super) struct Ticket {
    pub(super) epoch: LinkEpoch,
    /// Cancelled when another connection replaces this one.
    pub(super) end: Shutdown,
    /// Notified when frames are queued. It is per connection, so that traffic on other links does not delay pings.
    pub(super) queued: Arc<Notify>,
    /// The number of successful socket reads. An increase shows that the peer is alive.
    reads: Arc<AtomicU64>,
}

impl Ticket {
    pub(super) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }
}

fn place(class: Class) -> usize {
    match class {
        Class::Raft => 0,
        Class::Rpc => 1,
        Class::Bulk => 2,
    }
}

impl Connection {
    fn holder(&self) -> Holder {
        let for_rivals = match &self.standing {
            Standing::Trusted(frames) => frames.clone(),
            Standing::Unjudged | Standing::Replaceable => Vec::new(),
        };
        let activity = (self.ticket.epoch, self.ticket.reads.load(Ordering::Relaxed));
        Holder { activity, life: self.life, address: self.way.address.clone(), for_rivals }
    }
}

impl LinkTable {
    /// Registers a connection as the peer's link, unless an existing connection takes precedence.
    ///
    /// If both nodes dialed at once, the connection dialed by the lower node id is kept. A new process with the same
    /// node id takes over only if the existing link is [replaceable](Standing::Replaceable), and the new process is
    /// neither refused nor waiting for the node id to become free.
    pub(super) fn enter(&mut self, own: NodeId, peer: Hello, way: Way) -> Entry {
        let mut standing = if peer.is_waiting { Standing::Replaceable } else { Standing::Unjudged };
        if let Some(known) = self.connections.get_mut(&peer.node) {
            let is_contender = !peer.is_waiting && !self.refused.contains(&peer.life);
            if known.life != peer.life {
                if !(is_contender && matches!(known.standing, Standing::Replaceable)) {
                    return Entry::Held(known.holder());
                }
            } else if known.way.dialer == own.min(peer.node) {
                return Entry::Duplicate;
            } else {
                std::mem::swap(&mut standing, &mut known.standing);
            }
            known.ticket.end.cancel();
            let epoch = known.ticket.epoch;
            self.leave(peer.node, epoch);
        }
        self.epochs += 1;
        let epoch = LinkEpoch(self.epochs);
        let ticket =
            Ticket { epoch, end: Shutdown::new(), queued: Arc::default(), reads: Arc::default() };
        let connection = Connection {
            life: peer.life,
            way,
            standing,
            introductions: BTreeMap::new(),
            queues: Default::default(),
            ticket: ticket.clone(),
        };
        self.introduce(peer.node, connection);
        self.events.push_back(LinkEvent::Up { peer: peer.node, epoch });
        Entry::Entered(ticket)
    }

    /// Marks a peer as trusted, so that no other process can take over its link, and records its address.
    pub(super) fn accept(&mut self, peer: NodeId, epoch: LinkEpoch, for_rivals: Vec<Bytes>) {
        let known = self.connections.get_mut(&peer).filter(|it| it.ticket.epoch == epoch);
        let Some(known) = known else { return };
        known.standing = Standing::Trusted(for_rivals);
        self.refused.retain(|life| *life != known.life);
        let home = self.homes.entry(peer).or_default();
        home.life = Some(known.life);
        if let Some(address) = &known.way.address {
            home.address.clone_from(address);
        }
    }

    /// Marks a peer as refused, so that another process with the same node id may take over its link.
    pub(super) fn refuse(&mut self, peer: NodeId, epoch: LinkEpoch) {
        let known = self.connections.get_mut(&peer).filter(|it| it.ticket.epoch == epoch);
        let Some(known) = known else { return };
        known.standing = Standing::Replaceable;
        if !self.refused.contains(&known.life) {
            self.refused.push_front(known.life);
            self.refused.truncate(LINK_REFUSED);
        }
    }

    pub(super) fn was_refused(&self, peer: &Hello) -> bool {
        self.refused.contains(&peer.life)
    }

    /// Replaces the list of other cluster members. A member given with an empty address keeps its known address.
    pub(super) fn set_members(&mut self, members: &[(NodeId, String)]) {
        let mut before = std::mem::take(&mut self.homes);
        for (node, address) in members {
            let mut home = before.remove(node).unwrap_or_default();
            if !address.is_empty() {
                home.address.clone_from(address);
            }
            self.homes.insert(*node, home);
        }
    }

    /// Returns the cluster member whose last known address is `address`.
    pub(super) fn member_at(&self, address: &str) -> Option<NodeId> {
        self.homes.iter().rfind(|(_, home)| home.address == address).map(|(node, _)| *node)
    }

    /// Returns the address to probe for an older process with the same node id as `peer`. Returns `None` if `peer` is
    /// the known process, uses the known address, or has already caused a probe that got no answer.
    pub(super) fn other_home(&self, peer: &Hello, way: &Way) -> Option<String> {
        let home = self.homes.get(&peer.node).filter(|home| !home.address.is_empty())?;
        let is_same = home.life == Some(peer.life) || way.address.as_ref() == Some(&home.address);
        (!is_same && home.checked_for != Some(peer.life)).then(|| home.address.clone())
    }

    /// Records that no process answered at the [previous address](Self::other_home) for the node id of `peer`.
    pub(super) fn home_is_vacant(&mut self, peer: &Hello) {
        if let Some(home) = self.homes.get_mut(&peer.node) {
            home.checked_for = Some(peer.life);
        }
    }

    /// Stores a new connection, and queues messages that announce the new peer's address to all other peers and vice
    /// versa.
    fn introduce(&mut self, peer: NodeId, mut connection: Connection) {
        for (other, known) in &mut self.connections {
            let (Some(address), Some(others)) = (&connection.way.address, &known.way.address)
            else {
                continue;
            };
            if is_good_for(others, address) {
                connection.introductions.insert(*other, others.clone());
            }
            if is_good_for(address, others) {
                known.introductions.insert(peer, address.clone());
                known.ticket.queued.notify_one();
            }
        }
        self.connections.insert(peer, connection);
    }

    /// Removes the connection `epoch` to `peer` and queues a `Down` event. Does nothing if a newer connection has
    /// replaced it.
    pub(super) fn leave(&mut self, peer: NodeId, epoch: LinkEpoch) {
        if self.connections.get(&peer).is_some_and(|known| known.ticket.epoch == epoch) {
            self.connections.remove(&peer);
            self.events.push_back(LinkEvent::Down { peer, epoch });
        }
    }

    /// Whether there is a link to the process that sent this greeting.
    pub(super) fn is_linked_with(&self, peer: &Hello) -> bool {
        self.connections.get(&peer.node).is_some_and(|known| known.life == peer.life)
    }

    pub(super) fn address_of(&self, peer: NodeId) -> Option<String> {
        self.connections.get(&peer)?.way.address.clone()
    }

    pub(super) fn proof_of(&self, peer: NodeId, epoch: LinkEpoch) -> Proof {
        match self.connections.get(&peer).filter(|known| known.ticket.epoch == epoch) {
            Some(known) => known.way.key.clone().map_or(Proof::Nothing, Proof::Key),
            None => Proof::Gone,
        }
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.connections.contains_key(&peer)
    }

    /// Queues a frame.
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
        let queue = connection.queues.get_mut(place(class)).ok_or(SendError::Down)?;
        if !queue.has_room() {
            return Err(SendError::Full);
        }
        queue.push(body);
        connection.ticket.queued.notify_one();
        Ok(())
    }

    /// Whether the send queue of `class` has room. Also true if the peer is down, since waiting would not help.
    pub(super) fn has_room(&self, peer: NodeId, class: Class) -> bool {
        let queue = self.connections.get(&peer).and_then(|it| it.queues.get(place(class)));
        queue.is_none_or(Queue::has_room)
    }

    /// Returns the next frame to send to `peer`. Announcements of other nodes' addresses go first, followed by Raft,
    /// RPC and bulk frames.
    pub(super) fn next_frame(&mut self, peer: NodeId, epoch: LinkEpoch) -> Option<(Kind, Bytes)> {
        let connection = self.connections.get_mut(&peer).filter(|it| it.ticket.epoch == epoch)?;
        if let Some((node, address)) = connection.introductions.pop_first() {
            return Some((Kind::Introduction, Introduction { node, address }.encode()));
        }
        let classes = [Class::Raft, Class::Rpc, Class::Bulk];
        let mut queues = classes.into_iter().zip(&mut connection.queues);
        queues.find_map(|(class, queue)| Some((Kind::Of(class), queue.pop()?)))
    }

    /// Whether the receive queue has room.
    pub(super) fn takes_events(&self) -> bool {
        self.events.len() < LINK_EVENTS
    }

    /// Queues a received frame, unless its connection is no longer in use.
    pub(super) fn receive(&mut self, peer: NodeId, epoch: LinkEpoch, class: Class, body: Bytes) {
        if self.connections.get(&peer).is_some_and(|known| known.ticket.epoch == epoch) {
            self.events.push_back(LinkEvent::Frame { peer, epoch, class, body });
        }
    }

    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn hello(node: u32, life: u64) -> Hello {
        let listen = SocketAddr::from(([0; 4], 0));
        Hello { cluster: 1, node: NodeId(node), life, listen, is_waiting: false, expects: None }
    }

    impl Entry {
        fn ticket(self) -> Option<Ticket> {
            if let Self::Entered(ticket) = self { Some(ticket) } else { None }
        }
    }

    fn way(dialer: NodeId) -> Way {
        Way { dialer, address: None, key: None }
    }

    #[test]
    fn both_sides_keep_the_same_connection_after_dialing_simultaneously() {
        let (mut lower, mut higher) = (LinkTable::default(), LinkTable::default());
        // Node 1 and node 2 have connected to each other at the same time.
        let (one, two) = (hello(1, 10), hello(2, 20));
        assert!(lower.enter(OWN, two, way(one.node)).ticket().is_some());
        assert!(lower.enter(OWN, two, way(two.node)).ticket().is_none());
        let second = higher.enter(two.node, one, way(two.node)).ticket().unwrap();
        assert!(higher.enter(two.node, one, way(one.node)).ticket().is_some());
        assert!(second.end.is_cancelled());
    }

    #[test]
    fn process_with_the_same_node_id_replaces_a_peer_only_after_that_peer_is_refused() {
        let mut state = LinkTable::default();
        let before = state.enter(OWN, hello(2, 20), way(OWN)).ticket().unwrap().epoch;
        assert!(
            state.enter(OWN, hello(2, 21), way(NodeId(2))).ticket().is_none(),
            "not judged yet"
        );
        state.accept(NodeId(2), before, Vec::new());
        assert!(state.enter(OWN, hello(2, 21), way(NodeId(2))).ticket().is_none(), "trusted");
        state.refuse(NodeId(2), before);
        let epoch = state.enter(OWN, hello(2, 21), way(NodeId(2))).ticket().unwrap().epoch;
        state.receive(NodeId(2), before, Class::Raft, Bytes::new());
        state.leave(NodeId(2), before);
        let events: Vec<_> = std::iter::from_fn(|| state.next_event()).collect();
        let peer = NodeId(2);
        let expected = [
            LinkEvent::Up { peer, epoch: before },
            LinkEvent::Down { peer, epoch: before },
            LinkEvent::Up { peer, epoch },
        ];
        assert_eq!(events, expected);
        state.refuse(peer, epoch);
        let again = state.enter(OWN, hello(2, 20), way(OWN)).ticket();
        assert!(again.is_none(), "two refused processes do not take turns");
    }

    #[test]
    fn process_waiting_for_a_node_id_does_not_replace_the_connected_member() {
        let mut state = LinkTable::default();
        let (member, waiting) = (hello(2, 20), Hello { is_waiting: true, ..hello(2, 21) });
        let first = state.enter(OWN, waiting, way(NodeId(2))).ticket().unwrap();
        let second = state.enter(OWN, member, way(NodeId(2))).ticket().unwrap();
        assert!(first.end.is_cancelled());
        assert!(state.enter(OWN, waiting, way(NodeId(2))).ticket().is_none());
        assert!(!second.end.is_cancelled());
    }

    #[test]
    fn peer_send_queue_rejects_frames_once_its_byte_limit_is_reached() {
        let (mut state, peer) = (LinkTable::default(), NodeId(2));
        let epoch = state.enter(OWN, hello(2, 20), way(OWN)).ticket().unwrap().epoch;
        let frame = Bytes::from(vec![0; MAX_LINK_FRAME_BYTES]);
        while state.has_room(peer, Class::Bulk) {
            state.send(peer, Class::Bulk, frame.clone()).unwrap();
        }
        assert!(matches!(state.send(peer, Class::Bulk, frame.clone()), Err(SendError::Full)));
        assert!(state.has_room(peer, Class::Raft), "the others are not held up");
        let mut taken = 0;
        while state.next_frame(peer, epoch).is_some() {
            taken += frame.len();
        }
        assert!((LINK_QUEUE_BYTES..LINK_QUEUE_BYTES + frame.len()).contains(&taken));
        assert!(state.has_room(peer, Class::Bulk));
    }
}
