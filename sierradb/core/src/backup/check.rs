//! Verifies a whole backup, and reports which files are corrupt and which snapshots can still be restored.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, Fut, Io};

use super::catalog::Catalog;
use super::copy::to_u64;
use super::error::BackupError;
use super::files::{LogFiles, MISSING};
use super::mirror::Mirror;
use super::objects::{Location, ObjectMirror, resolve_error};
use super::origin::Snapshot;
use super::point::{LogTimes, RestoreRange, restore_range};
use super::report::{Corruption, OnReport, Progress, Report};
use super::target::TargetDisk;
use super::trims::TrimReplay;
use crate::base::features::Feature;
use crate::segment::file::ActiveSegment;
use crate::segment::frame;

/// The result of verifying a backup: which snapshots can be restored, and which files are corrupt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The snapshots that can be restored, oldest first.
    pub good: Vec<Snapshot>,
    /// For each snapshot in `good`, the number of events that it should contain but lacks, because the server trimmed
    /// and compacted them after the snapshot was taken and before they were copied.
    pub trimmed_later: Vec<u64>,
    /// The snapshots that cannot be restored because they include corrupt data, oldest first. All are newer than the
    /// snapshots in `good`.
    pub bad: Vec<Snapshot>,
    /// The first fault of each corrupt file.
    pub corrupt: Vec<Corruption>,
    /// The error, if any, that prevented marking corrupt segments for repair by the next backup.
    pub mark_error: Option<DiskError>,
    /// The moments that [`RestoreOptions::at`](super::RestoreOptions::at) can restore exactly, if there are any.
    pub range: Option<RestoreRange>,
}

/// Reads all of a mirror. Corrupt segments are marked, so that the next backup repairs them or fails.
/// Nothing else is written, and a backup may run at the same time.
///
/// # Errors
/// [`BackupError`] if there is no finished backup, both copies of its catalog are corrupt, or the disk fails.
pub fn inspect<'a>(
    io: &'a Io,
    location: Location<'a>,
    on_report: OnReport<'a>,
) -> Fut<'a, Result<Inspection, BackupError>> {
    // The future is boxed, so that other crates do not compile it again.
    Box::pin(async move {
        let (dir, objects) = location.open(io);
        let on_read = &mut |progress: Progress, total_bytes| {
            on_report(Report::Verifying { bytes: progress.bytes, total_bytes });
        };
        verify_mirror(io, dir, objects.clone(), on_read)
            .await
            .map_err(|it| resolve_error(objects.as_deref(), it))
    })
}

/// Verifies the whole mirror. `on_read` receives the progress and the mirror's total size in bytes.
async fn verify_mirror(
    io: &Io,
    dir: &Path,
    objects: Option<Arc<ObjectMirror>>,
    on_read: &mut (dyn FnMut(Progress, u64) + Send),
) -> Result<Inspection, BackupError> {
    let (_, io) = TargetDisk::wrap(io);
    let mirror = Mirror::open(&io, dir, objects).await?;
    let mut inspection = Inspection::default();
    inspection.corrupt.extend(mirror.catalog.fault.clone());
    inspection.corrupt.extend(match &mirror.objects {
        Some(objects) => objects.check_spare().await?,
        None => Catalog::check_spare(&io, dir).await?,
    });
    if let Some(objects) = &mirror.objects {
        inspection.corrupt.extend(objects.check_list().await?);
    }
    let (logs, mut progress, mut total_bytes) = (mirror.logs(), Progress::default(), 0);
    for log in &logs {
        let lengths = log.list().await?.lengths;
        for (number, len) in lengths.range(..=log.end.last_segment()) {
            total_bytes += log.used_len(*number, log.original_len(*number, *len).await?);
        }
        progress.total_events += log.end.events;
    }
    let snapshots: Vec<_> = mirror.catalog.snapshots().collect();
    let has_trims = mirror.catalog.needs.removals.contains(Feature::Trim);
    let (mut good_events, mut trimmed_later) = (Vec::new(), vec![0; snapshots.len()]);
    let mut times: Vec<_> = logs.iter().map(|log| LogTimes::new(&mirror, log)).collect();
    for ((bucket, log), times) in logs.iter().enumerate().zip(&mut times) {
        let ends: Vec<u64> =
            snapshots.iter().filter_map(|it| it.events.get(bucket).copied()).collect();
        // `next` indexes the first snapshot whose end in this log has not been reached yet. Empty snapshots cannot lack
        // events, so they are skipped.
        let (mut trims, mut next) = (TrimReplay::default(), ends.partition_point(|end| *end == 0));
        let on_read = &mut |bytes: &Bytes, events| {
            for frame in frame::decode_all(bytes) {
                times.add(log, &frame, &trims);
                if !has_trims {
                    continue;
                }
                trims.add(log, &frame);
                while ends.get(next).is_some_and(|end| *end <= trims.events) {
                    if let Some(count) = trimmed_later.get_mut(next) {
                        *count += trims.trimmed_later();
                    }
                    next += 1;
                }
            }
            progress.bytes += to_u64(bytes.len());
            progress.events += events;
            on_read(progress, total_bytes.max(progress.bytes)); // the total omits incomplete segments
        };
        let good = verify_log(log, &mut inspection, on_read).await?;
        times.is_cut_off |= good < log.end.events;
        times.finish(&trims);
        good_events.push(good);
    }
    inspection.range = restore_range(&mirror, &times);
    let is_good = |it: &Snapshot| it.events.iter().zip(&good_events).all(|(has, good)| has <= good);
    (inspection.good, inspection.bad) = snapshots.into_iter().partition(is_good);
    trimmed_later.truncate(inspection.good.len());
    inspection.trimmed_later = trimmed_later;
    Ok(inspection)
}

/// Adds the corrupt files of a log to `inspection`. Returns how many events lie before the first corrupt frame.
async fn verify_log(
    log: &LogFiles<'_>,
    inspection: &mut Inspection,
    on_read: &mut (dyn FnMut(&Bytes, u64) + Send),
) -> Result<u64, BackupError> {
    let (mut good_events, mut is_whole) = (0, true);
    // The log position at which the next segment must begin, known only if the previous segment's frames were intact.
    let mut expected = None;
    for number in 1..=log.end.last_segment() {
        let start = match expected.take() {
            Some(start) => Some(start),
            None => log.segment_start(number).await?,
        };
        let fault = match start {
            Some(start) => {
                let verified = log.verify(start, on_read).await?;
                good_events += if is_whole { verified.events } else { 0 };
                match verified.frame_fault {
                    Some(_) => is_whole = false,
                    None => expected = Some(ActiveSegment::new(verified.end.roll().next_header())),
                }
                verified.frame_fault.or(verified.header_fault)
            }
            None => Some(match log.open(number).await? {
                Some(_) => log.corruption_at(number, 0, "the segment header is corrupt"),
                None => log.corruption_at(number, 0, MISSING),
            }),
        };
        if let Some(fault) = fault {
            inspection.corrupt.push(fault);
            // Ignore `NotFound`: if the bucket's directory is gone, the next backup run notices the missing files
            // without a `.corrupt` marker.
            let marked = log.mark_corrupt(number).await.err();
            let failure = marked.filter(|error| error.kind != DiskErrorKind::NotFound);
            inspection.mark_error = inspection.mark_error.take().or(failure);
        }
    }
    Ok(good_events)
}
