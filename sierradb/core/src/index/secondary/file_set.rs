//! The `.sdx` files of one bucket. They are opened when a reader first needs them.
//!
//! A file that is absent, stale or corrupt is recorded as missing. Readers do without it until the background task has
//! built it again.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::{DiskError, DiskErrorKind, Io, site};
use tokio::sync::Notify;

use super::builds::BuildRegistry;
use super::directory::SourceHash;
use super::file::{SecondaryFile, file_name};
use super::memory::MemoryIndex;
use super::purge::OutdatedIndex;
use super::write::encode_pages;
use crate::base::limits::{MAX_RUN_SEGMENTS, OPEN_SECONDARY_FILES, RUN_INPUTS};
use crate::cache::block_cache::BlockCache;
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::Span;
use crate::index::lookup::SealedSegment;
use crate::index::lookup::sources::SealedSegments;

#[derive(Debug)]
pub(crate) struct SecondaryFiles {
    pub(super) io: Io,
    pub(super) dir: PathBuf,
    pub(crate) builds: BuildRegistry,
    cache: Arc<BlockCache>,
    /// Wakes the task that builds secondary indexes.
    pub(super) wake: Arc<Notify>,
    /// The number of files that are merged into one.
    fan_in: u64,
    max_open: u64,
    state: Mutex<FileCacheState>,
}

#[derive(Debug, Default)]
struct FileCacheState {
    /// The open index files, each with the value of the `uses` counter at its last access, for LRU eviction.
    open: BTreeMap<Span, (Arc<SecondaryFile>, u64)>,
    uses: u64,
    missing: BTreeSet<Span>,
    /// The files of an older version that are to be rebuilt. Readers use them until then.
    upgrades: BTreeSet<Span>,
    /// Index files that a redaction has deleted, keyed by segment. Each is kept open so that its replacement can be
    /// derived from it without scanning the segment.
    outdated: BTreeMap<u64, OutdatedIndex>,
    /// The segment ranges that have an index file on disk, whether or not that file is usable.
    stored: BTreeSet<Span>,
    /// Whether the bucket directory has been scanned for existing index files.
    is_listed: bool,
}

impl SecondaryFiles {
    pub(crate) fn new(io: &Io, dir: PathBuf, cache: Arc<BlockCache>, wake: Arc<Notify>) -> Self {
        Self {
            io: io.clone(),
            dir,
            builds: BuildRegistry::default(),
            cache,
            wake,
            fan_in: io.knob(site!("secondary.fan_in"), RUN_INPUTS, 2),
            max_open: io.knob(site!("secondary.open_files"), OPEN_SECONDARY_FILES, 1),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, FileCacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the segment ranges of the index files that can cover segment `number`, from the widest merged file down
    /// to the segment's own file. Ranges that end after `last_sealed` are omitted.
    pub(crate) fn spans_covering(
        &self,
        number: u64,
        last_sealed: u64,
    ) -> impl Iterator<Item = Span> + use<> {
        let fan_in = self.fan_in;
        let widths = (0..=MAX_RUN_SEGMENTS.ilog(fan_in)).rev().map(move |level| fan_in.pow(level));
        let spans = widths.map(move |width| {
            let first = (number - 1) / width * width + 1;
            Span { first, last: first + width - 1 }
        });
        spans.filter(move |span| span.last <= last_sealed)
    }

    /// Returns the segment ranges of the input files that are merged to build the index file for `span`.
    pub(crate) fn input_spans(&self, span: Span) -> impl Iterator<Item = Span> + use<> {
        let width = span.count() / self.fan_in;
        (0..self.fan_in).map(move |nth| Span {
            first: span.first + nth * width,
            last: span.first + (nth + 1) * width - 1,
        })
    }

    /// Returns the segment ranges of the missing index files that can be built now. Merges come first, because they are
    /// quick, followed by single segments from newest to oldest, and then by upgrades.
    pub(crate) fn buildable_spans(&self, last_sealed: u64) -> Vec<Span> {
        let (mut due, mut wanted, mut next) = (Vec::new(), Vec::new(), 1);
        while let Some(widest) = self.spans_covering(next, last_sealed).next() {
            wanted.push(widest);
            next = widest.last + 1;
        }
        while let Some(span) = wanted.pop() {
            if span.count() == 1 || self.is_usable(span) {
                continue;
            }
            if self.input_spans(span).all(|part| self.is_usable(part)) {
                due.push(span);
            }
            wanted.extend(self.input_spans(span));
        }
        due.extend((1..=last_sealed).rev().map(Span::single).filter(|span| !self.is_usable(*span)));
        due.extend(self.state().upgrades.iter().rev());
        due
    }

    /// Opens the file for `span` if needed. Returns `None` if it is missing or cannot be opened.
    pub(crate) async fn get(
        &self,
        sealed: &SealedSegments,
        span: Span,
    ) -> Option<Arc<SecondaryFile>> {
        {
            let FileCacheState { open, uses, missing, .. } = &mut *self.state();
            *uses += 1;
            if let Some((file, used)) = open.get_mut(&span) {
                *used = *uses;
                return Some(Arc::clone(file));
            }
            if missing.contains(&span) {
                return None;
            }
        }
        let opened = Box::pin(self.open(sealed, span)).await?;
        let file = Arc::new(opened.inspect_err(|it| self.mark_failed(span, it)).ok()?);
        let mut state = self.state();
        let oldest = state.open.iter().min_by_key(|(_, (_, used))| *used).map(|(span, _)| *span);
        let is_full = state.open.len() as u64 >= self.max_open;
        let closed = oldest.filter(|_| is_full).and_then(|span| state.open.remove(&span));
        let uses = state.uses;
        let replaced = state.open.insert(span, (Arc::clone(&file), uses));
        drop(state);
        drop((closed, replaced)); // outside the lock, because closing a file searches the block cache
        Some(file)
    }

    /// Opens the index file for `span` from disk, bypassing the cache of open files. Returns `None` if a segment of
    /// `span` is not sealed.
    pub(super) async fn open(
        &self,
        sealed: &SealedSegments,
        span: Span,
    ) -> Option<Result<SecondaryFile, IndexError>> {
        let identity = SourceHash::from_segments(sealed.segments_in(span)?);
        let cache = Arc::clone(&self.cache);
        Some(SecondaryFile::open(self.io.disk(), &self.dir, span, identity, cache).await)
    }

    /// Keeps a deleted index file open, so that the new index of `segment` can be derived from it. Does nothing if
    /// `max_open` such files are already kept.
    pub(super) fn keep_outdated(&self, segment: u64, outdated: OutdatedIndex) {
        let mut state = self.state();
        if (state.outdated.len() as u64) < self.max_open {
            state.outdated.insert(segment, outdated);
        }
    }

    pub(crate) fn take_outdated(&self, segment: u64) -> Option<OutdatedIndex> {
        self.state().outdated.remove(&segment)
    }

    /// Marks the index file for `span` as unusable, and wakes the task that rebuilds it. Running out of file handles is
    /// ignored.
    pub(crate) fn mark_failed(&self, span: Span, error: &IndexError) {
        match error {
            IndexError::Disk(error) if error.lacks_handles() => return,
            IndexError::Disk(error) if error.kind == DiskErrorKind::NotFound => {}
            IndexError::Mismatch { .. } => self.io.mark(site!("secondary.stale")),
            IndexError::Disk(_) | IndexError::Footer(_) | IndexError::Corrupt { .. } => {
                self.io.mark(site!("secondary.corrupt"));
                let (file, error) = (self.dir.join(file_name(span)), error as &dyn Error);
                tracing::warn!(file = %file.display(), error, "failed to read a secondary index; filters and conditions are slower until it is rebuilt. No events are affected");
            }
        }
        let closed = {
            let mut state = self.state();
            state.missing.insert(span);
            state.open.remove(&span)
        };
        drop(closed);
        self.wake.notify_waiters();
    }

    /// Has the file for `span` rebuilt in the current version.
    pub(crate) fn request_upgrade(&self, span: Span) {
        if self.state().upgrades.insert(span) {
            self.wake.notify_waiters();
        }
    }

    /// Whether the file for `span` exists and no reader has found it unusable.
    pub(crate) fn is_usable(&self, span: Span) -> bool {
        let state = self.state();
        state.stored.contains(&span) && !state.missing.contains(&span)
    }

    /// Returns the segment ranges that have an index file on disk, or `None` before [`Self::set_stored_spans`] is called.
    pub(crate) fn stored_spans(&self) -> Option<Vec<Span>> {
        let state = self.state();
        state.is_listed.then(|| state.stored.iter().copied().collect())
    }

    /// Records the index files that were found by listing the bucket directory.
    pub(crate) fn set_stored_spans(&self, spans: impl Iterator<Item = Span>) {
        let mut state = self.state();
        state.stored.extend(spans);
        state.is_listed = true;
    }

    pub(crate) fn set_exists(&self, span: Span, exists: bool) {
        let closed = {
            let mut state = self.state();
            state.missing.remove(&span);
            state.upgrades.remove(&span);
            if exists {
                state.stored.insert(span);
            } else {
                state.stored.remove(&span);
            }
            state.open.remove(&span)
        };
        drop(closed);
    }

    /// Writes `index`, which must cover all of `segment`, as that segment's secondary index file. Durable on return.
    ///
    /// # Errors
    /// Fails with [`DiskError`], and may leave a temporary file behind.
    pub(crate) async fn store(
        &self,
        segment: &Arc<SealedSegment>,
        index: &MemoryIndex,
    ) -> Result<(), DiskError> {
        let span = Span::single(segment.file.number);
        let mut draft = TempIndexFile::create(self.io.disk(), &self.dir, &file_name(span)).await?;
        for pages in
            encode_pages(index, span, SourceHash::from_segments(std::slice::from_ref(segment)))
        {
            draft.append(pages).await?;
        }
        draft.finish(self.io.disk()).await?;
        self.set_exists(span, true);
        Ok(())
    }
}
