//! The context that every part of a node gets: its I/O, its database and its shutdown signals.
//!
//! # Invariant
//!
//! Shutdown runs in order: `closing` (request no more leadership, and transfer what is led here), `stop_replicas` (stop all
//! replicas), `stop` (end the other tasks). `stop_replicas` also fires alone, when the cluster refuses this node.

use std::time::Duration;

use sierradb::internal::Engine;
use sierradb_io::{Io, NodeId, Shutdown, TaskName, site};

use super::limits::CALL_TIMEOUT;

pub(crate) struct NodeContext {
    pub(crate) id: NodeId,
    /// A random id of this startup.
    pub(crate) boot_id: u64,
    pub(crate) io: Io,
    /// The internal database handle, which can also read notes (internal log records).
    pub(crate) database: Engine,
    pub(crate) append_timeout: Duration,
    pub(crate) stop: Shutdown,
    /// Fires when shutdown begins. The node then requests no more leaderships.
    pub(crate) closing: Shutdown,
    /// Stops all replicas, at shutdown or when the cluster refuses this node.
    pub(crate) stop_replicas: Shutdown,
}

impl NodeContext {
    /// Spawns a task that handles a peer's request, and cancels it after `CALL_TIMEOUT`.
    pub(crate) fn spawn_handler(
        &self,
        role: &'static str,
        peer: NodeId,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let io = self.io.clone();
        let body = async move {
            io.chaos(site!("call.received")).await;
            if io.timeout(CALL_TIMEOUT, task).await.is_none() {
                io.mark(site!("cluster.answer_too_late"));
            }
        };
        self.spawn_until_stop(role, peer.0.into(), body);
    }

    pub(crate) fn spawn_until_stop(
        &self,
        role: &'static str,
        key: u64,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = self.stop.clone();
        let body = async move {
            tokio::select! {
                biased; // shutdown takes priority
                () = stop.cancelled() => {}
                () = task => {}
            }
        };
        self.io.spawner().spawn(TaskName { role, key }, Box::pin(body));
    }
}

impl Drop for NodeContext {
    fn drop(&mut self) {
        self.stop_replicas.cancel();
        self.stop.cancel();
    }
}
