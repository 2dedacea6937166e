//! Runs recovery on a bucket without modifying it, to diagnose it for a repair.

use std::sync::Arc;

use sierradb_io::Io;

use super::open::{RecoverySettings, alone, list_segments};
use super::replay::{Mode, Replay};
use crate::base::error::OpenError;
use crate::directory::data_dir::bucket_dir;
use crate::directory::state_file::{Found, Slots, State};
use crate::index::lookup::sources::Sealed;
use crate::index::lookup::{Damage, SegmentSet, Segments};
use crate::index::memory::live::LiveIndex;
use crate::index::memory::recent::RecentFrames;
use crate::segment::around::Unreadable;
use crate::segment::file::ActiveSegment;

/// What a start would find.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) state: State,
    /// The first damage of the log, if there is any.
    pub(crate) damage: Option<Damage>,
    /// Index of the last good frame before it; 1 if there is none.
    pub(crate) last_index: u64,
    /// By partition: what would be the next sequence.
    pub(crate) next_sequences: Vec<(u16, u64)>,
}

/// Looks at bucket `bucket_id` as a start would, and changes nothing.
///
/// # Errors
/// As [`recover`](super::open::recover).
pub(crate) async fn diagnose(
    io: &Io,
    bucket_id: u16,
    settings: &RecoverySettings,
) -> Result<Diagnosis, OpenError> {
    let (state, walk) = look(io, bucket_id, settings).await?;
    let next_sequences = walk.partitions().zip(walk.next_sequences()).collect();
    Ok(Diagnosis { state, damage: walk.damage, last_index: walk.last_index, next_sequences })
}

/// What a damaged segment follows: all that is needed to write it anew.
pub(crate) struct Before {
    pub(crate) damage: Damage,
    /// The segment, without frames.
    pub(crate) segment: ActiveSegment,
    /// The segments before it.
    pub(crate) segment_set: SegmentSet,
    /// By partition.
    pub(crate) next_sequences: Vec<(u16, u64)>,
    /// The same behind all that an index file or a checkpoint knows, also of the segments to be written anew.
    pub(crate) known_sequences: Vec<(u16, u64)>,
    /// What checkpoints know of those segments.
    pub(crate) checkpoints: Vec<LiveIndex>,
    /// All segments with an index file, those to be written anew included.
    pub(crate) sealed: SegmentSet,
    /// When the last event known was appended, before the segment or in it.
    pub(crate) last_append_time_ns: u64,
    /// The log is known to have been durable up to this index.
    pub(crate) durable_index: u64,
    /// The index of the last change of members. The log must not end before it.
    pub(crate) members_index: u64,
}

/// What comes before the segment of bucket `bucket_id` where a start meets damage, or before that of `passed`, which a start
/// passes, if that is an earlier one; `None` if there is neither. Changes nothing.
///
/// # Errors
/// As [`recover`](super::open::recover).
pub(crate) async fn before_damage(
    io: &Io,
    (bucket_id, passed): (u16, Option<Damage>),
    settings: &RecoverySettings,
) -> Result<Option<Before>, OpenError> {
    let (state, mut walk) = look(io, bucket_id, settings).await?;
    let damages = passed.into_iter().chain(walk.damage.take());
    let Some(damage) = damages.min_by_key(|damage| damage.segment) else { return Ok(None) };
    let own = walk.spans.iter().find(|span| span.header.number == damage.segment);
    let header = own.map_or_else(|| walk.header_after(damage.segment), |span| span.header);
    let mut known_sequences: Vec<_> = walk.partitions().zip(walk.next_sequences()).collect();
    let live = std::mem::take(&mut walk.live).into_iter();
    let (live, lost): (Vec<_>, Vec<_>) = live.partition(|it| it.file.number < damage.segment);
    walk.live = live;
    let lost = lost.into_iter().map(|live| live.index);
    let checkpoints: Vec<LiveIndex> = lost.chain(std::mem::take(&mut walk.unused)).collect();
    for (partition, next_sequence) in &mut known_sequences {
        let spans = checkpoints.iter().filter_map(|index| index.partition_span(*partition));
        let known = spans.map(|span| span.next_sequence).max();
        *next_sequence = known.unwrap_or(0).max(*next_sequence);
    }
    let shelf_of = |live, sealed| {
        let (recent, damage) = (RecentFrames::default(), None);
        let segments = Segments { live, sealed: Arc::new(Sealed::new(sealed)), recent, damage };
        let names = (bucket_id, settings.manifest.bucket_count);
        SegmentSet::new(names, settings.manifest.hash_seed, settings.feed.clone(), segments)
    };
    let sealed = shelf_of(Vec::new(), walk.sealed.clone());
    walk.sealed.retain(|sealed| sealed.file.number < damage.segment);
    let next_sequences = walk.partitions().zip(walk.next_sequences()).collect();
    let (last_append_time_ns, durable_index) = (walk.last_append_time_ns, walk.durable_index);
    let segment_set = shelf_of(walk.live, walk.sealed);
    Ok(Some(Before {
        damage,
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

async fn look<'a>(
    io: &'a Io,
    bucket_id: u16,
    settings: &'a RecoverySettings,
) -> Result<(State, Replay<'a>), OpenError> {
    let dir = bucket_dir(&settings.dir, bucket_id);
    let state = match Slots::read(io, &dir, Unreadable::IsDamage).await? {
        Found::State(state) => state,
        Found::Nothing | Found::BothDamaged | Found::Unreadable(_) => {
            State::solo(bucket_id + 1, settings.manifest.incarnation)
        }
    };
    let state = if state.is_sole_voter() { state } else { alone(state, bucket_id, settings)? };
    let how = (Mode::LookOnly, Unreadable::IsDamage);
    let mut walk = Replay::new(io, bucket_id, settings, &state, how);
    let candidates = list_segments(io, (bucket_id, settings), how.1).await?;
    walk.run(candidates, state.first_segment).await?;
    if walk.sealed.is_empty()
        && walk.live.is_empty()
        && walk.damage.is_none()
        && (walk.durable_index > state.base_index || settings.ends.of(bucket_id).is_some())
    {
        walk.damaged(state.first_segment, 0, "the segment file is missing");
    }
    Ok((state, walk))
}
