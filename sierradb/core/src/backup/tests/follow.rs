use std::assert_matches;
use std::time::Duration;

use sierradb_io::Shutdown;
use sierradb_protocol::Position;

use super::*;
use crate::ReadRange;

const MIRROR: &str = "/mirror";

async fn restored_at(io: &Io, dir: &str, at: RestorePoint) -> Result<Restored, BackupError> {
    let options = RestoreOptions { at: Some(at), ..RestoreOptions::default() };
    restore_from(io, Location::Directory(Path::new(MIRROR)), Path::new(dir), options, &mut |_| {})
        .await
}

async fn positions(database: &Engine) -> Vec<Position> {
    let partition = PartitionId::new(0);
    let events = database.read_timed(partition, ReadRange::from(0, 100)).await.unwrap();
    let position = |(sequence, (time_ns, _))| Position { time_ns, partition, sequence };
    (0..).zip(events).map(position).collect()
}

#[test]
fn a_continuous_backup_has_each_event_within_seconds_and_the_last_ones_when_it_stops() {
    run(11, |host| async move {
        let (io, stop) = (host.boot(), Shutdown::new());
        let database = Engine::open_with(io.clone(), Path::new("/data"), options()).await;
        let (database, location) = (database.unwrap(), Location::Directory(Path::new(MIRROR)));
        let (mut origin, on_report) = (database.clone(), &mut |_| {});
        let following =
            follow(&io, &mut origin, location, BackupOptions::default(), &stop, on_report);
        let writer = async {
            for round in 0..4 {
                append(&database, 5 * round..5 * round + 5).await;
                io.sleep(Duration::from_secs(3)).await;
                let events = restored(&io, &format!("/round{round}"), None).await.unwrap();
                assert_eq!(events, 5 * round + 5);
            }
            append(&database, 20..22).await;
            stop.cancel();
        };
        tokio::join!(biased; following, writer).0.unwrap();
        assert_eq!(restored(&io, "/last", None).await.unwrap(), 22);
        assert_eq!(run_into(&io, &database, MIRROR).await.unwrap().added.events, 0);
    });
}

#[test]
fn every_position_between_two_snapshots_can_be_restored() {
    run(12, |host| async move {
        let (io, database, _) = backed_up_database(&host).await;
        for position in positions(&database).await {
            let dir = format!("/at{}", position.sequence);
            let restored = restored_at(&io, &dir, RestorePoint::Position(position)).await.unwrap();
            assert_eq!(restored.snapshot.events, [position.sequence + 1, 0]);
            assert!(!restored.may_miss_events);
            assert_eq!(restored.last_event, Some(position));
        }
    });
}

#[test]
fn no_database_opens_in_the_target_of_a_restore_that_was_interrupted_in_its_search() {
    run(16, |host| async move {
        let (io, _database, [_, newest]) = backed_up_database(&host).await;
        let (target, stop) = (Path::new("/new/data"), Shutdown::new());
        let at = RestorePoint::TimeMs(newest.time_ms);
        let options = RestoreOptions { at: Some(at), ..RestoreOptions::default() };
        let on_report = &mut |_| stop.cancel();
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = restore_from(&io, Location::Directory(Path::new(MIRROR)), target, options, on_report) => panic!(),
        }
        let opened = Engine::open_with(io.clone(), target, super::options()).await;
        assert_matches!(opened, Err(OpenError::Restoring { .. }));
        assert_eq!(restored_at(&io, "/new/data", at).await.unwrap().snapshot.events, [20, 0]);
    });
}

#[test]
fn a_moment_that_the_backup_lacks_is_refused_with_the_range_and_creates_nothing() {
    run(13, |host| async move {
        let (io, database, [_, newest]) = backed_up_database(&host).await;
        io.sleep(Duration::from_secs(1)).await;
        append(&database, 20..21).await;
        let all = positions(&database).await;
        let expected =
            RestoreRange { first_ms: all[0].time_ns / 1_000_000, last_ms: newest.time_ms };
        let inspection =
            inspect(&io, Location::Directory(Path::new(MIRROR)), &mut |_| {}).await.unwrap();
        assert_eq!(inspection.range, Some(expected));
        for (at, why) in [
            (RestorePoint::TimeMs(expected.first_ms - 1), PointError::BeforeFirstEvent),
            (RestorePoint::TimeMs(expected.last_ms + 1), PointError::AfterEnd),
            (RestorePoint::TimeMs(u64::MAX), PointError::AfterEnd),
            (RestorePoint::Position(all[20]), PointError::AfterEnd),
            (
                RestorePoint::Position(Position { sequence: 4, ..all[3] }),
                PointError::UnknownPosition,
            ),
        ] {
            let error = restored_at(&io, "/new/data", at).await.unwrap_err();
            let BackupError::Point { cause, range } = error else { panic!("{error}") };
            assert_eq!((cause, range), (why, Some(expected)));
            assert!(io.disk().list(Path::new("/new")).await.is_err());
        }
        let last = restored_at(&io, "/last", RestorePoint::TimeMs(expected.last_ms)).await.unwrap();
        assert_eq!(last.snapshot.events, [20, 0]);
    });
}

#[test]
fn a_time_after_a_clock_was_ahead_is_refused_and_erasures_keep_their_real_time() {
    for is_snapshot_misdated in [false, true] {
        run(15, move |host| async move {
            let (io, database, [_, before]) = backed_up_database(&host).await;
            io.sleep(Duration::from_secs(1)).await;
            run_into(&io, &database, MIRROR).await.unwrap();
            host.clock_jump(3_600_000);
            append(&database, 20..21).await;
            if is_snapshot_misdated {
                run_into(&io, &database, MIRROR).await.unwrap();
            }
            host.clock_jump(-3_600_000);
            append(&database, 21..25).await;
            io.sleep(Duration::from_secs(1)).await;
            let time_ms = io.clock().wall().0;
            io.sleep(Duration::from_secs(1)).await;
            run_into(&io, &database, MIRROR).await.unwrap();

            let error = restored_at(&io, "/time", RestorePoint::TimeMs(time_ms)).await.unwrap_err();
            assert_matches!(error, BackupError::Point { cause: PointError::ClockAhead, .. });
            let earlier = restored_at(&io, "/earlier", RestorePoint::TimeMs(before.time_ms)).await;
            assert_eq!(earlier.unwrap().snapshot.events, [20, 0]);
            let last = RestorePoint::Position(positions(&database).await[24]);
            let restored = restored_at(&io, "/position", last).await.unwrap();
            assert_eq!(restored.snapshot.events, [25, 0]);
            assert!((time_ms..=io.clock().wall().0).contains(&restored.erasures_until_ms));
        });
    }
}

#[test]
fn pruning_keeps_the_newest_snapshot_before_the_kept_time() {
    run(14, |host| async move {
        let (io, mut database, [_, second]) = backed_up_database(&host).await;
        io.sleep(Duration::from_secs(90)).await;
        let options = BackupOptions { keep: Some(Duration::from_secs(60)), ..Default::default() };
        let location = Location::Directory(Path::new(MIRROR));
        let third = back_up_to(&io, &mut database, location, options, &mut |_| {}).await.unwrap();
        let kept = intact_snapshots(&io).await;
        assert_eq!(kept, [second, third.snapshot]);
    });
}
