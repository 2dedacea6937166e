//! A network in memory for several servers, which can record, drop and hold back the messages between them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sierradb_io::sim::MemNet;
use sierradb_io::{
    Class, ClusterLink, Fut, LinkEvent, Listener, Net, NetFut, NodeId, SendError, Shutdown, Stream,
};

// This id applies to a `SimCluster` in which every node has a replica.
const FOLLOWER: NodeId = NodeId(2);
/// The kind of message that reports the state of a node. It follows the number of the message, which is a varint.
const REPORT: u8 = 17;
/// The kind of message that answers a poll for new events.
const WATERMARKS: u8 = 11;

#[derive(Clone)]
pub(super) struct SharedNet {
    net: MemNet,
    /// Whether Raft messages to the follower are dropped.
    pub(super) is_cut: Arc<AtomicBool>,
    /// The node whose links have no room for replies, and the signal that ends that.
    full: Arc<Mutex<Option<(NodeId, Shutdown)>>>,
    sent: Arc<Mutex<Vec<u8>>>,
    pub(super) messages: Arc<AtomicUsize>,
    /// Whether the reports of the nodes are dropped.
    pub(super) drops_reports: Arc<AtomicBool>,
    /// The index of the node whose answers to polls for new events are dropped.
    pub(super) drops_watermarks_of: Arc<Mutex<Option<usize>>>,
}

impl SharedNet {
    pub(super) fn new(net: MemNet) -> Self {
        Self {
            net,
            is_cut: Arc::default(),
            full: Arc::default(),
            sent: Arc::default(),
            messages: Arc::default(),
            drops_reports: Arc::default(),
            drops_watermarks_of: Arc::default(),
        }
    }

    /// Leaves a node no room for requests and replies on its links until `meanwhile` has ended.
    pub(super) async fn fill_links(&self, index: usize, meanwhile: impl Future<Output = ()>) {
        let drained = Shutdown::new();
        *self.full.lock().unwrap() =
            Some((NodeId(u32::try_from(index).unwrap() + 1), drained.clone()));
        meanwhile.await;
        *self.full.lock().unwrap() = None;
        drained.cancel();
    }

    /// Returns how often `text` has occurred in the messages between the nodes.
    pub(super) fn times_sent(&self, text: &str) -> usize {
        self.sent.lock().unwrap().windows(text.len()).filter(|it| *it == text.as_bytes()).count()
    }
}

impl Net for SharedNet {
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        self.net.bind(addr)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        self.net.connect(host, port)
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        self.net.resolve(host, port)
    }

    fn wrap_link(&self, link: Arc<dyn ClusterLink>) -> Arc<dyn ClusterLink> {
        Arc::new(FilteredLink { link, net: self.clone() })
    }
}

struct FilteredLink {
    link: Arc<dyn ClusterLink>,
    net: SharedNet,
}

impl FilteredLink {
    fn full_until(&self, class: Class) -> Option<Shutdown> {
        let (node, drained) = self.net.full.lock().unwrap().clone()?;
        (node == self.local() && class == Class::Rpc).then_some(drained)
    }
}

impl ClusterLink for FilteredLink {
    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError> {
        if peer == FOLLOWER && class == Class::Raft && self.net.is_cut.load(Ordering::Relaxed) {
            return Ok(());
        }
        let index = usize::try_from(self.local().0 - 1).ok();
        let is_dropped = match body.iter().skip_while(|it| **it >= 0x80).nth(1) {
            Some(&REPORT) => self.net.drops_reports.load(Ordering::Relaxed),
            Some(&WATERMARKS) => *self.net.drops_watermarks_of.lock().unwrap() == index,
            _ => false,
        };
        if class == Class::Rpc && is_dropped {
            return Ok(());
        }
        if self.full_until(class).is_some() {
            return Err(SendError::Full);
        }
        self.net.sent.lock().unwrap().extend(&body);
        self.net.messages.fetch_add(1, Ordering::Relaxed);
        self.link.try_send(peer, class, body)
    }

    fn local(&self) -> NodeId {
        self.link.local()
    }

    fn set_peers(&self, peers: &[(NodeId, String)]) {
        self.link.set_peers(peers);
    }

    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()> {
        match self.full_until(class) {
            Some(drained) => Box::pin(async move { drained.cancelled().await }),
            None => self.link.ready(peer, class),
        }
    }

    fn recv(&self) -> Fut<'_, LinkEvent> {
        self.link.recv()
    }
}
