//! Collects the messages of one driver iteration, so that those for the same node share a frame.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{Class, ClusterLink};

use crate::base::knobs::MAX_FRAME_BYTES;
use crate::base::node_of;
use crate::message::raft::encode_message;
use crate::replica::Message;

/// Buffers the outgoing Raft messages of one replica.
pub(crate) struct Outbox {
    link: Arc<dyn ClusterLink>,
    group: u16,
    frames: BTreeMap<u64, BytesMut>,
    /// Peers that could not be reached.
    lost: Vec<u64>,
}

impl Outbox {
    pub(crate) fn new(link: Arc<dyn ClusterLink>, group: u16) -> Self {
        Self { link, group, frames: BTreeMap::new(), lost: Vec::new() }
    }

    pub(crate) fn add(&mut self, message: &Message) {
        let frame = self.frames.entry(message.to).or_default();
        encode_message(self.group, message, frame);
        if frame.len() >= MAX_FRAME_BYTES.get() {
            let frame = std::mem::take(frame);
            self.send(message.to, frame);
        }
    }

    /// Sends all buffered messages, and returns the replicas that were unreachable.
    pub(crate) fn send_all(&mut self) -> Vec<u64> {
        for (peer, frame) in std::mem::take(&mut self.frames) {
            if !frame.is_empty() {
                self.send(peer, frame);
            }
        }
        std::mem::take(&mut self.lost)
    }

    fn send(&mut self, peer: u64, frame: BytesMut) {
        let node = node_of(peer);
        if self.link.try_send(node, Class::Raft, frame.freeze()).is_err() {
            self.lost.push(peer);
        }
    }
}
