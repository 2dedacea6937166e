//! Saves the log end positions and the known corrupt locations for the next startup.
//!
//! Notes are small files that are replaced whole, apart from the log: no append waits for them. One that cannot be
//! written is written at the next occasion.

use std::path::{Path, PathBuf};

use sierradb_io::{DiskError, Io, site};
use tokio::sync::Mutex;

use crate::bucket::running::Bucket;
use crate::directory::log_ends::{End, Ends};
use crate::index::lookup::SegmentSet;
use crate::index::lookup::damage_notes;
use crate::segment::file::FIRST_FRAME_OFFSET;
use crate::segment::reader::{read_frame, read_segment_header};

/// The notes of a directory.
#[derive(Debug)]
pub(crate) struct Notes {
    io: Io,
    dir: PathBuf,
    /// As the file has them.
    ends: Mutex<Ends>,
}

impl Notes {
    pub(crate) fn new(io: &Io, dir: &Path, ends: Ends) -> Self {
        Self { io: io.clone(), dir: dir.to_owned(), ends: Mutex::new(ends) }
    }

    /// Notes how far the logs of `buckets` go, if they have grown.
    pub(super) async fn note_ends(&self, buckets: impl Iterator<Item = &Bucket>) {
        let mut noted = self.ends.lock().await;
        let mut ends = noted.clone();
        for bucket in buckets {
            if let Some(end) = end_of(bucket) {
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

    /// Forgets how far the log of a bucket went, which is not open. Durable on return.
    ///
    /// # Errors
    /// The disk's.
    pub(crate) async fn forget_end(&self, bucket_id: u16) -> Result<(), DiskError> {
        let mut noted = self.ends.lock().await;
        let mut ends = noted.clone();
        if ends.forget(bucket_id) {
            ends.store(&self.io, &self.dir).await?;
            *noted = ends;
        }
        Ok(())
    }

    /// Notes the damaged places of a bucket, if there are others than before.
    pub(super) async fn note_damage(&self, bucket: &Bucket, dir: &Path) {
        let damages = &bucket.segment_set.damages;
        let Some(places) = damages.take_changed() else { return };
        if let Err(error) = damage_notes::store(&self.io, dir, &places).await {
            tracing::warn!(bucket = bucket.id, %error, "failed to save the list of corrupt ranges; retrying. After a restart, the server may not report them until it reads them again");
            damages.not_kept();
        }
    }
}

/// Where the log of a bucket ends, behind what is committed and durable. Not told of a damaged one: it went further.
fn end_of(bucket: &Bucket) -> Option<End> {
    let events = bucket.next_sequences().iter().sum(); // first: there may be more by now
    let segments = bucket.segment_set.read();
    if segments.damage.is_some() {
        return None;
    }
    let live = segments.live.iter().rev().find(|it| it.end.is_some());
    let live = live.map(|it| (it.file.number, it.used_len));
    let sealed = segments.sealed.last().map(|it| (it.file.number, it.index.footer().used_len));
    live.or(sealed).map(|place| End { place, events })
}

/// Reads one damaged place of a bucket again; if it is sound by now, it leaves the list.
pub(super) async fn look_again(bucket: &Bucket) {
    let damages = &bucket.segment_set.damages;
    let Some((segment, offset)) = damages.next_to_read() else { return };
    if is_sound(&bucket.segment_set, (segment, offset)).await {
        bucket.io.mark(site!("damage.sound_again"));
        tracing::info!(
            bucket = bucket.id,
            segment,
            offset,
            "a previously corrupt range is readable again"
        );
        damages.forget((segment, offset));
    }
}

async fn is_sound(segment_set: &SegmentSet, (segment, offset): (u64, u64)) -> bool {
    let file = {
        let segments = segment_set.read();
        let live = segments.live.iter().map(|it| &it.file);
        let mut files = live.chain(segments.sealed.iter().map(|it| &it.file));
        match files.find(|file| file.number == segment) {
            Some(file) => file.clone(),
            // Behind damage nobody reads; else there is no such segment any more.
            None => return segments.damage.is_none(),
        }
    };
    let is_sound = match offset {
        0..FIRST_FRAME_OFFSET => read_segment_header(file.raw.as_ref()).await.is_ok(),
        offset => read_frame(file.raw.as_ref(), offset).await.is_ok(),
    };
    if is_sound {
        file.data.invalidate(); // what was read of it before may be damaged yet
    }
    is_sound
}
