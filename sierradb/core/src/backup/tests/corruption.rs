//! Tests of corrupt backups: a check reports the corruption, a backup run repairs it or fails, and a restore skips it
//! only with `accept_holes`.
//!
//! The test backup has four segments of 6, 6, 6 and 2 events, and snapshots after 8 and 20 events.

use std::assert_matches;
use std::path::PathBuf;

use sierradb_io::sim::{SimConfig, run_with};

use super::*;
use crate::base::note::{self, NoteStream};
use crate::base::removal::{Removal, Targets};
use crate::internal::Feature;
use crate::repair::LOST_EVENT_NAME;
use crate::{ReadRange, Soundness, VerifyOptions, verify};

type Corruptor = fn(&SimHost);

fn segment(number: u64) -> String {
    format!("/mirror/buckets/00000/{number:010}.seg")
}

/// Returns the byte offset of the `nth` event's frame within a segment.
fn frame(host: &SimHost, nth: u64) -> u64 {
    let len = u64::try_from(host.current_image(SEGMENT).unwrap().len()).unwrap();
    4096 + nth * (len - 4096) / 6
}

fn segments(host: &SimHost) -> Vec<Option<Vec<u8>>> {
    (1..=4).map(|number| host.durable_image(segment(number))).collect()
}

async fn inspected(io: &Io) -> Inspection {
    inspect(io, Location::Directory(Path::new("/mirror")), &mut |_| {}).await.unwrap()
}

fn repaired(reports: &[Report]) -> Vec<PathBuf> {
    let path =
        |it: &Report| if let Report::Repaired(it) = it { Some(it.path.clone()) } else { None };
    reports.iter().filter_map(path).collect()
}

/// Returns a configuration in which each backup run re-reads only one segment.
fn min_reread_config() -> SimConfig {
    SimConfig { least_knobs: &["backup.reread_bytes"], ..SimConfig::default() }
}

#[test]
fn a_backup_run_repairs_segment_files_that_are_missing_or_have_the_wrong_length() {
    let harms: [Corruptor; 7] = [
        |host| assert!(host.truncate_file(segment(3), 30_000)),
        |host| assert!(host.truncate_file(segment(3), frame(host, 2))),
        |host| assert!(host.truncate_file(segment(3), 0)),
        |host| assert!(host.truncate_file(segment(4), 5_000)),
        |host| {
            host.put_file(segment(3), &[host.current_image(segment(3)).unwrap(), vec![1]].concat())
        },
        |host| {
            assert!(host.truncate_file(segment(2), frame(host, 1)) && host.remove_file(segment(3)))
        },
        |host| (1..=4).for_each(|number| assert!(host.remove_file(segment(number)))),
    ];
    for (seed, harm) in (0..).zip(harms) {
        run_with(seed, min_reread_config(), |host| async move {
            let (io, database, _) = backed_up_database(&host).await;
            let good = segments(&host);
            harm(&host);
            let (done, reports) = back_up_with_reports(&io, &database).await;
            done.unwrap();
            assert!(!repaired(&reports).is_empty(), "harm {seed}");
            assert!(segments(&host) == good, "harm {seed}");
            assert_eq!(inspected(&io).await.corrupt, []);
        });
    }
}

#[test]
fn successive_backups_verify_and_repair_old_segments_in_round_robin_order() {
    run_with(1, min_reread_config(), |host| async move {
        let (io, database, _) = backed_up_database(&host).await;
        let good = segments(&host);
        (1..=4).for_each(|number| assert!(host.flip_bit(segment(number), 9_000, 1)));
        for number in [2, 3, 4, 1] {
            let (_, reports) = back_up_with_reports(&io, &database).await;
            assert_eq!(repaired(&reports), [PathBuf::from(segment(number))]);
        }
        assert!(segments(&host) == good);
    });
}

#[test]
fn a_check_lists_corrupt_files_and_the_next_backup_repairs_them() {
    run_with(2, min_reread_config(), |host| async move {
        let (io, database, [first, second]) = backed_up_database(&host).await;
        let good = segments(&host);
        host.flip_bit(segment(3), 9_000, 1);
        host.flip_bit(segment(4), 20, 1);
        host.inject(Fault::LatentSector { path: segment(4).into(), offset: 20_000 });
        let found = inspected(&io).await;
        assert_eq!((found.good, found.bad), (vec![first], vec![second]));
        let files = [3, 4].map(|number| PathBuf::from(segment(number)));
        assert_eq!(found.corrupt.iter().map(|it| it.path.clone()).collect::<Vec<_>>(), files);
        assert_eq!(found.corrupt[0].offset, 4096);

        assert_eq!(repaired(&back_up_with_reports(&io, &database).await.1), files);
        assert!(segments(&host) == good);
        assert!(host.files().iter().all(|(path, _)| !path.ends_with("0000000003.corrupt")));
    });
}

#[test]
fn backups_fail_while_the_same_frame_is_corrupt_in_the_backup_and_the_source() {
    run_with(3, min_reread_config(), |host| async move {
        let (io, database, _) = backed_up_database(&host).await;
        let (good, at_origin) = (segments(&host), "/data/buckets/00000/0000000002.seg");
        host.flip_bit(SEGMENT, 9_000, 1);
        host.flip_bit(at_origin, 9_000, 1);
        for _ in 0..3 {
            let error = run_into(&io, &database, "/mirror").await.unwrap_err();
            assert_matches!(&error, BackupError::Damaged { cause, .. } if cause.contains(SEGMENT));
        }
        // Move the source's corruption to a different frame than the backup's. The repair can then combine the intact
        // frames of both copies.
        host.flip_bit(at_origin, 9_000, 1);
        host.flip_bit(at_origin, 40_000, 1);
        run_into(&io, &database, "/mirror").await.unwrap();
        assert!(segments(&host) == good);
    });
}

#[test]
fn a_corrupt_catalog_is_replaced_from_its_spare_copy() {
    run(4, |host| async move {
        let (io, database, snapshots) = backed_up_database(&host).await;
        host.flip_bit("/mirror/backup", 30, 1);
        let found = inspected(&io).await;
        assert_eq!(found.good, snapshots);
        assert_eq!(found.corrupt[0].path, Path::new("/mirror/backup"));
        assert_eq!(restored(&io, "/new", None).await.unwrap(), 20);
        let (_, reports) = back_up_with_reports(&io, &database).await;
        assert_matches!(reports[0], Report::SpareCatalogUsed(_), "{reports:?}");
        assert_eq!(inspected(&io).await.corrupt, []);
    });
}

/// Restores `moment` with `accept_holes`, and checks that the result passes verification and accepts appends. Returns
/// the sequences of the placeholder events, and the total number of restored events.
async fn restored_with_holes(io: &Io, snapshot: &Snapshot) -> Result<(Vec<u64>, u64), BackupError> {
    let dir = Path::new("/new");
    let refused = restored(io, "/new", Some(snapshot.time_ms)).await;
    assert_matches!(refused, Err(BackupError::Damaged { .. }));
    let how = RestoreOptions {
        until_ms: Some(snapshot.time_ms),
        accept_holes: true,
        ..RestoreOptions::default()
    };
    let done =
        restore_from(io, Location::Directory(Path::new("/mirror")), dir, how, &mut |_| {}).await?;
    let report = verify(io, dir, VerifyOptions::default(), &mut |_| {}).await.unwrap();
    assert_eq!(report.soundness, Soundness::Sound, "{:?}", report.findings);

    let database = Engine::open_with(io.clone(), dir, options()).await.unwrap();
    let read = database.read_partition(PartitionId::new(0), ReadRange::from(0, 100)).await;
    let events = read.unwrap().events;
    let count = u64::try_from(events.len()).unwrap();
    assert_eq!(count + done.missing_events, snapshot.event_count());
    assert_eq!(Fork::load(io, dir).await.unwrap().next_sequences, [count, 0]);
    let (lost, kept): (Vec<_>, Vec<_>) =
        events.iter().partition(|it| it.event_name == LOST_EVENT_NAME);
    assert!(kept.iter().all(|it| it.event_id == Uuid::from_u64_pair(0, it.partition_sequence)));
    let listed: u64 = done.holes.iter().flat_map(|it| &it.partitions).map(|it| it.events).sum();
    assert_eq!(listed, u64::try_from(lost.len()).unwrap());
    append(&database, 100..101).await;
    database.close().await;
    Ok((lost.iter().map(|it| it.partition_sequence).collect(), count))
}

fn lose_header(host: &SimHost, number: u64, nth: u64) {
    assert!(host.overwrite(segment(number), frame(host, nth), b"overwritten"));
}

#[test]
fn a_restore_that_skips_corruption_keeps_every_readable_event() {
    let cases: [(Corruptor, &[u64], u64); 8] = [
        (|host| assert!(host.flip_bit(SEGMENT, 4_120, 1)), &[], 20),
        (|host| assert!(host.overwrite(SEGMENT, 9_000, b"rotten")), &[6], 20),
        (|host| lose_header(host, 1, 0), &[0], 20),
        (|host| assert!(host.truncate_file(SEGMENT, frame(host, 4))), &[10, 11], 20),
        (|host| assert!(host.remove_file(segment(3))), &[12, 13, 14, 15, 16, 17], 20),
        (|host| assert!(host.truncate_file(segment(4), frame(host, 1))), &[], 19),
        (|host| assert!(host.remove_file(segment(4))), &[], 18),
        (|host| (1..=4).for_each(|number| assert!(host.remove_file(segment(number)))), &[], 0),
    ];
    for (seed, (harm, lost, count)) in (0..).zip(cases) {
        run(seed, |host| async move {
            let (io, _database, [_, newest]) = backed_up_database(&host).await;
            harm(&host);
            let found = restored_with_holes(&io, &newest).await.unwrap();
            assert_eq!(found, (lost.to_vec(), count), "case {seed}");
        });
    }
}

#[test]
fn restoring_a_corrupt_older_snapshot_never_includes_events_from_after_it() {
    type Expected = Option<(&'static [u64], u64)>;
    let cases: [(Corruptor, Expected); 4] = [
        (|host| assert!(host.overwrite(segment(1), 9_000, b"rotten")), Some((&[0], 8))),
        (|host| lose_header(host, 1, 3), Some((&[3], 8))),
        (|host| lose_header(host, 2, 1), Some((&[], 7))),
        (|host| [1, 3].into_iter().for_each(|number| lose_header(host, number, 3)), None),
    ];
    for (seed, (harm, expected)) in (0..).zip(cases) {
        run(seed, |host| async move {
            let (io, _database, [older, _]) = backed_up_database(&host).await;
            harm(&host);
            let found = restored_with_holes(&io, &older).await.ok();
            assert_eq!(found, expected.map(|(lost, count)| (lost.to_vec(), count)), "case {seed}");
        });
    }
}

#[test]
fn an_older_snapshot_is_restored_in_full_despite_a_flipped_bit_in_a_frame_header() {
    // Each case lists (segment, frame) pairs. The last frame of the snapshot is (2, 1).
    let cases: [&[(u64, u64)]; 3] = [&[(2, 1)], &[(2, 0), (2, 1)], &[(1, 3), (3, 3)]];
    for (seed, frames) in (0..).zip(cases) {
        run(seed, |host| async move {
            let (io, _database, [older, _]) = backed_up_database(&host).await;
            for (number, nth) in frames {
                assert!(host.flip_bit(segment(*number), frame(&host, *nth) + 24, 1));
            }
            let found = restored_with_holes(&io, &older).await.unwrap();
            assert_eq!(found, (Vec::new(), 8), "case {seed}");
        });
    }
}

#[test]
fn unapplied_erasures_do_not_fail_the_restore_of_a_log_that_has_lost_all_frames() {
    let cases: [Corruptor; 3] = [
        |host| assert!(host.truncate_file(segment(1), 10)),
        |host| assert!(host.truncate_file(segment(1), frame(host, 0))),
        |host| assert!(host.remove_file(segment(1))),
    ];
    for (seed, harm) in (0..).zip(cases) {
        run(seed, |host| async move {
            let (io, mirror) = (host.boot(), Path::new("/mirror"));
            let database = Engine::open_with(io.clone(), Path::new("/data"), options()).await;
            let database = database.unwrap();
            append(&database, 0..2).await;
            let older = run_into(&io, &database, "/mirror").await.unwrap().snapshot;
            io.sleep(std::time::Duration::from_secs(1)).await;
            append(&database, 2..8).await;
            database.require_features(Feature::Redaction.into()).await.unwrap();
            database.record_feature(Feature::Redaction).await.unwrap();
            let erase =
                Removal::Erase(Targets { partition: PartitionId::new(0), sequences: vec![1] });
            let erase =
                note::new(&io, (0, NoteStream::Removals), erase.encode(), ExpectedVersion::Any);
            database.append_events(erase).await.unwrap();
            run_into(&io, &database, "/mirror").await.unwrap();
            let mut catalog = Catalog::load(&io, mirror).await.unwrap().unwrap();
            catalog.set_all_unapplied(0);
            catalog.store(&io, mirror).await.unwrap();
            harm(&host);
            let found = restored_with_holes(&io, &older).await.unwrap();
            assert_eq!(found, (Vec::new(), 0), "case {seed}");
        });
    }
}
