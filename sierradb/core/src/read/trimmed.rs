//! Narrows the range of a scan to the events that are not trimmed, without reading the others.

use super::frame_span::sequences_beside;
use super::locate;
use super::outlet::Window;
use super::pick::{Picked, Source};
use crate::base::event::{Direction, EventRef, PLACEHOLDER_NAME, ReadRange};
use crate::cache::streams::StreamName;
use crate::index::lookup::SegmentSet;
use crate::index::lookup::identify::Wanted;
use crate::index::removed::Removed;

/// Removes the trimmed sequences at both ends of `window`.
pub(super) fn narrow_partition(removed: &Removed, window: Window) -> Option<Window> {
    let first = removed.skip_forward(window.first..window.last + 1);
    let end = removed.skip_backward(first..window.last + 1);
    (first < end).then(|| Window { first, last: end - 1 })
}

/// Removes the trimmed versions at the start of `window`, as far as they matter for `range`.
///
/// Other hidden events are left to the scan, which skips them one by one. A restored snapshot can have compacted events
/// between visible ones, and so can a replica that lacks their notes.
pub(super) async fn narrow_stream(
    segment_set: &SegmentSet,
    stream: &Wanted<'_>,
    removed: &Removed,
    window: Window,
    range: ReadRange,
) -> Option<Window> {
    // A backward scan needs to know only whether one more event follows its page.
    let oldest = match range.direction {
        Direction::Forward => window.first,
        Direction::Backward => {
            window.take(range.max_events.saturating_add(1), range.direction).first
        }
    };
    let (mut first, mut low, mut high, mut tried) = (window.first, oldest, window.last + 1, oldest);
    while low < high {
        match is_trimmed_through(segment_set, stream, removed, tried).await {
            Some(true) => (first, low) = (tried + 1, tried + 1),
            Some(false) => high = tried,
            // An unreadable event does not matter if a later one is trimmed. Otherwise the scan reports it.
            None if tried == low => low += 1,
            None => high = tried,
        }
        tried = low.midpoint(high);
    }
    (first <= window.last).then_some(Window { first, ..window })
}

/// Returns whether all events up to a version are trimmed, or `None` if that event is unreadable or lost.
async fn is_trimmed_through(
    segment_set: &SegmentSet,
    stream: &Wanted<'_>,
    removed: &Removed,
    version: u64,
) -> Option<bool> {
    // A placeholder may have the sequence of another stream's event.
    let judge = |event: EventRef<'_>| {
        (event.event_name != PLACEHOLDER_NAME.as_bytes())
            .then(|| removed.is_trimmed_through(event.partition_sequence))
    };
    let name = StreamName {
        partition: stream.partition,
        stream_id: stream.id.as_bytes(),
        hash: stream.hash,
    };
    if let Some(entry) = segment_set.streams.get(name, version) {
        return entry.events(version..version + 1).next().and_then(judge);
    }
    let places = locate::of_stream(segment_set, stream, version..=version, Direction::Forward)
        .await
        .ok()?
        .pop()?;
    let Ok(frame) = segment_set.single_frame(&places.file, places.frames.first()?.offset).await
    else {
        // A corrupt frame does not matter if all of its events are trimmed.
        let mut sequences =
            Box::pin(sequences_beside(segment_set, stream, version)).await.ok()??;
        return sequences.all(|it| removed.is_trimmed_through(it)).then_some(true);
    };
    Picked::new(Source::Stream(stream), &frame).ok()?.at(version).and_then(judge)
}
