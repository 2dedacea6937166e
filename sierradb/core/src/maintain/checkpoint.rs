//! Extends a bucket's checkpoint, so that startup need not replay the whole active segment.
//!
//! A checkpoint is extended after 32 MiB of log, after 5 s without work, and at shutdown.

use std::path::Path;

use sierradb_io::site;

use crate::bucket::state::Bucket;
use crate::checkpoint::file::{append_delta, sync_checkpoint};
use crate::checkpoint::header::CheckpointHeader;
use crate::segment::reader::read_header_of;

/// Appends the in-memory index's new entries to the checkpoint if the log has grown by `DELTA_LOG_BYTES`, or if
/// `is_idle` and there is any new entry. An idle bucket without one syncs the checkpoint that it found at startup.
pub(crate) async fn extend_checkpoint(bucket: &Bucket, dir: &Path, is_idle: bool) {
    let (file, due) = {
        let mut segments = bucket.segment_set.write();
        if segments.corruption.is_some() {
            return; // keep the old checkpoint as evidence of frames that are now unreadable
        }
        let Some(active) = segments.live.last_mut() else { return };
        let is_due = active.needs_checkpoint() || (is_idle && active.delta.len() > 0);
        let due = match active.end.filter(|_| is_due) {
            Some(end) => {
                let delta = active.delta.finish(end);
                let offset = active.next_delta_offset;
                active.next_delta_offset += u64::try_from(delta.len()).unwrap_or(u64::MAX);
                active.checkpointed_len = end.end_offset;
                Some((delta, offset))
            }
            None if is_idle && active.is_checkpoint_inherited => None,
            None => return,
        };
        active.is_checkpoint_inherited = false;
        (active.file.clone(), due)
    };
    let saved = match due {
        Some((delta, offset)) => {
            let Ok(header) = read_header_of(file.raw.as_ref(), file.number).await else { return };
            let header = CheckpointHeader::for_segment(&header, bucket.segment_set.hash_seed());
            let appended = append_delta(&bucket.io, dir, header, delta, offset).await;
            appended.inspect(|()| bucket.io.mark(site!("checkpoint.extended")))
        }
        None => sync_checkpoint(&bucket.io, dir, file.number).await,
    };
    // A failed write leaves a gap in the checkpoint file. The next startup ignores the deltas after the gap and
    // replays more of the log, so no data is lost.
    if let Err(error) = saved {
        tracing::warn!(bucket = bucket.id, segment = file.number, %error, "failed to write a checkpoint; no events are affected, but the next startup may take longer");
    }
}
