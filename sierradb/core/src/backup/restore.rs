//! Restores a backup into a new data directory. [`staging`] describes how servers are kept from opening the directory
//! until the restore is complete.
//!
//! A restore takes no lock on the mirror. It builds the database in `restore.partial/`, moves the buckets into place,
//! writes `history`, and finally writes a manifest with new ids.

use std::path::Path;
use std::sync::atomic::Ordering;

use sierradb_io::{Fut, Io, mutant};
use sierradb_protocol::{KeyRule, PartitionId, Position};

use super::access::{self, AccessFiles, AccessNotes};
use super::copy::{CopyEnd, LogWriter};
use super::erasure::Tombstones;
use super::error::BackupError;
use super::files::LogFiles;
use super::fork::Fork;
use super::mirror::{Mirror, frames_after};
use super::objects::{Location, resolve_error};
use super::origin::{LogPlace, Snapshot};
use super::point::{RestorePoint, find_point};
use super::report::{OnReport, Progress, Report};
use super::salvage;
use super::split::{MoreBuckets, Split, SplitWriter};
use super::staging::{self, StagingDir};
use super::target::TargetDisk;
use super::trims::TrimReplay;
use crate::base::error::OpenError;
use crate::base::features::{Feature, Features};
use crate::base::limits::{RESTORE_REPORT_INTERVAL, RESTORE_SEALS};
use crate::base::options::{DatabaseOptions, Preallocate};
use crate::bucket::state::Bucket;
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::list_dir;
use crate::directory::manifest::{MANIFEST_NAME, Manifest};
use crate::directory::state_file::{PersistentState, STATE_NAME, StateFile};
use crate::index::removed::EventSet;
use crate::repair::{HoleLoss, RemovalLoss};
use crate::replica::Membership;
use crate::segment::file::{ActiveSegment, SegmentFile};
use crate::segment::frame::{self, Frame};
use crate::store::engine::Engine;

/// Options that select the snapshot to restore and how corruption is handled.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions {
    /// Take the newest snapshot that is not after this time, in ms since 1970; `None` takes the newest of all.
    pub until_ms: Option<u64>,
    /// Whether to skip corrupt data instead of failing, as [`accept_hole`](crate::repair::accept_hole) does in a data
    /// directory.
    pub accept_holes: bool,
    /// Restore this moment instead of a snapshot. It excludes both other options.
    pub at: Option<RestorePoint>,
    /// Divide the logs among more buckets.
    pub more_buckets: Option<MoreBuckets>,
    /// Makes the files that keep a restored server as closed as the original.
    pub access_files: Option<AccessFiles>,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The snapshot that was restored, or the time and the event counts of [`RestoreOptions::at`].
    pub snapshot: Snapshot,
    /// The corruption that was skipped, for each bucket that had any. Lost events were replaced with placeholders.
    pub holes: Vec<HoleLoss>,
    /// The effect of each element of `holes` on erasures and trims.
    pub removal_losses: Vec<RemovalLoss>,
    /// The number of events that are trimmed in the restored database although they were not yet trimmed at the
    /// snapshot. The server trimmed and compacted them before the backup copied them.
    pub trimmed_later: u64,
    /// The number of lost events that are not listed in `holes`. They were at the ends of their partitions, so they
    /// have no placeholders.
    pub missing_events: u64,
    /// The rule by which the restored database derives partition keys from stream ids. The server must be configured
    /// with the same rule.
    pub key_rule: KeyRule,
    /// The notes about users and logins up to the end of the backup, which only the server can interpret.
    pub access: AccessNotes,
    /// When the backup last read its source, in ms since 1970. Erasures after that time must be repeated.
    pub erasures_until_ms: u64,
    /// Whether corruption may have hidden erasures that the backup had not applied yet. If so, erasures from before
    /// `erasures_until_ms` must be repeated too.
    pub may_miss_erasures: bool,
    /// Whether the restored database uses trimming. If so, a server that opens it resumes the grace periods of pending
    /// trims and applies the stored retention rules.
    pub has_trims: bool,
    /// Whether the backup may lack events from before [`RestoreOptions::at`]. It does if a server's clock was behind, or
    /// if there is no `closed_ms` and appends were in flight during the newest snapshot.
    pub may_miss_events: bool,
    /// The append time up to which the backup is complete whatever the clocks did, in ms since 1970, if it is known.
    pub closed_ms: Option<u64>,
    /// The position of the last restored event, after a restore with [`RestoreOptions::at`].
    pub last_event: Option<Position>,
}

/// What a restore copies.
struct Selection {
    snapshot: Snapshot,
    /// The trims of each log, if the search for a [`RestorePoint`] has replayed them.
    trims: Option<Vec<TrimReplay>>,
    access_files: AccessFiles,
}

/// Changes and checks the frames of one log before a restore writes them.
#[derive(Clone, Copy)]
pub(super) struct FrameFilter<'a> {
    mirror_dir: &'a Path,
    erased: &'a EventSet,
    /// What the search for a [`RestorePoint`] has seen. No snapshot protects that content from pruning.
    searched: Option<&'a TrimReplay>,
}

impl FrameFilter<'_> {
    pub(super) fn apply(self, frame: Frame) -> Result<Frame, BackupError> {
        if self.searched.is_some_and(|it| it.is_pruned_since(&frame)) {
            return Err(BackupError::Pruned { dir: self.mirror_dir.to_owned() });
        }
        Ok(self.erased.redact(&frame).map_or(frame, |it| it.frame))
    }
}

impl Restored {
    fn without_loss(
        mirror: &Mirror<'_>,
        snapshot: Snapshot,
        key_rule: KeyRule,
        features: Features,
    ) -> Self {
        let (newest, closed) = (mirror.catalog.snapshots().next_back(), mirror.catalog.closed);
        Self {
            snapshot,
            holes: Vec::new(),
            removal_losses: Vec::new(),
            trimmed_later: 0,
            missing_events: 0,
            key_rule,
            access: AccessNotes::default(),
            // A snapshot's time stays in the future after a clock was ahead, but the closed time does not.
            erasures_until_ms: closed
                .map(|it| it.wall_ms)
                .or(newest.map(|it| it.time_ms))
                .unwrap_or(0),
            may_miss_events: false,
            last_event: None,
            closed_ms: closed.map(|it| it.time_ns / 1_000_000),
            may_miss_erasures: false,
            has_trims: features.contains(Feature::Trim),
        }
    }
}

/// Restores a snapshot of the backup at `from` into `dir` as the data directory of a single server. `dir` must be empty
/// or missing. Durable on return.
///
/// # Errors
/// Fails with a [`BackupError`]. The restore can then be retried, and a partial restore never opens as a database.
pub fn restore_from<'a>(
    io: &'a Io,
    from: Location<'a>,
    dir: &'a Path,
    options: RestoreOptions,
    on_report: OnReport<'a>,
) -> Fut<'a, Result<Restored, BackupError>> {
    // The future is boxed, so that other crates do not compile it again.
    Box::pin(async move {
        if options.at.is_some() && (options.until_ms.is_some() || options.accept_holes) {
            return Err(BackupError::PointOptions);
        }
        let (disk, io) = TargetDisk::wrap(io);
        let (from, objects) = from.open(&io);
        let mirror = Mirror::open(&io, from, objects).await?;
        if let Some(fault) = &mirror.catalog.fault {
            on_report(Report::SpareCatalogUsed(fault.clone()));
        }
        let first_ms = mirror.catalog.snapshots().next().map_or(0, |first| first.time_ms);
        let is_early_enough =
            |it: &Snapshot| options.until_ms.is_none_or(|until| it.time_ms <= until);
        let snapshot = mirror.catalog.snapshots().rfind(is_early_enough);
        let snapshot = snapshot.ok_or(BackupError::TooEarly { first_ms })?;
        let mut sizes = snapshot.sizes();
        let split = options.more_buckets.filter(|it| it.bucket_count != sizes.bucket_count);
        let split = split.map(|it| Split { bucket_count: it.bucket_count, groups: (it.groups)() });
        if let Some(split) = &split {
            split.check(&snapshot, options)?;
            sizes.bucket_count = split.bucket_count;
        }
        let restored = async {
            let is_committed = staging::is_committed(&io, dir).await?;
            let created = match !is_committed && options.at.is_some() {
                true => staging::reserve(&io, dir).await?, // before the search, which can take long
                false => Vec::new(),
            };
            let reads_twice = options.at.is_some()
                || mirror.catalog.needs.removals.contains(Feature::Trim)
                || mirror.catalog.has_unapplied();
            if let Some(objects) = mirror.objects.as_ref().filter(|_| reads_twice) {
                objects.open_spool(dir).await;
            }
            let access_files = options.access_files.unwrap_or(|_| Vec::new());
            let mut selection = Selection { snapshot, trims: None, access_files };
            let (mut may_miss_events, mut last_event) = (false, None);
            if let Some(point) = options.at {
                let found = find_point(&mirror, &selection.snapshot, point, on_report).await;
                if matches!(found, Err(BackupError::Point { .. })) {
                    for dir in &created {
                        drop(io.disk().remove(dir).await); // it is harmless if it stays
                    }
                }
                let found = found?;
                selection =
                    Selection { snapshot: found.snapshot, trims: Some(found.trims), access_files };
                (may_miss_events, last_event) = (!found.is_proven, found.last_event);
            }
            let restored = match is_committed {
                true => finish_committed(&io, dir, &mirror, selection, &sizes, on_report).await?,
                false => {
                    build_database(&io, &mirror, selection, dir, &sizes, options, split, on_report)
                        .await?
                }
            };
            Ok(Restored { may_miss_events, last_event, ..restored })
        };
        let restored = restored.await.map_err(|it| resolve_error(mirror.objects.as_deref(), it))?;
        disk.report_skipped_sync(on_report);
        Ok(restored)
    })
}

async fn build_database(
    io: &Io,
    mirror: &Mirror<'_>,
    Selection { snapshot, trims: searched, access_files }: Selection,
    target: &Path,
    sizes: &DatabaseOptions,
    options: RestoreOptions,
    mut split: Option<Split>,
    on_report: OnReport<'_>,
) -> Result<Restored, BackupError> {
    let mut manifest = Manifest::create(io, sizes);
    let staging = StagingDir::begin(io, target, &manifest).await?;
    let dir = staging.dir.as_path();
    let mut progress = Progress { total_events: snapshot.event_count(), ..Progress::default() };
    on_report(Report::Copying(progress));
    let (mut corrupt_buckets, mut needs) = (Vec::new(), mirror.catalog.needs);
    let removals =
        read_removals(mirror, &snapshot, searched.as_deref(), options, on_report).await?;
    let (may_miss_erasures, trimmed_later) = summarize_removals(&removals);
    let logs = mirror.logs().into_iter().zip(snapshot.events.clone());
    let mut expected_events = 0_u64;
    let compresses = mirror.catalog.is_compressed(&snapshot);
    for ((source, events), (unapplied, trims)) in logs.zip(removals) {
        needs.merge(unapplied.needs);
        let searched = searched.as_ref().and_then(|it| it.get(usize::from(source.bucket_id())));
        let filter = FrameFilter { mirror_dir: mirror.dir, erased: &unapplied.targets, searched };
        if let Some(split) = &mut split {
            let removed = trims.as_ref().map(|it| &it.state);
            let writer =
                SplitWriter::open(&source, dir, &snapshot, split, removed, compresses).await?;
            let copied = writer.copy(events, filter, &mut needs, &mut progress, on_report);
            for end in
                Box::pin(copied).await.map_err(|error| source.attribute_error(mirror.dir, error))?
            {
                expected_events += end.events;
                store_state(io, dir, &end.segment, &manifest).await?;
            }
            continue;
        }
        expected_events = expected_events.saturating_add(events);
        let bucket_id = source.end.position().bucket_id;
        let mut writer = LogWriter::open(io, dir, CopyEnd::empty(&snapshot, bucket_id)).await?;
        let may_compact = trims.is_some() || compresses;
        writer.compresses = compresses;
        writer.removed = trims.unwrap_or_default().state;
        let copied = copy_log(&source, filter, &mut writer, events, &mut progress, on_report).await;
        needs.merge(writer.needs);
        let end = match copied {
            Ok(()) => writer.log.segment,
            Err(BackupError::NoFrame { .. }) if options.accept_holes => {
                let (good, removed) = (writer.log, std::mem::take(&mut writer.removed));
                drop(writer);
                let end = salvage::copy_rest(
                    mirror,
                    &source,
                    dir,
                    salvage::RemainingLog { good, events },
                    may_compact.then_some(&removed),
                    &mut progress,
                    on_report,
                )
                .await?;
                corrupt_buckets.push((bucket_id, end, unapplied.targets));
                end
            }
            Err(error) => return Err(source.attribute_error(mirror.dir, error)),
        };
        store_state(io, dir, &end, &manifest).await?;
    }
    let later_access = AccessNotes::after(mirror, &snapshot).await?;
    mirror.objects.iter().for_each(|it| it.close_spool());
    if searched.is_none() {
        mirror.require_unpruned(&snapshot).await?;
    }
    let mut database = open_indexed(io, dir, sizes, on_report).await?;
    let (mut holes, mut removal_losses) = (Vec::new(), Vec::new());
    if !corrupt_buckets.is_empty() {
        database.close().await;
        // Set the erasure and trim feature flags in the staged manifest. The repair handles removals only if these
        // flags are set, and corruption may hide the log records that would set them.
        if let Some(mut staged) =
            Manifest::load(io, dir).await?.filter(|_| needs.removals.allow_removals())
        {
            staged.requires = staged.requires.union(needs.removals);
            staged.store(io, dir).await?;
        }
        for (bucket_id, mut end, erased) in corrupt_buckets {
            if let Some((loss, removals, repaired)) =
                salvage::fill_holes(io, dir, bucket_id).await?
            {
                end = repaired;
                store_state(io, dir, &end, &manifest).await?;
                holes.push(loss);
                removal_losses.push(removals);
            }
            salvage::redact(io, dir, end, &erased).await?;
        }
        database = open_indexed(io, dir, sizes, on_report).await?;
    }
    let (events, fork) = (count_events(&database), fork_record(&database, &snapshot));
    let (features, key_rule) = (database.needed_features().await, database.key_rule());
    let access = later_access.with_restored(&database).await;
    let mut hidden = (0..database.bucket_count()).filter_map(|it| database.hidden_partition(it));
    let has_notes = hidden.any(|it| database.store.feed.watermark(it) > 0);
    database.close().await;
    // Add the backup's erasure and trim feature flags: an older snapshot can contain redacted events, yet end before
    // the log record that enabled redaction.
    let mut features = features?.union(needs.removals);
    // The logs are cut by time, so one bucket can have notes that are older than the note in bucket 0 that allows them.
    if has_notes {
        features = features.union(Feature::Notes.into());
    }
    if compresses {
        features = features.union(Feature::Compression.into()); // corruption may have hidden its note
    }
    manifest.requires = features;
    let missing_events = expected_events.saturating_sub(events?.iter().sum());
    if missing_events > 0 && !options.accept_holes {
        let cause = format!("{missing_events} events were copied but cannot be read back");
        return Err(BackupError::Unrestored { dir: target.to_owned(), cause });
    }
    access::write_files(io, target, access_files(&access)).await?;
    staging.commit(&manifest, &fork, &snapshot.events).await?;
    let complete = Restored::without_loss(mirror, snapshot, key_rule, features);
    Ok(Restored {
        holes,
        removal_losses,
        trimmed_later,
        missing_events,
        may_miss_erasures,
        access,
        ..complete
    })
}

/// Returns, for each bucket, the backup's unapplied tombstones and the trims as of `moment`. Trims are read only if the
/// backup uses the trim feature.
async fn read_removals(
    mirror: &Mirror<'_>,
    snapshot: &Snapshot,
    searched: Option<&[TrimReplay]>,
    options: RestoreOptions,
    on_report: OnReport<'_>,
) -> Result<Vec<(Tombstones, Option<TrimReplay>)>, BackupError> {
    let (logs, mut removals, mut done_bytes) = (mirror.logs(), Vec::new(), 0);
    let bytes_before = |place: LogPlace| place.bytes_before(snapshot.segment_size_bytes);
    let total_bytes = logs.iter().map(|log| bytes_before(log.end.position())).sum();
    for (log, events) in logs.iter().zip(snapshot.events.clone()) {
        let (unapplied, mut trims) = (mirror.unapplied_tombstones(log.end).await?, None);
        let has_trims =
            mirror.catalog.needs.removals.union(unapplied.needs.removals).contains(Feature::Trim);
        if let Some(searched) = searched {
            trims = searched.get(usize::from(log.bucket_id())).filter(|_| has_trims).cloned();
        } else if has_trims {
            let start = CopyEnd::empty(snapshot, log.end.position().bucket_id);
            let on_read = &mut |place| {
                let bytes = done_bytes + bytes_before(place);
                on_report(Report::Verifying { bytes, total_bytes });
            };
            trims = Some(match TrimReplay::read(log, start, events, on_read).await {
                Err(BackupError::NoFrame { .. }) if options.accept_holes => {
                    TrimReplay::read_past_holes(log, start, events).await?
                }
                read => read.map_err(|error| log.attribute_error(mirror.dir, error))?,
            });
        }
        done_bytes += bytes_before(log.end.position());
        removals.push((unapplied, trims));
    }
    Ok(removals)
}

/// Returns [`Restored::may_miss_erasures`] and [`Restored::trimmed_later`].
fn summarize_removals(removals: &[(Tombstones, Option<TrimReplay>)]) -> (bool, u64) {
    let trims = removals.iter().filter_map(|(_, trims)| trims.as_ref());
    (removals.iter().any(|(it, _)| it.is_incomplete), trims.map(TrimReplay::trimmed_later).sum())
}

/// Copies one bucket's log until the copy contains `events` events. Durable on return.
async fn copy_log(
    source: &LogFiles<'_>,
    filter: FrameFilter<'_>,
    writer: &mut LogWriter<'_>,
    events: u64,
    progress: &mut Progress,
    on_report: OnReport<'_>,
) -> Result<(), BackupError> {
    let mut reader = source.reader();
    while writer.log.events < events {
        let mut frames = frames_after(&mut reader, writer.log.position()).await?;
        if !filter.erased.is_empty() || filter.searched.is_some() {
            let (mut bytes, mut count) =
                (Vec::with_capacity(frames.bytes.len()), writer.log.events);
            for frame in frame::decode_all(&frames.bytes) {
                if count >= events {
                    break;
                }
                count += u64::from(frame.header.event_count);
                filter.apply(frame)?.put_stored(&mut bytes);
            }
            frames.bytes = bytes.into();
        }
        writer.append(frames, events, progress).await?;
        writer.compact().await?;
        on_report(Report::Copying(*progress));
    }
    writer.sync().await
}

/// Finishes a restore that was interrupted after its commit point. Fails unless the database in `dir` matches the
/// snapshot `moment` exactly.
async fn finish_committed(
    io: &Io,
    dir: &Path,
    mirror: &Mirror<'_>,
    Selection { snapshot, trims, .. }: Selection,
    sizes: &DatabaseOptions,
    on_report: OnReport<'_>,
) -> Result<Restored, BackupError> {
    let not_empty = || BackupError::NotEmpty { dir: dir.to_owned(), name: MANIFEST_NAME.into() };
    let fork = Fork::load(io, dir).await.filter(|fork| fork.parent == snapshot.database);
    let fork = fork.ok_or_else(not_empty)?;
    let later_access = AccessNotes::after(mirror, &snapshot).await?;
    let database = match open_db(io, dir, sizes).await {
        Err(OpenError::Fixed { .. }) => return Err(not_empty()),
        database => database?,
    };
    // A split changes the number of notes, so its logs cannot be compared with the counts of the snapshot.
    let events = match usize::from(sizes.bucket_count) == snapshot.events.len() {
        true => count_events(&database).ok(),
        false => Fork::restored_snapshot(io, dir).await,
    };
    let is_same =
        fork_record(&database, &snapshot) == fork && events.as_ref() == Some(&snapshot.events);
    let mut restored =
        Restored::without_loss(mirror, snapshot, database.key_rule(), database.features());
    restored.access = later_access.with_restored(&database).await;
    database.close().await;
    if !is_same {
        return Err(not_empty());
    }
    let options = RestoreOptions { accept_holes: true, ..RestoreOptions::default() };
    let removals =
        read_removals(mirror, &restored.snapshot, trims.as_deref(), options, on_report).await?;
    (restored.may_miss_erasures, restored.trimmed_later) = summarize_removals(&removals);
    staging::finish(io, dir).await;
    Ok(restored)
}

async fn open_db(io: &Io, dir: &Path, sizes: &DatabaseOptions) -> Result<Engine, OpenError> {
    let options =
        DatabaseOptions { preallocate: Preallocate::Reserve, min_free_bytes: 0, ..*sizes };
    Engine::open_with(io.clone(), dir, options).await
}

/// Opens the database and waits for its indexes, so that clients do not have to wait for them at the first start.
async fn open_indexed(
    io: &Io,
    dir: &Path,
    sizes: &DatabaseOptions,
    on_report: OnReport<'_>,
) -> Result<Engine, OpenError> {
    let opened = async {
        let database = open_db(io, dir, sizes).await?;
        // Startup leaves the newest full segments to be sealed in the background. If that fails, as on a full disk, the
        // server seals them later.
        let is_at_work = |bucket: &Bucket| {
            let stats = database.store.bucket_stats(bucket);
            stats.refusing.is_none()
                && stats.segments > stats.sealed + 1
                && !bucket.has_failed_to_seal.load(Ordering::Relaxed)
        };
        let sealed = async {
            while database.store.buckets().iter().any(|it| is_at_work(it)) {
                io.sleep(RESTORE_SEALS.0).await;
            }
        };
        io.timeout(RESTORE_SEALS.1, sealed).await;
        Ok(database)
    };
    let mut opened = std::pin::pin!(opened);
    loop {
        match io.timeout(RESTORE_REPORT_INTERVAL, &mut opened).await {
            Some(database) => return database,
            None => on_report(index_progress(io, dir, sizes.bucket_count).await),
        }
    }
}

async fn index_progress(io: &Io, dir: &Path, bucket_count: u16) -> Report {
    let (mut bytes, mut total_bytes) = (0, 0);
    for bucket_id in 0..bucket_count {
        // Ignore disk errors here, because the concurrent opening of the database reports them.
        let entries = list_dir(io, &bucket_dir(dir, bucket_id)).await.unwrap_or_default();
        for entry in &entries {
            if let Some((SegmentFile::Log, number)) = SegmentFile::parse(&entry.name) {
                let index = SegmentFile::Index.name(number);
                let has_index = entries.binary_search_by(|it| it.name.cmp(&index)).is_ok();
                bytes += if has_index { entry.len } else { 0 };
                total_bytes += entry.len;
            }
        }
    }
    Report::Indexing { bytes, total_bytes }
}

fn count_events(database: &Engine) -> Result<Vec<u64>, BackupError> {
    (0..database.bucket_count()).map(|bucket_id| Ok(database.count_events(bucket_id)?)).collect()
}

fn fork_record(database: &Engine, snapshot: &Snapshot) -> Fork {
    let next = |partition| database.store.feed.watermark(PartitionId::new(partition));
    let next_sequences = (0..snapshot.partition_count).map(next).collect();
    Fork { parent: snapshot.database, next_sequences }
}

/// Writes a restored bucket's `state` file: the log is committed up to the end of `last`, and has a single replica that
/// has not voted. This state overrides the old cluster's membership changes in the log.
async fn store_state(
    io: &Io,
    dir: &Path,
    last: &ActiveSegment,
    manifest: &Manifest,
) -> Result<(), BackupError> {
    let (group, end) = (last.header().group, last.end());
    let (dir, last_index) = (bucket_dir(dir, group - 1), end.next_index - 1);
    let state = PersistentState {
        term: end.last_term,
        durable_commit: last_index,
        members: Membership { index: last_index, ..Membership::first(vec![1]) },
        ..PersistentState::standalone(group, manifest.incarnation)
    };
    io.remove_if_present(&dir.join(STATE_NAME)).await?;
    StateFile::open(io, &dir, state).await?.save_both_slots(|_| {}).await?;
    if mutant!(io, restored_state_not_synced) {
        return Ok(());
    }
    Ok(io.disk().sync_dir(&dir).await?)
}
