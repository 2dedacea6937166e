//! Opens a copied data directory as an embedded database, to append events or read them back.

use std::collections::BTreeMap;
use std::time::Duration;

use sierradb::id::{default_partition_key, uuid_v7_with_partition_hash_in};
use sierradb::internal::Engine;
use sierradb::{
    DatabaseOptions, EventRecord, ExpectedVersion, Extension, NewEvent, OpenError, PartitionId,
    Preallocate, ReadRange, StreamId, Transaction,
};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_ok};
use super::directory::{Directory, to_u64, to_usize};
use super::formats::{Log, ManifestSizes};
use super::removals;
use super::test_bench::{TestBench, dir};
use crate::history::SeenEvent;
use crate::oracle::notes::{manifest_flags, needed_flags};
use crate::violation::{CheckResult, require};
use crate::workload::convert;

/// Marker text in the payloads, metadata and tags of this role's events. It must not appear in a redacted export.
pub(super) const SECRET: &str = "top secret!";

/// Time for the store to seal its segments and merge their index files.
const SEAL_TIME: Duration = Duration::from_millis(300);

/// The time within which an idle store writes its checkpoints and its `ends` file (the recorded end of each log).
const CHECKPOINT_TIME: Duration = Duration::from_secs(6);

/// The maximum number of streams per bucket that are looked up individually.
const CHECKED_STREAMS: usize = 12;

pub(super) fn options(sizes: ManifestSizes) -> DatabaseOptions {
    DatabaseOptions {
        partition_count: sizes.partitions,
        bucket_count: sizes.buckets,
        segment_size_bytes: sizes.segment_bytes,
        min_free_bytes: 0,
        preallocate: Preallocate::Reserve,
        ..DatabaseOptions::default()
    }
}

pub(super) async fn open(bench: &TestBench, sizes: ManifestSizes) -> Result<Engine, OpenError> {
    Engine::open_with(bench.io.clone(), dir(), options(sizes)).await
}

/// Appends to every bucket, and enough to one of them that it has several segments. Then closes or kills the database, and
/// returns its files.
pub(super) async fn populate(
    bench: &mut TestBench,
    sizes: ManifestSizes,
) -> CheckResult<Directory> {
    let database = ensure_ok("open/failed", open(bench, sizes).await)?;
    let key = |partition| uuid_v7_with_partition_hash_in(&bench.io, partition);
    let keys: Vec<Uuid> = (0..sizes.partitions).map(key).collect();
    let buckets = usize::from(sizes.buckets);
    for key in keys.iter().take(buckets) {
        append(bench, &database, "", *key, 100).await?;
    }
    let bucket = to_usize(bench.rng.below(to_u64(buckets)));
    let busy: Vec<Uuid> = keys.into_iter().skip(bucket).step_by(buckets).collect();
    let loads = [(5, 100), (30, 300), (40, 4_500), (70, 4_500), (110, 4_500)];
    let (count, max_len) = bench.rng.pick(&loads).copied().unwrap_or_default();
    let is_killed = bench.rng.chance(1, 4);
    for left in (0..count).rev() {
        if is_killed && left == 3 {
            bench.io.sleep(CHECKPOINT_TIME).await;
        }
        let key = bench.rng.pick(&busy).copied().unwrap_or_default();
        append(bench, &database, "", key, max_len).await?;
        if left % 16 == 0 {
            resize_caches(bench, &database)?;
        }
    }
    bench.io.sleep(SEAL_TIME).await;
    if !is_killed {
        database.close().await;
    }
    bench.host.kill();
    Ok(bench.snapshot())
}

/// Changes the memory limits of the running database, and checks that its caches shrink to fit.
fn resize_caches(bench: &mut TestBench, database: &Engine) -> CheckResult {
    let mut size = || bench.rng.pick(&[0, 256, 4 << 10, 1 << 20]).copied().unwrap_or(0);
    let (heads, filters, streams) = (size(), size(), size());
    database.set_head_memory(heads);
    database.set_filter_memory(filters);
    let stats = database.index_stats();
    ensure!(stats.head_bytes <= heads, "memory/heads", "the limit is {heads}, but {stats:?}");
    database.set_stream_cache_memory(streams);
    let stats = database.stream_cache_stats();
    ensure!(stats.bytes <= streams, "memory/streams", "the limit is {streams}, but {stats:?}");
    Ok(())
}

/// Appends a transaction to streams of `key`, or sometimes to a new stream with its default key. The ids of the
/// streams start with `prefix`.
pub(super) async fn append(
    bench: &mut TestBench,
    database: &Engine,
    prefix: &str,
    key: Uuid,
    max_len: u64,
) -> CheckResult {
    let rng = &mut bench.rng;
    let single = format!("{prefix}offline-{:x}", rng.next_u64());
    let default_key = default_partition_key(single.as_bytes());
    let is_single = database.partition_of_key(default_key) == database.partition_of_key(key)
        && rng.chance(1, 3);
    let mut events = Vec::new();
    for _ in 0..rng.between(1, 3) {
        let stream =
            if is_single { single.clone() } else { format!("{prefix}{key}-{}", rng.below(4)) };
        let len = to_usize(rng.below(max_len));
        let payload = match rng.below(8) {
            0 => vec![0; len],
            _ => SECRET.bytes().cycle().take(len).collect(),
        };
        let metadata = if rng.chance(1, 3) { SECRET.into() } else { Vec::new() };
        let event_id = Uuid::from_u64_pair(rng.next_u64(), rng.next_u64());
        events.push(NewEvent { metadata, ..new_event(event_id, &stream, payload)? });
    }
    let key = if is_single { default_key } else { key };
    let mut transaction = Transaction::new(key, key, events);
    if rng.chance(1, 4) {
        let tag = Extension::Tag(SECRET.to_owned());
        transaction = transaction.and_then(|it| it.with_extension(0, &tag));
    }
    let transaction = ensure_ok("append/invalid", transaction)?;
    ensure_ok("append/refused", database.append_events(transaction).await).map(drop)
}

fn new_event(event_id: Uuid, stream: &str, payload: Vec<u8>) -> CheckResult<NewEvent> {
    Ok(NewEvent {
        event_id,
        stream_id: ensure_ok("append/invalid", StreamId::new(stream))?,
        stream_version: ExpectedVersion::Any,
        event_name: "Offline".to_owned(),
        timestamp: 1,
        payload,
        metadata: Vec::new(),
    })
}

/// Opens the copied directory, and checks that it returns exactly the events of `logs` and appends at the next
/// sequence. Returns the database id.
pub(super) async fn read_back(
    bench: &mut TestBench,
    sizes: ManifestSizes,
    logs: &[Log],
) -> CheckResult<Uuid> {
    let database = ensure_ok("read-back/open", open(bench, sizes).await)?;
    let (needed, required) =
        (needed_flags(logs.iter().flat_map(Log::notes)), manifest_flags(&bench.host, dir()));
    require(needed.is_subset(&required), "notes", "flag-not-restored", || {
        format!("the notes need {needed:?}, but after a startup the manifest requires {required:?}")
    })?;
    for log in logs {
        let mut next_sequence = 0;
        for partition in (log.bucket..sizes.partitions).step_by(sizes.buckets.into()).rev() {
            let stored: Vec<SeenEvent> =
                log.events().filter(|it| it.partition == partition).cloned().collect();
            let found = read_partition(&database, partition).await?;
            removals::check_partition(log, sizes, &found, &stored)?;
            next_sequence = to_u64(stored.len());
        }
        read_streams(&database, log).await?;
        require_note_hidden(&database, log).await?;
        let key = uuid_v7_with_partition_hash_in(&bench.io, log.bucket);
        let event = new_event(key, &key.to_string(), Vec::new())?;
        let transaction = ensure_ok("append/invalid", Transaction::new(key, key, [event]))?;
        let appended = ensure_ok("read-back/append", database.append_events(transaction).await)?;
        ensure_eq("read-back/next-sequence", appended.first_partition_sequence, next_sequence)?;
    }
    // The store measures its write rate before it seals a large segment, which removes any garbage after the frames.
    bench.io.sleep(2 * sierradb::limits::SEAL_WATCH_INTERVAL).await;
    database.close().await;
    Ok(database.identity())
}

/// Reads a whole partition in batches. A batch may end early at a corrupt index page; the next read then rebuilds the
/// index.
pub(super) async fn read_partition(
    database: &Engine,
    partition: u16,
) -> CheckResult<Vec<SeenEvent>> {
    let mut events: Vec<SeenEvent> = Vec::new();
    loop {
        let rest = ReadRange::from(events.last().map_or(0, |it| it.sequence + 1), usize::MAX);
        let batch = database.read_partition(PartitionId::new(partition), rest).await;
        let batch = ensure_ok("read-back/partition", batch)?;
        let has_salt = |it: &&EventRecord| {
            it.extensions.last_chunk::<8>().is_some_and(|last| last.starts_with(&[0x13, 0, 4, 0]))
        };
        ensure_eq("read-back/salt", batch.events.iter().find(has_salt), None)?;
        let is_last = !batch.has_more || batch.events.is_empty();
        events.extend(batch.events.into_iter().map(to_seen_event));
        if is_last {
            return Ok(events);
        }
    }
}

/// Checks that the database finds the current version and, by id, the last event of a sample of streams.
async fn read_streams(database: &Engine, log: &Log) -> CheckResult {
    let heads: BTreeMap<_, _> =
        log.visible_events().map(|it| ((it.partition, &it.stream), it)).collect();
    for head in heads.values().step_by(heads.len().div_ceil(CHECKED_STREAMS).max(1)) {
        let Ok(stream) = StreamId::from_bytes(head.stream.clone()) else { continue };
        let version = database.stream_version(PartitionId::new(head.partition), &stream).await;
        ensure_eq("read-back/version", version, Ok(Some(head.version)))?;
        let places = database.locate_events(Uuid::from_u128(head.id)).await;
        let places = ensure_ok("read-back/by-id", places)?;
        let place = places.iter().find(|it| it.partition_id.get() == head.partition);
        ensure_eq("read-back/by-id", place.map(|it| it.partition_sequence), Some(head.sequence))?;
    }
    Ok(())
}

/// Checks that the log's last note (internal log record) cannot be read, either by event id or by scanning its
/// partition.
async fn require_note_hidden(database: &Engine, log: &Log) -> CheckResult {
    let Some(note) = log.notes().last() else { return Ok(()) };
    let by_id = database.read_event(Uuid::from_u128(note.id)).await;
    let scanned =
        database.read_partition(PartitionId::new(note.partition), ReadRange::from(0, 1)).await;
    require(matches!((&by_id, &scanned), (Ok(None), Err(_))), "notes", "visible", || {
        format!("an embedded database returns {by_id:?} and {scanned:?}")
    })
}

/// Converts an `EventRecord` to `SeenEvent`. Clears the transaction id, because the simulator's own log parser does not
/// provide one to compare with.
pub(super) fn to_seen_event(event: EventRecord) -> SeenEvent {
    SeenEvent { transaction_id: None, ..convert::to_seen_event(&event) }
}
