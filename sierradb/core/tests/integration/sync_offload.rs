//! Tests when the log writer syncs inline, and when it offloads the sync to another thread.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;

use sierradb::DatabaseOptions;
use sierradb::internal::Engine;
use sierradb_io::sim::{SimConfig, run_with};
use uuid::Uuid;

use crate::support::one_event;

/// Returns the hits of `mark` after sequential appends, and the total after concurrent ones.
fn hits(mark: &'static str, syncs_share_thread: bool) -> (u64, u64) {
    let (tell, told) = std::sync::mpsc::sync_channel(1);
    let config = SimConfig { syncs_share_thread, ..SimConfig::default() };
    run_with(1, config, move |host| async move {
        let options = DatabaseOptions { bucket_count: 2, ..DatabaseOptions::default() };
        let db = Engine::open_with(host.boot(), Path::new("/data"), options).await.unwrap();
        let key = Uuid::from_u128(1);
        for number in 1..5 {
            db.append_events(one_event(key, number, 100)).await.unwrap();
        }
        let one_by_one = host.mark_hits(mark);
        let together = (10..30).map(|number| db.begin_append(one_event(key, number, 100)));
        for append in together.collect::<Vec<_>>() {
            append.await.unwrap();
        }
        db.close().await;
        tell.send((one_by_one, host.mark_hits(mark))).unwrap();
    });
    told.recv().unwrap()
}

#[test]
fn writer_on_a_shared_thread_syncs_inline_only_for_a_single_append() {
    let (one_by_one, together) = hits("append.sync_aside", true);
    assert_eq!(one_by_one, 0);
    assert!(together > 0);
}

#[test]
fn writer_on_a_dedicated_thread_always_syncs_inline() {
    assert_eq!(hits("append.sync_aside", false), (0, 0));
}

#[test]
fn writer_on_a_dedicated_thread_involves_a_worker_only_for_concurrent_appends() {
    let (one_by_one, together) = hits("append.gathered_on_worker", false);
    assert_eq!(one_by_one, 0);
    assert!(together > 0);
    assert_eq!(hits("append.gathered_on_worker", true), (0, 0));
}
