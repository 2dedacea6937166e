//! Tests how the streams of an older release, which have no pointers, are found and get them.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{AppendError, DatabaseOptions, ReadError, StreamId, Transaction};
use sierradb_io::Io;
use sierradb_io::sim::run;
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use crate::support::transaction::new_event;

const STREAMS: u128 = 300;

fn key(number: u128) -> Uuid {
    default_partition_key(&number.to_le_bytes())
}

fn creation(number: u128, stream: &str) -> Transaction {
    Transaction::new(key(number), key(number), [new_event(number, stream, Vec::new())]).unwrap()
}

async fn open(io: &Io) -> Engine {
    let options = DatabaseOptions {
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    };
    Engine::open_with(io.clone(), Path::new("/data"), options).await.unwrap()
}

async fn assert_found(db: &Engine) {
    for number in (0..STREAMS).step_by(7) {
        let name = format!("s{number}");
        assert_eq!(db.stream_key(&StreamId::new(name.clone()).unwrap()).await, Ok(key(number)));
        let second = db.append_events(creation(number + 2 * STREAMS, &name)).await;
        assert_matches!(second, Err(AppendError::KeyMismatch { .. }));
    }
    assert_matches!(
        db.load_stream(&StreamId::new("double").unwrap()).await,
        Err(ReadError::AmbiguousId { .. })
    );
}

#[test]
fn older_streams_are_found_during_and_after_a_backfill_that_kills_interrupt() {
    run(1, |host| async move {
        let io = host.boot();
        let db = open(&io).await;
        for number in 0..STREAMS + 2 {
            let name = if number < STREAMS { format!("s{number}") } else { "double".to_owned() };
            db.append_events(creation(number, &name)).await.unwrap();
        }
        db.close().await;
        let manifest = String::from_utf8(host.durable_image("/data/manifest").unwrap()).unwrap();
        let body = manifest.split_once("crc32c = ").unwrap().0.replace(" unique-ids", "");
        host.put_file(
            "/data/manifest",
            format!("{body}crc32c = {:08x}\n", crc32c::crc32c(body.as_bytes())).as_bytes(),
        );
        for round in 0.. {
            host.kill();
            let io = host.boot();
            let db = open(&io).await;
            assert!(round > 0 || !db.has_all_pointers());
            db.guard_stream_ids();
            assert_found(&db).await;
            if db.has_all_pointers() {
                let listed = db.ids().ambiguous(9).await.unwrap();
                assert_eq!(
                    Vec::from_iter(listed.iter().map(|it| it.stream_id.as_str())),
                    ["double"]
                );
                return;
            }
            io.sleep(Duration::from_millis(1 << round)).await;
        }
    });
}
