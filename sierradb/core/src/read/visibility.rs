//! Decides how a read shows erased and trimmed events.

use std::ops::Range;
use std::sync::Arc;

use crate::base::event::EventRef;
use crate::base::extension::{COMPACTED_MARKER, ERASED_MARKER};
use crate::index::removed::Removed;

/// The events that a reader asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Showing {
    /// Only events that are not trimmed.
    Visible,
    /// Trimmed events too.
    WithTrimmed,
    /// All events as their frames have them, without the stream cache. This is never passed on to a client.
    Stored,
}

/// The removals of one partition at the start of a read.
#[derive(Debug, Clone)]
pub(crate) struct Visibility {
    pub(crate) removed: Option<Arc<Removed>>,
    pub(crate) showing: Showing,
}

impl Visibility {
    /// For reads that look only at positions.
    pub(crate) const POSITIONS: Self = Self { removed: None, showing: Showing::WithTrimmed };

    pub(crate) const STORED: Self = Self { removed: None, showing: Showing::Stored };

    /// The sets that hide events from this reader, if there are any.
    pub(super) fn trims(&self) -> Option<&Removed> {
        self.removed
            .as_deref()
            .filter(|it| self.showing == Showing::Visible && !it.trimmed.is_empty())
    }

    /// Whether `event` is certainly shown as it is.
    pub(super) fn leaves(&self, event: &EventRef<'_>) -> bool {
        self.removed.is_none() && event.extensions.is_empty()
    }

    /// Returns the event as the reader gets it, or `None` if it is hidden.
    pub(crate) fn show<'a>(&self, event: &EventRef<'a>) -> Option<EventRef<'a>> {
        let (sequence, removed) = (event.partition_sequence, self.removed.as_deref());
        // A replica can receive a compacted event before the notes that trimmed it.
        let is_compacted = event.extensions == COMPACTED_MARKER;
        match self.showing {
            Showing::Stored => Some(*event),
            Showing::Visible
                if is_compacted || removed.is_some_and(|it| it.trimmed.contains(sequence)) =>
            {
                None
            }
            Showing::Visible | Showing::WithTrimmed => {
                let is_erased =
                    is_compacted || removed.is_some_and(|it| it.erased.contains(sequence));
                Some(if is_erased { event.without_content(ERASED_MARKER) } else { *event })
            }
        }
    }

    /// The first of `sequences` that the bitmap does not hide, or their end.
    pub(super) fn skip(&self, sequences: Range<u64>) -> u64 {
        self.trims().map_or(sequences.start, |it| it.skip_forward(sequences))
    }
}
