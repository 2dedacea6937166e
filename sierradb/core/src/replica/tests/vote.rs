//! Tests that a replica never votes twice in a term, even if its state file is corrupted or fails to sync.

use sierradb_io::DiskOp;
use sierradb_io::sim::{OpFault, Target};

use super::*;

#[test]
fn vote_survives_corruption_of_either_state_slot() {
    simulated(async |host| {
        let path = format!("{DIR}/buckets/00000/state");
        for (ticket, slot) in [(1, 0), (2, 1), (3, 0), (4, 1)] {
            let io = host.boot();
            let (database, log) = open(&io, 1).await;
            let vote = Some((ticket + 1, 3));
            store(&log, Order { ticket: 1, vote, ..Order::default() }).await;
            io.sleep(Duration::from_secs(1)).await;
            host.power_loss();
            drop((database, log));
            assert!(host.flip_bit(&path, slot * 4_096 + 30, 1));
            let (database, log) = open(&host.boot(), 1).await;
            let start = log.take_start().unwrap();
            assert_eq!((start.term, start.vote, start.standing), (ticket + 1, 3, Standing::Sound));
            database.close().await;
        }
    });
}

#[test]
fn vote_recovered_after_a_failed_sync_is_stable_across_later_crashes() {
    for seed in 0..16 {
        sierradb_io::sim::run(seed, |host| async move {
            let (database, log) = open(&host.boot(), 1).await;
            let (target, fault) = (Target::Suffix("state".to_owned()), OpFault::Eio);
            host.inject(Fault::On { op: DiskOp::Sync, target, after: seed % 2, fault });
            log.submit(Order { ticket: 1, vote: Some((2, 3)), ..Order::default() });
            assert!(log.stored(0).await.is_err());
            host.kill();
            drop((database, log));
            let (database, log) = open(&host.boot(), 1).await;
            let found = log.take_start().unwrap();
            host.power_loss();
            drop((database, log));
            let path = format!("{DIR}/buckets/00000/state");
            assert!(host.flip_bit(path, seed / 2 % 2 * 4_096 + 30, 1));
            let (_, log) = open(&host.boot(), 1).await;
            let again = log.take_start().unwrap();
            assert_eq!((again.term, again.vote), (found.term, found.vote), "seed {seed}");
        });
    }
}

/// Treating a torn first write of the state file as a lost vote would exclude the replica from consensus forever.
#[test]
fn torn_first_write_of_the_state_file_does_not_quarantine_the_replica() {
    simulated(async |host| {
        drop(open(&host.boot(), 1).await);
        host.power_loss();
        let bucket = host.files().into_iter().filter(|(path, _)| path.starts_with("/data/buckets"));
        bucket.for_each(|(path, _)| assert!(host.remove_file(path)));
        host.put_file(
            format!("{DIR}/buckets/00000/state"),
            &[vec![0; 4_096], vec![7; 512]].concat(),
        );
        let (_, log) = open(&host.boot(), 1).await;
        assert_eq!(log.take_start().unwrap().standing, Standing::Sound);
    });
}
