//! Decides whether a member may dial the addresses that its directory has recorded.
//!
//! Copies of directories that have each other as seeds look exactly like a cluster that has moved. Neither needs the old
//! addresses, at which copies would reach the original cluster and outvote it without its latest events. So a member whose
//! seeds are all new forgets those addresses. If it is an original, it learns them again from its seeds, or from the members
//! that dial it.

use futures_util::future::join_all;
use sierradb_cluster::StoredMembership;
use sierradb_io::Io;
use sierradb_net::limits::LINK_DIAL_TIMEOUT;
use sierradb_net::{host_and_port, multiaddr};

/// Returns whether the recorded addresses must be forgotten, because none of `seeds` is a seed or a member's address that
/// the directory knows. Logs the remedy for a node that then stays alone.
pub(super) async fn are_all_new(io: &Io, seeds: &[String], member: &StoredMembership) -> bool {
    let is_known = |it: &String| member.seeds.contains(it) || member.peer_addresses.contains(it);
    if seeds.is_empty() || member.peer_addresses.is_empty() || seeds.iter().any(is_known) {
        return false;
    }
    let resolved = join_all(seeds.iter().map(|seed| resolve(io, seed))).await;
    if resolved.iter().flatten().flatten().any(is_known) {
        return false;
    }
    tracing::warn!(
        "all seeds are new to this data directory, which may be a copy, so this node forgets the old addresses of the other members: {}. If it is no copy and finds no majority, add the cluster address of a running member to cluster.seeds",
        member.peer_addresses.join(", ")
    );
    true
}

/// Returns the addresses of a seed that is a DNS name.
async fn resolve(io: &Io, seed: &str) -> Option<Vec<String>> {
    let (host, port) = host_and_port(seed).filter(|_| seed.starts_with("/dns"))?;
    let found = io.timeout(LINK_DIAL_TIMEOUT, io.net().resolve(&host, port)).await?.ok()?;
    Some(found.into_iter().map(multiaddr).collect())
}
