//! Tests cancelled and dropped subscriptions of the Rust client, and its operator commands.

use std::time::Duration;

use sierradb_client::{
    BucketState, EAppendOptions, PartitionId, SierraAsyncClientExt, SierraOperatorExt,
};

use crate::clients::server::Server;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelling_next_message_loses_no_events() {
    let (_server, client) = Server::with_client().await;
    let appends = (0..3_000).map(|_| client.eappend("s", "E", EAppendOptions::new()));
    futures_util::future::try_join_all(appends).await.unwrap();
    let mut manager = client.subscription_manager().await.unwrap();
    let mut events = manager.subscribe_to_stream_from_version("s", 0).await.unwrap();
    // The events exceed two flow-control windows, so the client must send acknowledgements even though `next_message`
    // keeps being cancelled.
    let mut next = 0;
    while next < 3_000 {
        let moment = Duration::from_micros(20);
        if let Ok(message) = tokio::time::timeout(moment, events.next_message()).await {
            assert_eq!(message.unwrap().unwrap().event.stream_version, next);
            next += 1;
        }
    }
}

#[tokio::test]
async fn dropped_subscriptions_do_not_count_towards_the_subscription_limit() {
    let (_server, client) = Server::with_client().await;
    let mut manager = client.subscription_manager().await.unwrap();
    let mut stays = manager.subscribe_to_stream("stays").await.unwrap();
    for _ in 0..1_500 {
        drop(manager.subscribe_to_stream("s").await.unwrap()); // the server allows 1,024 at a time
    }
    client.eappend("stays", "E", EAppendOptions::new()).await.unwrap();
    assert_eq!(stays.next_message().await.unwrap().unwrap().event.stream_version, 0);
}

#[tokio::test]
async fn operator_commands_return_typed_replies() {
    let (_server, client) = Server::with_client().await;
    client.eappend("s", "E", EAppendOptions::new()).await.unwrap();
    assert_eq!(client.hello().await.unwrap().num_partitions, 32);
    assert_eq!(client.dbsize().await.unwrap(), 1);
    let info = client.info(Some("clients")).await.unwrap();
    assert_eq!(info["connected_clients"], "1");
    let status = client.ecluster_status().await.unwrap();
    assert!(status.is_ready && status.nodes_total == 1);
    let nodes = client.ecluster_nodes().await.unwrap();
    assert_eq!((nodes.len(), &*nodes[0].status), (1, "up"));
    let leaders = client.ecluster_leaders().await.unwrap();
    let buckets = client.ecluster_partitions(None).await.unwrap();
    assert_eq!((leaders.len(), buckets.len()), (status.buckets.into(), leaders.len()));
    let of_bucket = |bucket: &BucketState| bucket.partitions.len();
    assert_eq!(buckets.iter().map(of_bucket).sum::<usize>(), 32);
    let place = client.ecluster_where(PartitionId::new(5).into()).await.unwrap();
    assert_eq!((place.leader, place.replicas), (Some(0), vec![0]));
    client.ecluster_transfer(place.bucket, 0).await.unwrap();
    let refused = client.ecluster_transfer(place.bucket, 7).await.unwrap_err();
    assert!(refused.to_string().contains("node 7 does not exist"), "{refused}");
}
