//! A conformance test that every implementation of [`ClusterLink`] must pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{Class, ClusterLink, Fut, Io, LinkEpoch, LinkEvent, NodeId, SendError};

const CLASSES: [Class; 3] = [Class::Raft, Class::Rpc, Class::Bulk];
/// Told to each peer in each class and round: more than queues hold.
const FRAMES: u64 = 3_000;
/// Longer than links live on which nothing is heard.
const QUIET: Duration = Duration::from_secs(4);
/// Between the words of those who go on talking meanwhile.
const CHAT_INTERVAL: Duration = Duration::from_millis(50);
/// Nothing takes so long.
const PATIENCE: Duration = Duration::from_secs(20);
/// With nothing heard for so long, all has been said: a second connection, which takes the place of the first, comes sooner.
const FAREWELL: Duration = Duration::from_secs(2);

/// One node's part in a conversation of `nodes` nodes, numbered from 1. All talk to all, twice; in between the last node
/// ends its links and begins new ones. `begin` makes links of one life, the first or the second.
///
/// # Errors
/// What broke the contract.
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
        io.sleep(FAREWELL).await; // the others are quiet yet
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

/// What a frame says. All of one link and class are numbered, from its beginning as its sender saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Word {
    epoch: u64,
    number: u64,
    /// All frames of this round were sent before.
    told: u64,
    /// The sender has heard all that is told in this round.
    heard: u64,
}

impl Word {
    /// With a tail of some length, so that frames differ in size.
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

/// What travels to and from a peer in one class.
#[derive(Debug, Clone, Copy, Default)]
struct Lane {
    /// Number of the next frame.
    next: u64,
    /// Frames that are still to be sent in this round.
    left: u64,
    /// The last frame that came on this link.
    last: Option<Word>,
    told: u64,
}

/// Another node.
#[derive(Default)]
struct Peer {
    epoch: Option<LinkEpoch>,
    lanes: BTreeMap<Class, Lane>,
    /// The last round of which it has heard everything.
    heard: u64,
    /// The last round of which it was told, on this link, that everything was heard here.
    confirmed: u64,
}

impl Peer {
    /// The last round of which everything has come.
    fn all_told(&self) -> u64 {
        self.lanes.values().map(|lane| lane.told).min().unwrap_or(0)
    }

    /// Everything is to be sent, from the first frame on.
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

    /// Tells everybody everything, until all have heard all.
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

    /// Hears what comes next, or waits for room in the queue that is `full`; `false` if that takes longer than `patience`.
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
            biased; // what came counts first
            event = self.io.timeout(patience, self.link.recv()) => event,
            () = room => return Ok(true),
        };
        let is_heard = event.is_some();
        event.map_or(Ok(()), |event| self.hear(event))?;
        Ok(is_heard)
    }

    /// Sends what there is room for; returns a queue that is full.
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
                    match say(&*self.link, (*node, class), peer, self.round) {
                        Ok(()) => {}
                        Err(SendError::Full) => {
                            full = Some((*node, class));
                            break;
                        }
                        Err(_) => break, // not connected: once it is, everything is sent anew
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

    /// While the first two nodes go on talking, the others are silent: all links stay up.
    async fn keep_quiet(&mut self) -> Result<(), String> {
        let clock = self.io.clock();
        let end = clock.now() + QUIET;
        let partner = [2, 1].map(NodeId).into_iter().find(|node| *node != self.link.local());
        let talks = self.link.local() <= NodeId(2);
        while clock.now() < end {
            if let Some(node) = partner.filter(|_| talks)
                && let Some(peer) = self.peers.get_mut(&node)
            {
                let said = say(&*self.link, (node, Class::Rpc), peer, self.round);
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

    /// Waits until `node` is gone.
    async fn lose(&mut self, node: NodeId) -> Result<(), String> {
        while self.peers.get(&node).is_some_and(|peer| peer.epoch.is_some()) {
            let event = self.io.timeout(PATIENCE, self.link.recv()).await;
            self.hear(event.ok_or_else(|| format!("the loss of {node:?} was not detected"))?)?;
        }
        Ok(())
    }
}

/// Sends the next frame of a class.
fn say(
    link: &dyn ClusterLink,
    (node, class): (NodeId, Class),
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
