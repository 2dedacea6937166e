//! Checks the files that erasure, trimming and compaction add to a bucket.
//!
//! An interrupted overwrite is completed in memory and reported as repairable. So is a corrupt `removals` file, or one
//! corrupt copy of the head or the table of a compacted segment.

use std::path::Path;

use sierradb_io::{DiskError, Entry, Io};

use super::report::{FindingLocation, Findings, Problem};
use crate::directory::journal::{JOURNAL_NAME, Journal};
use crate::index::removed::RemovalState;
use crate::index::removed::file::REMOVALS_NAME;
use crate::recovery::found_segments::FoundSegment;
use crate::segment::tolerant_read::OnUnreadable;

/// Reports three problems, none of which loses events: an interrupted redaction, a corrupt redaction journal or
/// `removals` file, and a corrupt copy of a compacted segment's header or block table.
pub(super) async fn check(
    io: &Io,
    dir: &Path,
    entries: &[Entry],
    found: &[FoundSegment],
    findings: &mut Findings,
) -> Result<(), DiskError> {
    let has = |name| entries.iter().any(|entry| entry.name == name);
    if has(JOURNAL_NAME) {
        match Journal::load(io, dir, OnUnreadable::Corrupt).await? {
            Some(journal) => findings.add_repairable(
                FindingLocation::segment(journal.segment),
                Problem::UnfinishedRedaction,
            ),
            None => findings.add_repairable(
                FindingLocation::BUCKET,
                Problem::RemovalFile { file: JOURNAL_NAME },
            ),
        }
    }
    if has(REMOVALS_NAME) && RemovalState::load(io, dir).await?.is_none() {
        findings
            .add_repairable(FindingLocation::BUCKET, Problem::RemovalFile { file: REMOVALS_NAME });
    }
    for segment in found {
        if let Some(compacted) = segment.view.as_ref().and_then(|view| view.compacted())
            && !compacted.has_intact_copies().await?
        {
            findings.add_repairable(FindingLocation::segment(segment.number), Problem::BlockTable);
        }
    }
    Ok(())
}
