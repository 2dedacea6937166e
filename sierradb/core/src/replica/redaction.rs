//! Keeps erased content out of the log entries that a replica sends to other nodes.

use super::{ReplicaEntry, ReplicaLog};
use crate::segment::frame::{self, Frame};

impl ReplicaLog {
    /// Returns a counter that is incremented before this replica reports a redaction as complete. Committed entries
    /// that were loaded into memory before an increment may still contain erased content.
    pub fn redaction_rounds(&self) -> u64 {
        self.shared.bucket.removals.redaction_rounds()
    }

    /// Returns `entry` without the content that this replica knows to be erased.
    pub fn without_erased(&self, entry: ReplicaEntry) -> ReplicaEntry {
        let frame = frame::decode(entry.frame().clone(), 0).ok();
        frame
            .and_then(|frame| self.shared.bucket.without_erased(&frame))
            .map_or(entry, |frame| ReplicaEntry::from_stored(&frame))
    }

    /// Converts a frame of this log into an entry without erased content.
    pub(super) fn entry_to_send(&self, frame: Frame) -> ReplicaEntry {
        let bucket = &self.shared.bucket;
        let frame = bucket.without_erased(&frame).unwrap_or(frame);
        ReplicaEntry::from_stored(&frame)
    }
}
