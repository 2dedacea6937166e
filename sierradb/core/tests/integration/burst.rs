//! Tests two kinds of work that wait until the logs are idle: sealing large segments, and preallocating extra space for
//! the next write burst.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, PartitionId};
use sierradb_io::sim::{Fault, OpFault, Target, run};
use sierradb_io::{DiskOp, Io};
use uuid::Uuid;

use crate::support::{DIR, one_event};

const MIB: u64 = 1 << 20;

fn options(bucket_count: u16) -> DatabaseOptions {
    DatabaseOptions {
        partition_count: bucket_count,
        bucket_count,
        segment_size_bytes: 128 * MIB,
        ..DatabaseOptions::default()
    }
}

async fn open(io: &Io, bucket_count: u16) -> Engine {
    Engine::open_with(io.clone(), Path::new(DIR), options(bucket_count)).await.unwrap()
}

/// Returns a partition key that maps to `bucket`.
fn key_of(db: &Engine, bucket: u16) -> Uuid {
    let mut keys = (1..0xffff).step_by(64).map(|hash| Uuid::from_u128(hash * (u128::MAX / 0xffff)));
    keys.find(|key| db.partition_of_key(*key) == PartitionId(bucket)).unwrap()
}

/// Appends one event per version, sized so that 16 of them fit into 16 MiB.
async fn append(db: &Engine, bucket: u16, versions: std::ops::Range<u64>) {
    for version in versions {
        let event = one_event(key_of(db, bucket), version + 1, 1_000_000);
        db.append_events(event).await.unwrap();
    }
}

async fn log_file_mib(io: &Io, bucket: u16) -> u64 {
    let dir = Path::new(DIR).join(format!("buckets/{bucket:05}"));
    let listed = io.disk().list(&dir).await.unwrap();
    let logs =
        listed.iter().filter(|entry| Path::new(&entry.name).extension() == Some("seg".as_ref()));
    logs.map(|entry| entry.len).sum::<u64>() / MIB
}

#[test]
fn idle_log_preallocates_as_much_space_as_it_already_uses() {
    run(1, |host| async move {
        let io = host.boot();
        let db = open(&io, 1).await;
        append(&db, 0, 0..40).await;
        io.sleep(Duration::from_millis(200)).await;
        assert_eq!(log_file_mib(&io, 0).await, 48, "as far as a log at work needs");
        // Once the log has been idle for a while, all preallocation steps run back to back.
        io.sleep(Duration::from_millis(800)).await;
        assert_eq!(log_file_mib(&io, 0).await, 78, "and as long again behind its end");
        db.close().await;
    });
}

#[test]
fn busy_log_preallocates_no_extra_space() {
    run(2, |host| async move {
        let io = host.boot();
        let db = open(&io, 1).await;
        append(&db, 0, 0..20).await;
        for version in 20..24 {
            append(&db, 0, version..version + 1).await;
            io.sleep(Duration::from_millis(200)).await;
        }
        assert_eq!(log_file_mib(&io, 0).await, 32);
        db.close().await;
    });
}

#[test]
fn append_stops_idle_preallocation_in_all_buckets() {
    run(3, |host| async move {
        let io = host.boot();
        let db = open(&io, 2).await;
        append(&db, 0, 0..20).await;
        append(&db, 1, 0..20).await;
        io.sleep(Duration::from_millis(100)).await;
        // Stall the first idle preallocation step, so that the append arrives during it.
        let target = Target::Suffix("00000/0000000001.seg".into());
        let fault = OpFault::Stall(Duration::from_millis(20));
        host.inject(Fault::On { op: DiskOp::Sync, target, after: 0, fault });
        while log_file_mib(&io, 0).await == 28 {
            io.sleep(Duration::from_millis(1)).await;
        }
        append(&db, 1, 20..21).await;
        io.sleep(Duration::from_millis(200)).await;
        // Bucket 1 gets no extra idle preallocation, only the space that a busy log needs. That is more than usual
        // here, because its log has grown fast.
        assert_eq!((log_file_mib(&io, 0).await, log_file_mib(&io, 1).await), (30, 32));
        db.close().await;
    });
}

#[test]
fn sealing_a_large_segment_is_postponed_until_a_write_burst_ends() {
    run(4, |host| async move {
        let io = host.boot();
        let db = open(&io, 1).await;
        append(&db, 0, 0..140).await;
        assert_eq!((host.mark_hits("segment.roll"), host.mark_hits("segment.sealed")), (1, 0));
        io.sleep(Duration::from_secs(1)).await;
        assert_eq!(host.mark_hits("segment.sealed"), 1);
        append(&db, 0, 140..410).await;
        assert_eq!(host.mark_hits("segment.roll"), 3);
        io.sleep(Duration::from_millis(100)).await;
        assert_eq!(host.mark_hits("segment.sealed"), 2, "no more than one waits");
        db.close().await;
    });
}
