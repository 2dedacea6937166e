//! Tests for a failed sync of the zeros that truncate a log.

use sierradb_io::DiskOp;
use sierradb_io::sim::{OpFault, Target, run};

use super::*;

/// Stores the long entries 2 to 11, of which entry 8 begins the second segment, and the short entry 12. Then replaces
/// the entries from `cut_from` on while the sync after the first `syncs` fails, and restarts.
async fn restart_after_failed_sync(host: SimHost, cut_from: u64, syncs: u64) -> Standing {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    let mut entries = planned(&io, &database, &log, &(1..=10).collect::<Vec<u32>>());
    entries.push(ReplicaEntry::no_op(12, 2));
    store(&log, Order { ticket: 1, vote: Some((2, 1)), entries, ..Order::default() }).await;
    log.follow();
    io.sleep(Duration::from_secs(1)).await; // wait for preallocation
    let target = Target::Suffix(".seg".to_owned());
    host.inject(Fault::On { op: DiskOp::Sync, target, after: syncs, fault: OpFault::Eio });
    let entries = vec![ReplicaEntry::no_op(cut_from, 3)];
    log.submit(Order { ticket: 2, cut_from: Some(cut_from), entries, ..Order::default() });
    log.stored(1).await.unwrap_err();
    host.kill();
    let (_database, log) = open(&host.boot(), 1).await;
    log.take_start().unwrap().standing
}

#[test]
fn zeros_that_a_failed_sync_left_in_the_page_cache_are_not_reported_as_corruption() {
    for (zeroed, cut_from, syncs) in [("segment", 5, 0), ("header", 8, 1), ("frame", 12, 0)] {
        for seed in 0..30 {
            let standing = run(seed, |host| restart_after_failed_sync(host, cut_from, syncs));
            assert_eq!(standing, Standing::Sound, "zeroed {zeroed}, seed {seed}");
        }
    }
}
