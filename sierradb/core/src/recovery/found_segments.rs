//! Lists the segment files of a bucket, and classifies the position where their valid frames end.
//!
//! Starts and checks share it, so that they never disagree. They differ in what they do then: a start repairs what it may
//! and stops at damage, a check reports it and goes on behind it.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, Entry, File, Io, OpenOptions, mutant, site};

use super::verdict::{Later, Scene, Verdict, judge, max_frame_len};
use crate::base::limits::{START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::checkpoint;
use crate::checkpoint::file::Recalled;
use crate::directory::journal::JOURNAL_NAME;
use crate::directory::log_ends::End;
use crate::directory::manifest::Manifest;
use crate::directory::overwrite::view_of;
use crate::recovery::tail_scan::{Nature, TailScan, holds_bytes, inspect};
use crate::segment::around::Unreadable;
use crate::segment::compacted;
use crate::segment::file::{LogEnd, SegmentFile, SegmentHeader, SegmentHeaderError};
use crate::segment::reader::{ReadHeaderError, read_segment_header};
use crate::segment::view::SegmentView;

/// A segment file.
pub(crate) struct FoundSegment {
    pub(crate) number: u64,
    pub(crate) file: Arc<dyn File>,
    /// The same for a look that would rather see the device than what lies in memory.
    pub(crate) scanned: Arc<dyn File>,
    /// What both are, if the file is compacted or may be half overwritten.
    pub(crate) view: Option<Arc<SegmentView>>,
    pub(crate) len: u64,
    pub(crate) header: Result<SegmentHeader, ReadHeaderError>,
    pub(crate) has_index: bool,
}

/// Who looks for segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A start: it writes, and need not see the device where a segment is sealed.
    Serve,
    /// A check of everything.
    Check,
}

/// Segment files in order, with their headers; `entries` is what the directory holds.
///
/// An index file does not prove that its segment is sealed: where the first batch of the successor was torn, the
/// segment was written to again. Only a successor proves it, since all of a segment is synced before that begins. So
/// the last file is looked at first, and one without a successor is read frame by frame, index or not, and rather from the
/// device: after a failed sync the page cache shows what that never got.
///
/// # Errors
/// The disk's.
pub(crate) async fn find_segments(
    io: &Io,
    (dir, entries): (&Path, &[Entry]),
    purpose: Purpose,
    unreadable: Unreadable,
) -> Result<Vec<FoundSegment>, DiskError> {
    let logs = entries.iter().filter_map(|entry| match SegmentFile::parse(&entry.name) {
        Some((SegmentFile::Log, number)) => Some((number, entry)),
        Some(_) | None => None,
    });
    let mut logs = logs.collect::<Vec<_>>();
    logs.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    let mut found = Vec::with_capacity(logs.len());
    let mut has_successor = false;
    let has_journal = entries.iter().any(|entry| entry.name == JOURNAL_NAME);
    for (number, entry) in logs {
        let index_name = SegmentFile::Index.name(number);
        let has_index = entries.iter().any(|other| other.name == index_name);
        if has_index && !has_successor {
            io.mark(site!("recovery.index_without_successor"));
        }
        let path = dir.join(&entry.name);
        let device = OpenOptions { direct: true, ..OpenOptions::READ };
        let (file, scanned) = if purpose == Purpose::Check {
            let file = io.disk().open(&path, device).await?;
            (file.clone(), file)
        } else {
            let file = io.disk().open(&path, OpenOptions::WRITE).await?;
            let is_sealed = has_index && has_successor;
            let scanned =
                if is_sealed { file.clone() } else { io.disk().open(&path, device).await? };
            (file, scanned)
        };
        let header = read_header(io, &scanned, unreadable).await?;
        let is_compacted =
            header == Err(SegmentHeaderError::Magic { found: compacted::format::MAGIC }.into());
        let mut segment =
            FoundSegment { number, file, scanned, view: None, len: entry.len, header, has_index };
        // A compacted file with a corrupt head has a copy of it.
        if is_compacted || has_journal || (segment.header.is_err() && has_successor) {
            let view = view_of(io, (dir, number), segment.file, unreadable).await?;
            segment.file = view.clone();
            (segment.scanned, segment.len) = (segment.file.clone(), view.len().await?);
            (segment.header, segment.view) =
                (read_header(io, &segment.file, unreadable).await?, Some(view));
        }
        has_successor = segment.header.is_ok();
        found.push(segment);
    }
    found.reverse();
    Ok(found)
}

/// The header of a segment. One that the disk cannot read is a damaged one if `unreadable` says so, and the disk is
/// asked a few times more.
async fn read_header(
    io: &Io,
    file: &Arc<dyn File>,
    unreadable: Unreadable,
) -> Result<Result<SegmentHeader, ReadHeaderError>, DiskError> {
    let mut attempts = 0;
    loop {
        match read_segment_header(file.as_ref()).await {
            Err(ReadHeaderError::Disk(error)) if !error.is_unreadable() => return Err(error),
            Err(ReadHeaderError::Disk(error)) if unreadable == Unreadable::Fails => {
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

/// What is known of a log before its end is judged.
pub(crate) struct Evidence<'a> {
    pub(crate) manifest: &'a Manifest,
    /// Highest index known to have been durable here.
    pub(crate) durable_index: u64,
    /// In a cluster others may have committed what was never durable here.
    pub(crate) is_replica: bool,
    /// Where it ended at least.
    pub(crate) noted: Option<End>,
    pub(crate) unreadable: Unreadable,
}

impl Evidence<'_> {
    /// What it means that the frames of `segment` end at `expected`, and what is there. Offset 0 asks about the header.
    ///
    /// # Errors
    /// The disk's.
    pub(crate) async fn judge(
        &self,
        io: &Io,
        (segment, expected): (&FoundSegment, LogEnd),
        later: &[FoundSegment],
    ) -> Result<(Verdict, TailScan), DiskError> {
        let mut tail_scan = inspect(segment.scanned.clone(), expected, self.unreadable).await?;
        if tail_scan.unreadable_end > expected.end_offset && mutant!(io, unread_as_unwritten) {
            tail_scan.nature = Nature::Zeros;
        }
        if self.is_replica {
            tail_scan.commit_hint = 0;
        }
        let place = (segment.number, expected.end_offset);
        let went_on = self.noted.is_some_and(|noted| noted.place > place);
        let scene = Scene {
            tail_scan,
            durable_index: self.durable_index.max(if went_on { expected.next_index } else { 0 }),
            max_frame_len: max_frame_len(self.manifest),
            later: self.later(later).await?,
        };
        Ok((judge(&scene), tail_scan))
    }

    async fn later(&self, segments: &[FoundSegment]) -> Result<Later, DiskError> {
        for segment in segments {
            if let Ok(header) = &segment.header {
                return Ok(Later::Segment(*header));
            }
            if holds_bytes(segment.scanned.clone(), self.unreadable).await? {
                return Ok(Later::Unreadable);
            }
        }
        Ok(Later::Nothing)
    }
}

/// What the checkpoint of a segment knows that has lost its header, and should begin with entry `first_index`; and up to
/// where that proves it to have been durable.
pub(crate) async fn recall_without_header(
    io: &Io,
    (dir, bucket_id): (&Path, u16),
    manifest: &Manifest,
    (number, first_index): (u64, u64),
) -> (Recalled, u64) {
    let first = manifest.first_header(bucket_id);
    let lost = SegmentHeader { number, first_index, ..first };
    let recalled = checkpoint::file::recall(io, dir, &lost, manifest.hash_seed).await;
    let marked = recalled.marker.map_or(0, |marker| marker.index);
    // It covers entries of that segment, hence the first one.
    let covered = if recalled.end.is_some() { first_index } else { 0 };
    (recalled, marked.max(covered))
}
