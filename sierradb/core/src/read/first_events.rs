//! Narrows a scan of a partition to the frames in which a stream begins.

use bytes::Bytes;

use crate::index::first_frames::is_marked;
use crate::index::lookup::{Locations, SegmentSet};

/// The marks of the sealed segment that a search has reached.
#[derive(Default)]
pub(crate) struct FirstEvents {
    segment: Option<u64>,
    /// This is `None` if the segment's index is unreadable, or if the block cache is too small.
    bitmap: Option<Bytes>,
}

impl FirstEvents {
    /// Loads the marks of the segment that holds `sequence`, if it is sealed, and adds the cost to `read_bytes`. Returns
    /// the sequence at which they end.
    pub(super) async fn load(
        &mut self,
        segment_set: &SegmentSet,
        partition: u16,
        sequence: u64,
        read_bytes: &mut usize,
    ) -> u64 {
        let sealed = segment_set.read().sealed.clone();
        let Some((segment, entry)) = sealed.find_sequence(partition, sequence) else {
            return u64::MAX;
        };
        if self.segment.replace(segment.file.number) != Some(segment.file.number) {
            let bitmap = Box::pin(segment.index.first_frames(read_bytes)).await;
            self.bitmap =
                bitmap.map_err(|it| segment_set.index_error(&segment.file, &it)).ok().flatten();
        }
        if self.bitmap.is_some() { entry.sequences().end } else { u64::MAX }
    }

    /// Drops the locations in whose frames no stream begins, as far as that is known. Returns their number.
    pub(super) fn drop_others(&self, segment_set: &SegmentSet, located: &mut Locations) -> u64 {
        let Locations { file, frames } = located;
        let (segments, count) = (segment_set.read(), frames.len());
        let live = segments.live.iter().find(|it| it.file.number == file.number);
        let sealed = self.bitmap.as_deref().filter(|_| self.segment == Some(file.number));
        if let Some(bitmap) = live.map(|it| it.index.first_frames.as_slice()).or(sealed) {
            frames.retain(|place| is_marked(bitmap, place.offset));
        }
        (count - frames.len()) as u64
    }
}
