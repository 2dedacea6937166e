//! Erasure, trimming and compaction in the store of a single node.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

mod compression;
mod descriptors;
mod losses;
mod mirrors;
mod objects;
mod offline;
mod pruning;
mod world;

use std::assert_matches;

use sierradb::backup::LogPlace;
use sierradb::internal::removal::Removal;
use sierradb::{AppendError, ReadError, ReadRange, Transaction};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, SimConfig, search_size};
use uuid::Uuid;

use self::world::{GRACE, PARTITION, STREAMS, World, event, file, stream};

fn simulated(seed: u64, test: impl AsyncFnOnce(World)) {
    sierradb_io::sim::run(seed, |host| async move { test(World::new(host, seed).await).await });
}

fn single(id: u64, payload: &[u8]) -> Transaction {
    Transaction::new(Uuid::nil(), PARTITION, [event(id, 0, payload)]).unwrap()
}

/// Fills two segments, trims all streams but one, and waits until the trims are final.
async fn trim_most(world: &mut World) {
    world.fill(60).await;
    world.remove(Removal::Trim, |it| it.stream_id != stream(0).as_bytes()).await;
    world.pass_grace().await;
}

#[test]
fn long_write_outage_does_not_use_up_the_trim_grace_period() {
    simulated(1, async |mut world| {
        let grace = std::time::Duration::from_secs(5000);
        world.fill(3).await;
        world.remove(Removal::Trim, |_| true).await;
        for (pause, is_final) in [(GRACE, false), (grace, false), (grace / 3, true)] {
            world.io.sleep(pause).await;
            let note = world.db.due_grace_note(0, grace).await.unwrap().unwrap();
            world.db.append_events(note).await.unwrap();
            assert_eq!(world.db.removal_status(0).await.unwrap().undoable == 0, is_final);
        }
    });
}

#[test]
fn elapsed_time_is_no_longer_recorded_once_all_trims_are_undone() {
    simulated(1, async |mut world| {
        world.fill(3).await;
        world.remove(Removal::Trim, |_| true).await;
        world.db.append_events(world.db.grace_note(0, GRACE).await.unwrap()).await.unwrap();
        world.remove(Removal::Restore, |_| true).await;
        world.idle().await;
        assert!(world.db.due_grace_note(0, GRACE).await.unwrap().is_none());
    });
}

#[test]
fn compaction_waits_three_minutes_for_a_recent_trim_and_keeps_its_events_restorable() {
    simulated(1, async |mut world| {
        world.fill(60).await;
        world.remove(Removal::Trim, |it| it.partition_sequence < 20).await;
        world.pass_grace().await;
        world.remove(Removal::Trim, |it| it.partition_sequence == 20).await;
        for (seconds, compacted) in [(170, 0), (20, 1)] {
            world.io.sleep(std::time::Duration::from_secs(seconds)).await;
            assert_eq!(world.db.removal_stats().compacted_segments, compacted);
        }
        world.remove(Removal::Restore, |it| it.partition_sequence == 20).await;
        world.check_all().await;
    });
}

#[test]
fn reads_match_a_model_after_random_erasures_trims_and_restarts() {
    for seed in 0..search_size(4, 12) {
        simulated(seed, async |mut world| {
            world.db.set_salting(seed % 2 == 0);
            world.fill(40).await;
            for _ in 0..25 {
                let id = stream(world.prng.below(STREAMS));
                let drawn = world.prng.below(world.events.len() as u64);
                match world.prng.below(8) {
                    0 | 1 => {
                        world
                            .remove(Removal::Erase, |it| it.partition_sequence % 11 == drawn % 11)
                            .await
                    }
                    2 | 3 => {
                        world
                            .remove(Removal::Trim, |it| {
                                it.stream_id == id.as_bytes() && it.stream_version < drawn / 2
                            })
                            .await
                    }
                    4 => world.remove(Removal::Restore, |it| it.stream_id == id.as_bytes()).await,
                    5 => world.pass_grace().await,
                    6 => world.fill(8).await,
                    _ => {
                        world.host.power_loss();
                        if drawn % 2 == 0 {
                            world.host.remove_file(file("removals"));
                        }
                        world.restart().await;
                    }
                }
                world.check_reads().await;
            }
            world.check_all().await;
            world.close_and_verify().await;
        });
    }
}

/// Runs `begin` to trigger background work, crashes during that work, and checks the restarted database. Repeats this
/// with a crash at every `stride`-th disk operation.
fn crash_at_each_step(stride: usize, begin: impl AsyncFn(&mut World)) {
    for operation in (1..).step_by(stride) {
        let mut has_crashed = false;
        simulated(1, async |mut world| {
            begin(&mut world).await;
            let kind = if operation % 3 == 0 { CrashKind::Kill } else { CrashKind::Power };
            world.host.crash_at(CrashPoint::Completion(operation), kind);
            has_crashed = world.host.until_crash(world.io.sleep(GRACE / 10)).await.is_none();
            world.host.kill();
            world.restart().await;
            if has_crashed {
                world.check_all().await;
                world.close_and_verify().await;
            }
        });
        if !has_crashed {
            return assert!(operation > 20, "the work took only {operation} operations");
        }
    }
}

#[test]
fn redaction_resumes_after_a_crash_and_preserves_unerased_events() {
    crash_at_each_step(2, async |world| {
        world.fill(30).await;
        world.remove(Removal::Erase, |it| it.partition_sequence % 14 == 0).await;
    });
}

#[test]
fn crash_during_compaction_preserves_untrimmed_events() {
    crash_at_each_step(5, trim_most);
}

#[test]
fn trims_are_compacted_only_after_the_grace_period_even_if_the_clock_jumps() {
    simulated(1, async |mut world| {
        world.fill(60).await;
        world.remove(Removal::Trim, |_| true).await;
        world.idle().await;
        assert_eq!(world.db.removal_stats().compacted_segments, 0);
        let begun = world.io.clock().now();
        world.host.clock_jump(30 * 86_400_000);
        world.pass_grace().await;
        assert!(world.io.clock().now().since(begun) >= GRACE);
        world.idle().await;
        assert_eq!(world.db.removal_stats().compacted_segments, world.db.stats().buckets[0].sealed);
        assert!(world.host.durable_image(file("0000000001.seg")).unwrap().len() < 13_000);
        world.remove(Removal::Restore, |_| true).await;
        world.check_all().await;
        let range = ReadRange::from(0, 1000);
        let all = world.db.with_trimmed().read_partition(PARTITION, range).await.unwrap().events;
        assert_eq!((all.len(), all[0].is_erased()), (world.events.len(), true));
    });
}

#[test]
fn compacted_segment_is_readable_after_erasing_events_deleting_its_index_and_corrupting_its_header()
{
    simulated(1, async |mut world| {
        trim_most(&mut world).await;
        world.idle().await;
        let saved = world.db.removal_stats().saved_bytes;
        assert!(saved > 0);
        world.remove(Removal::Erase, |it| it.stream_version % 2 == 0).await;
        world.check_all().await;
        assert!(world.db.removal_stats().saved_bytes > saved);
        world.close_and_verify().await;

        let head = world.host.durable_image(file("0000000001.seg")).unwrap();
        let table_offset = u64::from_le_bytes(head[16..24].try_into().unwrap());
        assert!(world.host.flip_bit(file("0000000001.seg"), table_offset, 1));
        assert!(world.host.remove_file(file("0000000001.idx")));
        assert!(world.host.remove_file(file("0000000002.idx")));
        assert!(world.host.flip_bit(file("0000000001.seg"), 0, 1));
        world.restart().await;
        world.fill(5).await;
        world.check_all().await;
        world.db.scrub_now();
        world.close_and_verify().await;
    });
}

#[test]
fn the_id_of_an_erased_append_is_refused_whatever_the_payload() {
    simulated(1, async |mut world| {
        world.append(single(0, b"1984-02-29")).await;
        assert!(world.events[0].record.extensions.is_empty(), "a reader sees no salt");
        let guess = world.db.append_events(single(0, b"1990-01-01")).await;
        assert_matches!(guess, Err(AppendError::Duplicate { .. }));
        world.remove(Removal::Erase, |_| true).await;
        for _ in 0..2 {
            for payload in [b"1984-02-29", b"1990-01-01"] {
                let reused = world.db.append_events(single(0, payload)).await;
                assert_matches!(reused, Err(AppendError::Duplicate { .. }));
            }
            world.check_all().await;
        }
    });
}

#[test]
fn a_follower_reports_trimmed_events_and_continues_after_them() {
    simulated(1, async |mut world| {
        for id in 0..3 {
            world.append(single(id, b"x")).await;
        }
        world.remove(Removal::Trim, |_| true).await;
        let passed = Err(ReadError::PassedTrimmed { partition_id: PARTITION.get(), count: 3 });
        let followers =
            [world.db.follow_stream(stream(0), Uuid::nil(), 0), world.db.follow_all(|_| 0)];
        for (mut follower, id) in followers.into_iter().zip(3..) {
            assert_eq!(follower.next().await, passed);
            world.append(single(id, b"x")).await;
            assert_eq!(follower.next().await.unwrap().stream_version, 3);
        }
    });
}

#[test]
fn only_unsalted_content_of_one_to_three_bytes_is_too_short_to_redact() {
    simulated(1, async |mut world| {
        for (id, len) in (0..10).zip((0..5).cycle()) {
            world.db.set_salting(id >= 5);
            world.append(single(id, &b"abcd"[..len])).await;
        }
        world.remove(Removal::Erase, |_| true).await;
        world.check_all().await;
        let outlines =
            world.db.outline_stream(PARTITION, &stream(0), ReadRange::from(0, 10)).await.unwrap();
        let sizes = outlines.iter().map(|it| it.content_bytes).collect::<Vec<_>>();
        assert_eq!(sizes, [0, 1, 2, 3, 0, 0, 0, 0, 0, 0]);
        assert!(
            outlines.iter().all(|it| it.has_tombstone && it.is_too_short == (it.content_bytes > 0))
        );
    });
}

#[test]
fn erasure_is_pending_while_a_corrupt_frame_or_repair_leftover_may_contain_the_data() {
    simulated(1, async |mut world| {
        world.append(single(0, b"<secret 0> and more")).await;
        world.fill(40).await;
        world.host.make_dir(file("damaged"));
        world.host.put_file(file("damaged/0000000001-4096.copy.bin"), b"<secret 1>");
        assert!(world.host.flip_bit(file("0000000001.seg"), 4096 + 70, 1));
        world.remove(Removal::Erase, |_| true).await;
        assert!(!world.is_redacted().await);
        assert_eq!(world.secrets_on_disk(), [0], "the other events are redacted");
        assert!(world.host.flip_bit(file("0000000001.seg"), 4096 + 70, 1));
        assert!(world.is_redacted().await);
        for name in ["damaged/0000000001.seg", "damaged/0000000001-4096.bin"] {
            world.host.put_file(file(name), b"<secret 1>");
            world.remove(Removal::Erase, |_| true).await;
            assert!(!world.is_redacted().await);
            assert!(world.host.remove_file(file(name)), "only the operator deletes {name}");
        }
    });
}

#[test]
fn erased_content_is_hidden_from_reads_while_a_full_disk_blocks_redaction() {
    simulated(1, async |mut world| {
        world.fill(10).await;
        world.remove(Removal::Erase, |_| true).await;
        world.host.inject(Fault::Fill { free_bytes: 0 });
        assert!(!world.is_redacted().await);
        world.check_reads().await;
        world.host.inject(Fault::Free);
        world.check_all().await;
    });
}

#[test]
fn reads_fail_if_a_trim_log_record_is_corrupt_and_the_saved_trim_state_is_missing() {
    simulated(1, async |mut world| {
        world.fill(3).await;
        world.remove(Removal::Trim, |_| true).await;
        world.fill(40).await;
        world.close_and_verify().await;
        let image = world.host.durable_image(file("0000000001.seg")).unwrap();
        let note = image.windows(7).position(|it| it == b"trimmed").unwrap();
        assert!(world.host.flip_bit(file("0000000001.seg"), note as u64, 1));
        world.restart().await;
        world.check_reads().await;
        world.db.close().await;
        assert!(world.host.remove_file(file("removals")));
        world.restart().await;
        assert_matches!(world.db.load_stream(&stream(0)).await, Err(ReadError::Damaged { .. }));
    });
}

#[test]
fn an_erasure_in_a_compacted_segment_waits_for_space_instead_of_filling_the_disk() {
    simulated(1, async |mut world| {
        trim_most(&mut world).await;
        world.idle().await;
        world.remove(Removal::Erase, |it| it.stream_version == 0).await;
        world.host.inject(Fault::Fill { free_bytes: 8192 });
        world.host.crash_at(CrashPoint::Mark("redaction.in_compacted", 1), CrashKind::Kill);
        assert_eq!(world.host.until_crash(world.is_redacted()).await, Some(false));
        world.host.inject(Fault::Free);
        assert_eq!(world.host.until_crash(world.is_redacted()).await, None);
        world.restart().await;
        world.check_all().await;
    });
}

#[test]
fn adjacent_blocks_of_a_compacted_segment_are_fetched_in_one_disk_read() {
    // Each frame gets a block of its own, and every read misses the page cache.
    let config = SimConfig {
        least_knobs: &["compaction.block_bytes"],
        cache_miss_permille: 1000,
        ..SimConfig::default()
    };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let mut world = World::new(host, 1).await;
        trim_most(&mut world).await;
        world.idle().await;
        assert!(world.host.current_image(file("0000000001.seg")).unwrap().starts_with(b"SIERRCMP"));
        // Wait half a second, so that the background tasks, which use the disk on each whole second, do not affect the
        // count of disk operations below.
        world.io.sleep(std::time::Duration::from_millis(500)).await;
        let before = world.host.disk_op_count();
        let start = LogPlace { bucket_id: 0, segment: 1, offset: 4096, index: 2 };
        assert!(world.db.frames_at(start).await.unwrap().bytes.len() > 50_000);
        // One read fetches the page of the block table, and one all the blocks.
        assert_eq!(world.host.disk_op_count() - before, 2);
    });
}

#[test]
fn a_corrupt_block_table_is_rewritten_during_the_grace_period_of_a_trim() {
    simulated(1, async |mut world| {
        trim_most(&mut world).await;
        world.idle().await;
        world.remove(Removal::Trim, |_| true).await;
        let head = world.host.durable_image(file("0000000001.seg")).unwrap();
        let table = u64::from_le_bytes(head[16..24].try_into().unwrap());
        assert!(world.host.flip_bit(file("0000000001.seg"), table, 1));
        world.idle().await;
        world.db.scrub_now();
        world.close_and_verify().await;
    });
}

#[test]
fn the_active_segments_secondary_index_is_saved_again_after_a_compaction_has_deleted_it() {
    let config = SimConfig { least_knobs: &["secondary.save_bytes"], ..SimConfig::default() };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let mut world = World::new(host, 1).await;
        trim_most(&mut world).await;
        world.io.sleep(GRACE).await;
        assert!(world.host.mark_hits("secondary.purged") > 0);
        assert!(world.host.current_image(file("unsealed.sdx")).is_some());
    });
}
