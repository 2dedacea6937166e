//! Encodes the reply to a scan directly from the log, event by event.

use bytes::{Buf, BytesMut};
use sierradb::{EventRef, EventVisitor, ReadRange, Subject, Visited};
use sierradb_io::MutantFlag;
use sierradb_net::{Dialect, Encoder, OutputBudget};
use sierradb_protocol::reply::{write_scan_ahead, write_scan_head};
use sierradb_protocol::{PartitionId, Sink, StreamId};

use crate::errors;
use crate::handler::meter::{LongRead, Meter, measured};
use crate::handler::pull::encoded;
use crate::limits::SCAN_ROOM_MAX_BYTES;
use crate::session::{Reply, fields_in_place};
use crate::store::Store;
use crate::subscription::ahead::{self, Ahead};

/// Bytes kept free for what stands before the events, since that is known last.
const HEAD_ROOM: usize = 64;

/// About what a reply has of an event beside its data.
const EVENT_WORDS_BYTES: usize = 256;

/// What is scanned.
pub(super) enum Source {
    Stream(PartitionId, StreamId),
    Partition(PartitionId),
}

impl Source {
    pub(super) fn partition(&self) -> PartitionId {
        match self {
            Self::Stream(partition, _) | Self::Partition(partition) => *partition,
        }
    }

    /// Whether it ends before the event that `start` would be.
    async fn find_ahead(&self, database: &Store, start: u64) -> Option<Ahead> {
        let (partition, subject) = match self {
            Self::Stream(partition, id) => (*partition, Subject::Stream(id.clone())),
            Self::Partition(partition) => (*partition, Subject::Partition),
        };
        let source = sierradb::Source::new(partition, subject, start);
        ahead::find(database, std::iter::once(&source)).await.pop()
    }
}

/// A scan to be done.
pub(super) struct Scan {
    pub(super) database: Store,
    pub(super) output: OutputBudget,
    pub(super) source: Source,
    pub(super) range: ReadRange,
    pub(super) dialect: Dialect,
    /// What is left out is not told.
    pub(super) ends_early: MutantFlag,
}

impl Scan {
    /// Reads, and writes the reply meanwhile.
    pub(super) fn reply(self) -> impl Future<Output = Reply> {
        measured(self.output.clone(), self)
    }
}

impl LongRead for Scan {
    async fn read(&self, meter: &mut Meter) -> Reply {
        let Self { database, source, range, dialect, ends_early, .. } = self;
        let (range, dialect) = (*range, *dialect);
        let mut bytes = BytesMut::zeroed(HEAD_ROOM);
        let encoder = Encoder::new(&mut bytes, dialect);
        let mut writer = Writer { encoder, expected: 0, meter, left_out: 0 };
        let visited = match source {
            Source::Stream(partition, stream_id) => {
                database.visit_stream(*partition, stream_id, range, &mut writer).await
            }
            Source::Partition(partition) => {
                database.visit_partition(*partition, range, &mut writer).await
            }
        };
        drop(writer);
        match visited {
            Ok(mut visited) => {
                visited.has_more &= !ends_early.is_on();
                let is_beyond =
                    visited.events == 0 && !visited.has_more && range.start <= range.end;
                if is_beyond && let Some(ahead) = source.find_ahead(database, range.start).await {
                    return encoded(dialect, |sink| write_scan_ahead(sink, ahead.end));
                }
                Reply::Encoded(with_head(bytes, visited, dialect))
            }
            Err(error) => errors::of_read(error).into(),
        }
    }
}

/// Puts the head right before the events.
fn with_head(mut bytes: BytesMut, visited: Visited, dialect: Dialect) -> BytesMut {
    let mut head = BytesMut::new();
    write_scan_head(&mut Encoder::new(&mut head, dialect), visited.has_more, visited.events);
    let free = HEAD_ROOM.checked_sub(head.len()).expect("the head of a scan has at most 51 bytes");
    bytes.advance(free);
    bytes.iter_mut().zip(&head).for_each(|(place, byte)| *place = *byte);
    bytes
}

/// Writes events behind each other.
struct Writer<'a> {
    encoder: Encoder<'a>,
    /// How many come, until the first is there.
    expected: usize,
    meter: &'a mut Meter,
    /// Bytes of events that there was no memory for.
    left_out: usize,
}

impl EventVisitor for Writer<'_> {
    fn expect(&mut self, events: usize) {
        self.expected = events;
    }

    fn event(&mut self, event: &EventRef<'_>) {
        let len = event.data_len() + EVENT_WORDS_BYTES;
        if !self.meter.allows(self.encoder.total_len() + self.left_out + len) {
            self.left_out += len;
            return;
        }
        let event = fields_in_place(event);
        if self.expected > 0 {
            // Events of a stream are often of about the same length.
            let room = event.encoded_len().saturating_mul(std::mem::take(&mut self.expected));
            self.encoder.expect(room.min(SCAN_ROOM_MAX_BYTES));
        }
        event.write_to(&mut self.encoder);
    }
}
