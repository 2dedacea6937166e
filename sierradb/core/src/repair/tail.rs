//! Truncates a log at the position where it becomes unreadable.
//!
//! The truncation is refused while the bucket has learners, because it could remove the entries that added them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::{DiskErrorKind, File, Io, OpenOptions};

use super::error::{RepairError, lock};
use super::lost_frames::LostFrameScan;
use super::preserve;
use super::replace::delete_tag_indexes;
use crate::base::error::OpenError;
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::{self, LogEnds, list_dir};
use crate::directory::manifest::Manifest;
use crate::directory::offline::{finish_overwrite, open_expanded, open_segment};
use crate::directory::state_file::{LoadedState, PersistentState, StateFile};
use crate::index::lookup::corruption_file;
use crate::index::removed::file::REMOVALS_NAME;
use crate::recovery::diagnosis::{self, Diagnosis};
use crate::recovery::open::RecoverySettings;
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::tolerant_read::OnUnreadable;
use crate::store::folders::create_dirs;

/// The data that truncating a corrupt log would discard. Any of it may have been acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TailLoss {
    /// The id of the corrupt bucket.
    pub bucket_id: u16,
    /// The number of the corrupt segment, in which the log is truncated.
    pub segment: u64,
    /// The offset of the corruption in `segment`, or 0 if the whole segment is discarded.
    pub offset: u64,
    /// A description of the corruption.
    pub cause: String,
    /// Log index of the last frame that is kept; 1 if none is.
    pub last_index: u64,
    /// The identifiable discarded frames in log order, at most
    /// [`MAX_LOST_FRAMES_LISTED`](crate::base::limits::MAX_LOST_FRAMES_LISTED).
    pub frames: Vec<LostFrame>,
    /// The total number of identifiable discarded frames, including unlisted ones.
    pub frame_count: u64,
    /// The discarded events, grouped by partition in ascending order.
    pub partitions: Vec<LostPartition>,
    /// The number of discarded bytes that belong to no identifiable frame. Their content is unknown.
    pub unnamed_bytes: u64,
    /// The segments after the corrupt one, which are discarded entirely.
    pub later_segments: Vec<u64>,
}

/// A frame that the truncation discards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostFrame {
    /// The number of the frame's segment.
    pub segment: u64,
    /// The byte offset of the frame in its segment.
    pub offset: u64,
    /// The log index of the frame.
    pub index: u64,
    /// The partition of the frame's events.
    pub partition_id: u16,
    /// The sequence of the frame's first event.
    pub first_sequence: u64,
    /// The number of events in the frame, which may be 0.
    pub events: u16,
    /// Whether the frame is intact, and is discarded only because it follows the corruption.
    pub is_readable: bool,
}

/// The identifiable events that a partition loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostPartition {
    /// The id of the partition that loses the events.
    pub partition_id: u16,
    /// Lowest sequence lost.
    pub first_sequence: u64,
    /// Highest sequence lost.
    pub last_sequence: u64,
    /// The number of identified lost events.
    pub events: u64,
    /// The number of events in `events` that are intact, but are discarded because they follow the corruption.
    pub readable_events: u64,
}

impl LostPartition {
    /// Adds `events` unreadable events from `first_sequence` on to a list that is sorted by partition. Returns the entry of
    /// their partition.
    pub(super) fn add(
        list: &mut Vec<Self>,
        partition_id: u16,
        first_sequence: u64,
        events: u64,
    ) -> &mut Self {
        let last_sequence = first_sequence.saturating_add(events).saturating_sub(1);
        let at = list.partition_point(|it| it.partition_id < partition_id);
        if list.get(at).is_none_or(|it| it.partition_id != partition_id) {
            let (events, readable_events) = (0, 0);
            let lost =
                Self { partition_id, first_sequence, last_sequence, events, readable_events };
            list.insert(at, lost);
        }
        let lost = list.get_mut(at).expect("the entry was found or inserted");
        lost.first_sequence = lost.first_sequence.min(first_sequence);
        lost.last_sequence = lost.last_sequence.max(last_sequence);
        lost.events += events;
        lost
    }
}

struct TailAnalysis {
    loss: TailLoss,
    dir: PathBuf,
    diagnosis: Diagnosis,
    /// The end of the non-zero bytes in the corrupt segment, or `None` if the file is missing.
    nonzero_end: Option<u64>,
}

/// Finds the data that truncating the log of bucket `bucket_id` would discard. Changes nothing.
///
/// # Errors
/// [`RepairError::LogSound`] if there is no corruption, or another error if the bucket cannot be inspected.
pub async fn find_tail_loss(io: &Io, dir: &Path, bucket_id: u16) -> Result<TailLoss, RepairError> {
    let _lock = lock(io, dir).await?;
    Ok(analyze(io, dir, bucket_id).await?.loss)
}

/// Copies the data that `accepted` describes to `damaged/`, and truncates the log before it. After the next startup,
/// the bucket accepts appends, which continue from the last kept sequences and versions.
///
/// # Errors
/// [`RepairError::Changed`] if the bucket no longer matches `accepted`, or another error if the disk fails.
pub async fn accept_tail_loss(io: &Io, dir: &Path, accepted: &TailLoss) -> Result<(), RepairError> {
    let _lock = lock(io, dir).await?;
    let case = analyze(io, dir, accepted.bucket_id).await?;
    if case.loss != *accepted {
        return Err(RepairError::Changed);
    }
    let (state, bucket_id) = (&case.diagnosis.state, accepted.bucket_id);
    if !state.is_sole_member() {
        // Truncating would remove the entries that added the bucket's learners.
        let (dir, voters) = (dir.to_owned(), state.members.voters.len());
        return Err(OpenError::Clustered { dir, bucket_id, voters }.into());
    }
    Manifest::mark_lost_pointers(io, dir).await?;
    truncate_log(io, dir, &case).await?;
    Ok(log_ends::remove_bucket(io, dir, accepted.bucket_id).await?)
}

/// Returns whether the state file of a bucket lists this replica as the only voter. Changes nothing.
///
/// # Errors
/// Fails if the bucket cannot be inspected.
pub async fn is_sole_voter(io: &Io, dir: &Path, bucket_id: u16) -> Result<bool, RepairError> {
    let _lock = lock(io, dir).await?;
    load_settings(io, dir, bucket_id).await?; // checks that the bucket exists
    let found = StateFile::read(io, &bucket_dir(dir, bucket_id), OnUnreadable::Corrupt).await?;
    Ok(matches!(found, LoadedState::State(state) if state.is_sole_voter()))
}

/// Examines a bucket as recovery would.
pub(super) async fn diagnose(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
) -> Result<Diagnosis, RepairError> {
    let settings = load_settings(io, dir, bucket_id).await?;
    Ok(diagnosis::diagnose(io, bucket_id, &settings).await?)
}

/// Returns the settings for inspecting a bucket. Fails if the bucket does not exist.
pub(super) async fn load_settings(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
) -> Result<RecoverySettings, RepairError> {
    let Some(manifest) = Manifest::load(io, dir).await? else {
        return Err(RepairError::NoDatabase { dir: dir.to_owned() });
    };
    let last = manifest.bucket_count.saturating_sub(1);
    if bucket_id > last {
        return Err(RepairError::NoSuchBucket { bucket_id, last });
    }
    let ends = LogEnds::load_offline(io, dir, &manifest).await?;
    Ok(RecoverySettings::for_inspection(dir, manifest, ends))
}

async fn analyze(io: &Io, dir: &Path, bucket_id: u16) -> Result<TailAnalysis, RepairError> {
    let settings = load_settings(io, dir, bucket_id).await?;
    let diagnosis = diagnosis::diagnose(io, bucket_id, &settings).await?;
    let Some(mut corruption) = diagnosis.corruption.clone() else {
        return Err(RepairError::LogSound { bucket_id });
    };
    let dir = bucket_dir(dir, bucket_id);
    let mut survey = LostFrameScan::new(diagnosis.last_index);
    let start = corruption.offset.max(FIRST_FRAME_OFFSET);
    let nonzero_end = scan_segment(io, &dir, corruption.segment, start, &mut survey).await?;
    // For a missing file, only the saved log end indicates how much was lost.
    let noted = settings.ends.end_beyond(bucket_id, (corruption.segment, corruption.offset));
    if let Some(end) = noted.filter(|_| nonzero_end.is_none()) {
        corruption.cause = format!("{}, but the log went up to {end}", corruption.cause);
    }
    let later_segments = segments_from(io, &dir, corruption.segment.saturating_add(1)).await?;
    for segment in &later_segments {
        scan_segment(io, &dir, *segment, FIRST_FRAME_OFFSET, &mut survey).await?;
    }
    let loss = TailLoss {
        bucket_id,
        segment: corruption.segment,
        offset: corruption.offset,
        cause: corruption.cause,
        last_index: diagnosis.last_index,
        frames: survey.frames,
        frame_count: survey.frame_count,
        partitions: survey.partitions,
        unnamed_bytes: survey.unnamed_bytes,
        later_segments,
    };
    Ok(TailAnalysis { loss, dir, diagnosis, nonzero_end })
}

async fn scan_segment(
    io: &Io,
    dir: &Path,
    segment: u64,
    start: u64,
    survey: &mut LostFrameScan,
) -> Result<Option<u64>, RepairError> {
    let path = dir.join(SegmentFile::Log.name(segment));
    match open_segment(io, &path, OpenOptions::READ).await {
        Ok(file) => Ok(Some(survey.scan_file(segment, file, start).await?)),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the numbers of the segment files in `dir` from `first` on, in ascending order.
pub(super) async fn segments_from(
    io: &Io,
    dir: &Path,
    first: u64,
) -> Result<Vec<u64>, RepairError> {
    let entries = list_dir(io, dir).await?;
    let found = entries.iter().filter_map(|entry| match SegmentFile::parse(&entry.name) {
        Some((SegmentFile::Log, number)) if number >= first => Some(number),
        Some(_) | None => None,
    });
    let mut found: Vec<u64> = found.collect();
    found.sort_unstable();
    Ok(found)
}

/// Truncates the log. After a crash, either the truncation is complete, or the bucket is still read-only with the same
/// corruption and perhaps less data after it.
async fn truncate_log(io: &Io, root: &Path, case: &TailAnalysis) -> Result<(), RepairError> {
    let TailAnalysis { loss, dir, diagnosis, nonzero_end } = case;
    if nonzero_end.is_none() {
        create_dirs(io, dir).await?; // the bucket's directory may be missing too
    }
    finish_overwrite(io, dir).await?;
    delete_tag_indexes(io, root, loss.bucket_id, loss.segment).await?;
    corruption_file::remove_from(io, dir, (loss.segment, loss.offset)).await?;
    let file: Option<Arc<dyn File>> = match nonzero_end {
        Some(_) => Some(open_expanded(io, dir, loss.segment).await?),
        None => None,
    };
    if let (Some(file), Some(end)) = (&file, nonzero_end) {
        preserve::copy_range(io, dir, loss.segment, file, loss.offset, *end).await?;
    }
    for segment in loss.later_segments.iter().rev() {
        preserve::move_file(io, dir, &SegmentFile::Log.name(*segment)).await?;
        io.remove_if_present(&dir.join(SegmentFile::Index.name(*segment))).await?;
    }
    io.remove_if_present(&dir.join(SegmentFile::Index.name(loss.segment))).await?;
    for entry in io.disk().list(dir).await? {
        if let Some((SegmentFile::Checkpoint, _)) = SegmentFile::parse(&entry.name) {
            io.remove_if_present(&dir.join(&entry.name)).await?;
        }
    }
    io.disk().sync_dir(dir).await?;
    lower_commit(io, dir, diagnosis.state.clone(), loss.last_index).await?;
    if let Some(file) = file {
        file.set_len(loss.offset).await?;
        file.sync_data().await?;
    }
    // Delete the file `removals` last, because a bucket that is still corrupt needs it to hide removed events.
    io.remove_if_present(&dir.join(REMOVALS_NAME)).await?;
    io.disk().sync_dir(dir).await?;
    Ok(())
}

/// Durably removes the evidence that a bucket's log went beyond `last_index`, after a copy that may be shorter has
/// replaced it. Startup would otherwise report the difference as corruption.
///
/// # Errors
/// Fails with a [`RepairError`]. The call can be retried.
pub async fn accept_log_end(
    io: &Io,
    root: &Path,
    bucket_id: u16,
    last_index: u64,
) -> Result<(), RepairError> {
    let (_lock, dir) = (lock(io, root).await?, bucket_dir(root, bucket_id));
    log_ends::remove_bucket(io, root, bucket_id).await?;
    match StateFile::read(io, &dir, OnUnreadable::Corrupt).await? {
        LoadedState::State(state) => lower_commit(io, &dir, state, last_index).await,
        _ => Ok(()),
    }
}

/// Writes both slots of the state file, so that neither has a commit index beyond `last_index`.
async fn lower_commit(
    io: &Io,
    dir: &Path,
    state: PersistentState,
    last_index: u64,
) -> Result<(), RepairError> {
    let mut slots = StateFile::reopen(io, dir, state).await?;
    for _ in 0..2 {
        slots.save(|state| state.durable_commit = state.durable_commit.min(last_index)).await?;
    }
    Ok(())
}
