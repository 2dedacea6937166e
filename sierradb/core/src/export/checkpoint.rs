//! Updates a checkpoint file with the new checksums of its redacted segment.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use super::frames::CrcChanges;
use crate::base::limits::MAX_CHECKPOINT_BYTES;
use crate::checkpoint::PAGE_LEN;
use crate::checkpoint::delta::{Delta, FIRST_OFFSET};
use crate::checkpoint::marker_ring::{RING_OFFSET, SLOT_LEN, SyncMarker};

/// A checkpoint file in memory. It is read before its segment, so every frame that it refers to is in the export.
pub(super) struct Checkpoint {
    bytes: BytesMut,
}

impl Checkpoint {
    /// Reads up to [`MAX_CHECKPOINT_BYTES`] of the file. Recovery can use a truncated checkpoint.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn read(file: Arc<dyn File>) -> Result<Self, DiskError> {
        let len = usize::try_from(file.len().await?).unwrap_or(usize::MAX);
        let buffer = BytesMut::zeroed(len.min(MAX_CHECKPOINT_BYTES));
        let (mut bytes, read) = file.read_at(buffer, 0).await;
        bytes.truncate(read?);
        Ok(Self { bytes })
    }

    /// Returns the end offsets of the frames whose checksums the checkpoint contains.
    pub(super) fn referenced_frames(&self) -> CrcChanges {
        let markers =
            self.marker_slots().filter_map(SyncMarker::decode).map(|marker| marker.end_offset);
        let deltas = self.deltas().map(|(_, delta)| delta.end.end_offset);
        markers.chain(deltas).map(|end_offset| (end_offset, None)).collect()
    }

    /// Returns the file with its frame checksums replaced according to `links`.
    pub(super) fn with_checksums(self, links: &CrcChanges) -> Bytes {
        let new_chain = |end_offset: u64, old: u32| {
            let link = links.get(&end_offset).copied().flatten().filter(|link| link.old == old);
            link.map(|link| link.new)
        };
        let mut changes: Vec<(usize, Vec<u8>)> = Vec::new();
        for (nth, slot) in self.marker_slots().enumerate() {
            let Some(marker) = SyncMarker::decode(slot) else { continue };
            if let Some(chain) = new_chain(marker.end_offset, marker.chain) {
                let slot = SyncMarker { chain, ..marker }.encode();
                changes.push((ring_start() + nth * SLOT_LEN, slot.to_vec()));
            }
        }
        for (offset, delta) in self.deltas() {
            if let Some(chain) = new_chain(delta.end.end_offset, delta.end.chain) {
                changes.push((offset, delta.header_with_chain(chain)));
            }
        }
        let mut bytes = self.bytes;
        for (offset, change) in changes {
            let place = bytes.get_mut(offset..).unwrap_or_default();
            place.iter_mut().zip(change).for_each(|(byte, new)| *byte = new);
        }
        bytes.freeze()
    }

    fn marker_slots(&self) -> impl Iterator<Item = &[u8; SLOT_LEN]> {
        let ring = self.bytes.get(ring_start()..).unwrap_or_default();
        let ring = ring.get(..PAGE_LEN).unwrap_or(ring);
        ring.as_chunks::<SLOT_LEN>().0.iter()
    }

    /// Iterates over the deltas with their file offsets, stopping at the first invalid one.
    fn deltas(&self) -> impl Iterator<Item = (usize, Delta<'_>)> {
        let mut offset = usize::try_from(FIRST_OFFSET).unwrap_or(usize::MAX);
        std::iter::from_fn(move || {
            let delta = Delta::decode(self.bytes.get(offset..)?).ok()?;
            let start = offset;
            offset += delta.encoded_len();
            Some((start, delta))
        })
    }
}

fn ring_start() -> usize {
    usize::try_from(RING_OFFSET).unwrap_or(usize::MAX)
}
