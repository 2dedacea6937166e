//! Saves the [secondary index](crate::index::secondary) of unsealed segments, and restores it after a restart.
//!
//! Both happen in the background. Index updates for new commits are queued meanwhile, and searches read the unindexed
//! events from the log.
//!
//! The index is saved at shutdown, and whenever its segment has grown by 32 MiB and by an eighth.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{Shutdown, site};

use super::indexes::IndexManager;
use super::retries::Retries;
use super::secondary::record_failure;
use crate::base::limits::SECONDARY_SAVE_BYTES;
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::state::Bucket;
use crate::index::file::run::Span;
use crate::index::lookup::LiveSegment;
use crate::index::secondary::builds::BuildGuard;
use crate::index::secondary::scan::{ScanFailure, scan_from};
use crate::index::secondary::unsealed;

/// Saves the secondary index of the active segment if the segment has grown enough since the last save. With
/// `is_closing`, any growth is enough.
pub(super) async fn save(bucket: &Bucket, dir: &Path, is_closing: bool) {
    if bucket.is_read_only() {
        return;
    }
    // Register this save as an index build that covers all segments. Erasing tags from any segment deletes
    // `unsealed.sdx`, and must not overlap with writing that file.
    let Some(_build) = begin_build(bucket, Span { first: 0, last: u64::MAX }, &Shutdown::new())
    else {
        return;
    };
    let min_bytes = bucket.io.knob(site!("secondary.save_bytes"), SECONDARY_SAVE_BYTES, 4096);
    let begun = bucket.segment_set.write().live.last_mut().and_then(|live| {
        let min_growth = if is_closing { 1 } else { live.secondary.save_interval(min_bytes) };
        let end = live.end?;
        Some((live.secondary.begin_save(end.end_offset, min_growth)?, live.file.number, end))
    });
    let Some((index, number, end)) = begun else { return };
    let pages = unsealed::encode(&index, number, end, bucket.segment_set.hash_seed());
    drop(index); // otherwise the next commit would copy it
    bucket.io.chaos(site!("secondary.saving")).await;
    with_segment(bucket, number, |live| live.secondary.resume_updates());
    match unsealed::store(bucket.io.disk(), dir, pages).await {
        Ok(()) => bucket.io.mark(site!("secondary.saved")),
        Err(error) => {
            tracing::debug!(bucket = bucket.id, segment = number, %error, "failed to save a secondary index; the next startup scans more of the segment");
        }
    }
}

/// Restores the secondary index of each unsealed segment that lacks one. Never returns.
pub(super) async fn run_restores(indexes: &IndexManager) {
    let (mut retries, clock) = (Retries::default(), indexes.io.clock());
    loop {
        let (changed, now) = (indexes.changed.notified(), clock.now());
        for open in indexes.buckets.iter() {
            let missing: Vec<_> = {
                let segments = open.bucket.segment_set.read();
                let missing = segments.live.iter().filter(|it| it.secondary.index().is_none());
                missing.map(|live| Span::single(live.file.number)).collect()
            };
            for span in missing {
                let stop = open.stop.child_token();
                if retries.may_try(open.bucket.id, span, clock.now())
                    && let Some(_build) = begin_build(&open.bucket, span, &stop)
                    && let Some(Err(error)) =
                        stop.run_until_cancelled(restore(indexes, &open, span.first)).await
                {
                    record_failure(&open.bucket, span, &error, &mut retries);
                }
            }
        }
        indexes.wait_for_change(changed, retries.next_after(now)).await;
    }
}

/// Restores the secondary index of unsealed segment `number`: loads the saved index, then indexes the frames written
/// since the save.
async fn restore(
    indexes: &IndexManager,
    OpenBucket { bucket, dir, .. }: &OpenBucket,
    number: u64,
) -> Result<(), ScanFailure> {
    let begun = with_segment(bucket, number, |live| {
        live.secondary.defer_updates();
        (Arc::clone(&live.file), live.used_len)
    });
    let Some((file, used_len)) = begun else { return Ok(()) };
    let (io, seed) = (&bucket.io, bucket.segment_set.hash_seed());
    let saved = unsealed::load(io, dir, Arc::clone(&indexes.cache), &file, used_len, seed).await;
    let saved_len = saved.as_ref().map_or(0, |(_, end)| end.end_offset);
    if saved.is_some() {
        io.mark(site!("secondary.loaded"));
    }

    let scanned = scan_from(&file.raw, saved, used_len, seed).await;
    let restored = with_segment(bucket, number, |live| {
        let restored = scanned.map(|index| live.secondary.restore(index, saved_len));
        live.secondary.resume_updates();
        restored
    });
    restored.unwrap_or(Ok(()))
}

/// Calls `change` on the unsealed segment `number` under the write lock. Returns `None` if the segment has been sealed
/// meanwhile.
fn with_segment<T>(
    bucket: &Bucket,
    number: u64,
    change: impl FnOnce(&mut LiveSegment) -> T,
) -> Option<T> {
    bucket.segment_set.write().live.iter_mut().find(|live| live.file.number == number).map(change)
}

fn begin_build<'a>(bucket: &'a Bucket, span: Span, cancel: &Shutdown) -> Option<BuildGuard<'a>> {
    bucket.segment_set.secondary.as_ref()?.builds.begin(span, cancel)
}
