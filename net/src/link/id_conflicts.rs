//! Resolves conflicts between two processes that claim the same node id, for example after a data directory was copied.
//!
//! A live process keeps its existing link. The new process waits until that link has closed, which takes at most
//! [`LINK_IDLE_TIMEOUT`] if the old process is dead. A new process at a different address also waits if the old process is
//! disconnected but still answers at its last known address.

use bytes::Buf;
use sierradb_io::{Class, Stream, site};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{FrameQueue, Kind};
use super::handshake::Greeting;
use super::links::LinkContext;
use super::session::CloseReason;
use super::state::{ConnectionInfo, ExistingLink, LinkHandle, Registration};
use crate::limits::{
    LINK_IDLE_TIMEOUT, LINK_PING_INTERVAL, LINK_READ_MIN_BYTES, LINK_WATCH_INTERVAL,
};

impl LinkContext {
    /// Registers a connection as the peer's link, waiting until no other process uses the peer's node id. Returns
    /// `None` for a duplicate connection.
    ///
    /// # Errors
    /// Fails if another process continues to use the node id.
    pub(super) async fn admit(
        &self,
        stream: &mut Box<dyn Stream>,
        peer: Greeting,
        way: ConnectionInfo,
    ) -> Result<Option<LinkHandle>, CloseReason> {
        let taken = || format!("node {} is already running", peer.node.0.saturating_sub(1));
        let place = self.id_conflicts.try_acquire();
        let is_at_home = place.is_ok() && self.is_old_process_alive(&peer, &way).await;
        let (began, mut activity) = (self.io.clock().now(), None);
        loop {
            let entry = {
                let mut state = self.lock();
                let is_reserved = is_at_home && !state.is_connected(peer.node);
                (!is_reserved).then(|| state.register(self.own.node, peer, way.clone()))
            };
            let waited = self.io.clock().now().since(began);
            match entry {
                Some(Registration::Registered(ticket)) => return Ok(Some(ticket)),
                Some(Registration::Duplicate) => return Ok(None),
                // Check whether the already connected process is still sending. After this wait, any data left by a
                // dead process would have been read, so new reads suggest that it is alive.
                Some(Registration::Held(holder)) if waited >= LINK_PING_INTERVAL => {
                    let (epoch, reads) = holder.activity;
                    if activity
                        .is_some_and(|before: (_, u64)| before.0 == epoch && before.1 < reads)
                    {
                        self.reject_duplicate(stream, peer, &way, holder).await;
                        return Err(taken());
                    }
                    activity = Some(holder.activity);
                }
                Some(Registration::Held(_)) | None => {}
            }
            if place.is_err() || waited >= LINK_IDLE_TIMEOUT {
                return Err(taken());
            }
            self.io.sleep(LINK_WATCH_INTERVAL).await;
        }
    }

    /// Returns whether a different process with the node id of `peer` still answers at that node's last known address.
    async fn is_old_process_alive(&self, peer: &Greeting, way: &ConnectionInfo) -> bool {
        let home = {
            let state = self.lock();
            state.previous_address(peer, way).filter(|_| !state.is_connected(peer.node))
        };
        let Some(home) = home.filter(|_| !peer.is_waiting) else { return false };
        let Ok((other, _)) = self.fetch_greeting(&home).await else {
            // Remember that the old address did not answer, so that it is probed only once. A probe can take so long
            // that the peer replaces this connection in the meantime. If every replacement were delayed by another
            // probe, no connection would ever become the link.
            self.lock().mark_address_vacant(peer);
            return false;
        };
        let is_same_node = (other.cluster, other.node) == (peer.cluster, peer.node);
        is_same_node
            && other.boot_id != peer.boot_id
            && !other.is_waiting
            && !self.lock().was_refused(&other)
    }

    /// Notifies the process `peer` that another process is using its node id. The connection stays open briefly, so
    /// that `peer` can verify this node's identity and does not redial at once.
    async fn reject_duplicate(
        &self,
        stream: &mut Box<dyn Stream>,
        peer: Greeting,
        way: &ConnectionInfo,
        mut holder: ExistingLink,
    ) {
        self.io.mark(site!("link.number_taken"));
        // Incoming data may be left over from a process that has died, in which case the new process is a restart. So
        // report a duplicate only if the old process still answers at its address.
        let answer = self.fetch_greeting(holder.address.as_deref().unwrap_or_default()).await;
        if !answer.is_ok_and(|(other, _)| other.boot_id == holder.boot_id) {
            holder.rejection.clear();
        }
        if !holder.rejection.is_empty() && self.conflict_warning.should_log(&self.io) {
            let (node, unknown) = (peer.node.0.saturating_sub(1), "an unknown address");
            let [linked, other] =
                [&holder.address, &way.address].map(|it| it.as_deref().unwrap_or(unknown));
            tracing::warn!(
                "NODE_ID_TAKEN: two processes claim to be node {node}. The one at {linked} is connected and stays in the cluster. Stop the one at {other}"
            );
        }
        let mut out = FrameQueue::new(usize::MAX);
        holder.rejection.into_iter().for_each(|body| out.push(Kind::Message(Class::Rpc), body));
        let linger = async {
            if out.has_remaining() {
                stream.write_all_buf(&mut out).await?;
                stream.flush().await?;
            }
            let mut ignored = vec![0; LINK_READ_MIN_BYTES];
            while stream.read(&mut ignored).await? > 0 {}
            std::io::Result::Ok(())
        };
        self.io.timeout(LINK_IDLE_TIMEOUT, linger).await; // if the refusal is lost, the process redials
    }
}
