//! Backups in object storage.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use sierradb::backup::{BackupError, Location, Report, inspect};
use sierradb::internal::removal::Removal;
use sierradb_io::sim::{Knobs, SimConfig};
use sierradb_io::{Object, ObjectFut, Objects, Precondition, Revision};
use tokio::sync::Notify;

use super::compression::append_text;
use super::pruning::{ONLY_NEWEST, run, trim_all};
use super::simulated;
use super::world::World;

#[derive(Debug, Clone, Default)]
struct MemoryStore {
    objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
    /// Whether the upload of a piece never gets a reply.
    stalls: bool,
}

fn tag_of(bytes: &Bytes) -> String {
    xxhash_rust::xxh3::xxh3_64(bytes).to_string()
}

/// Replies after other tasks have had a turn.
fn reply<'a, T: Send + 'a>(value: T) -> ObjectFut<'a, T> {
    Box::pin(async {
        tokio::task::yield_now().await;
        Ok(value)
    })
}

impl Objects for MemoryStore {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> ObjectFut<'a, Option<Object>> {
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        reply(self.all().get(key).map(|all| {
            let [start, end] = [start, end].map(|it| usize::try_from(it).unwrap().min(all.len()));
            Object { bytes: all.slice(start..end), tag: tag_of(all) }
        }))
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        bytes: Bytes,
        precondition: Precondition,
    ) -> ObjectFut<'a, Option<Revision>> {
        if self.stalls && key.ends_with(".seg") {
            self.all().insert(key.to_owned(), bytes);
            return Box::pin(std::future::pending());
        }
        let current = self
            .all()
            .get(key)
            .map_or(Precondition::Absent, |it| Precondition::Matches(tag_of(it)));
        reply([Precondition::Any, current].contains(&precondition).then(|| {
            self.all().insert(key.to_owned(), bytes.clone());
            Revision { tag: tag_of(&bytes), is_versioned: false }
        }))
    }

    fn list<'a>(&'a self, folder: &'a str, limit: usize) -> ObjectFut<'a, Vec<(String, u64)>> {
        let all = self.all().clone().into_iter().filter(|(key, _)| key.starts_with(folder));
        reply(all.take(limit).map(|(key, bytes)| (key, bytes.len() as u64)).collect())
    }

    fn delete<'a>(&'a self, key: &'a str) -> ObjectFut<'a, ()> {
        self.all().remove(key);
        reply(())
    }
}

impl MemoryStore {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.objects.lock().unwrap()
    }

    fn pieces(&self) -> Vec<String> {
        self.all().keys().filter(|it| it.ends_with(".seg")).cloned().collect()
    }

    async fn at<T>(&self, work: impl AsyncFnOnce(Location<'_>) -> T) -> T {
        let objects: Arc<dyn Objects> = Arc::new(self.clone());
        work(Location::Objects { url: Path::new("s3://bucket"), objects: &objects }).await
    }

    async fn back_up(&self, world: &World, keep: Option<Duration>) -> Vec<Report> {
        self.at(async |it| run(world, it, keep, 0).await.unwrap()).await
    }

    /// Runs a backup that copies a segment every 0.6 s.
    async fn back_up_slowly(&self, world: &World) -> Result<Vec<Report>, BackupError> {
        self.at(async |it| run(world, it, None, 100_000).await).await
    }

    async fn check(&self, world: &World) {
        assert_eq!(
            self.at(async |it| inspect(&world.io, it, &mut |_| {}).await.unwrap().corrupt).await,
            []
        );
    }
}

fn repairs(reports: &[Report]) -> usize {
    reports.iter().filter(|it| matches!(it, Report::Repaired(_))).count()
}

#[test]
fn a_folder_marker_and_the_test_object_of_a_killed_run_count_as_an_empty_prefix() {
    simulated(1, async |mut world| {
        let store = MemoryStore::default();
        store.all().extend([("folder".into(), Bytes::new()), ("write-test".into(), "test".into())]);
        append_text(&mut world, 1).await;
        store.back_up(&world, None).await;
        store.check(&world).await;
    });
}

#[test]
fn the_small_pieces_of_frequent_runs_become_one_when_their_segment_is_full() {
    simulated(1, async |mut world| {
        let store = MemoryStore::default();
        for (events, pieces) in [(1, 1), (1, 2), (6, 3), (1, 4), (1, 5), (3, 6), (3, 2)] {
            append_text(&mut world, events).await;
            assert_eq!(repairs(&store.back_up(&world, None).await), 0);
            assert_eq!(store.pieces().len(), pieces, "with {} events", world.events.len());
        }
        store.check(&world).await;
    });
}

#[test]
fn a_corrupt_piece_that_a_merge_finds_is_repaired_in_the_same_run() {
    let config = SimConfig { least_knobs: &["backup.reread_bytes"], ..SimConfig::default() };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let (mut world, store) = (World::new(host, 1).await, MemoryStore::default());
        append_text(&mut world, 46).await;
        store.back_up(&world, None).await;
        let key = store.pieces().pop().unwrap();
        let mut bytes = store.all()[&key].to_vec();
        bytes[4_110] ^= 1;
        store.all().insert(key, bytes.into());
        append_text(&mut world, 15).await; // fills the segment
        assert_eq!(repairs(&store.back_up(&world, None).await), 1);
        store.check(&world).await;
    });
}

#[test]
fn a_superseded_run_deletes_its_uploads() {
    simulated(1, async |mut world| {
        let store = MemoryStore::default();
        append_text(&mut world, 50).await;
        let mut slow = pin!(store.back_up_slowly(&world));
        assert!(world.io.timeout(Duration::from_millis(100), &mut slow).await.is_none());
        store.back_up(&world, None).await;
        let listed = store.pieces();
        assert_matches!(slow.await, Err(BackupError::Superseded { .. }));
        assert_eq!(store.pieces(), listed);
    });
}

#[test]
fn a_check_continues_with_the_pieces_that_a_run_has_replaced_meanwhile() {
    simulated(1, async |mut world| {
        let (store, started, io) = (MemoryStore::default(), Notify::new(), world.io.clone());
        world.fill(90).await;
        store.back_up(&world, None).await;
        let check =
            pin!(store.at(async |it| inspect(&io, it, &mut |_| started.notify_one()).await));
        let Either::Right((_, check)) = select(check, Box::pin(started.notified())).await else {
            panic!("no progress")
        };
        world.remove(Removal::Erase, |_| true).await;
        store.back_up(&world, None).await;
        assert_eq!(check.await.unwrap().corrupt, []);
    });
}

#[test]
fn pruning_is_completed_after_a_kill_that_follows_its_last_write_of_the_state() {
    simulated(1, async |mut world| {
        let store = MemoryStore::default();
        world.fill(90).await;
        store.back_up(&world, None).await;
        trim_all(&mut world).await;
        let size = || store.all().values().map(Bytes::len).sum::<usize>();
        let (before, state) = (size(), || store.all().get("buckets/00000/pruning").cloned());
        let (mut killed, mut states) = (Box::pin(store.back_up(&world, ONLY_NEWEST)), vec![None]);
        std::future::poll_fn(|context| {
            assert!(killed.as_mut().poll(context).is_pending());
            states.push(state());
            states.dedup();
            if states.len() == 3 { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
        })
        .await;
        drop(killed);
        store.back_up(&world, ONLY_NEWEST).await;
        assert!(size() < before / 2);
    });
}

#[test]
fn frames_of_an_interrupted_run_are_dropped_if_the_database_has_lost_them() {
    let config = SimConfig { least_knobs: &["backup.save_ms"], ..SimConfig::default() };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let (mut world, store) = (World::new(host, 1).await, MemoryStore::default());
        append_text(&mut world, 2).await;
        store.back_up(&world, None).await;
        let saved = world.copy_files();
        append_text(&mut world, 80).await;
        let limit = Duration::from_millis(1_500);
        assert!(world.io.timeout(limit, store.back_up_slowly(&world)).await.is_none());
        world.roll_back(&saved).await;
        append_text(&mut world, 3).await;
        assert_eq!(repairs(&store.back_up(&world, None).await), 0);
        assert_eq!(store.pieces().len(), 2);
        store.check(&world).await;
    });
}

#[test]
fn a_segment_above_the_size_limit_of_a_piece_is_split() {
    Knobs::Least.apply_during(|| {
        simulated(1, async |mut world| {
            let store = MemoryStore::default();
            append_text(&mut world, 12).await;
            store.back_up(&world, None).await;
            assert_eq!(store.pieces().len(), 2);
            store.check(&world).await;
        })
    });
}

#[test]
fn at_most_three_uploads_are_in_flight() {
    simulated(1, async |mut world| {
        let store = MemoryStore { stalls: true, ..MemoryStore::default() };
        append_text(&mut world, 100).await;
        let run = world.io.timeout(Duration::from_secs(5), store.back_up(&world, None));
        assert!(run.await.is_none());
        assert_eq!(store.pieces().len(), 3);
    });
}
