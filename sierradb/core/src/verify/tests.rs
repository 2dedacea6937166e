use std::assert_matches;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_io::sim::{SimHost, run};
use uuid::Uuid;

use super::continuity::ContinuityCheck;
use super::dump::{DumpItem, dump_segment};
use super::report::*;
use super::run::{verify, verify_with_budget};
use crate::checkpoint::delta;
use crate::checkpoint::marker_ring;
use crate::directory::manifest::Manifest;
use crate::internal::Engine;
use crate::segment::event_codec::{EventFlags, NewEventRef, encode_transaction};
use crate::segment::file::{ActiveSegment, SegmentFile, SegmentHeader};
use crate::segment::frame::{self, Frame, LogEntry};
use crate::segment::reader::FrameReader;
use crate::segment::testing::{TestSegment, new_event};
use crate::{DatabaseOptions, Transaction};

const DIR: &str = "/data";

fn options() -> DatabaseOptions {
    DatabaseOptions {
        partition_count: 4,
        bucket_count: 1,
        segment_size_bytes: 128 << 10,
        ..DatabaseOptions::default()
    }
}

fn file_of(kind: SegmentFile, number: u64) -> PathBuf {
    Path::new(DIR).join("buckets/00000").join(kind.name(number))
}

/// Creates and closes a database with 600 events in about five segments.
async fn filled(host: &SimHost) -> Io {
    let io = host.boot();
    let db = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
    let mut pending = Vec::new();
    for n in 0..600_u128 {
        let stream = format!("stream-{}", n % 7);
        let key = sierradb_protocol::id::default_partition_key(stream.as_bytes());
        let event = new_event(n + 1, stream.as_str(), vec![7; 800]);
        pending.push(db.begin_append(Transaction::new(key, key, vec![event]).unwrap()));
    }
    for answer in pending {
        answer.await.unwrap();
    }
    db.close().await;
    host.boot()
}

async fn check(io: &Io, depth: VerifyDepth) -> VerifyReport {
    let options = VerifyOptions { bucket_id: None, depth };
    verify(io, Path::new(DIR), options, &mut |_| {}).await.unwrap()
}

fn problems(report: &VerifyReport) -> Vec<String> {
    report.findings.iter().map(ToString::to_string).collect()
}

#[test]
fn intact_directory_has_no_findings_and_correct_counts() {
    run(1, |host| async move {
        let io = filled(&host).await;
        let before = host.files();
        let mut told = Vec::new();
        let all = VerifyOptions::default();
        let report = verify(&io, Path::new(DIR), all, &mut |at| told.push(at)).await.unwrap();
        assert_eq!(problems(&report), Vec::<String>::new());
        assert_eq!(report.soundness, Soundness::Sound);
        let bucket = &report.buckets[0];
        assert_eq!((bucket.events, bucket.frames, bucket.ending), (600, 600, LogEnding::Clean));
        assert_eq!(bucket.last_index, 601);
        assert!(bucket.segments >= 4, "{} segments", bucket.segments);
        let events: u64 = report.partitions.iter().map(|partition| partition.events).sum();
        assert_eq!(events, 600);
        for partition in &report.partitions {
            assert_eq!(partition.last_sequence + 1, partition.events);
        }
        assert!(told.len() >= 4);
        assert_eq!(host.files(), before);
        // A quick check, which takes its counts from the index files, gives the same report.
        let quick = check(&io, VerifyDepth::Quick).await;
        assert_eq!(quick, report);
    });
}

#[test]
fn flipped_bit_in_a_sealed_segment_is_reported_as_exactly_one_lost_frame() {
    run(2, |host| async move {
        let io = filled(&host).await;
        assert!(host.flip_bit(file_of(SegmentFile::Log, 2), 50_000, 3));
        let report = check(&io, VerifyDepth::Full).await;
        assert_eq!(report.soundness, Soundness::Damaged);
        let Problem::LostFrames { first_index, last_index, .. } = report.findings[0].problem else {
            panic!("{:?}", problems(&report));
        };
        assert_eq!(first_index, last_index);
        assert_eq!(report.findings[0].segment, Some(2));
        assert_eq!((report.buckets[0].events, report.buckets[0].ending), (599, LogEnding::Holed));
        // A quick check trusts the index file, as startup does.
        assert_eq!(check(&io, VerifyDepth::Quick).await.soundness, Soundness::Sound);
    });
}

#[test]
fn bit_rot_in_an_index_is_repairable() {
    run(3, |host| async move {
        let io = filled(&host).await;
        assert!(host.flip_bit(file_of(SegmentFile::Index, 1), 5000, 0));
        let report = check(&io, VerifyDepth::Full).await;
        assert_eq!(report.soundness, Soundness::Repairable);
        let problem = &report.findings[0].problem;
        assert_matches!(problem, Problem::Index { .. }, "{:?}", problems(&report));
        assert_eq!(report.buckets[0].ending, LogEnding::Clean);
    });
}

#[test]
fn a_missing_index_is_repairable() {
    run(4, |host| async move {
        let io = filled(&host).await;
        assert!(host.remove_file(file_of(SegmentFile::Index, 1)));
        let report = check(&io, VerifyDepth::Full).await;
        assert_eq!(report.soundness, Soundness::Repairable);
        assert_eq!(report.findings[0].problem, Problem::MissingIndex);
    });
}

#[test]
fn index_file_copied_from_another_segment_is_reported_as_unusable() {
    run(5, |host| async move {
        let io = filled(&host).await;
        let other = host.durable_image(file_of(SegmentFile::Index, 2)).unwrap();
        host.put_file(file_of(SegmentFile::Index, 1), &other);
        for depth in [VerifyDepth::Full, VerifyDepth::Quick] {
            let report = check(&io, depth).await;
            assert_eq!(report.soundness, Soundness::Repairable);
            assert_matches!(report.findings[0].problem, Problem::Index { .. });
            assert_eq!(report.buckets[0].events, 600);
        }
    });
}

#[test]
fn missing_segment_is_reported_and_the_others_are_still_checked() {
    run(6, |host| async move {
        let io = filled(&host).await;
        assert!(host.remove_file(file_of(SegmentFile::Log, 2)));
        let report = check(&io, VerifyDepth::Full).await;
        assert_eq!(report.soundness, Soundness::Damaged);
        let missing = |finding: &&Finding| finding.problem == Problem::MissingSegment;
        assert_eq!(report.findings.iter().find(missing).unwrap().segment, Some(2));
        let gaps = |problem: &Problem| matches!(problem, Problem::Sequence { .. });
        assert!(report.findings.iter().any(|finding| gaps(&finding.problem)));
        assert!(report.buckets[0].events > 300);
    });
}

#[test]
fn frames_after_a_corrupt_segment_header_are_still_checked() {
    run(7, |host| async move {
        let io = filled(&host).await;
        assert!(host.flip_bit(file_of(SegmentFile::Log, 3), 30, 3));
        let report = check(&io, VerifyDepth::Full).await;
        assert_matches!(report.findings[0].problem, Problem::SegmentHeader { .. });
        assert_eq!((report.buckets[0].events, report.soundness), (600, Soundness::Damaged));
    });
}

/// Returns the number of the last segment and its state after its last frame.
async fn last_segment(io: &Io) -> (u64, ActiveSegment) {
    let dir = Path::new(DIR).join("buckets/00000");
    let listed = io.disk().list(&dir).await.unwrap();
    let mut best = None;
    for (kind, number) in listed.iter().filter_map(|entry| SegmentFile::parse(&entry.name)) {
        let path = dir.join(kind.name(number));
        let file = io.disk().open(&path, sierradb_io::OpenOptions::READ).await.unwrap();
        let header = crate::segment::reader::read_segment_header(file.as_ref()).await;
        let (SegmentFile::Log, Ok(header)) = (kind, header) else { continue };
        let mut reader = FrameReader::open(file, ActiveSegment::new(header)).await.unwrap();
        while let Ok(Some(_)) = reader.next().await {}
        best = Some((number, *reader.segment()));
    }
    best.unwrap()
}

#[test]
fn torn_last_frame_is_repairable_but_a_flipped_bit_in_it_is_data_loss() {
    run(8, |host| async move {
        let io = filled(&host).await;
        let (number, segment) = last_segment(&io).await;
        let entry = LogEntry::without_events(
            frame::FrameKind::NoOp,
            segment.end().next_index - 1,
            Bytes::from(vec![1; 3000]),
        );
        let mut whole = Vec::new();
        frame::append(&entry, segment.next_position(segment.end().last_term), &mut whole);
        let path = file_of(SegmentFile::Log, number);
        let at = segment.end().end_offset;
        assert!(host.overwrite(&path, at, &whole[..64]));
        let report = check(&io, VerifyDepth::Full).await;
        let problem = &report.findings[0].problem;
        assert_matches!(problem, Problem::TornEnd { .. }, "{:?}", problems(&report));
        assert_eq!(report.findings[0].offset, Some(at));
        assert_eq!(report.soundness, Soundness::Repairable);
        assert_eq!(report.buckets[0].ending, LogEnding::Torn);
        // All sectors are present but one bit is wrong, so this is corruption and not a torn write.
        whole[1000] ^= 1;
        assert!(host.overwrite(&path, at, &whole));
        let report = check(&io, VerifyDepth::Quick).await;
        assert_matches!(report.findings[0].problem, Problem::LostTail { .. });
        assert_eq!(report.buckets[0].ending, LogEnding::Damaged);
    });
}

/// Returns the file and byte range of each record that proves the last frame durable.
fn durability_records(number: u64) -> [(PathBuf, Range<u64>); 4] {
    let state = Path::new(DIR).join("buckets/00000/state");
    let checkpoint = || file_of(SegmentFile::Checkpoint, number);
    [
        (state, 0..u64::MAX),
        (checkpoint(), marker_ring::RING_OFFSET..delta::FIRST_OFFSET),
        (checkpoint(), delta::FIRST_OFFSET..u64::MAX),
        (Path::new(DIR).join("ends"), 0..u64::MAX),
    ]
}

/// Zeroes the range `bytes`, up to the end of the file.
fn wipe(host: &SimHost, path: &Path, bytes: &Range<u64>) {
    let len = host.current_image(path).unwrap().len();
    let end = bytes.end.min(u64::try_from(len).unwrap());
    let zeros = vec![0; usize::try_from(end - bytes.start).unwrap()];
    assert!(host.overwrite(path, bytes.start, &zeros));
}

#[test]
fn lost_last_frame_is_detected_if_any_file_records_it_as_durable() {
    for kept in [None, Some(0), Some(1), Some(2), Some(3)] {
        run(20, move |host| async move {
            let io = filled(&host).await;
            let (number, segment) = last_segment(&io).await;
            let log = file_of(SegmentFile::Log, number);
            let image = host.current_image(&log).unwrap();
            let frames = image.chunks(8).zip((0_u64..).step_by(8));
            let (_, last) = frames.filter(|(step, _)| step.starts_with(b"SFR1")).last().unwrap();
            wipe(&host, &log, &(last..segment.end().end_offset));
            for (nth, (path, bytes)) in durability_records(number).iter().enumerate() {
                if kept != Some(nth) {
                    wipe(&host, path, bytes);
                }
            }
            let report = check(&io, VerifyDepth::Full).await;
            let bucket = &report.buckets[0];
            let expected = if kept.is_some() { LogEnding::Damaged } else { LogEnding::Clean };
            assert_eq!((bucket.ending, bucket.frames), (expected, 599), "{kept:?}");
        });
    }
}

#[test]
fn zeroed_last_segment_is_detected_if_any_file_records_it_as_durable() {
    for kept in [None, Some(0), Some(1), Some(2), Some(3)] {
        run(21, move |host| async move {
            let io = filled(&host).await;
            let (number, _) = last_segment(&io).await;
            wipe(&host, &file_of(SegmentFile::Log, number), &(0..u64::MAX));
            for (nth, (path, bytes)) in durability_records(number).iter().enumerate() {
                if kept != Some(nth) {
                    wipe(&host, path, bytes);
                }
            }
            let report = check(&io, VerifyDepth::Full).await;
            let opened = Engine::open_with(host.boot(), Path::new(DIR), options()).await;
            let is_refused = match &opened {
                Ok(db) => db.stats().buckets[0].refusing.is_some(),
                Err(_) => true,
            };
            let expected = if kept.is_some() { LogEnding::Damaged } else { LogEnding::Clean };
            let ending = report.buckets[0].ending;
            assert_eq!((ending, is_refused), (expected, kept.is_some()), "{kept:?}");
        });
    }
}

#[test]
fn missing_log_is_reported_when_only_the_manifest_and_state_file_remain() {
    run(9, |host| async move {
        let io = filled(&host).await;
        for (path, _) in host.files() {
            if !path.ends_with("manifest") && !path.ends_with("state") {
                assert!(host.remove_file(path));
            }
        }
        let report = check(&io, VerifyDepth::Full).await;
        assert_eq!(problems(&report), ["bucket 0 segment 1: the segment file is missing"]);
        assert_eq!(report.buckets[0].ending, LogEnding::Damaged);
    });
}

#[test]
fn one_corrupt_slot_in_the_state_file_is_repairable() {
    run(9, |host| async move {
        let io = filled(&host).await;
        let state = Path::new(DIR).join("buckets/00000/state");
        assert!(host.flip_bit(&state, 20, 1));
        let report = check(&io, VerifyDepth::Quick).await;
        assert_eq!(report.soundness, Soundness::Repairable);
        let found = &report.findings[0].problem;
        assert_matches!(found, Problem::StateSlot { slot: 0, .. } | Problem::State);
    });
}

#[test]
fn verify_fails_for_a_missing_database_an_unknown_bucket_or_a_held_lock() {
    run(10, |host| async move {
        let io = host.boot();
        let all = VerifyOptions::default();
        io.disk().create_dir(Path::new("/empty")).await.unwrap();
        let missing = verify(&io, Path::new("/empty"), all, &mut |_| {}).await;
        assert_matches!(missing, Err(VerifyError::NoDatabase { .. }));
        assert_eq!(io.disk().list(Path::new("/empty")).await.unwrap(), []);
        let io = filled(&host).await;
        let one = VerifyOptions { bucket_id: Some(1), ..all };
        let missing = verify(&io, Path::new(DIR), one, &mut |_| {}).await;
        assert_matches!(missing, Err(VerifyError::NoSuchBucket { bucket_id: 1, last: 0 }));
        let db = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
        let locked = verify(&io, Path::new(DIR), all, &mut |_| {}).await;
        assert_matches!(locked, Err(VerifyError::Open(crate::OpenError::Locked { .. })));
        db.close().await;
    });
}

#[test]
fn multi_pass_verify_with_little_memory_gives_the_same_report_as_one_pass() {
    run(11, |host| async move {
        let io = filled(&host).await;
        let manifest = Manifest::load(&io, Path::new(DIR)).await.unwrap().unwrap();
        let all = VerifyOptions::default();
        let mut passes = 0;
        let dir = Path::new(DIR);
        let report = verify_with_budget(
            &io,
            dir,
            &manifest,
            all,
            &mut |at| passes = passes.max(at.pass),
            100,
        )
        .await;
        assert_eq!(report.unwrap(), check(&io, VerifyDepth::Full).await);
        assert!(passes >= 6, "{passes} passes");
    });
}

#[test]
fn dump_lists_every_frame_and_marks_corrupt_ones() {
    run(12, |host| async move {
        let io = filled(&host).await;
        let path = file_of(SegmentFile::Log, 1);
        let mut items = Vec::new();
        dump_segment(&io, &path, &mut |item| items.push(item)).await.unwrap();
        let frames = items.iter().filter(|item| matches!(item, DumpItem::Frame { .. })).count();
        let events = items.iter().filter(|item| matches!(item, DumpItem::Event { .. })).count();
        assert!(frames > 100 && frames == events, "{frames} frames, {events} events");
        assert_matches!(items[0], DumpItem::Header { number: 1, first_index: 2, .. });
        assert_matches!(items.last(), Some(DumpItem::End { .. }));
        assert!(items[2].to_string().contains("stream-0"), "{}", items[2]);
        assert!(host.flip_bit(&path, 50_000, 3));
        let mut corrupt = Vec::new();
        dump_segment(&io, &path, &mut |item| corrupt.push(item)).await.unwrap();
        assert_eq!(corrupt.len(), items.len() - 1);
        assert!(corrupt.iter().any(|item| matches!(item, DumpItem::Bad { .. })));
    });
}

/// Returns the problems found in single-event transactions, given as (partition, key, event id, stream, version).
fn check_frames(budget: usize, rows: &[(u16, u64, u128, &str, u64)]) -> Vec<String> {
    let manifest = Manifest {
        requires: crate::internal::Features::default(),
        database_uuid: Uuid::nil(),
        incarnation: Uuid::nil(),
        created_ms: 0,
        partition_count: 4,
        bucket_count: 2,
        segment_size_bytes: 1 << 20,
        hash_seed: 0,
        max_transaction_bytes: 1 << 18,
        writer_version: String::new(),
    };
    let frames = frames_of(rows);
    let mut continuity = ContinuityCheck::new(0, &manifest, budget);
    let mut findings = Findings::new();
    loop {
        for frame in &frames {
            assert_eq!(continuity.add_frame(frame, FindingLocation::BUCKET, &mut findings), 1);
        }
        if !continuity.end_pass(&mut findings) {
            break;
        }
    }
    findings.listed.iter().map(|finding| finding.problem.to_string()).collect()
}

fn frames_of(rows: &[(u16, u64, u128, &str, u64)]) -> Vec<Frame> {
    let mut log = TestSegment::from_header(SegmentHeader::first(1, 1 << 20, 4));
    let mut next = [0_u64; 8];
    let frame = |(partition, key, id, stream, version): &(u16, u64, u128, &str, u64)| {
        let event = NewEventRef {
            event_id: Uuid::from_u128(*id),
            stream_version: *version,
            timestamp_ns: 0,
            flags: EventFlags::NONE,
            stream_id: stream.as_bytes(),
            name: b"n",
            extensions: &[],
            metadata: &[],
            payload: &[],
        };
        let body = encode_transaction(Uuid::from_u128(u128::from(*key)), 1, &[event]);
        let sequence = &mut next[usize::from(*partition)];
        *sequence += 1;
        log.push_entry(&LogEntry::transaction(*partition, 1, *sequence - 1, 0, body))
    };
    rows.iter().map(frame).collect()
}

#[test]
fn gaps_in_stream_versions_are_reported() {
    let problems = check_frames(100, &[(0, 1, 1, "a", 0), (0, 1, 2, "a", 2), (0, 1, 3, "b", 1)]);
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(problems[0].contains("'a' of partition 0 continues with version 2, expected 1"));
    assert!(problems[1].contains("'b' of partition 0 continues with version 1, expected 0"));
}

#[test]
fn stream_that_changes_its_partition_key_is_reported() {
    let problems = check_frames(100, &[(0, 1, 1, "a", 0), (0, 9, 2, "a", 1), (2, 9, 3, "a", 0)]);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].contains("changes its partition key"));
}

#[test]
fn partition_in_the_wrong_bucket_is_reported() {
    let problems = check_frames(100, &[(1, 1, 1, "a", 0)]);
    assert_eq!(problems, ["partition 1 does not belong to this bucket"]);
}

#[test]
fn duplicate_event_ids_are_reported_regardless_of_the_memory_budget() {
    let names: Vec<String> = (0..60).map(|n| format!("stream {n}")).collect();
    let mut rows: Vec<_> =
        (0_u128..).zip(&names).map(|(n, name)| (0, 1, n, name.as_str(), 0)).collect();
    rows.push((2, 1, 5, "other partition", 0));
    assert_eq!(check_frames(1000, &rows), Vec::<String>::new());
    rows.push((0, 1, 5, "same partition", 0));
    for budget in [1000, 10] {
        let problems = check_frames(budget, &rows);
        assert_eq!(problems.len(), 1, "budget {budget}: {problems:?}");
        assert!(problems[0].contains("is used twice in partition 0"));
    }
}
