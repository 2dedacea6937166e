//! Lists the frames that can still be identified after a corrupt position.

use std::sync::Arc;

use sierradb_io::{DiskError, File};

use super::fragments::{Fragment, FragmentScanner, LogState};
use super::tail::{LostFrame, LostPartition};
use crate::base::limits::MAX_LOST_FRAMES_LISTED;
use crate::segment::file::LogEnd;
use crate::segment::frame::FrameHeader;

/// The frames and stray bytes found so far after a corrupt position.
#[derive(Debug, Default)]
pub(super) struct LostFrameScan {
    pub(super) frames: Vec<LostFrame>,
    pub(super) frame_count: u64,
    pub(super) partitions: Vec<LostPartition>,
    pub(super) unnamed_bytes: u64,
    /// The lowest log index that the next frame found can have.
    next_index: u64,
}

impl LostFrameScan {
    /// Starts a scan of a log that is intact up to `last_index`.
    pub(super) fn new(last_index: u64) -> Self {
        Self { next_index: last_index.saturating_add(1), ..Self::default() }
    }

    /// Scans a file from `start` to its end in steps of 8 bytes. Returns the end of the last non-zero bytes.
    pub(super) async fn scan_file(
        &mut self,
        segment: u64,
        file: Arc<dyn File>,
        start: u64,
    ) -> Result<u64, DiskError> {
        let next_index = self.next_index;
        let end = LogEnd { next_index, last_term: 0, chain: 0, end_offset: start };
        let log = LogState { end, lost_bytes: 0, skips_checks: true };
        let mut remains = FragmentScanner::open(file, start, log).await?;
        let mut nonzero_end = start;
        while let Some(found) = remains.next().await? {
            match found {
                Fragment::Frame { frame, is_corrected } => {
                    self.record_frame(segment, frame.offset, &frame.header, !is_corrected);
                }
                Fragment::Corrupt { header, offset, .. } => {
                    self.record_frame(segment, offset, &header, false);
                }
                Fragment::Bytes(len) => self.unnamed_bytes += len,
            }
            nonzero_end = remains.offset();
        }
        Ok(nonzero_end)
    }

    fn record_frame(&mut self, segment: u64, offset: u64, header: &FrameHeader, is_readable: bool) {
        self.next_index = header.index.saturating_add(1);
        self.frame_count += 1;
        let (partition_id, events) = (header.partition, header.event_count);
        let first_sequence = header.first_sequence;
        if self.frames.len() < MAX_LOST_FRAMES_LISTED {
            self.frames.push(LostFrame {
                segment,
                offset,
                index: header.index,
                partition_id,
                first_sequence,
                events,
                is_readable,
            });
        }
        if events > 0 {
            let events = u64::from(events);
            let lost =
                LostPartition::add(&mut self.partitions, partition_id, first_sequence, events);
            lost.readable_events += if is_readable { events } else { 0 };
        }
    }
}
