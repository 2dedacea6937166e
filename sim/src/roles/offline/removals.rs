//! Tests the offline tools on directories with erased or trimmed events. The store redacts and compacts such segments
//! in the background, so their exact bytes cannot be predicted.

mod regions;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sierradb::internal::Feature;
use sierradb::internal::removal::{Removal, Targets};
use sierradb::repair::LOST_EVENT_NAME;
use sierradb::{ExpectedVersion, PartitionId, Soundness, VerifyOptions};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_items_eq, ensure_ok};
use super::directory::{Directory, segment_file};
use super::formats::{Log, ManifestSizes, flip_bit, has_removals};
use super::node::ClusterFile;
use super::repair::{self, Operator};
use super::test_bench::TestBench;
use super::{database, recover, verify};
use crate::history::SeenEvent;
use crate::oracle::erased;
use crate::oracle::removals::{REMOVABLE, Removals};
use crate::violation::CheckResult;

/// How long to keep a database open so that it can overwrite the content of its erased events.
const REDACTION_TIME: Duration = Duration::from_secs(2);

/// Requires that a partition's events match its log after applying the erasures and trims.
pub(super) fn check_partition(
    log: &Log,
    sizes: ManifestSizes,
    found: &[SeenEvent],
    stored: &[SeenEvent],
) -> CheckResult {
    // If a repair replaced an internal log record with a placeholder, the model cannot tell which events are erased or
    // trimmed.
    let is_exact = log.notes().all(|it| it.name != LOST_EVENT_NAME);
    let mut removals = Removals::new(sizes.buckets);
    for note in log.notes().filter(|it| is_exact && it.stream == "removals") {
        // If a repair knows the effect of a lost erase or restore record, it writes a replacement record whose one-byte
        // payload names only the partition.
        let is_blank = matches!(&*note.name, b"restored" | b"erased") && note.payload.len() == 1;
        match is_blank {
            true => removals.add_empty_note(log.bucket, note.id),
            false => removals.add(log.bucket, note)?,
        }
    }
    let shown = |event: &SeenEvent| {
        let state = removals.state(event.position(), u64::MAX);
        if !is_exact && (event.is_removable() || event.name == LOST_EVENT_NAME) {
            let erased = event.clone().into_erased();
            return found.iter().find(|it| **it == *event || **it == erased).cloned();
        }
        let event = if state.is_erased { event.clone().into_erased() } else { event.clone() };
        (!state.is_trimmed()).then_some(event)
    };
    ensure_items_eq("read-back/events", found, &stored.iter().filter_map(shown).collect::<Vec<_>>())
}

/// Corrupts and repairs one frame or compressed block. All events outside it must be unchanged, and erased events must
/// stay erased.
pub(super) async fn test_repair(bench: &mut TestBench, original: &Directory) -> CheckResult {
    let (logs, sizes) = (Log::read_all(original), ManifestSizes::read(original));
    let has_removed = |log: &&Log| log.notes().any(|note| note.stream == "removals");
    let is_compressed = |log: &&Log| {
        (1..log.last_segment())
            .any(|it| original.is_compacted(&segment_file(log.bucket, it, "seg")))
    };
    let log = logs.iter().find(has_removed).or_else(|| logs.iter().find(is_compressed));
    let Some(log) = log else { return Ok(()) };
    let mut regions = regions::list(original, log);
    regions.retain(|it| !it.frames.is_empty());
    let hits = regions::corrupt(bench, original, &regions, 1);
    repair::run_to_end(bench, &mut Operator::new(log.bucket, sizes, false)).await?;
    check_repaired(bench, sizes, &regions::intact_events(log, &hits)).await
}

async fn check_repaired(
    bench: &mut TestBench,
    sizes: ManifestSizes,
    intact: &[&SeenEvent],
) -> CheckResult {
    let repaired = Log::read_all(&bench.snapshot());
    let kept: BTreeMap<_, _> =
        repaired.iter().flat_map(Log::events).map(|it| (it.position(), it)).collect();
    for event in intact {
        let found = kept.get(&event.position());
        let is_kept = found.is_some_and(|it| it.is_later_copy_of(event));
        ensure!(is_kept, "repair/removals", "{:?} became {found:?}", event.position());
    }
    verify::check_result(bench, "repair/removals", &repaired).await?;
    bench.count("offline-repairs-with-removals");
    database::read_back(bench, sizes, &repaired).await.map(drop)
}

/// Creates a database with one partition and every kind of removal, and corrupts up to three regions of its files at
/// once. `verify` must notice, and a repair and a scrub must leave no finding. Intact events must read as before,
/// unless the repair reports lost removals.
pub(super) async fn test_region_repair(bench: &mut TestBench, sizes: ManifestSizes) -> CheckResult {
    let before = create_database(bench, sizes).await?;
    let original = bench.snapshot();
    let log = Log::read(&original, 0);
    let regions = regions::list(&original, &log);
    for count in [1, 2, 3] {
        bench.actions.clear();
        let hits = regions::corrupt(bench, &original, &regions, count);
        let intact = regions::intact_events(&log, &hits);
        let expected = if intact.len() < log.events().count() {
            Soundness::Damaged
        } else if hits.iter().all(|it| it.kind == "unsealed.sdx") {
            Soundness::Sound
        } else {
            Soundness::Repairable
        };
        let report = verify::run(bench, VerifyOptions::default()).await?;
        ensure!(report.soundness == expected, "verify/regions", "{:?}", report.findings);
        let mut operator = Operator::new(0, sizes, false);
        repair::run_to_end(bench, &mut operator).await?;

        let database = ensure_ok("read-back/open", database::open(bench, sizes).await)?;
        database.scrub_now();
        bench.io.sleep(2 * REDACTION_TIME).await;
        let after = database::read_partition(&database, 0).await?;
        database.close().await;
        if operator.lost_removals == 0 || hits.iter().all(|it| it.kind != "removals") {
            let is_intact = |event: &&SeenEvent| intact.iter().any(|it| it.id == event.id);
            let [after, before] =
                [&after, &before].map(|it| it.iter().filter(is_intact).collect::<Vec<_>>());
            ensure_items_eq("repair/removals-changed", &after, &before)?;
        }
        // The scrub does not read runs.
        let runs = hits.iter().any(|it| it.kind == "run").then_some(".idx");
        verify::check_after_reopen(bench, runs.as_slice()).await?;
        check_repaired(bench, sizes, &intact).await?;
    }
    Ok(())
}

/// Creates a database with compacted and redacted segments, and returns its visible events. Its last trim
/// can still be undone.
async fn create_database(
    bench: &mut TestBench,
    sizes: ManifestSizes,
) -> CheckResult<Vec<SeenEvent>> {
    bench.load(&Directory::default());
    let database = ensure_ok("open/failed", database::open(bench, sizes).await)?;
    for feature in [Feature::Redaction, Feature::Trim] {
        ensure_ok("append/refused", database.require_features(feature.into()).await)?;
        ensure_ok("append/refused", database.record_feature(feature).await)?;
    }
    for is_final in [true, true, false] {
        for _ in 0..bench.rng.between(8, 24) {
            database::append(bench, &database, REMOVABLE, Uuid::nil(), 4_500).await?;
        }
        let events = database::read_partition(&database, 0).await?;
        let targets = |is_chosen: &mut dyn FnMut(&&SeenEvent) -> bool| Targets {
            partition: PartitionId::new(0),
            sequences: events.iter().filter(is_chosen).map(|it| it.sequence).collect(),
        };
        let end = bench.rng.pick(&events).map_or(0, |it| it.sequence);
        let erased = targets(&mut |it| it.sequence == end || bench.rng.chance(1, 8));
        let kept = bench.rng.pick(&events).map(|it| &it.stream);
        let trimmed = targets(&mut |it| it.sequence <= end && Some(&it.stream) != kept);
        let mut removals = vec![Removal::Erase(erased)];
        removals.extend((!trimmed.sequences.is_empty()).then_some(Removal::Trim(trimmed)));
        removals.push(Removal::Elapsed { elapsed_ms: 0, grace_ms: u64::from(!is_final) });
        for removal in removals {
            let note = database.removal_note(0, &removal, Bytes::new(), ExpectedVersion::Any);
            ensure_ok("append/refused", database.append_events(note).await)?;
        }
        bench.io.sleep(REDACTION_TIME).await;
    }
    let visible = database::read_partition(&database, 0).await;
    database.close().await;
    visible
}

/// Corrupts a redacted frame, and runs `recover` with an older copy in which the frame is not redacted. Checks that the
/// erased content does not remain in the result.
pub(super) async fn repair_from_older(
    bench: &mut TestBench,
    own: &Directory,
    older: &Directory,
) -> CheckResult {
    let database_of =
        |it: &Directory| ClusterFile::read(it).map(|it| (it.database, it.incarnation));
    if !has_removals(own) || database_of(older) != database_of(own) {
        return Ok(());
    }
    let (mut victims, sizes) = (Vec::new(), ManifestSizes::read(own));
    for (log, old) in Log::read_all(own).iter().zip(Log::read_all(older)) {
        let pairs = log.frames.iter().zip(&old.frames);
        let redacted =
            pairs.filter(|(new, old)| new.header_crc == old.header_crc && new.events != old.events);
        victims.extend(redacted.map(|(it, _)| {
            (log.bucket, segment_file(log.bucket, it.segment, "seg"), it.end() - 1)
        }));
    }
    let victim = bench.rng.pick(&victims).filter(|it| !own.is_compacted(&it.1));
    let Some((bucket, name, at)) = victim else { return Ok(()) };
    bench.actions.push(format!("recover byte {at} of {name} from an older copy"));
    let mut copy = own.clone();
    copy.edit(name, |file| flip_bit(file, *at, 7));
    let others = recover::load(bench, &[copy, older.clone()]);
    // Tolerate a failure: the older copy may be corrupt, or have entries that were since replaced.
    if !recover::run(&bench.io, &others, || ()).await.is_ok_and(|it| it.is_complete(*bucket)) {
        return Ok(());
    }
    let database = ensure_ok("read-back/open", database::open(bench, sizes).await)?;
    bench.io.sleep(REDACTION_TIME).await;
    database.close().await;
    let result = bench.snapshot();
    let words = erased::erased_markers(Log::read(&result, *bucket).events());
    bench.count("offline-redacted-repairs");
    ensure_eq("recover/erased-content", erased::find_marker(result.bytes(name), &words), None)
}
