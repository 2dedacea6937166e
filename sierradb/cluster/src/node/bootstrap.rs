//! How a data directory that belongs to no cluster becomes a member of one.
//!
//! The founders create a cluster once all of them have connected, each with a new directory, and no member of an
//! earlier cluster has dialed them for a while or answers at one of their seeds.
//!
//! A directory that meets an existing cluster which does not list it is a
//! *replacement*. It waits until an operator lets it replace the directory that had its node id, because an empty
//! directory may just be an unmounted disk. A replacement never founds a cluster, even after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use sierradb::internal::Engine;
use sierradb_io::{Class, ClusterLink, Io, LinkEpoch, LinkEvent, Mono, NodeId, Shutdown, site};
use uuid::Uuid;

use super::{BootstrapMode, NodeOptions};
use crate::base::limits::{GREETING_INTERVAL, WAIT_LOG_INTERVAL};
use crate::base::node_index;
use crate::message::{
    Envelope, EnvelopeError, Greeting, NODE_ID_TAKEN, Rpc, log_old_release,
    reachable_client_address,
};
use crate::peers::{ClusterFile, ClusterFileError, derive_database_id};
use crate::topology::{ClusterSpec, NodeName, NodeRow, NodeTable};

/// Why a data directory cannot join the cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum JoinError {
    #[error("data directory {dir} belongs to node {found}, but this server was started as node {expected}; check --dir and --node-index", dir = dir.display())]
    OtherNode { dir: PathBuf, found: u32, expected: u32 },
    #[error(
        "INCARNATION_CHANGED: data directory {dir} is not the one that the cluster has recorded for node {node}, and it is not empty. Start the node on its own directory, or on an empty one to replace it", dir = dir.display()
    )]
    WrongDirectory { dir: PathBuf, node: u32 },
    #[error("{cause}")]
    Record { cause: String },
    #[error("data directory {dir} holds events; only an empty directory can join a cluster", dir = dir.display())]
    NotEmpty { dir: PathBuf },
    #[error(
        "data directory {dir} belonged to node {node}, which was removed or replaced; empty it to join the cluster again", dir = dir.display()
    )]
    Removed { dir: PathBuf, node: u32 },
    #[error(
        "data directory {dir} belongs to a cluster that was created with a different cluster.name, node.count, replication.factor, bucket.count, partition.count, partition.key_rule or segment.size_bytes. Keep the original settings, even after adding or removing nodes", dir = dir.display()
    )]
    OtherSettings { dir: PathBuf },
    #[error(
        "data directory {dir} was created with another partition.key_rule than its cluster; it cannot be changed. Use the same rule on all nodes, or start this node with an empty directory", dir = dir.display()
    )]
    OtherKeyRule { dir: PathBuf },
    #[error("`sierradb recover` was interrupted in data directory {dir}; run it again", dir = dir.display())]
    Recovering { dir: PathBuf },
    #[error(
        "NODE_ID_TAKEN: two processes claimed to be node {node}, using copies of the same data directory. The other one stayed in the cluster, so {dir} is out of date and cannot be started. To move a node, stop it before you copy its directory. If the other directory is lost, empty {dir}, start the node and run `sierradb cluster replace {node}`", dir = dir.display()
    )]
    StaleCopy { dir: PathBuf, node: u32 },
    #[error(
        "node {node} was removed from its cluster, so the empty data directory {dir} cannot replace it. To add this server again, start it with `--join <client address of a member>` and without --node-index", dir = dir.display()
    )]
    NothingToReplace { dir: PathBuf, node: u32 },
    #[error(
        "the name {name} belongs to node {owner}, but data directory {dir} belongs to node {node}; check that the right disk is mounted, and check --node-name", dir = dir.display()
    )]
    NameTaken { dir: PathBuf, name: NodeName, owner: u32, node: u32 },
    #[error(
        "node {node} was removed from its cluster while it was down. Start it again with the same settings, and data directory {dir} joins as a new node", dir = dir.display()
    )]
    RemovedWhileDown { dir: PathBuf, node: u32 },
}

impl From<ClusterFileError> for JoinError {
    fn from(error: ClusterFileError) -> Self {
        let remedy = match error {
            ClusterFileError::Corrupt { .. } => {
                ". Keep this directory, because it may hold the only copy of some events. If its cluster has no other node, move that file aside, and start it as a single server, without cluster settings. If every bucket has a majority without this node, move the directory aside and replace the node as after a lost disk"
            }
            _ => "",
        };
        Self::Record { cause: format!("{error}{remedy}") }
    }
}

/// A data directory that is not a cluster member yet.
pub(crate) struct JoiningNode<'a> {
    pub(crate) io: &'a Io,
    pub(crate) database: &'a Engine,
    pub(crate) link: &'a dyn ClusterLink,
    pub(crate) options: &'a NodeOptions,
    pub(crate) record: &'a mut ClusterFile,
    /// The settings of the cluster to join. Their database id (`identity`) is nil if that cluster may not exist yet.
    pub(crate) charter: &'a ClusterSpec,
    pub(crate) peers: Vec<NodeId>,
    pub(crate) has_entries: bool,
}

/// The greeting (handshake message) of each connected node, with the epoch of the connection on which it arrived.
pub(crate) type PeerGreetings = BTreeMap<NodeId, (LinkEpoch, Greeting)>;

/// The information that a node has gathered from its peers while it waits to become a member.
#[derive(Default)]
struct DiscoveredPeers {
    /// The connected peers that also have new data directories, and so can create the cluster together with this node.
    founders: PeerGreetings,
    /// The indexes of peers whose empty directory is waiting to replace a member of an existing cluster.
    replacements: BTreeSet<u32>,
    /// The client address of a member, if the cluster already exists.
    member: Option<String>,
    /// When a member last reported that another process is using the local node's id.
    taken_at: Option<Mono>,
    /// The peers whose release is too old. Each may be a member of an existing cluster.
    too_old: BTreeSet<NodeId>,
}

impl JoiningNode<'_> {
    /// Waits until a node table lists this directory. Returns the table and, if this node founded the cluster, the
    /// greetings of the other founders. Returns `None` once `stop` is cancelled.
    ///
    /// # Errors
    /// Fails with [`JoinError::WrongDirectory`] or [`JoinError::NothingToReplace`] if an existing cluster cannot accept this
    /// directory.
    pub(crate) async fn wait_for_membership(
        mut self,
        stop: &Shutdown,
    ) -> Result<Option<(NodeTable, PeerGreetings)>, JoinError> {
        let (own, mut heard) = (self.link.local(), DiscoveredPeers::default());
        let mut next_greeting = self.io.clock().now();
        let (mut next_line, earliest) =
            (next_greeting, next_greeting + self.options.first_start_wait);
        if self.record.is_stand_in {
            next_line = next_line + WAIT_LOG_INTERVAL; // delay the warning, so that it can name a member
        }
        self.link.set_waiting(self.record.is_stand_in);
        loop {
            let now = self.io.clock().now();
            let is_complete = self.peers.iter().all(|peer| heard.founders.contains_key(peer));
            if !self.record.is_stand_in
                && self.options.may_found
                && is_complete
                && heard.too_old.is_empty()
                && now >= earliest
                && self.link.foreign_seed().is_none()
            {
                let others = heard.founders.iter().map(|(node, (_, it))| (node.0, it.incarnation));
                let directories = others.chain([(own.0, self.record.incarnation)]).collect();
                tracing::info!(
                    "all {} nodes have met: the cluster begins",
                    heard.founders.len() + 1
                );
                return Ok(Some((initial_table(self.charter, &directories), heard.founders)));
            }
            if now >= next_line {
                next_line = now + WAIT_LOG_INTERVAL;
                self.log_waiting(&heard, now);
            }
            if now >= next_greeting {
                next_greeting = now + GREETING_INTERVAL;
                self.peers.iter().for_each(|peer| self.greet(*peer));
            }
            let event = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(None),
                () = self.io.clock().sleep_until(next_greeting) => continue,
                event = self.link.recv() => event,
            };
            match event {
                LinkEvent::Up { peer, .. } => self.greet(peer),
                LinkEvent::Down { peer, .. } => drop(heard.founders.remove(&peer)),
                LinkEvent::Frame { peer, epoch, class: Class::Rpc, body } => {
                    match Envelope::decode(&body).map(|envelope| envelope.content) {
                        Ok(Rpc::Greeting(greeting)) if greeting.members.is_empty() => {
                            heard.too_old.remove(&peer);
                            heard.record_new_peer(peer, epoch, greeting, &self.peers);
                        }
                        Ok(Rpc::Greeting(greeting)) => {
                            if let Some(table) =
                                self.handle_member_greeting(peer, &greeting).await?
                            {
                                self.link.set_waiting(false);
                                return Ok(Some((table, PeerGreetings::new())));
                            }
                            let member =
                                reachable_client_address(&greeting, self.link.address_of(peer));
                            if heard.member.replace(member).is_none() {
                                next_line = now;
                            }
                        }
                        Ok(Rpc::Dismissed { reason }) if reason.starts_with(NODE_ID_TAKEN) => {
                            if heard.taken_at.replace(now).is_none() {
                                next_line = now;
                            }
                        }
                        Err(EnvelopeError::OldRelease) => {
                            if heard.too_old.insert(peer) {
                                log_old_release(peer);
                            }
                        }
                        Ok(_) | Err(_) => {}
                    }
                }
                LinkEvent::Frame { .. } => {}
            }
        }
    }

    /// Handles the greeting of a member of an existing cluster. Returns the member's node table if the table lists this
    /// directory, either as a founder that stopped before saving the table or as an approved replacement. Otherwise
    /// marks this directory as waiting to replace a node.
    async fn handle_member_greeting(
        &mut self,
        peer: NodeId,
        greeting: &Greeting,
    ) -> Result<Option<NodeTable>, JoinError> {
        let (own, dir) = (self.link.local(), &self.options.dir);
        let table = greeting.table();
        let table = table.unwrap_or_else(|| initial_table(self.charter, &greeting.members));
        let is_meant =
            self.charter.identity.is_nil() || self.charter.identity == table.charter.identity;
        let is_own = |row: &NodeRow| {
            row.incarnation == self.record.incarnation
                && !(row.is_founder && self.record.is_stand_in)
        };
        if is_meant && table.row(own).is_some_and(is_own) {
            return Ok(Some(table));
        }
        if self.has_entries {
            return Err(JoinError::WrongDirectory { dir: dir.clone(), node: node_index(own) });
        }
        // A node that is missing from the table counts as removed only if the table is newer than the version that
        // admitted the node.
        let had_row_by = match &self.options.beginning {
            BootstrapMode::Joining(welcome) => welcome.table.version,
            BootstrapMode::Together { .. } | BootstrapMode::Alone { .. } => 0,
        };
        if is_meant && table.row(own).is_none() && table.version > had_row_by {
            return Err(JoinError::NothingToReplace { dir: dir.clone(), node: node_index(own) });
        }
        self.io.mark(site!("node.waits"));
        self.link.set_waiting(true);
        if !self.peers.contains(&peer) {
            self.peers.push(peer);
        }
        if !std::mem::replace(&mut self.record.is_stand_in, true) {
            self.peers.iter().for_each(|peer| self.greet(*peer));
            if let Err(error) =
                self.record.store_with_lock(self.io, dir, self.database.clone()).await
            {
                tracing::warn!(%error, "failed to record that this directory is waiting to replace a node; check the disk");
            }
        }
        Ok(None)
    }

    fn log_waiting(&self, heard: &DiscoveredPeers, now: Mono) {
        let (node, dir) = (node_index(self.link.local()), self.options.dir.display());
        let missing = self.peers.iter().filter(|peer| !heard.founders.contains_key(peer));
        let missing: Vec<u32> = missing.copied().map(node_index).collect();
        let rename = match self.options.name {
            Some(_) => "with another --node-name",
            None => "with an unused --node-index and seeds, or with --join and no index,",
        };
        if heard.taken_at.is_some_and(|at| now.since(at) < WAIT_LOG_INTERVAL) {
            tracing::warn!(
                "NODE_ID_TAKEN: two processes claim to be node {node}. The other one is running with its data, so this one waits and serves no clients. Stop this one, or restart it {rename} to add it as a new node"
            );
        } else if let Some(member) = &heard.member {
            tracing::warn!(
                "INCARNATION_CHANGED: data directory {dir} is empty, but the cluster expects node {node} to have data, so this server waits and serves no clients. If the disk is not mounted, stop the server and mount it. If the data is permanently lost, run `sierradb cluster replace {node} --server {member}` with your flags for the login and TLS. cluster.auto_replace does that by itself"
            );
        } else if self.record.is_stand_in {
            tracing::warn!(
                "INCARNATION_CHANGED: data directory {dir} is empty, but an existing cluster expects node {node} to have data. Check that the disk is mounted. This server waits for a member of that cluster and serves no clients. Only if that cluster is lost for good, stop all nodes, and delete the contents of every data directory except a restored or recovered one"
            );
        } else if !self.options.may_found {
            tracing::warn!(
                "NO_DATABASE: data directory {dir} holds no database, and storage.allow_create is false, so this server waits for a member of an existing cluster and serves no clients. Check that the disk is mounted. If all nodes have lost their data, restore a backup. To create a new database, start once with storage.allow_create = true"
            );
        } else if let Some(seed) = self.link.foreign_seed() {
            tracing::warn!(
                "WRONG_CLUSTER: cannot create the cluster, because the seed {seed} belongs to another one, or has another cluster.secret or other fixed settings. Correct the settings, or use --join to enter that cluster. To create a separate cluster, remove the seed. If that node is gone for good, restart this one"
            );
        } else if !heard.replacements.is_empty() {
            tracing::warn!(
                "cannot create the cluster: nodes {:?} have met an existing cluster, or may not create a database; see the logs of those nodes",
                heard.replacements
            );
        } else if !missing.is_empty() {
            tracing::info!("waiting for the first start of nodes {missing:?}");
        }
    }

    /// Sends a greeting. Failures are ignored, because greetings are repeated.
    fn greet(&self, peer: NodeId) {
        let mut greeting = self.options.greeting(self.record);
        // The other founders may have other settings, and must not create the cluster either.
        greeting.is_stand_in |= self.link.foreign_seed().is_some() || !self.options.may_found;
        self.link.try_send(peer, Class::Rpc, greeting.encode()).unwrap_or_default();
    }
}

impl DiscoveredPeers {
    /// Records the greeting of a peer that, like this node, does not belong to a cluster yet.
    fn record_new_peer(
        &mut self,
        peer: NodeId,
        epoch: LinkEpoch,
        greeting: Greeting,
        peers: &[NodeId],
    ) {
        if !peers.contains(&peer) {
            return;
        }
        if greeting.is_replacement() {
            self.founders.remove(&peer);
            self.replacements.insert(node_index(peer));
        } else {
            self.replacements.remove(&node_index(peer));
            self.founders.insert(peer, (epoch, greeting));
        }
    }
}

/// Builds the initial node table of a cluster from the data directory ids of its founding nodes.
pub(crate) fn initial_table(charter: &ClusterSpec, directories: &BTreeMap<u32, Uuid>) -> NodeTable {
    let charter = ClusterSpec { identity: derive_database_id(directories), ..charter.clone() };
    NodeTable::initial(charter, directories.values().copied())
}

/// Copies each other founding node's startup count and startup id from its greeting into `record`. Returns the
/// connections that can be trusted without a further greeting.
pub(crate) fn record_founders(
    record: &mut ClusterFile,
    met: PeerGreetings,
) -> BTreeMap<NodeId, LinkEpoch> {
    for (node, (_, greeting)) in &met {
        if let Some(member) = record.member_mut(*node) {
            (member.boot, member.life) =
                (greeting.boot, greeting.lives.last().copied().unwrap_or(0));
        }
    }
    // A peer with enabled features must send another greeting, so that this node enables the features before it
    // receives the peer's log entries.
    let plain =
        met.into_iter().filter(|(_, (_, greeting))| greeting.enabled_features().next().is_none());
    plain.map(|(node, (epoch, _))| (node, epoch)).collect()
}
