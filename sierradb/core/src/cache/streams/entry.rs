//! The layout of an entry of the stream cache: consecutive events of one stream in one buffer.
//!
//! | Part | Fields, little-endian |
//! |---|---|
//! | header | first version (8), event count (2), partition (2), partition key (16), length (2) and bytes of the stream id |
//! | each event | id (16), transaction id (16), sequence (8), timestamp (8), four lengths (2 each), then the name, metadata, payload and extensions |

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use sierradb_protocol::PartitionId;
use uuid::Uuid;

use crate::base::event::EventRef;

/// The header's length without the stream id.
const HEADER_LEN: usize = 30;

/// The encoded length of an event without its name, metadata, payload and extensions.
const EVENT_LEN: usize = 56;

/// The maximum size of an entry in bytes, chosen so that every field length fits in a `u16`.
pub(super) const MAX_LEN: usize = 64 << 10;

/// The stream and partition key that all events of an entry share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StreamIdentity<'a> {
    pub(super) partition: u16,
    pub(super) partition_key: Uuid,
    pub(super) stream_id: &'a [u8],
}

impl StreamIdentity<'_> {
    pub(super) fn header_len(&self) -> usize {
        HEADER_LEN + self.stream_id.len()
    }
}

/// One or more consecutive, verified and committed events of a stream. Cloning shares the buffer.
#[derive(Debug, Clone)]
pub(crate) struct Entry(pub(in crate::cache) Bytes);

impl Entry {
    /// Builds an entry from `parts`, which hold the [encoded](encode) events of `versions`. `None` if it would be too large.
    pub(super) fn new<'a>(
        owner: StreamIdentity<'_>,
        versions: Range<u64>,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Self> {
        let len = owner.header_len() + parts.clone().map(<[u8]>::len).sum::<usize>();
        let mut bytes = (len <= MAX_LEN).then(|| Vec::with_capacity(len))?;
        bytes.put_u64_le(versions.start);
        bytes.put_u16_le(u16::try_from(versions.end - versions.start).ok()?);
        bytes.put_u16_le(owner.partition);
        bytes.put_slice(owner.partition_key.as_bytes());
        bytes.put_u16_le(u16::try_from(owner.stream_id.len()).ok()?);
        bytes.put_slice(owner.stream_id);
        parts.for_each(|part| bytes.put_slice(part));
        Some(Self(bytes.into()))
    }

    pub(crate) fn versions(&self) -> Range<u64> {
        decode_versions(&self.0)
    }

    pub(super) fn identity(&self) -> StreamIdentity<'_> {
        self.split_header().0
    }

    /// Iterates over the entry's events within `wanted`, in ascending order.
    pub(crate) fn events(&self, wanted: Range<u64>) -> impl Iterator<Item = EventRef<'_>> {
        let (StreamIdentity { partition, partition_key, stream_id }, mut rest) =
            (self.identity(), self.encoded_from(wanted.start));
        let held = self.versions();
        (held.start.max(wanted.start)..held.end.min(wanted.end)).map(move |stream_version| {
            // This runs for every event of a load. `array::map` and `Buf` are not inlined here in a release build.
            let event_id = Uuid::from_bytes(take_array(&mut rest));
            let transaction_id = Uuid::from_bytes(take_array(&mut rest));
            let partition_sequence = u64::from_le_bytes(take_array(&mut rest));
            let timestamp_ns = u64::from_le_bytes(take_array(&mut rest));
            let mut lens = take_bytes(&mut rest, 4 * size_of::<u16>());
            let mut field =
                || take_bytes(&mut rest, u16::from_le_bytes(take_array(&mut lens)).into());
            EventRef {
                event_id,
                partition_key,
                partition_id: PartitionId::new(partition),
                transaction_id,
                partition_sequence,
                stream_version,
                timestamp_ns,
                stream_id,
                event_name: field(),
                metadata: field(),
                payload: field(),
                extensions: field(),
                body: &self.0,
            }
        })
    }

    pub(super) fn encoded_before(&self, version: u64) -> &[u8] {
        let all = self.split_header().1;
        all.split_at(all.len() - self.encoded_from(version).len()).0
    }

    pub(crate) fn encoded_from(&self, version: u64) -> &[u8] {
        let (held, mut rest) = (self.versions(), self.split_header().1);
        if version >= held.end {
            return &[];
        }
        for _ in held.start..version {
            rest.advance(EVENT_LEN - 4 * size_of::<u16>());
            let len: usize = (0..4).map(|_| usize::from(rest.get_u16_le())).sum();
            rest.advance(len);
        }
        rest
    }

    fn split_header(&self) -> (StreamIdentity<'_>, &[u8]) {
        let mut rest = self.0.split_at(size_of::<u64>() + size_of::<u16>()).1;
        let (partition, partition_key) = (rest.get_u16_le(), Uuid::from_u128(rest.get_u128()));
        let len = rest.get_u16_le();
        let stream_id = take_bytes(&mut rest, len.into());
        (StreamIdentity { partition, partition_key, stream_id }, rest)
    }
}

pub(super) fn decode_versions(mut bytes: &[u8]) -> Range<u64> {
    let first = bytes.get_u64_le();
    first..first + u64::from(bytes.get_u16_le())
}

/// Appends an event to `out`, unless `out` would get longer than `max_len`. Returns whether it did.
pub(super) fn encode(event: &EventRef<'_>, out: &mut Vec<u8>, max_len: usize) -> bool {
    let fields = [event.event_name, event.metadata, event.payload, event.extensions];
    let len = EVENT_LEN + fields.iter().map(|field| field.len()).sum::<usize>();
    if out.len() + len > max_len.min(MAX_LEN) {
        return false;
    }
    out.reserve(len);
    out.put_slice(event.event_id.as_bytes());
    out.put_slice(event.transaction_id.as_bytes());
    out.put_u64_le(event.partition_sequence);
    out.put_u64_le(event.timestamp_ns);
    for field in fields {
        out.put_u16_le(u16::try_from(field.len()).expect("a field is shorter than an entry"));
    }
    fields.into_iter().for_each(|field| out.put_slice(field));
    true
}

#[inline(always)]
fn take_array<const N: usize>(rest: &mut &[u8]) -> [u8; N] {
    *take_bytes(rest, N).first_chunk().expect("the slice has N bytes")
}

#[inline(always)]
fn take_bytes<'a>(rest: &mut &'a [u8], len: usize) -> &'a [u8] {
    let (taken, after) = rest.split_at(len);
    *rest = after;
    taken
}
