//! Decides how a read shows erased and trimmed events.

use std::ops::Range;
use std::sync::Arc;

use crate::base::event::EventRef;
use crate::base::extension::{COMPACTED_MARKER, ERASED_MARKER};
use crate::index::removed::RemovedEvents;

/// Selects whether a read returns trimmed events and erased content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Only events that are not trimmed.
    Visible,
    WithTrimmed,
    /// All events exactly as stored in the log, bypassing the stream cache. The results may include erased content, so
    /// they are never sent to a client.
    Stored,
}

/// A snapshot of one partition's erased and trimmed events at the start of a read, and how that read shows them.
#[derive(Debug, Clone)]
pub(crate) struct Visibility {
    pub(crate) removed: Option<Arc<RemovedEvents>>,
    pub(crate) showing: ReadMode,
}

impl Visibility {
    /// Hides no events. For internal reads that use only versions and sequences, not content.
    pub(crate) const POSITIONS: Self = Self { removed: None, showing: ReadMode::WithTrimmed };

    pub(crate) const STORED: Self = Self { removed: None, showing: ReadMode::Stored };

    /// Returns the partition's removal bitmaps if it has trimmed events that this read must hide.
    pub(super) fn trims(&self) -> Option<&RemovedEvents> {
        self.removed
            .as_deref()
            .filter(|it| self.showing == ReadMode::Visible && !it.trimmed.is_empty())
    }

    /// Returns `true` if a fast check shows that `event` can be delivered unchanged. Otherwise the caller must use
    /// `apply`.
    pub(super) fn is_unaffected(&self, event: &EventRef<'_>) -> bool {
        self.removed.is_none() && event.extensions.is_empty()
    }

    /// Returns the event to deliver, without its content if it is erased. Returns `None` if a trim hides the event.
    pub(crate) fn apply<'a>(&self, event: &EventRef<'a>) -> Option<EventRef<'a>> {
        let (sequence, removed) = (event.partition_sequence, self.removed.as_deref());
        // Treat a compacted event as trimmed even if `removed` does not list it. A replica can receive the event before
        // the log records that trimmed it.
        let is_compacted = event.extensions == COMPACTED_MARKER;
        match self.showing {
            ReadMode::Stored => Some(*event),
            ReadMode::Visible
                if is_compacted || removed.is_some_and(|it| it.trimmed.contains(sequence)) =>
            {
                None
            }
            ReadMode::Visible | ReadMode::WithTrimmed => {
                let is_erased =
                    is_compacted || removed.is_some_and(|it| it.erased.contains(sequence));
                Some(if is_erased { event.without_content(ERASED_MARKER) } else { *event })
            }
        }
    }

    /// Returns the first sequence in `sequences` that is not hidden by a trim, or `sequences.end` if all are hidden.
    pub(super) fn first_visible(&self, sequences: Range<u64>) -> u64 {
        self.trims().map_or(sequences.start, |it| it.skip_forward(sequences))
    }
}
