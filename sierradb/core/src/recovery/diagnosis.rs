//! Runs recovery on a bucket without modifying it, to diagnose it for a repair.

use std::sync::Arc;

use sierradb_io::Io;

use super::open::{RecoverySettings, list_segments, require_sole_member};
use super::replay::{Replay, ReplayMode};
use crate::base::error::OpenError;
use crate::directory::data_dir::bucket_dir;
use crate::directory::state_file::{LoadedState, PersistentState, StateFile};
use crate::index::lookup::sources::SealedSegments;
use crate::index::lookup::{CorruptLocation, SegmentSet, Segments};
use crate::index::memory::live::LiveIndex;
use crate::index::memory::recent_frames::RecentFrames;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET};
use crate::segment::tolerant_read::OnUnreadable;

/// The state in which recovery would find a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) state: PersistentState,
    pub(crate) corruption: Option<CorruptLocation>,
    /// The log index of the last valid frame before the corruption, or 1 if there is no valid frame.
    pub(crate) last_index: u64,
    pub(crate) next_sequences: Vec<(u16, u64)>,
}

/// Examines bucket `bucket_id` as recovery would, but changes nothing.
///
/// # Errors
/// As [`recover`](super::open::recover).
pub(crate) async fn diagnose(
    io: &Io,
    bucket_id: u16,
    settings: &RecoverySettings,
) -> Result<Diagnosis, OpenError> {
    let (state, walk) = replay_read_only(io, bucket_id, settings).await?;
    let next_sequences = walk.partitions().zip(walk.next_sequences()).collect();
    let last_index = walk.last_index;
    Ok(Diagnosis { state, corruption: walk.corruption, last_index, next_sequences })
}

/// The state of the log before a corrupt segment, with everything needed to rewrite that segment.
pub(crate) struct IntactPrefix {
    pub(crate) corruption: CorruptLocation,
    /// The segment to rewrite, with its header and no frames yet.
    pub(crate) segment: ActiveSegment,
    /// The segments before the corrupt one.
    pub(crate) segment_set: SegmentSet,
    /// The next sequence of each partition at the start of the corrupt segment.
    pub(crate) next_sequences: Vec<(u16, u64)>,
    /// The next sequence of each partition according to all index files and checkpoints, including those of the
    /// segments to rewrite.
    pub(crate) known_sequences: Vec<(u16, u64)>,
    /// The checkpointed indexes of the segments to rewrite.
    pub(crate) checkpoints: Vec<LiveIndex>,
    /// All segments with an index file, including the ones to rewrite.
    pub(crate) sealed: SegmentSet,
    /// The append time of the newest known event before or in the corrupt segment.
    pub(crate) last_append_time_ns: u64,
    /// The log is known to have been durable up to this index.
    pub(crate) durable_index: u64,
    /// The log index of the last cluster membership change. The repaired log must reach at least this index.
    pub(crate) members_index: u64,
}

/// Returns the state of the log before its first corrupt segment, or `None` if no segment is corrupt. Considers both
/// the corruption that recovery finds and `passed`, a corrupt location that the caller knows of but recovery skips.
/// Changes no files.
///
/// # Errors
/// Fails like [`recover`](super::open::recover).
pub(crate) async fn find_intact_prefix(
    io: &Io,
    bucket_id: u16,
    passed: Option<CorruptLocation>,
    settings: &RecoverySettings,
) -> Result<Option<IntactPrefix>, OpenError> {
    let (state, mut walk) = replay_read_only(io, bucket_id, settings).await?;
    let damages = passed.into_iter().chain(walk.corruption.take());
    let Some(mut corruption) = damages.min_by_key(|corruption| corruption.segment) else {
        return Ok(None);
    };
    let own = walk.spans.iter().find(|span| span.header.number == corruption.segment);
    let mut header =
        own.map_or_else(|| walk.reconstruct_header(corruption.segment), |span| span.header);
    // Only the last segment of a log may be empty, so an empty one before the corruption has lost its frames too.
    let mut headers = walk.spans.iter().map(|span| span.header);
    if let Some(empty) =
        headers.find(|it| it.first_index == header.first_index && it.number < header.number)
    {
        let cause = "the segment has no frames".to_owned();
        corruption = CorruptLocation { segment: empty.number, offset: FIRST_FRAME_OFFSET, cause };
        header = empty;
    }
    let mut known_sequences: Vec<_> = walk.partitions().zip(walk.next_sequences()).collect();
    let live = std::mem::take(&mut walk.live).into_iter();
    let (live, lost): (Vec<_>, Vec<_>) = live.partition(|it| it.file.number < corruption.segment);
    walk.live = live;
    let lost = lost.into_iter().map(|live| live.index);
    let checkpoints: Vec<LiveIndex> = lost.chain(std::mem::take(&mut walk.unused)).collect();
    for (partition, next_sequence) in &mut known_sequences {
        let spans = checkpoints.iter().filter_map(|index| index.partition_span(*partition));
        let known = spans.map(|span| span.next_sequence).max();
        *next_sequence = known.unwrap_or(0).max(*next_sequence);
    }
    let shelf_of = |live, sealed| {
        let (recent, corruption) = (RecentFrames::default(), None);
        let segments =
            Segments { live, sealed: Arc::new(SealedSegments::new(sealed)), recent, corruption };
        let manifest = &settings.manifest;
        let feed = settings.feed.clone();
        SegmentSet::new(bucket_id, manifest.bucket_count, manifest.hash_seed, feed, segments)
    };
    let sealed = shelf_of(Vec::new(), walk.sealed.clone());
    walk.sealed.retain(|sealed| sealed.file.number < corruption.segment);
    let next_sequences = walk.partitions().zip(walk.next_sequences()).collect();
    let (last_append_time_ns, durable_index) = (walk.last_append_time_ns, walk.durable_index);
    let segment_set = shelf_of(walk.live, walk.sealed);
    Ok(Some(IntactPrefix {
        corruption,
        segment: ActiveSegment::new(header),
        segment_set,
        next_sequences,
        known_sequences,
        checkpoints,
        sealed,
        last_append_time_ns,
        durable_index,
        members_index: state.members.index,
    }))
}

async fn replay_read_only<'a>(
    io: &'a Io,
    bucket_id: u16,
    settings: &'a RecoverySettings,
) -> Result<(PersistentState, Replay<'a>), OpenError> {
    let dir = bucket_dir(&settings.dir, bucket_id);
    let state = match StateFile::read(io, &dir, OnUnreadable::Corrupt).await? {
        LoadedState::State(state) => state,
        LoadedState::Nothing | LoadedState::BothCorrupt | LoadedState::Unreadable(_) => {
            PersistentState::standalone(bucket_id + 1, settings.manifest.incarnation)
        }
    };
    let state = if state.is_sole_voter() {
        state
    } else {
        require_sole_member(state, bucket_id, settings)?
    };
    let mut walk =
        Replay::new(io, bucket_id, settings, &state, ReplayMode::ReadOnly, OnUnreadable::Corrupt);
    let candidates = list_segments(io, bucket_id, settings, OnUnreadable::Corrupt).await?;
    walk.run(candidates, state.first_segment).await?;
    if walk.sealed.is_empty()
        && walk.live.is_empty()
        && walk.corruption.is_none()
        && (walk.durable_index > state.base_index || settings.ends.get(bucket_id).is_some())
    {
        walk.record_corruption(state.first_segment, 0, "the segment file is missing");
    }
    Ok((state, walk))
}
