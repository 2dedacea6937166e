//! Serves reads that other nodes have forwarded, one chunk at a time. If the disk is too slow to finish before the
//! requesting node's timeout, that node receives a partial result and requests the rest.
//!
//! A chunk is sent after about a second. It waits for room on its link for up to 2 s, within 128 MiB for all links.

use sierradb::{Direction, EventBatch, EventRecord, ReadError, ReadRange};
use sierradb_io::{Io, site};

use crate::base::knobs::PIECE_EVENTS;
use crate::base::limits::{FAST_CHUNK_TIME, PEER_READ_TIME};

/// Reads `range` in chunks until it is complete or `PEER_READ_TIME` has passed. `place` returns an event's position in the
/// range.
///
/// # Errors
/// Fails with a [`ReadError`] only if the first chunk cannot be read.
pub(crate) async fn read_in_chunks<F: Future<Output = Result<EventBatch, ReadError>>>(
    io: &Io,
    range: ReadRange,
    place: fn(&EventRecord) -> u64,
    read: impl Fn(ReadRange) -> F,
) -> Result<EventBatch, ReadError> {
    let until = io.clock().now() + PEER_READ_TIME;
    let mut found = EventBatch { events: Vec::new(), has_more: false };
    let (mut rest, mut piece) = (range, PIECE_EVENTS.get());
    loop {
        let began = io.clock().now();
        let asked = ReadRange { max_events: rest.max_events.min(piece), ..rest };
        let batch = match read(asked).await {
            // The remaining events were trimmed after the previous chunk. The caller's next read reports the trim.
            Ok(batch) if batch.events.is_empty() && found.has_more => return Ok(found),
            Ok(batch) => batch,
            Err(error) if found.events.is_empty() => return Err(error),
            Err(_) => return Ok(found), // `has_more` is set, so the next read reports the error
        };
        let (count, bytes) =
            (batch.events.len(), batch.events.iter().map(EventRecord::data_len).sum());
        // A chunk's first event is read whatever its size, but only the first event of the result may exceed the limit.
        if bytes > rest.max_bytes && !found.events.is_empty() {
            return Ok(found);
        }
        rest.max_events = rest.max_events.saturating_sub(count);
        rest.max_bytes = rest.max_bytes.saturating_sub(bytes);
        let last = batch.events.last().map(place);
        found.has_more = batch.has_more;
        found.events.extend(batch.events);
        let is_full = count < asked.max_events || rest.max_events == 0 || rest.max_bytes == 0;
        let Some(last) = last.filter(|_| found.has_more && !is_full) else { return Ok(found) };
        let now = io.clock().now();
        if now >= until {
            io.mark(site!("read.cut_by_time"));
            return Ok(found);
        }
        if now < began + FAST_CHUNK_TIME {
            piece *= 2;
        }
        match rest.direction {
            Direction::Forward => rest.start = last + 1,
            Direction::Backward => rest.end = last.saturating_sub(1),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use sierradb_io::sim::{SimConfig, run_with};

    use bytes::Bytes;
    use sierradb::PartitionId;
    use uuid::Uuid;

    use super::*;

    pub(crate) fn event(partition_sequence: u64) -> EventRecord {
        EventRecord {
            event_id: Uuid::nil(),
            partition_key: Uuid::nil(),
            partition_id: PartitionId::new(0),
            transaction_id: Uuid::nil(),
            partition_sequence,
            stream_version: 0,
            timestamp_ns: 0,
            stream_id: Bytes::new(),
            event_name: Bytes::new(),
            metadata: Bytes::new(),
            payload: Bytes::from_static(b"ten bytes."),
            extensions: Bytes::new(),
        }
    }

    /// Reads from 1,000 events on a disk that takes `event_time` for each. Returns the sequences and `has_more`.
    fn read_with(event_time: Duration, range: ReadRange) -> (Vec<u64>, bool) {
        run_with(1, SimConfig::default(), |world| async move {
            let io = world.boot();
            let batch = read_in_chunks(
                &io,
                range,
                |event| event.partition_sequence,
                |range| {
                    let io = &io;
                    async move {
                        let fitting = (range.max_bytes / event(0).data_len()).max(1);
                        let range =
                            ReadRange { max_events: range.max_events.min(fitting), ..range };
                        let all: Vec<u64> = (range.start..=range.end.min(999)).collect();
                        let shown: Vec<u64> = match range.direction {
                            Direction::Forward => {
                                all.iter().copied().take(range.max_events).collect()
                            }
                            Direction::Backward => {
                                all.iter().rev().copied().take(range.max_events).collect()
                            }
                        };
                        io.sleep(event_time * u32::try_from(shown.len()).unwrap()).await;
                        let has_more = shown.len() < all.len();
                        Ok(EventBatch { events: shown.into_iter().map(event).collect(), has_more })
                    }
                },
            );
            let batch = batch.await.unwrap();
            (batch.events.iter().map(|event| event.partition_sequence).collect(), batch.has_more)
        })
    }

    #[test]
    fn byte_limit_also_applies_to_the_first_event_of_a_later_chunk() {
        let count = PIECE_EVENTS.get();
        let range =
            ReadRange { max_bytes: count * event(0).data_len() + 1, ..ReadRange::from(0, 100) };
        assert_eq!(read_with(Duration::ZERO, range), ((0..count as u64).collect(), true));
    }

    #[test]
    fn a_slow_disk_yields_a_partial_result_and_a_fast_disk_a_complete_one() {
        let all = ReadRange::from(0, usize::MAX);
        assert_eq!(read_with(Duration::ZERO, all), ((0..1_000).collect(), false));
        let (part, has_more) = read_with(Duration::from_millis(10), all);
        assert!(has_more && part.len() < 200, "{}", part.len());
        assert_eq!(part, (0..part.len() as u64).collect::<Vec<_>>());
        let backward = ReadRange { direction: Direction::Backward, max_events: 500, ..all };
        assert_eq!(read_with(Duration::ZERO, backward), ((500..1_000).rev().collect(), true));
    }
}
