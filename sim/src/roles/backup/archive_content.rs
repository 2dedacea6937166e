//! Checks the events of an [`Archive`].
//!
//! An event may lose its content only if it is erased, or if its trim is final in the oldest snapshot of both catalogs.
//! After a complete run it must have lost it, except for expired content of up to a tenth of a segment's stored size.

use std::collections::{BTreeMap, BTreeSet};

use super::archive::Archive;
use super::catalog::{Catalog, MAIN, SPARE, Snapshot};
use crate::history::SeenEvent;
use crate::oracle::erased;
use crate::oracle::removals::{EventState, Position, Removals};
use crate::reader::LogReader;
use crate::roles::files::DirView;
use crate::roles::to_usize;
use crate::violation::{CheckResult, Violation, require};

/// An event or a note in an archive.
pub(super) struct ArchivedEvent {
    pub(super) event: SeenEvent,
    pub(super) is_note: bool,
    is_compacted: bool,
    segment: u64,
}

/// What an archive holds up to its newest snapshot.
pub(super) struct ArchiveContent {
    pub(super) catalog: Catalog,
    pub(super) logs: Vec<Vec<ArchivedEvent>>,
    /// The removals up to the end of what an unfinished run has copied. A restore applies their erasures.
    copied_removals: Removals,
}

impl ArchiveContent {
    fn read(dir: &DirView, catalog: Catalog) -> CheckResult<Self> {
        let mut logs = Vec::new();
        let mut copied_removals = Removals::new(u16::try_from(catalog.logs.len()).unwrap_or(1));
        for ((bucket, listed), end) in (0..).zip(&catalog.logs).zip(&catalog.ends) {
            let (files, mut reader, mut log) =
                (dir.bucket(bucket), LogReader::new(bucket), Vec::new());
            while (log.len() as u64) < end.events {
                let frame = reader.next_frame(&files).map_err(|cause| {
                    let detail = format!(
                        "bucket {bucket} ends in segment {} before {end:?}: {cause:?}",
                        reader.segment()
                    );
                    Violation::new("backup", "archive/incomplete", detail)
                })?;
                let (is_note, segment) = (frame.is_note, frame.segment);
                let archived = |event: SeenEvent| {
                    let is_compacted = frame.compacted.contains(&event.sequence);
                    ArchivedEvent { event, is_note, is_compacted, segment }
                };
                log.extend(frame.events.into_iter().map(archived));
            }
            let mut notes = log.iter().filter(|it| it.is_note && it.event.stream == "removals");
            notes.try_for_each(|it| copied_removals.add(bucket, &it.event))?;
            log.truncate(to_usize(listed.events));
            logs.push(log);
        }
        Ok(Self { catalog, logs, copied_removals })
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &SeenEvent> {
        self.logs.iter().flatten().map(|it| &it.event)
    }

    /// Returns a function that gives the state of an event in `snapshot`.
    fn event_states(
        &self,
        snapshot: Option<&Snapshot>,
    ) -> CheckResult<impl Fn(&SeenEvent) -> EventState> {
        let mut removals = Removals::new(u16::try_from(self.logs.len()).unwrap_or(1));
        let counts = snapshot.iter().flat_map(|it| &it.events);
        for ((bucket, log), count) in (0..).zip(&self.logs).zip(counts) {
            let notes = log.iter().take(to_usize(*count));
            let mut notes = notes.filter(|it| it.is_note && it.event.stream == "removals");
            notes.try_for_each(|it| removals.add(bucket, &it.event))?;
        }
        Ok(move |event: &SeenEvent| removals.state(event.position(), u64::MAX))
    }

    /// Returns whether a compaction has dropped an event that `snapshot` shows, or without a snapshot any event.
    /// It ignores the events in `except`.
    pub(super) fn lacks_content(
        &self,
        snapshot: Option<&Snapshot>,
        except: &BTreeSet<Position>,
    ) -> CheckResult<bool> {
        let then = self.event_states(snapshot)?;
        let counts = snapshot.iter().flat_map(|it| &it.events).chain(std::iter::repeat(&u64::MAX));
        let logs = self.logs.iter().zip(counts);
        let mut events = logs.flat_map(|(log, count)| log.iter().take(to_usize(*count)));
        Ok(events.any(|it| {
            it.is_compacted
                && !then(&it.event).is_trimmed()
                && !except.contains(&it.event.position())
        }))
    }

    /// Checks that each pair is an earlier and a later copy of an event, and that `snapshot` has lost no content
    /// except what is erased `now`.
    fn check_copies<'a>(
        &self,
        snapshot: Option<&Snapshot>,
        now: impl Fn(&SeenEvent) -> EventState,
        mut pairs: impl Iterator<Item = (&'a SeenEvent, &'a SeenEvent)>,
    ) -> CheckResult {
        let then = self.event_states(snapshot)?;
        pairs.try_for_each(|(old, new)| {
            let is_right = new == old
                || (new.is_later_copy_of(old) && (then(new).is_final || now(new).is_erased));
            require(is_right, "backup", "archive/content", || {
                format!("{snapshot:?} needs event {:?}, which has changed", new.position())
            })
        })
    }

    /// Compares a restore of `snapshot` with the content from before that restore.
    pub(super) fn check_restored(
        &self,
        before: &Self,
        snapshot: &Snapshot,
        restored: &DirView,
    ) -> CheckResult {
        for (bucket, log) in (0..).zip(&before.logs) {
            let events: Vec<_> = restored.events(bucket).collect();
            let now = |it: &SeenEvent| self.copied_removals.state(it.position(), u64::MAX);
            self.check_copies(Some(snapshot), now, log.iter().map(|it| &it.event).zip(&events))?;
        }
        let words = erased::erased_markers(before.events());
        let files = erased::files_in(&restored.host, &restored.dir);
        erased::require_erased("restored", &restored.host, files, &words)
    }
}

impl Archive {
    /// Reads the archive, and checks that its snapshots have lost nothing. Returns `None` if it has no snapshot.
    pub(super) fn check_content(&mut self) -> CheckResult<Option<ArchiveContent>> {
        self.store.iter().for_each(|it| it.state().unpack_into(&self.dir));
        let Some(catalog) = Catalog::read(&self.dir, MAIN).filter(|it| !it.snapshots.is_empty())
        else {
            return Ok(None);
        };
        let (content, spare) =
            (ArchiveContent::read(&self.dir, catalog)?, Catalog::read(&self.dir, SPARE));
        let snapshots = spare.iter().chain([&content.catalog]).flat_map(|it| &it.snapshots);
        let oldest = snapshots.min_by_key(|it| it.total_events());
        let pairs = content.events().filter_map(|it| Some((self.known.get(&it.position())?, it)));
        let now = content.event_states(content.catalog.snapshots.last())?;
        content.check_copies(oldest, now, pairs)?;
        self.known = content.events().map(|it| (it.position(), it.clone())).collect();
        Ok(Some(content))
    }

    /// Checks that a complete run has left nothing that must be gone.
    pub(super) fn check_finished(&self, content: &ArchiveContent, is_pruned: bool) -> CheckResult {
        let (dir, words) = (&self.dir, erased::erased_markers(content.events()));
        let files = erased::files_in(&dir.host, &dir.dir);
        erased::require_erased("archive", &dir.host, files, &words)?;
        let mut sizes = BTreeMap::new();
        if let Some(store) = &self.store {
            let stored = store.state();
            let mut unlisted = stored.objects.clone();
            for (segment, keys) in stored.listed_keys(MAIN) {
                let pieces = keys.iter().filter_map(|it| unlisted.remove(it));
                sizes.insert(segment, pieces.map(|it| it.len()).sum());
            }
            unlisted.retain(|key, bytes| {
                (key.contains(".list") && !stored.list_keys(MAIN).contains(key))
                    || key.contains(".seg")
                    || erased::find_marker(bytes, &words).is_some()
            });
            require(unlisted.is_empty(), "backup", "archive/left-over", || {
                format!("{:?}", unlisted.keys())
            })?;
        }
        let oldest = content.event_states(content.catalog.snapshots.first())?;
        for (bucket, log) in (0..).zip(&content.logs).filter(|_| is_pruned) {
            for events in log.chunk_by(|a, b| a.segment == b.segment).rev().skip(1) {
                let segment = (bucket, events.first().map_or(0, |it| it.segment));
                let file_len = || {
                    let file = dir.file(dir.segment_path(segment));
                    Some(file.filter(|_| dir.is_compacted(segment))?.len())
                };
                let size = sizes.get(&segment).copied().or_else(file_len);
                let expired = events.iter().filter(|it| oldest(&it.event).is_final);
                let expired: usize = expired.map(|it| it.event.payload.len()).sum();
                let is_small = size.is_some_and(|size| 10 * expired <= size || self.was_repaired);
                let is_pruned = is_small && content.catalog.number("format") > 1;
                require(is_pruned, "backup", "archive/not-pruned", || {
                    format!(
                        "segment {segment:?} has {expired} expired bytes, and a compressed size of {size:?}"
                    )
                })?;
            }
        }
        Ok(())
    }
}
