//! Checks that mirrors and restored directories have lost the erased content, and no other.

use super::catalog::{Position, segments};
use super::files::View;
use super::reference::Reference;
use crate::oracle::notes::required_flags;
use crate::oracle::{erased, mandates};
use crate::reader::LogReader;
use crate::violation::{Checked, require};
use crate::workload::stage::Stage;

/// Checks the directory `dir` against the tombstones of a mirror whose logs end at `ends`. Erased content `may_remain` if
/// the tool has warned of that.
pub(super) fn check(
    stage: &Stage,
    (code, dir): (&str, &View),
    reference: &Reference,
    ends: &[Position],
    may_remain: bool,
) -> Checked {
    if !stage.world.has_removals {
        return Ok(());
    }
    let counts: Vec<u64> = ends.iter().map(|end| end.events).collect();
    let words = erased::words_in(reference.frames(&counts).flat_map(|it| &it.events));
    if !may_remain {
        erased::require_gone(code, &dir.host, erased::files_in(&dir.host, &dir.dir), &words)?;
    }
    let mut redacted = Vec::new();
    for (bucket, _) in segments(ends).filter(|(_, segment)| *segment == 1) {
        let (files, mut reader) = (dir.bucket(bucket), LogReader::new(bucket));
        while let Ok(frame) = reader.next_frame(&files) {
            redacted.extend(frame.events.iter().filter(|it| it.is_erased).map(|it| it.id));
        }
    }
    // A release without these flags would serve the filler as content.
    let flags = required_flags(&dir.host, &dir.dir);
    let is_guarded = ["redaction", "trim", "end-of-restore"].iter().any(|it| flags.contains(*it));
    require(is_guarded || redacted.is_empty() || !dir.has("manifest"), "erased", "flag", || {
        format!("a directory with redacted events requires only {flags:?}")
    })?;
    mandates::check_redacted(stage, redacted.into_iter())
}
