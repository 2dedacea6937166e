//! Classifies the first bad position of a log as its clean end, a torn write, or corruption. Does no I/O.
//!
//! Only an unacknowledged append may be truncated, and the only proof of that is physical: a slice of the frame is all
//! zeros, so it was never written ([`mask`](crate::segment::mask) ensures that no written slice is all zeros). A frame
//! known to have been durable here cannot be torn, whatever it looks like now. The *evidence* of durability comes from
//! the caller (state file, sync marker, checkpoint), from the commit hints in later headers, and from the rule that
//! only one batch, within one file, is unsynced at a time.
//!
//! | Bytes at the position | Durable, or followed by more than one batch | Otherwise |
//! |---|---|---|
//! | zeros to the end of the file | corrupt tail | clean end |
//! | bad header or body with a zero slice | corrupt | torn |
//! | anything else | corrupt | corrupt |
//!
//! Corruption is in the *middle* if valid frames follow it and lead to the last valid frame of the log, so that its
//! extent is known. Otherwise it is a *tail* of unknown extent. A later segment whose header continues the log makes
//! any position a clean end: rolling is a pure function of the log, so no frame is missing. If the next file has
//! content but no valid header, zeros are a clean end too, unless this segment is known to have been longer. The caller
//! must then classify that file at offset 0, where it finds either a torn first batch or corruption.
//!
//! A slice is a part of the header between sector boundaries, or a whole or final partial sector of the body after the
//! header's last sector. Bytes past the end of the file count as zeros. A segment header is torn if its first 64 bytes
//! are zero, and invalid if it has another segment's number.
//!
//! The file `ends` is evidence too. Commit hints count only on a single node, because a cluster can commit an entry
//! that this node never synced. Data is beyond one batch if it lies more than 1 MiB plus the largest frame after the
//! position, is in a later segment, or has a log index that is at least 4,096 higher. A valid frame with the wrong
//! chain value, log index or term is corruption.

use crate::base::limits::{MAX_BATCH_BYTES, MAX_BATCH_FRAMES};
use crate::directory::manifest::Manifest;
use crate::recovery::tail_scan::{TailKind, TailScan, ZeroSectors};
use crate::segment::file::SegmentHeader;
use crate::segment::frame::frame_len;

/// The evidence for classifying the first position in a log that has no valid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TailEvidence {
    /// The result of scanning the segment file from the first offset without a valid frame.
    pub(crate) tail_scan: TailScan,
    /// The highest log index that was durable on this node, according to the state file, a sync marker or a checkpoint
    /// delta.
    pub(crate) durable_index: u64,
    /// Whether the missing frame is known to have been in this segment, and not in a later one.
    pub(crate) was_longer: bool,
    /// Length of the largest frame that this database may hold.
    pub(crate) max_frame_len: u64,
    /// The contents of later segment files.
    pub(crate) later: LaterSegments,
}

/// The allowance for the transaction header and padding, which the transaction size limit does not count.
const BODY_SLACK: u64 = 4096;

pub(crate) fn max_frame_len(manifest: &Manifest) -> u64 {
    let limit = manifest.max_transaction_bytes.saturating_add(BODY_SLACK);
    frame_len(u32::try_from(limit).unwrap_or(u32::MAX))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaterSegments {
    /// There are no later files, or they contain only zeros.
    Nothing,
    /// The first valid header among the later files.
    Segment(SegmentHeader),
    /// A later file contains non-zero bytes, but no valid segment header.
    Unreadable,
}

/// The position at which valid frames resume after corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResumePoint {
    /// Valid frames resume later in the same segment file.
    Frame { offset: u64, index: u64 },
    /// Valid frames resume at the start of a later segment.
    Segment { number: u64, first_index: u64 },
}

/// The classification of a position without a valid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TailVerdict {
    /// The log ends here, or goes on in the next segment.
    CleanEnd,
    /// A write that never became durable, and so was never acknowledged. The log is truncated here.
    Torn,
    /// Durable frames are corrupt or missing, but valid frames resume at `next`.
    CorruptMiddle {
        /// The first valid frame after the corruption.
        next: ResumePoint,
    },
    /// Durable frames are corrupt or missing, and no valid frame follows.
    CorruptTail,
}

pub(crate) fn classify_tail(scene: &TailEvidence) -> TailVerdict {
    let found = &scene.tail_scan;
    if let LaterSegments::Segment(header) = &scene.later
        && found.is_in_frames()
        && (header.first_index, header.chain) == (found.expected.next_index, found.expected.chain)
    {
        return TailVerdict::CleanEnd;
    }
    // The missing frame may be in the next file, which is classified separately.
    let goes_on_unreadably = found.is_in_frames() && scene.later == LaterSegments::Unreadable;
    let was_durable = was_durable(scene);
    match found.nature {
        TailKind::Zeros if goes_on_unreadably && !scene.was_longer => TailVerdict::CleanEnd,
        TailKind::Zeros if !was_durable => TailVerdict::CleanEnd,
        TailKind::Header(ZeroSectors::SomeZero)
        | TailKind::Body(ZeroSectors::SomeZero)
        | TailKind::SegmentHeader(ZeroSectors::SomeZero)
            if !was_durable =>
        {
            TailVerdict::Torn
        }
        TailKind::Zeros
        | TailKind::Header(_)
        | TailKind::Body(_)
        | TailKind::SegmentHeader(_)
        | TailKind::Link => corrupt_verdict(scene),
    }
}

/// Whether the missing frame is known to have been durable.
fn was_durable(scene: &TailEvidence) -> bool {
    let found = &scene.tail_scan;
    let missing = found.expected.next_index;
    let end_offset = found.expected.end_offset;
    let batch_end = end_offset.saturating_add(MAX_BATCH_BYTES).saturating_add(scene.max_frame_len);
    let is_beyond_batch = found.nonzero_end > batch_end
        || found.last_index >= missing.saturating_add(MAX_BATCH_FRAMES);
    let is_in_later_file = scene.later != LaterSegments::Nothing;
    scene.durable_index.max(found.commit_hint) >= missing || is_beyond_batch || is_in_later_file
}

fn corrupt_verdict(scene: &TailEvidence) -> TailVerdict {
    let run = scene.tail_scan.last_run;
    let next = match (&scene.later, run) {
        (LaterSegments::Segment(header), Some(run))
            if (run.end.next_index, run.end.chain) == (header.first_index, header.chain) =>
        {
            ResumePoint::Frame { offset: run.offset, index: run.first.index }
        }
        (LaterSegments::Segment(header), _) => {
            ResumePoint::Segment { number: header.number, first_index: header.first_index }
        }
        (LaterSegments::Nothing | LaterSegments::Unreadable, Some(run)) => {
            ResumePoint::Frame { offset: run.offset, index: run.first.index }
        }
        (LaterSegments::Nothing | LaterSegments::Unreadable, None) => {
            return TailVerdict::CorruptTail;
        }
    };
    TailVerdict::CorruptMiddle { next }
}

#[cfg(test)]
mod tests;
