//! Notes: the records that the server writes for itself.
//!
//! A note is an ordinary event in a hidden partition, so it is replicated, indexed, scrubbed, repaired and backed up like
//! any other. Bucket `b` has the hidden partition `partition_count + b`.
//!
//! # Invariants
//! - No partition key hashes to a hidden partition. Only a transaction that is marked as a note is stored there.
//! - A note is appended only after the feature [`Notes`](super::features::Feature::Notes) is enabled.
//! - The public API returns no notes and does not count them.

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_protocol::{EventName, ExpectedVersion, PartitionId, StreamId};
use uuid::Uuid;

use super::event::EventRecord;
use super::features::{Feature, Features};
use super::id::uuid_v7_with_partition_hash_in;
use super::transaction::{EventDraft, IdOrigin, Transaction};

/// The partition key of notes, without its last two bytes, which are the number of the bucket.
const KEY_START: u128 = 0x6e6f_7465_7300_8000_8000_0000_0000_0000;

/// The start of the name of a note that enables a feature. The feature's name is not in the payload, because debug
/// bundles replace payloads.
const ENABLED: &str = "enabled-";

/// The event name of a barrier: a note in [`NoteStream::Ticks`] whose only purpose is that, once it commits, the
/// outcome of all earlier appends is decided.
pub const BARRIER_NAME: &str = "barrier";

/// A stream of notes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NoteStream {
    /// In bucket 0: one note for each feature that all nodes have enabled.
    Features,
    /// In every bucket: notes that only commit an append time, for [ordered reads](super::order) or as a barrier.
    Ticks,
    /// In bucket 0: one note for each consumer group that was created or deleted.
    Groups,
    /// In every bucket: the positions and the parked streams of consumer groups.
    Progress,
    /// In bucket 0: the users that all nodes share. The payloads contain password hashes.
    Users,
    /// In every bucket: [erasures and trims](super::removal).
    Removals,
    /// In bucket 0: the retention rules.
    Retention,
}

impl NoteStream {
    pub(crate) const ALL: [Self; 7] = [
        Self::Features,
        Self::Groups,
        Self::Progress,
        Self::Removals,
        Self::Retention,
        Self::Ticks,
        Self::Users,
    ];

    /// Returns the stream id under which these notes are stored.
    #[expect(clippy::missing_panics_doc, reason = "the names are valid")]
    pub fn id(self) -> StreamId {
        let name = match self {
            Self::Features => "features",
            Self::Ticks => "ticks",
            Self::Groups => "groups",
            Self::Progress => "progress",
            Self::Users => "users",
            Self::Removals => "removals",
            Self::Retention => "retention",
        };
        StreamId::new(name).expect("the name is short and not empty")
    }
}

/// The number of partitions including the hidden ones, or `None` if that does not fit into 16 bits.
pub(crate) fn count_with_hidden(partition_count: u16, bucket_count: u16) -> Option<u16> {
    partition_count.checked_add(bucket_count)
}

/// The partition key of a bucket's notes.
pub(crate) fn key_of(bucket_id: u16) -> Uuid {
    Uuid::from_u128(KEY_START | u128::from(bucket_id))
}

/// The bucket whose notes have this key.
pub(crate) fn bucket_of(key: Uuid) -> Option<u16> {
    u16::try_from(key.as_u128() ^ KEY_START).ok()
}

/// The hidden partition of a bucket.
pub(crate) fn partition_of(bucket_id: u16, partition_count: u16) -> Option<PartitionId> {
    partition_count.checked_add(bucket_id).map(PartitionId::new)
}

/// Returns the features enabled by `notes`, which come from the [`NoteStream::Features`] stream.
///
/// # Errors
/// Returns the name of the first feature that this release does not know.
pub fn enabled_by(notes: &[EventRecord]) -> Result<Features, &str> {
    // Skip notes without the `ENABLED` prefix. They come from later releases or are placeholders for lost notes.
    let names = notes.iter().filter_map(|note| str::from_utf8(&note.event_name).ok());
    Features::named(names.filter_map(|name| name.strip_prefix(ENABLED)))
}

/// Builds the note which records that all nodes have enabled `feature`.
pub fn enabled(io: &Io, feature: Feature, expected: ExpectedVersion) -> Transaction {
    let name = format!("{ENABLED}{}", feature.name());
    new(io, (0, NoteStream::Features), (&name, Bytes::new()), expected)
}

/// Builds an empty note, whose only purpose is to commit an append time.
pub(crate) fn tick(io: &Io, bucket_id: u16) -> Transaction {
    new(io, (bucket_id, NoteStream::Ticks), ("tick", Bytes::new()), ExpectedVersion::Any)
}

/// Builds a transaction that appends one note to a note stream of a bucket.
///
/// # Panics
/// Panics if the name in `content` is not a valid event name.
pub fn new(
    io: &Io,
    place: (u16, NoteStream),
    content: (&str, Bytes),
    expected: ExpectedVersion,
) -> Transaction {
    with_metadata(io, place, content, Bytes::new(), expected)
}

/// As [`new`], with metadata.
pub(crate) fn with_metadata(
    io: &Io,
    (bucket_id, stream): (u16, NoteStream),
    (name, payload): (&str, Bytes),
    metadata: Bytes,
    expected: ExpectedVersion,
) -> Transaction {
    let event = EventDraft {
        event_id: uuid_v7_with_partition_hash_in(io, 0),
        id_origin: IdOrigin::Assigned,
        stream_id: stream.id(),
        expected,
        event_name: EventName::new(name.to_owned()).expect("the name is short and not empty"),
        timestamp_ns: None,
        payload,
        metadata,
        extensions: Bytes::new(),
    };
    let key = key_of(bucket_id);
    Transaction::from_drafts(key, key, vec![event]).expect("the event is valid").into_note()
}
