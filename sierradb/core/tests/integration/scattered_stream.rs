//! Tests the cost of reading a stream whose events are spread over many segments.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::time::Duration;

use sierradb::{DatabaseOptions, Direction, PartitionId, ReadRange, StreamId, Transaction};
use sierradb_io::sim::{Latency, SimConfig, run_with};
use uuid::Uuid;

use crate::support::{boot_and_open, new_event, small_options};

const KEY: Uuid = Uuid::from_u128(1);
const SEGMENTS: u64 = 100;

fn event(stream: &str, id: u64, payload_len: usize) -> Transaction {
    let event = new_event(u128::from(id), stream, vec![7; payload_len]);
    Transaction::new(KEY, KEY, [event]).unwrap()
}

#[test]
fn stream_read_searches_each_segment_only_once() {
    let latency = Some(Latency { base_us: 1_000, per_mib_us: 0, tail_us: 0 });
    let slow = SimConfig { latency, cache_miss_permille: 1_000, ..SimConfig::default() };
    run_with(1, slow, |host| async move {
        let options = DatabaseOptions { cache_capacity_bytes: 0, ..small_options() };
        let (io, db) = boot_and_open(&host, options).await;
        for nth in 0..SEGMENTS {
            db.append_events(event("rare", nth, 10)).await.unwrap();
            for part in 0..4 {
                let filler = event("other", 1_000 + nth * 4 + part, 15_000);
                db.append_events(filler).await.unwrap();
            }
        }
        io.sleep(Duration::from_secs(60)).await;
        let sealed: u64 = db.stats().buckets.iter().map(|bucket| bucket.sealed).sum();
        assert!(sealed >= SEGMENTS - 2, "{sealed}");

        let stream = StreamId::new("rare").unwrap();
        let read = async |direction, max_events| {
            let begun = io.clock().now();
            let range = ReadRange { direction, ..ReadRange::from(0, max_events) };
            let batch = db.read_stream(PartitionId::new(0), &stream, range).await.unwrap();
            let versions: Vec<u64> = batch.events.iter().map(|it| it.stream_version).collect();
            (versions, io.clock().now().since(begun))
        };
        let (forward, taken) = read(Direction::Forward, 1_000).await;
        assert_eq!(forward, (0..SEGMENTS).collect::<Vec<_>>());
        let (backward, taken_back) = read(Direction::Backward, 1_000).await;
        assert_eq!(backward, (0..SEGMENTS).rev().collect::<Vec<_>>());
        // Each segment costs about ten 1 ms reads. Restarting the search for each event would cost about a hundred
        // reads per segment.
        assert!(taken.max(taken_back) < Duration::from_secs(3), "{taken:?} {taken_back:?}");
        db.close().await;
    });
}
