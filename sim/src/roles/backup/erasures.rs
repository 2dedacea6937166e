//! Checks that backup directories and restored directories contain no erased content, and that nothing else was
//! redacted.

use super::catalog::{LogEnd, Snapshot, segments};
use super::reference::ReferenceLogs;
use crate::oracle::notes::manifest_flags;
use crate::oracle::removals::Removals;
use crate::oracle::{erased, removal_permits};
use crate::reader::LogReader;
use crate::roles::files::DirView;
use crate::violation::{CheckResult, require};
use crate::workload::context::RunContext;

/// Checks that `dir` contains none of the content that the backed-up logs, up to `ends`, record as erased, and that
/// every redaction in `dir` was requested. `may_remain` skips the first check, for when the tool has warned that it may
/// have missed erasures.
pub(super) fn check(
    ctx: &RunContext,
    code: &str,
    dir: &DirView,
    reference: &ReferenceLogs,
    ends: &[LogEnd],
    may_remain: bool,
) -> CheckResult {
    if !ctx.world.has_removals {
        return Ok(());
    }
    let counts: Vec<u64> = ends.iter().map(|end| end.events).collect();
    let words = erased::erased_markers(reference.frames(&counts).flat_map(|it| &it.events));
    if !may_remain {
        erased::require_erased(code, &dir.host, erased::files_in(&dir.host, &dir.dir), &words)?;
    }
    let mut redacted = Vec::new();
    for (bucket, _) in segments(ends).filter(|(_, segment)| *segment == 1) {
        redacted.extend(dir.events(bucket).filter(|it| it.is_erased).map(|it| it.id));
    }
    // The manifest must require one of these feature flags, or an older release would serve redaction filler as event
    // content.
    let flags = manifest_flags(&dir.host, &dir.dir);
    let is_guarded = ["redaction", "trim", "end-of-restore"].iter().any(|it| flags.contains(*it));
    let is_safe = is_guarded || redacted.is_empty() || !dir.has_file("manifest");
    require(is_safe, "erased", "flag", || {
        format!("a directory with redacted events requires only {flags:?}")
    })?;
    removal_permits::check_redacted(ctx, redacted.into_iter())
}

/// Counts the events of `snapshot` that are redacted in the backup directory but were not trimmed when the snapshot was
/// taken.
pub(super) fn count_redacted(
    mirror: &DirView,
    reference: &ReferenceLogs,
    snapshot: &Snapshot,
) -> CheckResult<usize> {
    let (mut removals, mut count) =
        (Removals::new(u16::try_from(reference.logs.len()).unwrap_or(1)), 0);
    for ((bucket, log), events) in (0..).zip(&reference.logs).zip(&snapshot.events) {
        let notes = log.frames_up_to(*events).filter(|it| it.is_note).flat_map(|it| &it.events);
        for note in notes.filter(|it| it.stream == "removals") {
            removals.add(bucket, note)?;
        }
        let (files, mut reader) = (mirror.bucket(bucket), LogReader::new(bucket));
        let frames = log.frames_up_to(*events).map_while(|_| reader.next_frame(&files).ok());
        count += frames
            .flat_map(|it| it.events)
            .filter(|it| it.is_erased && !removals.state(it.position(), u64::MAX).is_trimmed())
            .count();
    }
    Ok(count)
}
