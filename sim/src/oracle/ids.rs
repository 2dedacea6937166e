//! P46: a stream id names one stream in the whole database.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::notes::Notes;
use crate::history::SeenEvent;
use crate::violation::{CheckResult, require};

/// The streams of each id in the durable logs.
#[derive(Debug, Default)]
pub struct StreamIds {
    /// For each id, the key and the append time of its stream in each partition.
    streams: BTreeMap<Bytes, BTreeMap<u16, (u128, u64)>>,
    /// The ids that have got a second stream since the last check.
    unchecked: Vec<Bytes>,
}

impl StreamIds {
    /// Records an event of a frame with this append time.
    pub fn add(&mut self, seen: &SeenEvent, append_time_ns: u64) {
        if seen.version == 0 {
            let streams = self.streams.entry(seen.stream.clone()).or_default();
            streams.insert(seen.partition, (seen.partition_key, append_time_ns));
            self.unchecked.extend((streams.len() > 1).then(|| seen.stream.clone()));
        }
    }

    /// Forgets an event that was rolled back.
    pub fn roll_back(&mut self, seen: &SeenEvent) {
        if let Some(streams) = self.streams.get_mut(&seen.stream).filter(|_| seen.version == 0) {
            streams.remove(&seen.partition);
        }
    }

    /// Returns the partition and the key of each stream with this id.
    pub fn holders(&self, id: &[u8]) -> impl Iterator<Item = (u16, u128)> {
        self.streams.get(id).into_iter().flatten().map(|(partition, (key, _))| (*partition, *key))
    }

    /// Returns whether `id` has a stream, and can never get a second one. In a cluster, that holds for the streams that are
    /// younger than the feature `pointers`.
    pub fn is_final(&self, id: &[u8], notes: &Notes, is_cluster: bool) -> bool {
        let enabled = notes.iter().find(|it| is_cluster && it.name == "enabled-pointers");
        let since_ns = enabled.map_or(if is_cluster { u64::MAX } else { 0 }, |it| it.timestamp_ns);
        self.streams
            .get(id)
            .is_some_and(|it| !it.is_empty() && it.values().all(|it| it.1 > since_ns))
    }

    /// Checks the ids that have got a second stream. Call it once the logs of all buckets are read.
    ///
    /// # Errors
    /// Fails if an id names two streams.
    pub fn check(&mut self, notes: &Notes, is_cluster: bool) -> CheckResult {
        for id in std::mem::take(&mut self.unchecked) {
            let is_double = self.holders(&id).count() > 1 && self.is_final(&id, notes, is_cluster);
            require(!is_double, "ids", "second-stream", || {
                format!(
                    "{id:?} has these partitions and keys: {:x?}",
                    Vec::from_iter(self.holders(&id))
                )
            })?;
        }
        Ok(())
    }
}
