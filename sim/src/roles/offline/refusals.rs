//! Checks that the store and the offline tools refuse invalid directories and arguments without modifying any file.

use std::path::Path;

use sierradb::repair::{
    RepairError, find_hole_loss, find_holes, find_manifest, find_tail_loss, finish_repair,
    is_sole_voter, renew_identity,
};
use sierradb::{Database, OpenError, VerifyError, VerifyOptions, verify};
use sierradb_io::Io;

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok};
use super::database::{self, open};
use super::directory::{Directory, bucket_file};
use super::formats::{ManifestSizes, recorded_end};
use super::test_bench::{TestBench, dir};
use crate::roles::files::{decode, encode};
use crate::violation::CheckResult;

pub(super) async fn run(bench: &mut TestBench, original: &Directory) -> CheckResult {
    let sizes = ManifestSizes::read(original);
    bench.load(original);
    bench.count("offline-refusals");
    match bench.rng.below(7) {
        0 => test_wrong_sizes(bench, original, sizes).await,
        1 => test_locked(bench, sizes).await,
        2 => test_wrong_arguments(bench, original, sizes).await,
        3 => test_edited_manifest(bench, original, sizes).await,
        4 => test_not_a_database(bench, original, sizes).await,
        5 => test_corrupt_marker(bench, original, sizes).await,
        _ => test_new_directory(bench, sizes).await,
    }
}

async fn test_wrong_sizes(
    bench: &TestBench,
    original: &Directory,
    sizes: ManifestSizes,
) -> CheckResult {
    let ManifestSizes { partitions, buckets, segment_bytes } = sizes;
    let (more, other) = (2 * partitions, if buckets > 1 { 1 } else { partitions });
    let cases = [
        (ManifestSizes { partitions: more, ..sizes }, ("partition.count", more, partitions)),
        (ManifestSizes { buckets: other, ..sizes }, ("bucket.count", other, buckets)),
    ];
    for (other, (setting, new, old)) in cases.into_iter().filter(|(other, _)| *other != sizes) {
        ensure_err("refusal/fixed", open(bench, other).await, |error| {
            matches!(error, OpenError::Fixed { name, configured, stored }
                if (*name, *configured, *stored) == (setting, new.into(), old.into()))
        })?;
    }
    bench.require_unchanged("refusal/changed", original)?;
    let larger = open(bench, ManifestSizes { segment_bytes: 2 * segment_bytes, ..sizes }).await;
    let database = ensure_ok("refusal/segment-size", larger)?;
    database.close().await;
    let limits = (database.segment_size_bytes(), database.max_transaction_bytes());
    ensure_eq("refusal/segment-size", limits, (segment_bytes, segment_bytes / 4))
}

async fn require_repairs_fail(
    io: &Io,
    dir: &Path,
    bucket: u16,
    code: &str,
    is_expected: impl Fn(&RepairError) -> bool,
) -> CheckResult {
    ensure_err(code, find_tail_loss(io, dir, bucket).await, &is_expected)?;
    ensure_err(code, find_holes(io, dir, bucket).await, &is_expected)?;
    ensure_err(code, find_hole_loss(io, dir, bucket).await, &is_expected)?;
    ensure_err(code, finish_repair(io, dir, bucket).await, &is_expected)?;
    ensure_err(code, is_sole_voter(io, dir, bucket).await, &is_expected)
}

async fn test_locked(bench: &TestBench, sizes: ManifestSizes) -> CheckResult {
    let (io, code) = (&bench.io, "refusal/locked");
    let database = ensure_ok("open/failed", open(bench, sizes).await)?;
    ensure_err(code, open(bench, sizes).await, |it| matches!(it, OpenError::Locked { .. }))?;
    let verified = verify(io, dir(), VerifyOptions::default(), &mut |_| {}).await;
    ensure_err(code, verified, |it| matches!(it, VerifyError::Open(OpenError::Locked { .. })))?;
    let is_locked = |it: &RepairError| matches!(it, RepairError::Open(OpenError::Locked { .. }));
    require_repairs_fail(io, dir(), 0, code, is_locked).await?;
    ensure_err(code, find_manifest(io, dir()).await, is_locked)?;
    ensure_err(code, renew_identity(io, dir()).await, is_locked)?;
    // Startup must wait briefly for the directory lock, in case its holder is about to exit.
    let close_soon = async {
        io.sleep(std::time::Duration::from_millis(500)).await;
        database.close().await;
    };
    let (next, ()) = futures_util::future::join(open(bench, sizes), close_soon).await;
    ensure_ok("refusal/lock-not-awaited", next)?.close().await;
    Ok(())
}

async fn test_wrong_arguments(
    bench: &TestBench,
    original: &Directory,
    sizes: ManifestSizes,
) -> CheckResult {
    let (io, code, expected) = (&bench.io, "refusal/bucket", (sizes.buckets, sizes.buckets - 1));
    let options = VerifyOptions { bucket_id: Some(sizes.buckets), ..VerifyOptions::default() };
    ensure_err(
        code,
        verify(io, dir(), options, &mut |_| {}).await,
        |error| matches!(error, VerifyError::NoSuchBucket { bucket_id, last } if (*bucket_id, *last) == expected),
    )?;
    let is_missing = |error: &RepairError| matches!(error, RepairError::NoSuchBucket { bucket_id, last } if (*bucket_id, *last) == expected);
    require_repairs_fail(io, dir(), sizes.buckets, code, is_missing).await?;

    let (code, empty) = ("refusal/no-database", Path::new("/empty"));
    bench.host.make_dir(empty);
    let verified = verify(io, empty, VerifyOptions::default(), &mut |_| {}).await;
    ensure_err(code, verified, |it| matches!(it, VerifyError::NoDatabase { .. }))?;
    let is_empty = |it: &RepairError| matches!(it, RepairError::NoDatabase { .. });
    require_repairs_fail(io, empty, 0, code, is_empty).await?;
    ensure_err(code, find_manifest(io, empty).await, is_empty)?;
    ensure_eq(code, io.disk().list(empty).await, Ok(Vec::new()))?;

    let found = find_manifest(io, dir()).await;
    ensure_err("refusal/intact", found, |it| matches!(it, RepairError::ManifestSound))?;
    ensure_eq("refusal/intact", finish_repair(io, dir(), 0).await.ok(), Some(false))?;
    bench.require_unchanged("refusal/changed", original)
}

/// Edits one manifest field, and checks that the database opens only if the manifest is valid and this release supports
/// its format and features.
async fn test_edited_manifest(
    bench: &mut TestBench,
    original: &Directory,
    sizes: ManifestSizes,
) -> CheckResult {
    let cases = [
        ("format", Some("2.0"), Some("needs format 2.0")),
        ("format", Some("1.7"), None),
        ("added_later", Some("1"), None),
        ("requires", Some("encryption"), Some("with 'encryption'")),
        ("requires", Some("end-of-restore"), Some("a restore into")),
        ("hash_seed", None, Some("key hash_seed is missing")),
        ("created_ms", Some("soon"), Some("value 'soon' of created_ms")),
        ("bucket_count", Some("0"), Some("invalid sizes")),
    ];
    let Some((key, value, refusal)) = bench.rng.pick(&cases).copied() else { return Ok(()) };
    bench.actions.push(format!("set {key} in the manifest to {value:?}"));
    let mut values = decode(original.bytes("manifest")).unwrap_or_default();
    values.remove(key);
    values.extend(value.map(|value| (key.to_owned(), value.to_owned())));
    let mut copy = original.clone();
    copy.files.insert("manifest".to_owned(), encode(&values).into());
    bench.load(&copy);
    let opened = open(bench, sizes).await;
    let Some(text) = refusal else {
        ensure_ok("refusal/manifest", opened)?.close().await;
        return Ok(());
    };
    ensure_err("refusal/manifest", opened, |error| error.to_string().contains(text))?;
    if matches!(key, "format" | "requires") {
        let found = find_manifest(&bench.io, dir()).await;
        ensure_err("refusal/manifest", found, |error| error.to_string().contains(text))?;
    }
    bench.require_unchanged("refusal/changed", &copy)
}

/// Checks that opening does not create a new database in a backup, in an unfinished restore, or in a directory whose
/// data has disappeared.
async fn test_not_a_database(
    bench: &mut TestBench,
    original: &Directory,
    sizes: ManifestSizes,
) -> CheckResult {
    let mut copy = original.clone();
    let is_expected: fn(&OpenError) -> bool = match bench.rng.below(3) {
        0 if (0..sizes.buckets).any(|bucket| recorded_end(original, bucket).is_some()) => {
            copy.remove(|name| name != "ends");
            |it| matches!(it, OpenError::Emptied { .. })
        }
        1 => {
            copy.remove(|name| !name.ends_with(".seg"));
            copy.files.insert("backup".to_owned(), "format = 1\n".into());
            |it| matches!(it, OpenError::Backup { .. })
        }
        _ => {
            copy.remove(|_| true);
            copy.files.insert("restore.partial/ends".to_owned(), "".into());
            |it| matches!(it, OpenError::Restoring { .. })
        }
    };
    bench.load(&copy);
    ensure_err("refusal/not-a-database", open(bench, sizes).await, is_expected)?;
    bench.require_unchanged("refusal/changed", &copy)
}

/// Checks that a corrupt `replacing` marker makes both finishing the repair and opening the database fail.
async fn test_corrupt_marker(
    bench: &mut TestBench,
    original: &Directory,
    sizes: ManifestSizes,
) -> CheckResult {
    let (mut copy, mut marker, code) = (original.clone(), vec![0; 32], "refusal/marker");
    bench.rng.fill(&mut marker);
    copy.files.insert(bucket_file(0, "replacing"), marker.into());
    bench.load(&copy);
    let finished = finish_repair(&bench.io, dir(), 0).await;
    ensure_err(code, finished, |it| matches!(it, RepairError::Interrupted { .. }))?;
    bench.require_unchanged("refusal/changed", &copy)?;
    let opened = open(bench, sizes).await;
    ensure_err(code, opened, |it| matches!(it, OpenError::Repairing { bucket_id: 0, .. }))
}

/// Checks that a new database can be created under missing parent directories or next to entries such as `lost+found`,
/// and that it survives a power loss.
async fn test_new_directory(bench: &mut TestBench, sizes: ManifestSizes) -> CheckResult {
    let path = Path::new("/mnt/new/data");
    if bench.rng.chance(1, 2) {
        let name = bench.rng.pick(&["lost+found", ".snapshot", "@eaDir"]).copied();
        let foreign = path.join("buckets").join(name.unwrap_or_default());
        bench.host.put_file(foreign.join("0000000001.seg"), b"not ours");
    }
    let mut identities = Vec::new();
    for _ in 0..2 {
        let opened = Database::open_with(bench.io.clone(), path, database::options(sizes)).await;
        let database = ensure_ok("open/new", opened)?;
        identities.push(database.identity());
        bench.power_cycle();
    }
    ensure!(identities.first() == identities.last(), "open/new-lost", "{identities:?}");
    Ok(())
}
