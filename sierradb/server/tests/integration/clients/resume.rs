//! Tests that the Rust client resumes while its server is repeatedly killed and restarted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sierradb_client::{EAppendOptions, SierraAsyncClientExt, Subscription};
use sierradb_io::sim::search_size;

use crate::clients::server::Server;

/// The number of kills in the long variant of the test.
const KILLS: usize = 100;

/// The name of the event that marks the end of the test. Its payload is the number of events appended before it.
const LAST: &str = "Last";

/// The number of streams, which are spread over several partitions.
const STREAMS: u64 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_server_kills_neither_lose_nor_duplicate_events() {
    let (mut server, client) = Server::with_client().await;
    let mut manager = client.subscription_manager().await.unwrap();
    let from_start = manager.subscribe_to_all_partitions(Some(0)).await.unwrap();
    let from_now = manager.subscribe_to_all_partitions(None).await.unwrap();
    let readers = [from_start, from_now].map(|subscription| tokio::spawn(read_all(subscription)));

    let (appended, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn({
        let (client, appended, is_over) = (client.clone(), appended.clone(), is_over.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                let number = appended.load(Ordering::Relaxed);
                let stream = format!("s{}", number % STREAMS);
                let options = EAppendOptions::new().payload(number.to_string());
                let stored = client.eappend(&stream, "E", options).await.unwrap();
                assert_eq!(stored.stream_version, number / STREAMS, "an append was doubled");
                appended.store(number + 1, Ordering::Relaxed);
            }
        }
    });
    for _ in 0..search_size(20, KILLS) {
        let before = appended.load(Ordering::Relaxed);
        while appended.load(Ordering::Relaxed) < before + 5 {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        server = tokio::task::spawn_blocking(|| server.kill_and_restart()).await.unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    writer.await.unwrap();

    let total = appended.load(Ordering::Relaxed);
    let options = EAppendOptions::new().payload(total.to_string());
    client.eappend("last", LAST, options).await.unwrap();
    for reader in readers {
        assert_eq!(reader.await.unwrap(), total + 1);
    }
    for (at, events) in (0..STREAMS).map(|at| (at, (total + STREAMS - 1 - at) / STREAMS)) {
        let found = client.load_stream(&format!("s{at}"), 0).await.unwrap();
        assert_eq!(u64::try_from(found.len()).unwrap(), events);
    }
}

/// Reads all events and returns their count. Asserts that no stream has a gap or a duplicate.
async fn read_all(mut subscription: Subscription) -> u64 {
    let (mut next, mut seen, mut total) = (BTreeMap::new(), 0, u64::MAX);
    while seen < total {
        let message = subscription.next_message().await.unwrap().unwrap();
        assert_eq!(message.cursor, seen);
        seen += 1;
        let event = message.event;
        let expected = next.entry(event.stream_id.clone()).or_insert(0);
        assert_eq!(event.stream_version, *expected, "a gap, or the same event again");
        *expected += 1;
        if event.event_name == LAST {
            total = std::str::from_utf8(&event.payload).unwrap().parse::<u64>().unwrap() + 1;
        }
    }
    seen
}
