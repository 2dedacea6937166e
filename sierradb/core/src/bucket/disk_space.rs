//! Makes a bucket refuse appends while free disk space is below the [reserve](crate::directory::reserve), and accept
//! them again once space is freed.

use std::sync::atomic::Ordering;

use sierradb_io::site;

use super::state::Bucket;
use crate::append::health::Health;
use crate::base::limits::SMALLEST_EVENT_BYTES;

impl Bucket {
    /// Refuses or accepts appends according to the last measurement of the free space.
    pub(crate) fn check_free_space(&self) {
        self.set_low_space(self.reserve.free_bytes() < self.reserve.bytes());
    }

    /// Marks the bucket as full because its log cannot grow: the disk has no free space, or only the reserve is left.
    pub(crate) fn set_out_of_space(&self) {
        self.is_out_of_space.store(true, Ordering::Relaxed);
        self.set_low_space(true);
    }

    fn set_low_space(&self, is_low: bool) {
        let (free_bytes, needed_bytes) = (self.reserve.free_bytes(), self.reserve.resume_bytes());
        let undoable = || self.removals.state().status().undoable;
        let has_many_undoable = self.reserve.is_reached()
            && undoable() >= self.reserve.segment_size_bytes() / SMALLEST_EVENT_BYTES;
        let mut admission = self.admission();
        let was_full = matches!(admission.health(), Health::Full { .. });
        admission.set_space_health(if is_low || (was_full && free_bytes < needed_bytes) {
            Health::Full { free_bytes, needed_bytes }
        } else {
            Health::Serving
        });
        admission.space.is_half_used = free_bytes < self.reserve.bytes() / 2;
        admission.space.has_many_undoable = has_many_undoable;
        let is_full = matches!(admission.health(), Health::Full { .. });
        drop(admission);
        match (was_full, is_full) {
            (false, true) => {
                self.io.mark(site!("space.low"));
                tracing::warn!(
                    bucket = self.id,
                    free_bytes,
                    "disk nearly full; refusing appends until space is freed (see storage.min_free_bytes). Reads continue"
                );
            }
            (true, false) => {
                self.io.mark(site!("space.returned"));
                self.is_out_of_space.store(false, Ordering::Relaxed);
                tracing::info!(
                    bucket = self.id,
                    free_bytes,
                    "disk space available; accepting appends"
                );
            }
            (true, true) | (false, false) => {}
        }
    }

    /// Whether the bucket has a full, uncompacted segment, whose compaction could need disk space.
    pub(crate) fn has_uncompacted_segment(&self) -> bool {
        let segments = self.segment_set.read();
        segments.live.iter().any(|it| it.is_rolled)
            || segments.sealed.iter().rev().any(|it| it.file.view.compacted().is_none())
    }
}
