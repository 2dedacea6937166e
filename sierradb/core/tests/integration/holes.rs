//! Repairs of a replica's log in place, after recovery has stopped at corruption.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use sierradb::internal::replica::{
    EntryPlace, EntrySource, Members, Membership, Order, ReplicaEntry, ReplicaLog, Standing,
};
use sierradb::internal::{Arrival, Engine};
use sierradb::{DatabaseOptions, ExpectedVersion, NewEvent, PartitionId, StreamId, Transaction};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, SimHost, run};
use sierradb_io::{Fut, Io};
use uuid::Uuid;

/// The index of the last entry, a membership change. The 20 events before it take three segments.
const LAST: u64 = 22;

struct Copies(Vec<Vec<ReplicaEntry>>);

impl EntrySource for Copies {
    fn copy_count(&self) -> usize {
        self.0.len()
    }

    fn entries_at(&mut self, copy: usize, place: EntryPlace) -> Fut<'_, Vec<ReplicaEntry>> {
        let found: Vec<_> =
            self.0[copy].iter().filter(|it| it.index == place.index).cloned().collect();
        Box::pin(std::future::ready(found))
    }
}

fn path(segment: u64) -> String {
    format!("/data/buckets/00000/{segment:010}.seg")
}

fn used_len(host: &SimHost, segment: u64) -> u64 {
    let image = host.durable_image(path(segment)).unwrap();
    image.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

fn changed() -> Membership {
    let learners = vec![1 << 32 | 4];
    Membership { index: LAST, number: 1, learners, ..Membership::first(vec![1, 2, 3]) }
}

async fn open(io: &Io) -> (Engine, ReplicaLog) {
    let options = DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    };
    let members = Members { own: 1, voters: BTreeMap::from([(0, vec![1, 2, 3])]) };
    let opened = Engine::open_replicas(io.clone(), Path::new("/data"), options, members).await;
    let (database, mut logs) = opened.unwrap();
    (database, logs.remove(0))
}

/// Writes the log without committing it, and kills the process. Returns its entries.
async fn fill(host: &SimHost) -> Vec<ReplicaEntry> {
    let io = host.boot();
    let (database, log) = open(&io).await;
    log.lead(2);
    for number in 1..=20 {
        let event = NewEvent {
            event_id: Uuid::from_u128(number),
            stream_id: StreamId::new("account").unwrap(),
            stream_version: ExpectedVersion::Any,
            event_name: "Paid".into(),
            timestamp: 1,
            payload: vec![7; 8_000],
            metadata: vec![],
        };
        let transaction = Transaction::new(Uuid::nil(), PartitionId::new(0), [event]).unwrap();
        let arrival = Arrival { now: io.clock().now(), wall_ns: io.clock().wall_ns() };
        drop(database.begin_append_in(2, transaction, arrival));
    }
    let mut entries = log.take_planned(2);
    entries.push(ReplicaEntry::change(2, &changed(), &[]));
    log.submit(Order {
        ticket: 1,
        vote: Some((2, 1)),
        entries: entries.clone(),
        ..Order::default()
    });
    log.stored(0).await.unwrap();
    io.sleep(Duration::from_secs(2)).await; // lets the writer record that the log is durable
    host.kill();
    entries
}

/// Repairs the log if it is corrupt, and asserts that it then has all entries, its vote and its members.
async fn assert_heals(host: &SimHost, copies: &mut Copies) {
    let (database, log) = open(&host.boot()).await;
    let is_corrupt = log.take_start().unwrap().standing != Standing::Sound;
    assert_eq!(log.repair_holes(copies).await.unwrap(), is_corrupt);
    drop(log);
    let log = database.reopen_replica(0).await.unwrap();
    let start = log.take_start().unwrap();
    assert_eq!((start.standing, start.last, start.vote), (Standing::Sound, (LAST, 2), 1));
    log.commit(LAST);
    drop(log);
    assert_eq!(database.reopen_replica(0).await.unwrap().members_at_start(), &changed());
}

#[test]
fn any_zeroed_or_unreadable_page_before_the_end_is_repaired() {
    for (segment, pages) in [(1, 15), (2, 15), (3, 12)] {
        for (page, is_readable) in (0..pages).flat_map(|page| [(page, true), (page, false)]) {
            println!("segment {segment}, page {page}, readable: {is_readable}");
            run(page, |host| async move {
                let (entries, offset) = (fill(&host).await, page * 4096);
                if is_readable {
                    assert!(host.overwrite(path(segment), offset, &[0; 4096]));
                } else {
                    host.inject(Fault::LatentSector { path: path(segment).into(), offset });
                }
                assert_heals(&host, &mut Copies(vec![entries])).await;
            });
        }
    }
}

#[test]
fn a_flipped_bit_anywhere_in_the_last_entry_is_repaired() {
    for back in (1..=136).step_by(5) {
        run(back, |host| async move {
            let entries = fill(&host).await;
            assert!(host.flip_bit(path(3), used_len(&host, 3) - back, 3));
            assert_heals(&host, &mut Copies(vec![entries])).await;
        });
    }
}

/// Commits the entries up to `index`, and lets the store write its indexes.
async fn commit(host: &SimHost, index: u64) {
    let io = host.boot();
    let (database, log) = open(&io).await;
    log.commit(index);
    io.sleep(Duration::from_secs(10)).await;
    database.close().await;
    host.kill();
}

/// Cuts the power at each step of the repair of what `corrupt` does, and asserts that the next startup finishes it.
fn assert_survives_power_loss(committed: Option<u64>, corrupt: fn(&SimHost)) {
    let is_finished = |operation: u64| {
        run(operation, |host| async move {
            let mut copies = Copies(vec![fill(&host).await]);
            if let Some(index) = committed {
                commit(&host, index).await;
            }
            let images = || [1, 2, 3].map(|it| host.durable_image(path(it)).unwrap());
            let before = images();
            corrupt(&host);
            let (database, log) = open(&host.boot()).await;
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
            let is_finished = host.until_crash(log.repair_holes(&mut copies)).await.is_some();
            host.clear_faults();
            host.power_loss();
            drop((database, log));
            assert_heals(&host, &mut copies).await;
            for (before, after) in before.iter().zip(images()) {
                let differs = before.iter().zip(&after).position(|(old, new)| old != new);
                assert_eq!(differs, None, "operation {operation}");
            }
            is_finished
        })
    };
    assert!((1..1_000).position(is_finished) > Some(10));
}

#[test]
fn a_repair_can_lose_power_at_any_point() {
    assert_survives_power_loss(None, |host| {
        assert!(host.overwrite(path(2), 50_000, &[0; 10_000]));
        assert!(host.overwrite(path(3), 0, &[0; 16_000]));
    });
}

#[test]
fn an_index_file_does_not_hide_an_interrupted_repair() {
    assert_survives_power_loss(Some(LAST), |host| {
        assert!(host.flip_bit(path(1), 5_000, 3));
        assert!(host.flip_bit(path(2), 20, 3));
        assert!(host.flip_bit(path(2), 5_000, 3));
    });
}

#[test]
fn a_checkpoint_does_not_hide_an_interrupted_repair() {
    assert_survives_power_loss(Some(LAST - 1), |host| {
        // Recovery ignores the checkpoint, because the frames on both sides of its end are corrupt.
        let end = used_len(host, 3);
        for offset in [8_000, end - 1_000, end - 20] {
            assert!(host.flip_bit(path(3), offset, 3));
        }
    });
}

#[test]
fn a_repair_that_a_kill_has_interrupted_is_durable_once_the_log_counts_as_sound() {
    let is_finished = |operation: u64| {
        run(operation, |host| async move {
            let mut copies = Copies(vec![fill(&host).await]);
            commit(&host, LAST).await; // startup trusts a sealed segment, and does not rewrite it
            let whole = host.durable_image(path(2)).unwrap();
            assert!(host.flip_bit(path(2), 20, 3));
            let (database, log) = open(&host.boot()).await;
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Kill);
            let is_finished = host.until_crash(log.repair_holes(&mut copies)).await.is_some();
            host.clear_faults();
            host.kill();
            drop((database, log));
            let (_database, log) = open(&host.boot()).await;
            let is_sound = log.take_start().unwrap().standing == Standing::Sound;
            let is_durable = host.durable_image(path(2)).unwrap() == whole;
            assert!(is_durable || !is_sound, "operation {operation}");
            is_finished
        })
    };
    assert!((1..1_000).position(is_finished) > Some(10));
}

#[test]
fn the_header_of_another_segment_does_not_hide_a_corrupt_frame() {
    for committed in [None, Some(LAST)] {
        run(1, |host| async move {
            let mut copies = Copies(vec![fill(&host).await]);
            if let Some(index) = committed {
                commit(&host, index).await;
            }
            let images = || [1, 2, 3].map(|it| host.durable_image(path(it)).unwrap());
            let before = images();
            // Segment 3 now seems to begin where segment 2 does, as if that had no frames.
            assert!(host.overwrite(path(3), 0, &before[1][..512]));
            assert!(host.flip_bit(path(2), 5_000, 3));
            assert_heals(&host, &mut copies).await;
            for (before, after) in before.iter().zip(images()) {
                assert_eq!(before.iter().zip(&after).position(|(old, new)| old != new), None);
            }
        });
    }
}

#[test]
fn entries_of_another_leader_are_not_used() {
    run(1, |host| async move {
        let entries = fill(&host).await;
        let other: Vec<_> = (2..=LAST).map(|index| ReplicaEntry::no_op(index, 3)).collect();
        assert!(host.overwrite(path(3), 4096, &[0; 4096]));
        assert_stays_corrupt(&host, other.clone()).await;
        assert_heals(&host, &mut Copies(vec![other, entries])).await;
    });
}

#[test]
fn corruption_that_reaches_the_end_of_the_log_is_not_repaired() {
    for len in [4_u16, 100, 1_000, 20_000] {
        run(1, |host| async move {
            let entries = fill(&host).await;
            let offset = used_len(&host, 3) - u64::from(len);
            assert!(host.overwrite(path(3), offset, &vec![0; usize::from(len)]));
            assert_stays_corrupt(&host, entries).await;
        });
    }
}

#[test]
fn garbage_in_an_empty_segment_starts_no_search_for_copies() {
    struct NeverAsked;

    impl EntrySource for NeverAsked {
        fn copy_count(&self) -> usize {
            1
        }

        fn entries_at(&mut self, _: usize, place: EntryPlace) -> Fut<'_, Vec<ReplicaEntry>> {
            panic!("nothing can prove entry {}", place.index)
        }
    }

    run(1, |host| async move {
        fill(&host).await;
        host.put_file(path(4), &vec![0; 64 << 10]);
        assert!(host.flip_bit(path(4), 0, 3));
        let (_database, log) = open(&host.boot()).await;
        assert_ne!(log.take_start().unwrap().standing, Standing::Sound);
        assert!(!log.repair_holes(&mut NeverAsked).await.unwrap());
    });
}

#[test]
fn a_membership_change_that_an_earlier_release_reverted_is_saved_again() {
    run(1, |host| async move {
        let (database, log) = open(&host.boot()).await;
        log.submit(Order { ticket: 1, vote: Some((2, 1)), ..Order::default() });
        log.stored(0).await.unwrap();
        database.close().await;
        host.power_loss();
        let state = "/data/buckets/00000/state";
        let (reverted, entries) = (host.durable_image(state).unwrap(), fill(&host).await);
        host.put_file(state, &reverted);
        assert!(host.overwrite(path(1), 0, &[0; 4096]));
        assert_heals(&host, &mut Copies(vec![entries])).await;
    });
}

async fn assert_stays_corrupt(host: &SimHost, entries: Vec<ReplicaEntry>) {
    let before = host.current_image(path(3));
    let (_database, log) = open(&host.boot()).await;
    assert_ne!(log.take_start().unwrap().standing, Standing::Sound);
    assert!(!log.repair_holes(&mut Copies(vec![entries])).await.unwrap());
    assert!(host.current_image(path(3)) == before);
    host.kill();
}
