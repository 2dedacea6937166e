//! Verifies secondary indexes (`.sdx` files) by rebuilding them and comparing the bytes.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, Io, OpenOptions};

use super::indexes::{format_error_chain, no_cache};
use super::report::{FindingLocation, Findings, Problem};
use super::runs::{ComparingOutput, open_inputs};
use crate::directory::log_ends::list_dir;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::{MergeError, MergeOutput, Span};
use crate::index::lookup::sources::SealedSegments;
use crate::index::secondary::directory::SourceHash;
use crate::index::secondary::file::{SecondaryFile, file_name, parse_file_name};
use crate::index::secondary::scan::scan;
use crate::index::secondary::write::{encode_pages, merge};
use crate::recovery::found_segments::FoundSegment;

/// Rebuilds each secondary index of a bucket and compares it with its file. A file that is missing, or was built from
/// other segments, is not reported: the server ignores it and builds a new one.
///
/// # Errors
/// Fails if the directory cannot be listed.
pub(super) async fn check(
    io: &Io,
    dir: &Path,
    found: &[FoundSegment],
    findings: &mut Findings,
) -> Result<(), DiskError> {
    for entry in list_dir(io, dir).await? {
        let Some(span) = parse_file_name(&entry.name) else { continue };
        let Some(sealed) = open_inputs(io, dir, found, span).await else { continue };
        match compare(io, dir, &sealed, span).await {
            // Do not report a corrupt per-segment input, which has its own check, or an outdated index, which the
            // server replaces.
            Ok(())
            | Err(MergeError::Input { .. } | MergeError::Output(IndexError::Mismatch { .. })) => {}
            Err(error) => {
                let problem =
                    Problem::SecondaryIndex { file: entry.name, cause: format_error_chain(error) };
                findings.add_repairable(FindingLocation::BUCKET, problem);
            }
        }
    }
    Ok(())
}

async fn open(
    io: &Io,
    dir: &Path,
    sealed: &SealedSegments,
    span: Span,
) -> Result<SecondaryFile, IndexError> {
    let identity = SourceHash::from_segments(sealed.segments_in(span).unwrap_or_default());
    SecondaryFile::open(io.disk(), dir, span, identity, no_cache()).await
}

async fn compare(
    io: &Io,
    dir: &Path,
    sealed: &SealedSegments,
    span: Span,
) -> Result<(), MergeError> {
    let stored = open(io, dir, sealed, span).await?;
    for page in 0..stored.page_count() {
        stored.check_page(page).await?;
    }
    let identity = SourceHash::from_segments(sealed);
    let mut output =
        ComparingOutput::new(io.disk().open(&dir.join(file_name(span)), OpenOptions::READ).await?);
    if let [segment] = &**sealed {
        let footer = segment.index.footer();
        // Corrupt frames are reported separately.
        let Ok(mut index) = scan(&segment.file.raw, footer.used_len, footer.hash_seed).await else {
            return Ok(());
        };
        if stored.lacks_id_ranges() {
            index.drop_id_ranges();
        }
        for pages in encode_pages(&index, span, identity) {
            output.put(pages).await?;
        }
        return Ok(());
    }
    let mut files = Vec::new();
    for span in (span.first..=span.last).map(Span::single) {
        let file = open(io, dir, sealed, span).await;
        files.push(Arc::new(file.map_err(|source| MergeError::Input { span, source })?));
    }
    merge(&files, span, identity, &mut output).await
}
