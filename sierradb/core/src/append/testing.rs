//! A fake committed state for tests of the planner and the admission.

use std::cell::Cell;

use sierradb_protocol::PartitionId;
use uuid::Uuid;

use super::overlay::{Head, StreamName};
use super::planner::CommittedView;
use crate::index::lookup::head_cache::StreamKey;
use crate::index::lookup::{FoundStream, StreamLocation};
use crate::index::memory::streams::StreamRef;

/// The location of the fake view's only stream in the segment index.
pub(super) const PLACE: StreamLocation = StreamLocation { segment: 4, stream: StreamRef(9) };

/// A fake committed state with at most one stream, which is in an unsealed segment. By default the stream's partition
/// key is `key(1)`. `lookups` counts the stream lookups.
#[derive(Default)]
pub(super) struct FakeView {
    /// The stream's next version, or 0 if there is no stream.
    pub(super) next_version: u64,
    /// Overrides the stream's partition key.
    pub(super) key: Option<StreamKey>,
    pub(super) lookups: Cell<u32>,
}

impl CommittedView for FakeView {
    fn live_stream(&self, _name: StreamName<'_>) -> Option<FoundStream> {
        self.lookups.set(self.lookups.get() + 1);
        let key = self.key.unwrap_or(StreamKey::Chosen(key(1)));
        let found = FoundStream { next_version: self.next_version, key, place: PLACE };
        (self.next_version > 0).then_some(found)
    }

    fn live_candidates(&self, _event_id: Uuid) -> Vec<(u64, u64)> {
        Vec::new()
    }

    fn committed_end(&self, _partition: PartitionId) -> u64 {
        0
    }

    fn live_lacks_tag(
        &self,
        _partition: PartitionId,
        _hash: u64,
        _sequences: std::ops::Range<u64>,
    ) -> bool {
        false
    }

    fn last_sealed(&self) -> u64 {
        0
    }

    fn sealed_lacks_event(&self, _event_id: Uuid) -> bool {
        true
    }

    fn sealed_head(&self, _name: StreamName<'_>, _key: Uuid) -> Option<Option<Head>> {
        Some(None)
    }
}

pub(super) fn key(number: u128) -> Uuid {
    Uuid::from_u128(number)
}
