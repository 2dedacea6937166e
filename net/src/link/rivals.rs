//! Resolves conflicts between two processes that claim the same node id, for example after a data directory was copied.
//!
//! A live process keeps its existing link. The new process waits until that link has closed, which takes at most
//! [`LINK_SILENCE`] if the old process is dead. A new process at a different address also waits if the old process is
//! disconnected but still answers at its last known address.

use bytes::Buf;
use sierradb_io::{Class, Stream, site};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{Frames, Kind};
use super::handshake::Hello;
use super::links::Shared;
use super::session::Ended;
use super::state::{Entry, Holder, Ticket, Way};
use crate::limits::{LINK_PING_INTERVAL, LINK_READ_MIN_BYTES, LINK_SILENCE, LINK_WATCH_INTERVAL};

impl Shared {
    /// Registers a connection as the peer's link, waiting until no other process uses the peer's node id. Returns
    /// `None` for a duplicate connection.
    ///
    /// # Errors
    /// Fails if another process continues to use the node id.
    pub(super) async fn admit(
        &self,
        stream: &mut Box<dyn Stream>,
        peer: Hello,
        way: Way,
    ) -> Result<Option<Ticket>, Ended> {
        let taken = || format!("node {} is already running", peer.node.0.saturating_sub(1));
        let place = self.rivals.try_acquire();
        let is_at_home = place.is_ok() && self.is_other_process_at_home(&peer, &way).await;
        let (began, mut activity) = (self.io.clock().now(), None);
        loop {
            let entry = {
                let mut state = self.lock();
                let is_reserved = is_at_home && !state.is_connected(peer.node);
                (!is_reserved).then(|| state.enter(self.own.node, peer, way.clone()))
            };
            let waited = self.io.clock().now().since(began);
            match entry {
                Some(Entry::Entered(ticket)) => return Ok(Some(ticket)),
                Some(Entry::Duplicate) => return Ok(None),
                // Check whether the already connected process is still sending. After this wait, any data left by a
                // dead process would have been read, so new reads suggest that it is alive.
                Some(Entry::Held(holder)) if waited >= LINK_PING_INTERVAL => {
                    let (epoch, reads) = holder.activity;
                    if activity
                        .is_some_and(|before: (_, u64)| before.0 == epoch && before.1 < reads)
                    {
                        self.turn_away(stream, peer, &way, holder).await;
                        return Err(taken());
                    }
                    activity = Some(holder.activity);
                }
                Some(Entry::Held(_)) | None => {}
            }
            if place.is_err() || waited >= LINK_SILENCE {
                return Err(taken());
            }
            self.io.sleep(LINK_WATCH_INTERVAL).await;
        }
    }

    /// Returns whether a different process with the node id of `peer` still answers at that node's last known address.
    async fn is_other_process_at_home(&self, peer: &Hello, way: &Way) -> bool {
        let home = {
            let state = self.lock();
            state.other_home(peer, way).filter(|_| !state.is_connected(peer.node))
        };
        let Some(home) = home.filter(|_| !peer.is_waiting) else { return false };
        let Ok((other, _)) = self.look_at(&home).await else {
            // Remember that the old address did not answer, so that it is probed only once. A probe can take so long
            // that the peer replaces this connection in the meantime. If every replacement were delayed by another
            // probe, no connection would ever become the link.
            self.lock().home_is_vacant(peer);
            return false;
        };
        let is_same_node = (other.cluster, other.node) == (peer.cluster, peer.node);
        is_same_node
            && other.life != peer.life
            && !other.is_waiting
            && !self.lock().was_refused(&other)
    }

    /// Notifies the process `peer` that another process is using its node id. The connection stays open briefly, so
    /// that `peer` can verify this node's identity and does not redial at once.
    async fn turn_away(
        &self,
        stream: &mut Box<dyn Stream>,
        peer: Hello,
        way: &Way,
        mut holder: Holder,
    ) {
        self.io.mark(site!("link.number_taken"));
        // Incoming data may be left over from a process that has died, in which case the new process is a restart. So
        // report a duplicate only if the old process still answers at its address.
        let answer = self.look_at(holder.address.as_deref().unwrap_or_default()).await;
        if !answer.is_ok_and(|(other, _)| other.life == holder.life) {
            holder.for_rivals.clear();
        }
        if !holder.for_rivals.is_empty() && self.rival_warning.is_due(&self.io) {
            let (node, unknown) = (peer.node.0.saturating_sub(1), "an unknown address");
            let [linked, other] =
                [&holder.address, &way.address].map(|it| it.as_deref().unwrap_or(unknown));
            tracing::warn!(
                "NODE_ID_TAKEN: two processes claim to be node {node}. The one at {linked} is connected and stays in the cluster. Stop the one at {other}"
            );
        }
        let mut out = Frames::new(usize::MAX);
        holder.for_rivals.into_iter().for_each(|body| out.put(Kind::Of(Class::Rpc), body));
        let linger = async {
            if out.has_remaining() {
                stream.write_all_buf(&mut out).await?;
                stream.flush().await?;
            }
            let mut ignored = vec![0; LINK_READ_MIN_BYTES];
            while stream.read(&mut ignored).await? > 0 {}
            std::io::Result::Ok(())
        };
        self.io.timeout(LINK_SILENCE, linger).await; // if the refusal is lost, the process redials
    }
}
