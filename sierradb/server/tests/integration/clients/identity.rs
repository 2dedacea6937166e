//! Tests that the Rust client notices when a different database appears at its server's address.

use std::assert_matches;
use std::time::Duration;

use sierradb_client::{ClientError, ClientOptions, EAppendOptions, SierraAsyncClientExt};

use crate::clients::server::Server;

#[track_caller]
fn assert_other_database<T: std::fmt::Debug>(result: Result<T, ClientError>) {
    assert_matches!(result, Err(ClientError::OtherDatabase { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_refuses_to_reconnect_to_a_different_database() {
    let (server, client) = Server::with_client().await;
    let stored = client.database_id().unwrap();
    let mut manager = client.subscription_manager().await.unwrap();
    let mut events = manager.subscribe_to_stream_from_version("s", 0).await.unwrap();
    let server = server.kill_and_restart();
    client.eappend("s", "Old", EAppendOptions::new()).await.unwrap();
    assert_eq!(events.next_message().await.unwrap().unwrap().event.event_name, "Old");

    let server = server.replace_database();
    let newcomer = ClientOptions::new(&server.url()).database_id(None).connect().await.unwrap();
    for _ in 0..2 {
        newcomer.eappend("s", "New", EAppendOptions::new()).await.unwrap();
    }
    assert_other_database(events.next_message().await);
    assert_other_database(client.load_stream("s", 1).await);
    assert_other_database(
        client.eread_streams(&["s"]).wait(Duration::from_secs(1)).execute().await,
    );
    assert_other_database(client.eappend("s", "Stray", EAppendOptions::new()).await);
    assert_eq!(newcomer.esver("s", None).await.unwrap(), Some(1));
    assert_other_database(ClientOptions::new(&server.url()).database_id(stored).connect().await);
    assert_ne!(newcomer.database_id(), Some(stored));
}
