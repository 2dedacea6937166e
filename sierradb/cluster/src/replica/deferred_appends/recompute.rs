//! Checks in simulation that the deferred message is valid and will be sent.

use super::{DeferredAppends, entries_bytes};

impl DeferredAppends {
    pub(crate) fn recompute(&self) {
        let message = self.message.as_ref();
        assert_eq!(self.bytes, message.map_or(0, entries_bytes), "recomputed deferred bytes");
        assert_eq!(self.due.is_some(), message.is_some(), "recomputed deferred deadline");
        let Some(message) = message else { return };
        assert_eq!(self.to, Some(message.to), "recomputed spared follower");
        for (entry, index) in message.entries.iter().zip(message.index + 1..) {
            assert_eq!(entry.index, index, "recomputed index of a deferred entry");
        }
    }
}
