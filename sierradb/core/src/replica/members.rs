//! The replica id of this node, and the voters of each bucket in its directory.

use std::collections::BTreeMap;

/// The replica id of a data directory, and the voters of its buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Id of this directory's replicas, the same in every bucket.
    pub own: u64,
    /// Ids of all voters, ascending, by bucket. Buckets that are not listed are held elsewhere.
    pub voters: BTreeMap<u16, Vec<u64>>,
}
