//! Tests for incomplete data directories, and for remembering known corruption across restarts.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::internal::replica::{Members, Standing};
use sierradb::repair::{accept_hole, accept_tail_loss, find_hole_loss, find_tail_loss};
use sierradb::{
    DatabaseOptions, OpenError, PartitionId, Problem, ReadRange, Soundness, VerifyDepth,
    VerifyOptions, VerifyReport, verify,
};
use sierradb_io::Io;
use sierradb_io::sim::{SimHost, run};
use uuid::Uuid;

use crate::support::{DIR, boot_and_open, one_event, small_options};

fn options() -> DatabaseOptions {
    DatabaseOptions { partition_count: 2, bucket_count: 2, ..small_options() }
}

async fn open(host: &SimHost) -> Result<Engine, OpenError> {
    Engine::open_with(host.boot(), Path::new(DIR), options()).await
}

/// Returns a key that hashes to `partition`, and thus to the bucket with the same number.
fn key(db: &Engine, partition: u16) -> Uuid {
    let mut keys = (1..=u8::MAX).map(|byte| Uuid::from_bytes([byte; 16]));
    keys.find(|key| db.partition_of_key(*key) == PartitionId(partition)).unwrap()
}

/// Appends 100 events to each bucket, which fill about two segments.
async fn fill(db: &Engine, from: u64) {
    for number in from..from + 100 {
        for partition in 0..2 {
            let id = 2 * number + u64::from(partition) + 1;
            db.append_events(one_event(key(db, partition), id, 1_000)).await.unwrap();
        }
    }
}

/// Creates and closes a database with 100 events in each bucket.
async fn filled(host: &SimHost) {
    let db = open(host).await.unwrap();
    fill(&db, 0).await;
    db.close().await;
    host.kill();
}

async fn count(db: &Engine, partition: u16) -> usize {
    let range = ReadRange::from(0, 10_000);
    db.read_partition(PartitionId(partition), range).await.unwrap().events.len()
}

fn bucket(number: u16) -> PathBuf {
    Path::new(DIR).join(format!("buckets/{number:05}"))
}

/// Removes the files of bucket 1 that match `is_left_out`, and returns their paths and contents.
fn remove_files(host: &SimHost, is_left_out: impl Fn(&str) -> bool) -> Vec<(PathBuf, Vec<u8>)> {
    let mut left_out = Vec::new();
    for (path, _) in host.files() {
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.starts_with(bucket(1)) && is_left_out(name) {
            left_out.push((path.clone(), host.durable_image(&path).unwrap()));
            assert!(host.remove_file(&path));
        }
    }
    assert!(!left_out.is_empty());
    left_out
}

async fn check(io: &Io, depth: VerifyDepth) -> VerifyReport {
    let options = VerifyOptions { depth, ..VerifyOptions::default() };
    verify(io, Path::new(DIR), options, &mut |_| {}).await.unwrap()
}

async fn missing_segments(host: &SimHost) -> Vec<u64> {
    let io = host.boot();
    let quick = check(&io, VerifyDepth::Quick).await;
    let full = check(&io, VerifyDepth::Full).await;
    host.kill();
    assert_eq!((quick.soundness, full.soundness), (Soundness::Damaged, Soundness::Damaged));
    let has_log = host.files().iter().any(|(path, _)| path == &bucket(1).join("0000000001.seg"));
    assert_eq!(full.findings.iter().any(|it| it.problem == Problem::MissingState), has_log);
    let is_short = |problem: &Problem| matches!(problem, Problem::Shortened { .. });
    assert!(full.findings.iter().any(|it| it.bucket_id == 1 && is_short(&it.problem)));
    let missing = full.findings.iter().filter(|it| it.problem == Problem::MissingSegment);
    missing.filter_map(|it| it.segment).collect()
}

/// Checks that startup fails with an error that states where the log used to end, changes no files, and succeeds once
/// the `left_out` files are restored.
async fn check_refused_until_restored(host: &SimHost, left_out: Vec<(PathBuf, Vec<u8>)>) {
    let before = host.files();
    let refused = open(host).await.unwrap_err();
    let OpenError::Incomplete { bucket_id: 1, noted, .. } = &refused else {
        unreachable!("{refused}")
    };
    assert!(noted.contains("with 100 events"), "{refused}");
    assert!(refused.to_string().contains("sierradb repair /data --bucket 1 --accept-tail-loss"));
    host.kill();
    assert_eq!(host.files(), before);
    for (path, bytes) in left_out {
        host.put_file(path, &bytes);
    }
    let db = open(host).await.unwrap();
    assert_eq!((count(&db, 0).await, count(&db, 1).await), (100, 100));
    fill(&db, 100).await;
    db.close().await;
}

#[test]
fn startup_fails_if_the_newest_segment_of_a_bucket_is_missing() {
    run(1, |host| async move {
        filled(&host).await;
        // Remove the state file too, so that only the `ends` file can reveal that the segment is missing.
        let left_out =
            remove_files(&host, |name| name.starts_with("0000000002") || name == "state");
        assert_eq!(missing_segments(&host).await, [2]);
        check_refused_until_restored(&host, left_out).await;
    });
}

#[test]
fn startup_fails_if_all_files_of_a_bucket_are_missing() {
    run(2, |host| async move {
        filled(&host).await;
        let left_out = remove_files(&host, |_| true);
        assert_eq!(missing_segments(&host).await, [1, 2]);
        check_refused_until_restored(&host, left_out).await;
    });
}

#[test]
fn startup_fails_if_the_files_of_a_buckets_only_replica_are_missing() {
    run(2, |host| async move {
        filled(&host).await;
        remove_files(&host, |_| true);
        let members = Members { own: 1, voters: [(1, vec![1])].into() };
        let opened = Engine::open_replicas(host.boot(), Path::new(DIR), options(), members).await;
        assert_matches!(opened, Err(OpenError::Incomplete { bucket_id: 1, .. }));
    });
}

#[test]
fn startup_detects_an_emptied_bucket_even_without_saved_log_end_positions() {
    run(3, |host| async move {
        filled(&host).await;
        assert!(host.remove_file(Path::new(DIR).join("ends")));
        remove_files(&host, |_| true);
        let refused = open(&host).await.unwrap_err();
        assert_matches!(refused, OpenError::Incomplete { bucket_id: 1, .. });
    });
}

#[test]
fn log_end_positions_are_saved_while_idle_and_survive_a_kill() {
    run(4, |host| async move {
        let (io, db) = boot_and_open(&host, options()).await;
        fill(&db, 0).await;
        io.sleep(Duration::from_secs(11)).await;
        drop(db);
        host.kill();
        remove_files(&host, |name| name.starts_with("0000000002") || name == "state");
        assert_matches!(open(&host).await, Err(OpenError::Incomplete { .. }));
    });
}

#[test]
fn missing_segments_are_no_longer_reported_after_a_repair() {
    for way in 0..3 {
        run(5, |host| async move {
            filled(&host).await;
            remove_files(&host, |name| {
                way == 0 || name.starts_with("0000000002") || name == "state"
            });
            let (io, dir) = (host.boot(), Path::new(DIR));
            if way == 2 {
                let loss = find_hole_loss(&io, dir, 1).await.unwrap();
                accept_hole(&io, dir, &loss).await.unwrap();
            } else {
                let loss = find_tail_loss(&io, dir, 1).await.unwrap();
                accept_tail_loss(&io, dir, &loss).await.unwrap();
            }
            host.kill();
            let db = open(&host).await.unwrap();
            let left = count(&db, 1).await;
            assert!(if way == 0 { left == 0 } else { (1..100).contains(&left) }, "{way}: {left}");
            fill(&db, 100).await;
            assert_eq!((count(&db, 0).await, count(&db, 1).await), (200, left + 100));
            db.close().await;
            host.kill();
            assert_eq!(check(&host.boot(), VerifyDepth::Full).await.soundness, Soundness::Sound);
        });
    }
}

#[test]
fn shortened_log_is_read_only_and_reports_its_previous_end() {
    run(6, |host| async move {
        filled(&host).await;
        let copy = host.files().into_iter().filter(|(path, _)| path.starts_with(bucket(1)));
        let copy: Vec<_> =
            copy.map(|(path, _)| (path.clone(), host.durable_image(&path).unwrap())).collect();
        let db = open(&host).await.unwrap();
        db.append_events(one_event(key(&db, 1), 901, 10)).await.unwrap();
        db.close().await;
        host.kill();
        // Replace one bucket with an older, self-consistent copy.
        for (path, bytes) in copy {
            host.put_file(path, &bytes);
        }
        let db = open(&host).await.unwrap();
        let refused = db.append_events(one_event(key(&db, 1), 902, 10)).await.unwrap_err();
        assert!(refused.to_string().contains("with 101 events"), "{refused}");
        db.append_events(one_event(key(&db, 0), 903, 10)).await.unwrap();
        db.close().await;
    });
}

#[test]
fn missing_corrupt_or_stale_ends_file_does_not_prevent_startup() {
    run(7, |host| async move {
        filled(&host).await;
        let ends = Path::new(DIR).join("ends");
        let older = host.durable_image(&ends).unwrap();
        for (round, notes) in
            [None, Some(b"format = 1\n".as_slice()), Some(&older)].into_iter().enumerate()
        {
            match notes {
                Some(notes) => host.put_file(&ends, notes),
                None => assert!(host.remove_file(&ends)),
            }
            let db = open(&host).await.unwrap();
            assert_eq!(count(&db, 1).await, 100 * (round + 1));
            fill(&db, 100 * (round as u64 + 1)).await;
            db.close().await;
            host.kill();
            assert_ne!(host.durable_image(&ends).unwrap(), older, "it is renewed");
        }
    });
}

#[test]
fn startup_fails_if_only_the_file_of_log_end_positions_remains() {
    run(8, |host| async move {
        filled(&host).await;
        for (path, _) in host.files() {
            assert!(path.ends_with("ends") || host.remove_file(&path));
        }
        let refused = open(&host).await.unwrap_err();
        assert_matches!(refused, OpenError::Emptied { .. });
        host.kill();
        assert!(host.remove_file(Path::new(DIR).join("ends")));
        open(&host).await.unwrap().close().await;
    });
}

#[test]
fn replica_whose_files_were_deleted_is_marked_as_having_lost_its_votes() {
    run(11, |host| async move {
        let voters = [(0, vec![1, 2, 3]), (1, vec![1, 2, 3])].into_iter().collect();
        let members = Members { own: 1, voters };
        let standings = async |host: &SimHost| {
            let (io, dir) = (host.boot(), Path::new(DIR));
            let opened = Engine::open_replicas(io, dir, options(), members.clone()).await;
            let (db, replicas) = opened.unwrap();
            let found = replicas.iter().map(|log| log.take_start().unwrap().standing);
            let found: Vec<Standing> = found.collect();
            db.close().await;
            host.kill();
            found
        };
        assert_eq!(standings(&host).await, [Standing::Sound, Standing::Sound]);
        let notes = "format = 1\nbucket.1 = 1 5000 3\n";
        let crc = crc32c::crc32c(notes.as_bytes());
        let notes = format!("{notes}crc32c = {crc:08x}\n");
        host.put_file(Path::new(DIR).join("ends"), notes.as_bytes());
        remove_files(&host, |_| true);
        // `Standing::Forgotten` must persist across restarts, because other nodes may rely on a vote that the replica
        // has lost.
        for _ in 0..2 {
            assert_eq!(standings(&host).await, [Standing::Sound, Standing::Forgotten]);
        }
    });
}

fn corruptions(db: &Engine) -> Vec<(u64, u64)> {
    let stats = db.stats();
    let bucket = &stats.buckets[1];
    assert_eq!(bucket.damaged_ranges, bucket.damaged.len() as u64);
    bucket.damaged.iter().map(|place| (place.segment, place.offset)).collect()
}

#[test]
fn corrupt_range_is_reported_across_restarts_until_it_is_readable_again() {
    run(9, |host| async move {
        filled(&host).await;
        let segment = bucket(1).join("0000000001.seg");
        assert!(host.flip_bit(&segment, 30_000, 3));
        let db = open(&host).await.unwrap();
        assert_eq!(corruptions(&db), []);
        assert!(count(&db, 1).await < 100);
        let known = corruptions(&db);
        assert_eq!(known.len(), 1);
        db.close().await;
        host.kill();
        let io = host.boot();
        for _ in 0..2 {
            let db = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
            assert_eq!(corruptions(&db), known);
            io.sleep(Duration::from_secs(30)).await;
            assert_eq!(corruptions(&db), known, "it was read again, and is as it was");
            db.close().await;
        }
        host.kill();
        assert!(host.flip_bit(&segment, 30_000, 3));
        let (io, db) = boot_and_open(&host, options()).await;
        assert_eq!(corruptions(&db), known);
        io.sleep(Duration::from_secs(30)).await;
        assert_eq!(corruptions(&db), []);
        assert_eq!(count(&db, 1).await, 100);
        db.close().await;
        host.kill();
        assert!(host.files().iter().all(|(path, _)| !path.ends_with("damage.list")));
    });
}

#[test]
fn all_ranges_that_are_readable_again_are_cleared_in_one_round() {
    run(9, |host| async move {
        filled(&host).await;
        let segment = bucket(1).join("0000000001.seg");
        let flip =
            || (0..8).for_each(|nth| assert!(host.flip_bit(&segment, 9_000 + nth * 3_000, 3)));
        flip();
        let db = open(&host).await.unwrap();
        for sequence in 0..50 {
            db.read_partition(PartitionId(1), ReadRange::from(sequence, 1)).await.ok();
        }
        assert!(corruptions(&db).len() > 4, "{:?}", corruptions(&db));
        db.close().await;
        host.kill();
        flip();
        let (io, db) = boot_and_open(&host, options()).await;
        io.sleep(Duration::from_secs(12)).await;
        assert_eq!(corruptions(&db), []);
        db.close().await;
    });
}

#[test]
fn corruption_list_survives_a_kill_and_is_cleared_by_repair() {
    run(10, |host| async move {
        filled(&host).await;
        assert!(host.flip_bit(bucket(1).join("0000000001.seg"), 30_000, 3));
        let (io, db) = boot_and_open(&host, options()).await;
        assert!(count(&db, 1).await < 100);
        io.sleep(Duration::from_secs(1)).await;
        drop(db);
        host.kill();
        let db = open(&host).await.unwrap();
        assert_eq!(corruptions(&db).len(), 1);
        db.close().await;
        host.kill();
        let (io, dir) = (host.boot(), Path::new(DIR));
        let loss = find_hole_loss(&io, dir, 1).await.unwrap();
        accept_hole(&io, dir, &loss).await.unwrap();
        host.kill();
        let db = open(&host).await.unwrap();
        assert_eq!((corruptions(&db), count(&db, 1).await), (vec![], 100));
        db.close().await;
    });
}
