//! Corrupts or removes the manifest, and rebuilds it with `sierradb repair --manifest`.

use sierradb::repair::{
    ManifestPlan, RepairError, find_manifest, find_tail_loss, rebuild_manifest,
};
use sierradb::{OpenError, VerifyError, VerifyOptions, verify};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok};
use super::corrupt::corrupt_at;
use super::database;
use super::directory::{Directory, bucket_file, segment_file, to_u64};
use super::formats::{Log, ManifestSizes, StateSlot, flip_bit, forge_header, manifest_value};
use super::test_bench::{TestBench, dir};
use crate::roles::files::decode;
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
    if bench.rng.chance(1, 4) {
        return check_contradiction(bench, copy, logs).await;
    }
    for suffix in [".idx", ".ckp", "state", "00000/state"] {
        if bench.rng.chance(1, 3) {
            copy.remove(|name| name.ends_with(suffix));
            bench.actions.push(format!("removed *{suffix}"));
        }
    }
    let sizes = ManifestSizes::read(original);
    bench.load(&copy);
    check_refused(bench, &copy, sizes).await?;
    let before = bench.host.disk_op_count();
    let plan = ensure_ok("manifest/preview", find_manifest(&bench.io, dir()).await)?;
    let operations = bench.host.disk_op_count() - before + WRITE_OPERATIONS;
    ensure_eq("manifest/plan", &plan, &expected_plan(original, &copy, logs))?;
    let other = ManifestPlan { headers: plan.headers + 1, ..plan.clone() };
    let altered = rebuild_manifest(&bench.io, dir(), &other).await;
    ensure_err("manifest/altered", altered, |it| matches!(it, RepairError::Changed))?;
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

fn expected_plan(original: &Directory, copy: &Directory, logs: &[Log]) -> ManifestPlan {
    let sizes = ManifestSizes::read(original);
    let has_seed = |log: &Log| {
        let checkpoints = copy.segment_numbers(log.bucket, "ckp").into_iter();
        let mut checkpoints = checkpoints.map(|it| segment_file(log.bucket, it, "ckp"));
        !copy.segment_numbers(log.bucket, "idx").is_empty()
            || checkpoints.any(|name| copy.bytes(&name).starts_with(b"SIERRCKP"))
    };
    let state = logs.iter().find_map(|it| StateSlot::read(copy, it.bucket));
    ManifestPlan {
        partition_count: sizes.partitions,
        bucket_count: sizes.buckets,
        segment_size_bytes: sizes.segment_bytes,
        headers: logs.iter().map(Log::last_segment).sum(),
        hash_seed: manifest_value(original, "hash_seed").filter(|_| logs.iter().any(has_seed)),
        incarnation: state.map(|it| it.incarnation),
    }
}

/// Checks that startup, `verify` and repairs refuse a directory without a valid manifest.
async fn check_refused(bench: &TestBench, copy: &Directory, sizes: ManifestSizes) -> CheckResult {
    let is_corrupt = |error: &OpenError| matches!(error, OpenError::Manifest { .. });
    ensure_err("manifest/opens", database::open(bench, sizes).await, is_corrupt)?;
    let verified = verify(&bench.io, dir(), VerifyOptions::default(), &mut |_| {}).await;
    ensure_err("manifest/verifies", verified, |error| match error {
        VerifyError::Open(error) => is_corrupt(error) && copy.has_file("manifest"),
        other => matches!(other, VerifyError::NoDatabase { .. }) && !copy.has_file("manifest"),
    })?;
    ensure_err("manifest/repairs", find_tail_loss(&bench.io, dir(), 0).await, |error| match error {
        RepairError::Open(error) => is_corrupt(error) && copy.has_file("manifest"),
        other => matches!(other, RepairError::NoDatabase { .. }) && !copy.has_file("manifest"),
    })
}

/// Checks that no manifest is rebuilt from contradictory or unreadable segment headers.
async fn check_contradiction(
    bench: &mut TestBench,
    mut copy: Directory,
    logs: &[Log],
) -> CheckResult {
    let Some(log) = bench.rng.pick(logs) else { return Ok(()) };
    let segment = bench.rng.between(1, log.last_segment());
    let has_others = logs.iter().map(Log::last_segment).sum::<u64>() > 1;
    let expected = match bench.rng.below(6) {
        0 if usize::from(log.bucket) + 1 < logs.len() => {
            copy.remove(|name| name.starts_with(&bucket_file(log.bucket, "")));
            format!("the directory of bucket {} is missing", log.bucket)
        }
        1 if has_others => {
            forge_header(&mut copy, log.bucket, segment, 49);
            "disagree about the segment size".to_owned()
        }
        2 if has_others => {
            forge_header(&mut copy, log.bucket, segment, 57);
            "disagree about the number of partitions".to_owned()
        }
        3 => {
            forge_header(&mut copy, log.bucket, segment, 13);
            "disagree about the bucket".to_owned()
        }
        4 => {
            copy.files.insert("backup".to_owned(), "format = 1\n".into());
            "is a backup".to_owned()
        }
        _ => {
            let names: Vec<String> = copy.files.keys().cloned().collect();
            for name in names.iter().filter(|name| name.ends_with(".seg")) {
                copy.edit(name, |file| flip_bit(file, 0, 0));
            }
            "no segment header is readable".to_owned()
        }
    };
    bench.load(&copy);
    let found = find_manifest(&bench.io, dir()).await;
    ensure_err("manifest/contradiction", found, |error| error.to_string().contains(&expected))
}
