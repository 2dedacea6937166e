//! The settings of a consumer group that `EGROUP UPDATE` can change.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sierradb_protocol::command::{GroupCreate, GroupUpdate};

/// The field names are stored in the notes `updated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) lease_ms: u64,
    pub(super) tries: Option<NonZeroU32>,
    pub(super) delay_ms: u64,
    pub(super) revisit_ms: Option<u64>,
    pub(super) is_paused: bool,
}

impl Settings {
    pub(super) fn new(create: &GroupCreate, is_paused: bool) -> Self {
        let GroupCreate { lease_ms, tries, delay_ms, revisit_ms, .. } = *create;
        Self { lease_ms, tries, delay_ms, revisit_ms, is_paused }
    }

    pub(super) fn with_update(self, update: &GroupUpdate) -> Self {
        Self {
            lease_ms: update.lease_ms.unwrap_or(self.lease_ms),
            tries: update.tries.unwrap_or(self.tries),
            delay_ms: update.delay_ms.unwrap_or(self.delay_ms),
            revisit_ms: update.revisit_ms.unwrap_or(self.revisit_ms),
            is_paused: update.is_paused.unwrap_or(self.is_paused),
        }
    }

    pub(super) fn apply_to(self, mut create: GroupCreate) -> GroupCreate {
        (create.lease_ms, create.tries) = (self.lease_ms, self.tries);
        (create.delay_ms, create.revisit_ms) = (self.delay_ms, self.revisit_ms);
        create
    }
}
