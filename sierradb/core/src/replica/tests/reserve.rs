use super::*;

#[test]
fn full_replica_uses_its_reserve_only_for_entries_that_the_leader_has_granted() {
    simulated(async |host| {
        let io = host.boot();
        let options = DatabaseOptions { min_free_bytes: 4 << 20, ..options() };
        let opened = Engine::open_replicas(io.clone(), Path::new(DIR), options, members(1)).await;
        let (database, log) = opened.map(|(it, mut logs)| (it, logs.remove(0))).unwrap();
        log.lead(2);
        let mut entries = planned(&io, &database, &log, &Vec::from_iter(1..=60));
        let later = entries.split_off(30);
        let stored = |ticket: u64| io.timeout(Duration::from_secs(10), log.stored(ticket - 1));
        host.inject(Fault::Fill { free_bytes: 2 << 20 });

        // This node knows that a majority is full, but the leader may still be accepting appends.
        log.set_quorum_refusal(Some(AppendError::DiskFull { free_bytes: 1, needed_bytes: 2 }));
        log.submit(Order { ticket: 1, entries, ..Order::default() });
        assert_eq!(stored(1).await, None);

        log.grant_reserve(31);
        assert_eq!(stored(1).await, Some(Ok(1)));
        log.commit(31);
        log.submit(Order { ticket: 2, entries: later, ..Order::default() });
        assert_eq!(stored(2).await, None);
        log.grant_reserve(61);
        assert_eq!(stored(2).await, Some(Ok(2)));
    });
}
