//! ESINFO and MEMORY USAGE, which read only a few events of a stream.

use bytes::Bytes;
use sierradb::internal::Subject;
use sierradb::{Direction, EventRecord, EventRef, EventVisitor, ReadError, ReadRange};
use sierradb_protocol::command::{ESInfo, MEMORY_SAMPLES};
use sierradb_protocol::reply::StreamInfo;
use sierradb_protocol::{PartitionId, StreamId, Value};

use super::diagnostics::number;
use crate::base::errors;
use crate::base::event_view::NANOS_PER_MILLI;
use crate::data::store::Store;
use crate::data::stream_ids::Place;
use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};

/// Runs `ESINFO`, which describes a stream from its first and last events.
pub(crate) fn describe_stream(
    caller: &Caller<'_>,
    partition: PartitionId,
    command: ESInfo,
) -> Work {
    let database = caller.reader().database.clone();
    into_read_work(partition, async move {
        let stream_id = command.stream_id;
        let partition =
            database.find(Place::new(partition, command.partition_key), &stream_id).await?;
        let Some(last) =
            first_or_last_event(&database, partition, &stream_id, Direction::Backward).await?
        else {
            return Ok(Value::Null);
        };
        // The stream is not empty, so this read finds its first event.
        let first =
            first_or_last_event(&database, partition, &stream_id, Direction::Forward).await?;
        let first = first.as_ref().unwrap_or(&last);
        // Clamp `first_version`, because more events may have been appended and trimmed since `last` was read.
        let first_version =
            database.first_version(partition, &stream_id).await?.min(last.stream_version + 1);
        let info = StreamInfo {
            stream_id: stream_id.to_bytes(),
            partition_key: last.partition_key,
            partition_id: partition,
            stream_version: last.stream_version,
            first_timestamp_ms: first.timestamp_ns / NANOS_PER_MILLI,
            last_timestamp_ms: last.timestamp_ns / NANOS_PER_MILLI,
            last_event_id: last.event_id,
            last_event_name: last.event_name.clone(),
            last_partition_sequence: last.partition_sequence,
            first_version,
        };
        Ok(Value::collect(|sink| info.write_to(sink)))
    })
}

/// Runs `MEMORY USAGE`. The estimate is the stream's number of untrimmed events times the average size of a sample of
/// its newest events.
pub(crate) fn memory_usage(
    caller: &Caller<'_>,
    partition: PartitionId,
    stream_id: StreamId,
    samples: Option<u64>,
) -> Work {
    let database = caller.reader().database.clone();
    into_read_work(partition, async move {
        let partition = database.find(Place::Home(partition), &stream_id).await?;
        let Some(last) = database.stream_version(partition, &stream_id).await? else {
            return Ok(Value::Null);
        };
        let samples = samples.unwrap_or(MEMORY_SAMPLES);
        let wanted = if samples == 0 { u64::MAX } else { samples };
        let (mut sizes, mut end) = (SizeSample::default(), Some(last));
        while let Some(last) = end
            && sizes.events < wanted
        {
            let left = usize::try_from(wanted - sizes.events).unwrap_or(usize::MAX);
            let range =
                ReadRange { end: last, direction: Direction::Backward, ..ReadRange::from(0, left) };
            let read = database.visit_stream(partition, &stream_id, range, &mut sizes).await?;
            end = sizes.lowest.checked_sub(1).filter(|_| read.has_more);
        }
        let average = u128::from(sizes.bytes) / u128::from(sizes.events.max(1));
        let visible =
            (last + 1).saturating_sub(database.first_version(partition, &stream_id).await?);
        let total = average.saturating_mul(visible.into());
        Ok(number(u64::try_from(total).unwrap_or(u64::MAX)))
    })
}

#[derive(Default)]
struct SizeSample {
    events: u64,
    bytes: u64,
    lowest: u64,
}

impl EventVisitor for SizeSample {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.events += 1;
        self.bytes = self.bytes.saturating_add(u64::try_from(event.data_len()).unwrap_or(u64::MAX));
        self.lowest = event.stream_version;
    }
}

/// Returns the first event of a stream, or the last if `direction` is backward. The event may be trimmed.
/// Of its byte fields only the name is kept, so that a large event is not held during the next read.
async fn first_or_last_event(
    database: &Store,
    partition: PartitionId,
    stream_id: &StreamId,
    direction: Direction,
) -> Result<Option<EventRecord>, ReadError> {
    let mut found: Vec<EventRecord> = Vec::new();
    let range = ReadRange { direction, ..ReadRange::from(0, 1) };
    database
        .visit_with_trimmed(partition, &Subject::Stream(stream_id.clone()), range, &mut found)
        .await?;
    Ok(found.pop().map(|event| EventRecord {
        event_name: Bytes::copy_from_slice(&event.event_name),
        stream_id: Bytes::new(),
        metadata: Bytes::new(),
        payload: Bytes::new(),
        extensions: Bytes::new(),
        ..event
    }))
}

fn into_read_work(
    partition: PartitionId,
    body: impl Future<Output = Result<Value, ReadError>> + Send + 'static,
) -> Work {
    let future = Box::pin(async move {
        match body.await {
            Ok(value) => Reply::Value(value),
            Err(error) => errors::read_refusal(error).into(),
        }
    });
    Work::Read { future, partition: Some(partition) }
}
