//! Runs `sierradb backup --check`. The check must list exactly the corrupt files and the good and bad snapshots, and
//! write nothing except a `.corrupt` marker file next to each corrupt segment.

use std::path::PathBuf;

use sierradb_io::{Io, Prng};
use sierradb_server::tool::{BackupArgs, ServerArgs, parse_time, run_backup_on};

use super::catalog::{Catalog, MAIN, segments};
use super::console::{Output, OutputCapture, describes_snapshot};
use super::erasures;
use super::machine::{self, RunConditions, ToolFault};
use super::operator::{BackupHealth, Operator};
use super::point;
use super::reference::{CorruptSegment, HEADER_LEN};
use crate::roles::files::{DirContents, DirView};
use crate::violation::CheckResult;

pub(super) fn check_args(mirror: &DirView) -> BackupArgs {
    let (target, server) = (mirror.dir.clone(), ServerArgs::default());
    BackupArgs {
        target,
        rate: 32,
        keep: None,
        check: true,
        follow: false,
        accept_new_disk: false,
        server,
    }
}

/// Checks that the tool failed with the right error for a mirror that has no usable snapshot.
pub(super) fn require_no_backup(survey: &BackupHealth, output: &Output) -> CheckResult {
    let (code, text) = match survey.catalogs.are_all_corrupt() {
        true => (2, "is corrupt"),
        false => (3, "contains no completed backup"),
    };
    output.require(output.failed_with(code, text), "no-backup", || format!("{code} and {text:?}"))
}

impl Operator<'_> {
    pub(super) async fn run_check(&self, fault: ToolFault, rng: &mut Prng) -> CheckResult {
        let (mirror, args) = (&self.mirror, check_args(&self.mirror));
        let (survey, contents) = (self.inspect_backup(mirror), mirror.contents());
        let fault = if fault == ToolFault::NoDirectorySync { ToolFault::None } else { fault };
        let conditions = RunConditions { fault, operations: 40, ..RunConditions::default() };
        let tool = async |io: &Io, console: &OutputCapture| run_backup_on(io, &args, console).await;
        let run = machine::run(self.env, mirror, conditions, rng, tool).await?;
        let output = &run.output;
        let is_corrupt = !survey.corrupt.is_empty() || survey.catalogs.is_spare;
        if run.has_hit_fault() && !(output.is_success() && is_corrupt) {
            return Ok(());
        }
        let Some(catalog) = survey.catalogs.with_snapshots() else {
            return require_no_backup(&survey, output);
        };
        self.env.ctx.count("backup checks");
        let named = self.check_listing(&survey, catalog, output)?;
        self.check_marker_files(contents, &named, output)?;
        let reference = self.reference_logs(&catalog.database);
        let (mut frame_bytes, mut total_bytes) = (0, 0);
        for file in segments(&catalog.logs) {
            let end = catalog.logs.get(usize::from(file.0)).filter(|end| end.segment == file.1);
            let len = end.map_or(reference.segment(file).len() as u64, |end| end.end);
            (frame_bytes, total_bytes) = (frame_bytes + len - HEADER_LEN, total_bytes + len);
        }
        let expected = (total_bytes > 0).then_some((frame_bytes, total_bytes));
        output.require(output.verified_bytes() == expected || is_corrupt, "progress", || {
            format!("{expected:?} bytes to be verified, not {:?}", output.verified_bytes())
        })
    }

    /// Checks the output of `backup --check`, and returns the paths of the corrupt segments that it lists.
    fn check_listing(
        &self,
        survey: &BackupHealth,
        catalog: &Catalog,
        output: &Output,
    ) -> CheckResult<Vec<PathBuf>> {
        let (reference, mut lines) =
            (self.reference_logs(&catalog.database), output.out.lines().peekable());
        let mut good = Vec::new();
        for snapshot in &catalog.snapshots {
            let is_good =
                reference.blocking_corruption(&survey.corrupt, &snapshot.events).is_none();
            let (line, verdict) =
                (lines.next().unwrap_or_default(), if is_good { ", good" } else { ", bad" });
            let (line, lacking) = split_trimmed_count(line);
            // Verify the reported number of trimmed events only if the backup is intact, because the simulator's log
            // parser stops at corruption.
            if lacking > 0 && survey.corrupt.is_empty() {
                let most = erasures::count_redacted(&self.mirror, reference, snapshot)?;
                output.require(lacking <= most, "check/lacking", || {
                    format!("at most {most} events that {snapshot:?} lacks")
                })?;
            }
            let is_described = describes_snapshot(line, snapshot, verdict);
            output.require(is_described, "check/snapshots", || {
                format!("{snapshot:?}{verdict} with {:?}", survey.corrupt)
            })?;
            good.extend(is_good.then_some(snapshot.time_ms));
        }
        let has_range = lines.next_if(|it| point::parse_range(it).is_some()).is_some();
        let catalogs =
            if survey.catalogs.is_spare { &[MAIN][..] } else { &survey.catalogs.corrupt };
        if catalogs.is_empty() && survey.corrupt.is_empty() {
            let is_sound = output.is_success()
                && has_range
                && lines.eq(["sound: each of these snapshots can be restored"]);
            output.require(is_sound, "check/false-alarm", || "sound".to_owned())?;
            return Ok(Vec::new());
        }
        let expected = || format!("exit code 2 for {catalogs:?} and {:?}", survey.corrupt);
        for name in catalogs {
            let prefix = format!("corrupt: {}: ", self.mirror.dir.join(name).display());
            let is_listed = lines.next().is_some_and(|it| it.starts_with(&prefix));
            output.require(is_listed, "check/files", expected)?;
        }
        let (mut named, mut previous) = (Vec::new(), None);
        for fault in &survey.corrupt {
            let path = self.mirror.segment_path(fault.file);
            let is_first = previous.replace(fault.file.0) != Some(fault.file.0);
            let place = match fault.offset {
                _ if !is_first || (fault.has_bad_header && is_end_unknown(fault, survey)) => {
                    String::new()
                }
                Some(0) | None => ": ".to_owned(),
                Some(offset) => format!(" at offset {offset}: "),
            };
            let prefix = format!("corrupt: {}{place}", path.display());
            let is_named = lines.next_if(|line| line.starts_with(&prefix)).is_some();
            output.require(is_named || is_end_unknown(fault, survey), "check/files", expected)?;
            named.extend(is_named.then_some(path));
        }
        let summary =
            format!("{} of its {} snapshots can be restored", good.len(), catalog.snapshots.len());
        let has_bad = good.len() < catalog.snapshots.len();
        let advice = output.err.split_once("--until ");
        let advised = advice.and_then(|(_, it)| parse_time(it.split('`').next()?).ok());
        let is_exact = lines.next().is_none()
            && output.failed_with(2, &summary)
            && output.err.contains("The next backup into this directory repairs it")
            && output.err.contains("--accept-hole") == has_bad
            && advised == good.last().copied().filter(|_| has_bad);
        output.require(is_exact, "check/files", expected).map(|()| named)
    }

    fn check_marker_files(
        &self,
        mut expected: DirContents,
        named: &[PathBuf],
        output: &Output,
    ) -> CheckResult {
        let (mirror, found) = (&self.mirror, self.mirror.contents());
        for path in named {
            let mark = path.strip_prefix(&mirror.dir).unwrap_or(path).with_extension("corrupt");
            let is_in_bucket = |name: &PathBuf| name.parent() == mark.parent();
            // Expect no `.corrupt` marker file in a bucket without files, because the bucket's directory may have been
            // removed.
            if found.keys().any(is_in_bucket) {
                let is_marked = mirror.durable().has_file(&mark);
                output.require(is_marked, "check/marks", || format!("{mark:?}"))?;
                expected.insert(mark, Vec::new());
            }
        }
        output.require(found == expected, "check/marks", || {
            format!("the files {:?}, not {:?}", expected.keys(), found.keys())
        })
    }
}

/// Splits a snapshot's output line into its description and its count of events that were trimmed later.
fn split_trimmed_count(line: &str) -> (&str, usize) {
    let rest = line.strip_suffix(" events that were trimmed later");
    let parts = rest.and_then(|it| it.split_once(" except for "));
    parts.and_then(|(line, count)| Some((line, count.parse().ok()?))).unwrap_or((line, 0))
}

/// Returns whether a truncation is undetectable: the segment lacks only whole frames, and the next segment's header is
/// corrupt too.
fn is_end_unknown(fault: &CorruptSegment, survey: &BackupHealth) -> bool {
    let next = (fault.file.0, fault.file.1 + 1);
    (fault.is_cut_cleanly || fault.has_bad_header)
        && survey.corrupt.iter().any(|it| it.file == next && it.has_bad_header)
}
