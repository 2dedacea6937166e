//! Replies of ECLUSTER.

use crate::PartitionId;
use crate::reply::fields::{Fields, ReplyError, read_each};
use crate::value::Value;

/// Reply of `ECLUSTER STATUS`: the cluster as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The id of the cluster, the same on all nodes. It is usually a hash of the settings that all nodes must agree on.
    pub cluster_id: String,
    /// Name of the cluster.
    pub name: String,
    /// The id of the node that replied.
    pub node_id: u16,
    /// The number of nodes that the replying node can reach, including itself.
    pub nodes_up: u16,
    /// The number of nodes in the cluster.
    pub nodes_total: u16,
    /// The replication factor: how many nodes hold each bucket.
    pub factor: u16,
    /// Number of buckets.
    pub buckets: u16,
    /// The number of buckets that have no leader, and so accept no appends.
    pub without_leader: u16,
    /// The number of replicas on the replying node that are suspended because their log is corrupt.
    pub quarantined: u16,
    /// Whether every bucket has a leader.
    pub is_ready: bool,
}

/// One node in the reply to `ECLUSTER NODES`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNode {
    /// The id of the node.
    pub node_id: u16,
    /// The address that clients connect to. It is empty until the replying node has learned it.
    pub client_address: String,
    /// `up`, `down` or `refused`.
    pub status: String,
    /// The reason for the status `refused`, and otherwise empty.
    pub reason: String,
    /// The number of times that the node has started.
    pub boot: u64,
    /// The number of buckets that the node leads.
    pub leaders: u16,
    /// The number of bucket replicas that the node holds.
    pub replicas: u16,
}

/// One bucket and its leader in the reply to `ECLUSTER LEADERS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketLeader {
    /// The id of the bucket.
    pub bucket: u16,
    /// The leader's node id, if there is a leader.
    pub leader: Option<u16>,
    /// The address at which clients can reach the leader.
    pub client_address: String,
}

/// One bucket in the reply to `ECLUSTER PARTITIONS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketState {
    /// The id of the bucket.
    pub bucket: u16,
    /// The partitions that the bucket stores.
    pub partitions: Vec<PartitionId>,
    /// The leader's Raft term.
    pub term: Option<u64>,
    /// The leader's node id, if there is a leader.
    pub leader: Option<u16>,
    /// The index of the last log entry that is committed and visible on the replying node.
    pub commit: u64,
    /// The replicas of the bucket.
    pub replicas: Vec<ReplicaState>,
}

/// A node's copy of a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaState {
    /// The node that holds the replica.
    pub node_id: u16,
    /// `leader` or `follower`.
    pub state: String,
    /// The index of the last log entry that the replica is known to have. Only the leader reports it.
    pub matched: Option<u64>,
}

fn optional_number<N: TryFrom<i64>>(value: &Value) -> Result<Option<N>, ReplyError> {
    match value {
        Value::Null => Ok(None),
        value => value.number().map(Some),
    }
}

impl ClusterStatus {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            cluster_id: fields.get("cluster_id")?.text()?.to_owned(),
            name: fields.get("name")?.text()?.to_owned(),
            node_id: fields.get("node_id")?.number()?,
            nodes_up: fields.get("nodes_up")?.number()?,
            nodes_total: fields.get("nodes_total")?.number()?,
            factor: fields.get("factor")?.number()?,
            buckets: fields.get("buckets")?.number()?,
            without_leader: fields.get("without_leader")?.number()?,
            quarantined: fields.get("quarantined")?.number()?,
            is_ready: fields.get("ready")?.boolean()?,
        })
    }
}

impl ClusterNode {
    /// Decodes one element of the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is not a map with the fields of a node.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            node_id: fields.get("node_id")?.number()?,
            client_address: fields.get("client_address")?.text()?.to_owned(),
            status: fields.get("status")?.text()?.to_owned(),
            reason: fields.get("reason")?.text()?.to_owned(),
            boot: fields.get("boot")?.number()?,
            leaders: fields.get("leaders")?.number()?,
            replicas: fields.get("replicas")?.number()?,
        })
    }
}

impl BucketLeader {
    /// Decodes one element of the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is not a map with a bucket and its leader.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            bucket: fields.get("bucket")?.number()?,
            leader: optional_number(fields.get("leader")?)?,
            client_address: fields.get("client_address")?.text()?.to_owned(),
        })
    }
}

impl BucketState {
    /// Decodes one element of the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is not a map with the fields of a bucket.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let partition = |it: &Value| it.number().map(PartitionId::new);
        Ok(Self {
            bucket: fields.get("bucket")?.number()?,
            partitions: read_each(fields.get("partitions")?, partition)?,
            term: optional_number(fields.get("term")?)?,
            leader: optional_number(fields.get("leader")?)?,
            commit: fields.get("commit")?.number()?,
            replicas: read_each(fields.get("replicas")?, ReplicaState::read)?,
        })
    }
}

impl ReplicaState {
    fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            node_id: fields.get("node_id")?.number()?,
            state: fields.get("state")?.text()?.to_owned(),
            matched: optional_number(fields.get("match")?)?,
        })
    }
}
