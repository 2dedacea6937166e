//! Tests for bit rot in stored frames: which events become unreadable, how that is reported, and that appends stay
//! correct.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

mod holes;
mod offline;
mod sectors;
mod stopping;

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::repair::{Holes, RepairError, accept_tail_loss, find_holes, find_tail_loss};
use sierradb::{
    AppendError, BucketReport, DatabaseOptions, Direction, ExpectedVersion, LogEnding, NewEvent,
    PartitionId, Problem, ReadError, ReadRange, Soundness, StreamId, Transaction,
};
use sierradb_io::sim::{Fault, OpFault, SimHost, Target, run};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use crate::support::{DIR, boot_and_open, new_event, no_reserve_options, segment, verify_dir};

const KEY: Uuid = Uuid::from_u128(1);
const PARTITION: PartitionId = PartitionId::new(0);

async fn open(host: &SimHost) -> (Io, Engine) {
    boot_and_open(host, no_reserve_options()).await
}

/// Returns the transaction for sequence `n`: one event in stream `a` if `n` is even, and in stream `b` otherwise.
fn transaction(n: u64) -> Transaction {
    let event = new_event(u128::from(n) + 1_000, stream(n % 2).as_str(), vec![7; 1000]);
    Transaction::new(KEY, KEY, vec![event]).unwrap()
}

fn stream(n: u64) -> StreamId {
    StreamId::new(["a", "b"][usize::try_from(n).unwrap()]).unwrap()
}

async fn append(db: &Engine, sequences: std::ops::Range<u64>) {
    for n in sequences {
        let result = db.append_events(transaction(n)).await.unwrap();
        assert_eq!((result.first_partition_sequence, result.duplicate), (n, false));
        assert_eq!(result.events[0].stream_version, n / 2);
    }
}

/// Appends from sequence `next` on until the bucket is read-only. Returns the refused sequence and the cause.
async fn append_until_read_only(db: &Engine, mut next: u64) -> (u64, String) {
    loop {
        match db.append_events(transaction(next)).await {
            Ok(_) => next += 1,
            Err(AppendError::ReadOnly { cause, .. }) => return (next, cause),
            Err(error) => unreachable!("{error}"),
        }
    }
}

/// Offsets of the frames in a segment file.
fn frames(host: &SimHost, number: u64) -> Vec<u64> {
    let bytes = host.current_image(segment(number)).unwrap();
    let found = bytes.chunks(8).zip((0..).step_by(8));
    found.filter(|(step, _)| step.starts_with(b"SFR1")).map(|(_, offset)| offset).collect()
}

/// Flips a bit in the body of a frame.
fn corrupt_frame(host: &SimHost, number: u64, offset: u64) {
    assert!(host.flip_bit(segment(number), offset + 200, 3));
}

/// Scans forwards, skipping corrupt events. Returns the readable sequences and the corrupt ones.
async fn scan(db: &Engine, end: u64) -> (Vec<u64>, Vec<u64>) {
    let (mut found, mut corrupt) = (Vec::new(), Vec::new());
    let mut next = 0;
    while next < end {
        match db.read_partition(PARTITION, ReadRange::from(next, 1000)).await {
            Ok(batch) => {
                assert!(!batch.events.is_empty(), "nothing at {next}");
                found.extend(batch.events.iter().map(|event| event.partition_sequence));
                next = found.last().unwrap() + 1;
                assert_eq!(batch.has_more, next < end, "at {next}");
            }
            Err(ReadError::Damaged { cause, .. }) => {
                let wanted = format!("position {next} of partition 0: ");
                assert!(cause.starts_with(&wanted), "{cause}");
                corrupt.push(next);
                next += 1;
            }
            Err(error) => unreachable!("{error}"),
        }
    }
    (found, corrupt)
}

/// Waits until every rolled segment is sealed.
async fn wait_sealed(io: &Io, db: &Engine) {
    for _ in 0..100 {
        let stats = db.stats();
        if stats.buckets[0].sealed + 1 == stats.buckets[0].segments {
            return;
        }
        io.sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn later_events_of_a_stream_are_readable_if_its_first_frame_is_corrupt() {
    run(1, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..100).await;
        wait_sealed(&io, &db).await;
        db.close().await;
        let places = frames(&host, 1);
        // Corrupt the first frame of stream `a`, and the first and last frames of stream `b`.
        let back = if places.len().is_multiple_of(2) { 1 } else { 2 };
        let last_of_b = places.len() - back;
        for nth in [0, 1, last_of_b] {
            corrupt_frame(&host, 1, places[nth]);
        }
        let (_, db) = open(&host).await;
        let read = async |name: u64, range| db.read_stream(PARTITION, &stream(name), range).await;
        for name in [0, 1] {
            let Err(error) = read(name, ReadRange::from(0, 10)).await else {
                unreachable!("the first event of the stream is damaged");
            };
            let text = error.to_string();
            let offset = places[usize::try_from(name).unwrap()];
            let place = format!("in bucket 0 segment 1 at offset {offset}");
            assert!(text.contains("position 0 of stream") && text.contains(&place), "{text}");
            let batch = read(name, ReadRange::from(1, 10)).await.unwrap();
            let versions: Vec<u64> = batch.events.iter().map(|it| it.stream_version).collect();
            assert_eq!(versions, (1..11).collect::<Vec<u64>>());
            let newest = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 100) };
            let batch = read(name, newest).await.unwrap();
            assert_eq!((batch.events[0].stream_version, batch.has_more), (49, true));
            assert_eq!(db.stream_version(PARTITION, &stream(name)).await, Ok(Some(49)));
        }
        let corrupt = db.stats().buckets[0].damaged.clone();
        let expected = [0, 1, last_of_b].map(|nth| (1, places[nth]));
        let found: Vec<_> = corrupt.iter().map(|it| (it.segment, it.offset)).collect();
        assert_eq!(found, expected, "each place is noted once");
        append(&db, 100..110).await;
        db.close().await;
    });
}

#[test]
fn sealing_and_appends_continue_despite_bit_rot_in_a_full_segment() {
    run(2, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        // Corrupt these frames before the segment rolls, so that the seal runs into them.
        let places = frames(&host, 1);
        for nth in [0, 7, 8, 20] {
            corrupt_frame(&host, 1, places[nth]);
        }
        append(&db, 30..400).await;
        wait_sealed(&io, &db).await;
        assert_eq!(host.mark_hits("segment.sealed_around_damage"), 1);
        let stats = db.stats();
        assert_eq!(stats.buckets[0].sealed + 1, stats.buckets[0].segments);
        assert_eq!(stats.buckets[0].refusing, None);
        assert!(stats.buckets[0].damaged.iter().any(|it| it.offset == places[7]));
        check_survivors(&db, &[0, 7, 8, 20], 400).await;
        db.close().await;
        // Reopen, to check that the index file that sealing built from memory lets the database serve all intact
        // events.
        let (_, db) = open(&host).await;
        check_survivors(&db, &[0, 7, 8, 20], 400).await;
        append(&db, 400..450).await;
        db.close().await;
    });
}

/// Checks that all events except `lost` are readable by sequence and by id, and that no retry is stored twice.
async fn check_survivors(db: &Engine, lost: &[u64], end: u64) {
    let (found, corrupt) = scan(db, end).await;
    assert_eq!(corrupt, lost);
    assert_eq!(found.len() + corrupt.len(), usize::try_from(end).unwrap());
    for n in 0..end {
        let read = db.read_event(Uuid::from_u128(u128::from(n) + 1_000)).await;
        let again = db.append_events(transaction(n)).await;
        if lost.contains(&n) {
            assert_matches!(read, Err(ReadError::Damaged { .. }), "{n}: {read:?}");
            assert_matches!(again, Err(AppendError::Read(_)), "{n}: {again:?}");
        } else {
            assert_eq!(read.unwrap().unwrap().partition_sequence, n);
            assert!(again.unwrap().duplicate);
        }
    }
    assert_eq!(db.read_event(Uuid::from_u128(77)).await, Ok(None));
    assert_eq!(db.stream_version(PARTITION, &stream(0)).await, Ok(Some((end - 1) / 2)));
}

#[test]
fn bucket_becomes_read_only_if_a_segment_cannot_be_sealed() {
    run(3, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        assert!(host.flip_bit(segment(1), 20, 1), "a header, which memory cannot replace");
        let (n, cause) = append_until_read_only(&db, 30).await;
        assert!(cause.starts_with("segment 1 cannot be sealed: the segment header"), "{cause}");
        let stats = db.stats();
        assert!(stats.buckets[0].refusing.is_some());
        let corrupt = &stats.buckets[0].damaged[0];
        assert_eq!((corrupt.segment, corrupt.offset), (1, 0));
        io.sleep(Duration::from_secs(100)).await;
        assert_eq!(host.mark_hits("segment.seal_hopeless"), 1, "not tried for ever");
        assert_eq!(scan(&db, n).await, ((0..n).collect(), vec![]));
        db.close().await;
    });
}

#[test]
fn seal_fails_if_a_misplaced_valid_frame_follows_corruption() {
    run(7, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..30).await;
        let places = frames(&host, 1);
        corrupt_frame(&host, 1, places[8]);
        let [from, to] = [places[11], places[12]].map(|at| usize::try_from(at).unwrap());
        let other = host.current_image(segment(1)).unwrap()[from..to].to_vec();
        assert!(host.overwrite(segment(1), places[9], &other));
        let (_, cause) = append_until_read_only(&db, 30).await;
        assert!(cause.starts_with("segment 1 cannot be sealed: "), "{cause}");
        assert_eq!(host.mark_hits("segment.sealed_around_damage"), 0);
        db.close().await;
    });
}

#[test]
fn segment_is_sealed_despite_unreadable_sectors() {
    run(4, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        let places = frames(&host, 1);
        host.inject(Fault::LatentSector { path: segment(1), offset: places[9] + 600 });
        append(&db, 30..400).await;
        wait_sealed(&io, &db).await;
        let stats = db.stats();
        assert_eq!(stats.buckets[0].sealed + 1, stats.buckets[0].segments);
        assert!(stats.buckets[0].damaged_ranges > 0);
        db.close().await;
        let (_, db) = open(&host).await;
        append(&db, 400..450).await;
        // A bad sector makes only its page unreadable, not the whole cache block.
        let page = |offset: u64| offset / 4_096;
        let bad = page(places[9] + 600);
        for (n, place) in (0..).zip(&places[..30]) {
            let read = db.read_partition(PARTITION, ReadRange::from(n, 1)).await;
            let pages = page(*place)..=page(place + 1_100);
            assert_eq!(read.is_ok(), !pages.contains(&bad), "{n}: {read:?}");
        }
        db.close().await;
    });
}

#[test]
fn startup_detects_corruption_in_an_unindexed_segment_despite_a_stale_checkpoint() {
    run(5, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        io.sleep(Duration::from_secs(6)).await;
        let checkpoint = host.current_image(segment(1).with_extension("ckp")).unwrap();
        append(&db, 30..150).await;
        wait_sealed(&io, &db).await;
        db.close().await;
        // Combine bit rot, a lost index file, and a checkpoint that the seal failed to delete.
        corrupt_frame(&host, 1, frames(&host, 1)[5]);
        assert!(host.remove_file(segment(1).with_extension("idx")));
        host.put_file(segment(1).with_extension("ckp"), &checkpoint);
        let (_, db) = open(&host).await;
        let refused = db.append_events(transaction(150)).await;
        assert_matches!(refused, Err(AppendError::ReadOnly { .. }));
        assert!(db.stream_version(PARTITION, &stream(0)).await.is_err(), "no version is known");
        db.close().await;
    });
}

/// Returns the results of `verify` and `find_holes` for corruption that startup does not detect.
async fn check_offline(io: &Io) -> (BucketReport, Holes) {
    let report = verify_dir(io, DIR).await;
    assert_eq!(report.soundness, Soundness::Damaged);
    let is_named = |problem: &Problem| matches!(problem, Problem::LostFrames { .. });
    assert!(report.findings.iter().any(|it| it.offset.is_some() && is_named(&it.problem)));
    let tail = find_tail_loss(io, Path::new(DIR), 0).await;
    assert_matches!(tail, Err(RepairError::LogSound { .. }), "nothing is to be cut: {tail:?}");
    let holes = find_holes(io, Path::new(DIR), 0).await.unwrap();
    (report.buckets[0].clone(), holes)
}

#[test]
fn bit_rot_in_checkpointed_frames_is_detected_by_reads_and_offline_checks() {
    run(6, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..40).await;
        db.close().await;
        let places = frames(&host, 1);
        corrupt_frame(&host, 1, places[10]);
        corrupt_frame(&host, 1, places[20]);
        assert!(host.flip_bit(segment(1), places[21] + 30, 0), "a header");
        let lost = [10, 20, 21];
        let all_lost = lost.map(|n| places[usize::try_from(n).unwrap()]);
        let known =
            |db: &Engine| db.stats().buckets[0].damaged.iter().map(|it| it.offset).collect();
        let mut end = 40;
        for nth in 0..3 {
            let (io, db) = open(&host).await;
            let at_start: Vec<u64> = known(&db);
            let remembered: &[u64] = if nth == 0 { &[] } else { &all_lost };
            assert_eq!(
                at_start, remembered,
                "a start reads less than that, and remembers what was met"
            );
            check_survivors(&db, &lost, end).await;
            let met: Vec<u64> = known(&db);
            assert_eq!(met, all_lost);
            // Keep appending after the corruption, eventually into the next segment.
            append(&db, end..end + 10).await;
            end += 10;
            db.close().await;
            drop(db);
            let (bucket, found) = check_offline(&io).await;
            assert_eq!((bucket.ending, found.hole_count), (LogEnding::Holed, 2));
            let holes: Vec<_> = found.holes.iter().map(|it| (it.offset, it.last_index)).collect();
            assert_eq!(holes, [(places[10], 12), (places[20], 23)]);
            let partition = found.partitions[0];
            assert_eq!((partition.first_sequence, partition.last_sequence), (10, 21));
            assert_eq!((found.partitions.len(), partition.events), (1, 3));
        }
    });
}

#[test]
fn corrupt_last_frame_makes_the_bucket_read_only_until_truncated() {
    run(7, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..40).await;
        db.close().await;
        let last = *frames(&host, 1).last().unwrap();
        corrupt_frame(&host, 1, last);
        let (io, db) = open(&host).await;
        let refused = db.append_events(transaction(40)).await;
        assert_matches!(refused, Err(AppendError::ReadOnly { .. }), "39 could be used twice");
        assert_eq!(db.stats().buckets[0].damaged[0].offset, last);
        db.close().await;
        drop(db);
        let loss = find_tail_loss(&io, Path::new(DIR), 0).await.unwrap();
        assert_eq!((loss.offset, loss.frame_count), (last, 1));
        assert_eq!(loss.partitions[0].first_sequence, 39);
        let holes = find_holes(&io, Path::new(DIR), 0).await.unwrap();
        assert_eq!((holes.hole_count, holes.partitions), (0, vec![]), "it is no hole");
        accept_tail_loss(&io, Path::new(DIR), &loss).await.unwrap();
        let (_, db) = open(&host).await;
        append(&db, 39..60).await;
        db.close().await;
    });
}

#[test]
fn bit_rot_in_sealed_segments_is_found_offline() {
    run(8, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..200).await;
        wait_sealed(&io, &db).await;
        db.close().await;
        drop(db);
        corrupt_frame(&host, 1, frames(&host, 1)[0]);
        corrupt_frame(&host, 2, *frames(&host, 2).last().unwrap());
        let io = host.boot();
        let (bucket, found) = check_offline(&io).await;
        assert_eq!((bucket.ending, found.hole_count), (LogEnding::Holed, 2));
        assert_eq!((found.holes[0].segment, found.holes[0].first_index), (1, 2));
        assert_eq!((found.holes[1].segment, found.partitions[0].events), (2, 2));
        let (_, db) = open(&host).await;
        append(&db, 200..250).await;
        db.close().await;
    });
}

#[test]
fn corrupt_last_checkpointed_frame_is_skipped_if_valid_frames_follow() {
    run(9, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        io.sleep(Duration::from_secs(6)).await;
        append(&db, 30..40).await;
        host.kill();
        drop(db);
        corrupt_frame(&host, 1, frames(&host, 1)[29]);
        let (_, db) = open(&host).await;
        check_survivors(&db, &[29], 40).await;
        append(&db, 40..200).await;
        check_survivors(&db, &[29], 200).await;
        db.close().await;
    });
}
