//! Tests how appends behave when a segment cannot be sealed.

use std::assert_matches;

use super::*;

#[test]
fn repeated_seal_failures_make_the_bucket_read_only_with_a_clear_cause() {
    run(10, |host| async move {
        let (io, db) = open(&host).await;
        for after in 0..16 {
            let (op, target, fault) = (DiskOp::Rename, Target::Any, OpFault::Eio);
            host.inject(Fault::On { op, target, after, fault });
        }
        let (mut n, begun) = (0, io.clock().now());
        let cause = loop {
            match db.append_events(transaction(n)).await {
                Ok(_) => n += 1,
                Err(AppendError::ReadOnly { cause, .. }) => break cause,
                Err(AppendError::Busy { .. } | AppendError::OutcomeUnknown { .. }) => {}
                Err(error) => unreachable!("{error}"),
            }
        };
        assert!(cause.starts_with("segment 1 cannot be sealed: "), "{cause}");
        let waited = io.clock().now().since(begun);
        assert!((50..70).contains(&waited.as_secs()), "1 + 2 + 13 × 4: {waited:?}");
        assert_eq!(scan(&db, n).await, ((0..n).collect(), vec![]));
        db.close().await;
        // The unacknowledged appends were not written, and sealing is retried after the restart.
        let (io, db) = open(&host).await;
        append(&db, n..n + 100).await;
        wait_sealed(&io, &db).await;
        assert_eq!(db.stats().buckets[0].sealed + 1, db.stats().buckets[0].segments);
        db.close().await;
    });
}

#[test]
fn seal_keeps_retrying_while_the_disk_is_full() {
    run(11, |host| async move {
        let (_, db) = open(&host).await;
        for after in 0..20 {
            let (op, target, fault) = (DiskOp::Rename, Target::Any, OpFault::NoSpace);
            host.inject(Fault::On { op, target, after, fault });
        }
        let mut n = 0;
        while host.mark_hits("segment.sealed") < 3 {
            match db.append_events(transaction(n)).await {
                Ok(_) => n += 1,
                Err(AppendError::Busy { .. } | AppendError::OutcomeUnknown { .. }) => {}
                Err(error) => unreachable!("{error}"),
            }
        }
        assert_eq!(host.mark_hits("segment.seal_hopeless"), 0);
        db.close().await;
    });
}

#[test]
fn in_flight_appends_are_either_stored_or_refused_when_a_seal_fails() {
    run(12, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        assert!(host.flip_bit(segment(1), 20, 1), "a header, which memory cannot replace");
        // Start many appends at once, so that some are being written and some are still queued when the seal fails.
        let pending: Vec<_> = (30..400).map(|n| db.begin_append(transaction(n))).collect();
        let (mut stored, mut refused) = (30, 0);
        for answer in pending {
            match io.timeout(Duration::from_secs(5), answer).await {
                Some(Ok(result)) => {
                    assert_eq!((result.first_partition_sequence, refused), (stored, 0));
                    stored += 1;
                }
                Some(Err(AppendError::ReadOnly { .. })) => refused += 1,
                other => unreachable!("neither stored nor refused: {other:?}"),
            }
        }
        assert!(refused > 0);
        assert_eq!(scan(&db, stored).await, ((0..stored).collect(), vec![]));
        db.close().await;
        assert!(host.flip_bit(segment(1), 20, 1), "the header is good again");
        let (_, db) = open(&host).await;
        append(&db, stored..stored + 10).await; // the refused appends were not stored
        db.close().await;
    });
}

#[test]
fn append_being_synced_when_a_seal_fails_is_acknowledged() {
    run(13, |host| async move {
        let (io, db) = open(&host).await;
        append(&db, 0..30).await;
        assert!(host.flip_bit(segment(1), 20, 1), "a header, which memory cannot replace");
        // Segment 2's first sync is for preallocation. Stall its second sync, so that its first batch is in flight when
        // the seal fails.
        let fault = OpFault::Stall(Duration::from_secs(1));
        let target = Target::Path(segment(2));
        host.inject(Fault::On { op: DiskOp::Sync, target, after: 1, fault });
        let mut stored = 30;
        let refusal = loop {
            match io.timeout(Duration::from_secs(5), db.append_events(transaction(stored))).await {
                Some(Ok(_)) => stored += 1,
                other => break other,
            }
        };
        assert_matches!(refusal, Some(Err(AppendError::ReadOnly { .. })));
        assert_eq!(u64::try_from(frames(&host, 1).len()).unwrap() + 1, stored, "one in segment 2");
        assert_eq!(scan(&db, stored).await, ((0..stored).collect(), vec![]));
        db.close().await;
    });
}
