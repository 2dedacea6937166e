//! Tests that restores and repairs of trimmed logs need little disk space and report every loss.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use sierradb::backup::{
    BackupOptions, Location, Report, RestoreOptions, Restored, back_up_to, inspect, restore_from,
};
use sierradb::internal::removal::Removal;
use sierradb::repair::{
    LOST_EVENT_NAME, RemovalLoss, accept_hole, find_hole_effects, find_hole_loss, finish_repair,
};
use sierradb::{Direction, EventRecord, ReadRange, Transaction};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimConfig, Target};
use sierradb_io::{DiskOp, OpenOptions};
use uuid::Uuid;

use super::simulated;
use super::world::{DIR, PARTITION, STREAMS, World, event, file, stream};

const MIRROR: &str = "/mirror";
const FIRST: &str = "/mirror/buckets/00000/0000000001.seg";
const SEGMENT_BYTES: u64 = 64 << 10;

pub(super) fn on_small_disk(seed: u64, test: impl AsyncFnOnce(World)) {
    let config = SimConfig { capacity_bytes: 16 << 20, ..SimConfig::default() };
    sierradb_io::sim::run_with(seed, config, |host| async move {
        test(World::new(host, seed).await).await;
    });
}

/// Fills the disk until only `bytes` are free.
pub(super) async fn leave_free(world: &World, bytes: u64) {
    let disk = world.io.disk();
    let ballast = disk.open(Path::new("/ballast"), OpenOptions::CREATE_NEW).await.unwrap();
    let free = disk.space(Path::new("/")).await.unwrap().free_bytes;
    ballast.allocate(free - bytes).await.unwrap();
    assert!(disk.space(Path::new("/")).await.unwrap().free_bytes <= bytes);
}

fn files_in(world: &World, dir: &str) -> Vec<(PathBuf, u64)> {
    world.host.files().into_iter().filter(|(path, _)| path.starts_with(dir)).collect()
}

pub(super) fn size_of(world: &World, dir: &str) -> u64 {
    files_in(world, dir).iter().map(|(_, len)| len).sum()
}

/// Runs a backup, and returns its snapshot time and the reports that it emitted.
async fn back_up(world: &World) -> (u64, Vec<Report>) {
    let (mut origin, mut reports) = (world.db.clone(), Vec::new());
    let on_report = &mut |it| reports.push(it);
    let done = back_up_to(
        &world.io,
        &mut origin,
        Location::Directory(Path::new(MIRROR)),
        BackupOptions::default(),
        on_report,
    );
    let time_ms = done.await.unwrap().snapshot.time_ms;
    world.io.sleep(Duration::from_millis(2)).await;
    (time_ms, reports)
}

async fn lose_database(world: &World) {
    world.db.close().await;
    world.io.disk().rename(Path::new(DIR), Path::new("/old")).await.unwrap();
}

async fn restore(world: &mut World, until_ms: Option<u64>, accept_holes: bool) -> Restored {
    let mut options = RestoreOptions::default();
    (options.until_ms, options.accept_holes) = (until_ms, accept_holes);
    let restored = restore_from(
        &world.io,
        Location::Directory(Path::new(MIRROR)),
        Path::new(DIR),
        options,
        &mut |_| {},
    )
    .await;
    reopen(world).await;
    restored.unwrap()
}

async fn reopen(world: &mut World) {
    world.host.power_loss();
    world.host.remove_file("/ballast");
    world.restart().await;
}

/// Appends single-event transactions with random payloads. Every `kept`-th event goes to stream 0, and the rest go to
/// streams 1 and 2.
pub(super) async fn append_singles(world: &mut World, count: u64, payload_len: usize, kept: u64) {
    for _ in 0..count {
        let (sequence, mut payload) = (world.events.len() as u64, vec![0; payload_len]);
        world.prng.fill(&mut payload);
        let number = if sequence % kept == 0 { 0 } else { 1 + sequence % 2 };
        let events = [event(sequence, number, &payload)];
        world.append(Transaction::new(Uuid::nil(), PARTITION, events).unwrap()).await;
    }
}

async fn trim_all_but_stream_0(world: &mut World) {
    world.remove(Removal::Trim, |it| it.stream_id != stream(0).as_bytes()).await;
    world.pass_grace().await;
    world.idle().await;
}

/// Returns the visible events, and requires that stream scans in both directions agree with the partition scan.
async fn visible(world: &World) -> Vec<EventRecord> {
    let all = ReadRange::from(0, usize::MAX);
    let events = world.db.read_partition(PARTITION, all).await.unwrap().events;
    for id in (0..STREAMS).map(stream) {
        let own = events.iter().filter(|it| it.stream_id == id.as_bytes());
        let mut expected: Vec<_> = own.map(|it| it.stream_version).collect();
        for direction in [Direction::Forward, Direction::Backward] {
            let range = ReadRange { direction, ..all };
            let found = world.db.read_stream(PARTITION, &id, range).await.unwrap().events;
            let found: Vec<_> = found.iter().map(|it| it.stream_version).collect();
            assert_eq!(found, expected, "{id:?} {direction:?}");
            expected.reverse();
        }
    }
    events
}

/// Corrupts the body of the first removal log record in `dir` whose event name is `name`.
fn corrupt_note(world: &World, dir: &str, name: &str) {
    let text = format!("removals{name}");
    let place = files_in(world, dir).into_iter().find_map(|(path, _)| {
        let bytes = world.host.current_image(&path).filter(|it| it.starts_with(b"SIERRSEG"))?;
        Some((path, bytes.windows(text.len()).position(|it| it == text.as_bytes())?))
    });
    let (path, offset) = place.unwrap();
    assert!(world.host.overwrite(path, offset as u64 + 8, b"rotten"));
}

pub(super) async fn repair(world: &mut World) -> RemovalLoss {
    let (loss, removals) = find_hole_effects(&world.io, Path::new(DIR), 0).await.unwrap();
    accept_hole(&world.io, Path::new(DIR), &loss).await.unwrap();
    reopen(world).await;
    removals
}

#[test]
fn restore_uses_little_more_disk_space_than_the_compacted_source_database() {
    for is_corrupt in [false, true] {
        on_small_disk(1, async |mut world| {
            append_singles(&mut world, 210, 8000, 100).await;
            back_up(&world).await;
            trim_all_but_stream_0(&mut world).await;
            back_up(&world).await;
            world.io.sleep(Duration::from_secs(60)).await;
            let room = size_of(&world, DIR) + 2 * SEGMENT_BYTES;
            assert!(world.db.removal_stats().saved_bytes > 15 * SEGMENT_BYTES);
            if is_corrupt {
                assert!(world.host.overwrite(FIRST, 20_000, b"rotten"));
            }
            lose_database(&world).await;
            leave_free(&world, room).await;
            let restored = restore(&mut world, None, is_corrupt).await;
            let lost: u64 = restored.removal_losses.iter().map(|it| it.trimmed_events).sum();
            assert_eq!((lost, restored.trimmed_later), (is_corrupt.into(), 0));
            assert_eq!(world.host.mark_hits("compaction.expanded"), 0);
            world.check_reads().await;
            world.close_and_verify().await;
        });
    }
}

#[test]
fn restore_compacts_trimmed_events_even_with_four_byte_payloads() {
    on_small_disk(2, async |mut world| {
        append_singles(&mut world, 4000, 4, 100).await;
        back_up(&world).await;
        trim_all_but_stream_0(&mut world).await;
        back_up(&world).await;
        lose_database(&world).await;
        leave_free(&world, size_of(&world, MIRROR)).await;
        restore(&mut world, None, false).await;
        let stats = world.db.removal_stats();
        assert!(2 * stats.saved_bytes > size_of(&world, MIRROR), "{stats:?}");
        world.check_reads().await;
    });
}

#[test]
fn trim_can_be_undone_after_restoring_a_snapshot_from_its_grace_period() {
    simulated(3, async |mut world| {
        world.fill(60).await;
        world.remove(Removal::Trim, |_| true).await;
        let (undoable, _) = back_up(&world).await;
        // The first log record after the snapshot makes the trim permanent.
        let note = world.db.grace_note(0, Duration::ZERO).await.unwrap();
        world.db.append_events(note).await.unwrap();
        back_up(&world).await;
        lose_database(&world).await;
        restore(&mut world, Some(undoable), false).await;
        world.remove(Removal::Restore, |_| true).await;
        world.check_reads().await;
    });
}

#[test]
fn backup_repair_from_a_compacted_source_loses_only_the_corrupt_frames_content() {
    simulated(4, async |mut world| {
        append_singles(&mut world, 150, 1000, 1000).await;
        let (old, _) = back_up(&world).await;
        trim_all_but_stream_0(&mut world).await;
        back_up(&world).await;
        assert!(world.db.removal_stats().compacted_segments > 0);
        assert!(world.host.flip_bit(FIRST, 30_000, 0));
        let (_, reports) = back_up(&world).await;
        let loss = Report::FetchedWithoutContent { path: FIRST.into(), events: 1 };
        assert!(reports.contains(&loss), "{reports:?}");
        let found =
            inspect(&world.io, Location::Directory(Path::new(MIRROR)), &mut |_| {}).await.unwrap();
        assert_eq!((found.corrupt.len(), found.trimmed_later), (0, vec![1, 0, 0]));
        lose_database(&world).await;
        assert_eq!(restore(&mut world, Some(old), false).await.trimmed_later, 1);
        assert_eq!(visible(&world).await.len(), 149);
    });
}

#[test]
fn backup_reapplies_an_erasure_if_its_segment_file_was_replaced_by_an_older_copy() {
    for is_compacted in [false, true] {
        simulated(12, async |mut world| {
            append_singles(&mut world, 3, 1000, 1000).await;
            back_up(&world).await;
            let outdated = world.host.current_image(FIRST).unwrap();
            world.remove(Removal::Erase, |it| it.partition_sequence == 1).await;
            back_up(&world).await;
            let redacted = world.host.current_image(FIRST).unwrap();
            if is_compacted {
                append_singles(&mut world, 150, 1000, 2).await;
                back_up(&world).await;
                trim_all_but_stream_0(&mut world).await;
                assert!(world.db.removal_stats().compacted_segments > 0);
            }
            world.host.put_file(FIRST, &outdated);
            let redactions = world.host.mark_hits("backup.segment_redacted");
            back_up(&world).await;
            if is_compacted {
                assert_eq!(world.host.mark_hits("backup.segment_redacted"), redactions + 1);
            } else {
                assert!(world.host.current_image(FIRST).unwrap() == redacted);
            }
        });
    }
}

#[test]
fn stream_and_partition_scans_agree_with_compacted_events_in_mid_stream() {
    simulated(5, async |mut world| {
        append_singles(&mut world, 200, 1000, 1000).await;
        // Trim version 0, because only then does a stream scan binary-search for its first visible event.
        world.remove(Removal::Trim, |it| it.stream_version == 0).await;
        let (old, _) = back_up(&world).await;
        trim_all_but_stream_0(&mut world).await;
        assert!(world.host.remove_file(FIRST.replace("1.seg", "2.seg")));
        back_up(&world).await;
        lose_database(&world).await;
        let lacking = restore(&mut world, Some(old), false).await.trimmed_later;
        assert!(lacking > 40, "{lacking}");
        assert_eq!(visible(&world).await.len() as u64, 197 - lacking);
    });
}

#[test]
fn a_backup_continues_after_a_frame_that_is_corrupt_only_on_the_server() {
    simulated(6, async |mut world| {
        append_singles(&mut world, 3, 1000, 1).await;
        back_up(&world).await;
        let end = world.host.current_image(FIRST).unwrap().len() as u64;
        append_singles(&mut world, 3, 1000, 1).await;
        assert!(world.host.overwrite(file("0000000001.seg"), end - 500, b"rotten"));
        back_up(&world).await;
        lose_database(&world).await;
        restore(&mut world, None, false).await;
        world.check_reads().await;
    });
}

/// Makes two small final trims, one erasure, and one trim that can still be undone. Then closes the database.
async fn trim_in_steps(world: &mut World) {
    append_singles(world, 150, 1000, 1000).await;
    for versions in [0..3, 3..6] {
        let is_chosen = |it: &EventRecord| versions.contains(&it.stream_version);
        world.remove(Removal::Trim, is_chosen).await;
        world.pass_grace().await;
    }
    world.remove(Removal::Erase, |it| it.partition_sequence == 100).await;
    world.remove(Removal::Trim, |it| it.stream_version == 6).await;
    append_singles(world, 200, 1000, 1000).await;
    world.close_and_verify().await;
}

#[test]
fn repair_recreates_lost_trims_and_erasures_in_the_log() {
    for name in ["trimmed", "elapsed", "erased"] {
        simulated(7, async |mut world| {
            trim_in_steps(&mut world).await;
            corrupt_note(&world, DIR, name);
            let loss = repair(&mut world).await;
            assert_eq!((loss.recovered_notes, loss.lost_notes, loss.undone_events), (1, 0, 0));
            let status = world.db.removal_status(0).await.unwrap();
            assert_eq!((status.erased, status.trimmed, status.undoable), (1, 15, 2), "{name}");
            world.check_reads().await;
            // Back up and restore, to check that the repaired log alone has the removals. A backup does not copy the
            // `removals` file.
            back_up(&world).await;
            world.close_and_verify().await;
            lose_database(&world).await;
            restore(&mut world, None, false).await;
            world.remove(Removal::Restore, |_| true).await;
            world.check_reads().await;
        });
    }
}

#[test]
fn repair_keeps_events_visible_if_the_record_that_undid_their_trim_is_corrupt() {
    simulated(8, async |mut world| {
        world.fill(20).await;
        world.remove(Removal::Trim, |it| it.stream_version < 5).await;
        world.remove(Removal::Restore, |it| (3..5).contains(&it.stream_version)).await;
        world.pass_grace().await;
        world.close_and_verify().await;
        corrupt_note(&world, DIR, "restored");
        assert_eq!(repair(&mut world).await.recovered_notes, 1);
        world.check_reads().await;
    });
}

#[test]
fn repair_reports_a_corrupt_trim_record_as_lost_if_the_saved_trim_state_is_missing() {
    simulated(9, async |mut world| {
        trim_in_steps(&mut world).await;
        corrupt_note(&world, DIR, "trimmed");
        assert!(world.host.remove_file(file("removals")));
        let loss = repair(&mut world).await;
        assert_eq!((loss.recovered_notes, loss.lost_notes), (0, 1));
        // In the second iteration, startup loads the removal state from the file `removals` instead of the log.
        for _ in 0..2 {
            assert_eq!(visible(&world).await.len(), 350 - 8);
            world.close_and_verify().await;
            reopen(&mut world).await;
        }
    });
}

#[test]
fn repair_reports_the_loss_of_the_only_removal_record() {
    simulated(9, async |mut world| {
        world.fill(3).await;
        world.remove(Removal::Erase, |it| it.partition_sequence == 0).await;
        world.fill(40).await;
        world.close_and_verify().await;
        corrupt_note(&world, DIR, "erased");
        assert!(world.host.remove_file(file("removals")));
        assert_eq!(repair(&mut world).await.lost_notes, 1);
    });
}

#[test]
fn restore_that_skips_a_corrupt_removal_record_reports_that_trimmed_events_reappear() {
    simulated(10, async |mut world| {
        trim_in_steps(&mut world).await;
        reopen(&mut world).await;
        back_up(&world).await;
        corrupt_note(&world, MIRROR, "elapsed");
        lose_database(&world).await;
        let losses = restore(&mut world, None, true).await.removal_losses;
        assert_eq!((losses[0].lost_notes, losses[0].undone_events), (1, 7));
        assert_eq!(visible(&world).await.len(), 350 - 8);
    });
}

/// Builds a log of compacted segments followed by uncompacted segments, and corrupts a block in the second compacted
/// segment.
async fn corrupt_old_block(world: &mut World) {
    append_singles(world, 350, 1000, 10).await;
    trim_all_but_stream_0(world).await;
    append_singles(world, 300, 1000, 10).await;
    world.close_and_verify().await;
    let image = world.host.current_image(file("0000000002.seg")).unwrap();
    assert!(image.starts_with(b"SIERRCMP"));
    // The bits are close enough to hit every block before the table.
    let table_offset = u64::from_le_bytes(image[16..24].try_into().unwrap());
    for offset in (4200..table_offset).step_by(64) {
        assert!(world.host.flip_bit(file("0000000002.seg"), offset, 0));
    }
}

/// Asserts that each untrimmed event is visible or replaced by a placeholder, and that no trimmed event is visible.
async fn check_after_lost_block(world: &World) {
    let (found, mut lost) = (visible(world).await, 0);
    let expected: Vec<_> = world.events.iter().filter(|it| !it.is_trimmed).collect();
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected.iter().map(|it| &it.record)) {
        let place =
            |it: &EventRecord| -> (Bytes, u64) { (it.stream_id.clone(), it.stream_version) };
        assert_eq!(place(found), place(expected));
        lost += u64::from(found.event_name == LOST_EVENT_NAME);
        assert!(found == expected || found.event_name == LOST_EVENT_NAME);
    }
    assert!((1..10).contains(&lost), "{lost}");
    world.close_and_verify().await;
}

#[test]
fn repair_of_an_early_segment_succeeds_with_less_than_two_segments_of_free_space() {
    on_small_disk(11, async |mut world| {
        corrupt_old_block(&mut world).await;
        // Reboot, because the closed database still has its files open, so deleting them would free no space.
        world.host.power_loss();
        world.io = world.host.boot();
        let before = size_of(&world, DIR);
        leave_free(&world, SEGMENT_BYTES * 3 / 2).await;
        assert!(repair(&mut world).await.trimmed_events > 40);
        assert_eq!(files_in(&world, &file("damaged")).len(), 1);
        assert!(size_of(&world, DIR) < before + 2 * SEGMENT_BYTES);
        assert_eq!(world.host.mark_hits("compaction.expanded"), 0);
        check_after_lost_block(&world).await;
    });
}

#[test]
fn a_repair_that_has_deleted_old_segments_resumes_after_a_crash() {
    let points = [1, 2, 9].map(|nth| CrashPoint::Mark("repair.begun", nth));
    let points =
        points.into_iter().chain([1, 2, 12].map(|it| CrashPoint::Mark("repair.copied", it)));
    for (seed, point) in (0..).zip(points) {
        simulated(seed, async |mut world| {
            corrupt_old_block(&mut world).await;
            let loss = find_hole_loss(&world.io, Path::new(DIR), 0).await.unwrap();
            let kind = if seed % 2 == 0 { CrashKind::Kill } else { CrashKind::Power };
            world.host.crash_at(point, kind);
            let repairing = accept_hole(&world.io, Path::new(DIR), &loss);
            assert!(world.host.until_crash(repairing).await.is_none());
            world.io = world.host.boot();
            assert!(finish_repair(&world.io, Path::new(DIR), 0).await.unwrap());
            reopen(&mut world).await;
            check_after_lost_block(&world).await;
        });
    }
}

#[test]
fn a_repair_that_resumes_after_its_last_rename_keeps_all_segments() {
    simulated(1, async |mut world| {
        corrupt_old_block(&mut world).await;
        let loss = find_hole_loss(&world.io, Path::new(DIR), 0).await.unwrap();
        let target = Target::Path(file("replacing").into());
        world.host.inject(Fault::On { op: DiskOp::Remove, target, after: 0, fault: OpFault::Eio });
        assert!(accept_hole(&world.io, Path::new(DIR), &loss).await.is_err());
        world.io = world.host.boot();
        assert!(finish_repair(&world.io, Path::new(DIR), 0).await.unwrap());
        reopen(&mut world).await;
        check_after_lost_block(&world).await;
    });
}
