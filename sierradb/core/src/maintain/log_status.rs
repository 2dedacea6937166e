//! Saves the log end positions and the known corrupt locations for the next startup.
//!
//! These notes are small files outside the log that are replaced whole, so no append waits for them. A failed write is
//! retried at the next opportunity.

use std::path::{Path, PathBuf};

use sierradb_io::{DiskError, Io, site};
use tokio::sync::Mutex;

use crate::base::limits::MAX_DAMAGES_NOTED;
use crate::bucket::state::Bucket;
use crate::directory::log_ends::{LogEnds, SavedEnd};
use crate::index::lookup::SegmentSet;
use crate::index::lookup::corruption_file;
use crate::segment::file::FIRST_FRAME_OFFSET;
use crate::segment::reader::{read_frame, read_header_of};

/// Writes the log ends and the corruption lists of a data directory.
#[derive(Debug)]
pub(crate) struct LogStatusFiles {
    io: Io,
    dir: PathBuf,
    /// The log ends as last saved.
    ends: Mutex<LogEnds>,
}

impl LogStatusFiles {
    pub(crate) fn new(io: &Io, dir: &Path, ends: LogEnds) -> Self {
        Self { io: io.clone(), dir: dir.to_owned(), ends: Mutex::new(ends) }
    }

    pub(crate) async fn saved_ends(&self) -> LogEnds {
        self.ends.lock().await.clone()
    }

    /// Saves the log ends of `buckets`, if any log has grown.
    pub(super) async fn save_ends(&self, buckets: impl Iterator<Item = &Bucket>) {
        let mut noted = self.ends.lock().await;
        let mut ends = noted.clone();
        for bucket in buckets {
            if let Some(end) = committed_end(bucket) {
                ends.raise(bucket.id, end);
            }
        }
        if ends == *noted {
            return;
        }
        match ends.store(&self.io, &self.dir).await {
            Ok(()) => *noted = ends,
            Err(error) => {
                tracing::warn!(%error, "failed to save the file `ends`, which lets startup detect missing segments; retrying. No events are affected; check the disk if this persists")
            }
        }
    }

    /// Durably removes the saved log end of a bucket that is not open.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) async fn remove_end(&self, bucket_id: u16) -> Result<(), DiskError> {
        let mut noted = self.ends.lock().await;
        let mut ends = noted.clone();
        if ends.remove(bucket_id) {
            ends.store(&self.io, &self.dir).await?;
            *noted = ends;
        }
        Ok(())
    }

    /// Saves the corrupt locations of a bucket, if they have changed.
    ///
    /// Saves the end of the log first, so that recovery cannot mistake a listed frame for a torn write. The list itself
    /// is no evidence of a sync, because an entry can outlive the frame that it describes.
    pub(super) async fn save_corruptions(&self, bucket: &Bucket, dir: &Path) {
        let damages = &bucket.segment_set.corruptions;
        let Some(places) = damages.take_changed() else { return };
        if !places.is_empty() {
            self.save_ends(std::iter::once(bucket)).await;
        }
        if let Err(error) = corruption_file::store(&self.io, dir, &places).await {
            tracing::warn!(bucket = bucket.id, %error, "failed to save the list of corrupt ranges; retrying. After a restart, the server may not report them until it reads them again");
            damages.mark_unsaved();
        }
    }
}

/// Returns the end of a bucket's committed, durable log. Returns `None` if corruption prevented loading the whole log,
/// because the real end is then unknown.
fn committed_end(bucket: &Bucket) -> Option<SavedEnd> {
    let events = bucket.next_sequences().iter().sum(); // read first, so that it is a lower bound
    let segments = bucket.segment_set.read();
    if segments.corruption.is_some() {
        return None;
    }
    let live = segments.live.iter().rev().find(|it| it.end.is_some());
    let live = live.map(|it| (it.file.number, it.used_len));
    let sealed = segments.sealed.last().map(|it| (it.file.number, it.index.footer().used_len));
    live.or(sealed).map(|place| SavedEnd { place, events })
}

/// Rereads the corrupt locations of a bucket, and removes those that are now intact from the list. It stops at the first
/// one that is still corrupt, because a bad sector can take long to fail.
pub(super) async fn recheck_corruption(bucket: &Bucket) {
    let damages = &bucket.segment_set.corruptions;
    for _ in 0..MAX_DAMAGES_NOTED {
        let Some((segment, offset)) = damages.next_to_recheck() else { return };
        if !is_intact(&bucket.segment_set, segment, offset).await {
            return;
        }
        bucket.io.mark(site!("damage.sound_again"));
        tracing::info!(
            bucket = bucket.id,
            segment,
            offset,
            "a previously corrupt range is readable again"
        );
        damages.remove((segment, offset));
    }
}

async fn is_intact(segment_set: &SegmentSet, segment: u64, offset: u64) -> bool {
    let file = {
        let segments = segment_set.read();
        let live = segments.live.iter().map(|it| &it.file);
        let mut files = live.chain(segments.sealed.iter().map(|it| &it.file));
        match files.find(|file| file.number == segment) {
            Some(file) => file.clone(),
            // The segment is not open. If loading the log stopped early at corruption, the segment was never loaded, so
            // keep reporting it as corrupt. Otherwise the segment no longer exists.
            None => return segments.corruption.is_none(),
        }
    };
    let is_sound = match offset {
        0..FIRST_FRAME_OFFSET => read_header_of(file.raw.as_ref(), segment).await.is_ok(),
        offset => read_frame(file.raw.as_ref(), offset).await.is_ok(),
    };
    if is_sound {
        file.data.invalidate(); // cached blocks may still be corrupt
    }
    // A killed process may have written a repair without syncing it.
    is_sound && file.raw.sync_data().await.is_ok()
}
