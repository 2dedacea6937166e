//! Sealing a segment in which an entry cannot be read.

use sierradb_io::sim::{Fault, SimHost};

use super::*;

#[test]
fn a_segment_is_sealed_once_its_damaged_entry_is_written_again() {
    sealed_after(&[4], |host, path, offset| assert!(host.flip_bit(path, offset + 20, 3)));
}

#[test]
fn a_seal_that_meets_an_unreadable_page_has_it_written_again() {
    sealed_after(&[3, 4, 5], |host, path, offset| {
        host.inject(Fault::LatentSector { path: path.into(), offset })
    });
}

/// `damage` strikes the first entry of a term, which a seal is the first to read; the `expected` ones are written again.
fn sealed_after(expected: &[u64], damage: fn(&SimHost, String, u64)) {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let before = planned(&io, &database, &log, &[1, 2]);
        let place = 4096 + before.iter().map(ReplicaEntry::stored_len).sum::<u64>();
        store(&log, Order { ticket: 1, entries: before.clone(), ..Order::default() }).await;
        log.commit(3);
        log.follow();
        // It begins a term: what memory knows of the others is not enough for an index without it.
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
            damage(&host, format!("{DIR}/buckets/00000/0000000001.seg"), place);
            log.commit(14);
            entries
        };
        let damaged = io.timeout(Duration::from_secs(5), log.damaged());
        let (mender, behind) = futures_util::future::join(damaged, go_on).await;
        let mut mender = mender.expect("the seal tells of it");
        assert!(log.takes_appends());
        let (all, mut written) = ([before, vec![lost], behind].concat(), Vec::new());
        while let Some(index) = mender.next().await.unwrap() {
            mender.write(all.iter().find(|entry| entry.index == index).unwrap()).await.unwrap();
            written.push(index);
        }
        assert_eq!(written, expected);
        io.sleep(Duration::from_secs(3)).await;
        assert_eq!(host.mark_hits("segment.sealed"), 1);
        assert!(log.takes_appends());
    });
}
