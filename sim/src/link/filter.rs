//! Drops or rewrites single messages between nodes, while their link stays up.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, Bytes};
use sierradb_io::{Class, ClusterLink, Fut, LinkEpoch, LinkEvent, NodeId, Proof, SendError};

use crate::workload::context::{now_ms, sleep_ms};

/// The longest time that a node may wait for a reply. This is twice the timeout of a request.
const MAX_WAIT_MS: u64 = 4_000;

/// A wait is measured in steps of this length, so that a pause or a stall of any length counts as one step.
const WAIT_STEP_MS: u64 = 250;

/// A link whose outgoing frames pass through a function.
pub struct FilteredLink<F> {
    /// The link that carries the frames.
    pub link: Arc<dyn ClusterLink>,
    /// Returns the body to send, or `None` to lose the frame.
    pub filter: F,
    /// Whether to check that every request has a timeout.
    pub has_watchdog: bool,
}

impl<F: Fn(NodeId, Class, Bytes) -> Option<Bytes> + Send + Sync> ClusterLink for FilteredLink<F> {
    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError> {
        (self.filter)(peer, class, body)
            .map_or(Ok(()), |body| self.link.try_send(peer, class, body))
    }

    fn watchdog(&self) -> Option<Fut<'static, Infallible>> {
        if !self.has_watchdog {
            return None;
        }
        Some(Box::pin(async {
            let mut waited_ms = 0;
            loop {
                assert!(waited_ms < MAX_WAIT_MS, "a request to another node has no timeout");
                sleep_ms(WAIT_STEP_MS).await;
                waited_ms += WAIT_STEP_MS;
            }
        }))
    }

    fn local(&self) -> NodeId {
        self.link.local()
    }

    fn set_peers(&self, peers: &[(NodeId, String)]) {
        self.link.set_peers(peers);
    }

    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()> {
        self.link.ready(peer, class)
    }

    fn recv(&self) -> Fut<'_, LinkEvent> {
        self.link.recv()
    }

    fn listens(&self) -> Option<SocketAddr> {
        self.link.listens()
    }

    fn address_of(&self, peer: NodeId) -> Option<String> {
        self.link.address_of(peer)
    }

    fn proof_of(&self, peer: NodeId, epoch: LinkEpoch) -> Proof {
        self.link.proof_of(peer, epoch)
    }

    fn foreign_members(&self) -> Vec<String> {
        self.link.foreign_members()
    }

    fn foreign_seed(&self) -> Option<String> {
        self.link.foreign_seed()
    }

    fn set_waiting(&self, is_waiting: bool) {
        self.link.set_waiting(is_waiting);
    }

    fn accept_peer(&self, peer: NodeId, epoch: LinkEpoch, for_rivals: Vec<Bytes>) {
        self.link.accept_peer(peer, epoch, for_rivals);
    }

    fn refuse_peer(&self, peer: NodeId, epoch: LinkEpoch) {
        self.link.refuse_peer(peer, epoch);
    }
}

/// The requests and replies that a machine is about to lose.
#[derive(Debug, Default)]
pub struct MessageDrops {
    /// One bit for each kind of message. The next message of that kind is lost, which clears the bit.
    pub kinds: AtomicU64,
    /// The time before which a loss does not clear its bit.
    pub until_ms: AtomicU64,
    last_lost: Mutex<Option<(NodeId, Bytes)>>,
}

impl MessageDrops {
    /// Returns the last lost message and its receiver, unless it has been taken.
    pub fn last_lost(&self) -> MutexGuard<'_, Option<(NodeId, Bytes)>> {
        self.last_lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether this frame is lost.
    pub fn should_drop(&self, peer: NodeId, class: Class, body: &Bytes) -> bool {
        let Some([kind, ..]) = rpc_content(class, body) else { return false };
        let bit = 1 << (kind % 64);
        let is_lost = self.kinds.load(Ordering::Relaxed) & bit != 0;
        if is_lost && now_ms() >= self.until_ms.load(Ordering::Relaxed) {
            self.kinds.fetch_and(!bit, Ordering::Relaxed);
        }
        if is_lost {
            *self.last_lost() = Some((peer, body.clone()));
        }
        is_lost
    }
}

/// Returns the encoded content of a request or reply, whose first byte is its kind. Returns `None` for Raft frames and
/// for messages without a request number, such as greetings. The format is that of `Envelope::encode` in `cluster`.
fn rpc_content(class: Class, body: &[u8]) -> Option<&[u8]> {
    let (before, lens) = body.split_last_chunk::<8>().filter(|_| class != Class::Raft)?;
    let len = usize::try_from(lens.as_slice().get_u32_le()).ok()?;
    let envelope = before.get(before.len().checked_sub(len)?..)?;
    let number_len = envelope.iter().position(|byte| *byte < 0x80)? + 1;
    envelope.get(number_len..).filter(|_| envelope.first() != Some(&0))
}
