//! Writes sync markers, which record how far the log of a bucket was durable.
//!
//! After a crash, a frame that has been zeroed by corruption looks like a torn write. A marker at or after that frame
//! proves that it had been synced, so recovery reports it instead of truncating it. The log writer adds a marker when
//! it becomes idle, and after a fixed number of syncs while it is busy. Markers go into a [ring](super::marker_ring) in
//! the checkpoint file of the active segment.
//!
//! A marker after every sync would add latency. A busy writer adds one at least every 16 syncs, and a replica counts as
//! idle after 100 ms.
//!
//! Invariants:
//! - A marker is written only after the sync that it describes has completed.
//! - Markers are not synced, and no acknowledgement depends on them. Losing one only weakens the evidence that recovery
//!   has.
//! - Before a replica truncates a segment, that segment's markers are durably erased.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions};

use crate::checkpoint::PAGE_LEN;
use crate::checkpoint::header::CheckpointHeader;
use crate::checkpoint::marker_ring::{RING_OFFSET, SyncMarker};
use crate::segment::file::{SegmentFile, SegmentHeader};

/// Writes sync markers into the checkpoint file of the active segment.
pub(crate) struct SyncMarkers {
    io: Io,
    dir: PathBuf,
    hash_seed: u64,
    ring: Option<MarkerRing>,
}

/// The open marker ring of one segment.
struct MarkerRing {
    segment: u64,
    file: Arc<dyn File>,
    next_count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DurableEnd {
    pub(crate) index: u64,
    pub(crate) end_offset: u64,
    /// The header checksum of the last frame.
    pub(crate) chain: u32,
}

impl SyncMarkers {
    pub(crate) fn new(io: Io, dir: PathBuf, hash_seed: u64) -> Self {
        Self { io, dir, hash_seed, ring: None }
    }

    /// Records that the segment with this header is durable up to `end`. A failure is only logged.
    pub(crate) async fn record(&mut self, header: &SegmentHeader, end: DurableEnd) {
        if let Err(error) = self.write(header, end).await {
            tracing::debug!(dir = %self.dir.display(), %error, "failed to write a sync marker");
            self.ring = None;
        }
    }

    /// Erases the markers of `segment` before it is truncated. Durable on return, so that recovery does not report the
    /// removed frames as lost.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn erase_segment(&mut self, segment: u64) -> Result<(), DiskError> {
        self.ring = None;
        let path = self.dir.join(SegmentFile::Checkpoint.name(segment));
        match self.clear(&path).await {
            // The checkpoint file may have been deleted just now. Sync the directory, so that a crash cannot bring its
            // markers back.
            Err(error) if error.kind == DiskErrorKind::NotFound => {
                self.io.disk().sync_dir(&self.dir).await
            }
            Err(error) if !error.lacks_handles() => {
                // A file must not be written again after a failed write, so delete the checkpoint instead. Recovery
                // works without it.
                tracing::warn!(%error, "failed to clear sync markers; removing the checkpoint file instead. No events are affected; check the disk");
                self.io.disk().remove(&path).await?;
                self.io.disk().sync_dir(&self.dir).await
            }
            cleared => cleared,
        }
    }

    async fn clear(&self, path: &Path) -> Result<(), DiskError> {
        let file = self.io.disk().open(path, OpenOptions::WRITE).await?;
        file.write_all_at(vec![Bytes::from_static(&[0; PAGE_LEN])], RING_OFFSET).await?;
        file.sync_data().await
    }

    async fn write(&mut self, header: &SegmentHeader, end: DurableEnd) -> Result<(), DiskError> {
        let mut ring = match self.ring.take().filter(|ring| ring.segment == header.number) {
            Some(ring) => ring,
            None => self.open(header).await?,
        };
        let DurableEnd { index, end_offset, chain } = end;
        let marker = SyncMarker { index, end_offset, chain, count: ring.next_count };
        ring.next_count = ring.next_count.wrapping_add(1);
        let slot = Bytes::copy_from_slice(&marker.encode());
        ring.file.write_all_at(vec![slot], marker.file_offset()).await?;
        self.ring = Some(ring);
        Ok(())
    }

    async fn open(&self, header: &SegmentHeader) -> Result<MarkerRing, DiskError> {
        let path = self.dir.join(SegmentFile::Checkpoint.name(header.number));
        let file = self.io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
        let checkpoint = CheckpointHeader::for_segment(header, self.hash_seed);
        file.write_all_at(vec![Bytes::from(checkpoint.encode())], 0).await?;
        // Number new markers above all markers already in the file, because recovery treats the highest count as the
        // newest.
        let next_count = super::file::next_marker_count(file.as_ref()).await;
        Ok(MarkerRing { segment: header.number, file, next_count })
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::DiskOp;
    use sierradb_io::sim::{Fault, OpFault, Target, run};

    use super::*;

    #[test]
    fn a_checkpoint_whose_markers_cannot_be_cleared_is_removed() {
        run(1, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            io.disk().create_dir(dir).await.unwrap();
            let mut markers = SyncMarkers::new(io.clone(), dir.to_owned(), 7);
            let header = SegmentHeader::first(1, 1 << 20, 4);
            let end = DurableEnd { index: 3, end_offset: 8_192, chain: 5 };
            markers.record(&header, end).await;
            let target = Target::Suffix(".ckp".to_owned());
            host.inject(Fault::On { op: DiskOp::Write, target, after: 0, fault: OpFault::Eio });
            markers.record(&header, end).await; // tolerated, and the file is not written to again
            markers.erase_segment(header.number).await.unwrap();
            assert!(host.files().iter().all(|(path, _)| path.extension().is_none()));
            markers.erase_segment(header.number).await.unwrap();
        });
    }
}
