//! Tests reading streams that have erased and trimmed events, through nodes with and without a replica of them.

use crate::kill::cluster::Cluster;
use crate::kill::raw::Reply;
use crate::resp::Client;
use crate::wire::gaps::{check, fill, removals};

#[test]
#[ignore = "slow: .ci/run includes it"]
fn all_nodes_report_erased_and_trimmed_events_identically() {
    let mut cluster = Cluster::with(&[("SIERRA_REPLICATION_FACTOR", "1")]);
    // Wait for the cluster: the first ordered read succeeds only when all nodes are up and all buckets have leaders.
    for node in 0..3 {
        cluster.wait_until(node, "EALL 0 ORDERED", Reply::is_ok);
    }
    let ids = fill(&mut Client::connect(cluster.addrs()[0]));
    for (node, request) in removals().iter().enumerate() {
        cluster.wait_until(node, request, Reply::is_ok);
    }
    for addr in cluster.addrs() {
        check(Client::connect(addr), &ids);
    }
}
