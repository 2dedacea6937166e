//! Passes the events of a scan to its visitor, until a limit of the scan is reached.

use smallvec::SmallVec;
use tokio::task::yield_now;

use super::read_ahead::prefetch_bytes;
use super::visibility::Visibility;
use crate::base::event::{Direction, EventRef, EventVisitor, ReadRange, Visited};
use crate::base::knobs::{SCAN_CHUNK_EVENTS, SCAN_TURN_BYTES};
use crate::cache::streams::Entry;

/// The most bytes of a cached stream that are prefetched. The hardware prefetcher follows longer reads.
const PREFETCH_ENTRY_BYTES: usize = 4 << 10;

/// A non-empty range of versions or sequences, both ends included.
#[derive(Clone, Copy)]
pub(super) struct ScanWindow {
    pub(super) first: u64,
    pub(super) last: u64,
}

impl ScanWindow {
    /// Returns the versions or sequences of `range` that are below `next`, or `None` if there are none.
    pub(super) fn from_range(range: ReadRange, next: u64) -> Option<Self> {
        let last = range.end.min(next.checked_sub(1)?);
        (range.start <= last).then_some(Self { first: range.start, last })
    }

    pub(super) fn len(self) -> u64 {
        self.last - self.first + 1
    }

    pub(super) fn first_position(self, direction: Direction) -> u64 {
        match direction {
            Direction::Forward => self.first,
            Direction::Backward => self.last,
        }
    }

    /// Narrows the window to its first `count` positions in `direction`, keeping at least one.
    pub(super) fn take(self, count: usize, direction: Direction) -> Self {
        let more = (count.max(1) as u64).min(self.len()) - 1;
        match direction {
            Direction::Forward => Self { last: self.first + more, ..self },
            Direction::Backward => Self { first: self.last - more, ..self },
        }
    }

    /// Returns the remaining window after the first `count` positions in `direction`, or `None` if it is empty.
    pub(super) fn skip(self, count: u64, direction: Direction) -> Option<Self> {
        (count < self.len()).then(|| match direction {
            Direction::Forward => Self { first: self.first + count, ..self },
            Direction::Backward => Self { last: self.last - count, ..self },
        })
    }

    /// Narrows the window to the versions in the stream cache `entry`, which must contain the first version to be read.
    pub(super) fn clamp_to(self, entry: &Entry) -> Self {
        let held = entry.versions();
        Self { first: self.first.max(held.start), last: self.last.min(held.end - 1) }
    }
}

/// Delivers the events of a scan to its visitor, and enforces the scan's event and byte limits.
pub(super) struct ScanSink<'a> {
    pub(super) range: ReadRange,
    pub(super) visibility: &'a Visibility,
    visitor: &'a mut dyn EventVisitor,
    pub(super) events: usize,
    /// The stream version and partition sequence of the last event delivered to the visitor.
    last: Option<(u64, u64)>,
    bytes: usize,
    /// The bytes of event data processed since the scan last yielded to other tasks.
    turn_bytes: usize,
    /// Whether the scan has reached its event limit or its byte limit.
    pub(super) is_full: bool,
}

impl<'a> ScanSink<'a> {
    /// Creates the sink for a scan of `window`, and gives `visitor` a capacity hint for the number of events.
    pub(super) fn new(
        range: ReadRange,
        window: ScanWindow,
        visibility: &'a Visibility,
        visitor: &'a mut dyn EventVisitor,
    ) -> Self {
        let expected = usize::try_from(window.len()).unwrap_or(usize::MAX);
        visitor.expect(expected.min(range.max_events).min(SCAN_CHUNK_EVENTS.get()));
        let is_full = range.max_events == 0;
        Self { range, visibility, visitor, events: 0, last: None, bytes: 0, turn_bytes: 0, is_full }
    }

    pub(super) fn remaining_events(&self) -> usize {
        self.range.max_events.saturating_sub(self.events)
    }

    pub(super) async fn maybe_yield(&mut self) {
        if self.turn_bytes >= SCAN_TURN_BYTES.get() {
            self.turn_bytes = 0;
            yield_now().await;
        }
    }

    /// Delivers an event to the visitor, unless the event is hidden or would exceed the scan's byte limit. Must not be
    /// called once `is_full` is set.
    pub(super) fn push(&mut self, event: &EventRef<'_>) {
        if self.visibility.is_unaffected(event) {
            return self.deliver(event);
        }
        match self.visibility.apply(event) {
            Some(shown) => self.deliver(&shown),
            None => self.turn_bytes = self.turn_bytes.saturating_add(event.data_len()),
        }
    }

    pub(super) fn deliver(&mut self, event: &EventRef<'_>) {
        let bytes = event.data_len();
        if self.events > 0 && self.bytes.saturating_add(bytes) > self.range.max_bytes {
            self.is_full = true;
            return;
        }
        self.visitor.event(event);
        self.bytes = self.bytes.saturating_add(bytes);
        self.turn_bytes = self.turn_bytes.saturating_add(bytes);
        self.events += 1;
        self.last = Some((event.stream_version, event.partition_sequence));
        // Stopping at the byte limit saves loading the next frame, which may be large.
        self.is_full = self.events >= self.range.max_events || self.bytes >= self.range.max_bytes;
    }

    /// Delivers the events of `window` from the stream cache `entry` to the visitor, until the scan reaches a limit.
    pub(super) fn push_cached(&mut self, entry: &Entry, window: ScanWindow) {
        // Each event's position depends on the previous event, so decoding alone would miss the CPU cache once per event.
        if window.len() > 1 {
            let encoded = entry.encoded_from(window.first);
            std::hint::black_box(prefetch_bytes(encoded, PREFETCH_ENTRY_BYTES));
        }
        let events = entry.events(window.first..window.last + 1);
        match self.range.direction {
            Direction::Forward => self.push_all(events),
            Direction::Backward => {
                self.push_all(events.collect::<SmallVec<_, 16>>().into_iter().rev())
            }
        }
    }

    fn push_all<'e>(&mut self, mut events: impl Iterator<Item = EventRef<'e>>) {
        while !self.is_full
            && let Some(event) = events.next()
        {
            self.push(&event);
        }
    }

    /// Returns the number of delivered events and whether `window` has more. `window` is a range of versions if
    /// `is_stream`, and of sequences otherwise. Its last event in reading order must not be trimmed.
    pub(super) fn finish(&self, window: ScanWindow, is_stream: bool) -> Visited {
        let far_end = match self.range.direction {
            Direction::Forward => window.last,
            Direction::Backward => window.first,
        };
        let last = self.last.map(|(version, sequence)| if is_stream { version } else { sequence });
        Visited { events: self.events, has_more: self.is_full && last != Some(far_end) }
    }
}
