//! A running cluster node. [`Node`] is the public handle to its [`NodeParts`].
//!
//! `Node::run` creates the parts from the lowest layer up. Each holds only parts that were created before it, so there
//! are no reference cycles. It then starts the tasks of each local replica, the background tasks, and the task that
//! receives from the links. A seed of the simulator depends on that order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use sierradb::internal::Engine;
use sierradb::internal::replica::{Membership, ReplicaLog};
use sierradb_io::{ClusterLink, Io, NodeId, Shutdown, TaskName, site};
use uuid::Uuid;

use super::NodeOptions;
use crate::append::AppendRouter;
use crate::backup::Backups;
use crate::base::NodeContext;
use crate::ids::StreamIds;
use crate::leadership::Leaders;
use crate::membership::{FeatureFlags, Reconciler, ReplicaHost, TableManager};
use crate::peers::{PeerTrust, Peers, RpcEndpoint};
use crate::read::{ReadRouter, ReaderGuard};
use crate::repair::Repairer;
use crate::replication::Replicas;

/// A running node. Cheap to clone; all clones share it.
#[derive(Clone)]
pub struct Node {
    pub(super) parts: Arc<NodeParts>,
    /// Set if reads through this handle may be [local](crate::read::local).
    pub(super) local_reads: Option<Arc<ReaderGuard>>,
}

/// The parts that the public methods and the messages of peers are passed to.
pub(super) struct NodeParts {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) appends: Arc<AppendRouter>,
    pub(super) repairs: Arc<Repairer>,
    pub(super) reads: Arc<ReadRouter>,
    pub(super) backups: Arc<Backups>,
    pub(super) features: Arc<FeatureFlags>,
    pub(super) table: Arc<TableManager>,
    pub(super) ids: Arc<StreamIds>,
    /// The database handle that `Node::database` returns. It cannot read notes (internal log records).
    public_database: Engine,
    /// Whether the server must compare its authentication settings with its peers' at this startup.
    pub(super) is_auth_unchecked: bool,
    /// Fires once the server has compared its authentication settings with its peers' settings.
    pub(super) auth_checked: Shutdown,
    /// Whether [`Node::check_caught_up`] has succeeded.
    pub(super) has_caught_up: AtomicBool,
    /// Fires when the node table no longer lists this directory.
    pub(super) removed: Shutdown,
    /// Fires when this node learns that another process runs in its place, with a copy of its data directory.
    pub(super) duplicate_detected: Shutdown,
}

impl Node {
    /// Starts the replicas and background tasks of a cluster member.
    pub(super) fn run(
        io: Io,
        link: Arc<dyn ClusterLink>,
        database: Engine,
        logs: Vec<ReplicaLog>,
        trust: PeerTrust,
        options: &NodeOptions,
    ) -> Self {
        let calls = RpcEndpoint::new(&io, Arc::clone(&link), database.clone());
        let cx = Arc::new(NodeContext {
            id: link.local(),
            boot_id: io.entropy().stream("life", 0).next_u64(),
            io,
            database: database.with_notes(),
            append_timeout: options.database.append_timeout,
            stop: Shutdown::new(),
            closing: Shutdown::new(),
            stop_replicas: Shutdown::new(),
        });
        let peers =
            Peers::new(cx.clone(), link, calls, &trust, options.greeting(trust.cluster_file()));
        let (layout, buckets) = (peers.topology(), 0..database.bucket_count());
        let known = buckets.clone().map(|bucket| {
            let voters = layout.target_nodes(bucket).iter().map(|node| node.0.into()).collect();
            Membership { index: (layout.table.version == 0).into(), ..Membership::first(voters) }
        });
        let replicas = Arc::new(Replicas::new(cx.id, known));
        let leaders = Leaders::new(cx.clone(), peers.clone(), replicas.clone());
        let appends =
            AppendRouter::new(cx.clone(), peers.clone(), replicas.clone(), leaders.clone());
        let dir = options.dir.clone();
        let repairs =
            Repairer::new(cx.clone(), peers.clone(), replicas.clone(), leaders.clone(), dir);
        let reads = ReadRouter::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            repairs.clone(),
        );
        let backups = Backups::new(cx.clone(), peers.clone(), replicas.clone(), reads.clone());
        let features = FeatureFlags::new(cx.clone(), peers.clone(), appends.clone(), reads.clone());
        let table = TableManager::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            features.clone(),
            options.replace_after,
        );
        let rate = options.copy_bytes_per_second;
        let reconciler =
            Reconciler::new(cx.clone(), peers.clone(), replicas.clone(), leaders.clone(), rate);
        let host = ReplicaHost::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            repairs.clone(),
            reads.clone(),
        );
        let (lead, route) = ((replicas.clone(), leaders.clone()), (appends.clone(), reads.clone()));
        let ids = StreamIds::new(cx.clone(), peers.clone(), lead, route, features.clone());

        logs.into_iter().for_each(|log| host.start_replica(log));
        for bucket in buckets {
            let poll = reads.clone().poll_when_needed(bucket);
            cx.spawn_until_stop("follow", bucket.into(), poll);
        }
        cx.spawn_until_stop("balance", 0, leaders.clone().balance());
        cx.spawn_until_stop("leaders", 0, leaders.clone().poll_leaders());
        cx.spawn_until_stop("starvation", 0, leaders.clone().watch_for_starvation());
        cx.spawn_until_stop("reconcile", 0, reconciler.run());
        cx.spawn_until_stop("host", 0, host.clone().run());
        cx.spawn_until_stop("table", 0, table.clone().run());
        cx.spawn_until_stop("history", 0, repairs.clone().fetch_history_file());
        cx.spawn_until_stop("preview", 0, host.poll_removals());
        cx.spawn_until_stop("backups", 0, backups.clone().resend_last_backups());
        cx.spawn_until_stop("backfill", 0, ids.clone().backfill_when_due());
        let parts = Arc::new(NodeParts {
            cx,
            peers,
            replicas,
            leaders,
            appends,
            repairs,
            reads,
            backups,
            features,
            table,
            ids,
            public_database: database,
            is_auth_unchecked: trust.cluster_file().is_access_unchecked,
            auth_checked: Shutdown::new(),
            has_caught_up: AtomicBool::new(false),
            removed: Shutdown::new(),
            duplicate_detected: Shutdown::new(),
        });
        let name = TaskName { role: "link", key: 0 };
        parts.cx.io.spawner().spawn(name, Box::pin(parts.clone().dispatch_loop(trust)));
        Self { parts, local_reads: None }
    }

    /// Returns the local database, for operations that need no consensus.
    pub fn database(&self) -> &Engine {
        &self.parts.public_database
    }

    /// Returns the database id, which is the same on all nodes and unique to the cluster.
    pub fn database_id(&self) -> Uuid {
        self.parts.peers.topology().table.charter.identity
    }

    /// Returns the nodes that have a voting replica of a bucket, in ascending order.
    pub fn voters(&self, bucket_id: u16) -> Vec<NodeId> {
        self.parts.replicas.voters(bucket_id)
    }

    /// Returns the leader of a bucket and its term, as far as this node knows.
    pub fn leader(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        self.parts.replicas.leader(bucket_id)
    }

    /// Returns whether this node has a replica of a bucket that serves reads.
    pub fn serves_bucket(&self, bucket_id: u16) -> bool {
        self.parts.replicas.active(bucket_id).is_some()
    }

    /// Returns the number of replies to connected peers that were dropped because their links had no room.
    pub fn dropped_replies(&self) -> u64 {
        self.parts.peers.calls.dropped_replies()
    }

    /// Waits until this node is removed or replaced. It no longer serves requests then.
    pub async fn wait_until_removed(&self) {
        self.parts.removed.cancelled().await;
    }

    /// Returns whether the cluster has treated this node as a member at any time since it started.
    pub fn has_been_member(&self) -> bool {
        self.parts.table.has_met_leader()
    }

    /// Returns whether this node was removed from the cluster, as opposed to replaced by another directory.
    pub fn is_removed(&self) -> bool {
        self.parts.peers.topology().table.row(self.parts.cx.id).is_none()
    }

    /// Waits until a peer reports that another process runs as this node, with a copy of its directory. This node then
    /// no longer serves requests, and its directory can never start again.
    pub async fn duplicate_detected(&self) {
        self.parts.duplicate_detected.cancelled().await;
    }

    /// Transfers leaderships, stops the replicas, finishes in-flight writes and releases the directory lock.
    pub async fn close(&self) {
        self.parts.cx.closing.cancel();
        if !self.parts.leaders.transfer_all().await {
            self.parts.cx.io.mark(site!("cluster.stopped_while_leading"));
        }
        self.parts.cx.stop_replicas.cancel();
        self.parts.cx.stop.cancel();
        self.parts.cx.database.close().await;
    }
}
