//! Checks the sizes and the content of caches in simulation.

use std::collections::BTreeMap;
use std::hash::Hash;

use super::block_cache::BlockCache;
use super::clock_map::{ClockMap, ENTRY_OVERHEAD};
use super::streams::{Entry, StreamCache};
use crate::base::recompute::LoggedEvent;

impl<K: Hash + Eq> ClockMap<K> {
    fn recompute(&self) {
        let bytes =
            self.entries.values().map(|it| it.bytes.len() as u64 + ENTRY_OVERHEAD).sum::<u64>();
        assert_eq!(self.bytes(), bytes, "recomputed size of a cache");
        assert!(bytes <= self.capacity, "recomputed size of a cache: {bytes} is above its limit");
    }
}

impl BlockCache {
    pub(crate) fn recompute(&self) {
        self.shards.iter().flat_map(|it| it.lock()).for_each(|it| it.blocks.recompute());
        let Ok(kept) = self.parsed.state.lock() else { return };
        let bytes: usize = kept.frames.values().map(|(_, it)| it.memory_bytes()).sum();
        assert_eq!(kept.bytes, bytes, "recomputed size of the parsed frames");
        let fits = bytes <= self.parsed.max_bytes || kept.frames.len() == 1;
        assert!(fits, "recomputed size of the parsed frames: {bytes} is above its limit");
    }
}

impl StreamCache {
    /// Compares the cached events with `log`, which has all committed events.
    pub(crate) fn recompute(&self, log: &[LoggedEvent]) {
        let log: BTreeMap<_, _> = log.iter().map(|it| ((it.partition, it.sequence), it)).collect();
        for shard in self.shards.iter().flat_map(|it| it.lock()) {
            shard.entries.recompute();
            for entry in shard.entries.entries.values().map(|it| Entry(it.bytes.clone())) {
                for cached in entry.events(entry.versions()) {
                    let place = (cached.partition_id.get(), cached.partition_sequence);
                    let is_equal = log.get(&place).is_some_and(|it| {
                        let has_content =
                            it.payload == cached.payload && it.metadata == cached.metadata;
                        (it.id, it.version) == (cached.event_id.as_u128(), cached.stream_version)
                            && it.stream_id == cached.stream_id
                            && (has_content || it.is_redacted || cached.is_erased())
                    });
                    assert!(is_equal, "recomputed stream cache: the event at {place:?} differs");
                }
            }
        }
    }
}
