//! Tests that repairing a hole (an unreadable range of a log) keeps all readable events, with their sequences and
//! versions.

use std::assert_matches;
use std::collections::BTreeSet;
use std::ops::Range;

use sierradb::repair::{HoleLoss, LOST_EVENT_NAME, accept_hole, find_hole_loss, finish_repair};
use sierradb::{EventRecord, OpenError};
use sierradb_io::sim::{CrashKind, CrashPoint, MetadataOrder, SimConfig, run_with, search_size};

use super::*;
use crate::support::{new_event, verify_dir};

const PARTITIONS: u16 = 4;

struct TestRng(u64);

impl TestRng {
    fn below(&mut self, end: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

async fn open_wide(host: &SimHost) -> (Io, Engine) {
    let io = host.boot();
    let options = DatabaseOptions { partition_count: PARTITIONS, ..no_reserve_options() };
    let db = Engine::open_with(io.clone(), Path::new(DIR), options).await.unwrap();
    (io, db)
}

/// Returns a transaction with one to three random events, spread over up to three streams of one partition.
fn random_transaction(dice: &mut TestRng) -> Transaction {
    let key = Uuid::from_u128(u128::from(dice.below(12)) << 46 | 7);
    let event = |dice: &mut TestRng| NewEvent {
        event_id: Uuid::from_u128(u128::from(dice.below(1 << 30)) << 64 | u128::from(dice.0)),
        stream_id: StreamId::new(format!("{key}-{}", dice.below(3))).unwrap(),
        stream_version: ExpectedVersion::Any,
        event_name: "Happened".into(),
        timestamp: 1 + dice.below(1000),
        payload: vec![
            u8::try_from(dice.below(256)).unwrap();
            usize::try_from(dice.below(900)).unwrap()
        ],
        metadata: vec![],
    };
    let events: Vec<_> = (0..=dice.below(3)).map(|_| event(dice)).collect();
    Transaction::new(key, key, events).unwrap()
}

async fn all_events(db: &Engine) -> Vec<Vec<EventRecord>> {
    let mut all = Vec::new();
    for partition in 0..PARTITIONS {
        let range = ReadRange::from(0, 10_000);
        let batch = db.read_partition(PartitionId::new(partition), range).await.unwrap();
        assert!(!batch.has_more);
        all.push(batch.events);
    }
    all
}

/// Corrupts a random range between `from` and `to`, and returns that range.
fn corrupt_range(
    host: &SimHost,
    dice: &mut TestRng,
    path: &Path,
    from: u64,
    to: u64,
) -> Range<u64> {
    let at = from + dice.below(to - from);
    match dice.below(4) {
        0 => {
            assert!(host.flip_bit(path, at, u8::try_from(dice.below(8)).unwrap()));
            at..at + 1
        }
        1 => {
            host.inject(Fault::LatentSector { path: path.to_owned(), offset: at });
            let page = at / 4096 * 4096;
            page..page + 4096
        }
        _ => {
            let len = 1 + dice.below(3000).min(to - at - 1);
            let bytes: Vec<u8> =
                (0..len).map(|_| u8::try_from(1 + dice.below(255)).unwrap()).collect();
            assert!(host.overwrite(path, at, &bytes));
            at..at + len
        }
    }
}

/// The file position of a frame, and the partition and sequences of its events.
struct FrameSpan {
    segment: u64,
    bytes: Range<u64>,
    partition: usize,
    sequences: Range<usize>,
}

fn log(host: &SimHost) -> Vec<FrameSpan> {
    let mut log = Vec::new();
    for number in 1.. {
        let Some(image) = host.current_image(segment(number)) else { return log };
        for offset in frames(host, number) {
            let header = &image[usize::try_from(offset).unwrap()..][..64];
            let field = |at: usize, len: usize| {
                let bytes = header[at..at + len].iter().rev();
                bytes.fold(0, |value, byte| value << 8 | usize::from(*byte))
            };
            let first = field(24, 8);
            log.push(FrameSpan {
                segment: number,
                bytes: offset..offset + u64::try_from(64 + field(12, 4) + 8).unwrap(),
                partition: field(20, 2),
                sequences: first..first + field(22, 2),
            });
        }
    }
    unreachable!("segments end somewhere")
}

/// Repairs the first hole, sometimes with a power failure partway through. Returns `None` if there is no hole, and
/// otherwise whether unidentifiable data was lost.
async fn repair_hole(host: &SimHost, dice: &mut TestRng) -> Option<bool> {
    let io = host.boot();
    let dir = Path::new(DIR);
    finish_repair(&io, dir, 0).await.unwrap();
    let loss = match find_hole_loss(&io, dir, 0).await {
        Err(RepairError::LogSound { .. }) => return None,
        Err(RepairError::Unindexed { .. }) => {
            open_wide(host).await.1.close().await;
            return Some(false);
        }
        loss => loss.unwrap(),
    };
    if dice.below(2) == 0 {
        host.crash_at(CrashPoint::Completion(1 + dice.below(300)), CrashKind::Power);
    }
    if host.until_crash(accept_hole(&io, dir, &loss)).await.is_none() {
        let io = host.boot();
        let options = DatabaseOptions { partition_count: PARTITIONS, ..no_reserve_options() };
        match Engine::open_with(io, dir, options).await {
            Err(OpenError::Repairing { bucket_id, .. }) => assert_eq!(bucket_id, 0),
            opened => opened.unwrap().close().await,
        }
    }
    Some(loss.unnamed_frames + loss.unnamed_bytes > 0)
}

/// Corrupts the log, repairs it, and checks the remaining events.
async fn corrupt_and_repair(host: &SimHost, dice: &mut TestRng, before: &[Vec<EventRecord>]) {
    let log = log(host);
    let last = log.last().unwrap().segment;
    for number in 1..=last {
        // Randomly delete the segment's checkpoint and index file, without which startup replays the segment.
        for extension in ["ckp", "idx"] {
            if dice.below(2) == 0 {
                host.remove_file(segment(number).with_extension(extension));
            }
        }
    }
    let mut corrupt = Vec::new();
    for _ in 0..=dice.below(4) {
        let number = 1 + dice.below(last);
        let end = log.iter().rfind(|frame| frame.segment == number).unwrap().bytes.end;
        let start = if dice.below(8) == 0 { 0 } else { 4096 };
        corrupt.push((number, corrupt_range(host, dice, &segment(number), start, end - 9)));
    }
    let mut is_uncounted = false;
    let mut attempts = 0;
    while let Some(is_more) = repair_hole(host, dice).await {
        is_uncounted |= is_more;
        attempts += 1;
        assert!(attempts < 100, "damage that stays");
    }

    open_wide(host).await.1.close().await; // builds missing indexes
    let io = host.boot();
    let report = verify_dir(&io, DIR).await;
    assert_eq!(report.soundness, Soundness::Sound, "{report:?}");
    let (_, db) = open_wide(host).await;
    let after = all_events(&db).await;
    for frame in log {
        let is_hit = |(number, bytes): &(u64, Range<u64>)| {
            *number == frame.segment
                && bytes.start < frame.bytes.end
                && frame.bytes.start < bytes.end
        };
        let is_damaged = corrupt.iter().any(is_hit);
        for sequence in frame.sequences.clone() {
            let [was, is] = [before, &after].map(|all| all[frame.partition].get(sequence));
            let is_told = is.map_or(is_uncounted, |event| event.event_name == LOST_EVENT_NAME);
            assert!(was == is || (is_damaged && is_told), "{} {sequence} {is:?}", frame.partition);
        }
    }
    check_versions(&db, &after).await;
    db.close().await;
}

async fn check_versions(db: &Engine, events: &[Vec<EventRecord>]) {
    let events = events.iter().flatten();
    let streams: BTreeSet<_> = events.map(|it| (it.partition_id, it.stream_id.clone())).collect();
    for (partition, stream) in streams {
        let stream = StreamId::from_bytes(stream).unwrap();
        let batch = db.read_stream(partition, &stream, ReadRange::from(0, 10_000)).await.unwrap();
        let versions = batch.events.iter().map(|event| event.stream_version);
        assert!(versions.eq(0..u64::try_from(batch.events.len()).unwrap()), "{stream}");
    }
}

/// Creates a log of 40 events without a checkpoint, so that the next startup replays all of it.
async fn filled(host: &SimHost) -> Vec<EventRecord> {
    let (_, db) = open(host).await;
    append(&db, 0..40).await;
    let before = db.read_partition(PARTITION, ReadRange::from(0, 100)).await.unwrap().events;
    db.close().await;
    host.remove_file(segment(1).with_extension("ckp"));
    before
}

/// Creates a log of 150 events in several segments, and returns the events.
async fn fill_segments(host: &SimHost) -> Vec<EventRecord> {
    let (io, db) = open(host).await;
    append(&db, 0..150).await;
    wait_sealed(&io, &db).await;
    let before = db.read_partition(PARTITION, ReadRange::from(0, 200)).await.unwrap().events;
    db.close().await;
    assert!(host.current_image(segment(2)).is_some());
    before
}

/// Repairs the hole and appends more events. Returns the reported loss, and the events right after the repair.
async fn repair_and_append(host: &SimHost) -> (HoleLoss, Vec<EventRecord>) {
    let io = host.boot();
    let loss = find_hole_loss(&io, Path::new(DIR), 0).await.unwrap();
    accept_hole(&io, Path::new(DIR), &loss).await.unwrap();
    let (_, db) = open(host).await;
    let after = db.read_partition(PARTITION, ReadRange::from(0, 100)).await.unwrap().events;
    append(&db, 40..50).await;
    db.close().await;
    (loss, after)
}

#[test]
fn repair_corrects_single_flipped_bits() {
    run(20, |host| async move {
        let before = filled(&host).await;
        for nth in [3, 39] {
            corrupt_frame(&host, 1, frames(&host, 1)[nth]);
        }
        assert!(host.flip_bit(segment(1), frames(&host, 1)[17] + 30, 6), "in a header");
        let (loss, after) = repair_and_append(&host).await;
        assert_eq!((loss.kept_events, loss.partitions, after), (40, vec![], before));
    });
}

#[test]
fn lost_event_gets_a_placeholder_even_at_the_end_of_the_log() {
    run(21, |host| async move {
        let before = filled(&host).await;
        for nth in [5, 39] {
            let payload = frames(&host, 1)[nth] + 300;
            assert!(host.overwrite(segment(1), payload, &[1, 2, 3]));
        }
        let (loss, after) = repair_and_append(&host).await;
        assert_eq!(loss.kept_events, 38);
        let lost = &loss.partitions[0];
        assert_eq!((lost.first_sequence, lost.last_sequence, lost.events), (5, 39, 2));
        for (was, is) in before.iter().zip(&after) {
            let is_lost = [5, 39].contains(&was.partition_sequence);
            assert_eq!(is.event_name == LOST_EVENT_NAME, is_lost);
            assert_eq!((&is.stream_id, is.stream_version), (&was.stream_id, was.stream_version));
        }
    });
}

#[test]
fn repair_identifies_lost_trailing_events_from_the_checkpoint() {
    run(22, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..40).await;
        let before = db.read_partition(PARTITION, ReadRange::from(0, 100)).await.unwrap().events;
        db.close().await;
        let last = *frames(&host, 1).last().unwrap();
        for offset in [last, last + 1_000] {
            host.inject(Fault::LatentSector { path: segment(1), offset });
        }
        let (loss, after) = repair_and_append(&host).await;
        assert!((34..40).contains(&loss.kept_events), "{loss:?}");
        assert_eq!((loss.unknown_streams, after.len()), (0, 40));
        for (sequence, event) in (0..).zip(&after) {
            assert_eq!(event.event_name == LOST_EVENT_NAME, sequence >= loss.kept_events);
        }
        // The repair cannot know the order of the lost events, so compare them as sets.
        let [was, is] = [&before, &after].map(|events| {
            let places = events.iter().map(|it| (it.stream_id.clone(), it.stream_version));
            places.collect::<BTreeSet<_>>()
        });
        assert_eq!(was, is);
    });
}

#[test]
fn repair_recovers_the_length_of_a_stream_from_the_index_file() {
    run(23, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..10).await;
        let short = StreamId::new("short").unwrap();
        for id in 1..=2 {
            let event = new_event(id, short.as_str(), vec![]);
            let transaction = Transaction::new(KEY, KEY, vec![event]).unwrap();
            db.append_events(transaction).await.unwrap();
        }
        for n in 10..150 {
            db.append_events(transaction(n)).await.unwrap();
        }
        wait_sealed(&io, &db).await;
        db.close().await;
        let places = frames(&host, 1);
        let whole = vec![9; usize::try_from(places[12] - places[11]).unwrap()];
        assert!(host.overwrite(segment(1), places[11], &whole));
        let io = host.boot();
        let loss = find_hole_loss(&io, Path::new(DIR), 0).await.unwrap();
        assert_eq!((loss.unnamed_frames, loss.unknown_streams, loss.kept_events), (1, 0, 151));
        accept_hole(&io, Path::new(DIR), &loss).await.unwrap();
        let (_, db) = open(&host).await;
        assert_eq!(db.stream_version(PARTITION, &short).await, Ok(Some(1)));
        db.close().await;
    });
}

/// Cuts the power at `point` during a repair, repeats the repair, and checks the events. Returns whether the first
/// attempt finished.
async fn repaired_until_power_is_lost(host: SimHost, point: CrashPoint, segments: u64) -> bool {
    let before = if segments == 1 { filled(&host).await } else { fill_segments(&host).await };
    assert!(host.overwrite(segment(1), frames(&host, 1)[20] + 300, &[1, 2, 3]));
    let io = host.boot();
    let dir = Path::new(DIR);
    let loss = find_hole_loss(&io, dir, 0).await.unwrap();
    if segments > 1 {
        // Create `damaged/` in advance. Otherwise the repair would sync the bucket directory when creating it, which
        // could hide a missing sync.
        io.disk().create_dir(&segment(1).with_file_name("damaged")).await.unwrap();
    }
    host.crash_at(point, CrashKind::Power);
    let is_done = host.until_crash(accept_hole(&io, dir, &loss)).await.is_some();
    host.power_loss();
    let io = host.boot();
    finish_repair(&io, dir, 0).await.unwrap();
    match find_hole_loss(&io, dir, 0).await {
        Ok(again) => {
            assert_eq!(again, loss, "{point:?}");
            accept_hole(&io, dir, &again).await.unwrap();
        }
        Err(error) => assert_matches!(error, RepairError::LogSound { .. }),
    }
    let (_, db) = open(&host).await;
    let after = db.read_partition(PARTITION, ReadRange::from(0, 200)).await.unwrap().events;
    assert_eq!(after.len(), before.len(), "{point:?}");
    let changed = before.iter().zip(&after).filter(|(was, is)| was != is);
    let changed: Vec<u64> = changed.map(|(was, _)| was.partition_sequence).collect();
    assert_eq!(changed, [20], "{point:?}");
    let next = after.len() as u64;
    append(&db, next..next + 2).await;
    db.close().await;
    is_done
}

fn loose_config() -> SimConfig {
    SimConfig { metadata: MetadataOrder::Loose, ..SimConfig::default() }
}

#[test]
fn hole_repair_survives_a_power_failure_at_any_point() {
    for seed in 0..search_size(1, 4) {
        let is_done = |operation: &u64| {
            let (seed, point) = (seed * 1_000 + operation, CrashPoint::Completion(*operation));
            run_with(seed, loose_config(), move |host| repaired_until_power_is_lost(host, point, 1))
        };
        let last = (1..1_000).find(is_done).unwrap();
        assert!(last > 30, "a repair takes more operations than {last}");
    }
}

#[test]
fn repair_makes_new_segments_durable_before_replacing_the_old_segments() {
    for seed in 0..search_size(10, 40) {
        let point = CrashPoint::Mark("repair.begun", 1);
        let repaired = move |host| repaired_until_power_is_lost(host, point, 2);
        assert!(!run_with(seed, loose_config(), repaired), "seed {seed}: the power stayed");
    }
}

#[test]
fn repair_keeps_all_readable_events_after_random_corruption() {
    for seed in 0..search_size(10, 60) {
        let metadata =
            [MetadataOrder::Journal, MetadataOrder::Loose][usize::try_from(seed % 2).unwrap()];
        run_with(seed, SimConfig { metadata, ..SimConfig::default() }, move |host| async move {
            let mut dice = TestRng(seed);
            for _ in 0..2 {
                let (_, db) = open_wide(&host).await;
                for _ in 0..40 + dice.below(100) {
                    db.append_events(random_transaction(&mut dice)).await.unwrap();
                }
                let before = all_events(&db).await;
                db.close().await;
                corrupt_and_repair(&host, &mut dice, &before).await;
            }
        });
    }
}
