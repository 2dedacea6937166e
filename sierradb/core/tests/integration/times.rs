//! Tests that append times never decrease, within a bucket or across buckets, even if the wall clock jumps back.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::time::Duration;

use sierradb::internal::{Engine, EventDraft, IdOrigin};
use sierradb::{DatabaseOptions, EventName, ExpectedVersion, ReadRange, StreamId, Transaction};
use sierradb_io::Io;
use sierradb_io::sim::{SimHost, run};
use uuid::Uuid;

use crate::support::{boot_and_open, no_reserve_options, one_event};

const KEY: Uuid = Uuid::from_u128(1);

async fn open(host: &SimHost, bucket_count: u16) -> (Io, Engine) {
    let options =
        DatabaseOptions { partition_count: bucket_count, bucket_count, ..no_reserve_options() };
    boot_and_open(host, options).await
}

/// Appends an event without a timestamp, so that the store assigns the append time.
async fn append(db: &Engine, id: u128) {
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

/// Returns the timestamps of all events in the partition of `KEY`.
async fn times(db: &Engine) -> Vec<u64> {
    let partition = db.partition_of_key(KEY);
    let read = db.read_partition(partition, ReadRange::from(0, 1_000)).await.unwrap();
    read.events.iter().map(|event| event.timestamp_ns).collect()
}

#[test]
fn timestamps_never_decrease_after_a_checkpointed_restart_with_an_earlier_clock() {
    run(1, |host| async move {
        let (io, db) = open(&host, 1).await;
        for id in 0..10 {
            append(&db, id).await;
            io.sleep(Duration::from_secs(1)).await;
        }
        io.sleep(Duration::from_secs(6)).await;
        assert!(host.mark_hits("checkpoint.extended") > 0);
        for id in 10..13 {
            host.kill();
            host.clock_jump(-3_600_000);
            let (io, db) = open(&host, 1).await;
            append(&db, id).await;
            let times = times(&db).await;
            assert!(times.is_sorted(), "{times:?}");
            assert_eq!(times.len(), usize::try_from(id + 1).unwrap());
            io.sleep(Duration::from_secs(6)).await;
        }
        assert!(host.mark_hits("recovery.checkpoint_used") >= 3);
    });
}

#[test]
fn append_times_rise_across_buckets_and_restarts_while_the_clock_goes_back() {
    run(2, |host| async move {
        let mut times = Vec::new();
        for round in 0..3 {
            let (_, db) = open(&host, 2).await;
            // After each restart, append first to the bucket that does not have the newest event, so that its own log
            // is not enough to keep times increasing.
            for id in 4 * round..4 * round + 4 {
                let keys = (0..128).map(|bit| Uuid::from_u128(1 << bit));
                let mut keys = keys.map(|key| (key, db.partition_of_key(key)));
                let (key, partition) = keys.find(|it| u64::from(it.1.get()) == id % 2).unwrap();
                db.append_events(one_event(key, id, 10)).await.unwrap();
                let read = db.read_timed(partition, ReadRange::from(id / 2, 1)).await.unwrap();
                times.push(read.first().unwrap().0);
                host.clock_jump(-60_000);
            }
            assert!(db.order_clock_ahead() > Duration::from_secs(200));
            host.kill();
        }
        assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    });
}
