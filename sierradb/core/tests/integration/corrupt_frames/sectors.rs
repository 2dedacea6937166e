//! Tests for unreadable sectors in the data that startup must read.

use std::assert_matches;

use super::*;
use crate::support::verify_dir;

/// Closes the database and deletes its checkpoint, so that the next startup replays the whole log.
async fn close(host: &SimHost, db: Engine) {
    db.close().await;
    host.remove_file(segment(1).with_extension("ckp"));
}

fn break_sector(host: &SimHost, offset: u64) {
    host.inject(Fault::LatentSector { path: segment(1), offset });
}

#[test]
fn log_is_readable_up_to_a_bad_sector_and_can_be_truncated_there() {
    run(8, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..40).await;
        close(&host, db).await;
        break_sector(&host, frames(&host, 1)[20] + 100);
        let (_, db) = open(&host).await;
        let refused = db.append_events(transaction(40)).await.unwrap_err().to_string();
        assert!(refused.contains("input/output error"), "{refused}");
        let read = db.read_partition(PARTITION, ReadRange::from(0, 100)).await.unwrap();
        let kept = read.events.last().unwrap().partition_sequence + 1;
        assert!((16..=20).contains(&kept), "a page takes few frames with it: {kept}");
        db.close().await;

        let io = host.boot();
        let loss = find_tail_loss(&io, Path::new(DIR), 0).await.unwrap();
        assert!(loss.cause.contains("input/output error"), "{}", loss.cause);
        assert!((15..=19).contains(&loss.frame_count), "those behind can be named: {loss:?}");
        accept_tail_loss(&io, Path::new(DIR), &loss).await.unwrap();
        let (_, db) = open(&host).await;
        append(&db, kept..60).await;
        assert_eq!(scan(&db, 60).await, ((0..60).collect(), vec![]));
        db.close().await;
    });
}

#[test]
fn unreadable_sector_in_unused_space_is_rewritten_before_use() {
    run(9, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..10).await;
        close(&host, db).await;
        let end = frames(&host, 1)[9] + 1_200;
        break_sector(&host, end + 4_096);
        break_sector(&host, end + 20_000);
        let (_, db) = open(&host).await;
        assert_eq!(host.mark_hits("recovery.unreadable_space_renewed"), 1);
        append(&db, 10..45).await;
        close(&host, db).await;
        let (_, db) = open(&host).await;
        assert_eq!(scan(&db, 45).await, ((0..45).collect(), vec![]));
        db.close().await;
    });
}

#[test]
fn one_unreadable_slot_in_the_state_file_loses_no_events() {
    run(10, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..10).await;
        close(&host, db).await;
        for slot in [0, 1] {
            let path = Path::new(DIR).join("buckets/00000/state");
            host.inject(Fault::LatentSector { path, offset: slot * 4_096 });
            let (_, db) = open(&host).await;
            assert_eq!(scan(&db, 10).await, ((0..10).collect(), vec![]));
            db.close().await;
        }
    });
}

#[test]
fn startup_retries_transient_read_errors() {
    run(11, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..10).await;
        close(&host, db).await;
        for after in 0..6 {
            let target = Target::Suffix(".seg".into());
            for after in [after, after + 1] {
                let (op, fault) = (DiskOp::Read, OpFault::Eio);
                host.inject(Fault::On { op, target: target.clone(), after, fault });
            }
            let (_, db) = open(&host).await;
            append(&db, 10 + after..11 + after).await;
            close(&host, db).await;
        }
    });
}

#[test]
fn startup_pauses_before_it_retries_a_failed_read() {
    run(11, |host| async move {
        close(&host, open(&host).await.1).await;
        for suffix in ["state", ".seg"] {
            let target = Target::Suffix(suffix.into());
            host.inject(Fault::On { op: DiskOp::Read, target, after: 0, fault: OpFault::Eio });
            let begun = host.sim_time();
            let (_, db) = open(&host).await;
            assert!(host.sim_time() - begun >= sierradb::limits::START_READ_PAUSE, "{suffix}");
            close(&host, db).await;
        }
    });
}

#[test]
fn unreadable_first_page_of_an_unused_segment_is_not_corruption() {
    run(12, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..45).await;
        close(&host, db).await;
        assert!(
            host.current_image(segment(2)).is_some_and(|bytes| bytes.iter().all(|it| *it == 0))
        );
        host.inject(Fault::LatentSector { path: segment(2), offset: 0 });
        let (_, db) = open(&host).await;
        append(&db, 45..100).await;
        assert_eq!(scan(&db, 100).await, ((0..100).collect(), vec![]));
        db.close().await;
    });
}

#[test]
fn unreadable_one_page_segment_does_not_prevent_startup() {
    run(15, |host| async move {
        let (_, db) = open(&host).await;
        close(&host, db).await;
        // Simulate a segment whose entries were all truncated, so that only the header's page is left.
        host.put_file(segment(1), &[0; 4_096]);
        break_sector(&host, 0);
        let (_, db) = open(&host).await;
        append(&db, 0..5).await;
        assert_eq!(scan(&db, 5).await, ((0..5).collect(), vec![]));
        db.close().await;
    });
}

#[test]
fn log_whose_only_page_of_frames_is_unreadable_can_be_truncated() {
    run(13, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..2).await;
        close(&host, db).await;
        break_sector(&host, 4_096);
        let (_, db) = open(&host).await;
        let refused = db.append_events(transaction(2)).await;
        assert_matches!(refused, Err(AppendError::ReadOnly { .. }));
        db.close().await;
        let io = host.boot();
        let loss = find_tail_loss(&io, Path::new(DIR), 0).await.unwrap();
        accept_tail_loss(&io, Path::new(DIR), &loss).await.unwrap();
        let report = verify_dir(&io, DIR).await;
        assert_eq!(report.soundness, Soundness::Sound);
        let (_, db) = open(&host).await;
        append(&db, 0..5).await;
        db.close().await;
    });
}

#[test]
fn single_node_starts_with_an_unreadable_state_file() {
    run(14, |host| async move {
        let (_, db) = open(&host).await;
        append(&db, 0..10).await;
        close(&host, db).await;
        for offset in [0, 4_096] {
            let path = Path::new(DIR).join("buckets/00000/state");
            host.inject(Fault::LatentSector { path, offset });
        }
        let (_, db) = open(&host).await;
        append(&db, 10..12).await;
        db.close().await;
    });
}
