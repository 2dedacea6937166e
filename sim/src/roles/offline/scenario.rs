//! Tests the offline tools on copied data directories: inspects the copies, runs `recover` if they come from a cluster,
//! and then corrupts and repairs the result.

use super::corrupt::corrupt;
use super::corruption_case::CorruptionCase;
use super::directory::Directory;
use super::formats::{Log, ManifestSizes, StateSlot, has_removals};
use super::node::{ClusterFile, NodeCopy};
use super::test_bench::TestBench;
use super::{
    database, export, foreign_files, forge, index_pages, manifest, preview, removals, repair,
    verify,
};
use crate::violation::CheckResult;

/// The segment size of a newly created test database, small enough that a few appends fill a segment.
const SMALL_SEGMENT_BYTES: u64 = 64 << 10;

/// The maximum size of a copied directory that is used for the corruption tests. If it is larger, the tests create a
/// new database.
const MAX_BYTES: usize = 400 << 10;

/// Tests the tools on copies of the servers' directories.
pub(super) async fn run(bench: &mut TestBench, nodes: &[NodeCopy], rounds: u8) -> CheckResult {
    let mut single = None;
    if let Some(first) = nodes.first()
        && first.verify(bench).await?
    {
        first.inspect(bench).await?;
        let sizes = ManifestSizes::read(&first.directory);
        let is_alone =
            |it| StateSlot::read(&first.directory, it).is_some_and(|state| state.is_sole_replica());
        if ClusterFile::read(&first.directory).is_some_and(|record| !record.is_marked) {
            let corrupts = bench.rng.chance(1, 2);
            single = recover(bench, nodes, corrupts).await?;
        } else if !first.directory.has_file("cluster") && (0..sizes.buckets).all(is_alone) {
            single = Some(first.directory.clone());
        }
    }
    // `CorruptionCase` predicts the effect of each corrupt byte, which it cannot do for a compressed block.
    let is_compressed = |it: &Directory| it.files.keys().any(|name| it.is_compacted(name));
    if let Some(directory) = single.take_if(|it| has_removals(it) || is_compressed(it)) {
        removals::test_repair(bench, &directory).await?;
    }
    if rounds == 0 {
        return Ok(());
    }
    // Do not reuse a directory that may have had bit rot, because an index file built from corrupt frames would differ
    // from an index file rebuilt later.
    let is_wanted = bench.rng.chance(2, 3) && nodes.iter().all(|node| !node.may_be_corrupt);
    let single = single.filter(|it| is_wanted && it.size() <= MAX_BYTES);
    let buckets = bench.rng.pick(&[1, 2, 3]).copied().unwrap_or(1);
    let new =
        ManifestSizes { partitions: 3 * buckets, buckets, segment_bytes: SMALL_SEGMENT_BYTES };
    let sizes = single.as_ref().map_or(new, ManifestSizes::read);
    let mut start = single.unwrap_or_default();
    // Clear `damaged/`, because the checks look there for the bytes that a new repair has saved.
    start.remove(|name| name.contains("/damaged/"));
    bench.load(&start);
    let original = database::populate(bench, sizes).await?;
    let logs = Log::read_all(&original);
    for _ in 0..rounds {
        bench.actions.clear();
        run_round(bench, &original, &logs).await?;
    }
    bench.actions.clear();
    index_pages::run(bench, &original, &logs).await?;
    let sizes = ManifestSizes { partitions: 1, buckets: 1, ..new };
    if bench.rng.chance(1, 2) { removals::test_region_repair(bench, sizes).await } else { Ok(()) }
}

/// Runs `recover` on the first of `nodes`, using the other intact nodes of the same cluster as sources. Returns the
/// recovered directory, if any.
pub(super) async fn recover(
    bench: &mut TestBench,
    nodes: &[NodeCopy],
    corrupts: bool,
) -> CheckResult<Option<Directory>> {
    let cluster = |node: &NodeCopy| {
        let file = ClusterFile::read(&node.directory)?;
        (!file.is_marked).then_some((file.cluster, file.database))
    };
    let Some(own) = nodes.first().and_then(cluster) else { return Ok(None) };
    let mut inputs = Vec::new();
    for node in nodes.iter().filter(|node| cluster(node) == Some(own)) {
        if node.verify(bench).await? {
            inputs.push(node.clone());
        } else if inputs.is_empty() {
            return Ok(None);
        }
    }
    super::recover::test_recovery(bench, &inputs, corrupts).await
}

async fn run_round(bench: &mut TestBench, original: &Directory, logs: &[Log]) -> CheckResult {
    let longest = logs.iter().max_by_key(|log| log.frames.len());
    let log = if bench.rng.chance(3, 4) { longest } else { bench.rng.pick(logs) };
    let Some(log) = log else { return Ok(()) };
    match bench.rng.below(13) {
        12 => foreign_files::run(bench, original, log).await,
        0 => manifest::test_rebuild(bench, original, logs).await,
        3 | 4 => {
            let mut copy = original.clone();
            forge::check(bench, &mut copy, log).await?;
            if bench.rng.chance(1, 3) { export::check(bench, &copy).await } else { Ok(()) }
        }
        _ => corrupt_and_repair(bench, original, log).await,
    }
}

async fn corrupt_and_repair(bench: &mut TestBench, original: &Directory, log: &Log) -> CheckResult {
    let copy = corrupt(&mut bench.rng, original, log, &mut bench.actions);
    let case = CorruptionCase::new(original, &copy, log);
    if case.may_be_miscorrected() {
        return Ok(());
    }
    bench.load(&copy);
    if case.is_provably_durable() {
        verify::check(bench, case).await?;
        preview::check(bench, case).await?;
    }
    bench.require_unchanged("preview/changed", &copy)?;
    match bench.rng.below(5) {
        0 => export::check(bench, &copy).await?,
        1 if case.is_provably_durable() => preview::check_startup(bench, case).await?,
        _ => {}
    }
    // Skip the repair if the last segment is lost and no other file proves that it existed, because startup cannot
    // detect that loss.
    if !case.has_header(log.last_segment()) && !case.is_provably_durable() {
        return Ok(());
    }
    bench.load(&copy);
    let repaired = repair::test_repair(bench, case).await?;
    if bench.rng.chance(1, 6) {
        bench.load(&repaired);
        export::check(bench, &repaired).await?;
    }
    Ok(())
}
