//! Checks that mirrors and restored directories have lost the erased content, and no other.

use super::catalog::{Position, segments};
use super::files::View;
use super::reference::Reference;
use crate::oracle::{erased, mandates};
use crate::reader::LogReader;
use crate::violation::Checked;
use crate::workload::stage::Stage;

/// Checks the directory `dir` against the tombstones of a mirror whose logs end at `ends`.
pub(super) fn check(
    stage: &Stage,
    (code, dir): (&str, &View),
    reference: &Reference,
    ends: &[Position],
) -> Checked {
    if !stage.world.has_removals {
        return Ok(());
    }
    let counts: Vec<u64> = ends.iter().map(|end| end.events).collect();
    let words = erased::words_in(reference.frames(&counts).flat_map(|it| &it.events));
    erased::require_gone(code, &dir.host, erased::files_in(&dir.host, &dir.dir), &words)?;
    let mut redacted = Vec::new();
    for (bucket, _) in segments(ends).filter(|(_, segment)| *segment == 1) {
        let (files, mut reader) = (dir.bucket(bucket), LogReader::new(bucket));
        while let Ok(frame) = reader.next_frame(&files) {
            redacted.extend(frame.events.iter().filter(|it| it.is_erased).map(|it| it.id));
        }
    }
    mandates::check_redacted(stage, redacted.into_iter())
}
