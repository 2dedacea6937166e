//! Compares merged indexes (runs) with the index files that they were built from.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions};

use super::indexes::{format_error_chain, no_cache};
use super::report::{FindingLocation, Findings, Problem};
use crate::cache::cached_file::read;
use crate::directory::log_ends::list_dir;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::{MergeError, MergeOutput, Run, Span, merge};
use crate::index::file::sealed::SealedIndex;
use crate::index::lookup::sources::SealedSegments;
use crate::index::lookup::{DataFile, SealedSegment};
use crate::recovery::found_segments::FoundSegment;
use crate::segment::file::SegmentFile;
use crate::segment::view::SegmentView;

/// Rebuilds each merged index of a bucket and compares the result with the stored file. A merged index built from
/// outdated index files is not reported, because repairs leave such files behind and startup removes them.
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
        let Some(span) = Span::parse(&entry.name) else { continue };
        let Some(sealed) = open_inputs(io, dir, found, span).await else { continue };
        match compare(io, dir, &sealed, span).await {
            // Do not report a corrupt per-segment index, which has its own check, or an outdated merged index, which
            // startup removes.
            Ok(())
            | Err(MergeError::Input { .. } | MergeError::Output(IndexError::Mismatch { .. })) => {}
            Err(error) => {
                let problem =
                    Problem::MergedIndex { file: entry.name, cause: format_error_chain(error) };
                findings.add_repairable(FindingLocation::BUCKET, problem);
            }
        }
    }
    Ok(())
}

/// Returns `None` if a segment is missing or its index cannot be opened.
pub(super) async fn open_inputs(
    io: &Io,
    dir: &Path,
    found: &[FoundSegment],
    span: Span,
) -> Option<SealedSegments> {
    let (mut segments, cache) = (Vec::new(), no_cache());
    for number in span.first..=span.last {
        let raw =
            found.get(found.binary_search_by_key(&number, |it| it.number).ok()?)?.file.clone();
        let path = dir.join(SegmentFile::Index.name(number));
        let index = SealedIndex::open(io, &path, None, cache.clone()).await.ok()?;

        let file = DataFile::new(number, SegmentView::new(raw), cache.clone(), 0);
        segments.push(Arc::new(SealedSegment { file, index }));
    }
    Some(SealedSegments::new(segments))
}

async fn compare(
    io: &Io,
    dir: &Path,
    sealed: &SealedSegments,
    span: Span,
) -> Result<(), MergeError> {
    Run::open(io.disk(), dir, span, sealed, no_cache()).await?;
    let file = io.disk().open(&dir.join(span.file_name()), OpenOptions::READ).await?;
    merge(sealed, span, &mut ComparingOutput::new(file)).await
}

/// An output that compares pages with an existing file instead of writing them.
pub(super) struct ComparingOutput {
    file: Arc<dyn File>,
    offset: u64,
}

impl ComparingOutput {
    pub(super) fn new(file: Arc<dyn File>) -> Self {
        Self { file, offset: 0 }
    }
}

impl MergeOutput for ComparingOutput {
    async fn put(&mut self, pages: Bytes) -> Result<(), MergeError> {
        if read(self.file.as_ref(), self.offset, pages.len()).await? != pages {
            return Err(MergeError::GivenUp { why: "it does not match its segments" });
        }
        self.offset += pages.len() as u64;
        Ok(())
    }

    fn file(&self) -> &dyn File {
        self.file.as_ref()
    }
}
