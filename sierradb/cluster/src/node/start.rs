//! Starts a node: opens the replicas in its data directory, and obtains a node table if it has none.
//!
//! Replica ids come from the cluster's bootstrap or from a leader, never from the configuration of a later startup. So
//! a replica that has lost its state is never recreated under its old id.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use sierradb::internal::replica::{Members, ReplicaLog};
use sierradb::internal::{Engine, Feature};
use sierradb::{DatabaseOptions, OpenError};
use sierradb_io::{ClusterLink, Io, LinkEpoch, NodeId, Shutdown};
use uuid::Uuid;

use super::bootstrap::{JoinError, JoiningNode, initial_table, record_founders};
use super::{BootstrapMode, Node, NodeOptions};
use crate::base::node_index;
use crate::peers::{ClusterFile, PeerTrust, random_id};
use crate::topology::{ClusterSpec, NodeTable};

/// The cluster membership that is recorded in a data directory.
#[derive(Debug, Clone)]
pub struct StoredMembership {
    /// The node id.
    pub node: NodeId,
    /// The random id of the directory.
    pub incarnation: Uuid,
    /// Whether the directory is or was a member. Otherwise it has only started to join.
    pub is_member: bool,
    /// Whether the cluster has other members.
    pub has_peers: bool,
    /// Whether the node table has ever changed.
    pub has_changed: bool,
    /// Whether an existing cluster lists a different data directory for this node, so that this directory is waiting to
    /// replace it.
    pub is_replacement: bool,
    /// Whether the directory has learned that its node was removed from the cluster.
    pub is_removed: bool,
    /// Whether the directory was created only to enter an existing cluster, and has not done so yet.
    pub is_placeholder: bool,
    /// Whether the directory has joined a cluster that existed before.
    pub has_joined: bool,
    /// The cluster's name. Older releases record it only when joining, and only if it is not the default.
    pub cluster_name: Option<String>,
    /// Whether the last startup had the cluster name in its settings. Older releases do not record this.
    pub is_cluster_name_set: bool,
    /// The seeds of the last startup that had any. Older releases do not record them.
    pub seeds: Vec<String>,
    /// The transport key of each other member; empty if it has not presented one.
    pub peer_keys: BTreeMap<NodeId, String>,
    /// The recorded cluster addresses of the other members.
    pub peer_addresses: Vec<String>,
    /// The fixed settings of the directory's cluster; `None` if the directory is not a member yet, or if release 0.4.0
    /// wrote the record.
    pub charter: Option<ClusterSpec>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node could not join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// A node whose directory is open, and that has no links yet.
pub struct OpenNode {
    io: Io,
    options: NodeOptions,
    database: Engine,
    logs: Vec<ReplicaLog>,
    record: ClusterFile,
    charter: ClusterSpec,
}

impl Node {
    /// Reads the cluster membership recorded in `dir`, if any. Changes nothing.
    ///
    /// # Errors
    /// Fails with a [`JoinError`] if the record is unreadable, the directory is a stale copy, or a recovery has not
    /// finished.
    pub async fn stored_membership(
        io: &Io,
        dir: &Path,
    ) -> Result<Option<StoredMembership>, JoinError> {
        let Some(record) = load_cluster_file(io, dir).await? else { return Ok(None) };
        let node = NodeId(record.node);
        let key_of =
            |peer: NodeId| Some((peer, record.members.get(&peer.0.to_string())?.key.clone()));
        let (peers, addresses): (Vec<_>, Vec<_>) = record.peers().into_iter().unzip();
        let peer_keys = peers.into_iter().filter_map(key_of).collect();
        let row = record.table.as_ref().and_then(|table| table.row(node));
        Ok(Some(StoredMembership {
            node,
            incarnation: record.incarnation,
            is_member: record.has_cluster(),
            has_peers: record.incarnations().keys().any(|it| *it != node.0),
            has_changed: record.table.as_ref().is_some_and(|table| table.version > 0),
            is_replacement: record.is_stand_in,
            is_removed: record.table.as_ref().is_some_and(|table| table.row(node).is_none()),
            is_placeholder: !record.has_cluster()
                && (record.is_placeholder || record.is_stand_in || record.node == 0),
            has_joined: row.is_some_and(|row| !row.is_founder),
            cluster_name: record.cluster_name,
            is_cluster_name_set: record.is_cluster_name_set,
            seeds: record.seeds,
            peer_keys,
            peer_addresses: addresses.into_iter().filter(|it| !it.is_empty()).collect(),
            charter: record.table.map(|table| table.charter),
        }))
    }

    /// Opens `dir`, which belongs to no cluster, to check that it is empty and so could join one.
    ///
    /// # Errors
    /// Fails with [`JoinError::NotEmpty`] if it holds log entries.
    pub async fn require_empty(io: &Io, dir: &Path) -> Result<(), StartError> {
        let Some(options) = Engine::sizes_of(io, dir).await? else { return Ok(()) };
        open_empty(io, dir, options).await?.close().await;
        Ok(())
    }

    /// Deletes the replicas of a single server without events, so that a founder can create them with other voters.
    /// Those of an interrupted founding stay.
    ///
    /// # Errors
    /// Fails with a [`StartError`], after releasing the directory lock. Repeating the call continues the work.
    pub async fn remove_empty_replicas(io: &Io, dir: &Path) -> Result<(), StartError> {
        let Some(options) = Engine::sizes_of(io, dir).await? else { return Ok(()) };
        let members = Members { own: 0, voters: BTreeMap::new() };
        let (database, mut logs) =
            Engine::open_all_replicas(io.clone(), dir, options, members).await?;
        logs.retain(|log| log.is_empty() && log.members_at_start().voters == [1]);
        let buckets: Vec<u16> = logs.into_iter().map(|log| log.bucket_id()).collect();
        let removed = async {
            for bucket_id in buckets {
                database.remove_replica(bucket_id).await?;
            }
            Ok(())
        };
        let removed = removed.await;
        database.close().await;
        removed
    }

    /// Prepares the empty directory `dir` to join a cluster as `incarnation`. This proves that it can be locked and
    /// written before it gets a node id, and lets an interrupted join ask for the same id again.
    ///
    /// # Errors
    /// Fails with a [`StartError`], after releasing the directory lock.
    pub async fn prepare_to_join(
        io: &Io,
        dir: &Path,
        options: DatabaseOptions,
        incarnation: Uuid,
    ) -> Result<(), StartError> {
        let database = open_empty(io, dir, options).await?;
        let stored = match load_cluster_file(io, dir).await {
            Ok(None) => {
                let record = ClusterFile::new(NodeId(0), incarnation);
                record.store_with_lock(io, dir, database.clone()).await.map_err(JoinError::from)
            }
            found => found.map(drop),
        };
        database.close().await;
        Ok(stored?)
    }

    /// Makes the directory of a removed node an empty one that waits for a cluster. This deletes the replicas that it
    /// held when it was last up, so the caller must have seen that its cluster goes on without it.
    ///
    /// # Errors
    /// Fails with a [`StartError`], after releasing the directory lock. Repeating the call continues the work.
    pub async fn reset_removed(io: &Io, dir: &Path) -> Result<(), StartError> {
        let Some(options) = Engine::sizes_of(io, dir).await? else { return Ok(()) };
        let members = Members { own: 0, voters: BTreeMap::new() };
        let (database, logs) = Engine::open_all_replicas(io.clone(), dir, options, members).await?;
        let buckets: Vec<u16> = logs.into_iter().map(|log| log.bucket_id()).collect();
        let reset = async {
            // Check again, because the directory was not locked when the caller read its record.
            if !Self::stored_membership(io, dir).await?.is_some_and(|it| it.is_removed) {
                return Ok(());
            }
            for bucket_id in buckets {
                database.remove_replica(bucket_id).await?;
            }
            let mut record = ClusterFile::new(NodeId(0), random_id(io));
            record.is_stand_in = true;
            Ok(record.store_with_lock(io, dir, database.clone()).await.map_err(JoinError::from)?)
        };
        let reset = reset.await;
        database.close().await;
        reset
    }

    /// Opens the directory of node `own`.
    ///
    /// # Errors
    /// Fails with a [`StartError`], after releasing the directory lock.
    pub async fn open(io: Io, own: NodeId, options: NodeOptions) -> Result<OpenNode, StartError> {
        let (dir, found) = (&options.dir, load_cluster_file(&io, &options.dir).await?);
        let configured = options.cluster_spec(&io);
        let member = found.as_ref().filter(|record| record.has_cluster());
        if let Some(record) = member {
            check_member(record, own, &options, &configured)?;
        }
        let table = member.and_then(|record| record.table.as_ref());
        let charter = table.map_or(configured, |table| table.charter.clone());
        let members = initial_replicas(own, table, &options, &charter);
        let settings = options.database.clone();
        let (database, logs) =
            Engine::open_all_replicas(io.clone(), dir, settings, members).await?;
        let record = ClusterFile::new(own, random_id(&io));
        let mut node = OpenNode { io, options, database, logs, record, charter };
        match node.record_startup(found).await {
            Ok(()) => Ok(node),
            Err(error) => {
                node.database.close().await;
                Err(error)
            }
        }
    }

    /// Opens the directory of a node, joins the cluster and starts the replicas.
    ///
    /// # Errors
    /// Fails with a [`StartError`] if opening or joining fails.
    pub async fn start(
        io: Io,
        link: Arc<dyn ClusterLink>,
        options: NodeOptions,
    ) -> Result<Self, StartError> {
        Self::open(io, link.local(), options).await?.join(link).await
    }
}

impl OpenNode {
    /// Returns the cluster id.
    pub fn cluster_id(&self) -> u128 {
        self.charter.cluster.as_u128()
    }

    /// Returns the local database.
    pub fn database(&self) -> &Engine {
        &self.database
    }

    /// Joins the cluster and starts the replicas. A founder waits for all other founders, and an empty replacement
    /// directory waits for an operator.
    ///
    /// # Errors
    /// Fails with a [`StartError`], after releasing the directory lock.
    pub async fn join(self, link: Arc<dyn ClusterLink>) -> Result<Node, StartError> {
        self.join_until(link, &Shutdown::new()).await
    }

    /// Like [`join`](Self::join), but waits for other nodes only until `stop` is cancelled.
    ///
    /// # Errors
    /// Fails with [`OpenError::Interrupted`] in that case, after closing the database.
    pub async fn join_until(
        mut self,
        link: Arc<dyn ClusterLink>,
        stop: &Shutdown,
    ) -> Result<Node, StartError> {
        // Release 0.4.0 stores no table. Derive one, but do not save it yet: the settings of this startup may be wrong.
        let is_table_derived = self.record.has_cluster() && self.record.table.is_none();
        if is_table_derived {
            self.record.set_table(initial_table(&self.charter, &self.record.incarnations()));
        }
        link.set_peers(&self.peers());
        let trusted = match self.wait_for_membership(link.as_ref(), stop).await {
            Ok(trusted) => trusted,
            Err(error) => {
                self.database.close().await;
                return Err(error);
            }
        };
        let Self { io, options, database, logs, record, .. } = self;
        let mut trust = PeerTrust::new(io.clone(), options.dir.clone(), record, trusted);
        trust.is_table_saved = !is_table_derived;
        Ok(Node::run(io, link, database, logs, trust, &options))
    }

    /// Records this startup, and adopts a node table if one is available without contacting peers. Durable on return.
    async fn record_startup(&mut self, found: Option<ClusterFile>) -> Result<(), StartError> {
        let (own, dir) = (self.record.node, self.options.dir.clone());
        // Reload the record, because `found` was read before the directory was locked.
        if load_cluster_file(&self.io, &dir).await? != found {
            return Err(OpenError::Locked { dir }.into());
        }
        self.record = found.unwrap_or_else(|| self.record.clone());
        self.record.node = own; // a directory that has not joined yet may change its node id
        self.record.record_startup(&self.io);
        if self.record.table.is_none() && self.charter.identity.is_nil() {
            self.charter.segment_size_bytes = self.database.segment_size_bytes();
            self.charter.max_transaction_bytes = self.database.max_transaction_bytes();
        }
        let is_joining = matches!(self.options.beginning, BootstrapMode::Joining(_));
        if is_joining && !self.record.has_cluster() && self.has_entries() {
            return Err(JoinError::NotEmpty { dir }.into());
        }
        self.adopt_key_rule().await?;
        self.init_order_clock();
        match self.options.beginning.clone() {
            BootstrapMode::Alone { factor } if let Some(table) = &mut self.record.table => {
                if (table.version, table.charter.founders) == (0, 1) {
                    table.charter.factor = factor; // no other node has seen this table yet
                }
            }
            _ if self.record.has_cluster() => {}
            BootstrapMode::Together { .. } => {}
            BootstrapMode::Alone { .. } => {
                let charter =
                    ClusterSpec { identity: self.database.identity(), ..self.charter.clone() };
                self.record
                    .set_table(NodeTable::initial(charter, [self.record.incarnation].into_iter()));
            }
            BootstrapMode::Joining(welcome) => {
                self.record.incarnation = welcome.incarnation;
                self.record.cluster_name = welcome.cluster_name().map(str::to_owned);
                self.record.is_stand_in = true; // until the table lists this directory
                if welcome.is_admitted() {
                    self.adopt_table(welcome.table).await?;
                }
            }
        }
        self.record.is_placeholder = !self.options.may_found && !self.record.has_cluster();
        if let Some(name) = &self.options.confirmed_cluster_name {
            self.record.cluster_name = Some(name.clone());
        }
        self.record.is_cluster_name_set = self.options.is_cluster_name_set;
        // One write has both, because the new seeds would vouch for the old addresses at the next startup.
        if self.options.forgets_addresses {
            self.record.members.values_mut().for_each(|it| it.address.clear());
        }
        if !self.options.seeds.is_empty() {
            self.record.seeds.clone_from(&self.options.seeds);
        }
        Ok(self.save_cluster_file().await?)
    }

    async fn save_cluster_file(&self) -> Result<(), JoinError> {
        Ok(self.record.store_with_lock(&self.io, &self.options.dir, self.database.clone()).await?)
    }

    /// Makes the data directory use its cluster's partition key rule. A cluster that is created from a single directory
    /// adopts that directory's rule instead.
    async fn adopt_key_rule(&mut self) -> Result<(), StartError> {
        let (is_formed, dir) = (self.record.has_cluster(), self.options.dir.clone());
        match self.options.beginning {
            BootstrapMode::Alone { .. } if !is_formed => {
                self.charter.adopt_key_rule(&self.database)
            }
            BootstrapMode::Together { .. } => {}

            BootstrapMode::Alone { .. } | BootstrapMode::Joining(_) => {}
        }
        let [own, wanted] =
            [self.database.key_rule(), self.charter.key_rule()].map(Feature::of_key_rule);
        if own == wanted {
            return Ok(());
        }
        // The cluster's rule can be adopted only by an empty directory, or by a member that lost the rule when its
        // manifest was rebuilt.
        if own.is_some() || !is_formed && self.has_entries() {
            return Err(JoinError::OtherKeyRule { dir }.into());
        }
        Ok(self.database.require_features(wanted.map(Into::into).unwrap_or_default()).await?)
    }

    /// Advances the order clock past every append time that `EALL ... ORDERED` may have covered while the database ran
    /// on a single server, so that new events sort after those reads.
    fn init_order_clock(&mut self) {
        match &self.options.beginning {
            BootstrapMode::Joining(welcome) => {
                self.record.raise_initial_clock(welcome.order_clock_ns())
            }
            // A directory without peers may have run as a single server since its last startup as a node.
            _ if self.record.peers().is_empty() => {
                self.record.raise_initial_clock(self.database.newest_event_ns());
            }
            BootstrapMode::Together { .. } | BootstrapMode::Alone { .. } => {}
        }
        self.database.raise_order_clock(self.record.first_order_ns.unwrap_or(0));
    }

    /// If this directory has no node table yet, waits until it has founded or joined a cluster. Returns the links of
    /// peers that need not send another greeting.
    async fn wait_for_membership(
        &mut self,
        link: &dyn ClusterLink,
        stop: &Shutdown,
    ) -> Result<BTreeMap<NodeId, LinkEpoch>, StartError> {
        if self.record.table.is_some() {
            return Ok(BTreeMap::new());
        }
        let applicant = JoiningNode {
            io: &self.io,
            database: &self.database,
            link,
            options: &self.options,
            charter: &self.charter,
            peers: self.peers().into_iter().map(|(node, _)| node).collect(),
            has_entries: self.has_entries(),
            record: &mut self.record,
        };
        let (table, met) =
            applicant.wait_for_membership(stop).await?.ok_or(OpenError::Interrupted)?;
        self.adopt_table(table).await?;
        let trusted = record_founders(&mut self.record, met);
        self.save_cluster_file().await?;
        link.set_peers(&self.peers());
        Ok(trusted)
    }

    /// Adopts `table` as the node table; the caller must then save the `cluster` file. Unless this node is a founding
    /// node, also deletes the replicas that it has opened, because their ids are reserved for the founding nodes'
    /// replicas.
    async fn adopt_table(&mut self, table: NodeTable) -> Result<(), OpenError> {
        if !table.row(NodeId(self.record.node)).is_some_and(|row| row.is_founder) {
            let logs = std::mem::take(&mut self.logs).into_iter();
            for bucket_id in logs.map(|log| log.bucket_id()).collect::<Vec<_>>() {
                self.database.remove_replica(bucket_id).await?;
            }
        }
        self.record.set_table(table);
        (self.record.is_stand_in, self.record.is_access_unchecked) = (false, true);
        self.record.is_placeholder = false;
        if let BootstrapMode::Joining(welcome) = &self.options.beginning
            && let Some(member) = self.record.member_mut(NodeId(welcome.from))
        {
            member.address.clone_from(&welcome.address);
        }
        Ok(())
    }

    fn has_entries(&self) -> bool {
        self.logs.iter().any(|log| !log.is_empty())
    }

    /// Returns the other nodes, each with its address, or an empty string if the address is unknown.
    fn peers(&self) -> Vec<(NodeId, String)> {
        let peers: Vec<(NodeId, String)> = match (&self.record.table, &self.options.beginning) {
            (Some(_), _) => self.record.peers(),
            (None, BootstrapMode::Joining(welcome)) => {
                let is_host = |node: NodeId| node.0 == welcome.from;
                let address =
                    |it| if is_host(it) { welcome.address.clone() } else { String::new() };
                welcome.table.rows.iter().map(|row| (row.node(), address(row.node()))).collect()
            }
            (None, _) => self.charter.founders().map(|node| (node, String::new())).collect(),
        };
        peers.into_iter().filter(|(node, _)| node.0 != self.record.node).collect()
    }
}

async fn open_empty(io: &Io, dir: &Path, options: DatabaseOptions) -> Result<Engine, StartError> {
    let members = Members { own: 0, voters: BTreeMap::new() };
    let (database, logs) = Engine::open_all_replicas(io.clone(), dir, options, members).await?;
    if logs.iter().all(ReplicaLog::is_empty) {
        return Ok(database);
    }
    database.close().await;
    Err(JoinError::NotEmpty { dir: dir.to_owned() }.into())
}

async fn load_cluster_file(io: &Io, dir: &Path) -> Result<Option<ClusterFile>, JoinError> {
    match ClusterFile::load(io, dir).await? {
        Some(record) if record.is_recovering => Err(JoinError::Recovering { dir: dir.to_owned() }),
        Some(record) if record.is_outrun => {
            Err(JoinError::StaleCopy { dir: dir.to_owned(), node: node_index(NodeId(record.node)) })
        }
        found => Ok(found),
    }
}

/// Checks that a member's directory matches the node id and settings that it is started with.
fn check_member(
    record: &ClusterFile,
    own: NodeId,
    options: &NodeOptions,
    configured: &ClusterSpec,
) -> Result<(), JoinError> {
    let (dir, node) = (options.dir.clone(), node_index(NodeId(record.node)));
    if record.node != own.0 {
        return Err(JoinError::OtherNode { dir, found: node, expected: node_index(own) });
    }
    if let Some((table, name)) = record.table.as_ref().zip(options.name.clone())
        && let Some(owner) = table.names.owner(&name).filter(|owner| *owner != own)
    {
        return Err(JoinError::NameTaken { dir, name, owner: node_index(owner), node });
    }
    let is_together = matches!(options.beginning, BootstrapMode::Together { .. });
    let fits = match &record.table {
        Some(table) if !table.has_incarnation(own, record.incarnation) => {
            return Err(JoinError::Removed { dir, node });
        }
        Some(table) => !is_together || table.charter.cluster == configured.cluster,
        None => is_together && record.members.len() == usize::from(configured.founders),
    };
    fits.then_some(()).ok_or(JoinError::OtherSettings { dir })
}

/// Returns the buckets for which this node must have a replica with its initial replica id, and their voters. Once the
/// node has a `table`, only unreplicated buckets qualify, because their Raft state can be rebuilt from their log.
fn initial_replicas(
    own: NodeId,
    table: Option<&NodeTable>,
    options: &NodeOptions,
    charter: &ClusterSpec,
) -> Members {
    let is_fixed = |holders: &Vec<NodeId>| match table {
        Some(table) => table.version == 0 && *holders == [own],
        None => holders.contains(&own) && !matches!(options.beginning, BootstrapMode::Joining(_)),
    };
    let buckets = (0..).zip(charter.initial_placement()).filter(|(_, holders)| is_fixed(holders));
    let ids = |holders: Vec<NodeId>| holders.into_iter().map(|node| node.0.into()).collect();
    Members { own: own.0.into(), voters: buckets.map(|(it, holders)| (it, ids(holders))).collect() }
}

#[cfg(test)]
mod tests {
    use sierradb::internal::replica::Standing;
    use sierradb_io::sim::{
        CrashKind, CrashPoint, MetadataOrder, SectorWrites, SimConfig, SimHost, run_with,
        search_size,
    };

    use super::*;

    const DIR: &str = "/data";

    /// Opens the directory in the same way as a server that starts as a cluster's first node. Unless the directory is
    /// already a member, first checks that it is empty.
    async fn start_first_node(host: &SimHost, io: &Io) -> Result<(), StartError> {
        let (dir, expected) = (Path::new(DIR), [0, 1].map(|it| (1, expected_standing(host, it))));
        if !Node::stored_membership(io, dir).await?.is_some_and(|it| it.is_member) {
            Node::require_empty(io, dir).await?;
        }
        let database = DatabaseOptions {
            partition_count: 2,
            bucket_count: 2,
            segment_size_bytes: 64 << 10,
            min_free_bytes: 0,
            ..DatabaseOptions::default()
        };
        let options =
            NodeOptions::new(dir.to_owned(), database, BootstrapMode::Alone { factor: 3 });
        let node = Node::open(io.clone(), NodeId(1), options).await?;
        let starts = node.logs.iter().map(|log| log.take_start().unwrap());
        let starts = starts.map(|start| (start.replica, start.standing));
        assert_eq!(starts.collect::<Vec<_>>(), expected);
        node.database.close().await;
        Ok(())
    }

    /// Returns the expected state of a bucket's log: sound if its segment header is all zeros, and otherwise damaged.
    /// These tests never write a header, but a disk that tears sectors can leave garbage there while the segment is
    /// zero-filled. Recovery must report the garbage, because it looks like bit rot in the first acknowledged batch.
    fn expected_standing(host: &SimHost, bucket: u16) -> Standing {
        let segment = host.current_image(format!("{DIR}/buckets/{bucket:05}/0000000001.seg"));
        if segment.is_none_or(|bytes| bytes.iter().take(64).all(|byte| *byte == 0)) {
            return Standing::Sound;
        }
        assert_eq!(host.config().sectors, SectorWrites::Torn);
        let cause = "the segment header is corrupt in segment 1 at offset 0".to_owned();
        Standing::Damaged { cause }
    }

    /// Cuts the power at disk operation number `operation` in two consecutive startups, and then starts normally.
    /// Returns true if the first startup was interrupted.
    async fn interrupt_first_starts(host: SimHost, operation: u64) -> Result<bool, StartError> {
        for attempt in 0..2 {
            let io = host.boot();
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            let started = host.until_crash(start_first_node(&host, &io)).await;
            if host.is_up() {
                return started.transpose().map(|_| attempt > 0);
            }
        }
        start_first_node(&host, &host.boot()).await.map(|()| true)
    }

    #[test]
    fn a_first_node_finishes_creating_its_directory_after_a_power_loss() {
        let disks = |seed| [SectorWrites::Atomic, SectorWrites::Torn].map(|it| (seed, it));
        for (seed, sectors) in (0..search_size(2, 20)).flat_map(disks) {
            let metadata =
                if seed % 2 == 0 { MetadataOrder::Journal } else { MetadataOrder::Loose };
            for operation in 1.. {
                let config = SimConfig { metadata, sectors, ..SimConfig::default() };
                let seed = seed * 1_000 + operation;
                let hit = run_with(seed, config, |host| interrupt_first_starts(host, operation));
                if !hit.unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
                    assert!(operation > 20, "a startup has more disk operations than {operation}");
                    break;
                }
            }
        }
    }

    #[test]
    fn a_first_node_replaces_a_state_file_whose_first_write_was_lost_or_torn() {
        for content in [&[][..], &[0; 8192], &[7; 8192]] {
            run_with(1, SimConfig::default(), |host| async move {
                start_first_node(&host, &host.boot()).await.unwrap();
                host.kill();
                for (path, _) in host.files() {
                    let is_later =
                        path.starts_with("/data/buckets/00000") || path.ends_with("cluster");
                    assert!(!is_later || host.remove_file(path));
                }
                let state = "/data/buckets/00000/state";
                host.put_file(state, content);
                start_first_node(&host, &host.boot()).await.unwrap();
                assert_ne!(host.durable_image(state).unwrap(), content);
            });
        }
    }
}
