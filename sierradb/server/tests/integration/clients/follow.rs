//! Tests cancelled and dropped subscriptions of the Rust client, and its commands about the server.

use std::time::Duration;

use sierradb_client::{Command, EAppendOptions, SierraAsyncClientExt};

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
async fn a_client_greets_the_server_and_runs_any_command() {
    let (_server, client) = Server::with_client().await;
    client.eappend("s", "E", EAppendOptions::new()).await.unwrap();
    let hello = client.hello().await.unwrap();
    assert_eq!((hello.num_partitions, Some(hello.database_id)), (32, client.database_id()));
    assert_eq!(client.run(Command::DbSize).await.unwrap().number(), Ok(1));
    let info = client.run(Command::Info(vec!["clients".into()])).await.unwrap();
    assert!(info.text().unwrap().contains("connected_clients:1\r\n"), "{info:?}");
}
