//! Three servers with one bucket and two partitions, each on its own simulated machine.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::sim::run;

use super::net::SharedNet;
use super::nodes::SimNodes;
use super::{SimClient, SimServer};

/// How long a read waits for the local replica before it asks another node.
pub(super) const READ_WAIT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// Every node has a replica.
    Replicated,
    /// Only the leader has a replica.
    OneReplica,
    /// Like `Replicated`, but the nodes begin to serve clients without feature flags, as after an upgrade.
    NoFlags,
}

pub(super) struct SimCluster {
    pub(super) leader: SimServer,
    pub(super) follower: SimServer,
    leader_index: usize,
    net: SharedNet,
}

impl SimCluster {
    /// Runs `test` with a new cluster, a connection to its leader, and a connection to its follower.
    pub(super) fn run(setup: Setup, test: impl AsyncFnOnce(&Self, SimClient, SimClient)) {
        run(1, async |host| {
            let net = SharedNet::new(host.net());
            let settings = format!(
                "bucket.count = 1
                 partition.count = 2
                 replication = {{ factor = {}, buffer_timeout_ms = {} }}",
                if setup == Setup::OneReplica { 1 } else { 3 },
                READ_WAIT.as_millis()
            );
            let is_new = setup != Setup::NoFlags;
            let mut nodes = SimNodes::start(&host, net.clone(), vec![settings; 3], is_new).await;
            let leader_index = if setup == Setup::OneReplica {
                nodes.holders(0).await[0]
            } else {
                nodes.call(0, "ECLUSTER TRANSFER 0 0").await;
                0
            };
            let [leader, follower] = [leader_index, usize::from(leader_index != 1)]
                .map(|it| nodes.servers[it].take().unwrap());
            let cluster = Self { leader, follower, leader_index, net };
            cluster.sleep(Duration::from_secs(2)).await;
            test(&cluster, cluster.leader.connect().await, cluster.follower.connect().await).await;
            nodes.assert_no_panic();
        });
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.leader.io.sleep(duration).await;
    }

    /// Drops the Raft messages to the follower from now on. It can still send requests to the other nodes.
    pub(super) fn stop_replication(&self) {
        self.net.is_cut.store(true, Ordering::Relaxed);
    }

    /// Leaves the leader no room for requests and replies on its links for a while.
    pub(super) async fn fill_links(&self, duration: Duration) {
        self.net.fill_links(self.leader_index, self.sleep(duration)).await;
    }

    pub(super) fn times_sent(&self, text: &str) -> usize {
        self.net.times_sent(text)
    }
}
