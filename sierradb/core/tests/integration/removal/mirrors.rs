//! Erasure and compaction in backups and restores.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::backup::{
    BackupError, BackupOptions, Cut, Frames, Location, LogPlace, Origin, Pace, Report,
    RestoreOptions, Restored, Snapshot, back_up_to, inspect, restore_from,
};
use sierradb::internal::removal::Removal;
use sierradb::internal::{Engine, Feature};
use sierradb_io::DiskOp;
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimConfig, Target, search_size};

use super::world::{DIR, World, stream};
use super::{simulated, trim_most};

const MIRROR: &str = "/mirror";
const CATALOG: &str = "/mirror/backup";
const FIRST: &str = "/mirror/buckets/00000/0000000001.seg";

#[derive(Clone, Copy)]
struct BackupRun {
    time_ms: u64,
    events: usize,
    /// The number of segments that the backup scanned in order to apply erasures.
    searched: usize,
}

/// A backup source that returns a fixed, older snapshot but serves frames from the current database.
pub(super) struct ChangedOrigin {
    pub(super) db: Engine,
    pub(super) snapshot: Snapshot,
}

impl Origin for ChangedOrigin {
    async fn cut(&mut self) -> Result<Cut, BackupError> {
        Ok(Cut { snapshot: self.snapshot.clone(), closed: None })
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        self.db.frames(place).await
    }
}

/// Returns the snapshots of the backup, which must have no corruption.
pub(super) async fn intact_snapshots(io: &sierradb_io::Io) -> Vec<Snapshot> {
    let found = inspect(io, Location::Directory(Path::new(MIRROR)), &mut |_| {}).await.unwrap();
    assert_eq!(found.corrupt, []);
    found.good
}

async fn run_backup(world: &World, mut origin: impl Origin, pace: Pace) -> Vec<Report> {
    let mut reports = Vec::new();
    let on_report = &mut |it| reports.push(it);
    back_up_to(
        &world.io,
        &mut origin,
        Location::Directory(Path::new(MIRROR)),
        BackupOptions { pace, keep: None },
        on_report,
    )
    .await
    .unwrap();
    reports
}

async fn back_up(world: &World) -> BackupRun {
    let (mut origin, mut searched) = (world.db.clone(), 0);
    let on_report = &mut |it| searched += usize::from(matches!(it, Report::Erasing { .. }));
    let done = back_up_to(
        &world.io,
        &mut origin,
        Location::Directory(Path::new(MIRROR)),
        BackupOptions::default(),
        on_report,
    )
    .await;
    world.io.sleep(Duration::from_millis(2)).await;
    BackupRun { time_ms: done.unwrap().snapshot.time_ms, events: world.events.len(), searched }
}

/// Backs up three segments, and then erases a stream in the database.
async fn erase_after_backup(world: &mut World) -> BackupRun {
    world.fill(60).await;
    let before = back_up(world).await;
    world.remove(Removal::Erase, |it| it.stream_id == stream(1).as_bytes()).await;
    assert!(world.is_redacted().await);
    before
}

async fn interrupt_backup(world: &mut World, point: CrashPoint, kind: CrashKind) {
    world.host.crash_at(point, kind);
    assert!(world.host.until_crash(back_up(world)).await.is_none());
    world.restart().await;
}

async fn check_mirror(world: &World) {
    intact_snapshots(&world.io).await;
}

/// Replaces the database with the restored `snapshot`, deletes all other files, and compares the restored database with
/// the model.
async fn restore(world: &mut World, snapshot: BackupRun, accept_holes: bool) -> Restored {
    world.db.close().await;
    world.io.disk().rename(Path::new(DIR), Path::new("/old")).await.unwrap();
    let mut options = RestoreOptions::default();
    (options.until_ms, options.accept_holes) = (Some(snapshot.time_ms), accept_holes);
    let restored = restore_from(
        &world.io,
        Location::Directory(Path::new(MIRROR)),
        Path::new(DIR),
        options,
        &mut |_| {},
    )
    .await
    .unwrap();
    world.host.power_loss();
    for (path, _) in world.host.files().into_iter().filter(|(path, _)| !path.starts_with(DIR)) {
        world.host.remove_file(path);
    }
    world.events.truncate(snapshot.events);
    world.restart().await;
    world.check_all().await;
    world.close_and_verify().await;
    restored
}

fn catalog(world: &World) -> String {
    String::from_utf8(world.host.current_image(CATALOG).unwrap()).unwrap()
}

fn is_compacted(world: &World) -> bool {
    world.host.current_image(FIRST).unwrap().starts_with(b"SIERRCMP")
}

#[test]
fn next_backup_applies_an_erasure_to_older_snapshots() {
    for seed in 0..2 {
        simulated(seed, async |mut world| {
            world.db.set_salting(seed == 0);
            let before = erase_after_backup(&mut world).await;
            assert!(catalog(&world).starts_with("format = 1\n"));
            // Simulate the temporary copy of a segment that an interrupted backup repair leaves behind.
            world
                .host
                .put_file(FIRST.replace(".seg", ".tmp"), &world.host.current_image(FIRST).unwrap());
            let after = back_up(&world).await;
            let spare = world.host.current_image("/mirror/backup.spare").unwrap();
            assert!(!String::from_utf8(spare).unwrap().contains("unapplied."));
            assert!(catalog(&world).starts_with("format = 2\n"));
            world.check_all().await;
            check_mirror(&world).await;
            assert_eq!(restore(&mut world, before, false).await.erasures_until_ms, after.time_ms);
            assert!(world.db.features().contains(Feature::Redaction));
        });
    }
}

#[test]
fn backup_applies_a_multi_batch_erasure_to_plain_and_compacted_segments() {
    for is_trimmed in [false, true] {
        let config = SimConfig { least_knobs: &["backup.redaction_batch"], ..SimConfig::default() };
        sierradb_io::sim::run_with(1, config, |host| async move {
            let mut world = World::new(host, 1).await;
            world.fill(60).await;
            if is_trimmed {
                trim_most(&mut world).await;
                world.idle().await;
            }
            let before = back_up(&world).await;
            assert_eq!(is_compacted(&world), is_trimmed);
            world.remove(Removal::Erase, |it| it.partition_sequence % 7 != 0).await;
            let segments = back_up(&world).await.searched as u64;
            assert!(world.host.mark_hits("backup.segment_redacted") > segments);
            world.check_all().await;
            check_mirror(&world).await;
            restore(&mut world, before, false).await;
        });
    }
}

#[test]
fn backup_without_directory_syncs_repeats_an_erasure_until_it_has_lasted() {
    const EINVAL: i32 = 22;
    simulated(1, async |mut world| {
        world.fill(60).await;
        trim_most(&mut world).await;
        world.idle().await;
        back_up(&world).await;
        assert!(is_compacted(&world));
        let outdated = world.host.current_image(FIRST).unwrap();
        world.remove(Removal::Erase, |_| true).await;
        world.idle().await;
        for _ in 0..100 {
            let (target, fault) = (Target::Suffix("mirror".to_owned()), OpFault::Errno(EINVAL));
            world.host.inject(Fault::On { op: DiskOp::SyncDir, target, after: 0, fault });
        }
        back_up(&world).await;
        let redacted = world.host.current_image(FIRST).unwrap();
        assert!(redacted != outdated);
        // A power loss undoes the rename that replaced the compacted segment.
        for _ in 0..3 {
            world.host.put_file(FIRST, &outdated);
            back_up(&world).await;
            assert!(world.host.current_image(FIRST).unwrap() == redacted);
            assert!(catalog(&world).contains("unapplied"));
        }
        back_up(&world).await;
        let reports = run_backup(&world, world.db.clone(), Pace::default()).await;
        assert!(reports.contains(&Report::DirectoriesNotSynced));
        assert!(!catalog(&world).contains("unapplied"));
    });
}

#[test]
fn backup_skips_unaffected_segments_when_applying_later_erasures() {
    simulated(1, async |mut world| {
        world.fill(150).await;
        back_up(&world).await;
        let mut searched = Vec::new();
        for sequence in 0..3 {
            if sequence == 2 {
                assert!(world.host.flip_bit(FIRST.replace("1.seg", "2.seq"), 10, 0));
            }
            world.remove(Removal::Erase, |it| it.partition_sequence == sequence).await;
            searched.push(back_up(&world).await.searched);
            world.check_all().await;
        }
        // The second erasure needs 3 scans: the last segment twice (for tombstones and for erased events), and the
        // first segment, which contains the erased event.
        assert_matches!(searched[..], [7..=12, 3, 4], "{searched:?}");
        world.fill(1).await;
        assert_eq!(back_up(&world).await.searched, 0);
    });
}

#[test]
fn erasure_interrupted_in_a_backup_is_finished_by_a_restore_or_the_next_backup() {
    for seed in 0..search_size(8, 64) {
        simulated(seed, async |mut world| {
            let before = erase_after_backup(&mut world).await;
            let point = CrashPoint::Mark("redaction.patched", world.prng.between(1, 80));
            let kind = if seed % 2 == 0 { CrashKind::Kill } else { CrashKind::Power };
            interrupt_backup(&mut world, point, kind).await;
            check_mirror(&world).await;
            if seed % 4 < 2 {
                back_up(&world).await;
                world.check_all().await;
            }
            restore(&mut world, before, false).await;
        });
    }
}

#[test]
fn backup_check_reports_no_corruption_while_erasures_are_being_applied() {
    for seed in 0..4 {
        simulated(seed, async |mut world| {
            erase_after_backup(&mut world).await;
            let checks = async {
                for _ in 0..12 {
                    check_mirror(&world).await;
                }
            };
            futures_util::future::join(back_up(&world), checks).await;
            world.check_all().await;
        });
    }
}

#[test]
fn backup_and_restore_apply_erasures_that_an_older_release_left_unapplied_in_the_backup() {
    for (has_next_run, has_hole) in [(false, false), (true, false), (false, true)] {
        simulated(2, async |mut world| {
            let before = erase_after_backup(&mut world).await;
            let point = CrashPoint::Mark("backup.segment_redacted", 1);
            interrupt_backup(&mut world, point, CrashKind::Kill).await;
            let text = catalog(&world).replace("format = 2", "format = 1");
            let (old, _) = text.split_once("lengths.0").unwrap();
            let text = format!("{old}crc32c = {:08x}\n", crc32c::crc32c(old.as_bytes()));
            world.host.put_file(CATALOG, text.as_bytes());
            if has_next_run {
                back_up(&world).await;
                assert!(catalog(&world).starts_with("format = 2\n"));
                world.check_all().await;
            }
            if has_hole {
                world.host.flip_bit(FIRST, 4120, 0);
            }
            restore(&mut world, before, has_hole).await;
            assert!(world.db.features().contains(Feature::Redaction));
        });
    }
}

#[test]
fn backup_refetches_a_corrupt_segment_that_contains_erased_events() {
    simulated(3, async |mut world| {
        erase_after_backup(&mut world).await;
        world.host.flip_bit(FIRST, 4100, 0);
        back_up(&world).await;
        assert_eq!(world.host.mark_hits("backup.segment_repaired"), 1);
        world.check_all().await;
        check_mirror(&world).await;
    });
}

#[test]
fn restore_that_skips_corruption_still_applies_pending_erasures() {
    simulated(4, async |mut world| {
        let before = erase_after_backup(&mut world).await;
        let point = CrashPoint::Mark("backup.segment_redacted", 1);
        interrupt_backup(&mut world, point, CrashKind::Kill).await;
        world.host.flip_bit(FIRST, 4120, 0);
        let restored = restore(&mut world, before, true).await;
        assert_eq!((restored.holes.len(), restored.may_miss_erasures), (1, false));
    });
}

#[test]
fn restore_warns_of_missed_erasures_if_an_unapplied_erase_record_is_corrupt() {
    simulated(4, async |mut world| {
        let before = erase_after_backup(&mut world).await;
        let point = CrashPoint::Mark("backup.segment_redacted", 1);
        interrupt_backup(&mut world, point, CrashKind::Kill).await;
        let paths = world.host.files().into_iter().map(|(path, _)| path);
        let last = paths
            .filter(|it| it.starts_with(MIRROR) && it.extension() == Some("seg".as_ref()))
            .max()
            .unwrap();
        let bytes = world.host.current_image(&last).unwrap();
        let tombstone = bytes.windows(14).position(|it| it == b"removalserased").unwrap();
        world.host.overwrite(last, tombstone as u64, b"corrupt");
        let options =
            RestoreOptions { until_ms: Some(before.time_ms), ..RestoreOptions::default() };
        let restored = restore_from(
            &world.io,
            Location::Directory(Path::new(MIRROR)),
            Path::new("/new"),
            options,
            &mut |_| {},
        )
        .await;
        assert!(restored.unwrap().may_miss_erasures);
    });
}

#[test]
fn snapshot_taken_before_a_permanent_trim_restores_the_trimmed_events() {
    simulated(5, async |mut world| {
        world.fill(40).await;
        let before = back_up(&world).await;
        trim_most(&mut world).await;
        world.idle().await;
        back_up(&world).await;
        world.events.iter_mut().for_each(|it| it.is_trimmed = false);
        restore(&mut world, before, false).await;
    });
}

#[test]
fn trimmed_segments_are_compacted_in_the_backup_and_the_restored_database() {
    simulated(6, async |mut world| {
        world.fill(60).await;
        trim_most(&mut world).await;
        world.idle().await;
        back_up(&world).await;
        assert!(is_compacted(&world));
        let len = world.host.current_image(FIRST).unwrap().len() as u64;
        // Corrupt the compacted file's header, then a block, then the second copy of the header.
        for offset in [20, 5000, len - 1] {
            world.host.flip_bit(FIRST, offset, 0);
            back_up(&world).await;
        }
        assert_eq!(world.host.mark_hits("backup.segment_repaired"), 3);
        let before = back_up(&world).await;
        world.remove(Removal::Erase, |it| it.partition_sequence % 2 == 0).await;
        back_up(&world).await;
        assert!(is_compacted(&world));
        check_mirror(&world).await;
        world.check_all().await;
        assert!(restore(&mut world, before, false).await.has_trims);
        assert!(world.db.removal_stats().compacted_segments >= 4);
        assert_eq!(world.host.mark_hits("compaction.expanded"), 0);
    });
}

#[test]
fn backup_resumes_after_a_crash_right_after_compacting_a_segment() {
    simulated(7, async |mut world| {
        world.fill(2).await;
        back_up(&world).await;
        trim_most(&mut world).await;
        world.idle().await;
        let point = CrashPoint::Mark("backup.segment_compacted", 1);
        interrupt_backup(&mut world, point, CrashKind::Power).await;
        assert!(is_compacted(&world) && catalog(&world).starts_with("format = 2\n"));
        check_mirror(&world).await;
        let newest = back_up(&world).await;
        restore(&mut world, newest, false).await;
    });
}

#[test]
fn backup_repairs_a_corrupt_compacted_block_without_restoring_erased_content() {
    simulated(8, async |mut world| {
        trim_most(&mut world).await;
        world.idle().await;
        let before = back_up(&world).await;
        world.remove(Removal::Erase, |it| it.partition_sequence % 2 == 0).await;
        back_up(&world).await;
        assert!(is_compacted(&world));
        let redacted = world.host.durable_image(FIRST).unwrap();

        assert!(world.host.flip_bit(FIRST, 5000, 0));
        let found =
            inspect(&world.io, Location::Directory(Path::new(MIRROR)), &mut |_| {}).await.unwrap();
        assert_eq!((found.good.len(), found.bad.len(), found.corrupt.len()), (0, 2, 1));
        assert_eq!(found.corrupt[0].path, Path::new(FIRST));

        let reports = run_backup(&world, world.db.clone(), Pace::default()).await;
        assert!(reports.contains(&Report::Repaired(found.corrupt[0].clone())), "{reports:?}");
        check_mirror(&world).await;
        // Compare the compressed blocks byte for byte, because a text search cannot find erased content in them.
        let table_offset = u64::from_le_bytes(redacted[16..24].try_into().unwrap());
        let blocks = 4096..usize::try_from(table_offset).unwrap();
        assert!(world.host.durable_image(FIRST).unwrap()[blocks.clone()] == redacted[blocks]);
        // Restore the snapshot from before the erasure. It has no erase record, so any erased content that the repair
        // brought back would be visible.
        restore(&mut world, before, false).await;
    });
}

#[test]
fn backup_repair_does_not_upgrade_the_format_for_a_trim_made_after_the_snapshot() {
    simulated(9, async |mut world| {
        world.fill(3).await;
        back_up(&world).await;
        assert!(world.host.flip_bit(FIRST, 4100, 0));
        let origin = ChangedOrigin {
            db: world.db.clone(),
            snapshot: world.db.cut().await.unwrap().snapshot,
        };
        world.remove(Removal::Trim, |_| true).await;
        run_backup(&world, origin, Pace::default()).await;
        assert_eq!(world.host.mark_hits("backup.segment_repaired"), 1);
        assert_eq!(catalog(&world).lines().next(), Some("format = 1"));
        check_mirror(&world).await;
    });
}

#[test]
fn format_upgrade_during_a_backup_does_not_delay_saving_its_progress() {
    simulated(10, async |mut world| {
        world.fill(35).await;
        world.remove(Removal::Trim, |_| true).await;
        world.fill(60).await;
        // At this rate, the backup copies a segment every 0.6 s. The second segment contains the trim, and progress
        // should be saved with the third.
        let run = run_backup(&world, world.db.clone(), Pace { bytes_per_second: 100_000 });
        assert!(world.io.timeout(Duration::from_millis(1500), run).await.is_none());
        world.host.power_loss();
        world.restart().await;
        assert!(catalog(&world).starts_with("format = 2\n"));
        let reports = run_backup(&world, world.db.clone(), Pace::default()).await;
        assert_matches!(reports[0], Report::Resumed { .. }, "{reports:?}");
        check_mirror(&world).await;
    });
}

#[test]
fn a_repair_while_pruning_a_nearly_full_disk_keeps_what_an_interrupted_run_has_copied() {
    simulated(11, async |mut world| {
        world.fill(35).await;
        world.remove(Removal::Trim, |_| true).await;
        back_up(&world).await;
        world.fill(90).await;
        let run = run_backup(&world, world.db.clone(), Pace { bytes_per_second: 100_000 });
        assert!(world.io.timeout(Duration::from_millis(1500), run).await.is_none());
        world.host.power_loss();
        world.restart().await;
        assert!(catalog(&world).contains("resume.0") && catalog(&world).contains("bucket.0 = 2 "));
        assert!(world.host.flip_bit("/mirror/buckets/00000/0000000002.seg", 4_200, 0));
        world.host.inject(Fault::Fill { free_bytes: 15 * world.db.segment_size_bytes() });
        let (mut options, mut repairs) = (BackupOptions::default(), 0);
        options.keep = Some(Duration::from_secs(60));
        let on_report = &mut |it| repairs += usize::from(matches!(it, Report::Repaired(_)));
        let location = Location::Directory(Path::new(MIRROR));
        back_up_to(&world.io, &mut world.db.clone(), location, options, on_report).await.unwrap();
        assert_eq!(repairs, 1);
        check_mirror(&world).await;
    });
}
