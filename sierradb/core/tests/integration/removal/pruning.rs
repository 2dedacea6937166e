//! Backups that keep only recent snapshots.

use std::assert_matches;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use sierradb::backup::{
    BackupError, BackupOptions, Location, Origin, Report, RestoreOptions, back_up_to, restore_from,
};
use sierradb::internal::Feature;
use sierradb::internal::removal::Removal;
use sierradb_io::DiskOp;
use sierradb_io::sim::{Fault, OpFault, SimConfig, Target};
use tokio::sync::Notify;

use super::compression::{append_text, compacted, enable_compression};
use super::losses::{leave_free, on_small_disk, size_of};
use super::mirrors::{ChangedOrigin, intact_snapshots};
use super::simulated;
use super::world::World;

const MIRROR: &str = "/mirror";
const STATE: &str = "/mirror/buckets/00000/pruning";
const HOUR: Option<Duration> = Some(Duration::from_secs(3_600));
pub(super) const ONLY_NEWEST: Option<Duration> = Some(Duration::ZERO);

pub(super) async fn run(
    world: &World,
    location: Location<'_>,
    keep: Option<Duration>,
    bytes_per_second: u64,
) -> Result<Vec<Report>, BackupError> {
    let (mut options, mut reports) = (BackupOptions::default(), Vec::new());
    (options.keep, options.pace.bytes_per_second) = (keep, bytes_per_second);
    world.io.sleep(Duration::from_millis(2)).await;
    back_up_to(&world.io, &mut world.db.clone(), location, options, &mut |it| reports.push(it))
        .await?;
    Ok(reports)
}

async fn back_up(world: &World, keep: Option<Duration>) -> Vec<Report> {
    run(world, Location::Directory(Path::new(MIRROR)), keep, 0).await.unwrap()
}

/// Cuts the power during a backup that copies a segment every 0.6 s, and saves its progress with the third.
async fn interrupt(world: &mut World, after_ms: u64) {
    let slow = run(world, Location::Directory(Path::new(MIRROR)), HOUR, 100_000);
    assert!(world.io.timeout(Duration::from_millis(after_ms), slow).await.is_none());
    world.host.power_loss();
    world.restart().await;
}

async fn snapshots(world: &World) -> usize {
    intact_snapshots(&world.io).await.len()
}

pub(super) async fn trim_all(world: &mut World) {
    world.remove(Removal::Trim, |_| true).await;
    world.pass_grace().await;
    world.idle().await;
}

async fn trim_after_backup(world: &mut World) {
    world.fill(90).await;
    back_up(world, HOUR).await;
    trim_all(world).await;
}

fn pruned_segments(reports: &[Report]) -> usize {
    reports.iter().filter(|it| matches!(it, Report::Pruning { .. })).count()
}

#[test]
fn pruning_reports_its_work_and_the_next_run_repeats_none_of_it() {
    simulated(1, async |mut world| {
        trim_after_backup(&mut world).await;
        let (before, reports) = (size_of(&world, MIRROR), back_up(&world, ONLY_NEWEST).await);
        assert!(size_of(&world, MIRROR) < before / 2);
        let removed =
            reports.iter().position(|it| *it == Report::SnapshotsRemoved { snapshots: 1 }).unwrap();
        assert_matches!(reports[removed + 1], Report::Verifying { bytes, total_bytes } if 0 < bytes && bytes < total_bytes);
        assert_eq!(pruned_segments(&reports), compacted(&world, MIRROR).len());
        for has_new_events in [false, true] {
            if has_new_events {
                let state = world.host.current_image(STATE);
                world.fill(1).await;
                back_up(&world, ONLY_NEWEST).await;
                assert_ne!(world.host.current_image(STATE), state);
            }
            // A run that reads the log again would save its state.
            let target = Target::Suffix("pruning.tmp".to_owned());
            let fault = OpFault::Eio;
            world.host.inject(Fault::On { op: DiskOp::Open, target, after: 0, fault });
            let reports = back_up(&world, HOUR).await;
            assert!(
                !reports.iter().any(|it| matches!(
                    it,
                    Report::Pruning { .. } | Report::SnapshotsRemoved { .. }
                ))
            );
            world.host.clear_faults();
        }
    });
}

#[test]
fn a_full_disk_is_pruned_before_the_copy() {
    on_small_disk(1, async |mut world| {
        trim_after_backup(&mut world).await;
        back_up(&world, None).await;
        world.fill(40).await;
        world.idle().await;
        leave_free(&world, 80 << 10).await;
        back_up(&world, ONLY_NEWEST).await;
        assert_eq!(snapshots(&world).await, 1);
    });
}

#[test]
fn segments_are_compressed_during_the_copy_after_both_catalogs_have_format_2() {
    simulated(1, async |mut world| {
        append_text(&mut world, 1).await;
        back_up(&world, None).await;
        append_text(&mut world, 60).await;
        interrupt(&mut world, 1_500).await;
        let image = world.host.current_image("/mirror/buckets/00000/0000000001.seg").unwrap();
        assert!(image.starts_with(b"SIERRCMP"));
        let files = world.host.files().into_iter();
        let catalogs = files.filter(|(path, _)| path.parent() == Some(Path::new(MIRROR)));
        let is_format_2 =
            |path| world.host.current_image(path).unwrap().starts_with(b"format = 2\n");
        assert_eq!(catalogs.filter(|(path, _)| is_format_2(path.clone())).count(), 2);
    });
}

#[test]
fn a_restore_fails_if_its_snapshot_is_pruned_meanwhile() {
    simulated(1, async |mut world| {
        trim_after_backup(&mut world).await;
        let started = Notify::new();
        let on_report = &mut |_| started.notify_one();
        let options = RestoreOptions::default();
        let restore = pin!(restore_from(
            &world.io,
            Location::Directory(Path::new(MIRROR)),
            Path::new("/new"),
            options,
            on_report
        ));
        let Either::Right((_, restore)) = select(restore, Box::pin(started.notified())).await
        else {
            panic!("no progress")
        };
        back_up(&world, ONLY_NEWEST).await;
        assert_matches!(restore.await, Err(BackupError::Pruned { .. }));
    });
}

#[test]
fn a_discarded_resume_point_leaves_no_flag_for_compression() {
    simulated(1, async |mut world| {
        append_text(&mut world, 1).await;
        back_up(&world, None).await;
        let saved = world.copy_files();
        enable_compression(&world).await;
        append_text(&mut world, 80).await;
        interrupt(&mut world, 1_500).await;
        let catalog = world.host.current_image("/mirror/backup").unwrap();
        assert!(String::from_utf8(catalog).unwrap().contains("compression = 1"));

        world.roll_back(&saved).await;
        append_text(&mut world, 2).await;
        back_up(&world, None).await;
        let (from, to) = (Path::new(MIRROR), Path::new("/new"));
        restore_from(
            &world.io,
            Location::Directory(from),
            to,
            RestoreOptions::default(),
            &mut |_| {},
        )
        .await
        .unwrap();
        let manifest =
            String::from_utf8(world.host.current_image("/new/manifest").unwrap()).unwrap();
        assert!(!manifest.contains(Feature::Compression.name()), "{manifest}");
    });
}

#[test]
fn corruption_that_a_compaction_finds_is_repaired_in_the_same_run() {
    let config = SimConfig { least_knobs: &["backup.reread_bytes"], ..SimConfig::default() };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let mut world = World::new(host, 1).await;
        append_text(&mut world, 47).await;
        back_up(&world, None).await;
        assert!(world.host.flip_bit("/mirror/buckets/00000/0000000004.seg", 5_000, 0));
        world.fill(60).await;
        trim_all(&mut world).await;
        back_up(&world, None).await;
        assert_eq!(snapshots(&world).await, 2);
    });
}

#[test]
fn a_repair_leaves_the_last_segment_plain() {
    simulated(1, async |mut world| {
        let path = "/mirror/buckets/00000/0000000001.seg";
        append_text(&mut world, 10).await;
        world.remove(Removal::Erase, |_| true).await;
        assert!(world.is_redacted().await);
        back_up(&world, None).await;
        let before = world.host.current_image(path);
        assert!(world.host.flip_bit(path, 4_100, 0));
        back_up(&world, None).await;
        assert!(world.host.current_image(path) == before);
    });
}

#[test]
fn a_snapshot_stays_until_it_is_older_than_the_limit() {
    simulated(1, async |mut world| {
        append_text(&mut world, 1).await;
        back_up(&world, None).await;
        append_text(&mut world, 1).await;
        let taken_ms = intact_snapshots(&world.io).await[0].time_ms;
        let mut snapshot = world.db.clone().cut().await.unwrap().snapshot;
        snapshot.time_ms = taken_ms + 1_000;
        world.idle().await;
        let (mut origin, mut options) =
            (ChangedOrigin { db: world.db.clone(), snapshot }, BackupOptions::default());
        options.keep = Some(Duration::from_secs(1));
        let mirror = Location::Directory(Path::new(MIRROR));
        back_up_to(&world.io, &mut origin, mirror, options, &mut |_| {}).await.unwrap();
        assert_eq!(snapshots(&world).await, 2);
    });
}

#[test]
fn a_restore_reports_the_bytes_that_it_has_searched_for_trims() {
    simulated(1, async |mut world| {
        world.fill(3).await;
        trim_all(&mut world).await;
        back_up(&world, None).await;
        let (mut reports, options) = (Vec::new(), RestoreOptions::default());
        let (from, to) = (Path::new(MIRROR), Path::new("/new"));
        restore_from(&world.io, Location::Directory(from), to, options, &mut |it| reports.push(it))
            .await
            .unwrap();
        let len = size_of(&world, "/mirror/buckets/00000/0000000001.seg");
        let last = reports.iter().rfind(|it| matches!(it, Report::Verifying { .. }));
        assert_eq!(last, Some(&Report::Verifying { bytes: len, total_bytes: len }));
    });
}
