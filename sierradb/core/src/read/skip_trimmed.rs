//! Narrows the range of a scan to exclude trimmed events, so that the scan need not read them.
//!
//! A stream scan finds its first visible event by a binary search in the trimmed sequences. Other hidden events are
//! skipped one by one: compacted events that no note trims, as in an old snapshot of a backup, and trims after a lost
//! note.

use super::frame_span::sequences_in_frame;
use super::locate;
use super::select_events::{ScanSource, SelectedEvents};
use super::sink::ScanWindow;
use crate::base::event::{Direction, EventRef, PLACEHOLDER_NAME, ReadRange};
use crate::cache::streams::StreamName;
use crate::index::lookup::SegmentSet;
use crate::index::lookup::identify_stream::StreamQuery;
use crate::index::removed::RemovedEvents;

/// Removes the trimmed sequences at both ends of `window`.
pub(super) fn narrow_partition(removed: &RemovedEvents, window: ScanWindow) -> Option<ScanWindow> {
    let first = removed.skip_forward(window.first..window.last + 1);
    let end = removed.skip_backward(first..window.last + 1);
    (first < end).then(|| ScanWindow { first, last: end - 1 })
}

/// Advances the start of `window` past the stream's trimmed versions. For a backward scan, does so only if the
/// requested page would include a trimmed version.
///
/// Trimmed events between visible events are not excluded here, and the scan skips them one by one. They can occur in a
/// restored snapshot, or on a replica that has received compacted events but not yet the log records that trimmed them.
pub(super) async fn narrow_stream(
    segment_set: &SegmentSet,
    stream: &StreamQuery<'_>,
    removed: &RemovedEvents,
    window: ScanWindow,
    range: ReadRange,
) -> Option<ScanWindow> {
    // A backward scan checks only its requested page plus one older event, which is enough to determine `has_more`.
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
            // Keep searching past an unreadable event. If a later event is trimmed, so is this one. Otherwise the scan
            // reports the read error.
            None if tried == low => low += 1,
            None => high = tried,
        }
        tried = low.midpoint(high);
    }
    (first <= window.last).then_some(ScanWindow { first, ..window })
}

/// Returns whether all of the stream's events up to and including `version` are trimmed, or `None` if the event at
/// `version` is unreadable or lost.
async fn is_trimmed_through(
    segment_set: &SegmentSet,
    stream: &StreamQuery<'_>,
    removed: &RemovedEvents,
    version: u64,
) -> Option<bool> {
    // Return `None` for the placeholder that a repair wrote for a lost event. Its sequence may originally have belonged
    // to another stream, so it does not show whether this stream is trimmed.
    let judge = |event: EventRef<'_>| {
        (event.event_name != PLACEHOLDER_NAME.as_bytes())
            .then(|| removed.is_trimmed_through(event.partition_sequence))
    };
    let stream_id = stream.id.as_bytes();
    let name = StreamName { partition: stream.partition, stream_id, hash: stream.hash };
    if let Some(entry) = segment_set.streams.get(name, version) {
        return entry.events(version..version + 1).next().and_then(judge);
    }
    let located =
        locate::stream_frames(segment_set, stream, version..=version, Direction::Forward).await;
    let places = located.ok()?.pop()?;
    let Ok(frame) = segment_set.single_frame(&places.file, places.frames.first()?.offset).await
    else {
        // The frame is corrupt, but the indexes still give its sequences. If all of them are trimmed, so is `version`.
        let mut sequences =
            Box::pin(sequences_in_frame(segment_set, stream, version)).await.ok()??;
        return sequences.all(|it| removed.is_trimmed_through(it)).then_some(true);
    };
    SelectedEvents::new(ScanSource::Stream(stream), &frame).ok()?.get(version).and_then(judge)
}
