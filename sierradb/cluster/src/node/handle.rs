//! A running cluster node. [`Node`] is the public handle to its [`Parts`].
//!
//! `Node::run` creates the parts from the lowest layer up. Each holds only parts that were created before it, so there
//! are no reference cycles. It then starts the tasks of each local replica, the background tasks, and the task that
//! receives from the links. A seed of the simulator depends on that order.

use std::sync::Arc;

use sierradb::Database;
use sierradb::replica::{Membership, ReplicaLog};
use sierradb_io::{ClusterLink, Io, NodeId, Shutdown, TaskName, site};
use uuid::Uuid;

use super::NodeOptions;
use crate::append::AppendRouter;
use crate::backup::Backups;
use crate::base::NodeContext;
use crate::leadership::Leaders;
use crate::membership::{FeatureFlags, Reconciler, Registry, ReplicaHost};
use crate::peers::{Calls, Peers, Trust};
use crate::read::{DemandGuard, ReadRouter};
use crate::repair::Repairs;
use crate::replication::Replicas;

/// A running node. Cheap to clone; all clones share it.
#[derive(Clone)]
pub struct Node {
    pub(super) parts: Arc<Parts>,
    /// Set if reads through this handle may be [local](crate::read::local).
    pub(super) local_reads: Option<Arc<DemandGuard>>,
}

/// The parts that the public methods and the messages of peers are passed to.
pub(super) struct Parts {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) appends: Arc<AppendRouter>,
    pub(super) repairs: Arc<Repairs>,
    pub(super) reads: Arc<ReadRouter>,
    pub(super) backups: Arc<Backups>,
    pub(super) features: Arc<FeatureFlags>,
    pub(super) registry: Arc<Registry>,
    /// The database handle that `Node::database` returns. It cannot read notes (internal log records).
    public_database: Database,
    /// Whether the server must compare its authentication settings with its peers' at this startup.
    pub(super) is_access_unchecked: bool,
    /// Fires once the server has compared its authentication settings with its peers' settings.
    pub(super) access_checked: Shutdown,
    /// Fires when the node table no longer lists this directory.
    pub(super) removed: Shutdown,
    /// Fires when this node learns that another process runs in its place, with a copy of its data directory.
    pub(super) outrun: Shutdown,
}

impl Node {
    /// Starts the replicas and background tasks of a cluster member.
    pub(super) fn run(
        io: Io,
        link: Arc<dyn ClusterLink>,
        database: Database,
        logs: Vec<ReplicaLog>,
        trust: Trust,
        options: &NodeOptions,
    ) -> Self {
        let calls = Calls::new(&io, Arc::clone(&link), database.clone());
        let cx = Arc::new(NodeContext {
            id: link.local(),
            life: io.entropy().stream("life", 0).next_u64(),
            io,
            database: database.with_notes(),
            append_timeout: options.database.append_timeout,
            stop: Shutdown::new(),
            closing: Shutdown::new(),
            dismissed: Shutdown::new(),
        });
        let peers = Peers::new(cx.clone(), link, calls, &trust, options.greeting(trust.record()));
        let (layout, buckets) = (peers.layout(), 0..database.bucket_count());
        let known = buckets.clone().map(|bucket| {
            let voters = layout.wish(bucket).iter().map(|node| node.0.into()).collect();
            Membership { index: (layout.table.version == 0).into(), ..Membership::first(voters) }
        });
        let replicas = Arc::new(Replicas::new(cx.id, known));
        let leaders = Leaders::new(cx.clone(), peers.clone(), replicas.clone());
        let appends =
            AppendRouter::new(cx.clone(), peers.clone(), replicas.clone(), leaders.clone());
        let repairs = Repairs::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            options.dir.clone(),
        );
        let reads = ReadRouter::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            repairs.clone(),
        );
        let backups = Backups::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            appends.clone(),
            reads.clone(),
        );
        let features = FeatureFlags::new(cx.clone(), peers.clone(), appends.clone(), reads.clone());
        let registry = Registry::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            features.clone(),
            options.replace_after,
        );
        let reconciler = Reconciler::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            leaders.clone(),
            options.copy_bytes_per_second,
        );
        let host = ReplicaHost::new(
            cx.clone(),
            peers.clone(),
            replicas.clone(),
            repairs.clone(),
            reads.clone(),
        );

        features.decide_on_salts();
        logs.into_iter().for_each(|log| host.run_replica(log));
        for bucket in buckets {
            cx.mind("follow", bucket.into(), reads.clone().follow_when_needed(bucket));
        }
        cx.mind("balance", 0, leaders.clone().balance());
        cx.mind("leaders", 0, leaders.clone().poll_leaders());
        cx.mind("starvation", 0, leaders.clone().watch_for_starvation());
        cx.mind("reconcile", 0, reconciler.reconcile());
        cx.mind("host", 0, host.clone().host());
        cx.mind("table", 0, registry.clone().keep_table());
        cx.mind("history", 0, repairs.clone().inherit_history());
        cx.mind("preview", 0, host.keep_previewing());
        let parts = Arc::new(Parts {
            cx,
            peers,
            replicas,
            leaders,
            appends,
            repairs,
            reads,
            backups,
            features,
            registry,
            public_database: database,
            is_access_unchecked: trust.record().is_access_unchecked,
            access_checked: Shutdown::new(),
            removed: Shutdown::new(),
            outrun: Shutdown::new(),
        });
        let name = TaskName { role: "link", key: 0 };
        parts.cx.io.spawner().spawn(name, Box::pin(parts.clone().listen(trust)));
        Self { parts, local_reads: None }
    }

    /// Returns the local database, for operations that need no consensus.
    pub fn database(&self) -> &Database {
        &self.parts.public_database
    }

    /// Returns the database id, which is the same on all nodes and unique to the cluster.
    pub fn identity(&self) -> Uuid {
        self.parts.peers.layout().table.charter.identity
    }

    /// Returns the nodes that have a voting replica of a bucket, in ascending order.
    pub fn holders(&self, bucket_id: u16) -> Vec<NodeId> {
        self.parts.replicas.holders(bucket_id)
    }

    /// Returns the leader of a bucket and its term, as far as this node knows.
    pub fn leader(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        self.parts.replicas.leader(bucket_id)
    }

    /// Returns whether this node has a replica of a bucket that serves reads.
    pub fn serves(&self, bucket_id: u16) -> bool {
        self.parts.replicas.active(bucket_id).is_some()
    }

    /// Returns the number of replies to connected peers that were dropped because their links had no room.
    pub fn dropped_replies(&self) -> u64 {
        self.parts.peers.calls.dropped_replies()
    }

    /// Waits until this node is removed or replaced. It no longer serves requests then.
    pub async fn removed(&self) {
        self.parts.removed.cancelled().await;
    }

    /// Waits until a peer reports that another process runs as this node, with a copy of its directory. This node then
    /// no longer serves requests, and its directory can never start again.
    pub async fn outrun(&self) {
        self.parts.outrun.cancelled().await;
    }

    /// Transfers leaderships, stops the replicas, finishes in-flight writes and releases the directory lock.
    pub async fn close(&self) {
        self.parts.cx.closing.cancel();
        if !self.parts.leaders.hand_over_all().await {
            self.parts.cx.io.mark(site!("cluster.stopped_while_leading"));
        }
        self.parts.cx.dismissed.cancel();
        self.parts.cx.stop.cancel();
        self.parts.cx.database.close().await;
    }
}
