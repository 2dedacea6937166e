//! Which segments the store and a repair compress, and what it costs to read them.

use std::time::Duration;

use sierradb::internal::Feature;
use sierradb::{DatabaseOptions, Direction, ReadRange};

use super::losses::{append_singles, leave_free, on_small_disk, repair};
use super::world::{DIR, PARTITION, World, file};
use super::{simulated, single};
use crate::support::{boot_and_open, no_reserve_options};

/// Appends events that compress well. About 15 of them fill a segment.
pub(super) async fn append_text(world: &mut World, count: u64) {
    for _ in 0..count {
        world.append(single(world.events.len() as u64, &b"text".repeat(1_000))).await;
    }
}

/// Returns for each full segment in `dir` whether it is compacted.
pub(super) fn compacted(world: &World, dir: &str) -> Vec<bool> {
    let image =
        |number: u64| world.host.current_image(format!("{dir}/buckets/00000/{number:010}.seg"));
    let images = (1..).map_while(image).filter(|it| it.starts_with(b"SIERR"));
    let mut all: Vec<_> = images.map(|it| it.starts_with(b"SIERRCMP")).collect();
    all.pop();
    all
}

pub(super) async fn enable_compression(world: &World) {
    world.db.require_features(Feature::Compression.into()).await.unwrap();
    world.db.record_feature(Feature::Compression).await.unwrap();
}

#[test]
fn only_old_segments_that_shrink_are_compressed() {
    simulated(1, async |mut world| {
        enable_compression(&world).await;
        world.db.compress_after(Duration::from_secs(10));
        append_singles(&mut world, 15, 4_000, 1).await;
        append_text(&mut world, 20).await;
        for expected in [[false, false], [false, true]] {
            world.idle().await;
            assert_eq!(compacted(&world, DIR), expected);
        }
        world.check_all().await;
    });
}

#[test]
fn a_scan_without_a_cache_does_not_load_a_block_for_each_frame() {
    for is_compressed in [false, true] {
        simulated(1, async |mut world| {
            if is_compressed {
                enable_compression(&world).await;
                world.db.compress_after(Duration::ZERO);
            }
            for id in 0..200 {
                world.append(single(id, &b"text".repeat(200))).await;
            }
            world.idle().await;
            assert_eq!(compacted(&world, DIR).first(), Some(&is_compressed));
            world.db.close().await;
            let options = DatabaseOptions { cache_capacity_bytes: 0, ..no_reserve_options() };
            let (_, db) = boot_and_open(&world.host, options).await;
            for direction in [Direction::Forward, Direction::Backward] {
                let before = db.stats().cache.misses;
                let range = ReadRange { direction, ..ReadRange::from(0, 200) };
                assert_eq!(db.read_partition(PARTITION, range).await.unwrap().events.len(), 200);
                let loads = db.stats().cache.misses - before;
                assert!(loads < 40, "{loads}");
            }
            db.close().await;
        });
    }
}

#[test]
fn compaction_reports_a_corrupt_segment_header() {
    simulated(1, async |mut world| {
        enable_compression(&world).await;
        append_text(&mut world, 20).await;
        world.idle().await;
        assert!(world.host.flip_bit(file("0000000001.seg"), 20, 0));
        world.db.compress_after(Duration::ZERO);
        world.idle().await;
        assert!(world.host.mark_hits("compaction.failed") > 0);
        assert_eq!(world.db.stats().buckets[0].damaged_ranges, 1);
    });
}

#[test]
fn a_repair_compresses_its_segments_only_with_the_feature_flag() {
    for has_flag in [false, true] {
        for corrupt in [&[1][..], &[1, 5], &[1, 6]] {
            on_small_disk(1, async |mut world| {
                if has_flag {
                    enable_compression(&world).await;
                }
                append_text(&mut world, 80).await;
                world.close_and_verify().await;
                for number in corrupt {
                    let name = format!("{number:010}.seg");
                    assert!((0..8).all(|bit| world.host.flip_bit(file(&name), 6_000, bit)));
                }
                if has_flag {
                    leave_free(&world, 3 * world.db.segment_size_bytes()).await;
                }
                repair(&mut world).await;
                assert_eq!(compacted(&world, DIR), [has_flag; 5]);
                world.close_and_verify().await;
            });
        }
    }
}
