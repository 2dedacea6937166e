//! The times that a server gives to events never fall within a bucket, whatever its clock does.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::path::Path;
use std::time::Duration;

use sierradb::{
    Database, DatabaseOptions, EventDraft, EventName, ExpectedVersion, IdOrigin, ReadRange,
    StreamId, Transaction,
};
use sierradb_io::Io;
use sierradb_io::sim::{SimHost, run};
use uuid::Uuid;

const DIR: &str = "/data";
const KEY: Uuid = Uuid::from_u128(1);

async fn open(host: &SimHost) -> (Io, Database) {
    let options = DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    };
    let io = host.boot();
    let db = Database::open_with(io.clone(), Path::new(DIR), options).await.unwrap();
    (io, db)
}

/// Appends an event whose time is that of its append.
async fn append(db: &Database, id: u128) {
    let event = EventDraft {
        event_id: Uuid::from_u128(id),
        id_origin: IdOrigin::Given,
        stream_id: StreamId::new("stream").unwrap(),
        expected: ExpectedVersion::Any,
        event_name: EventName::new("Happened").unwrap(),
        timestamp_ns: None,
        payload: vec![7; 1_000].into(),
        metadata: Vec::new().into(),
        extensions: Vec::new().into(),
    };
    db.append_events(Transaction::from_drafts(KEY, KEY, vec![event]).unwrap()).await.unwrap();
}

/// The times of all events that can be read.
async fn times(db: &Database) -> Vec<u64> {
    let partition = db.partition_of_key(KEY);
    let read = db.read_partition(partition, ReadRange::from(0, 1_000)).await.unwrap();
    read.events.iter().map(|event| event.timestamp_ns).collect()
}

#[test]
fn times_go_on_behind_a_checkpoint_though_the_clock_was_set_back() {
    run(1, |host| async move {
        let (io, db) = open(&host).await;
        for id in 0..10 {
            append(&db, id).await;
            io.sleep(Duration::from_secs(1)).await;
        }
        io.sleep(Duration::from_secs(6)).await;
        assert!(host.mark_hits("checkpoint.extended") > 0);
        for id in 10..13 {
            host.kill();
            host.clock_jump(-3_600_000);
            let (io, db) = open(&host).await;
            append(&db, id).await;
            let times = times(&db).await;
            assert!(times.is_sorted(), "{times:?}");
            assert_eq!(times.len(), usize::try_from(id + 1).unwrap());
            io.sleep(Duration::from_secs(6)).await;
        }
        assert!(host.mark_hits("recovery.checkpoint_used") >= 3);
    });
}
