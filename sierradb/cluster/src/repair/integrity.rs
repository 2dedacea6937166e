//! Reads every entry that a [recovery](super::quorum_recovery) keeps, and finds an intact copy of each corrupt one.
//!
//! The scan runs twice: first without writing, so that a recovery is refused before it has discarded anything.

use std::path::PathBuf;

use sierradb::internal::replica::{
    EntryPlace, EntrySource, LogStart, ReplicaEntry, ReplicaLog, SegmentRepair,
};
use sierradb_io::{DiskError, Fut};

use super::RecoveryError;
use super::recovery_input::{RecoveryInput, term_of};
use crate::base::knobs::FETCH_BYTES;

/// The corruption in the directory that is recovered, with one item for each segment that has any.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IntegrityReport {
    /// Corruption for which other data directories have intact copies of all affected entries.
    pub repairable: Vec<Corruption>,
    /// Corrupt entries for which no data directory has an intact copy.
    pub unrepairable: Vec<Corruption>,
}

/// The location of corruption in a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corruption {
    /// The data directory.
    pub dir: PathBuf,
    /// The bucket.
    pub bucket: u16,
    /// The segment.
    pub segment: u64,
    /// Where the corrupt entry begins in the segment's file.
    pub offset: u64,
}

impl std::fmt::Display for Corruption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { dir, bucket, segment, offset } = self;
        write!(f, "{}, bucket {bucket} segment {segment} offset {offset}", dir.display())
    }
}

/// The progress of one step of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// Bytes that were read so far.
    pub done_bytes: u64,
    /// An estimate of all the bytes that the step reads.
    pub total_bytes: u64,
}

/// Counts processed bytes and reports them to a callback.
pub(super) struct ProgressMeter<'a> {
    pub(super) progress: RecoveryProgress,
    pub(super) on_progress: &'a mut (dyn FnMut(RecoveryProgress) + Send),
}

impl ProgressMeter<'_> {
    pub(super) fn add(&mut self, bytes: u64) {
        let RecoveryProgress { done_bytes, total_bytes } = &mut self.progress;
        *done_bytes += bytes;
        *total_bytes = (*total_bytes).max(*done_bytes);
        (self.on_progress)(self.progress);
    }
}

/// The logs of one bucket in the other directories.
struct OtherLogs<'a>(Vec<&'a ReplicaLog>);

impl EntrySource for OtherLogs<'_> {
    fn copy_count(&self) -> usize {
        self.0.len()
    }

    fn entries_at(&mut self, copy: usize, place: EntryPlace) -> Fut<'_, Vec<ReplicaEntry>> {
        Box::pin(async move {
            let Some(log) = self.0.get(copy) else { return Vec::new() };
            log.entries_at(place).await
        })
    }
}

/// Repairs each log that stops at corruption from the other directories. Returns whether any log must be reopened.
pub(super) async fn repair_holes(inputs: &[RecoveryInput]) -> Result<bool, DiskError> {
    let mut is_repaired = false;
    for input in inputs {
        for (log, _) in &input.logs {
            let others = inputs.iter().filter(|other| other.dir != input.dir);
            let mut copies =
                OtherLogs(others.filter_map(|it| Some(&it.log(log.bucket_id())?.0)).collect());
            is_repaired |= log.repair_holes(&mut copies).await?;
        }
    }
    Ok(is_repaired)
}

pub(super) enum ScanResult {
    Intact,
    /// An intact copy of every corrupt entry was found in another directory. The first corrupt entry is at this offset.
    Repaired(u64),
    /// No intact copy was found for the entry at this offset.
    Unrepairable(u64),
}

/// Scans a segment and gives `segment_repair` an intact copy of each corrupt entry. `start` is the log's state when it was
/// opened.
pub(super) async fn scan_segment(
    mut segment_repair: SegmentRepair,
    start: &LogStart,
    bucket: u16,
    others: &[RecoveryInput],
) -> Result<ScanResult, RecoveryError> {
    let mut scanned = ScanResult::Intact;
    while let Some(index) = segment_repair.next().await? {
        let offset = segment_repair.offset();
        let mut copies = others.iter().filter_map(|other| other.log(bucket));
        let entry = loop {
            let Some(copy) = copies.next() else { return Ok(ScanResult::Unrepairable(offset)) };
            if let Some(entry) =
                find_entry(copy, index, term_of(start, index), segment_repair.segment(), offset)
                    .await
            {
                break entry;
            }
        };
        match segment_repair.write(&entry).await {
            Ok(()) => {}
            Err(sierradb::internal::replica::MendError::Disk(error)) => return Err(error.into()),
            Err(_) => return Ok(ScanResult::Unrepairable(offset)),
        }
        if matches!(scanned, ScanResult::Intact) {
            scanned = ScanResult::Repaired(offset);
        }
    }
    Ok(scanned)
}

/// Looks for the committed entry `index` in another copy of the log. If that copy has not marked the entry as
/// committed, the entry is accepted only if its term equals `term`.
async fn find_entry(
    (log, start): &(ReplicaLog, LogStart),
    index: u64,
    term: Option<u64>,
    segment: u64,
    offset: u64,
) -> Option<ReplicaEntry> {
    if index > start.committed {
        // The entry may also lie after a corruption at which that copy stops.
        let stored = log.entries_at(EntryPlace { index, segment, offset }).await;
        let mut entries = start.open.iter().chain(&stored);
        return entries.find(|it| it.index == index && Some(it.term) == term).cloned();
    }
    match log.entry_at(segment, offset).await.filter(|entry| entry.index == index) {
        Some(entry) => Some(entry),
        None => log.fetch(index, index + 1, 1).await.ok()?.pop(),
    }
}

/// Reads one or more entries from index `next` on, up to the commit index of `source`. If `source` cannot read entry
/// `next`, reads from one of `others` instead. `own` is the log that is being recovered.
pub(super) async fn fetch_committed(
    source: &RecoveryInput,
    bucket: u16,
    next: u64,
    own: Option<&ReplicaLog>,
    others: &[RecoveryInput],
) -> Result<Vec<ReplicaEntry>, RecoveryError> {
    let copies = others.iter().filter_map(|other| Some(&other.log(bucket)?.0));
    let copies: Vec<_> = own.into_iter().chain(copies).collect();
    let rest = others.iter().filter(|other| other.dir != source.dir);
    let mut cause = None;
    let end = source.log(bucket).map_or(0, |(_, start)| start.committed);
    for (log, start) in [source].into_iter().chain(rest).filter_map(|it| it.log(bucket)) {
        if next <= start.committed {
            let range = next..start.committed.min(end) + 1;
            match log.fetch_with_copies(&copies, range, FETCH_BYTES.get()).await {
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => return Ok(entries),
                Err(error) => drop(cause.get_or_insert(error.to_string())),
            }
        }
    }
    let cause = cause.unwrap_or_else(|| format!("entry {next} of bucket {bucket} is missing"));
    Err(RecoveryError::CorruptSource { dir: source.dir.clone(), cause })
}
