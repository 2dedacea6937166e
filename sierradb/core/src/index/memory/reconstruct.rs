//! Recovers the index entries of corrupt frames from the in-memory index.
//!
//! The index has the stream, version and sequence of each event. For event ids and idempotency keys it can only list
//! the 32-bit hashes under which its table finds the event, one of which is the real hash. An index file built from
//! those finds exactly the same candidates as the in-memory index.

use std::ops::RangeInclusive;

use super::live::LiveIndex;
use super::streams::StreamRef;

/// A transaction frame, as reconstructed from the in-memory index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexedFrame {
    pub(crate) offset: u64,
    pub(crate) partition: u16,
    /// The partition sequence of the frame's first event.
    pub(crate) first_sequence: u64,
    pub(crate) events: Vec<IndexedEvent>,
}

/// An event, as reconstructed from the in-memory index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexedEvent {
    pub(crate) stream_id: Vec<u8>,
    pub(crate) version: u64,
    /// The candidate hashes (upper 32 bits) of the event's id and of its transaction's idempotency key.
    pub(crate) hashes: Vec<u32>,
}

/// The fields of one event that have been recovered so far.
#[derive(Clone, Default)]
struct PartialEvent {
    place: Option<(u16, u64)>,
    stream: Option<(StreamRef, u64)>,
    hashes: Vec<u32>,
}

impl LiveIndex {
    /// Returns the offset of the first frame with events at or after `offset`.
    pub(crate) fn next_frame(&self, offset: u64) -> Option<u64> {
        self.frame_offset(self.first_ordinal(offset))
    }

    /// Reconstructs all frames that begin in `offsets`, in ascending order. This scans every stream and every event
    /// after the first offset, so it is only for rare cases.
    pub(crate) fn reconstruct_frames(&self, offsets: RangeInclusive<u64>) -> Vec<IndexedFrame> {
        let first = self.first_ordinal(*offsets.start());
        let end = self.first_ordinal(offsets.end().saturating_add(1));
        let mut known = vec![PartialEvent::default(); end.saturating_sub(first) as usize];
        self.fill_partitions(first, &mut known);
        self.fill_streams(first, &mut known);
        for (ordinal, hash) in self.ids.hashes_of(first..end) {
            if let Some(known) = event_mut(&mut known, first, ordinal) {
                known.hashes.push(hash);
            }
        }
        let mut frames: Vec<IndexedFrame> = Vec::new();
        for (ordinal, known) in (first..end).zip(known) {
            let Some((offset, (partition, sequence), event)) = self.complete_event(ordinal, known)
            else {
                continue; // every event has a partition and a stream
            };
            match frames.last_mut().filter(|frame| frame.offset == offset) {
                Some(frame) => frame.events.push(event),
                None => frames.push(IndexedFrame {
                    offset,
                    partition,
                    first_sequence: sequence,
                    events: vec![event],
                }),
            }
        }
        frames
    }

    fn complete_event(
        &self,
        ordinal: u32,
        known: PartialEvent,
    ) -> Option<(u64, (u16, u64), IndexedEvent)> {
        let (stream, version) = known.stream?;
        let stream_id = self.stream_name(stream)?.1.to_vec();
        let event = IndexedEvent { stream_id, version, hashes: known.hashes };
        Some((self.frame_offset(ordinal)?, known.place?, event))
    }

    fn fill_partitions(&self, first: u32, known: &mut [PartialEvent]) {
        for (partition, events) in &self.partitions {
            let ordinals = &events.ordinals;
            let start = partition_point(ordinals.len(), |nth| ordinals.get(nth) < Some(first));
            for nth in start..ordinals.len() {
                let known = ordinals.get(nth).and_then(|ordinal| event_mut(known, first, ordinal));
                let Some(known) = known else { break };
                known.place = Some((*partition, events.first_sequence + u64::from(nth)));
            }
        }
    }

    fn fill_streams(&self, first: u32, known: &mut [PartialEvent]) {
        for stream in (0..self.stream_count()).map(StreamRef) {
            let Some(versions) = self.streams.versions(stream) else { continue };
            let last = u32::try_from(versions.end - versions.start).unwrap_or(0).checked_sub(1);
            let Some((mut ordinal, _)) =
                last.and_then(|last| self.streams.seek_start(stream, last))
            else {
                continue;
            };
            for version in versions.rev() {
                if ordinal < first {
                    break;
                }
                if let Some(known) = event_mut(known, first, ordinal) {
                    known.stream = Some((stream, version));
                }
                ordinal = self.row(ordinal).previous;
            }
        }
    }

    /// Returns the first ordinal whose frame begins at or after `offset`, or the number of events if there is none.
    fn first_ordinal(&self, offset: u64) -> u32 {
        partition_point(self.len(), |ordinal| self.frame_offset(ordinal) < Some(offset))
    }
}

fn event_mut(known: &mut [PartialEvent], first: u32, ordinal: u32) -> Option<&mut PartialEvent> {
    known.get_mut(ordinal.checked_sub(first)? as usize)
}

/// Binary-searches `0..len` for the first index at which `is_before` is false, like `slice::partition_point`.
fn partition_point(len: u32, is_before: impl Fn(u32) -> bool) -> u32 {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low + (high - low) / 2;
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use sierradb_io::Prng;
    use uuid::Uuid;

    use super::super::live::{LiveEvent, LiveFrame, LiveStream};
    use super::*;

    #[test]
    fn every_pushed_frame_can_be_reconstructed_from_the_index() {
        let mut prng = Prng::new(7);
        let (mut index, mut pushed) = (LiveIndex::new(3), Vec::new());
        let (mut sequences, mut versions) = ([100_u64; 3], [0_u64; 30]);
        for nth in 0..3_000_u64 {
            let partition = u16::try_from(prng.below(3)).unwrap();
            let first_sequence = sequences[usize::from(partition)];
            let mut events = Vec::new();
            for _ in 0..prng.between(1, 4) {
                let stream = u64::from(partition) * 10 + prng.below(10);
                let version = &mut versions[usize::try_from(stream).unwrap()];
                let hashes = vec![u32::try_from(prng.below(1 << 32)).unwrap()];
                let stream_id = format!("s{stream}").into_bytes();
                events.push(IndexedEvent { stream_id, version: *version, hashes });
                *version += 1;
            }
            sequences[usize::from(partition)] += u64::try_from(events.len()).unwrap();
            let offset = 4096 + nth * 64;
            let frame = LiveFrame { offset, partition, first_sequence, partition_key: Uuid::nil() };
            let live = events.iter().map(|event| LiveEvent {
                id_hash: event.hashes[0],
                stream: LiveStream::Named(&event.stream_id),
                version: event.version,
                key_hash: None,
            });
            index.push_frame(frame, live);
            pushed.push(IndexedFrame { offset, partition, first_sequence, events });
        }
        for (first, last) in [(0, 0), (17, 60), (2_999, 2_999), (0, 2_999)] {
            let expected = &pushed[first..=last];
            let found =
                index.reconstruct_frames(expected[0].offset..=expected[last - first].offset);
            assert_eq!(found.len(), expected.len());
            for (found, expected) in found.iter().zip(expected) {
                for (found, expected) in found.events.iter().zip(&expected.events) {
                    assert!(found.hashes.contains(&expected.hashes[0]));
                    let all = found.hashes.iter().map(|hash| index.event_offsets(*hash));
                    assert!(all.clone().all(|offsets| !offsets.is_empty()), "no more than live");
                }
                let mut bare = found.clone();
                bare.events.iter_mut().zip(&expected.events).for_each(|(event, expected)| {
                    event.hashes.clone_from(&expected.hashes);
                });
                assert_eq!(&bare, expected);
            }
        }
        assert_eq!(index.next_frame(4096 + 1), Some(4096 + 64));
        assert_eq!(index.next_frame(4096 + 3_000 * 64), None);
    }
}
