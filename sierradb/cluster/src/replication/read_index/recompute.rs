//! Checks in simulation that no reader waits without a reason.

use super::{AwaitingApply, ReadIndexQueue};
use crate::base::knobs::READ_INDEX_REQUESTS;
use crate::base::limits::READ_RETRY_TICKS;
use crate::replication::Status;

impl ReadIndexQueue {
    pub(crate) fn recompute(&self, status: &Status) {
        if self.in_flight.len() < READ_INDEX_REQUESTS.get() {
            assert_eq!(self.waiting.len(), 0, "recomputed readers without a request");
        }
        if !self.in_flight.is_empty() {
            let age = self.age_ticks;
            assert!(age < READ_RETRY_TICKS, "recomputed read request: no retry for {age} ticks");
        }
        let missing = status.applied + 1..=self.committed;
        let is_behind = self.is_behind(status.applied);
        assert_eq!(is_behind, !missing.is_empty(), "recomputed lag: {missing:?}");
        for AwaitingApply { index, .. } in &self.awaiting_apply {
            assert!(missing.contains(index), "recomputed read index: {index} not in {missing:?}");
        }
        let lags = status.is_behind && !missing.is_empty();
        let answered = self.awaiting_apply.iter().flat_map(|it| &it.readers);
        let asking = self.in_flight.iter().flat_map(|(_, readers)| readers);
        for reader in answered.chain(asking).chain(&self.waiting) {
            let must_leave = !status.can_serve() || (lags && reader.can_forward);
            assert!(!must_leave, "recomputed readers: one waits despite {status:?}");
        }
    }
}
