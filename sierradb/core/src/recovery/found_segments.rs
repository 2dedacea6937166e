//! Lists the segment files of a bucket, and classifies the position where their valid frames end.
//!
//! Recovery and `verify` share this code, so that they never disagree. Recovery then fixes what it safely can and stops
//! at corruption, while `verify` reports corruption and continues after it.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, Entry, File, Io, OpenOptions, cold_sort_by_key, site};

use super::verdict::{LaterSegments, TailEvidence, TailVerdict, classify_tail, max_frame_len};
use crate::base::limits::{START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::checkpoint;
use crate::checkpoint::file::LoadedCheckpoint;
use crate::directory::journal::JOURNAL_NAME;
use crate::directory::log_ends::SavedEnd;
use crate::directory::manifest::Manifest;
use crate::directory::overwrite::open_view;
use crate::recovery::tail_scan::{TailScan, may_have_data, scan_tail};
use crate::segment::compacted;
use crate::segment::file::{LogEnd, SegmentFile, SegmentHeader, SegmentHeaderError};
use crate::segment::reader::{ReadHeaderError, read_header_of};
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

pub(crate) struct FoundSegment {
    pub(crate) number: u64,
    pub(crate) file: Arc<dyn File>,
    /// A second handle to the segment file, for scans that should read from the device rather than the page cache.
    pub(crate) scanned: Arc<dyn File>,
    /// The view that backs `file` and `scanned`, if the file is compacted or may be partly overwritten.
    pub(crate) view: Option<Arc<SegmentView>>,
    pub(crate) len: u64,
    pub(crate) header: Result<SegmentHeader, ReadHeaderError>,
    pub(crate) has_index: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenPurpose {
    /// Recovery, which needs write access and may read sealed segments from the page cache.
    Serve,
    /// Verification, which reads everything from the device.
    Check,
}

/// Opens the segment files among the directory's `entries`, and returns them in order with their headers.
///
/// An index file does not prove that its segment is sealed: if the first batch of the next segment was torn, appends
/// resumed in this one. Only a successor proves it, since a segment is fully synced before the next begins. So the
/// files are examined newest first, and one without a successor is read frame by frame even if it has an index. That
/// read bypasses the page cache, which after a failed sync can hold data that never reached the device.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn find_segments(
    io: &Io,
    dir: &Path,
    entries: &[Entry],
    purpose: OpenPurpose,
    unreadable: OnUnreadable,
) -> Result<Vec<FoundSegment>, DiskError> {
    let logs = entries.iter().filter_map(|entry| match SegmentFile::parse(&entry.name) {
        Some((SegmentFile::Log, number)) => Some((number, entry)),
        Some(_) | None => None,
    });
    let mut logs = logs.collect::<Vec<_>>();
    cold_sort_by_key(&mut logs, |(number, _)| std::cmp::Reverse(*number));
    let mut found = Vec::with_capacity(logs.len());
    let mut has_successor = false;
    let has_journal = entries.iter().any(|entry| entry.name == JOURNAL_NAME);
    for (number, entry) in logs {
        let index_name = SegmentFile::Index.name(number);
        let has_index = entries.binary_search_by(|other| other.name.cmp(&index_name)).is_ok();
        if has_index && !has_successor {
            io.mark(site!("recovery.index_without_successor"));
        }
        let path = dir.join(&entry.name);
        let device = OpenOptions { direct: true, ..OpenOptions::READ };
        let (file, scanned) = if purpose == OpenPurpose::Check {
            let file = io.disk().open_closable(&path, device).await?;
            (file.clone(), file)
        } else {
            let file = io.disk().open(&path, OpenOptions::WRITE).await?;
            // The log writer continues in the last segment, and needs its file all the time.
            let file = if has_successor { io.disk().closable(file, &path) } else { file };
            let is_sealed = has_index && has_successor;
            let scanned = if is_sealed {
                file.clone()
            } else {
                io.disk().open_closable(&path, device).await?
            };
            (file, scanned)
        };
        let header = read_header(io, &scanned, number, unreadable).await?;
        let is_compacted =
            header == Err(SegmentHeaderError::Magic { found: compacted::format::MAGIC }.into());
        let mut segment =
            FoundSegment { number, file, scanned, view: None, len: entry.len, header, has_index };
        // Also try to open a file with a corrupt header as a compacted segment, because those store a second copy of
        // their header.
        if is_compacted || has_journal || (segment.header.is_err() && has_successor) {
            let view = open_view(io, dir, number, segment.file, unreadable).await?;
            segment.file = view.clone();
            (segment.scanned, segment.len) = (segment.file.clone(), view.len().await?);
            (segment.header, segment.view) =
                (read_header(io, &segment.file, number, unreadable).await?, Some(view));
        }
        has_successor = segment.header.is_ok();
        found.push(segment);
    }
    found.reverse();
    Ok(found)
}

/// Reads the header of segment `number`. With `OnUnreadable::Corrupt`, an I/O error is retried a few times and then
/// reported as a corrupt header instead of failing recovery.
///
/// The valid header of another segment is corrupt too, because it proves nothing about the end of the preceding one.
async fn read_header(
    io: &Io,
    file: &Arc<dyn File>,
    number: u64,
    unreadable: OnUnreadable,
) -> Result<Result<SegmentHeader, ReadHeaderError>, DiskError> {
    let mut attempts = 0;
    loop {
        match read_header_of(file.as_ref(), number).await {
            Err(ReadHeaderError::Disk(error)) if !error.is_unreadable() => return Err(error),
            Err(ReadHeaderError::Disk(error)) if unreadable == OnUnreadable::Fail => {
                return Err(error);
            }
            Err(ReadHeaderError::Disk(_)) if attempts < START_READ_ATTEMPTS => {
                attempts += 1;
                io.sleep(START_READ_PAUSE).await;
            }
            header => return Ok(header),
        }
    }
}

/// The information from outside a segment file that helps to classify the end of a log as clean, torn or corrupt.
pub(crate) struct TailContext<'a> {
    pub(crate) manifest: &'a Manifest,
    /// The highest log index known to have been durable on this node.
    pub(crate) durable_index: u64,
    /// Whether the segment's checkpoint or sync marker covers more than its valid frames.
    pub(crate) was_longer: bool,
    /// Whether the log is replicated. If so, other nodes may have committed entries that were never durable here.
    pub(crate) is_replica: bool,
    /// The last saved end of the log. The log reached at least this far.
    pub(crate) noted: Option<SavedEnd>,
    pub(crate) unreadable: OnUnreadable,
}

impl TailContext<'_> {
    /// Scans and classifies the position `expected`, where the valid frames of `segment` end. Offset 0 refers to the
    /// segment header.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn classify(
        &self,
        segment: &FoundSegment,
        expected: LogEnd,
        later: &[FoundSegment],
    ) -> Result<(TailVerdict, TailScan), DiskError> {
        let mut tail_scan = scan_tail(segment.scanned.clone(), expected, self.unreadable).await?;
        if self.is_replica {
            tail_scan.commit_hint = 0;
        }
        let place = (segment.number, expected.end_offset);
        let beyond = self.noted.filter(|noted| noted.place > place);
        let went_on = beyond.is_some();
        let scene = TailEvidence {
            tail_scan,
            durable_index: self.durable_index.max(if went_on { expected.next_index } else { 0 }),
            was_longer: self.was_longer || beyond.is_some_and(|it| it.place.0 == segment.number),
            max_frame_len: max_frame_len(self.manifest),
            later: self.inspect_later(later).await?,
        };
        Ok((classify_tail(&scene), tail_scan))
    }

    async fn inspect_later(&self, segments: &[FoundSegment]) -> Result<LaterSegments, DiskError> {
        for segment in segments {
            if let Ok(header) = &segment.header {
                return Ok(LaterSegments::Segment(*header));
            }
            if may_have_data(segment.scanned.clone(), self.unreadable).await? {
                return Ok(LaterSegments::Unreadable);
            }
        }
        Ok(LaterSegments::Nothing)
    }
}

/// Loads the checkpoint of a segment that has lost its header and should begin with entry `first_index`. Also returns
/// the highest index that the checkpoint proves durable.
pub(crate) async fn load_orphan_checkpoint(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
    manifest: &Manifest,
    number: u64,
    first_index: u64,
) -> (LoadedCheckpoint, u64) {
    let first = manifest.first_header(bucket_id);
    let lost = SegmentHeader { number, first_index, ..first };
    let recalled = checkpoint::file::load_checkpoint(io, dir, &lost, manifest.hash_seed).await;
    let marked = recalled.marker.map_or(0, |marker| marker.index);
    // If the checkpoint covers any entry of the segment, then at least the segment's first entry was durable.
    let covered = if recalled.end.is_some() { first_index } else { 0 };
    (recalled, marked.max(covered))
}
