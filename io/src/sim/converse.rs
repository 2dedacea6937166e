//! A conformance test that every implementation of [`ClusterLink`] must pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{Class, ClusterLink, Fut, Io, LinkEpoch, LinkEvent, NodeId, SendError};

const CLASSES: [Class; 3] = [Class::Raft, Class::Rpc, Class::Bulk];
/// The number of frames sent to each peer per traffic class in one test round. It is large enough to fill the send
/// queues.
const FRAMES: u64 = 3_000;
/// The length of the idle phase, which exceeds the dead-link timeout.
const QUIET: Duration = Duration::from_secs(4);
/// The interval between the frames of the two nodes that keep sending during the idle phase.
const CHAT_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for any expected event.
const PATIENCE: Duration = Duration::from_secs(20);
/// The test ends after this long without link events. That leaves time for a duplicate connection to replace the
/// original connection.
const FAREWELL: Duration = Duration::from_secs(2);

/// Runs one node's part of the conformance test for `nodes` nodes, numbered from 1. All nodes exchange frames in two
/// rounds, between which the last node drops its link and creates a new one. `begin(1)` creates the first link, and
/// `begin(2)` its replacement.
///
/// # Errors
/// Fails with a description of the contract violation.
pub async fn converse(
    io: &Io,
    nodes: u32,
    mut begin: impl FnMut(u32) -> Fut<'static, Arc<dyn ClusterLink>>,
) -> Result<(), String> {
    let mut talk = Talk::new(io, begin(1).await, nodes);
    let own = talk.link.local();
    talk.exchange().await?;
    talk.keep_quiet().await?;
    let last = NodeId(nodes);
    if own == last {
        io.sleep(FAREWELL).await; // let the other nodes finish their idle phase
        drop(talk);
        talk = Talk::new(io, begin(2).await, nodes);
    } else {
        talk.lose(last).await?;
    }
    talk.round = 2;
    talk.exchange().await?;
    loop {
        let full = talk.send_all();
        if !talk.hear_next(full, FAREWELL).await? {
            return Ok(());
        }
    }
}

/// The contents of a test frame. The sender numbers the frames of each traffic class, starting from 0 on each new
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Word {
    epoch: u64,
    number: u64,
    /// The latest test round for which the sender has sent all frames of this traffic class, including this frame.
    told: u64,
    /// The sender's acknowledgement: the latest test round for which it has received all of the recipient's frames.
    heard: u64,
}

impl Word {
    /// Encodes the frame with padding of varying length, so that frames differ in size.
    fn encode(self) -> Bytes {
        let tail = usize::try_from(self.number * 37 % 1_500).unwrap_or(0);
        let mut out = BytesMut::with_capacity(32 + tail);
        for part in [self.epoch, self.number, self.told, self.heard] {
            out.put_u64_le(part);
        }
        out.put_bytes(0x5a, tail);
        out.freeze()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (parts, _) = bytes.as_chunks::<8>();
        let [epoch, number, told, heard] = *parts.first_chunk::<4>()?;
        let [epoch, number, told, heard] = [epoch, number, told, heard].map(u64::from_le_bytes);
        let word = Self { epoch, number, told, heard };
        (word.encode() == bytes).then_some(word)
    }
}

/// The send and receive state for one peer and traffic class.
#[derive(Debug, Clone, Copy, Default)]
struct Lane {
    /// The sequence number of the next frame to send.
    next: u64,
    /// The number of frames still to be sent in the current test round.
    left: u64,
    /// The last frame received on the current connection.
    last: Option<Word>,
    told: u64,
}

/// The progress of the exchange with one other node.
#[derive(Default)]
struct Peer {
    epoch: Option<LinkEpoch>,
    lanes: BTreeMap<Class, Lane>,
    /// The latest test round for which the peer has acknowledged all of this node's frames.
    heard: u64,
    /// The latest test round whose frames this node has acknowledged to the peer on the current connection.
    confirmed: u64,
}

impl Peer {
    /// Returns the latest test round for which all of the peer's frames, in every traffic class, have arrived.
    fn all_told(&self) -> u64 {
        self.lanes.values().map(|lane| lane.told).min().unwrap_or(0)
    }

    /// Resets the send counters, so that all frames of the current test round are sent to this peer from the start.
    fn begin(&mut self) {
        for lane in self.lanes.values_mut() {
            lane.left = FRAMES;
        }
        self.confirmed = 0;
    }
}

struct Talk<'a> {
    io: &'a Io,
    link: Arc<dyn ClusterLink>,
    peers: BTreeMap<NodeId, Peer>,
    round: u64,
}

impl<'a> Talk<'a> {
    fn new(io: &'a Io, link: Arc<dyn ClusterLink>, nodes: u32) -> Self {
        let others = (1..=nodes).map(NodeId).filter(|node| *node != link.local());
        let lanes: BTreeMap<Class, Lane> = CLASSES.map(|class| (class, Lane::default())).into();
        let peer = |node| (node, Peer { lanes: lanes.clone(), ..Peer::default() });
        Self { io, peers: others.map(peer).collect(), link, round: 1 }
    }

    /// Exchanges one full set of test frames with every peer, until both sides have acknowledged them.
    async fn exchange(&mut self) -> Result<(), String> {
        let round = self.round;
        self.peers.values_mut().for_each(Peer::begin);
        let is_done = |peer: &Peer| peer.heard >= round && peer.confirmed >= round;
        loop {
            let full = self.send_all();
            if self.peers.values().all(is_done) {
                return Ok(());
            }
            if !self.hear_next(full, PATIENCE).await? {
                return Err(format!("round {round}: no further event arrived"));
            }
        }
    }

    /// Handles the next link event, or waits for room in the queue `full`. Returns false if neither happens within
    /// `patience`.
    async fn hear_next(
        &mut self,
        full: Option<(NodeId, Class)>,
        patience: Duration,
    ) -> Result<bool, String> {
        let room = async {
            match full {
                Some((peer, class)) => self.link.ready(peer, class).await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            biased; // handle incoming events first
            event = self.io.timeout(patience, self.link.recv()) => event,
            () = room => return Ok(true),
        };
        let is_heard = event.is_some();
        event.map_or(Ok(()), |event| self.hear(event))?;
        Ok(is_heard)
    }

    /// Sends as many pending frames as the queues accept. Returns one of the full queues, if any.
    fn send_all(&mut self) -> Option<(NodeId, Class)> {
        let mut full = None;
        for (node, peer) in &mut self.peers {
            for class in CLASSES {
                let is_due = |peer: &Peer| {
                    let is_unconfirmed =
                        peer.all_told() >= self.round && peer.confirmed < self.round;
                    is_unconfirmed || peer.lanes.get(&class).is_some_and(|lane| lane.left > 0)
                };
                while is_due(peer) {
                    match say(&*self.link, *node, class, peer, self.round) {
                        Ok(()) => {}
                        Err(SendError::Full) => {
                            full = Some((*node, class));
                            break;
                        }
                        Err(_) => break, // not connected; the round is resent after `Up`
                    }
                }
            }
        }
        full
    }

    fn hear(&mut self, event: LinkEvent) -> Result<(), String> {
        let broken = |rule: &str| Err(format!("{rule}: {event:?}"));
        let (LinkEvent::Up { peer: node, epoch }
        | LinkEvent::Down { peer: node, epoch }
        | LinkEvent::Frame { peer: node, epoch, .. }) = event;
        let Some(peer) = self.peers.get_mut(&node) else { return broken("unknown node") };
        match &event {
            LinkEvent::Up { .. } => {
                if peer.epoch.is_some() {
                    return broken("a link begins before the last one has ended");
                }
                peer.epoch = Some(epoch);
                peer.lanes.values_mut().for_each(|lane| (lane.next, lane.last) = (0, None));
                peer.begin();
            }
            _ if peer.epoch != Some(epoch) => return broken("event on a link that is not up"),
            LinkEvent::Down { .. } => peer.epoch = None,
            LinkEvent::Frame { class, body, .. } => {
                let Some(word) = Word::decode(body) else { return broken("bytes were changed") };
                let Some(lane) = peer.lanes.get_mut(class) else {
                    return broken("bad class");
                };
                let follows = |last: Word| {
                    (word.epoch, word.number) == (last.epoch, last.number + 1)
                        || (word.epoch > last.epoch && word.number == 0)
                };
                if !lane.last.is_none_or(follows) {
                    return Err(format!("{class:?} of {node:?}: {word:?} follows {:?}", lane.last));
                }
                lane.last = Some(word);
                lane.told = lane.told.max(word.told);
                peer.heard = peer.heard.max(word.heard);
            }
        }
        Ok(())
    }

    /// Checks that all links stay up while only nodes 1 and 2 exchange frames.
    async fn keep_quiet(&mut self) -> Result<(), String> {
        let clock = self.io.clock();
        let end = clock.now() + QUIET;
        let partner = [2, 1].map(NodeId).into_iter().find(|node| *node != self.link.local());
        let talks = self.link.local() <= NodeId(2);
        while clock.now() < end {
            if let Some(node) = partner.filter(|_| talks)
                && let Some(peer) = self.peers.get_mut(&node)
            {
                let said = say(&*self.link, node, Class::Rpc, peer, self.round);
                said.map_err(|error| format!("send on an idle link failed: {error}"))?;
            }
            let next = clock.now() + CHAT_INTERVAL;
            while let Some(event) = self.io.timeout(next.since(clock.now()), self.link.recv()).await
            {
                if !matches!(event, LinkEvent::Frame { .. }) {
                    return Err(format!("an idle link was closed: {event:?}"));
                }
                self.hear(event)?;
            }
        }
        Ok(())
    }

    /// Waits until the link to `node` is down.
    async fn lose(&mut self, node: NodeId) -> Result<(), String> {
        while self.peers.get(&node).is_some_and(|peer| peer.epoch.is_some()) {
            let event = self.io.timeout(PATIENCE, self.link.recv()).await;
            self.hear(event.ok_or_else(|| format!("the loss of {node:?} was not detected"))?)?;
        }
        Ok(())
    }
}

/// Sends the next numbered test frame of the traffic class `class` to `node`.
fn say(
    link: &dyn ClusterLink,
    node: NodeId,
    class: Class,
    peer: &mut Peer,
    round: u64,
) -> Result<(), SendError> {
    let heard = peer.all_told();
    let Some(lane) = peer.lanes.get_mut(&class) else { return Err(SendError::Down) };
    let epoch = peer.epoch.map_or(0, |epoch| epoch.0);
    let told = if lane.left <= 1 { round } else { round - 1 };
    link.try_send(node, class, Word { epoch, number: lane.next, told, heard }.encode())?;
    lane.next += 1;
    lane.left = lane.left.saturating_sub(1);
    peer.confirmed = heard;
    Ok(())
}
