//! Verification, dumps, exports and repairs of directories with removed events.

use std::assert_matches;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use sierradb::internal::Feature;
use sierradb::internal::export::{Export, ExportDepth, ExportOptions, Filler};
use sierradb::internal::removal::{Removal, Targets};
use sierradb::repair::{
    accept_hole, accept_tail_loss, find_hole_loss, find_manifest, find_tail_loss, rebuild_manifest,
};
use sierradb::{DumpItem, ExpectedVersion, Problem, ReadRange, Soundness, dump_segment};
use sierradb_io::sim::{CrashKind, CrashPoint};

use super::world::{DIR, PARTITION, World, file, stream};
use super::{simulated, single, trim_most};
use crate::support::verify_dir;

fn segment(number: u64) -> String {
    file(&format!("{number:010}.seg"))
}

async fn repairable(world: &World) -> Vec<Problem> {
    let report = verify_dir(&world.io, DIR).await;
    assert_eq!(report.soundness, Soundness::Repairable, "{:?}", report.findings);
    report.findings.into_iter().map(|it| it.problem).collect()
}

async fn dump(world: &World, number: u64) -> Vec<DumpItem> {
    let mut items = Vec::new();
    dump_segment(&world.io, Path::new(&segment(number)), &mut |it| items.push(it)).await.unwrap();
    items
}

/// Returns the byte ranges of a partition's frames in the first segment.
async fn frames(world: &World, partition: u16) -> Vec<Range<u64>> {
    let place = |item| match item {
        DumpItem::Frame { offset, len, partition_id, .. } if partition_id == partition => {
            Some(offset..offset + len)
        }
        _ => None,
    };
    dump(world, 1).await.into_iter().filter_map(place).collect()
}

/// Overwrites a partition's last frame in the only segment with garbage, and deletes the checkpoint that lists that
/// frame.
async fn lose_last_frame(world: &World, partition: u16) {
    world.db.close().await;
    let last = frames(world, partition).await.pop().unwrap();
    world.host.overwrite(segment(1), last.start, &vec![0xee; last.count()]);
    world.host.remove_file(file("0000000001.ckp"));
}

async fn fill_holes(world: &World) {
    let loss = find_hole_loss(&world.io, Path::new(DIR), 0).await.unwrap();
    accept_hole(&world.io, Path::new(DIR), &loss).await.unwrap();
}

async fn reopen(world: &mut World) {
    world.host.power_loss();
    world.restart().await;
}

/// Erases a stream, and kills the database while it overwrites a frame.
async fn interrupt_erasure(world: &mut World) {
    world.remove(Removal::Erase, |it| it.stream_id == stream(1).as_bytes()).await;
    world.host.crash_at(CrashPoint::Mark("redaction.patched", 1), CrashKind::Kill);
    world.host.wait_for_crash().await;
    world.io = world.host.boot();
}

/// Replaces the files of the closed database with their exported versions, and returns the exported bytes as text.
async fn export(world: &World, filler: Option<Filler>) -> String {
    let options = ExportOptions { depth: ExportDepth::Full, filler };
    let (mut export, _) = Export::open(&world.io, Path::new(DIR), options).await.unwrap();
    let mut files = Vec::new();
    while let Some(part) = export.next().await.unwrap() {
        let mut bytes = Vec::new();
        while let Some(piece) = export.read().await.unwrap() {
            bytes.extend(piece);
        }
        files.push((part.file, bytes));
    }
    for (path, _) in world.host.files() {
        world.host.remove_file(path);
    }
    files.iter().for_each(|(name, bytes)| world.host.put_file(format!("{DIR}/{name}"), bytes));
    files.iter().map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect()
}

#[test]
fn export_omits_erased_content_after_an_interrupted_erasure() {
    simulated(1, async |mut world| {
        world.fill(60).await;
        world.idle().await;
        interrupt_erasure(&mut world).await;
        assert_eq!(repairable(&world).await, [Problem::UnfinishedRedaction]);
        assert!(dump(&world, 1).await.contains(&DumpItem::Redacted { is_trimmed: false }));
        let has_erased = |world: &World| {
            world
                .secrets_on_disk()
                .into_iter()
                .any(|it| world.events[usize::try_from(it).unwrap()].is_erased)
        };
        assert!(has_erased(&world));
        export(&world, None).await;
        assert!(!has_erased(&world));
        reopen(&mut world).await;
        world.check_all().await;
        world.close_and_verify().await;
    });
}

#[test]
fn redacted_export_keeps_events_trimmed_but_omits_the_stated_reason_for_a_trim() {
    simulated(2, async |mut world| {
        trim_most(&mut world).await;
        let nothing = Removal::Trim(Targets { partition: PARTITION, sequences: Vec::new() });
        let reason = Bytes::from("<secret reason>");
        let note = world.db.removal_note(0, &nothing, reason, ExpectedVersion::Any);
        world.db.append_events(note).await.unwrap();
        let status = world.db.removal_status(0).await.unwrap();
        world.close_and_verify().await;
        assert!(!export(&world, Some(Filler::new(1))).await.contains("<secret"));
        assert!(world.host.remove_file(file("removals")));
        reopen(&mut world).await;
        assert_eq!(world.db.removal_status(0).await.unwrap(), status);
        world.close_and_verify().await;
    });
}

#[test]
fn corrupt_removals_file_and_compacted_header_copy_are_reported_as_repairable() {
    simulated(3, async |mut world| {
        trim_most(&mut world).await;
        world.close_and_verify().await;
        let stored_len = world.host.current_image(segment(1)).unwrap().len() as u64;
        world.host.flip_bit(segment(1), stored_len - 1, 0);
        world.host.flip_bit(file("removals"), 9, 0);
        let expected = [Problem::RemovalFile { file: "removals" }, Problem::BlockTable];
        assert_eq!(repairable(&world).await, expected);
        let items = dump(&world, 1).await;
        assert_eq!(items[1], DumpItem::Compacted { stored_len });
        assert!(items.contains(&DumpItem::Redacted { is_trimmed: true }));
    });
}

#[test]
fn repair_completes_an_interrupted_erasure_without_changing_frame_headers() {
    simulated(4, async |mut world| {
        world.fill(60).await;
        world.idle().await;
        interrupt_erasure(&mut world).await;
        let before = dump(&world, 1).await;
        assert!(before.iter().any(|it| matches!(it, DumpItem::Frame { mask: 1.., .. })));
        // Flip a bit in a frame that the erasure does not touch, so that the redaction journal can still be applied.
        let mut frames = before.chunk_by(|_, next| !matches!(next, DumpItem::Frame { .. })).skip(1);
        let untouched =
            frames.find(|it| !it.contains(&DumpItem::Redacted { is_trimmed: false })).unwrap();
        let DumpItem::Frame { offset, .. } = untouched[0] else { panic!("{untouched:?}") };
        world.host.flip_bit(segment(1), offset + 24, 0);
        fill_holes(&world).await;
        let mut after = dump(&world, 1).await;
        assert_matches!(after.remove(1), DumpItem::Compacted { .. });
        assert_eq!(after, before);
        reopen(&mut world).await;
        assert!(!world.is_redacted().await, "the old segments are still there");
        for (path, _) in
            world.host.files().iter().filter(|(path, _)| path.starts_with(file("damaged")))
        {
            world.host.remove_file(path);
        }
        world.check_all().await;
        world.close_and_verify().await;
    });
}

#[test]
fn corrupt_compacted_block_can_be_repaired_with_placeholders_or_by_truncation() {
    for is_cut in [false, true] {
        simulated(5, async |mut world| {
            world.fill(30).await;
            trim_most(&mut world).await;
            world.close_and_verify().await;
            assert_matches!(dump(&world, 2).await[1], DumpItem::Compacted { .. });
            world.host.flip_bit(segment(2), 4200, 0);
            let mut next = world.events.len() as u64;
            if is_cut {
                world.host.remove_file(file("0000000002.idx"));
                let loss = find_tail_loss(&world.io, Path::new(DIR), 0).await.unwrap();
                accept_tail_loss(&world.io, Path::new(DIR), &loss).await.unwrap();
                let items = dump(&world, 1).await;
                next =
                    items.iter().filter(|it| matches!(it, DumpItem::Event { .. })).count() as u64;
            } else {
                fill_holes(&world).await;
            }
            assert_eq!(world.host.current_image(file("removals")), None);
            reopen(&mut world).await;
            assert_next_event_is_visible(&world, next).await;
            world.close_and_verify().await;
        });
    }
}

async fn assert_next_event_is_visible(world: &World, sequence: u64) {
    let appended = world.db.append_events(single(9999, b"new event")).await.unwrap();
    assert_eq!(appended.first_partition_sequence, sequence);
    let events =
        world.db.read_partition(PARTITION, ReadRange::from(0, usize::MAX)).await.unwrap().events;
    assert_eq!(events.last().unwrap().payload, "new event");
}

#[test]
fn repair_prevents_reuse_of_lost_sequences_that_were_erased_or_trimmed() {
    for kind in [Removal::Erase, Removal::Trim] {
        simulated(6, async |mut world| {
            world.fill(5).await;
            world.remove(kind, |_| true).await;
            lose_last_frame(&world, 0).await;
            fill_holes(&world).await;
            reopen(&mut world).await;
            assert_next_event_is_visible(&world, world.events.len() as u64).await;
        });
    }
}

#[test]
fn events_stay_visible_after_a_repair_if_the_record_that_undid_their_trim_is_lost() {
    for has_saved_state in [false, true] {
        simulated(7, async |mut world| {
            world.fill(5).await;
            world.remove(Removal::Trim, |_| true).await;
            world.remove(Removal::Restore, |_| true).await;
            world.fill(2).await;
            world.idle().await;
            if has_saved_state {
                lose_last_frame(&world, 1).await;
            } else {
                world.db.close().await;
                let body = frames(&world, 1).await.pop().unwrap().start + 64;
                world.host.overwrite(segment(1), body, &[0xee; 64]);
                world.host.remove_file(file("0000000001.ckp"));
                world.host.remove_file(file("removals"));
            }
            fill_holes(&world).await;
            reopen(&mut world).await;
            world.check_reads().await;
        });
    }
}

#[test]
fn manifest_rebuild_keeps_trim_and_redaction_enabled_if_their_feature_records_are_lost() {
    simulated(8, async |mut world| {
        world.fill(5).await;
        world.remove(Removal::Trim, |it| it.stream_version == 0).await;
        world.remove(Removal::Erase, |it| it.stream_version == 1).await;
        world.close_and_verify().await;
        for feature_note in frames(&world, 1).await.iter().step_by(2) {
            world.host.overwrite(segment(1), feature_note.start + 64, &[0xee; 64]);
        }
        world.host.remove_file(format!("{DIR}/manifest"));
        let plan = find_manifest(&world.io, Path::new(DIR)).await.unwrap();
        rebuild_manifest(&world.io, Path::new(DIR), &plan).await.unwrap();
        fill_holes(&world).await;
        reopen(&mut world).await;
        assert!(
            [Feature::Redaction, Feature::Trim].iter().all(|it| world.db.features().contains(*it))
        );
        world.check_reads().await;
    });
}
