//! The report on its replicas that each node sends to all others, once a cluster has changed or needs to, and while
//! its disk has a problem.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sierradb::replica::Membership;

/// All that a node holds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Names this start of its process.
    pub(crate) life: u64,
    pub(crate) table_version: u64,
    /// By bucket.
    pub(crate) replicas: Vec<Held>,
    /// The size of its log in bytes, by bucket, for replicas that learn or have learners. Release 0.5.0 neither sends
    /// nor reads this field.
    #[serde(deserialize_with = "if_there")]
    pub(crate) log_bytes: BTreeMap<u16, u64>,
    /// Releases before 0.7.0 neither send nor read this field.
    #[serde(deserialize_with = "if_there")]
    pub(crate) disk: DiskTrouble,
}

/// The problems of a node's disk. The default means that it has none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DiskTrouble {
    /// The free bytes and the bytes that appends need, if there are too few.
    pub(crate) shortage: Option<(u64, u64)>,
    /// The buckets whose logs have had to stop growing.
    pub(crate) out_of_space: Vec<u16>,
    /// The buckets whose replicas have stored nothing for a long time, although entries are waiting.
    pub(crate) stuck: Vec<u16>,
}

/// A replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) bucket_id: u16,
    pub(crate) id: u64,
    /// In force there, and so committed.
    #[serde(serialize_with = "put_members", deserialize_with = "take_members")]
    pub(crate) members: Membership,
    /// If it leads.
    pub(crate) lead: Option<Lead>,
}

/// What only a leader knows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lead {
    pub(crate) term: u64,
    /// No change is under way.
    pub(crate) is_planning: bool,
    /// Learners that their nodes have not taken yet, each with the one life of its node that may. Any other one might have
    /// held it before, and forgotten what it promised.
    pub(crate) invitations: Vec<(u64, u64)>,
    pub(crate) movement: Option<Movement>,
}

/// How far a bucket is on the way to its placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Movement {
    /// What happens now.
    pub stage: Stage,
    /// The number of the node that this is about, from 1; 0 if there is none.
    pub node: u32,
    /// Entries of the log.
    pub entries: u64,
    /// Those that its learners lack, all together.
    pub entries_left: u64,
    /// What they got lately.
    pub bytes_per_second: u64,
    /// The progress in bytes; `None` if a node of an earlier version takes part. Each node works it out from the reports.
    #[serde(skip)]
    pub bytes: Option<CopyBytes>,
}

/// How much the learners of a bucket have to copy, all together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyBytes {
    /// The size of the log, once for each learner.
    pub total: u64,
    /// The part of it that they lack.
    pub left: u64,
}

/// What happens in a bucket whose replicas are not as wished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// A node gets a learner.
    Adding,
    /// A learner gets the log.
    Copying,
    /// It begins to vote.
    Promoting,
    /// The leader shall leave, and lets another node lead.
    HandingOver,
    /// A replica leaves.
    Removing,
    /// A learner is level, and votes once a third node is there.
    Learning,
    /// Its node has not taken it yet.
    Queued,
    /// A node that is needed is down.
    AwaitsNode,
    /// Too few voters are level.
    AwaitsMajority,
    /// A node runs a version that cannot follow.
    AwaitsUpgrade,
    /// Nobody leads the bucket, or has heard of the last change of nodes.
    AwaitsLeader,
    /// An operator has paused all moves.
    Paused,
}

impl Report {
    /// Whether its node holds this replica of a bucket.
    pub(crate) fn holds(&self, bucket_id: u16, id: u64) -> bool {
        let at = self.replicas.binary_search_by_key(&bucket_id, |held| held.bucket_id);
        at.ok().and_then(|at| self.replicas.get(at)).is_some_and(|held| held.id == id)
    }
}

impl Stage {
    /// Returns the step name for applications, and a reason for operators. The `cluster` tool of every release replaces
    /// the words "the node" in a reason with the number of the node.
    pub fn told(self) -> (&'static str, &'static str) {
        match self {
            Self::Adding => ("adding", "the node is getting a new replica"),
            Self::Copying => ("copying", "the node is receiving the log"),
            Self::Promoting => ("promoting", "the node is becoming a voter"),
            Self::HandingOver => ("handing_over", "the node is taking over as leader"),
            Self::Removing => ("removing", "the replica on the node is being removed"),
            Self::Learning => ("learning", "the node has a copy; it votes once another node joins"),
            Self::Queued => ("waiting", "the node is queued; it copies one bucket at a time"),
            Self::AwaitsNode => ("waiting", "the node is down"),
            Self::AwaitsMajority => ("waiting", "too few voters are up and caught up"),
            Self::AwaitsUpgrade => ("waiting", "the node must be upgraded first"),
            Self::AwaitsLeader => ("waiting", "the leader has not reported yet"),
            Self::Paused => ("paused", "run `sierradb cluster resume` to continue"),
        }
    }
}

fn if_there<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

fn put_members<S: Serializer>(members: &Membership, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(&members.encode())
}

fn take_members<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Membership, D::Error> {
    let members = Membership::decode(&mut <&[u8]>::deserialize(deserializer)?);
    members.ok_or_else(|| D::Error::custom("invalid bucket membership"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_the_released_version_are_understood_and_it_understands_these() {
        let members = Membership::first(vec![1, 2, 3]);
        let old = (7_u64, 9_u64, vec![Held { bucket_id: 2, id: 1, members, lead: None }]);
        let log_bytes = BTreeMap::from([(2, 1 << 40)]);
        let disk = DiskTrouble { shortage: Some((1, 2)), out_of_space: vec![2], stuck: vec![2] };
        let new = Report { life: 7, table_version: 9, replicas: old.2.clone(), log_bytes, disk };
        let middle = (old.clone(), new.log_bytes.clone());
        let bytes = postcard::to_extend(&middle, Vec::new()).unwrap();
        let without = Report { disk: DiskTrouble::default(), ..new.clone() };
        assert_eq!(postcard::from_bytes(&bytes), Ok(without.clone()));
        let bytes = postcard::to_extend(&old, Vec::new()).unwrap();
        let without = Report { log_bytes: BTreeMap::new(), ..without };
        assert_eq!(postcard::from_bytes(&bytes), Ok(without));
        let bytes = postcard::to_extend(&new, Vec::new()).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(old));
        assert_eq!(postcard::from_bytes(&bytes), Ok(middle));
        assert_eq!(postcard::from_bytes(&bytes), Ok(new));
    }
}
