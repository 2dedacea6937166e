//! The checker `fallbacks`: the store rebuilds, rescans or repairs something only if a fault explains it.
//!
//! A fallback hides the bug that made it necessary. If an index is written or validated wrongly, all replies stay
//! correct, and only the coverage mark of the fallback or a missing file shows the bug.
//!
//! The mark of a new fallback must be listed here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use sierradb_io::Site;
use sierradb_io::sim::SimHost;

use crate::config::FaultClass;
use crate::disks::DIR;
use crate::violation::{CheckResult, require};

/// The length of a segment's header, which the first frame follows.
const HEADER_BYTES: u64 = 4_096;

const EVENT_COUNT_OFFSET: u64 = 22;

const FIRST_DELTA_OFFSET: u64 = 8_192;

/// Something that can make a fallback necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A process was stopped at an arbitrary moment.
    Restart,
    /// Events were erased or trimmed.
    Removal,
    /// A sealed segment became active again because its successor was empty, so its index files are outdated.
    Reopened,
    /// A data directory was used in a copy of the cluster.
    Fork,
    /// The disk was full.
    FullDisk,
    /// Secondary indexes were corrupted or deleted.
    BadSecondary,
    /// Other indexes or checkpoints were corrupted or deleted.
    BadIndex,
    /// Disk operations failed, or a log was corrupted. This explains every fallback.
    BadDisk,
}

/// The coverage marks of fallbacks, and what explains them apart from [`Cause::BadDisk`].
#[rustfmt::skip]
const FALLBACKS: [(&[Cause], &[&str]); 10] = [
    (&[], &[
        "recovery.damage", "recovery.both_slots_bad", "recovery.removals_discarded", "recovery.unreadable_space_renewed",
        "scrub.damage_found", "damage.sound_again", "segment.sealed_around_damage", "segment.seal_hopeless",
        "segment.seal_sync_failed", "space.sync_failed", "space.prepare_failed", "log.repaired", "replica.damage_cleared",
        "replica.disk_failed",
    ]),
    (&[Cause::BadIndex], &[
        "recovery.checkpoint_beyond_log", "index.rebuilt_while_serving", "index.run_dropped", "index.merge_unreadable",
    ]),
    (&[Cause::BadIndex, Cause::Reopened], &["recovery.index_refused", "index.run_refused"]),
    (&[Cause::BadSecondary, Cause::Reopened], &["secondary.stale"]),
    (&[Cause::BadSecondary], &["secondary.corrupt"]),
    (&[Cause::Fork], &["replica.diverged"]),
    (&[Cause::BadSecondary, Cause::FullDisk], &["secondary.build_failed"]),
    (&[Cause::FullDisk], &["compaction.failed", "redaction.failed"]),
    (&[Cause::Restart], &["recovery.index_rebuilt"]),
    (&[Cause::Restart, Cause::Removal, Cause::FullDisk], &["secondary.rebuilt"]),
];

impl Cause {
    /// Returns what a class of disk faults explains.
    pub fn from_fault_class(trouble: FaultClass) -> Vec<Self> {
        match trouble {
            FaultClass::Crashes => Vec::new(),
            FaultClass::Derived => vec![Self::BadIndex, Self::BadSecondary],
            FaultClass::Full => vec![Self::FullDisk],
            FaultClass::Errors | FaultClass::Rot | FaultClass::Garbage | FaultClass::Lying => {
                vec![Self::BadDisk]
            }
        }
    }
}

/// Checks the coverage marks that were reached.
///
/// # Errors
/// Fails if one belongs to a fallback that none of `causes` explains.
pub fn check_explained(marks: &BTreeMap<Site, u64>, causes: &[Cause]) -> CheckResult {
    let is_reached = |name| marks.contains_key(&Site::new(name));
    let mut causes = causes.to_vec();
    causes.extend(is_reached("recovery.index_without_successor").then_some(Cause::Reopened));
    let unexplained = FALLBACKS.iter().filter(|(excuses, _)| {
        !causes.iter().any(|it| *it == Cause::BadDisk || excuses.contains(it))
    });
    unexplained.flat_map(|(_, names)| *names).try_for_each(|name| {
        require(!is_reached(*name), "fallbacks", name, || {
            format!("the store took this fallback, which {causes:?} cannot explain")
        })
    })
}

/// Checks a healthy store that has had time for its background work.
///
/// # Errors
/// Fails if a full segment lacks one of its index files.
pub fn check_index_files_exist(host: &SimHost) -> CheckResult {
    let logs = segment_paths(host, HEADER_BYTES);
    let full = logs.iter().flat_map(|log| log.iter().rev().skip(1));
    full.flat_map(|it| ["idx", "sdx"].map(|kind| it.with_extension(kind)))
        .try_for_each(|path| require_file(host, &path, 0))
}

/// Returns the last segment of each bucket, if it begins with an event.
#[must_use]
pub fn active_segments(host: &SimHost) -> Vec<PathBuf> {
    let has_events = |path: &PathBuf| is_nonzero(host, path, HEADER_BYTES + EVENT_COUNT_OFFSET);
    segment_paths(host, 0).into_iter().filter_map(|mut log| log.pop()).filter(has_events).collect()
}

/// Checks a healthy store that was idle and has been closed. `idle` has the [`active_segments`] from that idle time. A
/// cluster that stops can begin another segment with a note that is never committed, and so has no checkpoint.
///
/// # Errors
/// Fails if the next startup would have to scan an active segment that begins with an event, or if a merge has
/// left a file behind.
pub fn check_saved(host: &SimHost, idle: &[PathBuf]) -> CheckResult {
    check_index_runs(host)?;
    active_segments(host).iter().filter(|it| idle.contains(it)).try_for_each(|active| {
        require_file(host, &active.with_extension("ckp"), FIRST_DELTA_OFFSET)?;
        require_file(host, &active.with_file_name("unsealed.sdx"), 0)
    })
}

/// Requires that each run is complete and shares no segment with another run.
fn check_index_runs(host: &SimHost) -> CheckResult {
    let (buckets, mut covered) = (Path::new(DIR).join("buckets"), BTreeSet::new());
    let files = host.files();
    for (path, _) in files.iter().filter(|it| it.0.ancestors().nth(2) == Some(buckets.as_path())) {
        let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
        let Some((span, kind @ ("idx" | "idx.tmp"))) = name.split_once('.') else { continue };
        let Some((first, last)) = span.split_once('-').filter(|it| it.0.len() == 10) else {
            continue;
        };
        let [Ok(first), Ok(last)] = [first, last].map(str::parse::<u16>) else { continue };
        let is_used = kind == "idx" && (first..=last).all(|it| covered.insert((path.parent(), it)));
        require(is_used, "fallbacks", "run-left", || {
            let (path, machine) = (path.display(), host.config().host);
            format!("{path} on machine {machine} is a draft or overlaps another run")
        })?;
    }
    Ok(())
}

/// Checks a boot without appends that followed an orderly close. `before` holds the marks from before that boot.
///
/// # Errors
/// Fails if the store has written a derived file again, which shows that it did not use the saved one.
pub fn check_reused(host: &SimHost, before: &BTreeMap<Site, u64>) -> CheckResult {
    let marks = host.marks();
    let writes = ["secondary.saved", "secondary.rebuilt", "checkpoint.extended", "segment.sealed"];
    writes.map(Site::new).iter().try_for_each(|site| {
        require(marks.get(site) == before.get(site), "fallbacks", "written-again", || {
            format!("an unchanged store reached {site} after a restart")
        })
    })
}

/// Returns the paths of the segments that have data at `offset`, for each bucket and in order.
fn segment_paths(host: &SimHost, offset: u64) -> Vec<Vec<PathBuf>> {
    let buckets = Path::new(DIR).join("buckets");
    let is_used = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == "seg")
            && path.ancestors().nth(2) == Some(&buckets)
            && is_nonzero(host, path, offset)
    };
    let used: Vec<_> = host.files().into_iter().map(|(path, _)| path).filter(is_used).collect();
    used.chunk_by(|one, next| one.parent() == next.parent()).map(<[_]>::to_vec).collect()
}

fn is_nonzero(host: &SimHost, path: &Path, offset: u64) -> bool {
    let mut bytes = [0; 2];
    host.read_current(path, offset, &mut bytes).is_some() && bytes != [0; 2]
}

fn require_file(host: &SimHost, path: &Path, empty_len: u64) -> CheckResult {
    let is_written = host.read_durable(path, 0, &mut []) > Some(empty_len);
    require(is_written, "fallbacks", "not-written", || {
        format!("{} is missing or empty on machine {}", path.display(), host.config().host)
    })
}
