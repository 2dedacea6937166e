//! The facts by which clients route, and the count of requests that miss the leader.

use std::time::Duration;

use super::SimClient;
use super::cluster::{Setup, SimCluster};
use crate::resp::{Fields, integer};

async fn leads(client: &mut SimClient) -> Vec<i64> {
    client.succeed("HELLO 3 LAYOUT").await.list("leads").iter().map(integer).collect()
}

async fn forwarded(client: &mut SimClient) -> u64 {
    client.counter("stats", "total_forwarded_requests").await
}

#[test]
fn only_the_current_leader_lists_a_bucket() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        assert_eq!([leads(&mut leader).await, leads(&mut follower).await], [vec![0], vec![]]);
        leader.succeed("ECLUSTER TRANSFER 0 1").await;
        cluster.sleep(Duration::from_millis(100)).await;
        assert_eq!([leads(&mut leader).await, leads(&mut follower).await], [vec![], vec![0]]);
    });
}

#[test]
fn requests_for_one_partition_count_as_forwarded_except_on_the_leader() {
    let requests = [
        ("EAPPEND s E", 1),
        ("EWRITE w STRICT EVENT s E", 1),
        ("EWRITTEN w KEY s", 1),
        ("ESCAN s - +", 1),
        ("EREAD KEY s FROM 0", 1),
        ("EREAD STREAMS s FROM 0", 1),
        ("EREAD STREAMS s t FROM 0", 0),
        ("EGROUP CREATE g FROM 0", 0),
        ("EGROUP WAIT g 0 0 0", 1),
        ("EALL 0", 0),
        ("PING", 0),
    ];
    for setup in [Setup::Replicated, Setup::OneReplica] {
        SimCluster::run(setup, async |_, mut leader, mut other| {
            let mut expected = 0;
            for (request, count) in requests {
                leader.succeed(request).await;
                other.succeed(request).await;
                expected += count;
                assert_eq!(forwarded(&mut other).await, expected, "{request}");
            }
            assert_eq!(forwarded(&mut leader).await, 0);
            other.succeed("CONFIG RESETSTAT").await;
            assert_eq!(forwarded(&mut other).await, 0);
        });
    }
}
