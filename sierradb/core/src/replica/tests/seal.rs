//! Tests for sealing a segment that contains an unreadable entry.

use sierradb_io::DiskOp;
use sierradb_io::sim::{Fault, OpFault, SimHost, Target};

use super::*;

#[test]
fn segment_is_sealed_once_its_corrupt_entry_is_repaired() {
    sealed_after(&[4], |host, path, offset| assert!(host.flip_bit(path, offset + 20, 3)));
}

#[test]
fn seal_triggers_the_repair_of_an_unreadable_page() {
    sealed_after(&[3, 4, 5], |host, path, offset| {
        host.inject(Fault::LatentSector { path: path.into(), offset })
    });
}

#[test]
fn segment_index_is_complete_after_an_entry_is_repaired_during_sealing() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &(1..=10).collect::<Vec<u32>>());
        store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        assert!(host.flip_bit(&path, 4096 + entries[0].stored_len() + 200, 3));
        let target = Target::Suffix(".idx.tmp".to_owned());
        let fault = OpFault::Stall(Duration::from_secs(1));
        host.inject(Fault::On { op: DiskOp::Sync, target, after: 0, fault });
        log.commit(11);

        let mut segment_repair = log.damaged().await;
        assert_eq!(segment_repair.next().await.unwrap(), Some(3));
        segment_repair.write(&entries[1]).await.unwrap();
        assert_eq!(host.mark_hits("segment.sealed"), 0);
        assert_eq!(segment_repair.next().await.unwrap(), None);
        database.close().await;
        assert_eq!(host.mark_hits("segment.sealed_around_damage"), 1);
        let report = verify(&io, Path::new(DIR), VerifyOptions::default(), &mut |_| {}).await;
        let report = report.unwrap();
        assert_eq!(report.soundness, Soundness::Sound, "{report:?}");
    });
}

/// Applies `corruption` to the first entry of a term. Checks that the seal detects it, and that the `expected` entries
/// are repaired.
fn sealed_after(expected: &[u64], corruption: fn(&SimHost, String, u64)) {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let before = planned(&io, &database, &log, &[1, 2]);
        let place = 4096 + before.iter().map(ReplicaEntry::stored_len).sum::<u64>();
        store(&log, Order { ticket: 1, entries: before.clone(), ..Order::default() }).await;
        log.commit(3);
        log.follow();
        // This entry will be corrupted. Because it begins a term, sealing cannot build the index file from memory and
        // needs the entry to be repaired.
        let lost = ReplicaEntry::no_op(4, 3);
        store(&log, Order { ticket: 2, entries: vec![lost.clone()], ..Order::default() }).await;
        log.commit(4);

        log.lead(3);
        let go_on = async {
            for number in 3..=12 {
                drop(database.begin_append_in(3, event(number, 9_000), now(&io)));
            }
            let entries = log.take_planned(3);
            store(&log, Order { ticket: 3, entries: entries.clone(), ..Order::default() }).await;
            corruption(&host, format!("{DIR}/buckets/00000/0000000001.seg"), place);
            log.commit(14);
            entries
        };
        let corrupt = io.timeout(Duration::from_secs(5), log.damaged());
        let (segment_repair, behind) = futures_util::future::join(corrupt, go_on).await;
        let mut segment_repair = segment_repair.expect("the seal tells of it");
        assert!(log.takes_appends());
        let (all, mut written) = ([before, vec![lost], behind].concat(), Vec::new());
        while let Some(index) = segment_repair.next().await.unwrap() {
            segment_repair
                .write(all.iter().find(|entry| entry.index == index).unwrap())
                .await
                .unwrap();
            written.push(index);
        }
        assert_eq!(written, expected);
        io.sleep(Duration::from_secs(3)).await;
        assert_eq!(host.mark_hits("segment.sealed"), 1);
        assert!(log.takes_appends());
    });
}
