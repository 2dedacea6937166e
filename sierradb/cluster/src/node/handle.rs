//! A running cluster node: its database, its replicas, and its links to the other nodes.
//!
//! [`Node`] is the public handle, and [`Shared`] is the state that its tasks share. Other modules add their methods to
//! these two types. `Node::run` starts one task that receives from the links, a driver and a repair task for each local
//! replica, and the background tasks that balance leaders, move replicas and maintain the node table. A replica that was
//! corrupt at startup is repaired here before its driver starts.
//!
//! # Invariants
//!
//! - A replica gets a driver only when its log is intact and its votes are known. Until then it neither votes nor
//!   acknowledges entries.
//! - The node uses a new table only after [`Trust`] has saved it.
//! - Shutdown runs in order: `closing` (request no more leadership, and transfer what is led here), `dismissed` (stop
//!   all replicas), `stop` (end the other tasks). `dismissed` also fires alone, when the cluster refuses this node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use sierradb::replica::{LogStart, Membership, ReplicaLog, Standing};
use sierradb::{Database, Features};
use sierradb_io::{Class, ClusterLink, Io, NodeId, Shutdown, TaskName, mutant, site};
use tokio::sync::Notify;
use uuid::Uuid;

use crate::append::gate::Gate;
use crate::append::queue::AppendQueue;
use crate::base::ids::{index_of, node_of};
use crate::base::limits::{CALL_TIMEOUT, MEND_AGAIN};
use crate::membership::registry::Layout;
use crate::message::access::AccessSource;
use crate::node::coordinator::Coordinator;
use crate::node::start::NodeOptions;
use crate::node::status::NodeView;
use crate::peers::calls::Calls;
use crate::peers::gossip::Gossip;
use crate::peers::trust::{Greeting, Trust};
use crate::read::demand::{Demand, DemandGuard};
use crate::read::permits::ReadPermits;
use crate::read::watermarks::Watched;
use crate::repair::tasks::Repairs;
use crate::replication::driver::Driver;
use crate::replication::handle::ReplicaHandle;
use crate::replication::replicas::Replicas;
use crate::replication::turn::{NodeLoad, Turn};
use crate::topology::rebalance::Holders;
use crate::topology::table::{Row, Table};

/// A running node. Cheap to clone; all clones share it.
#[derive(Clone)]
pub struct Node {
    pub(crate) shared: Arc<Shared>,
    /// Set if reads through this handle may be [local](crate::read::local).
    pub(crate) local_reads: Option<Arc<DemandGuard>>,
}

/// State shared by the tasks of a node.
pub(crate) struct Shared {
    pub(crate) io: Io,
    /// The internal database handle, which can also read notes (internal log records).
    pub(crate) database: Database,
    /// The database handle that `Node::database` returns. It cannot read notes (internal log records).
    public_database: Database,
    /// The features that all nodes are known to have enabled.
    agreed_features: Mutex<Features>,
    pub(crate) calls: Calls,
    pub(crate) link: Arc<dyn ClusterLink>,
    pub(crate) replicas: Replicas,
    pub(crate) gossip: Gossip,
    pub(crate) repairs: Repairs,
    /// A random id of this startup.
    pub(crate) life: u64,
    /// The nodes that held each bucket when the cluster was created.
    first_holders: Holders,
    /// The last saved node table and its placement.
    layout: Mutex<Arc<Layout>>,
    /// A newer node table that is waiting to be saved.
    offer: (Mutex<Option<Table>>, Notify),
    /// This node's greeting, without its authentication settings.
    greeting: Mutex<Greeting>,
    /// This node's authentication settings and users, once the server has published them.
    access: Mutex<Option<Arc<dyn AccessSource>>>,
    coordinator: Mutex<Option<Weak<dyn Coordinator>>>,
    /// Whether the server must compare its authentication settings with its peers' at this startup.
    pub(crate) is_access_unchecked: bool,
    /// Fires once the server has compared its authentication settings with its peers' settings.
    pub(crate) access_checked: Shutdown,
    /// The last known cluster address of each other member.
    addresses: Mutex<Vec<(NodeId, String)>>,
    peers: Mutex<BTreeMap<NodeId, NodeView>>,
    /// The last greeting of each trusted peer on its current link.
    greetings: Mutex<BTreeMap<NodeId, Greeting>>,
    /// The queue of unanswered appends for each bucket.
    pub(crate) lines: Vec<Arc<AppendQueue>>,
    /// For each bucket, the readers that wait for its new events.
    pub(crate) watched: Vec<Watched>,
    /// The load that the local replicas share, by which leaders pace their rounds.
    load: Arc<NodeLoad>,
    pub(crate) read_permits: ReadPermits,
    /// The clients that want local reads.
    pub(crate) local_readers: Arc<Demand>,
    /// The newest append time that a leader has reported to an ordered read.
    pub(crate) remote_event_ns: AtomicU64,
    /// Whether this process stalls so often that it should not lead.
    pub(crate) is_starved: AtomicBool,
    /// Pauses new appends while a backup takes its snapshot.
    pub(crate) gate: Gate,
    pub(crate) append_timeout: Duration,
    pub(crate) replace_after: Duration,
    pub(crate) copy_bytes_per_second: u64,
    pub(crate) stop: Shutdown,
    /// Fires when shutdown begins. The node then requests no more leaderships.
    pub(crate) closing: Shutdown,
    /// Stops all replicas, at shutdown or when the cluster refuses this node.
    pub(crate) dismissed: Shutdown,
    /// Fires when the node table no longer lists this directory.
    removed: Shutdown,
    /// Fires when this node learns that another process runs in its place, with a copy of its data directory.
    pub(crate) outrun: Shutdown,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Node {
    /// Starts the replicas and background tasks of a cluster member.
    pub(crate) fn run(
        io: Io,
        link: Arc<dyn ClusterLink>,
        database: Database,
        logs: Vec<ReplicaLog>,
        trust: Trust,
        options: &NodeOptions,
    ) -> Self {
        let (own, layout) = (link.local(), Layout::new(trust.table().clone()));
        let buckets = 0..database.bucket_count();
        let known = buckets.clone().map(|bucket| {
            let voters = layout.wish(bucket).iter().map(|node| node.0.into()).collect();
            Membership { index: (layout.table.version == 0).into(), ..Membership::first(voters) }
        });
        let view = |row: &Row| NodeView::unheard(row.node(), row.state);
        let mut peers: BTreeMap<_, _> =
            layout.table.rows.iter().map(|it| (it.node(), view(it))).collect();
        peers.entry(own).and_modify(|view| {
            (view.is_up, view.boot) = (true, trust.boot());
            view.client_address.clone_from(&options.client_address);
        });
        let shared = Arc::new(Shared {
            calls: Calls::new(&io, Arc::clone(&link), database.clone()),
            replicas: Replicas::new(own, known),
            gossip: Gossip::default(),
            repairs: Repairs::new(&io, options.dir.clone(), database.bucket_count()),
            life: io.entropy().stream("life", 0).next_u64(),
            first_holders: layout.table.charter.first_holders(),
            layout: Mutex::new(Arc::new(layout)),
            offer: (Mutex::default(), Notify::new()),
            greeting: Mutex::new(Greeting::new(trust.record(), options)),
            access: Mutex::default(),
            coordinator: Mutex::default(),
            is_access_unchecked: trust.record().is_access_unchecked,
            access_checked: Shutdown::new(),
            addresses: Mutex::new(trust.record().peers()),
            peers: Mutex::new(peers),
            greetings: Mutex::default(),
            lines: buckets.clone().map(|_| Arc::default()).collect(),
            load: Arc::default(),
            watched: buckets.clone().map(|_| Watched::default()).collect(),
            read_permits: ReadPermits::default(),
            local_readers: Arc::default(),
            remote_event_ns: AtomicU64::new(0),
            is_starved: AtomicBool::new(false),
            gate: Gate::default(),
            append_timeout: options.database.append_timeout,
            replace_after: options.replace_after,
            copy_bytes_per_second: options.copy_bytes_per_second,
            stop: Shutdown::new(),
            closing: Shutdown::new(),
            dismissed: Shutdown::new(),
            removed: Shutdown::new(),
            outrun: Shutdown::new(),
            io,
            database: database.with_notes(),
            public_database: database,
            agreed_features: Mutex::default(),
            link,
        });
        shared.decide_on_salts();
        logs.into_iter().for_each(|log| shared.run_replica(log));
        for bucket in buckets {
            shared.mind("follow", bucket.into(), Arc::clone(&shared).follow_when_needed(bucket));
        }
        shared.mind("balance", 0, Arc::clone(&shared).balance());
        shared.mind("leaders", 0, Arc::clone(&shared).poll_leaders());
        shared.mind("starvation", 0, Arc::clone(&shared).watch_for_starvation());
        shared.mind("reconcile", 0, Arc::clone(&shared).reconcile());
        shared.mind("host", 0, Arc::clone(&shared).host());
        shared.mind("table", 0, Arc::clone(&shared).keep_table());
        shared.mind("history", 0, Arc::clone(&shared).inherit_history());
        let node = Self { shared: Arc::clone(&shared), local_reads: None };
        shared.mind("preview", 0, node.clone().keep_previewing());
        let name = TaskName { role: "link", key: 0 };
        shared.io.spawner().spawn(name, Box::pin(Arc::clone(&shared).listen(trust)));
        node
    }

    /// Returns the local database, for operations that need no consensus.
    #[expect(clippy::misnamed_getters, reason = "the other handle can read notes")]
    pub fn database(&self) -> &Database {
        &self.shared.public_database
    }

    /// Returns the database id, which is the same on all nodes and unique to the cluster.
    pub fn identity(&self) -> Uuid {
        self.shared.layout().table.charter.identity
    }

    /// Returns the nodes that have a voting replica of a bucket, in ascending order.
    pub fn holders(&self, bucket_id: u16) -> Vec<NodeId> {
        self.shared.replicas.holders(bucket_id)
    }

    /// Returns the leader of a bucket and its term, as far as this node knows.
    pub fn leader(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        self.shared.replicas.leader(bucket_id)
    }

    /// Returns whether this node has a replica of a bucket that serves reads.
    pub fn serves(&self, bucket_id: u16) -> bool {
        self.shared.replicas.active(bucket_id).is_some()
    }

    /// Returns the number of replies to connected peers that were dropped because their links had no room.
    pub fn dropped_replies(&self) -> u64 {
        self.shared.calls.dropped_replies()
    }

    /// Waits until this node is removed or replaced. It no longer serves requests then.
    pub async fn removed(&self) {
        self.shared.removed.cancelled().await;
    }

    /// Waits until a peer reports that another process runs as this node, with a copy of its directory. This node then
    /// no longer serves requests, and its directory can never start again.
    pub async fn outrun(&self) {
        self.shared.outrun.cancelled().await;
    }

    /// Transfers leaderships, stops the replicas, finishes in-flight writes and releases the directory lock.
    pub async fn close(&self) {
        self.shared.closing.cancel();
        if !self.shared.hand_over_all().await {
            self.shared.io.mark(site!("cluster.stopped_while_leading"));
        }
        self.shared.dismissed.cancel();
        self.shared.stop.cancel();
        self.shared.database.close().await;
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.dismissed.cancel();
        self.stop.cancel();
    }
}

impl Shared {
    pub(crate) fn id(&self) -> NodeId {
        self.link.local()
    }

    pub(crate) fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeView>> {
        lock(&self.peers)
    }

    pub(crate) fn agreed_features(&self) -> MutexGuard<'_, Features> {
        lock(&self.agreed_features)
    }

    pub(crate) fn greeting(&self) -> MutexGuard<'_, Greeting> {
        lock(&self.greeting)
    }

    pub(crate) fn access(&self) -> Option<Arc<dyn AccessSource>> {
        lock(&self.access).clone()
    }

    pub(crate) fn set_access(&self, source: Arc<dyn AccessSource>) {
        *lock(&self.access) = Some(source);
    }

    pub(crate) fn coordinator_slot(&self) -> MutexGuard<'_, Option<Weak<dyn Coordinator>>> {
        lock(&self.coordinator)
    }

    pub(crate) fn addresses(&self) -> MutexGuard<'_, Vec<(NodeId, String)>> {
        lock(&self.addresses)
    }

    pub(crate) fn greetings(&self) -> MutexGuard<'_, BTreeMap<NodeId, Greeting>> {
        lock(&self.greetings)
    }

    /// Returns a peer's inter-node protocol version: 0 for release 0.5.0 and older, and for a peer that is not
    /// currently trusted.
    pub(crate) fn protocol_of(&self, peer: NodeId) -> u32 {
        self.greetings().get(&peer).map_or(0, Greeting::protocol)
    }

    /// Returns whether a peer's release supports filtered reads and conditional appends, or `None` if the peer is not
    /// currently trusted.
    pub(crate) fn knows_filters(&self, peer: NodeId) -> Option<bool> {
        self.greetings()
            .get(&peer)
            .map(|greeting| greeting.protocol() >= 1 || mutant!(self.io, old_peer_gets_filters))
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        Arc::clone(&lock(&self.layout))
    }

    /// Sends this node's greeting and asks for one in reply. If it is lost, one of the two nodes retries.
    pub(crate) fn greet(&self, peer: NodeId) {
        self.link.try_send(peer, Class::Rpc, self.own_greeting().encode()).unwrap_or_default();
    }

    /// Queues a committed node table, to be saved and adopted if it is newer than the current one.
    pub(crate) fn offer(&self, table: Table) {
        let mut offered = lock(&self.offer.0);
        if offered.as_ref().is_none_or(|offered| table.follows(offered)) {
            *offered = Some(table);
            self.offer.1.notify_one();
        }
    }

    /// Waits for a node table that `offer` has queued. Only one task may call this at a time. Cancel-safe.
    pub(crate) async fn offered(&self) -> Table {
        loop {
            self.offer.1.notified().await;
            if let Some(table) = lock(&self.offer.0).take() {
                return table;
            }
        }
    }

    /// Starts using the node table that `trust` has saved: updates the peers and the target placement, and stops the
    /// replicas if this node was removed.
    pub(crate) fn set_table(&self, trust: &Trust) {
        let (table, before) = (trust.table(), self.layout());
        for old in before.table.rows.iter().filter(|it| !table.knows(it.node(), it.incarnation)) {
            let what = if table.row(old.node()).is_some() { "replaced" } else { "removed" };
            tracing::info!("node {} was {what}", index_of(old.node()));
            if old.node() != self.id() {
                self.lose(old.node());
                self.peers().remove(&old.node());
            }
        }
        for row in &table.rows {
            let (node, state) = (row.node(), row.state);
            if before.table.row(node).is_none_or(|old| old.state != state) {
                tracing::info!("node {} is {}", index_of(node), state.name());
            }
            if let Some(zone) =
                table.zone_of(node).filter(|it| before.table.zone_of(node) != Some(it))
            {
                tracing::info!("node {} is in zone {}", index_of(node), zone.as_str());
            }
            self.peers().entry(node).or_insert(NodeView::unheard(node, state)).state = state;
        }
        *lock(&self.layout) = Arc::new(Layout::new(table.clone()));
        self.greeting().set_table(table);
        self.decide_on_salts();
        if !trust.is_member() {
            self.io.mark(site!("node.removed"));
            self.dismissed.cancel();
            self.removed.cancel();
        }
    }

    /// Starts the tasks of a replica, which run until it is retired.
    pub(crate) fn run_replica(self: &Arc<Self>, log: ReplicaLog) {
        let Some(mut start) = log.take_start() else { return };
        if mutant!(self.io, vote_forgotten) {
            start.vote = 0;
        }
        if !self.may_hold(&log, start.replica) {
            start.standing = Standing::Forgotten;
        }
        let id = if start.standing == Standing::Forgotten { 0 } else { start.replica };
        let (key, retired) = (log.bucket_id().into(), self.dismissed.child_token());
        let handle = ReplicaHandle::new(log, id, retired.clone());
        self.replicas.add(Arc::clone(&handle));
        self.mind("fresh", key, Arc::clone(self).keep_fresh(Arc::clone(&handle)));
        let mend = Arc::clone(self).look_after(Arc::clone(&handle));
        self.mind(
            "mend",
            key,
            async move { retired.run_until_cancelled(mend).await.unwrap_or(()) },
        );
        let body = Arc::clone(self).take_part(handle, start);
        self.io.spawner().spawn(TaskName { role: "replica", key }, Box::pin(body));
    }

    /// Whether a replica's stored state can belong to this cluster. State that was written for a single server, for
    /// example by a repair, would make the replica elect itself as a second leader.
    fn may_hold(&self, log: &ReplicaLog, id: u64) -> bool {
        let (members, bucket) = (log.members_at_start(), usize::from(log.bucket_id()));
        let voters = members.voters.iter().copied().map(node_of);
        let is_first = |first: &Vec<NodeId>| voters.eq(first.iter().copied());
        node_of(id) == self.id()
            && (members.number > 0 || self.first_holders.get(bucket).is_some_and(is_first))
    }

    /// Repairs a replica if necessary, and then runs its driver.
    async fn take_part(self: Arc<Self>, handle: Arc<ReplicaHandle>, start: LogStart) {
        let retired = handle.retired.clone();
        let whole = retired.run_until_cancelled(self.make_whole(&handle, start)).await;
        let Some(start) = whole.flatten() else { return };
        let (io, link) = (self.io.clone(), Arc::clone(&self.link));
        let turn = Turn::new(Arc::clone(&self.load));
        let driver =
            Driver::new(io, handle, link, turn, &start, self.layout().table.charter.seed());
        drop(self); // dropping `Shared` stops the driver, so do not keep it alive
        driver.run(retired).await;
    }

    /// Uses other nodes' copies to repair any log corruption that was found at startup. Returns `None` if the replica
    /// must stay suspended.
    async fn make_whole(&self, handle: &ReplicaHandle, mut start: LogStart) -> Option<LogStart> {
        let bucket = handle.log.bucket_id();
        while start.terms.is_empty() && handle.id != 0 {
            // The index at which a term starts is unknown because of a corrupt entry. Retry until the repair task has
            // fixed the entry.
            match handle.log.terms(&start).await {
                Ok(terms) => start.terms = terms,
                Err(error) => {
                    self.io.mark(site!("replica.terms_hidden"));
                    tracing::warn!(bucket, %error, "failed to read the log; the replica is suspended until the corrupt entry is repaired from another node");
                    self.io.sleep(MEND_AGAIN).await;
                }
            }
        }
        match &start.standing {
            Standing::Sound => Some(start),
            Standing::Damaged { cause } => {
                tracing::warn!(bucket, %cause, "the end of the log is corrupt or missing; the replica is suspended while it is repaired from the leader");
                let refilled = self.refill(handle, start).await;
                if let Err(cause) = &refilled {
                    tracing::error!(bucket, %cause, "failed to repair the replica; it stays suspended. Check the disk, then restart this node");
                }
                refilled.ok()
            }
            Standing::Forgotten => {
                tracing::error!(
                    bucket,
                    "the replica's `state` file (its Raft votes) is missing or unusable; the replica is suspended until the leader adds it again. This is automatic if the other voters form a quorum; otherwise see `sierradb recover`"
                );
                None
            }
        }
    }

    /// Spawns a task that handles a peer's request, and cancels it after `CALL_TIMEOUT`.
    pub(crate) fn serve(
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
        self.mind(role, peer.0.into(), body);
    }

    /// Spawns a task that is cancelled when the node stops.
    pub(crate) fn mind(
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
