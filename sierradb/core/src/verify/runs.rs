//! Compares merged indexes (runs) with the index files that they were built from.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions};

use super::indexes::{no_cache, with_causes};
use super::report::{FindingLocation, Findings, Problem};
use crate::cache::fetch::read;
use crate::directory::log_ends::files_of;
use crate::index::file::pages::IndexError;
use crate::index::file::run::{MergeError, Output, Run, Span, merge};
use crate::index::file::sealed::SealedIndex;
use crate::index::lookup::sources::Sealed;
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
    for entry in files_of(io, dir).await? {
        let Some(span) = Span::parse(&entry.name) else { continue };
        let Some(sealed) = inputs(io, dir, found, span).await else { continue };
        match compare(io, dir, &sealed, span).await {
            // Do not report a corrupt per-segment index, which has its own check, or an outdated merged index, which
            // startup removes.
            Ok(())
            | Err(MergeError::Input { .. } | MergeError::Output(IndexError::Mismatch { .. })) => {}
            Err(error) => {
                let problem = Problem::MergedIndex { file: entry.name, cause: with_causes(error) };
                findings.repairable(FindingLocation::BUCKET, problem);
            }
        }
    }
    Ok(())
}

/// Opens the segments in `span` with their index files. Returns `None` if a segment is missing or its index cannot be
/// opened.
pub(super) async fn inputs(
    io: &Io,
    dir: &Path,
    found: &[FoundSegment],
    span: Span,
) -> Option<Sealed> {
    let (mut segments, cache) = (Vec::new(), no_cache());
    for number in span.first..=span.last {
        let raw =
            found.get(found.binary_search_by_key(&number, |it| it.number).ok()?)?.file.clone();
        let path = dir.join(SegmentFile::Index.name(number));
        let index = SealedIndex::open(io, &path, None, cache.clone()).await.ok()?;

        segments.push(Arc::new(SealedSegment {
            file: DataFile::new(number, SegmentView::new(raw), cache.clone(), 0),
            index,
        }));
    }
    Some(Sealed::new(segments))
}

async fn compare(io: &Io, dir: &Path, sealed: &Sealed, span: Span) -> Result<(), MergeError> {
    Run::open(io.disk(), dir, span, sealed, no_cache()).await?;
    let file = io.disk().open(&dir.join(span.file_name()), OpenOptions::READ).await?;
    merge(io, sealed, span, &mut Compared::new(file)).await
}

/// An output that compares pages with an existing file instead of writing them.
pub(super) struct Compared {
    file: Arc<dyn File>,
    offset: u64,
}

impl Compared {
    pub(super) fn new(file: Arc<dyn File>) -> Self {
        Self { file, offset: 0 }
    }
}

impl Output for Compared {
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
