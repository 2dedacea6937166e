//! Reads segment files by position, without the index, so that the intact frames after a corruption can be used.

use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, File, OpenOptions};

use super::{ReplicaEntry, ReplicaLog};
use crate::base::limits::{MAX_SEGMENT_NUMBER, SALVAGE_BYTES};
use crate::directory::overwrite::open_view;
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::frame::FRAME_ALIGN;
use crate::segment::reader::read_frame;
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

/// The position of an entry. It is the same on all replicas that have the entries before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPlace {
    /// The log index of the entry.
    pub index: u64,
    /// The segment that has the entry, or the one before it if the entry begins a segment.
    pub segment: u64,
    /// The offset in `segment` at which the earlier entries end.
    pub offset: u64,
}

impl ReplicaLog {
    /// Returns some consecutive entries from `place` on, without erased content, or none if the first one is missing or
    /// unreadable. They can lie after a corruption and need not be committed, so the caller must verify them.
    pub async fn entries_at(&self, place: EntryPlace) -> Vec<ReplicaEntry> {
        let entries = self.read_entries(place).await;
        if !entries.is_empty() {
            return entries;
        }
        let segment = place.segment.saturating_add(1);
        self.read_entries(EntryPlace { segment, offset: FIRST_FRAME_OFFSET, ..place }).await
    }

    async fn read_entries(&self, place: EntryPlace) -> Vec<ReplicaEntry> {
        let EntryPlace { mut index, segment, mut offset } = place;
        let mut entries = Vec::new();
        let size_bytes = self.write_position().header().segment_size_bytes;
        let file: Arc<dyn File> = match self.segment_file(segment) {
            Some((file, _)) => Arc::clone(&file.raw),
            None => match self.open_segment(segment, OpenOptions::READ).await {
                Ok(Some(view)) => view,
                Ok(None) | Err(_) => return entries,
            },
        };
        while offset < size_bytes
            && offset.is_multiple_of(FRAME_ALIGN)
            && offset - place.offset < SALVAGE_BYTES
            && let Ok(frame) = read_frame(file.as_ref(), offset).await
            && frame.header.index == index
        {
            (index, offset) = (index.saturating_add(1), frame.end_offset());
            entries.push(self.entry_to_send(frame));
        }
        entries
    }

    /// Opens the file of a segment, which may be compacted. Returns `None` if it is missing.
    pub(super) async fn open_segment(
        &self,
        number: u64,
        options: OpenOptions,
    ) -> Result<Option<Arc<SegmentView>>, DiskError> {
        if !(1..=MAX_SEGMENT_NUMBER).contains(&number) {
            return Ok(None);
        }
        let (io, dir) = (&self.shared.bucket.io, &self.shared.files.dir);
        match io.disk().open(&dir.join(SegmentFile::Log.name(number)), options).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            file => open_view(io, dir, number, file?, OnUnreadable::Corrupt).await.map(Some),
        }
    }
}
