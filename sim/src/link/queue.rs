//! In-memory queues that link the nodes of the replication simulation.
//!
//! With the default network conditions ([`NetConditions`]), the queues satisfy the contract of [`ClusterLink`]. Otherwise
//! they are less reliable than any real transport: they also lose, duplicate and reorder frames within one connection
//! (link epoch). Code that tolerates these faults also tolerates a real network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb_cluster::fuzzing::describe_frame;
use sierradb_io::sim::SimHost;
use sierradb_io::{Class, ClusterLink, Fut, LinkEpoch, LinkEvent, NodeId, Prng, SendError};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::lane::global_sleep;

/// Maximum number of frames in flight per traffic class (such as Raft or RPC) in each direction of a link.
const QUEUE_FRAMES: usize = 1_000;

const FRAME_BYTES: usize = 16 << 20;

/// A Raft frame longer than this is assumed to carry log entries. Heartbeats, votes and their replies are shorter.
pub const ENTRIES_BYTES: usize = 128;

/// Bounds of the delay until a node detects a connect or disconnect, in microseconds: `(minimum, possible maximums)`.
/// Each simulation picks one of the maximums at random.
const DETECTION_DELAY_US: (u64, [u64; 2]) = (1_000, [50_000, 2_000_000]);

/// Network conditions: delay, loss, duplication and reordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetConditions {
    /// Minimum and maximum delay, in microseconds.
    pub delay_us: (u64, u64),
    /// Frames lost per 1,000.
    pub lost_permille: u32,
    /// Frames duplicated per 1,000.
    pub repeated_permille: u32,
    /// Whether frames of the same traffic class may arrive out of order.
    pub overtakes: bool,
}

impl Default for NetConditions {
    /// Returns a reliable network with a delay of half a millisecond.
    fn default() -> Self {
        Self { delay_us: (500, 500), lost_permille: 0, repeated_permille: 0, overtakes: false }
    }
}

/// Frame counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficCounts {
    /// Frames accepted for sending.
    pub sent: u64,
    /// Frames lost at random, on a cut link, or because their connection closed.
    pub lost: u64,
    /// Frames that were duplicated.
    pub repeated: u64,
    /// Frames delivered to their receivers.
    pub received: u64,
}

/// The frames that a link holds back until it is healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldFilter {
    /// All frames.
    All,
    /// RPC requests and replies.
    Requests,
    /// A random third of RPC requests and replies.
    SomeRequests,
    /// Frames that carry log entries.
    Entries,
}

/// One direction of a link, as `(sender, receiver)`.
type Direction = (NodeId, NodeId);

/// A sent frame: its traffic class, the id of the connection (link epoch) that it was sent on, and its body.
type SentFrame = (Class, LinkEpoch, Bytes);

/// All links of a simulation.
pub struct QueueNetwork {
    /// The host that provides the global simulated time.
    world: SimHost,
    state: Mutex<QueueState>,
    changed: Notify,
}

struct QueueState {
    rng: Prng,
    longest_notice_us: u64,
    conditions: NetConditions,
    /// The running nodes, each with its incarnation number and its configured peers.
    nodes: BTreeMap<NodeId, (u64, BTreeSet<NodeId>)>,
    boots: u64,
    /// For each pair of nodes (lower id first), the id of their open connection, if any, and the time at which they
    /// detect the latest connect or disconnect.
    pairs: BTreeMap<Direction, (Option<LinkEpoch>, u64)>,
    epochs: u64,
    /// For each `(node, peer)`, the id of the connection that the node believes to be open.
    known: BTreeMap<Direction, LinkEpoch>,
    cuts: BTreeSet<Direction>,
    held: BTreeMap<Direction, (HoldFilter, Vec<SentFrame>)>,
    /// The pending events of each node, ordered by delivery time and sequence number.
    inboxes: BTreeMap<NodeId, BTreeMap<(u64, u64), LinkEvent>>,
    events: u64,
    /// The number of frames in flight on each queue, and the arrival time of the last one.
    queues: BTreeMap<(NodeId, NodeId, Class), (usize, u64)>,
    traffic: TrafficCounts,
    /// The machines whose traces get the messages, in node order. Empty unless events are kept.
    traced: Vec<SimHost>,
    /// The time at which each traced frame was last sent, by its hash. Keeping the frame would change the run, because
    /// nodes notice when their buffers are released.
    sent_us: BTreeMap<(Direction, u64), u64>,
}

enum InboxPoll {
    Event(LinkEvent),
    /// The next event is due in this many microseconds.
    In(u64),
    Nothing,
}

fn link_key(a: NodeId, b: NodeId) -> Direction {
    (a.min(b), a.max(b))
}

impl QueueNetwork {
    /// Creates a simulated network with no nodes attached.
    pub fn new(seed: u64, world: SimHost, conditions: NetConditions) -> Arc<Self> {
        let mut rng = Prng::new(seed ^ 0x0071_7565_7565_7321);
        let longest = rng.pick(&DETECTION_DELAY_US.1).copied();
        let state = QueueState {
            longest_notice_us: longest.unwrap_or(DETECTION_DELAY_US.0),
            rng,
            conditions,
            nodes: BTreeMap::new(),
            boots: 0,
            pairs: BTreeMap::new(),
            epochs: 0,
            known: BTreeMap::new(),
            cuts: BTreeSet::new(),
            held: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            events: 0,
            queues: BTreeMap::new(),
            traffic: TrafficCounts::default(),
            traced: Vec::new(),
            sent_us: BTreeMap::new(),
        };
        Arc::new(Self { world, state: Mutex::new(state), changed: Notify::new() })
    }

    /// Records all messages in the traces of `machines`, which are in node order.
    pub fn trace_to(&self, machines: Vec<SimHost>) {
        self.state().traced = machines;
    }

    /// Attaches a starting node and returns its link. Discards the connections and pending events of its previous
    /// incarnation.
    pub fn attach(self: &Arc<Self>, node: NodeId) -> Arc<dyn ClusterLink> {
        self.detach(node);
        let life = {
            let mut state = self.state();
            state.boots += 1;
            let life = state.boots;
            state.nodes.insert(node, (life, BTreeSet::new()));
            life
        };
        Arc::new(QueueLink { network: Arc::clone(self), node, life })
    }

    /// Detaches a stopped node. Its peers detect this after a delay.
    pub fn detach(&self, node: NodeId) {
        self.update_state(|state, now_us| {
            state.nodes.remove(&node);
            state.inboxes.remove(&node);
            state.known.retain(|(owner, _), _| *owner != node);
            state.queues.retain(|(_, to, _), _| *to != node);
            state.update_connections(now_us);
        });
    }

    /// Drops all frames from `from` to `to`, including those in flight. The nodes detect a disconnect only if both
    /// directions are cut.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.update_state(|state, now_us| {
            state.cuts.insert((from, to));
            state.drop_events(
                to,
                |event| matches!(event, LinkEvent::Frame { peer, .. } if *peer == from),
            );
            state.update_connections(now_us);
        });
    }

    /// Holds back new frames that match `held` until the next [`Self::heal`].
    pub fn hold(&self, from: NodeId, to: NodeId, held: HoldFilter) {
        self.state().held.entry((from, to)).or_insert((held, Vec::new())).0 = held;
    }

    /// Restores one direction of a link, and sends the frames that were held back.
    pub fn heal(&self, from: NodeId, to: NodeId) {
        self.update_state(|state, now_us| {
            state.cuts.remove(&(from, to));
            let held = state.held.remove(&(from, to)).map(|(_, frames)| frames);
            for (class, epoch, body) in held.unwrap_or_default() {
                state.transmit((from, to), class, (epoch, body), now_us);
            }
            state.update_connections(now_us);
        });
    }

    /// Sets the network conditions for frames sent from now on.
    pub fn set_conditions(&self, weather: NetConditions) {
        self.state().conditions = weather;
    }

    /// Returns the frame counters.
    pub fn traffic(&self) -> TrafficCounts {
        self.state().traffic
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.world.sim_time().as_micros()).unwrap_or(u64::MAX)
    }

    fn update_state<T>(&self, change: impl FnOnce(&mut QueueState, u64) -> T) -> T {
        let now_us = self.now_us();
        let result = change(&mut self.state(), now_us);
        self.changed.notify_waiters();
        result
    }
}

impl QueueState {
    /// Adds the messages of a frame to the trace of node `on`.
    fn trace(&self, on: NodeId, kind: &'static str, way: Direction, class: Class, body: &Bytes) {
        let Some(machine) = self.traced.get((on.0 as usize).wrapping_sub(1)) else { return };
        let sent_us = self.sent_us.get(&(way, xxh3_64(body))).unwrap_or(&0);
        let (NodeId(from), NodeId(to)) = way;
        for text in describe_frame(class, body) {
            machine.trace_text(kind, || format!("by=n{from} to=n{to} sent_us={sent_us} | {text}"));
        }
    }

    /// Closes the connection (link epoch) of each node pair that is now disconnected, and opens a connection for each
    /// pair that can now connect.
    fn update_connections(&mut self, now_us: u64) {
        let wanted = self.nodes.iter().flat_map(|(node, (_, peers))| {
            let running = peers.iter().filter(|peer| self.nodes.contains_key(peer));
            running.map(|peer| link_key(*node, *peer))
        });
        let is_open =
            |(a, b): &Direction| !(self.cuts.contains(&(*a, *b)) && self.cuts.contains(&(*b, *a)));
        let wanted: BTreeSet<Direction> = wanted.filter(|it| it.0 != it.1 && is_open(it)).collect();
        let pairs: BTreeSet<Direction> =
            self.pairs.keys().copied().chain(wanted.iter().copied()).collect();
        for way in pairs {
            let (epoch, noticed_us) = self.pairs.get(&way).copied().unwrap_or_default();
            let due_us = noticed_us
                .max(now_us + self.rng.between(DETECTION_DELAY_US.0, self.longest_notice_us));
            let next = match (epoch, wanted.contains(&way)) {
                (Some(epoch), false) => {
                    self.notify_both(way, due_us, |peer| LinkEvent::Down { peer, epoch });
                    None
                }
                (None, true) => {
                    self.epochs += 1;
                    let epoch = LinkEpoch(self.epochs);
                    self.notify_both(way, due_us, |peer| LinkEvent::Up { peer, epoch });
                    Some(epoch)
                }
                (Some(_), true) | (None, false) => continue,
            };
            self.pairs.insert(way, (next, due_us));
        }
    }

    /// Schedules `event` at time `due_us` for both nodes of a link, skipping a node that is not running.
    fn notify_both(&mut self, (a, b): Direction, due_us: u64, event: impl Fn(NodeId) -> LinkEvent) {
        for (node, peer) in [(a, b), (b, a)] {
            if self.nodes.contains_key(&node) {
                self.enqueue(node, due_us, event(peer));
            }
        }
    }

    fn enqueue(&mut self, to: NodeId, due_us: u64, event: LinkEvent) {
        self.events += 1;
        self.inboxes.entry(to).or_default().insert((due_us, self.events), event);
    }

    fn send(
        &mut self,
        way: Direction,
        class: Class,
        body: Bytes,
        now_us: u64,
    ) -> Result<(), SendError> {
        let epoch = *self.known.get(&way).ok_or(SendError::Down)?;
        if body.len() > FRAME_BYTES {
            return Err(SendError::TooLarge);
        }
        if !self.has_room(way, class) {
            return Err(SendError::Full);
        }
        self.traffic.sent += 1;
        if !self.traced.is_empty() {
            self.sent_us.insert((way, xxh3_64(&body)), now_us);
            self.trace(way.0, "net.send", way, class, &body);
        }
        let rng = &mut self.rng;
        let mut waits = |held: HoldFilter| match held {
            HoldFilter::All => true,
            HoldFilter::Requests => class == Class::Rpc,
            HoldFilter::SomeRequests => class == Class::Rpc && rng.chance(1, 3),
            HoldFilter::Entries => class == Class::Raft && body.len() > ENTRIES_BYTES,
        };
        match self.held.get_mut(&way) {
            Some((held, frames)) if waits(*held) => frames.push((class, epoch, body)),
            _ => self.transmit(way, class, (epoch, body), now_us),
        }
        Ok(())
    }

    fn has_room(&self, (from, to): Direction, class: Class) -> bool {
        let held = self.held.get(&(from, to)).map_or(0, |(_, frames)| frames.len());
        self.queues.get(&(from, to, class)).map_or(0, |queue| queue.0) + held < QUEUE_FRAMES
    }

    fn transmit(
        &mut self,
        (from, to): Direction,
        class: Class,
        frame: (LinkEpoch, Bytes),
        now_us: u64,
    ) {
        let weather = self.conditions;
        let is_lost = self.rng.chance(weather.lost_permille.into(), 1_000);
        if is_lost || self.cuts.contains(&(from, to)) || !self.nodes.contains_key(&to) {
            self.trace(from, "net.lost", (from, to), class, &frame.1);
            self.traffic.lost += 1;
            return;
        }
        let is_repeated = self.rng.chance(weather.repeated_permille.into(), 1_000);
        self.traffic.repeated += u64::from(is_repeated);
        let (epoch, body) = frame;
        for _ in 0..=u32::from(is_repeated) {
            let due_us = now_us + self.rng.between(weather.delay_us.0, weather.delay_us.1);
            let (count, last_us) = self.queues.entry((from, to, class)).or_default();
            let due_us = if weather.overtakes { due_us } else { due_us.max(*last_us) };
            (*count, *last_us) = (*count + 1, due_us.max(*last_us));
            let event = LinkEvent::Frame { peer: from, epoch, class, body: body.clone() };
            self.enqueue(to, due_us, event);
        }
    }

    fn drop_events(&mut self, node: NodeId, is_lost: impl Fn(&LinkEvent) -> bool) {
        let Some(inbox) = self.inboxes.get_mut(&node) else { return };
        let lost: Vec<LinkEvent> = inbox.values().filter(|it| is_lost(it)).cloned().collect();
        inbox.retain(|_, event| !is_lost(event));
        for event in lost {
            let LinkEvent::Frame { peer, class, body, .. } = event else { continue };
            if let Some(queue) = self.queues.get_mut(&(peer, node, class)) {
                queue.0 = queue.0.saturating_sub(1);
            }
            self.trace(node, "net.lost", (peer, node), class, &body);
            self.traffic.lost += 1;
        }
    }

    fn poll_inbox(&mut self, node: NodeId, now_us: u64) -> InboxPoll {
        loop {
            let Some(inbox) = self.inboxes.get_mut(&node) else { return InboxPoll::Nothing };
            let Some(first) = inbox.first_entry() else { return InboxPoll::Nothing };
            let due_us = first.key().0;
            if due_us > now_us {
                return InboxPoll::In(due_us - now_us);
            }
            let event = first.remove();
            match &event {
                LinkEvent::Up { peer, epoch } => {
                    self.known.insert((node, *peer), *epoch);
                }
                LinkEvent::Down { peer, epoch } => {
                    if self.known.get(&(node, *peer)) != Some(epoch) {
                        continue; // the node never saw this epoch start
                    }
                    self.known.remove(&(node, *peer));
                    let ended = *epoch;
                    self.drop_events(
                        node,
                        |it| matches!(it, LinkEvent::Frame { epoch, .. } if *epoch == ended),
                    );
                }
                LinkEvent::Frame { peer, epoch, class, body } => {
                    if let Some(queue) = self.queues.get_mut(&(*peer, node, *class)) {
                        queue.0 = queue.0.saturating_sub(1);
                    }
                    if self.known.get(&(node, *peer)) != Some(epoch) {
                        self.trace(node, "net.lost", (*peer, node), *class, body);
                        self.traffic.lost += 1;
                        continue;
                    }
                    self.trace(node, "net.message", (*peer, node), *class, body);
                    self.traffic.received += 1;
                }
            }
            return InboxPoll::Event(event);
        }
    }
}

/// A node's handle to the simulated network. It is valid until the node stops or crashes.
struct QueueLink {
    network: Arc<QueueNetwork>,
    node: NodeId,
    life: u64,
}

impl QueueLink {
    fn is_current(&self, state: &QueueState) -> bool {
        state.nodes.get(&self.node).is_some_and(|(life, _)| *life == self.life)
    }
}

impl ClusterLink for QueueLink {
    fn local(&self) -> NodeId {
        self.node
    }

    fn set_peers(&self, peers: &[(NodeId, String)]) {
        self.network.update_state(|state, now_us| {
            if self.is_current(state) {
                let peers = peers.iter().map(|(peer, _)| *peer).collect();
                state.nodes.insert(self.node, (self.life, peers));
                state.update_connections(now_us);
            }
        });
    }

    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError> {
        self.network.update_state(|state, now_us| match self.is_current(state) {
            true => state.send((self.node, peer), class, body, now_us),
            false => Err(SendError::Down),
        })
    }

    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()> {
        Box::pin(async move {
            loop {
                let changed = self.network.changed.notified();
                if self.network.state().has_room((self.node, peer), class) {
                    return;
                }
                changed.await;
            }
        })
    }

    fn recv(&self) -> Fut<'_, LinkEvent> {
        Box::pin(async move {
            loop {
                let changed = self.network.changed.notified();
                let now_us = self.network.now_us();
                let next = {
                    let mut state = self.network.state();
                    if self.is_current(&state) {
                        state.poll_inbox(self.node, now_us)
                    } else {
                        InboxPoll::Nothing
                    }
                };
                match next {
                    InboxPoll::Event(event) => {
                        self.network.changed.notify_waiters(); // wake senders waiting for space
                        return event;
                    }
                    InboxPoll::In(wait_us) => tokio::select! {
                        biased;
                        () = changed => {}
                        () = global_sleep(Duration::from_micros(wait_us)) => {}
                    },
                    InboxPoll::Nothing => changed.await,
                }
            }
        })
    }
}
