//! Tests that searches and append conditions agree with a full scan of the log, whether the secondary index is intact,
//! missing, stale or corrupt.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::assert_matches;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{
    AppendError, Condition, DatabaseOptions, EventRecord, Extension, Filter, Key, NewEvent,
    PartitionId, Problem, ReadError, ReadRange, Search, Selector, StreamId, Transaction,
};
use sierradb_io::sim::{Fault, SimHost, run, search_size};
use sierradb_io::{Io, Prng};

use crate::support::{boot_and_open, new_event, no_reserve_options, verify_dir};

const PARTITION: PartitionId = PartitionId::new(0);
const DIR: &str = "/data/buckets/00000";
const UNSEALED: &str = "/data/buckets/00000/unsealed.sdx";
/// A stream id that is longer than the part which the secondary index knows.
const SCHOOL: &str = "school_of_music_and_dance";
const KEYS: [&str; 3] = ["order-1", SCHOOL, "plain"];

struct Store {
    io: Io,
    db: Engine,
    draws: Prng,
}

impl Store {
    async fn open(host: &SimHost, seed: u64) -> Self {
        Self::with_cache(host, seed, 0).await
    }

    async fn with_cache(host: &SimHost, seed: u64, cache_capacity_bytes: u64) -> Self {
        let options = DatabaseOptions { cache_capacity_bytes, ..no_reserve_options() };
        let (io, db) = boot_and_open(host, options).await;
        Self { io, db, draws: Prng::new(seed) }
    }

    async fn wait_for_indexes(&self) {
        self.io.sleep(Duration::from_secs(30)).await;
    }

    /// Returns a random number up to `limit`, strongly biased towards small ones.
    fn skewed(&mut self, limit: u64) -> u64 {
        let limit = self.draws.between(0, limit);
        let limit = self.draws.between(0, limit);
        self.draws.between(0, limit)
    }

    /// Returns a random transaction. It uses more distinct event names and stream categories than a segment's secondary
    /// index can assign codes to.
    fn transaction(&mut self, payload_len: usize) -> Transaction {
        let key_name = *self.draws.pick(&KEYS).unwrap();
        let events: Vec<_> = (0..=self.skewed(4))
            .map(|_| {
                let other = format!("c{}-{key_name}", self.skewed(200));
                let stream = if self.draws.between(0, 1) == 0 { key_name } else { &other };
                let id = self.draws.between(1, u64::MAX - 1);
                let (name, timestamp) =
                    (format!("N{}", self.skewed(3_000)), self.draws.between(0, 1_000) * 1_000_000);
                NewEvent { event_name: name, timestamp, ..event(id, stream, payload_len) }
            })
            .collect();
        let (count, key) = (events.len(), key(key_name).uuid());
        let mut transaction = Transaction::new(key, key, events).unwrap();
        for position in 0..count {
            for kind in
                ["a", "b"].into_iter().take(usize::try_from(self.draws.between(0, 2)).unwrap())
            {
                transaction = tagged(transaction, position, &format!("{kind}{}", self.skewed(60)));
            }
        }
        transaction
    }

    async fn fill(&mut self, transactions: u64, payload_len: usize) {
        for _ in 0..transactions {
            let transaction = self.transaction(payload_len);
            self.db.append_events(transaction).await.unwrap();
        }
    }

    fn selector(&mut self) -> Selector {
        let mut selector = Selector::new();
        for _ in 0..=self.skewed(4) {
            selector = match self.draws.between(0, 4) {
                0 => selector.name(format!("N{}", self.skewed(3_000))),
                1 => selector.prefix(format!("c{}-", self.skewed(200))),
                2 => selector.prefix(*self.draws.pick(&["c1", "order-", "plain", "s"]).unwrap()),
                3 => selector.tag(format!("a{}", self.skewed(80))),
                _ => selector.tag(format!("b{}", self.skewed(80))),
            };
        }
        selector
    }

    async fn all(&self) -> Vec<EventRecord> {
        let range = ReadRange { max_bytes: usize::MAX, ..ReadRange::from(0, usize::MAX) };
        self.db.read_partition(PARTITION, range).await.unwrap().events
    }

    async fn found(&self, search: &Search, mut range: ReadRange) -> Result<Vec<u64>, ReadError> {
        let mut found = Vec::new();
        loop {
            let page = self.db.search(PARTITION, search, range).await?;
            assert!(page.events.len() <= range.max_events);
            found.extend(page.events.iter().map(|event| event.partition_sequence));
            if !page.has_more {
                return Ok(found);
            }
            assert!(page.next > range.start, "a search makes progress");
            range.start = page.next;
        }
    }

    async fn check_searches(&mut self, count: u64) {
        let all = self.all().await;
        for _ in 0..count {
            let mut filter = (0..self.draws.between(0, 3))
                .fold(Filter::default(), |filter, _| filter.or(self.selector()));
            filter.since_ms = (self.draws.between(0, 3) == 0).then(|| 1_001 - self.skewed(1_000));
            let named = key(self.draws.pick(&KEYS).unwrap());
            let key = [None, Some(Key::Uuid(named.uuid())), Some(named)];
            let key = self.draws.pick(&key).unwrap().clone();
            let start = self.skewed(all.len() as u64 + 2);
            let max_events = *self.draws.pick(&[7, 100, 10_000]).unwrap();
            let end = all.len() as u64 - self.skewed(200);
            let range = ReadRange { end, ..ReadRange::from(start, max_events) };
            let is_wanted = |event: &&EventRecord| {
                (range.start..=range.end).contains(&event.partition_sequence)
                    && key.as_ref().is_none_or(|key| key.uuid() == event.partition_key)
                    && event.timestamp_ns >= filter.since_ms.unwrap_or(0) * 1_000_000
                    && (filter.alternatives.is_empty()
                        || filter.alternatives.iter().any(|it| is_selected(it, event)))
            };
            let expected: Vec<_> =
                all.iter().filter(is_wanted).map(|event| event.partition_sequence).collect();
            let search =
                key.clone().into_iter().fold(Search::new(filter.clone()), Search::with_key);
            assert_eq!(self.found(&search, range).await.unwrap(), expected, "{search:?} {range:?}");
            let firsts = all.iter().filter(is_wanted).filter(|event| event.stream_version == 0);
            let firsts: Vec<_> = firsts.map(|event| event.partition_sequence).collect();
            assert_eq!(self.found(&search.only_first_events(), range).await.unwrap(), firsts);
        }
    }

    /// Returns the number of pages and frames read when searching the whole partition.
    async fn reads(&self, search: &Search) -> u64 {
        let before = self.db.stats().cache.misses;
        self.found(search, ReadRange::from(0, 1_000)).await.unwrap();
        self.db.stats().cache.misses - before
    }
}

fn key(name: &str) -> Key {
    Key::Name(StreamId::new(name).unwrap())
}

fn event(id: u64, stream: &str, payload_len: usize) -> NewEvent {
    NewEvent { event_name: "Rare".into(), ..new_event(id.into(), stream, vec![7; payload_len]) }
}

fn tagged(transaction: Transaction, position: usize, tag: &str) -> Transaction {
    transaction.with_extension(position, &Extension::Tag(tag.to_owned())).unwrap()
}

/// Returns a transaction for the partition key `users` that appends an event with `tag`, on condition that no event has
/// that tag yet.
fn claim(id: u64, tag: &str) -> Transaction {
    let key = key("users").uuid();
    let transaction =
        tagged(Transaction::new(key, key, [event(id, &format!("user-{id}"), 9)]).unwrap(), 0, tag);
    transaction
        .with_conditions(&[Condition::Absent { selector: Selector::new().tag(tag), from: 0 }])
        .unwrap()
}

fn is_selected(selector: &Selector, event: &EventRecord) -> bool {
    (selector.names.is_empty() || selector.names.contains(&event.event_name))
        && (selector.prefixes.is_empty()
            || selector.prefixes.iter().any(|it| event.stream_id.starts_with(it)))
        && selector.tags.iter().all(|tag| event.tags().any(|it| it == tag))
}

fn secondary_files(host: &SimHost) -> Vec<String> {
    let paths = host.files().into_iter().map(|(path, _)| path.to_string_lossy().into_owned());
    paths.filter(|path| path.contains(".sdx") && path != UNSEALED).collect()
}

async fn problems(host: &SimHost) -> Vec<Problem> {
    let report = verify_dir(&host.boot(), "/data").await;
    report.findings.into_iter().map(|finding| finding.problem).collect()
}

#[test]
fn search_results_match_a_full_scan_with_and_without_the_secondary_index() {
    run(1, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.fill(8_000, 0).await;
        store.wait_for_indexes().await;
        assert!(store.db.stats().buckets[0].sealed > 16);
        store.check_searches(search_size(15, 60)).await;
        store.db.close().await;
        assert_eq!(problems(&host).await, []);

        let files = secondary_files(&host);
        assert_eq!(files.iter().filter(|path| path.contains('-')).count(), 1, "{files:?}");
        let images: Vec<_> = files.iter().map(|path| host.durable_image(path)).collect();
        files.iter().for_each(|path| assert!(host.remove_file(path)));
        let mut store = Store::with_cache(&host, 2, 1 << 20).await;
        store.check_searches(search_size(3, 10)).await;
        store.wait_for_indexes().await;
        let rebuilt = files.iter().map(|path| host.durable_image(path));
        assert!(rebuilt.eq(images), "a scan builds the same files");
        store.fill(20, 0).await;
        store.check_searches(search_size(8, 30)).await;
    });
}

#[test]
fn conditions_take_earlier_in_flight_appends_into_account() {
    run(2, |host| async move {
        let mut refused = 0;
        for round in 0..6 {
            let mut store = Store::open(&host, round).await;
            let end = store.all().await.len() as u64;
            let mut writes = Vec::new();
            for _ in 0..150 {
                let conditions: Vec<_> = (0..store.draws.between(0, 2))
                    .map(|_| (store.selector(), end - store.skewed(end)))
                    .collect();
                let absent = |(selector, from): &(Selector, u64)| Condition::Absent {
                    selector: selector.clone(),
                    from: *from,
                };
                let checked: Vec<_> = conditions.iter().map(absent).collect();
                let transaction = store.transaction(1_000).with_conditions(&checked).unwrap();
                writes.push((transaction, conditions));
            }
            let appends = writes.iter().map(|(it, _)| store.db.append_events(it.clone()));
            let results = futures_util::future::join_all(appends).await;
            let (all, mut place) = (store.all().await, end);
            for ((transaction, conditions), result) in writes.iter().zip(results) {
                let breaks = |event: &EventRecord| {
                    let sequence = event.partition_sequence;
                    event.partition_key == transaction.partition_key()
                        && conditions.iter().any(|(it, from)| {
                            (*from..place).contains(&sequence) && is_selected(it, event)
                        })
                };
                match result {
                    Ok(result) => {
                        assert!(!all.iter().any(breaks), "{conditions:?}");
                        assert_eq!(result.first_partition_sequence, place);
                        place = result.last_partition_sequence + 1;
                    }
                    Err(AppendError::ConditionFailed { sequence, .. }) => {
                        assert!(breaks(&all[usize::try_from(sequence).unwrap()]));
                        refused += 1;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            assert_eq!(place, all.len() as u64);
            store.db.close().await;
        }
        assert!((100..800).contains(&refused), "{refused}");
    });
}

#[test]
fn all_conditions_of_a_write_are_checked_in_one_pass() {
    run(8, |host| async move {
        // With small blocks, each frame counts as a read.
        let options = DatabaseOptions {
            cache_capacity_bytes: 0,
            cache_block_bytes: 4096,
            ..no_reserve_options()
        };
        let (io, db) = boot_and_open(&host, options).await;
        let mut store = Store { io, db, draws: Prng::new(1) };
        store.fill(150, 3_000).await;
        store.wait_for_indexes().await;
        let end = store.all().await.len() as u64;
        // The secondary index cannot tell these prefixes from the stream `SCHOOL`.
        let unindexed = |nth: u64, from| Condition::Absent {
            selector: Selector::new().prefix(format!("{SCHOOL}{nth}")),
            from,
        };
        let reads = async |conditions: Vec<Condition>| {
            let (before, key) = (store.db.stats().cache.misses, key(SCHOOL).uuid());
            let write = Transaction::new(key, key, [event(before + 1, SCHOOL, 9)]).unwrap();
            store.db.append_events(write.with_conditions(&conditions).unwrap()).await.unwrap();
            store.db.stats().cache.misses - before
        };
        let one = reads(vec![unindexed(0, 0)]).await;
        let many = reads((0..64).map(|nth| unindexed(nth, nth)).collect()).await;
        assert!(
            one >= 100 && many <= one + one / 4,
            "{one} reads for one condition, {many} for 64"
        );

        // The indexed condition starts at sequence 0, but that must not make the unindexed condition scan from 0 too.
        let tagged = Condition::Absent { selector: Selector::new().tag("none"), from: 0 };
        let mixed = reads(vec![tagged, unindexed(0, end)]).await;
        assert!(mixed <= one / 3, "{mixed} reads, and {one} for the whole key");
    });
}

#[test]
fn append_fails_with_a_slow_conditions_error_if_its_condition_check_times_out() {
    run(9, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.fill(60, 3_000).await;
        store.wait_for_indexes().await;
        let key = key(SCHOOL).uuid();
        let write = |id| Transaction::new(key, key, [event(id, SCHOOL, 9)]).unwrap();
        let unindexed =
            [Condition::Absent { selector: Selector::new().prefix(format!("{SCHOOL}x")), from: 0 }];
        host.inject(Fault::Stall(Duration::from_secs(20)));
        let (checked, behind) = tokio::join!(
            store.db.append_events(write(1).with_conditions(&unindexed).unwrap()),
            store.db.append_events(write(2))
        );
        let slow = Err(AppendError::SlowConditions { partition_id: 0 });
        assert_eq!((checked, behind), (slow.clone(), slow));
        store.wait_for_indexes().await;
        let retried = store.db.append_events(write(1).with_conditions(&unindexed).unwrap()).await;
        assert!(!retried.unwrap().duplicate);
    });
}

#[test]
fn retried_conditional_write_is_deduplicated_without_rechecking_its_conditions() {
    run(3, |host| async move {
        let store = Store::open(&host, 1).await;
        let (first, again) = tokio::join!(
            store.db.append_events(claim(1, "ada")),
            store.db.append_events(claim(1, "ada"))
        );
        assert_eq!((first.unwrap().duplicate, again.unwrap().duplicate), (false, true));
        assert!(store.db.append_events(claim(1, "ada")).await.unwrap().duplicate);
        let late = [Condition::Absent { selector: Selector::new(), from: 2 }];
        let refused = store.db.append_events(claim(2, "bob").with_conditions(&late).unwrap()).await;
        assert_eq!(refused, Err(AppendError::BeyondEnd { partition_id: 0, from: 2 }));
    });
}

#[test]
fn search_for_a_rare_name_tag_or_key_does_not_scan_the_log() {
    run(4, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(300, 3_000).await;
        store.wait_for_indexes().await;
        let sealed = store.db.stats().buckets[0].sealed;
        assert!((17..32).contains(&sealed), "{sealed}");
        let by_key = Search::new(Filter::default()).with_key(key("users"));
        for search in [Search::new(Selector::new().tag("ada")), by_key] {
            let reads = store.reads(&search).await;
            assert!(reads <= sealed - 16 + 4, "one page per file, and the event");
        }
        let rare = Search::new(Selector::new().name("Rare"));
        assert!(store.reads(&rare).await <= 4, "other segments lack the name");
    });
}

#[test]
fn search_for_a_rare_prefix_does_not_scan_the_log() {
    run(4, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(100, 3_000).await;
        store.wait_for_indexes().await;
        for (prefix, expected) in [("u", &[0][..]), ("user-1", &[0]), ("order-2", &[]), ("d", &[])]
        {
            let search = Search::new(Selector::new().prefix(prefix));
            assert_eq!(store.found(&search, ReadRange::from(0, 9)).await.unwrap(), expected);
            assert!(store.reads(&search).await <= 4 * expected.len() as u64, "{prefix}");
        }
    });
}

#[test]
fn search_for_first_events_reads_no_other_frames() {
    run(1, |host| async move {
        let (store, key) = (Store::with_cache(&host, 1, 1 << 20).await, key("plain").uuid());
        for nth in 0..1_000 {
            let event = event(nth + 1, &format!("stream-{}", nth / 250), 300);
            store.db.append_events(Transaction::new(key, key, [event]).unwrap()).await.unwrap();
        }
        store.wait_for_indexes().await;
        assert!(store.db.stats().buckets[0].sealed > 3);
        let search = Search::new(Filter::default()).only_first_events();
        let all = ReadRange::from(0, 100);
        assert_eq!(store.found(&search, all).await.unwrap(), [0, 250, 500, 750]);
        let found = store.db.search(PARTITION, &search, all).await.unwrap();
        assert!(
            !found.has_more && found.scanned_bytes < 1_000 * 300 / 5,
            "{}",
            found.scanned_bytes
        );
    });
}

#[test]
fn search_finds_many_scattered_matches() {
    run(1, |host| async move {
        let (store, key) = (Store::open(&host, 1).await, key("plain").uuid());
        let firsts: Vec<u64> = (0..70).map(|nth| 8 * nth).collect();
        for first in &firsts {
            let events: Vec<_> = (1..=8).map(|nth| event(first + nth, "plain", 10)).collect();
            let transaction = Transaction::new(key, key, events).unwrap();
            store.db.append_events(tagged(transaction, 0, "first")).await.unwrap();
        }
        store.wait_for_indexes().await;
        let search = Search::new(Selector::new().tag("first"));
        assert_eq!(store.found(&search, ReadRange::from(0, 100)).await.unwrap(), firsts);
    });
}

#[test]
fn corrupt_secondary_index_is_detected_and_rebuilt_without_affecting_searches() {
    run(5, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(300, 3_000).await;
        store.wait_for_indexes().await;
        store.db.close().await;
        for name in ["0000000001.sdx", "0000000001-0000000016.sdx"] {
            let path = format!("{DIR}/{name}");
            let intact = host.durable_image(&path).unwrap();
            for page in 0..intact.len() as u64 / 4096 {
                assert!(host.flip_bit(&path, page * 4096 + 9, 1));
                let found = problems(&host).await;
                assert_matches!(&found[..], [Problem::SecondaryIndex { file, .. }] if file == name,
                    "{found:?}");
                let mut store = Store::open(&host, page).await;
                let refused = store.db.append_events(claim(2, "ada")).await;
                assert_matches!(refused, Err(AppendError::ConditionFailed { sequence: 0, .. }));
                store.check_searches(3).await;
                store.db.scrub_now();
                store.wait_for_indexes().await;
                assert!(host.durable_image(&path).unwrap() == intact, "{name}, page {page}");
                store.db.close().await;
            }
        }
    });
}

#[test]
fn secondary_index_file_built_from_another_segment_is_ignored() {
    run(6, |host| async move {
        let path = format!("{DIR}/0000000001.sdx");
        let mut store = Store::open(&host, 1).await;
        store.fill(30, 3_000).await;
        store.wait_for_indexes().await;
        store.db.close().await;
        let stale = host.durable_image(&path).unwrap();
        host.files().iter().for_each(|(path, _)| assert!(host.remove_file(path)));

        let mut store = Store::open(&host, 2).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(30, 3_000).await;
        store.wait_for_indexes().await;
        store.db.close().await;
        host.put_file(&path, &stale);
        assert_eq!(problems(&host).await, []);
        let store = Store::open(&host, 3).await;
        let refused = store.db.append_events(claim(2, "ada")).await;
        assert_matches!(refused, Err(AppendError::ConditionFailed { .. }));
        assert_eq!(host.mark_hits("secondary.stale"), 1);
    });
}

#[test]
fn secondary_index_of_the_active_segment_is_reloaded_after_a_restart() {
    run(8, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(60, 0).await;
        store.db.close().await;
        let older = host.durable_image(UNSEALED).unwrap();

        // These commits arrive while the index is being restored.
        let mut store = Store::open(&host, 2).await;
        store.db.append_events(claim(2, "bob")).await.unwrap();
        store.fill(60, 0).await;
        store.wait_for_indexes().await;
        store.db.close().await;
        let whole = host.durable_image(UNSEALED).unwrap();
        assert_eq!(host.mark_hits("secondary.loaded"), 1);

        // Test an outdated index file, as a crash leaves, and a corrupt file, which forces a scan of the whole segment.
        let mut corrupt = whole.clone();
        corrupt[9] ^= 1;
        for (file, loads) in [(&older, 2), (&corrupt, 2)] {
            host.put_file(UNSEALED, file);
            let mut store = Store::open(&host, 3).await;
            store.wait_for_indexes().await;
            assert_eq!(store.db.stats().buckets[0].sealed, 0);
            assert_eq!(host.mark_hits("secondary.loaded"), loads);
            for tag in ["ada", "bob"] {
                let search = Search::new(Selector::new().tag(tag));
                assert_eq!(store.found(&search, ReadRange::from(0, 9)).await.unwrap().len(), 1);
            }
            store.check_searches(10).await;
            store.db.close().await;
            assert!(host.durable_image(UNSEALED).unwrap() == whole);
        }
    });
}

#[test]
fn active_segment_ignores_a_saved_secondary_index_from_another_database() {
    run(9, |host| async move {
        let store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "bob")).await.unwrap();
        store.db.close().await;
        let stale = host.durable_image(UNSEALED).unwrap();
        host.files().iter().for_each(|(path, _)| assert!(host.remove_file(path)));

        let store = Store::open(&host, 2).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.db.close().await;
        host.put_file(UNSEALED, &stale);
        let store = Store::open(&host, 3).await;
        store.wait_for_indexes().await;
        let refused = store.db.append_events(claim(2, "ada")).await;
        assert_matches!(refused, Err(AppendError::ConditionFailed { .. }));
        assert_eq!(host.mark_hits("secondary.loaded"), 0);
    });
}

#[test]
fn conditional_write_reports_corruption_only_if_the_corrupt_event_could_match() {
    run(7, |host| async move {
        let mut store = Store::open(&host, 1).await;
        store.db.append_events(claim(1, "ada")).await.unwrap();
        store.fill(30, 3_000).await;
        store.wait_for_indexes().await;
        let segment = format!("{DIR}/0000000001.seg");
        let image = host.durable_image(&segment).unwrap();
        let first_frame =
            image.iter().skip(4096).position(|byte| *byte != 0).unwrap() as u64 + 4096;
        assert!(host.flip_bit(&segment, first_frame + 80, 1));
        let refused = store.db.append_events(claim(2, "ada")).await;
        assert_matches!(refused, Err(AppendError::Read(ReadError::Damaged { .. })));
        store.db.append_events(claim(3, "bob")).await.unwrap();
    });
}
