//! Tests that restarts preserve the records of how far a log was synced, so that a lost durable frame is never mistaken
//! for a torn write.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{AppendError, DatabaseOptions, OpenError, PartitionId, ReadError};
use sierradb_io::sim::{SimHost, run};
use sierradb_io::{Io, OpenOptions};
use uuid::Uuid;

use crate::support::{DIR, boot_and_open, no_reserve_options, one_event};

const PARTITION: PartitionId = PartitionId::new(0);

async fn open(host: &SimHost) -> (Io, Engine) {
    boot_and_open(host, no_reserve_options()).await
}

async fn append(db: &Engine, n: u64) -> Result<u64, AppendError> {
    let key = Uuid::from_u128(1);
    let result = db.append_events(one_event(key, n + 1_000, 1000)).await?;
    Ok(result.first_partition_sequence)
}

async fn assert_corrupt(db: &Engine) {
    assert_matches!(append(db, 999).await, Err(AppendError::ReadOnly { .. }));
    assert_matches!(db.partition_sequence(PARTITION), Err(ReadError::Damaged { .. }));
    assert_eq!(db.stats().buckets[0].damaged_ranges, 1);
}

fn file(name: &str) -> PathBuf {
    Path::new(DIR).join("buckets/00000").join(name)
}

fn segments(host: &SimHost) -> Vec<(PathBuf, Vec<u8>)> {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|it| it == "seg");
    let paths = host.files().into_iter().map(|(path, _)| path).filter(is_segment);
    paths.map(|path| (path.clone(), host.current_image(path).unwrap())).collect()
}

fn zero_a_sector_of_the_last_frame(host: &SimHost) {
    let bytes = host.current_image(file("0000000001.seg")).unwrap();
    let last = bytes.chunks(8).rposition(|step| step.starts_with(b"SFR1")).unwrap() * 8;
    let sector = u64::try_from(last + 64).unwrap().next_multiple_of(512);
    assert!(host.overwrite(file("0000000001.seg"), sector, &[0; 512]));
}

/// Zeroes a sector of the last frame so that it looks torn, and deletes the checkpoint. The state file still records
/// the frame as durable.
async fn lose_the_last_frame(host: &SimHost) {
    let (_, db) = open(host).await;
    for n in 0..20 {
        assert_eq!(append(&db, n).await, Ok(n));
    }
    db.close().await;
    zero_a_sector_of_the_last_frame(host);
    assert!(host.remove_file(file("0000000001.ckp")));
}

#[test]
fn corrupt_last_frame_is_still_reported_after_clean_restarts() {
    run(1, |host| async move {
        lose_the_last_frame(&host).await;
        let before = segments(&host);
        // Restart several times, to check that a clean shutdown preserves the record that the lost frame was durable.
        for _ in 0..3 {
            let (_, db) = open(&host).await;
            assert_corrupt(&db).await;
            db.close().await;
        }
        assert_eq!(host.mark_hits("recovery.torn_tail_zeroed"), 0);
        assert!(segments(&host) == before, "damage is never cut");
    });
}

#[test]
fn corruption_that_the_scrub_found_is_not_truncated_as_a_torn_write() {
    run(11, |host| async move {
        let (io, db) = open(&host).await;
        for n in 0..20 {
            assert_eq!(append(&db, n).await, Ok(n));
        }
        zero_a_sector_of_the_last_frame(&host);
        db.scrub_now();
        io.sleep(Duration::from_secs(1)).await; // too short for the idle checkpoint
        assert_eq!(db.damaged_places().len(), 1);
        host.power_loss();
        // Sync markers are not synced, and the state file may lag behind the log.
        for proof in ["0000000001.ckp", "state"] {
            host.remove_file(file(proof));
        }
        let (_, db) = open(&host).await;
        assert_eq!(host.mark_hits("recovery.torn_tail_zeroed"), 0);
        assert_corrupt(&db).await;
    });
}

#[test]
fn torn_large_append_is_not_reported_as_corruption_after_the_size_limit_is_lowered() {
    run(10, |host| async move {
        let open = async |max_transaction_bytes| {
            let max_transaction_bytes = Some(max_transaction_bytes);
            let sizes = DatabaseOptions { segment_size_bytes: 16 << 20, ..no_reserve_options() };
            let options = DatabaseOptions { max_transaction_bytes, ..sizes };
            Engine::open_with(host.boot(), Path::new(DIR), options).await.unwrap()
        };
        open(64 << 10).await.close().await;
        let db = open(4 << 20).await;
        assert_eq!(append(&db, 0).await, Ok(0));
        let large = one_event(Uuid::from_u128(1), 7, 3 << 20);
        db.append_events(large).await.unwrap();
        host.kill();
        // Simulate a power failure before the large append was synced: one sector is missing, and no file records it as
        // durable.
        assert!(host.overwrite(file("0000000001.seg"), 1 << 20, &[0; 512]));
        for proof in [file("0000000001.ckp"), file("state"), Path::new(DIR).join("ends")] {
            host.remove_file(proof);
        }
        let db = open(64 << 10).await; // recovery must still allow for the earlier, higher limit
        assert_eq!(db.partition_sequence(PARTITION), Ok(Some(0)));
        assert_eq!(append(&db, 1).await, Ok(1));
    });
}

#[test]
fn preallocation_leaves_the_segments_of_a_corrupt_bucket_unchanged() {
    run(2, |host| async move {
        let (io, db) = open(&host).await;
        for n in 0..150 {
            assert_eq!(append(&db, n).await, Ok(n));
        }
        io.sleep(Duration::from_secs(5)).await;
        db.close().await;
        // Corrupt the header of segment 2. The log then seems to end in segment 1, and preallocation could mistake
        // segment 2 for an unused file.
        assert!(host.flip_bit(file("0000000002.seg"), 20, 3));
        let before = segments(&host);
        let (io, db) = open(&host).await;
        assert_corrupt(&db).await;
        io.sleep(Duration::from_secs(5)).await;
        db.close().await;
        assert!(segments(&host) == before, "what cannot be read may still be rescued");
    });
}

#[test]
fn bucket_whose_segment_files_are_deleted_is_reported_as_corrupt() {
    run(3, |host| async move {
        let (_, db) = open(&host).await;
        for n in 0..150 {
            assert_eq!(append(&db, n).await, Ok(n));
        }
        db.close().await;
        for (path, _) in segments(&host) {
            assert!(host.remove_file(path));
        }
        let options = no_reserve_options();
        let refused = Engine::open_with(host.boot(), Path::new(DIR), options).await;
        assert_matches!(refused, Err(OpenError::Incomplete { .. }));
        // Simulate a directory from a release that did not write the file `ends`.
        assert!(host.remove_file(Path::new(DIR).join("ends")));
        for _ in 0..2 {
            let (_, db) = open(&host).await;
            assert_corrupt(&db).await;
            db.close().await;
        }
    });
}

#[test]
fn zeroed_segment_header_is_reported_as_corruption_if_it_was_recorded_as_synced() {
    run(4, |host| async move {
        let (io, db) = open(&host).await;
        assert_eq!(append(&db, 0).await, Ok(0));
        io.sleep(Duration::from_millis(100)).await; // the sync marker is written once the writer is idle
        host.kill();
        drop(db);
        // A zeroed segment header looks like a torn first write. Only the sync marker proves that the append was
        // acknowledged.
        assert!(host.overwrite(file("0000000001.seg"), 0, &[0; 512]));
        let before = segments(&host);
        let (_, db) = open(&host).await;
        assert_corrupt(&db).await;
        assert_eq!(host.mark_hits("recovery.torn_tail_zeroed"), 0);
        db.close().await;
        assert!(segments(&host) == before, "damage is never cut");
    });
}

#[test]
fn closing_a_corrupt_bucket_keeps_its_checkpoint() {
    run(5, |host| async move {
        let (io, db) = open(&host).await;
        for n in 0..20 {
            assert_eq!(append(&db, n).await, Ok(n));
        }
        io.sleep(Duration::from_secs(6)).await;
        host.kill();
        drop(db);
        let bytes = host.current_image(file("0000000001.seg")).unwrap();
        let last = bytes.chunks(8).rposition(|step| step.starts_with(b"SFR1")).unwrap() * 8;
        assert!(host.flip_bit(file("0000000001.seg"), u64::try_from(last + 200).unwrap(), 1));
        let before = host.current_image(file("0000000001.ckp")).unwrap();
        let (io, db) = open(&host).await;
        assert_corrupt(&db).await;
        io.sleep(Duration::from_secs(6)).await;
        db.close().await;
        let after = host.current_image(file("0000000001.ckp")).unwrap();
        assert!(after == before, "a shorter log must not be noted over a longer one");
    });
}

#[test]
fn a_checkpoint_that_a_kill_left_unsynced_is_durable_after_the_next_close() {
    run(5, |host| async move {
        let (io, db) = open(&host).await;
        assert_eq!(append(&db, 0).await, Ok(0));
        db.close().await;
        let path = file("0000000001.ckp");
        let whole = host.current_image(&path).unwrap();
        host.put_file(&path, &[]);
        let unsynced = io.disk().open(&path, OpenOptions::WRITE).await.unwrap();
        unsynced.write_all_at(vec![whole.clone().into()], 0).await.unwrap();
        host.kill();
        open(&host).await.1.close().await;
        assert!(host.durable_image(&path).unwrap() == whole);
    });
}
