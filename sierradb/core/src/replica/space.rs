//! Lets a replica with a nearly full disk and the rest of its cluster tell each other about space.
//!
//! A replica whose log reaches its [floor](crate::directory::reserve) waits, and compacts meanwhile. If a majority of the
//! voters has reached it, their leader refuses appends. They then store the entries in flight from the reserve, because a
//! new retention rule can only be committed after those.

use std::sync::atomic::Ordering;

use super::log::ReplicaLog;
use crate::base::error::AppendError;
use crate::base::event::EventRecord;

#[doc(hidden)]
impl ReplicaLog {
    /// Whether the log has had to stop growing since the disk last had room.
    pub fn is_out_of_space(&self) -> bool {
        self.shared.bucket.is_out_of_space.load(Ordering::Relaxed)
    }

    /// Sets the refusal for appends while the bucket has no majority without voters that are out of space.
    pub fn set_quorum_refusal(&self, refusal: Option<AppendError>) {
        let (bucket, is_refused) = (&self.shared.bucket, refusal.is_some());
        bucket.admission().space.quorum_refusal = refusal;
        if is_refused {
            bucket.reserve.changed.notify_waiters();
        }
    }

    /// Records that the entries up to `index` are committed, even if they are not durable here.
    pub fn set_known_commit(&self, index: u64) {
        self.shared.bucket.known_commit.fetch_max(index, Ordering::Relaxed);
    }

    /// The number of removal notes that compaction knows.
    pub fn previewed_notes(&self) -> u64 {
        self.shared.bucket.removals.previewed_notes()
    }

    /// Gives compaction the committed removal notes that this log has no room to store yet. They must continue from
    /// [`Self::previewed_notes`].
    pub fn preview_notes(&self, notes: &[EventRecord]) {
        self.shared.bucket.removals.preview(notes);
    }
}
