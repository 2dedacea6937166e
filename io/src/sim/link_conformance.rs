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
const IDLE_TIME: Duration = Duration::from_secs(4);
/// The interval between the frames of the two nodes that keep sending during the idle phase.
const IDLE_SEND_INTERVAL: Duration = Duration::from_millis(50);
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);
/// The test ends after this long without link events. That leaves time for a duplicate connection to replace the
/// original connection.
const FINAL_QUIET_TIME: Duration = Duration::from_secs(2);

/// Runs one node's part of the conformance test for `nodes` nodes, numbered from 1. All nodes exchange frames in two
/// rounds, between which the last node drops its link and creates a new one. `begin(1)` creates the first link, and
/// `begin(2)` its replacement.
///
/// # Errors
/// Fails with a description of the contract violation.
pub async fn check_link_conformance(
    io: &Io,
    nodes: u32,
    mut begin: impl FnMut(u32) -> Fut<'static, Arc<dyn ClusterLink>>,
) -> Result<(), String> {
    let mut talk = LinkTest::new(io, begin(1).await, nodes);
    let own = talk.link.local();
    talk.exchange().await?;
    talk.check_idle_links().await?;
    let last = NodeId(nodes);
    if own == last {
        io.sleep(FINAL_QUIET_TIME).await; // let the other nodes finish their idle phase
        drop(talk);
        talk = LinkTest::new(io, begin(2).await, nodes);
    } else {
        talk.wait_link_down(last).await?;
    }
    talk.round = 2;
    talk.exchange().await?;
    loop {
        let full = talk.send_all();
        if !talk.handle_next_event(full, FINAL_QUIET_TIME).await? {
            return Ok(());
        }
    }
}

/// The contents of a test frame. The sender numbers the frames of each traffic class, starting from 0 on each new
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TestFrame {
    epoch: u64,
    number: u64,
    /// The latest test round for which the sender has sent all frames of this traffic class, including this frame.
    sent_round: u64,
    /// The sender's acknowledgement: the latest test round for which it has received all of the recipient's frames.
    acked_round: u64,
}

impl TestFrame {
    /// Encodes the frame with padding of varying length, so that frames differ in size.
    fn encode(self) -> Bytes {
        let tail = usize::try_from(self.number * 37 % 1_500).unwrap_or(0);
        let mut out = BytesMut::with_capacity(32 + tail);
        for part in [self.epoch, self.number, self.sent_round, self.acked_round] {
            out.put_u64_le(part);
        }
        out.put_bytes(0x5a, tail);
        out.freeze()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (parts, _) = bytes.as_chunks::<8>();
        let [epoch, number, sent_round, acked_round] = *parts.first_chunk::<4>()?;
        let [epoch, number, sent_round, acked_round] =
            [epoch, number, sent_round, acked_round].map(u64::from_le_bytes);
        let word = Self { epoch, number, sent_round, acked_round };
        (word.encode() == bytes).then_some(word)
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct ClassState {
    next: u64,
    /// The number of frames still to be sent in the current test round.
    left: u64,
    /// The last frame received on the current connection.
    last: Option<TestFrame>,
    received_round: u64,
}

/// The progress of the exchange with one other node.
#[derive(Default)]
struct Peer {
    epoch: Option<LinkEpoch>,
    classes: BTreeMap<Class, ClassState>,
    /// The latest test round for which the peer has acknowledged all of this node's frames.
    acked_round: u64,
    /// The latest test round whose frames this node has acknowledged to the peer on the current connection.
    confirmed: u64,
}

impl Peer {
    /// Returns the latest test round for which all of the peer's frames, in every traffic class, have arrived.
    fn received_round(&self) -> u64 {
        self.classes.values().map(|lane| lane.received_round).min().unwrap_or(0)
    }

    /// Resets the send counters, so that all frames of the current test round are sent to this peer from the start.
    fn restart_round(&mut self) {
        for lane in self.classes.values_mut() {
            lane.left = FRAMES;
        }
        self.confirmed = 0;
    }
}

struct LinkTest<'a> {
    io: &'a Io,
    link: Arc<dyn ClusterLink>,
    peers: BTreeMap<NodeId, Peer>,
    round: u64,
}

impl<'a> LinkTest<'a> {
    fn new(io: &'a Io, link: Arc<dyn ClusterLink>, nodes: u32) -> Self {
        let others = (1..=nodes).map(NodeId).filter(|node| *node != link.local());
        let lanes: BTreeMap<Class, ClassState> =
            CLASSES.map(|class| (class, ClassState::default())).into();
        let peer = |node| (node, Peer { classes: lanes.clone(), ..Peer::default() });
        Self { io, peers: others.map(peer).collect(), link, round: 1 }
    }

    /// Exchanges one full set of test frames with every peer, until both sides have acknowledged them.
    async fn exchange(&mut self) -> Result<(), String> {
        let round = self.round;
        self.peers.values_mut().for_each(Peer::restart_round);
        let is_done = |peer: &Peer| peer.acked_round >= round && peer.confirmed >= round;
        loop {
            let full = self.send_all();
            if self.peers.values().all(is_done) {
                return Ok(());
            }
            if !self.handle_next_event(full, EVENT_TIMEOUT).await? {
                return Err(format!("round {round}: no further event arrived"));
            }
        }
    }

    /// Handles the next link event, or waits for room in the queue `full`. Returns false if neither happens within
    /// `timeout`.
    async fn handle_next_event(
        &mut self,
        full: Option<(NodeId, Class)>,
        timeout: Duration,
    ) -> Result<bool, String> {
        let room = async {
            match full {
                Some((peer, class)) => self.link.ready(peer, class).await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            biased; // handle incoming events first
            event = self.io.timeout(timeout, self.link.recv()) => event,
            () = room => return Ok(true),
        };
        let is_heard = event.is_some();
        event.map_or(Ok(()), |event| self.handle_event(event))?;
        Ok(is_heard)
    }

    /// Sends as many pending frames as the queues accept. Returns one of the full queues, if any.
    fn send_all(&mut self) -> Option<(NodeId, Class)> {
        let mut full = None;
        for (node, peer) in &mut self.peers {
            for class in CLASSES {
                let is_due = |peer: &Peer| {
                    let is_unconfirmed =
                        peer.received_round() >= self.round && peer.confirmed < self.round;
                    is_unconfirmed || peer.classes.get(&class).is_some_and(|lane| lane.left > 0)
                };
                while is_due(peer) {
                    match send_frame(&*self.link, *node, class, peer, self.round) {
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

    fn handle_event(&mut self, event: LinkEvent) -> Result<(), String> {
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
                peer.classes.values_mut().for_each(|lane| (lane.next, lane.last) = (0, None));
                peer.restart_round();
            }
            _ if peer.epoch != Some(epoch) => return broken("event on a link that is not up"),
            LinkEvent::Down { .. } => peer.epoch = None,
            LinkEvent::Frame { class, body, .. } => {
                let Some(word) = TestFrame::decode(body) else {
                    return broken("bytes were changed");
                };
                let Some(lane) = peer.classes.get_mut(class) else {
                    return broken("bad class");
                };
                let follows = |last: TestFrame| {
                    (word.epoch, word.number) == (last.epoch, last.number + 1)
                        || (word.epoch > last.epoch && word.number == 0)
                };
                if !lane.last.is_none_or(follows) {
                    return Err(format!("{class:?} of {node:?}: {word:?} follows {:?}", lane.last));
                }
                lane.last = Some(word);
                lane.received_round = lane.received_round.max(word.sent_round);
                peer.acked_round = peer.acked_round.max(word.acked_round);
            }
        }
        Ok(())
    }

    /// Checks that all links stay up while only nodes 1 and 2 exchange frames.
    async fn check_idle_links(&mut self) -> Result<(), String> {
        let clock = self.io.clock();
        let end = clock.now() + IDLE_TIME;
        let partner = [2, 1].map(NodeId).into_iter().find(|node| *node != self.link.local());
        let talks = self.link.local() <= NodeId(2);
        while clock.now() < end {
            if let Some(node) = partner.filter(|_| talks)
                && let Some(peer) = self.peers.get_mut(&node)
            {
                let said = send_frame(&*self.link, node, Class::Rpc, peer, self.round);
                said.map_err(|error| format!("send on an idle link failed: {error}"))?;
            }
            let next = clock.now() + IDLE_SEND_INTERVAL;
            while let Some(event) = self.io.timeout(next.since(clock.now()), self.link.recv()).await
            {
                if !matches!(event, LinkEvent::Frame { .. }) {
                    return Err(format!("an idle link was closed: {event:?}"));
                }
                self.handle_event(event)?;
            }
        }
        Ok(())
    }

    async fn wait_link_down(&mut self, node: NodeId) -> Result<(), String> {
        while self.peers.get(&node).is_some_and(|peer| peer.epoch.is_some()) {
            let event = self.io.timeout(EVENT_TIMEOUT, self.link.recv()).await;
            self.handle_event(
                event.ok_or_else(|| format!("the loss of {node:?} was not detected"))?,
            )?;
        }
        Ok(())
    }
}

fn send_frame(
    link: &dyn ClusterLink,
    node: NodeId,
    class: Class,
    peer: &mut Peer,
    round: u64,
) -> Result<(), SendError> {
    let acked_round = peer.received_round();
    let Some(lane) = peer.classes.get_mut(&class) else { return Err(SendError::Down) };
    let epoch = peer.epoch.map_or(0, |epoch| epoch.0);
    let sent_round = if lane.left <= 1 { round } else { round - 1 };
    let frame = TestFrame { epoch, number: lane.next, sent_round, acked_round };
    link.try_send(node, class, frame.encode())?;
    lane.next += 1;
    lane.left = lane.left.saturating_sub(1);
    peer.confirmed = acked_round;
    Ok(())
}
