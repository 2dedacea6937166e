//! Exchanges disk space status between a replica with a nearly full disk and the rest of its cluster.
//!
//! When free space drops to the [floor](crate::directory::reserve), a replica stops writing its log and compacts
//! segments. If that happens to a majority of the voters, the leader refuses appends. The voters then use reserved
//! space to store the entries in flight, because those must commit before a new retention rule can. The leader names
//! the last such entry. A voter that decided for itself could fill its disk before the leader has begun to refuse.

use std::sync::atomic::Ordering;

use super::log::ReplicaLog;
use crate::base::error::AppendError;
use crate::base::event::EventRecord;

impl ReplicaLog {
    /// Returns whether a log write has run out of disk space, and not enough space has been freed since.
    pub fn is_out_of_space(&self) -> bool {
        self.shared.bucket.is_out_of_space.load(Ordering::Relaxed)
    }

    /// Sets or clears the error that appends fail with while too few voters have disk space to form a majority.
    pub fn set_quorum_refusal(&self, refusal: Option<AppendError>) {
        self.shared.bucket.admission().space.quorum_refusal = refusal;
    }

    /// Returns whether appends are refused because too few voters have disk space.
    pub fn has_quorum_refusal(&self) -> bool {
        self.shared.bucket.admission().space.quorum_refusal.is_some()
    }

    /// Lets the uncommitted entries up to `index` use the reserve. This replaces any earlier grant.
    pub fn grant_reserve(&self, index: u64) {
        let bucket = &self.shared.bucket;
        let before = std::mem::replace(&mut bucket.admission().space.last_granted_index, index);
        if index > before {
            bucket.reserve.changed.notify_waiters();
        }
    }

    /// Records that the entries up to `index` are committed, even if they are not durable here.
    pub fn set_known_commit(&self, index: u64) {
        self.shared.bucket.known_commit.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns the number of erase and trim records that compaction knows about, including those passed to
    /// `preview_notes` that are not in this log yet.
    pub fn previewed_notes(&self) -> u64 {
        self.shared.bucket.removals.previewed_notes()
    }

    /// Lets compaction apply committed erase and trim records that this log has no disk space to store yet. The stream
    /// versions of `notes` must continue from [`Self::previewed_notes`].
    pub fn preview_notes(&self, notes: &[EventRecord]) {
        self.shared.bucket.removals.apply_to_preview(notes);
    }
}
