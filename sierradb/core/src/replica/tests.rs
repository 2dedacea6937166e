use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use sierradb_io::sim::{CrashKind, CrashPoint, Fault, SimHost};
use sierradb_io::{Io, OpenOptions};
use sierradb_protocol::{ExpectedVersion, PartitionId};
use uuid::Uuid;

use super::*;
use crate::internal::{Arrival, Engine};
use crate::segment::testing::new_event;
use crate::verify::report::{Soundness, VerifyOptions};
use crate::verify::run::verify;
use crate::{AppendError, DatabaseOptions, NewEvent, ReadRange, Transaction};

mod changes;
mod divergence;
mod erased;
mod failed_sync;
mod pages;
mod reserve;
mod seal;
mod vote;

const DIR: &str = "/data";
const SEGMENT_SIZE_BYTES: u64 = 64 << 10;

fn members(own: u64) -> Members {
    Members { own, voters: BTreeMap::from([(0, vec![1, 2, 3])]) }
}

fn options() -> DatabaseOptions {
    DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: SEGMENT_SIZE_BYTES,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

async fn open(io: &Io, own: u64) -> (Engine, ReplicaLog) {
    let opened = Engine::open_replicas(io.clone(), Path::new(DIR), options(), members(own)).await;
    let (database, mut replicas) = opened.unwrap();
    (database, replicas.remove(0))
}

fn event(number: u32, len: usize) -> Transaction {
    let event = NewEvent {
        event_name: "Paid".to_owned(),
        ..new_event(u128::from(number), "account", vec![7; len])
    };
    Transaction::new(Uuid::nil(), PartitionId::new(0), [event]).unwrap()
}

fn now(io: &Io) -> Arrival {
    Arrival { now: io.clock().now(), wall_ns: io.clock().wall_ns() }
}

/// Submits one append for each event id in `numbers`, and returns the resulting log entries of term 2 without storing
/// them.
fn planned(io: &Io, database: &Engine, log: &ReplicaLog, numbers: &[u32]) -> Vec<ReplicaEntry> {
    for number in numbers {
        drop(database.begin_append_in(2, event(*number, 9_000), now(io)));
    }
    log.take_planned(2)
}

async fn store(log: &ReplicaLog, order: Order) {
    let ticket = order.ticket;
    log.submit(order);
    assert_eq!(log.stored(ticket - 1).await, Ok(ticket));
}

async fn visible(database: &Engine) -> Vec<u128> {
    let read = database.read_partition(PartitionId::new(0), ReadRange::from(0, 1_000)).await;
    read.unwrap().events.iter().map(|event| event.event_id.as_u128()).collect()
}

fn simulated(test: impl AsyncFnOnce(SimHost)) {
    sierradb_io::sim::run(1, |host| async move { test(host).await });
}

#[test]
fn commit_makes_an_entry_visible_and_acknowledges_its_append() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        let refused = database.append_events(event(1, 10)).await;
        assert_eq!(refused, Err(AppendError::NotLeader { bucket_id: 0 }));
        log.lead(2);
        let pending = database.begin_append_in(2, event(1, 10), now(&io));
        let entries = log.take_planned(2);
        assert_eq!(entries.iter().map(|it| (it.index, it.term)).collect::<Vec<_>>(), [(2, 2)]);
        store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
        assert_eq!(visible(&database).await, [0; 0]);
        assert_eq!(database.stats().buckets[0].syncs, 1);
        log.commit(2);
        assert_eq!(visible(&database).await, [1]);
        assert_eq!(pending.await.unwrap().first_partition_sequence, 0);
    });
}

#[test]
fn log_entry_stays_in_flight_after_its_append_times_out_until_it_commits() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        log.settled().await;
        let pending = database.begin_append_in(2, event(1, 10), now(&io));
        let entries = log.take_planned(2);
        store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
        let answer = pending.await;
        assert_matches!(answer, Err(AppendError::OutcomeUnknown { .. }));
        assert_eq!(io.timeout(Duration::from_secs(60), log.settled()).await, None);
        log.commit(2);
        assert_eq!(io.timeout(Duration::ZERO, log.settled()).await, Some(()));
    });
}

/// Returns the offset at which `write` stops writing to the first segment. Detects it by filling the file with a byte
/// pattern beforehand.
async fn end_of_writing(host: &SimHost, io: &Io, write: impl AsyncFnOnce()) -> usize {
    io.sleep(Duration::from_secs(1)).await; // wait for preallocation
    let files = host.files();
    let (path, len) = files.iter().find(|(path, _)| path.ends_with("0000000001.seg")).unwrap();
    assert!(host.overwrite(path, 0, &vec![0xaa; usize::try_from(*len).unwrap()]));
    write().await;
    let written = host.current_image(path).unwrap();
    let end = written.iter().rposition(|byte| *byte != 0xaa).unwrap() + 1;
    assert_eq!(written[end - 9..end], [0; 9], "behind the frame");
    end
}

#[test]
fn writes_are_padded_with_zeros_to_a_block_boundary() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let end = end_of_writing(&host, &io, async || {
            let entries = planned(&io, &database, &log, &[1]);
            store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
        });
        assert_eq!(end.await, 16 << 10);
    });
    simulated(async |host| {
        let io = host.boot();
        let database = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
        let end = end_of_writing(&host, &io, async || {
            database.append_events(event(1, 9_000)).await.unwrap();
        });
        assert_eq!(end.await, 16 << 10);
    });
}

#[test]
fn replacing_uncommitted_entries_across_segments_survives_a_restart() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let numbers: Vec<u32> = (1..=20).collect();
        let entries = planned(&io, &database, &log, &numbers); // fills three segments
        let vote = Some((2, 1));
        store(&log, Order { ticket: 1, vote, entries: entries.clone(), ..Order::default() }).await;
        log.commit(4);
        log.follow();
        let instead = ReplicaEntry::no_op(6, 3);
        let tail = vec![instead.clone()];
        let order = Order { ticket: 2, cut_from: Some(6), entries: tail, ..Order::default() };
        store(&log, order).await;
        assert_eq!(visible(&database).await, [1, 2, 3]);
        host.kill();

        let (database, log) = open(&host.boot(), 1).await;
        let start = log.take_start().unwrap();
        assert_eq!((start.term, start.vote, start.standing), (3, 1, Standing::Sound));
        assert_eq!(start.terms, [(1, 1), (2, 2), (6, 3)]);
        let behind = usize::try_from(start.committed).unwrap() - 1;
        let all: Vec<_> = entries[..4].iter().cloned().chain([instead]).collect();
        assert_eq!(start.open, all[behind..]);
        log.commit(6);
        assert_eq!(visible(&database).await, [1, 2, 3, 4]);
        let fetched = log.fetch(3, 7, u64::MAX).await.unwrap();
        assert_eq!(fetched, all[1..]);
        database.close().await;
    });
}

#[test]
fn replica_does_not_report_a_torn_write_as_corruption_even_if_other_nodes_committed_it() {
    let entries = sierradb_io::sim::run(1, |host| async move {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let mut all = Vec::new();
        for number in 1..=3 {
            let entries = planned(&io, &database, &log, &[number]); // its commit hint covers all earlier entries
            all.extend(entries.clone());
            store(&log, Order { ticket: number.into(), entries, ..Order::default() }).await;
            log.commit(u64::from(number) + 1);
        }
        all
    });
    simulated(async |host| {
        let (_database, log) = open(&host.boot(), 2).await;
        store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
        host.kill();
        let path = Path::new(DIR).join("buckets/00000/0000000001.seg");
        assert!(
            host.overwrite(&path, 4_096 + 1_024, &[0; 512]),
            "failed to zero a sector for the torn write"
        );
        let io = host.boot();
        let report = verify(&io, Path::new(DIR), VerifyOptions::default(), &mut |_| {}).await;
        assert_eq!(report.unwrap().soundness, Soundness::Repairable);
        let (_database, log) = open(&host.boot(), 2).await;
        assert_eq!(log.take_start().unwrap().standing, Standing::Sound);
    });
}

#[test]
fn leader_is_woken_only_when_the_requested_number_of_new_entries_is_queued() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let begin = |number| drop(database.begin_append_in(2, event(number, 10), now(&io)));
        let begun = io.clock().now();
        let append = async {
            for number in 1..=3 {
                io.sleep(Duration::from_secs(1)).await;
                begin(number);
            }
        };
        let ((), waited) = tokio::join!(append, async {
            log.planned(3).await;
            io.clock().now().since(begun)
        });
        assert_eq!(waited, Duration::from_secs(3));
        assert_eq!(log.take_planned(2).len(), 3);
        begin(4);
        log.planned(0).await; // returns as soon as one entry is planned
        assert!(io.timeout(Duration::from_secs(1), log.planned(2)).await.is_none());
    });
}

async fn truncates_twice(host: SimHost, first_cut: u64) {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    let entries = planned(&io, &database, &log, &(1..=10).collect::<Vec<u32>>());
    store(&log, Order { ticket: 1, vote: Some((2, 1)), entries, ..Order::default() }).await;
    log.follow();
    store(&log, Order { ticket: 2, cut_from: Some(first_cut), ..Order::default() }).await;
    let entries = vec![ReplicaEntry::no_op(5, 3)];
    store(&log, Order { ticket: 3, cut_from: Some(5), entries, ..Order::default() }).await;
    host.kill();
    let (database, log) = open(&host.boot(), 1).await;
    let start = log.take_start().unwrap();
    assert_eq!(start.standing, Standing::Sound, "after a cut from {first_cut} on");
    assert_eq!(start.terms, [(1, 1), (2, 2), (5, 3)]);
    database.close().await;
}

#[test]
fn log_recovers_after_truncating_to_a_segment_start_and_then_into_the_previous_segment() {
    for first_cut in 7..=9 {
        simulated(async |host| truncates_twice(host, first_cut).await); // segment 2 begins at one of these indexes
    }
}

/// Replaces the long entry that began the second segment with a short one, and returns both segment files.
async fn replaced(host: SimHost, has_crashed: bool) -> [Vec<u8>; 2] {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    let entries = planned(&io, &database, &log, &(1..=16).collect::<Vec<u32>>());
    log.follow();
    let first = entries.iter().take(7).cloned().collect();
    store(&log, Order { ticket: 1, vote: Some((2, 1)), entries: first, ..Order::default() }).await;
    store(&log, Order { ticket: 2, cut_from: Some(8), ..Order::default() }).await;
    let (_database, log) = if has_crashed {
        host.kill();
        open(&host.boot(), 1).await
    } else {
        (database, log)
    };
    let placed =
        |it: &ReplicaEntry, index| ReplicaEntry::from_checked_frame((index, 3), it.frame().clone());
    let behind = entries[6..].iter().zip(9..).map(|(it, index)| placed(it, index));
    let entries = std::iter::once(ReplicaEntry::no_op(8, 3)).chain(behind).collect();
    log.reset_tickets();
    store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
    [1, 2].map(|number| {
        let mut bytes = vec![0; usize::try_from(SEGMENT_SIZE_BYTES).unwrap()];
        let path = Path::new(DIR).join(format!("buckets/00000/{number:010}.seg"));
        host.read_current(path, 0, &mut bytes).expect("the file is there");
        bytes
    })
}

#[test]
fn segment_boundaries_are_unaffected_by_truncated_entries_and_crashes() {
    let [first, second] = [false, true].map(|has_crashed| {
        let files = std::cell::Cell::default();
        simulated(async |host| files.set(replaced(host, has_crashed).await));
        files.into_inner()
    });
    let first_index = |bytes: &[u8]| u64::from_le_bytes(bytes[24..32].try_into().unwrap());
    assert_eq!(first.each_ref().map(|it| first_index(it)), [2, 9], "the short one had room");
    assert!(first == second, "with a crash in between");
}

#[test]
fn new_entries_overwrite_truncated_ones() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let numbers: Vec<u32> = (1..=20).collect();
        let entries = planned(&io, &database, &log, &numbers);
        store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
        let (kept, cut) = entries.split_at(3);
        let placed = |it: &ReplicaEntry, index, term| {
            ReplicaEntry::from_checked_frame((index, term), it.frame().clone())
        };
        let again = cut.iter().map(|it| placed(it, it.index, 3)).collect();
        let cut_from = Some(kept.len() as u64 + 2);
        store(&log, Order { ticket: 2, cut_from, entries: again, ..Order::default() }).await;
        log.commit(21);
        assert_eq!(visible(&database).await, (1..=20).collect::<Vec<u128>>());
        assert_eq!(log.fetch(21, 22, 1).await.unwrap()[0].term, 3);
        database.close().await;
        let (database, log) = open(&host.boot(), 1).await;
        assert_eq!(visible(&database).await.len(), 20);
        assert_eq!(log.take_start().unwrap().committed, 21);
    });
}

#[test]
fn writer_waiting_for_disk_space_does_not_delay_shutdown() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
        store(&log, Order { ticket: 1, entries: entries[..2].to_vec(), ..Order::default() }).await;
        log.commit(3);
        host.inject(Fault::Fill { free_bytes: 0 });
        log.submit(Order { ticket: 2, entries: entries[2..].to_vec(), ..Order::default() });
        io.sleep(Duration::from_millis(2_500)).await;
        assert!(host.mark_hits("replica.waits_for_space") > 1, "it waits");
        let begun = host.sim_time();
        database.close().await;
        assert!(host.sim_time() - begun < Duration::from_millis(500), "it waits for no space");
        assert!(log.stored(1).await.is_err(), "nobody is told that it was stored");
        drop((database, log));

        host.inject(Fault::Free);
        let (database, log) = open(&host.boot(), 1).await;
        let (last, _) = log.take_start().unwrap().last;
        assert!((3..21).contains(&last), "{last}");
        let left = entries.iter().skip_while(|it| it.index <= last).cloned().collect();
        store(&log, Order { ticket: 1, entries: left, ..Order::default() }).await;
        log.commit(21);
        assert_eq!(visible(&database).await.len(), 20);
    });
}

#[test]
fn repair_restores_corrupt_entries_and_rejects_wrong_copies() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
        store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
        log.commit(21);
        database.close().await;
        drop((database, log));
        // Corrupt the body of the second entry and the header of the fourth.
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        let place = |nth: u64| 4096 + nth * entries[0].stored_len();
        let whole = host.durable_image(&path).unwrap();
        assert!(host.flip_bit(&path, place(1) + 200, 3) && host.flip_bit(&path, place(3) + 20, 3));

        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        assert_eq!(log.take_start().unwrap().standing, Standing::Sound);
        log.commit(21);
        assert!(database.read_partition(PartitionId::new(0), ReadRange::from(1, 1)).await.is_err());
        let mut segment_repair = log.damaged().await;
        for (index, entry) in [(3, &entries[1]), (5, &entries[3])] {
            assert_eq!(segment_repair.next().await.unwrap(), Some(index));
            let frame = entries[6].frame().clone();
            let other = ReplicaEntry::from_checked_frame((index, 2), frame);
            for other in [&entries[5], &other] {
                assert_matches!(segment_repair.write(other).await, Err(MendError::Misfit { .. }));
            }
            // A wrong, shorter entry may be accepted at first, but the entries after it then do not fit.
            let mut taken = segment_repair.write(&ReplicaEntry::no_op(index, 2)).await;
            while taken.is_ok() {
                let next = usize::try_from(segment_repair.next().await.unwrap().unwrap()).unwrap();
                taken = segment_repair.write(&entries[next - 2]).await;
            }
            assert_eq!(segment_repair.next().await.unwrap(), Some(index));
            segment_repair.write(entry).await.unwrap();
        }
        assert_eq!(segment_repair.next().await.unwrap(), None);
        assert!(host.durable_image(&path).unwrap() == whole);
        assert_eq!(visible(&database).await.len(), 20);
        assert_eq!(database.stats().buckets[0].damaged, []);
    });
}

#[test]
fn repair_drops_corrupt_cached_blocks_even_if_the_file_is_intact() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
        let offset = 4096 + entries[0].stored_len() + 200;
        store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
        log.commit(21);
        database.close().await;
        drop((database, log));
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        assert!(host.flip_bit(&path, offset, 3));

        let (database, log) = open(&host.boot(), 1).await;
        log.commit(21);
        assert!(database.read_partition(PartitionId::new(0), ReadRange::from(1, 1)).await.is_err());
        let mut segment_repair = log.damaged().await;
        assert!(host.flip_bit(&path, offset, 3));
        assert_eq!(segment_repair.next().await.unwrap(), None);
        assert_eq!(visible(&database).await.len(), 20);
    });
}

#[test]
fn a_repair_that_a_kill_left_unsynced_is_durable_before_the_corruption_is_forgotten() {
    for is_repaired_again in [true, false] {
        simulated(async |host| {
            let io = host.boot();
            let (database, log) = open(&io, 1).await;
            log.lead(2);
            let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
            let offset = 4096 + entries[0].stored_len() + 200;
            store(&log, Order { ticket: 1, entries, ..Order::default() }).await;
            log.commit(21);
            database.close().await;
            drop((database, log));
            let path = format!("{DIR}/buckets/00000/0000000001.seg");
            let whole = host.durable_image(&path).unwrap();
            assert!(host.flip_bit(&path, offset, 3));

            let io = host.boot();
            let (database, log) = open(&io, 1).await;
            log.commit(21);
            database.read_partition(PartitionId::new(0), ReadRange::from(1, 1)).await.unwrap_err();
            io.sleep(Duration::from_secs(1)).await; // lets the store save the corrupt location
            let file = io.disk().open(Path::new(&path), OpenOptions::WRITE).await.unwrap();
            file.write_all_at(vec![whole.clone().into()], 0).await.unwrap();
            host.kill();

            let io = host.boot();
            let (database, log) = open(&io, 1).await;
            if is_repaired_again {
                assert_eq!(log.damaged().await.next().await.unwrap(), None);
            } else {
                io.sleep(Duration::from_secs(60)).await;
            }
            assert_eq!(database.stats().buckets[0].damaged, []);
            assert!(host.durable_image(&path).unwrap() == whole, "{is_repaired_again}");
        });
    }
}

#[test]
fn fetch_uses_another_replica_to_skip_corrupt_entries_before_its_range() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &[1, 2, 3, 4, 5]);
        let other = Engine::open_replicas(io, Path::new("/copy"), options(), members(2)).await;
        let (_other, mut copies) = other.unwrap();
        let copy = copies.remove(0);
        for (log, count) in [(&log, 5), (&copy, 3)] {
            let entries = entries[..count].to_vec();
            store(log, Order { ticket: 1, entries, ..Order::default() }).await;
            log.commit(count as u64 + 1);
        }
        // Corrupt the body of entry 3 and the header of entry 4.
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        let place = |nth: u64| 4096 + nth * entries[0].stored_len();
        assert!(host.flip_bit(&path, place(1) + 200, 3) && host.flip_bit(&path, place(2) + 20, 3));

        assert!(log.fetch(5, 7, u64::MAX).await.is_err());
        let fetched = log.fetch_with_copies(&[&copy], 5..7, u64::MAX).await.unwrap();
        assert_eq!(fetched.iter().map(|entry| entry.index).collect::<Vec<_>>(), [5, 6]);
        assert!(log.fetch_with_copies(&[&copy], 4..7, u64::MAX).await.is_err());
    });
}

async fn repair_until_power_loss(host: SimHost, operation: u64) {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    let entries = planned(&io, &database, &log, &(1..=20).collect::<Vec<u32>>());
    store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
    log.commit(21);
    database.close().await;
    drop((database, log));
    let path = format!("{DIR}/buckets/00000/0000000001.seg");
    let whole = host.durable_image(&path).unwrap();
    assert!(host.flip_bit(&path, 4096 + entries[0].stored_len() + 200, 3));
    for is_last in [false, true] {
        let (database, log) = open(&host.boot(), 1).await;
        log.commit(21);
        if database.read_partition(PartitionId::new(0), ReadRange::from(1, 1)).await.is_ok() {
            break; // the repair was durable before the power failed
        }
        let mut segment_repair = log.damaged().await;
        assert_eq!(segment_repair.next().await.unwrap(), Some(3));
        if !is_last {
            host.crash_at(CrashPoint::Completion(operation), CrashKind::Power);
        }
        host.until_crash(async { segment_repair.write(&entries[1]).await.unwrap() }).await;
        host.power_loss();
    }
    assert!(host.durable_image(&path).unwrap() == whole, "power lost at operation {operation}");
}

#[test]
fn repair_survives_a_power_failure_at_any_point() {
    for operation in 1..16 {
        simulated(|host| repair_until_power_loss(host, operation));
    }
}

#[test]
fn term_boundaries_are_recovered_despite_corrupt_entries() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let entries = planned(&io, &database, &log, &[1, 2, 3, 4]);
        let mut later = entries.to_vec();
        later.iter_mut().skip(2).for_each(|entry| entry.term = 5);
        store(&log, Order { ticket: 1, entries: later.clone(), ..Order::default() }).await;
        log.commit(5);
        database.close().await; // writes a checkpoint, so startup does not read the entries
        drop((database, log));
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        let second = 4096 + entries[0].stored_len();
        assert!(host.flip_bit(&path, second + 200, 3), "in a body");
        let (database, log) = open(&host.boot(), 1).await;
        assert_eq!(log.take_start().unwrap().terms, [(1, 1), (2, 2), (4, 5)]);
        database.close().await;
        drop((database, log));

        assert!(host.flip_bit(&path, second + 20, 3), "and in its header");
        let (_database, log) = open(&host.boot(), 1).await;
        let start = log.take_start().unwrap();
        assert_eq!((start.standing.clone(), start.terms.len()), (Standing::Sound, 0));
        assert!(log.terms(&start).await.is_err());
        let mut segment_repair = log.damaged().await;
        assert_eq!(segment_repair.next().await.unwrap(), Some(3));
        segment_repair.write(&later[1]).await.unwrap();
        assert_eq!(log.terms(&start).await.unwrap(), [(1, 1), (2, 2), (4, 5)]);
    });
}

#[test]
fn term_boundaries_are_found_again_if_the_last_segment_has_only_uncommitted_entries() {
    simulated(async |host| {
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        log.lead(2);
        let mut entries = planned(&io, &database, &log, &[1, 2, 3, 4, 5, 6, 7, 8]);
        for (entry, term) in entries.iter_mut().zip([2, 2, 5, 5, 5, 5, 5, 7]) {
            entry.term = term;
        }
        store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
        log.commit(6);
        database.close().await;
        drop((database, log));
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        assert!(host.flip_bit(&path, 4096 + entries[0].stored_len() + 20, 3));

        let (_database, log) = open(&host.boot(), 1).await;
        let start = log.take_start().unwrap();
        assert_eq!((log.segments(), log.write_position().header().number), (vec![1], 2));
        assert!(log.terms(&start).await.is_err());
        let mut segment_repair = log.damaged().await;
        assert_eq!(segment_repair.next().await.unwrap(), Some(3));
        segment_repair.write(&entries[1]).await.unwrap();
        assert_eq!(log.terms(&start).await.unwrap(), [(1, 1), (2, 2), (4, 5), (9, 7)]);
    });
}

#[test]
fn directory_cannot_be_opened_as_another_replica_or_a_single_node() {
    simulated(async |host| {
        let (database, _) = open(&host.boot(), 1).await;
        database.close().await;
        let io = host.boot();
        let options = DatabaseOptions { partition_count: 1, bucket_count: 1, ..Default::default() };
        let refused =
            Engine::open_replicas(io.clone(), Path::new(DIR), options.clone(), members(2));
        assert_matches!(refused.await, Err(crate::OpenError::OtherMembers { found: 1, .. }));
        let refused = Engine::open_with(io, Path::new(DIR), options).await;
        assert_matches!(refused, Err(crate::OpenError::Clustered { voters: 3, .. }));
    });
}
