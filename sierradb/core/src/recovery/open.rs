//! Recovers one bucket at startup.
//!
//! [`recover`] reads the state file, lists the segments and [replays](super::replay) them to rebuild the in-memory
//! indexes and find the end of the log. It returns everything that the bucket needs to run. If the disk fails a read,
//! recovery starts over a few times before it treats the unreadable range as corruption.
//!
//! A torn write at the end of the log is copied to `damaged/` and truncated. Corruption does not fail startup: a
//! single-node bucket serves the events before it and refuses appends, and a replica waits until its log is repaired
//! from other nodes.
//!
//! Before the replay, the state file is synced and an interrupted redaction is finished. A failed read causes up to
//! three attempts, 0.3 s apart. A page counts as unreadable if it fails in the last attempt and on three further
//! retries.
//!
//! Invariants:
//! - Recovery truncates only writes that this node never acknowledged. It never truncates corrupt data.
//! - The log that recovery accepts is durable when it returns.
//! - A crash during recovery leads to the same log. Recovery only rewrites bytes that it has verified, sets file
//!   lengths, and writes index files, the state file and copies of discarded bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, Fut, Io, OpenOptions, mutant, site};
use sierradb_protocol::PartitionId;
use tokio::sync::Notify;

use super::found_segments::{FoundSegment, OpenPurpose, find_segments};
use super::replay::{Replay, ReplayMode};
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::error::OpenError;
use crate::base::feed::Feed;
use crate::base::limits::{DEFAULT_CACHE_BYTES, START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::base::options::Preallocate;
use crate::bucket::log_writer::OpenLog;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::directory::data_dir::{REPLACING_NAME, bucket_dir};
use crate::directory::log_ends::{LogEnds, list_dir};
use crate::directory::log_space::LogSpace;
use crate::directory::manifest::Manifest;
use crate::directory::overwrite;
use crate::directory::state_file::{
    FLAG_QUARANTINED, FLAG_REPAIRING, LoadedState, PersistentState, StateFile,
};
use crate::index::lookup::sources::SealedSegments;
use crate::index::lookup::{CorruptLocation, LiveSegment, SegmentSet, Segments, corruption_file};
use crate::index::memory::recent_frames::RecentFrames;
use crate::index::removed::Removals;
use crate::index::removed::file::REMOVALS_NAME;
use crate::index::secondary::file_set::SecondaryFiles;
use crate::recovery::terms::find_term_starts;
use crate::replica::log::EntryPosition;
use crate::replica::tail::{Tail, TailRun, TailSegment};
use crate::replica::{LogStart, Members, Membership, ReplicaEntry, Standing};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SegmentFile, SegmentHeader};
use crate::segment::preallocate::SegmentSpace;
use crate::segment::tolerant_read::OnUnreadable;

/// The settings and resources shared by the recovery of all buckets.
#[derive(Debug, Clone)]
pub(crate) struct RecoverySettings {
    pub(crate) dir: PathBuf,
    pub(crate) manifest: Manifest,
    pub(crate) feed: Arc<Feed>,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) preallocate: Preallocate,
    /// Wakes the preallocation task. All buckets share it.
    pub(crate) space_wanted: Arc<Notify>,
    /// Wakes the task that merges indexes and loads filters. All buckets share it.
    pub(crate) sources_changed: Arc<Notify>,
    /// In a cluster, this node's expected replica id and each bucket's expected voters. A bucket without an entry reads
    /// its replica id and voters from its state file. `None` on a single node.
    pub(crate) members: Option<Members>,
    /// The last saved log ends. Each log reached at least this far.
    pub(crate) ends: LogEnds,
}

impl RecoverySettings {
    /// Returns the settings for a new replica, which gets its id from a leader and has no saved vote or log end.
    pub(crate) fn for_new_replica(&self) -> Self {
        let members = Some(Members { own: 0, voters: BTreeMap::new() });
        Self { members, ends: LogEnds::default(), ..self.clone() }
    }

    pub(crate) fn for_inspection(dir: &Path, manifest: Manifest, ends: LogEnds) -> Self {
        let cache = CacheOptions { capacity_bytes: DEFAULT_CACHE_BYTES, ..CacheOptions::default() };
        Self {
            dir: dir.to_owned(),
            feed: Arc::new(Feed::with_hidden(manifest.partition_count, manifest.bucket_count)),
            manifest,
            cache: Arc::new(BlockCache::new(cache)),
            preallocate: Preallocate::default(),
            space_wanted: Arc::new(Notify::new()),
            sources_changed: Arc::default(),
            members: None,
            ends,
        }
    }
}

pub(crate) struct RecoveredBucket {
    pub(crate) segment_set: Arc<SegmentSet>,
    pub(crate) removals: Removals,
    pub(crate) start: PlanStart,
    pub(crate) health: Health,
    pub(crate) log: OpenLog,
    /// The replication state, if the bucket is in a cluster.
    pub(crate) replica: Option<RecoveredReplica>,
}

impl RecoveredBucket {
    /// Restores the corrupt locations that were saved before the restart. A replica also syncs their segments, because a
    /// killed process may have written a repair without syncing it.
    ///
    /// # Errors
    /// Fails if such a segment cannot be synced.
    pub(crate) async fn restore_corruptions(&self, io: &Io) -> Result<(), DiskError> {
        let places = corruption_file::load(io, &self.log.dir).await;
        let segments: BTreeSet<u64> = places.iter().map(|it| it.segment).collect();
        for number in segments.into_iter().filter(|_| self.replica.is_some()) {
            let path = self.log.dir.join(SegmentFile::Log.name(number));
            match io.disk().open(&path, OpenOptions::WRITE).await {
                Err(error) if error.kind == DiskErrorKind::NotFound => {}
                file => file?.sync_data().await?,
            }
        }
        self.segment_set.restore_corruptions(places);
        Ok(())
    }
}

/// The additional recovered state that Raft needs.
pub(crate) struct RecoveredReplica {
    pub(crate) tail: Tail,
    /// The file positions of selected committed entries, including the first one of each unsealed segment.
    pub(crate) marks: Vec<EntryPosition>,
    pub(crate) start: LogStart,
    /// The membership in effect at the last known commit index.
    pub(crate) members: Membership,
    /// The segment that is written to.
    pub(crate) segment: Arc<TailSegment>,
}

/// Recovers bucket `bucket_id`. Data that stays unreadable over several attempts counts as corrupt.
///
/// # Errors
/// [`OpenError`] if the disk fails or the directory belongs to a cluster. Corruption is not an error here.
pub(crate) fn recover<'a>(
    io: &'a Io,
    bucket_id: u16,
    settings: &'a RecoverySettings,
) -> Fut<'a, Result<RecoveredBucket, OpenError>> {
    // The future is boxed, so that other crates do not compile it again.
    Box::pin(async move {
        for _ in 1..START_READ_ATTEMPTS {
            match recover_once(io, bucket_id, settings, OnUnreadable::Fail).await {
                Err(OpenError::Disk(error)) if error.is_unreadable() => {
                    tracing::warn!(bucket = bucket_id, %error, "failed to read the log during recovery; retrying, which delays startup. Check the disk");
                    io.sleep(START_READ_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
        recover_once(io, bucket_id, settings, OnUnreadable::Corrupt).await
    })
}

async fn recover_once(
    io: &Io,
    bucket_id: u16,
    settings: &RecoverySettings,
    unreadable: OnUnreadable,
) -> Result<RecoveredBucket, OpenError> {
    let dir = bucket_dir(&settings.dir, bucket_id);
    let mut state = read_state(io, &dir, bucket_id, unreadable, settings).await?;
    let entries = list_dir(io, &dir).await?;
    overwrite::finish_interrupted(io, &dir, &entries, unreadable).await?;
    let mut walk = loop {
        let mut walk = Replay::new(io, bucket_id, settings, &state, ReplayMode::Repair, unreadable);
        let candidates = list_segments(io, bucket_id, settings, unreadable).await?;
        walk.run(candidates, state.first_segment).await?;
        if !walk.discard_empty_segment(&mut state).await? {
            break walk;
        }
    };
    if walk.active.is_none() {
        walk.create_first_segment(&state).await?;
    }
    walk.rewrite_unsynced().await?;
    walk.finish_tail();
    let removals =
        walk.load_removals(entries.iter().any(|entry| entry.name == REMOVALS_NAME)).await?;
    walk.finish(state, removals).await
}

/// Reads or creates the state file. A replica that has lost its previous state is quarantined.
async fn read_state(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
    unreadable: OnUnreadable,
    settings: &RecoverySettings,
) -> Result<PersistentState, OpenError> {
    let mut fresh = PersistentState::standalone(bucket_id + 1, settings.manifest.incarnation);
    let listed = settings.members.as_ref().map(|it| (it.own, it.voters.get(&bucket_id)));
    match listed {
        None => {}
        Some((own, Some(voters))) => {
            (fresh.replica_id, fresh.flags) = (own, 0);
            fresh.members = Membership::first(voters.clone());
        }
        Some((_, None)) => {
            (fresh.replica_id, fresh.flags) = (0, FLAG_QUARANTINED);
            fresh.members = Membership::default();
        }
    }
    let is_shared = !fresh.is_sole_member();
    let mut stored = None;
    // The state file is synced before the first segment is created. So if the bucket ever had a segment, it also had a
    // valid state file.
    let has_begun = async || {
        Ok::<_, DiskError>(settings.ends.get(bucket_id).is_some() || has_segments(io, dir).await?)
    };
    let found = match StateFile::read(io, dir, unreadable).await? {
        LoadedState::BothCorrupt if !has_begun().await? => LoadedState::Nothing, // its first write was torn
        found => found,
    };
    let state = match found {
        LoadedState::State(state) => {
            stored = Some(StateFile::reopen(io, dir, state.clone()).await?);
            state
        }
        LoadedState::Nothing if is_shared && has_begun().await? => {
            tracing::error!(
                bucket = bucket_id,
                "the state file with this replica's votes is missing; the replica keeps its log and is suspended until the leader adds it back"
            );
            PersistentState { flags: FLAG_QUARANTINED, ..fresh }
        }
        LoadedState::Nothing => {
            if has_segments(io, dir).await? {
                tracing::warn!(
                    bucket = bucket_id,
                    "the state file is missing; rebuilding it from the log. No action is needed"
                );
            }
            let mut slots = StateFile::open(io, dir, fresh).await?;
            slots.save(|_| {}).await?;
            io.disk().sync_dir(dir).await?;
            slots.current().clone()
        }
        // Fail rather than forget this replica's vote: the next startup may be able to read it.
        LoadedState::Unreadable(error) if is_shared => return Err(error.into()),
        LoadedState::BothCorrupt | LoadedState::Unreadable(_) => {
            tracing::warn!(
                bucket = bucket_id,
                "both copies in the state file are corrupt; rebuilding it from the log. In a cluster, the replica is suspended until the leader adds it back"
            );
            io.mark(site!("recovery.both_slots_bad"));
            fresh.flags |= if is_shared { FLAG_QUARANTINED } else { 0 };
            fresh
        }
    };
    let Some((own, voters)) = listed else {
        return require_sole_member(state, bucket_id, settings);
    };
    if voters.is_some_and(|voters| state.replica_id != own || state.members.voters != *voters) {
        let (dir, found, voters) = (settings.dir.clone(), state.replica_id, state.members.voters);
        return Err(OpenError::OtherMembers { dir, bucket_id, found, voters });
    }
    let Some(mut slots) = stored.filter(|_| !state.is_sole_member()) else { return Ok(state) };
    // Write the term and vote to both slots of the state file again. After a crash they may be in only one slot, and
    // after a failed sync they may be only in the page cache.
    slots.save_both_slots(|_| {}).await?;
    Ok(slots.current().clone())
}

fn describe_corruption(CorruptLocation { segment, offset, cause }: &CorruptLocation) -> String {
    format!("{cause} in segment {segment} at offset {offset}")
}

async fn has_segments(io: &Io, dir: &Path) -> Result<bool, DiskError> {
    let entries = io.disk().list(dir).await?;
    let is_log = |name: &str| matches!(SegmentFile::parse(name), Some((SegmentFile::Log, _)));
    Ok(entries.iter().any(|entry| is_log(&entry.name)))
}

pub(super) fn require_sole_member(
    state: PersistentState,
    bucket_id: u16,
    settings: &RecoverySettings,
) -> Result<PersistentState, OpenError> {
    if !state.is_sole_member() {
        let (dir, voters) = (settings.dir.clone(), state.members.voters.len());
        return Err(OpenError::Clustered { dir, bucket_id, voters });
    }
    Ok(state)
}

/// Lists the segments of a bucket. Fails if a repair of the bucket was interrupted.
pub(super) async fn list_segments(
    io: &Io,
    bucket_id: u16,
    settings: &RecoverySettings,
    unreadable: OnUnreadable,
) -> Result<Vec<FoundSegment>, OpenError> {
    let dir = bucket_dir(&settings.dir, bucket_id);
    let entries = list_dir(io, &dir).await?;
    if entries.iter().any(|entry| entry.name == REPLACING_NAME) {
        return Err(OpenError::Repairing { dir: settings.dir.clone(), bucket_id });
    }
    Ok(find_segments(io, &dir, &entries, OpenPurpose::Serve, unreadable).await?)
}

impl Replay<'_> {
    /// Empties the file of the last segment if a crash or a repair has left it without frames, and returns whether it
    /// did. The log must then be replayed again. The next entry may fit into the previous segment, where a node that
    /// joins later would put it. A replica's writer moves such a boundary itself, unless that segment is sealed.
    async fn discard_empty_segment(&self, state: &mut PersistentState) -> Result<bool, DiskError> {
        let Some((active, file)) = &self.active else { return Ok(false) };
        let (number, end) = (active.header().number, active.end());
        let is_empty = end.end_offset == FIRST_FRAME_OFFSET && number > state.first_segment;
        let follows_sealed = self.sealed.last().is_some_and(|it| it.file.number + 1 == number);
        let may_discard = self.tail.is_none() || (follows_sealed && state.is_sole_member());
        if !is_empty || !may_discard || self.corruption.is_some() {
            return Ok(false);
        }
        self.io.mark(site!("recovery.empty_segment_discarded"));
        // The header may be the only evidence that the entries before it were durable.
        let mut slots = StateFile::open(self.io, &self.dir, state.clone()).await?;
        slots.save(|it| it.durable_commit = it.durable_commit.max(end.next_index - 1)).await?;
        state.clone_from(slots.current());
        file.set_len(0).await?; // zeros could be lost in a failed sync
        file.sync_data().await?;
        Ok(true)
    }

    /// Creates the first segment of an empty bucket. A bucket whose log ends in corruption gets no writable segment.
    async fn create_first_segment(&mut self, state: &PersistentState) -> Result<(), OpenError> {
        let header = self.settings.manifest.first_header(self.bucket_id);
        let last = self.sealed.last().map(|segment| segment.file.clone());
        let last = self.live.last().map(|segment| segment.file.clone()).or(last);
        let had_entries = last.is_some()
            || self.durable_index > state.base_index
            || self.settings.ends.get(self.bucket_id).is_some();
        if self.corruption.is_none() && had_entries {
            let number = last.as_ref().map_or(state.first_segment, |file| file.number + 1);
            self.record_corruption(number, 0, "the segment file is missing");
        }
        if let Some(file) = last {
            // This active segment is only a placeholder. It is never written, because the corruption makes the bucket
            // read-only.
            let header = SegmentHeader { number: file.number, ..header };
            self.active = Some((ActiveSegment::new(header), file.raw.clone()));
            return Ok(());
        }
        let number = state.first_segment;
        let size = self.settings.manifest.segment_size_bytes;
        let space = match SegmentSpace::create(self.io, &self.dir, number, size).await {
            Err(error) if error.kind == DiskErrorKind::Exists => {
                SegmentSpace::open(self.io, &self.dir, number, size).await?
            }
            other => other?,
        };
        let file = space.file().clone();
        let data = self.data_file(number, &file);
        self.live.push(LiveSegment::empty(data, self.settings.manifest.hash_seed));
        self.active = Some((ActiveSegment::new(header), file));
        self.has_header = false;
        Ok(())
    }

    /// Builds the replication state from the log as it was found, or returns `None` on a single node.
    async fn replica_state(
        &mut self,
        state: &PersistentState,
    ) -> Result<Option<RecoveredReplica>, OpenError> {
        let (Some(tail), Some((active, file))) = (self.tail.take(), &self.active) else {
            return Ok(None);
        };
        let (header, end) = (*active.header(), active.end());
        let of_shelf = self.live.iter().map(|live| &live.file);
        let data = of_shelf.clone().find(|it| it.number == header.number).cloned();
        let known = tail.runs().last().map(|last| Arc::clone(&last.segment));
        let segment = known.filter(|it| it.header.number == header.number).unwrap_or_else(|| {
            let file = data.unwrap_or_else(|| self.data_file(header.number, file));
            Arc::new(TailSegment { header, file })
        });
        let unsealed = self.spans.iter().filter(|span| span.sealed.is_none());
        let marks = unsealed.map(|span| EntryPosition {
            index: span.header.first_index,
            segment: span.header.number,
            offset: FIRST_FRAME_OFFSET,
        });
        let committed = tail.committed().min(end.next_index - 1);
        // A segment without committed entries may be replaced by one that begins at another index.
        let mut marks: Vec<EntryPosition> = marks.filter(|mark| mark.index <= committed).collect();
        let last = (end.next_index - 1, end.last_term);
        let terms = find_term_starts(&self.spans, last).await?.unwrap_or_default();
        let standing = match &self.corruption {
            _ if state.flags & FLAG_QUARANTINED != 0 => Standing::Forgotten,
            Some(corruption) => Standing::Damaged { cause: describe_corruption(corruption) },
            None if state.flags & FLAG_REPAIRING != 0 => {
                Standing::Damaged { cause: "a repair was interrupted".to_owned() }
            }
            None => Standing::Sound,
        };
        // Remember the file offset of the last committed entry. Replication reads that entry first when it compares
        // logs, and would otherwise scan the whole segment to find it.
        let newest = self.live.iter().rev().find_map(|it| Some((it.file.number, it.end?)));
        if let (Some((segment, end)), None) = (newest, &self.corruption) {
            marks.push(EntryPosition { index: committed, segment, offset: end.last_frame_offset });
        }
        let members = state.members_at(committed).clone();
        let start = LogStart {
            replica: state.replica_id,
            voters: members.voters.clone(),
            term: state.term.max(end.last_term),
            vote: state.vote,
            committed,
            open: tail
                .runs()
                .flat_map(TailRun::to_frames)
                .map(|it| ReplicaEntry::from_stored(&it))
                .collect(),
            last,
            terms,
            standing,
        };
        Ok(Some(RecoveredReplica { tail, marks, start, members, segment }))
    }

    async fn finish(
        mut self,
        state: PersistentState,
        removals: Removals,
    ) -> Result<RecoveredBucket, OpenError> {
        let replica = self.replica_state(&state).await?;
        let Self { settings, bucket_id, io, .. } = self;
        let manifest = &settings.manifest;
        let (active, file) = self.active.take().ok_or(OpenError::Interrupted)?;
        let next_sequences = self.next_sequences();
        for (partition, next) in self.partitions().zip(&next_sequences) {
            settings.feed.raise_watermark(PartitionId::new(partition), *next);
        }
        let start = PlanStart {
            last_index: active.end().next_index - 1,
            next_sequences,
            last_append_time_ns: match mutant!(io, append_time_forgotten) {
                true => 0,
                false => self.last_append_time_ns,
            },
        };
        let health = match &self.corruption {
            Some(corruption) => Health::ReadOnly { cause: describe_corruption(corruption) },
            None => Health::Serving,
        };
        let number = active.header().number;
        let size = manifest.segment_size_bytes;
        let space = SegmentSpace::open(io, &self.dir, number, size).await?;
        let mode = settings.preallocate;
        let wanted = settings.space_wanted.clone();
        let log_space =
            LogSpace::new(io.clone(), self.dir.clone(), size, mode, number, space, wanted);
        let mut slots = StateFile::open(io, &self.dir, state).await?;
        // A change after a corruption is still in the log, unless the repair has to truncate it.
        let may_continue = replica.is_some() && self.corruption.is_some();
        if slots.current().has_change_after(active.end().next_index - 1) && !may_continue {
            io.mark(site!("recovery.change_taken_back"));
            slots.save_both_slots(PersistentState::revert_change).await?;
        }
        let term = slots.current().term.max(active.end().last_term);
        let segments = Segments {
            live: std::mem::take(&mut self.live),
            sealed: Arc::new(SealedSegments::new(std::mem::take(&mut self.sealed))),
            recent: RecentFrames::default(),
            corruption: self.corruption.take(),
        };
        let feed = settings.feed.clone();
        let mut segment_set =
            SegmentSet::new(bucket_id, manifest.bucket_count, manifest.hash_seed, feed, segments);
        segment_set.apply_knobs(io);
        segment_set.sources_changed = Arc::clone(&settings.sources_changed);
        let (cache, changed) = (settings.cache.clone(), settings.sources_changed.clone());
        segment_set.secondary = Some(SecondaryFiles::new(io, self.dir.clone(), cache, changed));
        let log = OpenLog {
            dir: self.dir,
            active,
            file,
            has_header: self.has_header,
            space: Arc::new(log_space),
            slots,
            cache: settings.cache.clone(),
            term,
            hash_seed: manifest.hash_seed,
        };
        let segment_set = Arc::new(segment_set);
        Ok(RecoveredBucket { segment_set, removals, start, health, log, replica })
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = u16> {
        let bucket_count = self.settings.manifest.bucket_count;
        let partitions = self.settings.feed.partitions_of(self.bucket_id, bucket_count);
        partitions.map(PartitionId::get)
    }

    pub(super) fn next_sequences(&self) -> Vec<u64> {
        let next_sequence = |partition| {
            let live = self.live.iter().rev();
            let live = live.filter_map(|it| it.index.partition_span(partition)).next();
            let sealed = self.sealed.iter().rev().find_map(|it| it.index.partition(partition));
            let sealed = sealed.map_or(0, |entry| entry.first_sequence + u64::from(entry.count));
            // Take the maximum, because an unsealed segment is not always the newest: `repair` replays a segment with a
            // corrupt index even if later segments are sealed.
            live.map_or(sealed, |span| span.next_sequence.max(sealed))
        };
        self.partitions().map(next_sequence).collect()
    }
}
