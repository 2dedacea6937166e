//! Changes of the shared users that wait for each other.

use std::time::Duration;

use sierradb_io::sim::Fault;
use sierradb_server::limits::USERS_CHANGE_TIMEOUT;

use super::cluster::{Setup, SimCluster};
use crate::resp::ok;

#[test]
fn a_change_waits_for_a_long_queue_of_slow_changes() {
    SimCluster::run(Setup::Replicated, async |cluster, _, _| {
        let (node, mut clients) = (&cluster.follower, Vec::new());
        let delay = Duration::from_millis(50);
        let slow_disk = async {
            loop {
                node.host.inject(Fault::Stall(delay));
                cluster.sleep(delay).await;
            }
        };
        let changes = async {
            for number in 0..100 {
                clients.push(node.begin(&format!("ACL SETUSER user-{number}")).await);
            }
            for client in &mut clients {
                assert_eq!(client.reply().await, ok());
            }
        };
        tokio::select! {
            biased; // the disk must be slow from the start
            () = slow_disk => {}
            ((), took) = node.timed(changes) => assert!(took > 2 * USERS_CHANGE_TIMEOUT, "{took:?}"),
        }
    });
}
