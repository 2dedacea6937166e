//! Finds the log index at which each term begins. This is done once at startup, because consensus may ask for the term
//! of any entry.
//!
//! Segment headers give the terms at segment boundaries. Most segments have a single term, and only the others are
//! searched.

use std::sync::Arc;

use sierradb_io::{DiskError, File};

use crate::base::error::ReadError;
use crate::index::lookup::SealedSegment;
use crate::replica::LogStart;
use crate::replica::log::ReplicaLog;
use crate::segment::file::{ActiveSegment, BASE_TERM, SegmentHeader};
use crate::segment::reader::{BadFrame, FrameReader, ScanError, read_header_of};
use crate::segment::tolerant_read::OnUnreadable;

/// The log index just before the first entry of every log.
pub(crate) const BASE_INDEX: u64 = 1;

pub(crate) struct TermSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<dyn File>,
    /// The segment with its index file, or `None` if it is not sealed.
    pub(crate) sealed: Option<Arc<SealedSegment>>,
}

/// An unreadable frame header of a committed entry, which prevents finding the log index at which a Raft term begins.
pub(crate) struct UnreadableHeader {
    pub(crate) segment: u64,
    pub(crate) bad: BadFrame,
}

/// Returns (first log index, term) for each Raft term in a log that ends at `last_index`, or `UnreadableHeader` if a
/// corrupt frame prevents that.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn find_term_starts(
    spans: &[TermSegment],
    (last_index, last_term): (u64, u64),
) -> Result<Result<Vec<(u64, u64)>, UnreadableHeader>, DiskError> {
    let mut terms = vec![(BASE_INDEX, BASE_TERM)];
    for (nth, span) in spans.iter().enumerate() {
        let next = spans.get(nth + 1).map(|next| (next.header.first_index, next.header.prev_term));
        let (next_index, end_term) = next.unwrap_or((last_index + 1, last_term));
        if terms.last().is_none_or(|(_, term)| *term == end_term) {
            continue;
        }
        if !terms_from_index(span, next_index, end_term, &mut terms).await {
            let read = terms_from_frames(span, next_index, &mut terms).await;
            let is_known = terms.last().is_some_and(|(_, term)| *term == end_term);
            match read {
                Err(ScanError::Disk(error)) => return Err(error),
                Err(ScanError::Bad(bad)) if !is_known => {
                    return Ok(Err(UnreadableHeader { segment: span.header.number, bad }));
                }
                Ok(()) | Err(ScanError::Bad(_)) => {}
            }
        }
    }
    Ok(Ok(terms))
}

/// Finds the term changes in a segment by binary search of its index file. Returns `false` if that file is missing or
/// unusable.
async fn terms_from_index(
    span: &TermSegment,
    next_index: u64,
    end_term: u64,
    terms: &mut Vec<(u64, u64)>,
) -> bool {
    let Some(sealed) = &span.sealed else { return false };
    let known = terms.len();
    let mut from = span.header.first_index;
    while let Some((_, term)) = terms.last().copied().filter(|(_, term)| *term < end_term) {
        let (mut low, mut high) = (from, next_index - 1);
        let mut found = None;
        while low <= high {
            let middle = low + (high - low) / 2;
            let Ok(Some(at)) = sealed.index.log_position(middle).await else {
                terms.truncate(known);
                return false;
            };
            if at.term > term {
                found = Some((middle, at.term));
                high = middle - 1;
            } else {
                low = middle + 1;
            }
        }
        let Some(found) = found else {
            terms.truncate(known);
            return false;
        };
        terms.push(found);
        from = found.0 + 1;
    }
    true
}

/// Finds term changes by reading the frame headers before `next_index`. Bodies are ignored, since they may be corrupt.
async fn terms_from_frames(
    span: &TermSegment,
    next_index: u64,
    terms: &mut Vec<(u64, u64)>,
) -> Result<(), ScanError> {
    let segment = ActiveSegment::new(span.header);
    let mut reader =
        FrameReader::open(span.file.clone(), segment).await?.on_unreadable(OnUnreadable::Corrupt);
    while reader.segment().end().next_index < next_index {
        let Some(header) = reader.next_header().await? else { break };
        if terms.last().is_none_or(|(_, last)| *last < header.term) {
            terms.push((header.index, header.term));
        }
    }
    Ok(())
}

impl ReplicaLog {
    /// Searches again for the start of each term, after a corrupt entry prevented that at startup. The entry is
    /// reported through [`record_corruption`](Self::record_corruption), and must be repaired first.
    ///
    /// # Errors
    /// [`ReadError`] until that entry is repaired.
    pub async fn terms(&self, start: &LogStart) -> Result<Vec<(u64, u64)>, ReadError> {
        let segment_set = &self.shared.bucket.segment_set;
        let disk = |source| ReadError::Disk { bucket_id: self.bucket_id(), source };
        let files: Vec<_> = {
            let segments = segment_set.read();
            let sealed = segments.sealed.iter().map(|it| (it.file.clone(), Some(it.clone())));
            sealed.chain(segments.live.iter().map(|it| (it.file.clone(), None))).collect()
        };
        let mut spans = Vec::new();
        for (file, sealed) in &files {
            let header = read_header_of(file.raw.as_ref(), file.number).await;
            let header = header.map_err(|error| segment_set.read_error(file, 0, &error))?;
            spans.push(TermSegment { header, file: file.raw.clone(), sealed: sealed.clone() });
        }
        // These files end with the committed entries. The later ones are in memory, and may be in further segments.
        let last = self.entry_before_tail().unwrap_or(start.last);
        match find_term_starts(&spans, last).await.map_err(disk)? {
            Ok(mut terms) => {
                terms.extend(start.open.iter().map(|it| (it.index, it.term)));
                terms.dedup_by_key(|(_, term)| *term);
                Ok(terms)
            }
            Err(UnreadableHeader { segment, bad: BadFrame { offset, .. } }) => {
                let (bucket_id, cause) = (self.bucket_id(), "unreadable log entry term".to_owned());
                segment_set.record_corruption(segment, offset, &cause);
                Err(ReadError::Damaged { bucket_id, segment, offset, cause })
            }
        }
    }
}
