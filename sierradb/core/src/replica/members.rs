//! The replica id of this node, and the voters of each bucket in its directory.

use std::collections::BTreeMap;

/// The replica id of a data directory, and the voters of its buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Id of this directory's replicas, the same in every bucket.
    pub own: u64,
    /// Maps each bucket to the ids of its voters, in ascending order. Buckets that are not listed are stored only on
    /// other nodes.
    pub voters: BTreeMap<u16, Vec<u64>>,
}
