//! Hashes the values that the secondary index stores for a transaction: event names, stream categories, tags and the
//! partition key.

use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::tenant::{is_tenant_key, local_name};
use smallvec::SmallVec;
use uuid::Uuid;

use super::id_ranges::IdKey;
use crate::base::extension;
use crate::base::hash::{TermKind, term_hash};
use crate::index::lookup::live_hash;
use crate::segment::event_codec::DecodedEvent;

/// The hashes of an event's name and category, and the start of its stream id. Under a tenant's key, both leave out
/// the tenant, which the postings of that key find.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EventClass {
    pub(crate) name: u32,
    pub(crate) category: u32,
    pub(crate) stream: IdKey,
}

/// The part of a stream id before its first separator, or `None` if it has no separator.
pub(crate) fn category_of(stream_id: &[u8]) -> Option<&[u8]> {
    stream_id.get(..stream_id.iter().position(|byte| matches!(byte, b'-' | b':' | b'/' | b'{'))?)
}

/// The hash of a name or category, which is the same in all partitions.
pub(crate) fn class_hash(seed: u64, kind: TermKind, value: &[u8]) -> u32 {
    live_hash(term_hash(seed, kind, 0, value))
}

/// Whether `key` is a version 5 UUID, and so might be a stream's default partition key. This is much cheaper than
/// computing the default key.
pub(crate) fn may_be_default_key(key: Uuid) -> bool {
    key.get_version() == Some(uuid::Version::Sha1)
}

/// The values that the secondary index stores for one transaction.
#[derive(Debug, Clone, Default)]
pub(crate) struct IndexTerms {
    /// The latest timestamp among the transaction's events.
    pub(crate) newest_ns: u64,
    /// The name and category hashes of each event.
    pub(crate) classes: SmallVec<EventClass, 1>,
    /// The hash of each tag, with the position of its event.
    pub(crate) tags: Vec<(u64, u16)>,
    /// The hash of the partition key, or `None` if all events are in one stream and use that stream's default key.
    pub(crate) key: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexedFields<'a> {
    pub(crate) stream_id: &'a [u8],
    pub(crate) name: &'a [u8],
    pub(crate) extensions: &'a [u8],
    pub(crate) timestamp_ns: u64,
}

impl<'a> From<&DecodedEvent<'a>> for IndexedFields<'a> {
    fn from(
        &DecodedEvent { stream_id, name, extensions, timestamp_ns, .. }: &DecodedEvent<'a>,
    ) -> Self {
        Self { stream_id, name, extensions, timestamp_ns }
    }
}

impl IndexTerms {
    pub(crate) fn from_stored(
        seed: u64,
        partition: u16,
        key: Uuid,
        events: &[IndexedFields<'_>],
    ) -> Self {
        let is_default = may_be_default_key(key)
            && events.first().is_some_and(|it| default_partition_key(it.stream_id) == key);
        Self::new(seed, partition, key, is_default, events.iter().copied())
    }

    /// Computes the secondary index values for a transaction's `events`. `is_default` says whether `key` is the default
    /// partition key of the first event's stream.
    pub(crate) fn new<'a>(
        seed: u64,
        partition: u16,
        key: Uuid,
        mut is_default: bool,
        events: impl Iterator<Item = IndexedFields<'a>>,
    ) -> Self {
        let (mut terms, mut first_stream) = (Self::default(), None);
        let is_tenant = is_tenant_key(key);
        for (position, event) in (0..=u16::MAX).zip(events) {
            is_default &= first_stream.is_none_or(|first| first == event.stream_id);
            first_stream.get_or_insert(event.stream_id);
            let id = if is_tenant { local_name(event.stream_id) } else { event.stream_id };
            let category = category_of(id).unwrap_or_default();
            terms.classes.push(EventClass {
                name: class_hash(seed, TermKind::Name, event.name),
                category: class_hash(seed, TermKind::Category, category),
                stream: IdKey::new(id),
            });
            terms.newest_ns = terms.newest_ns.max(event.timestamp_ns);
            for tag in extension::tags(event.extensions) {
                terms.tags.push((term_hash(seed, TermKind::Tag, partition, tag), position));
            }
        }
        terms.key =
            (!is_default).then(|| term_hash(seed, TermKind::Key, partition, key.as_bytes()));
        terms
    }
}
