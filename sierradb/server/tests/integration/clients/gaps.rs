//! Tests how the Rust client loads and subscribes to streams that have erased or trimmed events.

use bytes::Bytes;
use sierradb_client::{
    ClientError, Command, ExpectedVersion, SierraAnyCommandExt, SierraAsyncClientExt, SierraClient,
};

use crate::clients::server::Server;

async fn run(client: &SierraClient, line: &'static str) {
    let arguments: Vec<_> = line.split(' ').map(Bytes::from).collect();
    client.run_any(Command::from_args(&arguments).unwrap()).await.unwrap();
}

fn first_version(error: &ClientError) -> u64 {
    let ClientError::Trimmed { first_version, .. } = error else { panic!("{error}") };
    *first_version
}

#[tokio::test]
async fn loading_a_trimmed_stream_fails_unless_a_snapshot_covers_the_trimmed_events() {
    let (_server, client) = Server::with_client().await;
    run(&client, "EWRITE * EVENT s E EVENT s E EVENT s E").await;
    let last = client.load("s", "v1", 0).await.unwrap().last.unwrap();
    client.save_snapshot("s", "v1", last, "state").await.unwrap();
    for (request, first, later) in [
        ("ETRIM s BEFORE 2", 2, 0),
        ("ETRIM s BEFORE 3", 3, 0),
        ("EWRITE * EVENT s E EVENT s E", 3, 2),
    ] {
        run(&client, request).await;
        let loaded = client.load("s", "v1", 0).await.unwrap();
        assert_eq!(loaded.expected_version(), ExpectedVersion::Exact(2 + later));
        assert_eq!((loaded.state, loaded.events.len() as u64), (Some("state".into()), later));
        assert_eq!(first_version(&client.load("s", "v2", 0).await.unwrap_err()), first);
        assert_eq!(first_version(&client.load_stream("s", 1).await.unwrap_err()), first);
    }
    run(&client, "ETRIM s BEFORE 4").await;
    assert_eq!(first_version(&client.load("s", "v1", 9).await.unwrap_err()), 4);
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
    assert_eq!(client.escan("s", 0, None, None).execute_tagged().await.unwrap().trimmed, 2);
    assert_eq!(client.eread_streams(&["s"]).execute_tagged().await.unwrap().trimmed, 2);
    let mut manager = client.subscription_manager().await.unwrap();
    let mut subscription = manager.subscribe_to_stream_from_version("s", 0).await.unwrap();
    let event = subscription.next_event().await.unwrap();
    assert_eq!((event.stream_version, event.is_erased, subscription.trimmed()), (2, true, 2));
    let page = client.epscan(event.partition_id, 0, None, None).execute_tagged().await.unwrap();
    assert_eq!((&page.events[0], page.trimmed), (&event, 2));
}
