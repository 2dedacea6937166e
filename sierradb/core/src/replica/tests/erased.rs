//! Tests that the entries exchanged between replicas never bring back erased content.

use bytes::Bytes;

use super::*;
use crate::internal::Feature;
use crate::internal::removal::{Removal, Targets};

/// Stores 20 events and a tombstone for the first `erased` of them, and returns the events' original entries.
async fn store_and_erase(
    io: &Io,
    (database, log): &(Engine, ReplicaLog),
    erased: u64,
) -> Vec<ReplicaEntry> {
    database.require_features(Feature::Redaction.into()).await.unwrap();
    log.lead(2);
    let entries = planned(io, database, log, &(1..=20).collect::<Vec<u32>>());
    let targets = Targets { partition: PartitionId::new(0), sequences: (0..erased).collect() };
    let note =
        database.removal_note(0, &Removal::Erase(targets), Bytes::new(), ExpectedVersion::Any);
    drop(database.begin_append_in(2, note, now(io)));
    let all = [entries.clone(), log.take_planned(2)].concat();
    store(log, Order { ticket: 1, entries: all, ..Order::default() }).await;
    log.commit(22);
    io.sleep(Duration::from_secs(5)).await;
    entries
}

#[test]
fn repair_from_an_unredacted_copy_does_not_restore_erased_content() {
    for (erased, compacted) in [(1, 0), (4, 1)] {
        simulated(async |host| {
            let io = host.boot();
            let opened @ (database, log) = &open(&io, 1).await;
            let entries = store_and_erase(&io, opened, erased).await;
            assert_eq!(database.removal_stats().compacted_segments, compacted);
            let redacted = log.fetch(2, 9, u64::MAX).await.unwrap();
            assert!(
                redacted[0] != entries[0] && redacted[0].frame()[..64] == entries[0].frame()[..64]
            );
            assert!(redacted[5] == entries[5]);

            let path = format!("{DIR}/buckets/00000/0000000001.seg");
            let whole = host.durable_image(&path).unwrap();
            assert!(host.flip_bit(&path, 4096 + 100, 3));
            assert!(log.fetch(2, 9, u64::MAX).await.is_err());
            let mut segment_repair = log.damaged().await;
            while let Some(index) = segment_repair.next().await.unwrap() {
                segment_repair.write(&entries[usize::try_from(index).unwrap() - 2]).await.unwrap();
            }
            assert!(log.entry_at(1, 4096).await.unwrap() == redacted[0]);
            io.sleep(Duration::from_secs(5)).await;
            let image = host.durable_image(&path).unwrap();
            assert!(image == whole, "it is compacted again if it was before");
        });
    }
}

#[test]
fn replica_treats_redacted_events_as_erased_before_it_receives_the_erase_record() {
    simulated(async |host| {
        let io = host.boot();
        let leader = open(&io, 1).await;
        store_and_erase(&io, &leader, 7).await;
        let copy = Path::new("/copy");
        let (learner, logs) =
            Engine::open_replicas(io.clone(), copy, options(), members(2)).await.unwrap();
        learner.require_features(Feature::Redaction.into()).await.unwrap();
        for index in 2..12 {
            let entries = leader.1.fetch(index, index + 1, 1).await.unwrap();
            store(&logs[0], Order { ticket: index - 1, entries, ..Order::default() }).await;
            logs[0].commit(index);
        }
        io.sleep(Duration::from_secs(5)).await;
        let range = ReadRange::from(6, 2);
        let events = learner.read_partition(PartitionId::new(0), range).await.unwrap().events;
        assert_eq!(
            events.iter().map(|it| (it.is_erased(), it.payload.len())).collect::<Vec<_>>(),
            [(true, 0), (false, 9_000)]
        );
        assert_eq!(learner.removal_stats().compacted_segments, 1);
    });
}
