//! Tests how the Rust client loads and subscribes to streams that have erased or trimmed events.

use std::assert_matches;

use bytes::Bytes;
use sierradb_client::{ClientError, Command, SierraAsyncClientExt, SierraClient};

use crate::clients::server::Server;

async fn run(client: &SierraClient, line: &'static str) {
    let arguments: Vec<_> = line.split(' ').map(Bytes::from).collect();
    client.run(Command::from_args(&arguments).unwrap()).await.unwrap();
}

#[tokio::test]
async fn loading_a_stream_fails_if_it_needs_a_trimmed_event() {
    let (_server, client) = Server::with_client().await;
    run(&client, "EWRITE * EVENT s E EVENT s E EVENT s E").await;
    for (request, first, remaining) in [
        ("ETRIM s BEFORE 2", 2, 1),
        ("ETRIM s BEFORE 3", 3, 0),
        ("EWRITE * EVENT s E EVENT s E", 3, 2),
    ] {
        run(&client, request).await;
        let error = client.load_stream("s", 1).await.unwrap_err();
        assert_matches!(error, ClientError::Trimmed { first_version, .. } if first_version == first);
        assert_eq!(client.load_stream("s", first).await.unwrap().len(), remaining);
    }
}

#[tokio::test]
async fn reads_and_subscriptions_flag_erased_events_and_report_the_trimmed_count() {
    let (_server, client) = Server::with_client().await;
    for request in [
        "EWRITE * EVENT s E EVENT s E EVENT s E PAYLOAD secret",
        "EERASE STREAM s",
        "ETRIM s BEFORE 2",
    ] {
        run(&client, request).await;
    }
    assert!(client.load_stream("s", 2).await.unwrap()[0].is_erased);
    assert_eq!(client.escan("s", 0, None, None).execute().await.unwrap().trimmed, 2);
    assert_eq!(client.eread_streams(&["s"]).execute().await.unwrap().trimmed, 2);
    let mut manager = client.subscription_manager().await.unwrap();
    let mut subscription = manager.subscribe_to_stream_from_version("s", 0).await.unwrap();
    let event = subscription.next_message().await.unwrap().unwrap().event;
    assert_eq!((event.stream_version, event.is_erased, subscription.trimmed()), (2, true, 2));
    let page = client.epscan(event.partition_id, 0, None, None).execute().await.unwrap();
    assert_eq!((&page.events[0], page.trimmed), (&event, 2));
}
