//! Tests that write a database, corrupt its files, repair them and reopen the database.
#![expect(clippy::disallowed_methods, reason = "damages real files")]

use std::assert_matches;
use std::path::{Path, PathBuf};

use sierradb_io::sim::{CrashKind, CrashPoint, MetadataOrder, SimConfig, SimHost, SurvivalRate};
use sierradb_io::{Io, OpenOptions, os};
use uuid::Uuid;

use super::*;
use crate::cache::cached_file::read as read_bytes;
use crate::internal::Engine;
use crate::{
    AppendError, DatabaseOptions, EventRecord, ExpectedVersion, NewEvent, PartitionId, ReadRange,
    StreamId, Transaction,
};

fn options() -> DatabaseOptions {
    DatabaseOptions {
        segment_size_bytes: 64 << 10,
        bucket_count: 1,
        partition_count: 2,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

const KEY: Uuid = Uuid::from_u128(7);

fn append(db: &Engine) -> Result<u64, AppendError> {
    let event = NewEvent {
        event_id: crate::base::id::uuid_v7_with_partition_hash(0),
        stream_id: StreamId::new("s").unwrap(),
        stream_version: ExpectedVersion::Any,
        event_name: "E".into(),
        timestamp: 1,
        payload: vec![7; 3000],
        metadata: vec![],
    };
    let transaction = Transaction::new(KEY, KEY, vec![event]).unwrap();
    os::wait(db.append_events(transaction)).map(|result| result.first_partition_sequence)
}

fn read(db: &Engine) -> Vec<EventRecord> {
    let partition: PartitionId = db.partition_of_key(KEY);
    os::wait(db.read_partition(partition, ReadRange::from(0, 10_000))).unwrap().events
}

/// Creates a database with 50 events in three segments and closes it. Returns its directory and its events.
fn filled() -> (tempfile::TempDir, Vec<EventRecord>) {
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    for sequence in 0..50 {
        assert_eq!(append(&db), Ok(sequence));
    }
    let events = read(&db);
    os::wait(db.close());
    (dir, events)
}

fn file(dir: &Path, name: &str) -> PathBuf {
    dir.join("buckets/00000").join(name)
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Corrupts the first frame of the last segment, and deletes its checkpoint so that startup reads that frame.
fn corrupt_first_frame(dir: &Path) {
    std::fs::remove_file(file(dir, "0000000003.ckp")).unwrap();
    flip(&file(dir, "0000000003.seg"), 4096 + 100);
}

/// Truncates the corrupt log and checks that appends work again. Returns the loss and the number of remaining events.
fn accept(dir: &Path, before: &[EventRecord]) -> (TailLoss, usize) {
    let refused = open(dir);
    assert_matches!(append(&refused), Err(AppendError::ReadOnly { .. }));
    os::wait(refused.close());
    drop(refused);
    let (io, at) = (Io::os(), dir.to_owned());
    let loss = os::wait(async move {
        let loss = find_tail_loss(&io, &at, 0).await.unwrap();
        accept_tail_loss(&io, &at, &loss).await.unwrap();
        let outcome = find_tail_loss(&io, &at, 0).await;
        assert_matches!(outcome, Err(RepairError::LogSound { bucket_id: 0 }));
        loss
    });
    let mut left = 0;
    for _ in 0..2 {
        let db = open(dir);
        let events = read(&db);
        left = if left == 0 { events.len() } else { left };
        assert_eq!(events[..left], before[..left]);
        assert_eq!(append(&db), Ok(events.len() as u64));
        os::wait(db.close());
    }
    (loss, left)
}

fn open(dir: &Path) -> Engine {
    Engine(options().open(dir).unwrap())
}

#[test]
fn repairing_a_lost_internal_log_record_does_not_increase_the_stream_count() {
    let (dir, io) = (tempfile::tempdir().unwrap(), Io::os());
    let db = open(dir.path());
    os::wait(db.require_features(crate::internal::Feature::Notes.into())).unwrap();
    os::wait(db.append_events(crate::internal::note::tick(&io, 0))).unwrap();
    assert_eq!(append(&db), Ok(0));
    os::wait(db.close());
    drop(db);
    // Flip more than one bit, so that the repair cannot correct the frame.
    (100..104).for_each(|at| flip(&file(dir.path(), "0000000001.seg"), 4096 + at));
    let at = dir.path().to_owned();
    os::wait(async move {
        let loss = find_hole_loss(&io, &at, 0).await.unwrap();
        assert_eq!((loss.partitions.len(), loss.unknown_streams), (1, 0));
        accept_hole(&io, &at, &loss).await.unwrap();
    });
    let db = open(dir.path());
    assert_eq!(os::wait(db.store.stream_count()), Ok(1));
}

#[test]
fn corrupt_last_frame_is_reported_copied_and_truncated() {
    let (dir, before) = filled();
    let path = file(dir.path(), "0000000003.seg");
    let bytes = std::fs::read(&path).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    flip(&path, used - 100);
    let (loss, left) = accept(dir.path(), &before);
    assert_eq!((loss.segment, loss.frame_count, left), (3, 1, 49));
    assert_eq!((loss.frames[0].first_sequence, loss.frames[0].is_readable), (49, false));
    let partition = loss.partitions[0];
    assert_eq!((partition.first_sequence, partition.last_sequence, partition.events), (49, 49, 1));
    let copy = file(dir.path(), "damaged").join(format!("0000000003-{}.bin", loss.offset));
    let offset = usize::try_from(loss.offset).unwrap();
    let mut corrupt = bytes[offset..=used].to_vec();
    corrupt[used - 100 - offset] ^= 1;
    assert!(std::fs::read(copy).unwrap().starts_with(&corrupt));
}

#[test]
fn truncation_report_lists_the_intact_frames_after_a_corrupt_frame() {
    let (dir, before) = filled();
    corrupt_first_frame(dir.path());
    let (loss, left) = accept(dir.path(), &before);
    assert_eq!((loss.segment, loss.offset), (3, 4096));
    let lost = 50 - left as u64;
    assert_eq!((loss.frame_count, loss.unnamed_bytes), (lost, 0));
    let partition = loss.partitions[0];
    assert_eq!((partition.first_sequence, partition.last_sequence), (left as u64, 49));
    assert_eq!((partition.events, partition.readable_events), (lost, lost - 1));
}

#[test]
fn corrupt_segment_header_discards_that_segment_and_later_ones() {
    let (dir, before) = filled();
    flip(&file(dir.path(), "0000000002.seg"), 20);
    let (loss, left) = accept(dir.path(), &before);
    assert_eq!((loss.segment, loss.offset, loss.later_segments.first()), (2, 0, Some(&3)));
    assert_eq!(loss.frame_count, 50 - left as u64);
    assert!(loss.frames.iter().all(|frame| frame.is_readable));
    assert!(std::fs::exists(file(dir.path(), "damaged/0000000003.seg")).unwrap());
}

#[test]
fn repair_begins_at_a_truncated_segment_even_if_the_next_header_is_corrupt() {
    repair_truncated_segment(true);
}

#[test]
fn repair_leaves_no_empty_segment_in_the_middle_of_the_log() {
    repair_truncated_segment(false);
}

/// Repairs a log whose first segment has lost all frames, and whose second one has a corrupt header. Only the checkpoint
/// of the first one shows how long it was.
fn repair_truncated_segment(has_checkpoint: bool) {
    sierradb_io::sim::run(0, move |host| async move {
        let (io, dir) = (host.boot(), Path::new("/data"));
        let stream = StreamId::new("s").unwrap();
        let fill = async |count| {
            let db = Engine::open_with(io.clone(), dir, options()).await.unwrap();
            for _ in 0..count {
                db.append(&stream, crate::EventData::new("E", vec![7; 3000])).await.unwrap();
            }
            db.close().await;
        };
        let read = async |name| {
            let file = io.disk().open(&file(dir, name), OpenOptions::READ).await.unwrap();
            read_bytes(file.as_ref(), 0, 64 << 10).await.unwrap()
        };
        let replace = async |name, bytes| {
            io.replace_file(&file(dir, ""), name, bytes).await.unwrap();
        };
        fill(15).await;
        let checkpoint = read("0000000001.ckp").await;
        fill(7).await;
        // The first segment is full but not sealed yet, and loses all of its frames.
        if has_checkpoint {
            replace("0000000001.ckp", checkpoint).await;
        }
        io.remove_if_present(&file(dir, "0000000001.idx")).await.unwrap();
        replace("0000000001.seg", read("0000000001.seg").await.slice(..4096)).await;
        let mut second = read("0000000002.seg").await.to_vec();
        second[..64].fill(1);
        replace("0000000002.seg", second.into()).await;

        let report = crate::verify(&io, dir, Default::default(), &mut |_| {}).await.unwrap();
        assert_eq!(
            report.findings[0].segment,
            Some(if has_checkpoint { 1 } else { 2 }),
            "{report:?}"
        );
        let loss = find_hole_loss(&io, dir, 0).await.unwrap();
        accept_hole(&io, dir, &loss).await.unwrap();
        let again = find_hole_loss(&io, dir, 0).await;
        assert_matches!(again, Err(RepairError::LogSound { .. }));
        let db = Engine::open_with(io.clone(), dir, options()).await.unwrap();
        let mirror = crate::backup::Location::Directory(Path::new("/mirror"));
        let copied = crate::backup::back_up_to(
            &io,
            &mut db.clone(),
            mirror,
            Default::default(),
            &mut |_| {},
        )
        .await;
        assert_eq!(copied.unwrap().added.events, 22);
        assert_eq!((loss.segment, loss.offset), (1, 4096));
    });
}

#[test]
fn repair_by_truncation_discards_the_segments_after_a_missing_segment() {
    let (dir, before) = filled();
    std::fs::remove_file(file(dir.path(), "0000000002.seg")).unwrap();
    let (loss, left) = accept(dir.path(), &before);
    assert_eq!((loss.segment, loss.cause.as_str()), (1, "unexpected end of file"));
    assert_eq!(loss.later_segments.first(), Some(&3));
    let partition = loss.partitions[0];
    assert!(partition.first_sequence > left as u64, "what the missing file held has no name");
}

#[test]
fn truncation_is_refused_if_the_data_loss_differs_from_the_report_the_caller_accepted() {
    let (dir, _) = filled();
    let path = file(dir.path(), "0000000003.seg");
    corrupt_first_frame(dir.path());
    let (io, at) = (Io::os(), dir.path().to_owned());
    let bytes = os::wait(async move {
        let loss = find_tail_loss(&io, &at, 0).await.unwrap();
        let other = TailLoss { frame_count: loss.frame_count + 1, ..loss };
        let before = std::fs::read(&path).unwrap();
        let refused = accept_tail_loss(&io, &at, &other).await;
        assert_matches!(refused, Err(RepairError::Changed));
        (before, std::fs::read(&path).unwrap())
    });
    assert_eq!(bytes.0, bytes.1);
}

#[test]
fn repair_refuses_an_unknown_bucket_or_a_locked_directory() {
    let (dir, _) = filled();
    let (io, at) = (Io::os(), dir.path().to_owned());
    os::wait(async move {
        let refused = find_tail_loss(&io, &at, 1).await.unwrap_err();
        assert_matches!(refused, RepairError::NoSuchBucket { bucket_id: 1, last: 0 });
        assert_matches!(find_manifest(&io, &at).await, Err(RepairError::ManifestSound));
    });
    let _db = open(dir.path());
    let (io, at) = (Io::os(), dir.path().to_owned());
    let refused = os::wait(async move { find_tail_loss(&io, &at, 0).await.unwrap_err() });
    assert!(refused.to_string().ends_with("is in use by another process"), "{refused}");
}

#[test]
fn a_lost_manifest_is_rebuilt_from_the_segments() {
    let (dir, before) = filled();
    let path = dir.path().join("manifest");
    for is_removed in [false, true] {
        if is_removed {
            std::fs::remove_file(&path).unwrap();
        } else {
            flip(&path, 60);
        }
        assert!(options().open(dir.path()).is_err());
        let (io, at) = (Io::os(), dir.path().to_owned());
        let plan = os::wait(async move {
            let plan = find_manifest(&io, &at).await.unwrap();
            rebuild_manifest(&io, &at, &plan).await.unwrap();
            plan
        });
        assert_eq!((plan.partition_count, plan.bucket_count), (2, 1));
        assert_eq!(plan.segment_size_bytes, 64 << 10);
        assert!(plan.hash_seed.is_some() && plan.incarnation.is_some());
        let db = open(dir.path());
        assert_eq!(read(&db), before);
        os::wait(db.close());
    }
}

#[test]
fn repair_durably_recreates_a_missing_bucket_directory() {
    for (seed, cuts_tail) in (0..8).zip([true, false].into_iter().cycle()) {
        sierradb_io::sim::run(seed, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            let db = Engine::open_with(io.clone(), dir, options()).await.unwrap();
            let stream = StreamId::new("s").unwrap();
            db.append(&stream, crate::EventData::new("E", "lost")).await.unwrap();
            db.close().await;
            for (path, _) in host.files() {
                assert!(!path.starts_with(file(dir, "")) || host.remove_file(path));
            }
            assert!(host.remove_file(file(dir, "")));

            if cuts_tail {
                let loss = find_tail_loss(&io, dir, 0).await.unwrap();
                accept_tail_loss(&io, dir, &loss).await.unwrap();
            } else {
                let loss = find_hole_loss(&io, dir, 0).await.unwrap();
                accept_hole(&io, dir, &loss).await.unwrap();
            }
            host.power_loss();
            assert!(!host.boot().disk().list(&file(dir, "")).await.unwrap().is_empty());
        });
    }
}

/// Creates a bucket in `/data` and removes its files, so that only the file `ends` proves that it had events.
async fn lose_all_files(host: &SimHost) -> (Io, HoleLoss) {
    let (io, dir) = (host.boot(), Path::new("/data"));
    let db = Engine::open_with(io.clone(), dir, options()).await.unwrap();
    let stream = StreamId::new("s").unwrap();
    db.append(&stream, crate::EventData::new("E", "lost")).await.unwrap();
    db.close().await;
    host.kill();
    for (path, _) in host.files() {
        assert!(!path.starts_with(file(dir, "")) || host.remove_file(path));
    }
    let io = host.boot();
    let loss = find_hole_loss(&io, dir, 0).await.unwrap();
    (io, loss)
}

/// Checks after a crash that an unfinished repair has not hidden the loss, and that it can be finished.
async fn check_and_finish(host: &SimHost, loss: &HoleLoss, case: &str) {
    let (io, dir) = (host.boot(), Path::new("/data"));
    let has = |name| host.current_image(file(dir, name)).is_some();
    if has("replacing") {
        assert!(finish_repair(&io, dir, 0).await.unwrap(), "{case}");
    } else if !has("0000000001.seg") {
        let refused = Engine::open_with(io.clone(), dir, options()).await;
        assert_matches!(refused, Err(crate::OpenError::Incomplete { .. }), "{case}");
        accept_hole(&io, dir, loss).await.expect(case);
    }
    assert!(!crate::directory::log_ends::has_records(&io, dir).await.unwrap(), "{case}");
    let db = Engine::open_with(io, dir, options()).await.expect(case);
    let stream = StreamId::new("s").unwrap();
    db.append(&stream, crate::EventData::new("E", "new")).await.expect(case);
    db.close().await;
}

/// Crashes a repair at the given disk operation, and checks that it can be finished. Returns false if the repair
/// completed before that operation.
async fn interrupt_repair(host: SimHost, operation: u64, kind: CrashKind) -> bool {
    let (io, loss) = lose_all_files(&host).await;
    host.crash_at(CrashPoint::Completion(operation), kind);
    host.until_crash(accept_hole(&io, Path::new("/data"), &loss)).await;
    if host.is_up() {
        return false;
    }
    check_and_finish(&host, &loss, &format!("{kind:?} at {operation}")).await;
    true
}

#[test]
fn crash_during_a_repair_never_hides_the_data_loss() {
    for kind in [CrashKind::Kill, CrashKind::Power] {
        let is_hit =
            |at: &u64| sierradb_io::sim::run(*at, |host| interrupt_repair(host, *at, kind));
        assert!((1..).take_while(is_hit).count() > 20);
    }
}

#[test]
fn power_loss_during_a_resumed_repair_never_hides_the_data_loss() {
    for operation in 1..=30 {
        let survival = SurvivalRate::Permille(0);
        let config = SimConfig { metadata: MetadataOrder::Loose, survival, ..SimConfig::default() };
        sierradb_io::sim::run_with(operation, config, |host| async move {
            let (io, loss) = lose_all_files(&host).await;
            let dir = Path::new("/data");
            host.crash_at(CrashPoint::Mark("repair.begun", 1), CrashKind::Kill);
            assert!(host.until_crash(accept_hole(&io, dir, &loss)).await.is_none());
            let io = host.boot();
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            host.until_crash(finish_repair(&io, dir, 0)).await;
            if !host.is_up() {
                check_and_finish(&host, &loss, &format!("operation {operation}")).await;
            }
        });
    }
}
