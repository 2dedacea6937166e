//! The `.sdx` files of one bucket. They are opened when a reader first needs them.
//!
//! A file that is absent, stale or corrupt is recorded as missing. Readers do without it until the background task has
//! built it again.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::{DiskError, DiskErrorKind, Io, site};
use tokio::sync::Notify;

use super::directory::Identity;
use super::file::{SecondaryFile, file_name};
use super::memory::MemoryIndex;
use super::write::pages_of;
use crate::base::limits::{MAX_RUN_SEGMENTS, OPEN_SECONDARY_FILES, RUN_INPUTS};
use crate::cache::block_cache::BlockCache;
use crate::index::file::index_file::Draft;
use crate::index::file::pages::IndexError;
use crate::index::file::run::Span;
use crate::index::lookup::SealedSegment;
use crate::index::lookup::sources::Sealed;

/// The files of one bucket.
#[derive(Debug)]
pub(crate) struct SecondaryFiles {
    pub(crate) io: Io,
    dir: PathBuf,
    cache: Arc<BlockCache>,
    /// Wakes the task that builds secondary indexes.
    changed: Arc<Notify>,
    /// The number of files that are merged into one.
    pub(crate) fan_in: u64,
    max_open: u64,
    /// Whether the unsealed segments should be indexed from their first frame.
    wants_earlier: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each with the value of `uses` at its last use.
    open: BTreeMap<Span, (Arc<SecondaryFile>, u64)>,
    uses: u64,
    missing: BTreeSet<Span>,
}

impl SecondaryFiles {
    pub(crate) fn new(io: &Io, dir: PathBuf, cache: Arc<BlockCache>, changed: Arc<Notify>) -> Self {
        Self {
            io: io.clone(),
            dir,
            cache,
            changed,
            fan_in: io.knob(site!("index.run_inputs"), RUN_INPUTS, 2),
            max_open: io.knob(site!("secondary.open_files"), OPEN_SECONDARY_FILES, 1),
            wants_earlier: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The spans that should have a file and contain segment `number`, widest first. The last one is the segment alone.
    pub(crate) fn spans_around(&self, number: u64, last_sealed: u64) -> impl Iterator<Item = Span> + use<> {
        let fan_in = self.fan_in;
        let widths = (0..=MAX_RUN_SEGMENTS.ilog(fan_in)).rev().map(move |level| fan_in.pow(level));
        let spans = widths.map(move |width| {
            let first = (number - 1) / width * width + 1;
            Span { first, last: first + width - 1 }
        });
        spans.filter(move |span| span.last <= last_sealed)
    }

    /// The file for `span`, unless it is missing or cannot be opened now.
    pub(crate) async fn get(&self, sealed: &Sealed, span: Span) -> Option<Arc<SecondaryFile>> {
        {
            let State { open, uses, missing } = &mut *self.state();
            *uses += 1;
            if let Some((file, used)) = open.get_mut(&span) {
                *used = *uses;
                return Some(Arc::clone(file));
            }
            if missing.contains(&span) {
                return None;
            }
        }
        let named = (span, Identity::of(sealed.segments_of(span)?));
        let open = SecondaryFile::open(self.io.disk(), &self.dir, named, Arc::clone(&self.cache));
        let file = Arc::new(Box::pin(open).await.inspect_err(|it| self.failed(span, it)).ok()?);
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

    /// Records that the file for `span` cannot be used, and has it rebuilt.
    pub(crate) fn failed(&self, span: Span, error: &IndexError) {
        match error {
            IndexError::Disk(error) if error.lacks_handles() => return,
            IndexError::Disk(error) if error.kind == DiskErrorKind::NotFound => {}
            IndexError::Mismatch { .. } => self.io.mark(site!("secondary.stale")),
            IndexError::Disk(_) | IndexError::Footer(_) | IndexError::Damaged { .. } => {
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
        self.changed.notify_waiters();
    }

    /// Whether a reader could not use the file for `span`.
    pub(crate) fn is_missing(&self, span: Span) -> bool {
        self.state().missing.contains(&span)
    }

    /// Forgets the file for `span`, which was replaced or removed.
    pub(crate) fn forget(&self, span: Span) {
        let closed = {
            let mut state = self.state();
            state.missing.remove(&span);
            state.open.remove(&span)
        };
        drop(closed);
    }

    /// Writes the file of `segment`, all of which `index` covers. On return it is durable.
    ///
    /// # Errors
    /// [`DiskError`]. A temporary file may remain.
    pub(crate) async fn store(&self, segment: &Arc<SealedSegment>, index: &MemoryIndex) -> Result<(), DiskError> {
        let span = Span::single(segment.file.number);
        let mut draft = Draft::create(self.io.disk(), &self.dir, &file_name(span)).await?;
        for pages in pages_of(index, (span, Identity::of(std::slice::from_ref(segment)))) {
            draft.append(pages).await?;
        }
        draft.finish(self.io.disk()).await?;
        self.forget(span);
        Ok(())
    }

    /// Has the frames of unsealed segments indexed that were committed before the bucket was opened.
    pub(crate) fn want_earlier(&self) {
        if !self.wants_earlier() {
            self.wants_earlier.store(true, Ordering::Release);
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn wants_earlier(&self) -> bool {
        self.wants_earlier.load(Ordering::Acquire)
    }
}
