//! Writes real store files and cluster messages into the fuzz corpora. Run it after changing a format:
//! `cargo run --package sierradb-fuzz --example seeds`.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a tool for developers: it writes into this crate and fails by panicking"
)]

use std::path::Path;
use std::time::Duration;

use sierradb::fuzzing::{sample_compacted, sample_redactions, sample_removal_formats};
use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, ExpectedVersion, NewEvent, StreamId, Transaction};
use sierradb_cluster::fuzzing::sample_messages;
use sierradb_fuzz::pack_index;
use sierradb_io::sim::{SimHost, run};
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

/// The data directory on the simulated machine.
const DIR: &str = "/data";
/// The number of appends, which is enough to fill a segment of the minimum size.
const EVENTS: u128 = 600;
/// The offset of the first delta in a checkpoint file.
const DELTAS_AT: usize = 8192;

fn main() {
    let [index, checkpoint, manifest] = run(1, |host| async move {
        fill(&host).await;
        let file = |name: &str| host.current_image(Path::new(DIR).join(name)).unwrap();
        [
            file("buckets/00000/0000000001.idx"),
            file("buckets/00000/0000000002.ckp"),
            file("manifest"),
        ]
    });
    let text = String::from_utf8(manifest).unwrap();
    let (settings, _checksum) = text.split_once("crc32c").unwrap();
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    std::fs::write(corpus.join("sealed_index_decode/real"), pack_index(&index)).unwrap();
    std::fs::write(corpus.join("checkpoint_decode/real"), checkpoint.get(DELTAS_AT..).unwrap())
        .unwrap();
    std::fs::write(corpus.join("manifest_decode/real"), settings).unwrap();
    let [replica, request] = sample_messages();
    std::fs::write(corpus.join("message_decode/replica"), replica).unwrap();
    std::fs::write(corpus.join("message_decode/request"), request).unwrap();
    let samples = [
        ("compacted_decode", sample_compacted()),
        ("frame_redact", sample_redactions()),
        ("removal_decode", sample_removal_formats()),
    ];
    for (target, inputs) in samples {
        for (name, bytes) in inputs {
            std::fs::write(corpus.join(target).join(name), bytes).unwrap();
        }
    }
}

/// Appends events with the ids 1, 2, … to three streams, mostly to `a`. Every tenth transaction has a second event.
async fn fill(host: &SimHost) {
    let options = DatabaseOptions {
        partition_count: 2,
        bucket_count: 1,
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    };
    let io = host.boot();
    let db = Engine::open_with(io.clone(), Path::new(DIR), options).await.unwrap();
    let event = |id: u128, stream: &str| NewEvent {
        event_id: Uuid::from_u128(id),
        stream_id: StreamId::new(stream).unwrap(),
        stream_version: ExpectedVersion::Any,
        event_name: "Happened".into(),
        timestamp: 1_729_247_400_000_000_000,
        payload: vec![],
        metadata: vec![],
    };
    for id in 1..=EVENTS {
        let stream = match id % 7 {
            0 => "b",
            1 => "e",
            _ => "a",
        };
        let key = default_partition_key(stream.as_bytes());
        let mut events = vec![event(id, stream)];
        if id.is_multiple_of(10) {
            events.push(event(EVENTS + id, stream));
        }
        db.append_events(Transaction::new(key, key, events).unwrap()).await.unwrap();
    }
    // Give the store time to seal the first segment and extend the checkpoint of the second.
    io.clock().sleep_until(io.clock().now() + Duration::from_secs(120)).await;
    db.close().await;
}
