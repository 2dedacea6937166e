//! Corrupts or removes the manifest, and rebuilds it with `sierradb repair --manifest`.

use sierradb::OpenError;
use sierradb::repair::{find_manifest, rebuild_manifest};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok};
use super::corrupt::corrupt_at;
use super::database;
use super::directory::{Directory, to_u64};
use super::formats::{Log, ManifestSizes, forge_header, manifest_value};
use super::test_bench::{TestBench, dir};
use crate::roles::files::decode;
use crate::roles::pick;
use crate::violation::CheckResult;

/// The approximate number of disk operations needed to write a rebuilt manifest, not counting the reads before it.
const WRITE_OPERATIONS: u64 = 8;

pub(super) async fn test_rebuild(
    bench: &mut TestBench,
    original: &Directory,
    logs: &[Log],
) -> CheckResult {
    let mut copy = original.clone();
    let at = bench.rng.below(to_u64(copy.bytes("manifest").len()));
    bench.actions.extend(corrupt_at(&mut bench.rng, &mut copy, "manifest", at));
    if decode(copy.bytes("manifest")).is_some() {
        return Ok(());
    }
    if logs.len() > 1 && bench.rng.chance(1, 4) {
        // No manifest may be rebuilt from headers that disagree about the bucket or the sizes.
        forge_header(&mut copy, 0, 1, pick(&mut bench.rng, &[13, 49, 57]));
        bench.load(&copy);
        return ensure_eq(
            "manifest/contradiction",
            find_manifest(&bench.io, dir()).await.ok(),
            None,
        );
    }
    for suffix in [".idx", ".ckp", "state", "00000/state"] {
        if bench.rng.chance(1, 3) {
            copy.remove(|name| name.ends_with(suffix));
            bench.actions.push(format!("removed *{suffix}"));
        }
    }
    let sizes = ManifestSizes::read(original);
    bench.load(&copy);
    let opened = database::open(bench, sizes).await;
    ensure_err("manifest/opens", opened, |it| matches!(it, OpenError::Manifest { .. }))?;
    let before = bench.host.disk_op_count();
    let plan = ensure_ok("manifest/preview", find_manifest(&bench.io, dir()).await)?;
    let operations = bench.host.disk_op_count() - before + WRITE_OPERATIONS;
    bench.require_unchanged("manifest/preview-changed", &copy)?;

    if bench.rng.chance(1, 2) {
        bench.arm_interruption(operations);
        bench.host.until_crash(rebuild_manifest(&bench.io, dir(), &plan)).await;
        bench.power_cycle();
    }
    if decode(bench.snapshot().bytes("manifest")).is_none() {
        ensure_ok("manifest/rebuild", rebuild_manifest(&bench.io, dir(), &plan).await)?;
        bench.power_cycle();
    }
    let rebuilt = bench.snapshot();
    ensure_eq("manifest/sizes", ManifestSizes::read(&rebuilt), sizes)?;
    let ids = [original, &rebuilt].map(|it| manifest_value::<Uuid>(it, "database_uuid"));
    ensure!(ids.first() != ids.last(), "manifest/id", "the database_uuid is unchanged");
    let seed = manifest_value(&rebuilt, "hash_seed");
    ensure_eq("manifest/seed", seed, plan.hash_seed.or(seed))?;
    let kept = rebuilt.files.get("manifest.damaged");
    ensure_eq("manifest/not-kept", kept, copy.files.get("manifest").or(kept))?;
    let identity = database::read_back(bench, sizes, logs).await?;
    ensure_eq("manifest/identity", identity, plan.incarnation.unwrap_or(identity))?;
    bench.count("offline-manifests");
    Ok(())
}
