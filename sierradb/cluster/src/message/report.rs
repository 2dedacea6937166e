//! The replica status report that each node sends to all other nodes.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sierradb::internal::replica::Membership;

use crate::base::Reserved;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// A random id of the sender's process.
    pub(crate) life: u64,
    pub(crate) table_version: u64,
    /// The sender's replicas, sorted by bucket.
    pub(crate) replicas: Vec<ReplicaReport>,
    /// The log size in bytes, by bucket, for replicas that are learners or have learners.
    pub(crate) log_bytes: BTreeMap<u16, u64>,
    /// The sender's disk problems.
    pub(crate) disk: DiskProblems,
    /// The buckets whose logs are corrupt and could not be repaired so far.
    pub(crate) corrupt: Vec<u16>,
}

/// The problems of a node's disk. The default means that it has none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DiskProblems {
    /// If free disk space is too low for appends: the free bytes and the required bytes.
    pub(crate) shortage: Option<(u64, u64)>,
    /// The buckets whose logs cannot grow because the disk is full.
    pub(crate) out_of_space: Vec<u16>,
    /// The buckets whose replicas have stored nothing for a long time, although entries are waiting.
    pub(crate) stuck: Vec<u16>,
    /// Maps a bucket to its last log index, if this node leads it and refuses appends because most voters have full
    /// disks. Voters may use their reserved disk space to store entries up to that index.
    pub(crate) reserve_grants: BTreeMap<u16, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) bucket_id: u16,
    pub(crate) id: u64,
    /// The bucket membership in effect on the replica. It is always committed, because a membership change takes effect
    /// only after it commits.
    #[serde(serialize_with = "encode_members", deserialize_with = "decode_members")]
    pub(crate) members: Membership,
    /// Set if the replica is the leader.
    pub(crate) lead: Option<LeaderReport>,
}

/// The part of a report that only a leader sends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    pub(crate) term: u64,
    /// Whether the leader accepts appends, which implies that no membership change is in progress.
    pub(crate) is_planning: bool,
    /// The learners that their nodes have not created yet, as pairs of replica id and process startup id. Only the
    /// process with that startup id may create the learner: after a restart, the node might already have held that
    /// replica and lost its Raft votes.
    pub(crate) invitations: Vec<(u64, u64)>,
    pub(crate) movement: Option<MoveProgress>,
}

/// The progress of a bucket's move to its target placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The current stage.
    pub stage: MoveStage,
    /// The id of the node that the stage concerns, counted from 1; 0 if there is none.
    pub node: u32,
    /// The number of entries in the log.
    pub entries: u64,
    /// The number of entries still to copy, summed over all learners.
    pub entries_left: u64,
    /// The recent copy rate.
    pub bytes_per_second: u64,
    /// The copy progress in bytes, which each node computes from the reports. `None` if a node involved has not
    /// reported its log size.
    #[serde(skip)]
    pub bytes: Option<CopyBytes>,
}

/// The number of bytes that the learners of a bucket must copy, summed over all learners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyBytes {
    /// The size of the leader's log multiplied by the number of learners.
    pub total: u64,
    /// The bytes that remain to be copied.
    pub left: u64,
}

/// The stage of a bucket's move to its target placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// A learner is being added on a node.
    Adding,
    /// A learner is receiving the log.
    Copying,
    /// A learner is being promoted to voter.
    Promoting,
    /// The leader is transferring leadership before its own removal.
    HandingOver,
    /// A replica is being removed.
    Removing,
    /// A learner is caught up, and will be promoted once a third node joins.
    Learning,
    /// The learner's node has not started copying this bucket yet.
    Queued,
    /// A node that is needed is down.
    AwaitsNode,
    /// Too few voters are caught up.
    AwaitsMajority,
    /// Never occurs.
    Reserved(Reserved),
    /// The bucket has no leader, or its leader has not seen the latest node table.
    AwaitsLeader,
    /// An operator has paused all moves.
    Paused,
}

impl NodeReport {
    pub(crate) fn has_replica(&self, bucket_id: u16, id: u64) -> bool {
        let at = self.replicas.binary_search_by_key(&bucket_id, |held| held.bucket_id);
        at.ok().and_then(|at| self.replicas.get(at)).is_some_and(|held| held.id == id)
    }
}

impl MoveStage {
    /// Returns the step name for applications, and a reason for operators. The `cluster` tool of every release replaces
    /// the words "the node" in a reason with the number of the node.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Adding => ("adding", "the node is getting a new replica"),
            Self::Copying => ("copying", "the node is receiving the log"),
            Self::Promoting => ("promoting", "the node is becoming a voter"),
            Self::HandingOver => ("handing_over", "the node is taking over as leader"),
            Self::Removing => ("removing", "the replica on the node is being removed"),
            Self::Learning => ("learning", "the node has a copy; it votes once another node joins"),
            Self::Queued => ("waiting", "the node is queued; it copies other buckets first"),
            Self::AwaitsNode => ("waiting", "the node is down"),
            Self::AwaitsMajority => ("waiting", "too few voters are up and caught up"),
            Self::AwaitsLeader => ("waiting", "the leader has not reported yet"),
            Self::Paused => ("paused", "run `sierradb cluster resume` to continue"),
        }
    }
}

fn encode_members<S: Serializer>(members: &Membership, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(&members.encode())
}

fn decode_members<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Membership, D::Error> {
    let members = Membership::decode(&mut <&[u8]>::deserialize(deserializer)?);
    members.ok_or_else(|| D::Error::custom("invalid bucket membership"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_layout_of_the_previous_release() {
        let members = Membership::first(vec![1, 2, 3]);
        let old = (7_u64, 9_u64, vec![ReplicaReport { bucket_id: 2, id: 1, members, lead: None }]);
        let log_bytes = BTreeMap::from([(2, 1 << 40)]);
        let disk = DiskProblems {
            shortage: Some((1, 2)),
            out_of_space: vec![2],
            stuck: vec![2],
            reserve_grants: [(2, 9)].into(),
        };
        let new = NodeReport {
            life: 7,
            table_version: 9,
            replicas: old.2.clone(),
            log_bytes,
            disk,
            corrupt: vec![2],
        };
        let bytes = postcard::to_vec(&(old, &new.log_bytes, &new.disk, &new.corrupt)).unwrap();
        assert_eq!(postcard::to_vec(&new).unwrap(), bytes);
        assert_eq!(postcard::from_bytes(&bytes), Ok(new));
        assert_eq!(postcard::to_vec(&MoveStage::Paused).unwrap(), [11]);
    }
}
