//! Benchmarks appends to a real directory: sequential ones, which each wait for a sync, and concurrent ones, which
//! share one.
//!
//! `bench_raw_disk` writes and syncs frames of the same size without a store, which shows the device's share of a sequential
//! append.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use sierradb::{DatabaseOptions, PendingAppend};
use sierradb_io::os::wait;
use sierradb_io::{DiskError, Io, OpenOptions};

#[path = "support/transactions.rs"]
mod support;

const FRAME_BYTES: usize = 400;
/// The size in bytes of the preallocated benchmark file. Write offsets wrap around at this size, which is a
/// power-of-two number of sectors.
const ROOM: u64 = 16 << 20;
const ROOM_LEN: usize = 16 << 20;

fn bench_raw_disk(c: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("bare");
    let io = Io::os();
    let frame = Bytes::from(vec![0x5a; FRAME_BYTES]);
    c.bench_function("append/bare_write_and_sync", |b| {
        b.iter_custom(|rounds| {
            wait(async {
                let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
                // Preallocate by writing zeros, as the store does. Otherwise each sync would have to convert unwritten
                // extents.
                file.write_all_at(vec![Bytes::from(vec![0; ROOM_LEN])], 0).await?;
                file.sync_data().await?;
                let begun = io.clock().now();
                for round in 0..rounds {
                    file.write_all_at(vec![frame.clone()], round * 512 % ROOM).await?;
                    file.sync_data().await?;
                }
                Ok::<_, DiskError>(io.clock().now().since(begun))
            })
            .expect("the disk works")
        });
    });
}

fn bench_store(c: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a directory");
    let options = DatabaseOptions { bucket_count: 1, ..DatabaseOptions::default() };
    let db = options.open(dir.path()).expect("a new directory opens");
    let next = AtomicU64::new(0);
    let clock = Io::os();
    let mut group = c.benchmark_group("append");
    for together in [1, 64] {
        group.throughput(Throughput::Elements(together));
        group.bench_function(format!("{together}_together"), |b| {
            b.iter_custom(|rounds| {
                wait(async {
                    let begun = clock.clock().now();
                    for _ in 0..rounds {
                        let first = next.fetch_add(together, Ordering::Relaxed);
                        let events = first..first + together;
                        let events = events.map(|nth| db.begin_append(support::transaction(nth)));
                        for append in events.collect::<Vec<PendingAppend>>() {
                            black_box(append.await.expect("appended"));
                        }
                    }
                    clock.clock().now().since(begun)
                })
            });
        });
    }
    group.finish();
    wait(db.close());
}

criterion_group!(benches, bench_raw_disk, bench_store);
criterion_main!(benches);
