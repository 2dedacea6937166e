//! The replica id of this node, and the voters of each bucket in its directory.

use std::collections::BTreeMap;

/// The replicas of which a directory holds one each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Id of this directory's replicas, the same in every bucket.
    pub own: u64,
    /// Ids of all voters, ascending, by bucket. Buckets that are not listed are held elsewhere.
    pub voters: BTreeMap<u16, Vec<u64>>,
}
