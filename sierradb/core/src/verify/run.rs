//! Checks a whole data directory.

use std::path::Path;

use sierradb_io::{DiskErrorKind, Io, cold_sort_by_key, site};

use super::bucket::BucketCheck;
use super::report::{
    Findings, LogEnding, VerifyError, VerifyOptions, VerifyProgress, VerifyReport,
};
use crate::base::error::OpenError;
use crate::base::limits::VERIFY_ENTRIES_PER_PASS;
use crate::directory::data_dir;
use crate::directory::log_ends::LogEnds;
use crate::directory::manifest::Manifest;
use crate::recovery::diagnosis;
use crate::recovery::open::RecoverySettings;

/// A callback that receives progress reports.
pub type OnProgress<'a> = &'a mut (dyn FnMut(VerifyProgress) + Send);

/// Checks the directory `dir`, which no process may have open. Changes nothing in it.
///
/// `on_progress` is called periodically from the reading thread.
///
/// # Errors
/// [`VerifyError`] if the check cannot run. Corruption is not an error, but is listed in the report.
pub async fn verify(
    io: &Io,
    dir: &Path,
    options: VerifyOptions,
    on_progress: OnProgress<'_>,
) -> Result<VerifyReport, VerifyError> {
    // Check for a manifest first, because taking the lock creates a lock file.
    let Some(_) = Manifest::load(io, dir).await? else {
        return Err(VerifyError::NoDatabase { dir: dir.to_owned() });
    };
    let locked = data_dir::lock(io, dir).await;
    let _lock = locked.map_err(|error| match error.kind {
        DiskErrorKind::Locked => OpenError::Locked { dir: dir.to_owned() }.into(),
        _ => VerifyError::Disk(error),
    })?;
    let Some(manifest) = Manifest::load(io, dir).await? else {
        return Err(VerifyError::NoDatabase { dir: dir.to_owned() });
    };
    let budget = io.knob(site!("verify.entries_per_pass"), VERIFY_ENTRIES_PER_PASS as u64, 100);
    let budget = usize::try_from(budget).unwrap_or(usize::MAX);
    verify_with_budget(io, dir, &manifest, options, on_progress, budget).await
}

/// Like `verify`, for an already locked directory, with at most `budget` ids and streams in memory.
pub(super) async fn verify_with_budget(
    io: &Io,
    dir: &Path,
    manifest: &Manifest,
    options: VerifyOptions,
    on_progress: OnProgress<'_>,
    budget: usize,
) -> Result<VerifyReport, VerifyError> {
    let last = manifest.bucket_count.saturating_sub(1);
    let bucket_ids = match options.bucket_id {
        Some(bucket_id) if bucket_id > last => {
            return Err(VerifyError::NoSuchBucket { bucket_id, last });
        }
        Some(bucket_id) => bucket_id..=bucket_id,
        None => 0..=last,
    };
    let ends = LogEnds::load_offline(io, dir, manifest).await?;
    let mut findings = Findings::new();
    let (mut buckets, mut partitions) = (Vec::new(), Vec::new());
    for bucket_id in bucket_ids {
        findings.enter_bucket(bucket_id);
        let check =
            BucketCheck::new(io, dir, manifest, bucket_id, options.depth, &mut findings, budget);
        let (mut report, seen) = check.with_saved_end(ends.get(bucket_id)).run(on_progress).await?;
        if report.ending == LogEnding::Damaged
            && recovery_would_open(io, dir, manifest, bucket_id, &ends).await?
        {
            report.ending = LogEnding::Holed;
        }
        buckets.push(report);
        partitions.extend(seen);
    }
    cold_sort_by_key(&mut partitions, |partition| partition.partition_id);
    let (findings, unlisted_findings, soundness) =
        (findings.listed, findings.unlisted, findings.soundness);
    Ok(VerifyReport { buckets, partitions, findings, unlisted_findings, soundness })
}

/// Returns whether recovery would open the bucket without detecting its corruption.
async fn recovery_would_open(
    io: &Io,
    dir: &Path,
    manifest: &Manifest,
    bucket_id: u16,
    ends: &LogEnds,
) -> Result<bool, VerifyError> {
    let settings = RecoverySettings::for_inspection(dir, manifest.clone(), ends.clone());
    match diagnosis::diagnose(io, bucket_id, &settings).await {
        Ok(diagnosis) => Ok(diagnosis.corruption.is_none()),
        Err(OpenError::Clustered { .. } | OpenError::Repairing { .. }) => Ok(false), // cannot be diagnosed
        Err(error) => Err(error.into()),
    }
}
