//! Checks the order of an append queue in simulation.

use super::{QueueSlot, lock};

impl QueueSlot {
    /// The batch must have been sent just now.
    pub(crate) fn recompute(&self) {
        let (state, own) = (lock(&self.queue.0), self.number);
        for (number, standing) in state.batches.range(..=own) {
            let is_sent = standing.destination.is_some();
            assert!(is_sent, "recomputed append order: {own} overtook {number}");
            assert!(!standing.append_ids.is_empty(), "recomputed append marks: {number} has none");
        }
        for number in &state.awaiting_retry {
            let way = state.batches.get(number).map(|it| it.destination);
            assert_eq!(way, Some(None), "recomputed retry of batch {number}");
        }
    }
}
