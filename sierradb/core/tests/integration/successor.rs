//! Tests recovery from a power failure while the log rolls over to its next segment file.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{
    AppendError, DatabaseOptions, ReadRange, Soundness, StreamId, Transaction, VerifyOptions,
    verify,
};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimHost, Target, run};
use sierradb_io::{DiskOp, Io, OpenOptions};
use uuid::Uuid;

use crate::support::{DIR, boot_and_open, one_event, segment, small_options, verify_dir};

fn options() -> DatabaseOptions {
    DatabaseOptions { segment_size_bytes: 128 << 10, ..small_options() }
}

async fn open(host: &SimHost) -> (Io, Engine) {
    boot_and_open(host, options()).await
}

async fn append(db: &Engine, versions: std::ops::Range<u64>) {
    let key = Uuid::from_u128(1);
    for version in versions {
        db.append_events(one_event(key, version + 1, 1000)).await.unwrap();
    }
}

async fn count(db: &Engine) -> usize {
    let partition = db.partition_of_key(Uuid::from_u128(1));
    db.read_partition(partition, ReadRange::from(0, 10_000)).await.unwrap().events.len()
}

/// Returns the contents of a new segment file whose first write was torn: frame data is present, but the header is all
/// zeros.
fn torn_first_batch() -> Vec<u8> {
    let mut bytes = vec![0; 128 << 10];
    bytes[4096..].iter_mut().step_by(3).for_each(|byte| *byte = 0xab);
    bytes
}

#[test]
fn torn_first_batch_of_the_next_segment_is_truncated_before_reuse() {
    run(1, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..50).await;
        db.close().await;
        host.kill();
        host.put_file(segment(2), &torn_first_batch());
        let (io, db) = open(&host).await;
        assert_eq!(host.mark_hits("recovery.torn_tail_zeroed"), 1);
        // Fill the second segment and more, to check that nothing of the torn batch remains.
        append(&db, 50..300).await;
        db.close().await;
        drop(db);
        let all = VerifyOptions::default();
        let report = verify(&io, Path::new(DIR), all, &mut |_| {}).await.unwrap();
        assert_eq!((report.soundness, report.buckets[0].events), (Soundness::Sound, 300));
        let (_, db) = open(&host).await;
        assert_eq!(count(&db).await, 300);
        db.close().await;
    });
}

#[test]
fn garbled_next_segment_is_corruption_and_stops_appends() {
    run(2, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..50).await;
        db.close().await;
        host.kill();
        let mut bytes = torn_first_batch();
        bytes[..64].fill(0xcd);
        host.put_file(segment(2), &bytes);
        let (_, db) = open(&host).await;
        assert_eq!(host.mark_hits("recovery.damage"), 1);
        let key = Uuid::from_u128(1);
        let refused = db.append_events(one_event(key, 999, 0)).await;
        assert!(refused.is_err());
        db.close().await;
    });
}

/// A payload size that leaves room for three small frames at the end of a segment.
const ROOM_LEFT_PAYLOAD_BYTES: usize = 1_040;

/// Fills the first segment until it is sealed, tears the first batch of the second, and reopens. Returns the number of
/// remaining events.
async fn sealed_and_reopened(host: &SimHost) -> u64 {
    let (_, db) = open(host).await;
    let mut stored = 0;
    while host.mark_hits("segment.sealed") == 0 {
        stored += 1;
        db.append_events(one_event(Uuid::from_u128(1), stored, ROOM_LEFT_PAYLOAD_BYTES))
            .await
            .unwrap();
    }
    host.kill();
    host.remove_file(segment(2).with_extension("ckp"));
    host.put_file(segment(2), &torn_first_batch());
    let (_, db) = open(host).await;
    let left = u64::try_from(count(&db).await).unwrap();
    assert!(left < stored, "the first segment is the last one again");
    // This append preallocates the rest of the first segment again.
    db.append_events(one_event(Uuid::from_u128(1), left + 1, 10)).await.unwrap();
    let (_, len) = host.files().into_iter().find(|(path, _)| *path == segment(1)).unwrap();
    assert_eq!(len, 128 << 10, "it was written to");
    host.kill();
    left + 1
}

#[test]
fn events_recovered_after_a_failed_sync_of_a_reopened_segment_survive_power_loss() {
    for seed in 0..8 {
        run(seed, |host| async move {
            let stored = sealed_and_reopened(&host).await;
            let key = Uuid::from_u128(1);
            let (_, db) = open(&host).await;
            let target = Target::Path(segment(1));
            host.inject(Fault::On { op: DiskOp::Sync, target, after: 0, fault: OpFault::Eio });
            let unknown = db.append_events(one_event(key, stored + 1, 11)).await;
            assert_matches!(unknown, Err(AppendError::OutcomeUnknown { .. }));
            host.kill(); // the machine stays up, and with it the page cache

            let (_, db) = open(&host).await;
            assert!(host.mark_hits("recovery.index_without_successor") > 0);
            db.append_events(one_event(key, 1_000, 12)).await.unwrap();
            let found = count(&db).await;
            host.power_loss();
            let (_, db) = open(&host).await;
            assert_eq!(count(&db).await, found, "seed {seed}: what was answered is lost");
            db.append_events(one_event(key, 1_001, 13)).await.unwrap();
            db.close().await;
        });
    }
}

/// Returns whether the segment has a header.
fn has_begun(host: &SimHost, number: u64) -> bool {
    host.current_image(segment(number)).is_some_and(|bytes| bytes.iter().any(|it| *it != 0))
}

/// Fills the first segment, and leaves only the header of the second, as a power loss can. Returns the number of
/// remaining events.
async fn lose_first_frame(host: &SimHost) -> u64 {
    let (_, db) = open(host).await;
    let mut stored = 0;
    while !has_begun(host, 2) {
        stored += 1;
        let event = one_event(Uuid::from_u128(1), stored, ROOM_LEFT_PAYLOAD_BYTES);
        db.append_events(event).await.unwrap();
    }
    host.kill();
    host.remove_file(segment(2).with_extension("ckp"));
    assert!(host.truncate_file(segment(2), 4096));
    stored - 1
}

#[test]
fn shorter_entry_goes_into_the_previous_segment_after_a_crash_left_only_a_header() {
    run(1, |host| async move {
        let stored = lose_first_frame(&host).await;
        let (_, db) = open(&host).await;
        db.append_events(one_event(Uuid::from_u128(1), 1_000, 10)).await.unwrap();
        assert!(!has_begun(&host, 2), "a node that joins would begin it at another entry");
        append(&db, 1_000..1_010).await;
        host.power_loss();
        let (io, db) = open(&host).await;
        assert_eq!(count(&db).await, usize::try_from(stored).unwrap() + 11);
        db.close().await;
        assert_eq!(verify_dir(&io, DIR).await.soundness, Soundness::Sound);
    });
}

#[test]
fn a_discarded_header_does_not_return_after_an_interrupted_startup() {
    let is_finished = |operation: u64| {
        run(operation, |host| async move {
            let stored = usize::try_from(lose_first_frame(&host).await).unwrap();
            let io = host.boot();
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Kill);
            let opening = Engine::open_with(io, Path::new(DIR), options());
            let is_finished = host.until_crash(opening).await.is_some();
            host.clear_faults();
            host.kill();
            let (_, db) = open(&host).await;
            let is_empty = host.durable_image(segment(2)).unwrap().iter().all(|it| *it == 0);
            assert!(is_empty, "operation {operation}");
            assert_eq!(count(&db).await, stored);
            is_finished
        })
    };
    assert!((1..1_000).position(is_finished) > Some(10));
}

#[test]
fn entries_before_a_discarded_header_still_count_as_durable() {
    run(1, |host| async move {
        lose_first_frame(&host).await;
        let _ = open(&host).await;
        host.kill();
        host.remove_file(segment(1).with_extension("ckp"));
        let end = host.current_image(segment(1)).unwrap().iter().rposition(|it| *it != 0).unwrap();
        assert!(host.truncate_file(segment(1), u64::try_from(end).unwrap() - 600));
        let _ = open(&host).await;
        assert_eq!(host.mark_hits("recovery.damage"), 1, "it is not a torn write");
    });
}

#[test]
fn shorter_entry_goes_into_the_previous_segment_after_a_full_disk_refused_a_longer_one() {
    run(1, |host| async move {
        let options = DatabaseOptions { min_free_bytes: 0, ..options() };
        let (io, db) = boot_and_open(&host, options).await;
        append(&db, 0..70).await;
        host.inject(Fault::Fill { free_bytes: 8192 });
        append(&db, 70..90).await;
        let key = Uuid::from_u128(1);
        let refused = db.append_events(one_event(key, 1_000, 31 << 10)).await.unwrap_err();
        assert_eq!(host.mark_hits("segment.roll"), 1, "{refused}");
        host.inject(Fault::Free);
        io.sleep(Duration::from_secs(10)).await;
        db.append_events(one_event(key, 1_001, 10)).await.unwrap();
        assert!(!has_begun(&host, 2), "a node that joins would begin it at another entry");
        db.append_events(one_event(key, 1_002, 31 << 10)).await.unwrap();
        assert!(has_begun(&host, 2));
        assert_eq!(count(&db).await, 92);
        db.close().await;
        assert_eq!(verify_dir(&io, DIR).await.soundness, Soundness::Sound);
    });
}

/// Simulates a seal that was killed halfway: truncates a segment without a sync, and removes its index file.
async fn cut_without_sync(host: &SimHost, number: u64) {
    let path = segment(number);
    let (_, used_len) = host.files().into_iter().find(|(file, _)| *file == path).unwrap();
    assert!(host.truncate_file(&path, 128 << 10), "as long as it was before it was sealed");
    host.remove_file(path.with_extension("idx"));
    let io = host.boot();
    let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await.unwrap();
    file.set_len(used_len).await.unwrap();
    host.kill();
}

#[test]
fn startup_makes_the_truncation_of_an_interrupted_seal_durable() {
    for seed in 0..8 {
        run(seed, |host| async move {
            let (_, db) = open(&host).await;
            // Write a stream whose last event is in the third of six segments.
            let partition = db.partition_of_key(Uuid::from_u128(2));
            let quiet = StreamId::new("quiet").unwrap();
            for nth in 0..30 {
                let mut event = one_event(Uuid::from_u128(2), 10_000 + nth, 0).events()[0].clone();
                event.stream_id = quiet.clone();
                let event = Transaction::from_drafts(Uuid::from_u128(2), partition, vec![event]);
                db.append_events(event.unwrap()).await.unwrap();
                append(&db, 10 * nth..10 * nth + 10).await;
            }
            append(&db, 300..600).await;
            db.close().await;
            host.kill();
            cut_without_sync(&host, 2).await;
            let (_, db) = open(&host).await;
            assert_eq!(host.mark_hits("recovery.index_rebuilt"), 1);
            drop(db);
            host.power_loss();
            let (_, db) = open(&host).await;
            let version = db.stream_version(partition, &quiet).await.unwrap();
            assert_eq!((version, count(&db).await), (Some(29), 630), "seed {seed}");
            assert_eq!(host.mark_hits("recovery.index_rebuilt"), 1, "seed {seed}: once is enough");
            db.close().await;
        });
    }
}
