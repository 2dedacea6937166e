//! Adds newly committed events to the stream cache, so that reading a stream after appending to it still hits the
//! cache.

use bytes::Bytes;

use super::select_events::{event_ref, transaction_id};
use crate::base::hash::stream_hash;
use crate::base::knobs::JOINED_FRAME_BYTES;
use crate::cache::streams::{FillBuffer, StreamName};
use crate::index::lookup::SegmentSet;
use crate::segment::event_codec::{DecodedEvent, decode_events, decode_timed_events};
use crate::segment::frame::{Frame, FrameHeader};

/// Adds each event of a committed frame to the stream cache if it is the next version of a cached stream. With
/// `starts_streams`, also caches the first event of each new stream.
pub(crate) fn extend_stream_cache(segment_set: &SegmentSet, frame: &Frame, starts_streams: bool) {
    let Ok((partition_key, mut events)) = decode_events(frame) else { return };
    // Do not cache a frame with extensions here. Only the read path checks for unknown required extensions, which make
    // the whole frame unreadable.
    if events.any(|event| !event.is_ok_and(|event| event.extensions.is_empty())) {
        return;
    }
    let Ok((_, events)) = decode_events(frame) else { return };
    let (cache, partition) = (&segment_set.streams, frame.header.partition);
    let (mut fill, mut transaction): (Option<FillBuffer<'_>>, _) = (None, None);
    for event in events.flatten() {
        let transaction = *transaction.get_or_insert_with(|| transaction_id(frame, &event));
        if !fill.as_ref().is_some_and(|fill| fill.is_for_stream(event.stream_id)) {
            drop(fill.take());
            let hash = stream_hash(segment_set.hash_seed(), partition, event.stream_id);
            let is_wanted = cache.should_extend(hash, event.stream_version)
                || (starts_streams && event.stream_version == 0);
            let name = StreamName { partition, stream_id: event.stream_id, hash };
            fill = is_wanted.then(|| FillBuffer::new(cache, name));
        }
        if let Some(fill) = &mut fill {
            fill.add(&event_ref(frame, partition_key, transaction, &event));
        }
    }
}

/// Like [`extend_stream_cache`], for a frame committed on a replica. `body` is copied only if one of its events is the
/// next version of a cached stream.
pub(crate) fn extend_replica_cache(
    segment_set: &SegmentSet,
    header: FrameHeader,
    offset: u64,
    body: &[u8],
) {
    let is_awaited = |event: DecodedEvent<'_>| {
        let hash = stream_hash(segment_set.hash_seed(), header.partition, event.stream_id);
        segment_set.streams.should_extend(hash, event.stream_version)
    };
    if header.kind.has_events()
        && header.frame_len() <= JOINED_FRAME_BYTES.get()
        && decode_timed_events(&header, body)
            .is_ok_and(|(.., events)| events.flatten().any(is_awaited))
    {
        let frame = Frame { header, offset, body: Bytes::copy_from_slice(body) };
        extend_stream_cache(segment_set, &frame, false);
    }
}
