//! Passes the file `history` of a restored or recovered server on to the nodes that join it.
//!
//! The file says which cursors of the earlier database are still good, and it never changes while a cluster exists. So a node
//! that lacks it asks the others, and saves the first one that it gets.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::join_all;
use sierradb::backup::Fork;
use sierradb_io::{Io, NodeId, TaskName};
use uuid::Uuid;

use super::Repairer;
use crate::base::limits::{CALL_TIMEOUT, HISTORY_INTERVAL, LEADER_WAIT};
use crate::base::lock;
use crate::message::{RepairCall, Rpc};

/// The cached file `history`, which describes the database that this one was restored or recovered from.
pub(crate) struct HistoryFile {
    dir: PathBuf,
    fork: Mutex<Option<Fork>>,
}

impl HistoryFile {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, fork: Mutex::default() }
    }

    fn cached(&self) -> MutexGuard<'_, Option<Fork>> {
        lock(&self.fork)
    }

    /// Returns the cached history, loading the file if necessary.
    async fn load(&self, io: &Io) -> Option<Fork> {
        if let Some(fork) = self.cached().clone() {
            return Some(fork);
        }
        let loaded = Fork::load(io, &self.dir).await?;
        Some(self.cached().get_or_insert(loaded).clone())
    }
}

impl Repairer {
    pub(crate) async fn fork_point(&self) -> Option<Fork> {
        let history = &self.history;
        if history.load(&self.cx.io).await.is_none() && self.may_lack_history() {
            let asked = async {
                // Just after startup, no link is up yet.
                while self.request_history(self.peers.connected()).await.is_empty() {
                    self.cx.io.sleep(LEADER_WAIT).await;
                }
            };
            self.cx.io.timeout(CALL_TIMEOUT, asked).await;
        }
        history.cached().clone()
    }

    /// Returns true if this node may have to fetch the file `history` from a peer: the cluster grew from a single
    /// server, and this node is not that server.
    fn may_lack_history(&self) -> bool {
        let table = &self.peers.topology().table;
        table.charter.founders == 1 && !table.row(self.cx.id).is_some_and(|row| row.is_founder)
    }

    /// Asks `nodes` for their `history` file, and caches the first one received. Returns the nodes that replied.
    async fn request_history(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let ask = |node| async move {
            let asked = self.send_request(node, RepairCall::History)?;
            let answer = self.cx.io.timeout(CALL_TIMEOUT, asked).await?.ok()?;
            let Rpc::Repair(RepairCall::HistoryIs(history)) = answer else { return None };
            if let Some((parent, next_sequences)) = history {
                self.history.cached().get_or_insert(Fork { parent, next_sequences });
            }
            Some(node)
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Fetches and saves the file `history` if it is missing. Each peer is asked once per startup of that peer.
    pub(crate) async fn fetch_history_file(self: Arc<Self>) {
        let history = &self.history;
        if !self.may_lack_history() {
            return;
        }
        if Fork::load(&self.cx.io, &history.dir).await.is_some() {
            return;
        }
        let mut asked = BTreeMap::new();
        let fork = loop {
            if let Some(fork) = history.cached().clone() {
                break fork;
            }
            self.cx.io.sleep(if asked.is_empty() { LEADER_WAIT } else { HISTORY_INTERVAL }).await;
            let boots: BTreeMap<_, _> =
                self.peers.node_views().values().map(|it| (it.node, it.boot)).collect();
            asked.retain(|node, boot| boots.get(node) == Some(boot));
            let mut nodes = self.peers.connected();
            nodes.retain(|node| !asked.contains_key(node));
            let replied = self.request_history(nodes).await.into_iter();
            asked.extend(replied.filter_map(|node| Some((node, *boots.get(&node)?))));
        };
        let (io, dir) = (self.cx.io.clone(), history.dir.clone());
        let body = async move {
            if let Err(error) = fork.store(&io, &dir).await {
                tracing::warn!(%error, "failed to save the file `history`, which records the last restore or recovery; events are not affected, and it is fetched again at the next startup. Check the disk");
            }
        };
        self.cx.io.spawner().dedicated(TaskName { role: "history", key: 1 }, Box::pin(body));
    }

    pub(crate) async fn history_for_peer(&self) -> Option<(Uuid, Vec<u64>)> {
        self.history.load(&self.cx.io).await.map(|it| (it.parent, it.next_sequences))
    }
}
