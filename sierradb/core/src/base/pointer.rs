//! Pointers, which make a stream id name one stream in the whole database.
//!
//! The *home* of an id is the partition of its default key. Before a write creates a stream elsewhere, the leader of its
//! bucket *claims* the id: it commits a pointer to its partition in the home's bucket. That bucket's planner refuses a
//! pointer if the stream exists at home, and makes a creation at home claim the id too if it has a pointer. So one log
//! orders all creations of an id, and streams with default keys need no pointer.
//!
//! A pointer is a [note](super::note) in a stream that is named after the id, and the last one counts. It is final once
//! its stream has an event. Until then another partition can take it over:
//!
//! 1. It reads the pointer.
//! 2. It commits a *fence* in the holder's bucket. That cancels the holder's claim, which is kept only in memory.
//! 3. It checks that the stream still does not exist.
//! 4. It appends its own pointer, expecting the version of step 1. Every claim appends, so this fails if the holder has
//!    claimed the id again.
//!
//! Until [`Feature::UniqueIds`](super::features::Feature::UniqueIds) is enabled, older streams may lack their pointers.
//! An id that is not found at home is then looked up in every partition.

use std::borrow::Cow;

use bytes::Bytes;
use sierradb_io::{Fut, Io};
use sierradb_protocol::{Condition, ExpectedVersion, PartitionId, StreamId};
use uuid::Uuid;

use super::error::AppendError;
use super::note::{self, NoteStream};
use super::transaction::Transaction;

/// The event name of a fence, in [`NoteStream::Ticks`]. Its payload is the holder's partition (u16) and the stream id.
const FENCE_NAME: &str = "fence";

/// The names of streams of notes, present and future, have at most this many lower-case letters.
const NOTE_STREAM_LETTERS: usize = 16;

/// What a pointer says about its id. The payload of its note is the partition (u16).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pointer {
    /// The stream is in this partition, or may be created there.
    At(PartitionId),
    /// Several streams have the id, and an operator has chosen the one in this partition.
    Chosen(PartitionId),
    /// Several streams have the id.
    Ambiguous,
}

impl Pointer {
    pub(crate) const AMBIGUOUS_NAME: &str = "ambiguous";

    /// Returns `None` for any other note, such as the placeholder of a repair.
    pub(crate) fn decode(name: &[u8], payload: &[u8]) -> Option<Self> {
        let partition = payload.try_into().ok().map(u16::from_le_bytes).map(PartitionId::new);
        match name {
            b"at" => partition.map(Self::At),
            b"chosen" => partition.map(Self::Chosen),
            _ => (name == Self::AMBIGUOUS_NAME.as_bytes()).then_some(Self::Ambiguous),
        }
    }

    fn encode(self) -> (&'static str, Bytes) {
        let payload = |it: PartitionId| Bytes::copy_from_slice(&it.get().to_le_bytes());
        match self {
            Self::At(partition) => ("at", payload(partition)),
            Self::Chosen(partition) => ("chosen", payload(partition)),
            Self::Ambiguous => (Self::AMBIGUOUS_NAME, Bytes::new()),
        }
    }

    pub(crate) fn partition(self) -> Option<PartitionId> {
        match self {
            Self::At(partition) | Self::Chosen(partition) => Some(partition),
            Self::Ambiguous => None,
        }
    }
}

/// Whether `id` could be taken for a stream of notes, with any number of `~` before it.
fn is_reserved(id: &str) -> bool {
    let word = id.trim_start_matches('~');
    word.len() <= NOTE_STREAM_LETTERS && word.bytes().all(|it| it.is_ascii_lowercase())
}

/// Returns the stream that has the pointers of `id`: the id itself, or with a `~` before it if it is reserved.
pub(crate) fn stream_of(id: &StreamId) -> Cow<'_, StreamId> {
    let escaped = is_reserved(id.as_str()).then(|| StreamId::new(format!("~{id}")).ok());
    escaped.flatten().map_or(Cow::Borrowed(id), Cow::Owned)
}

/// The inverse of [`stream_of`].
pub(crate) fn id_of(stream: &str) -> &str {
    stream.strip_prefix('~').filter(|it| is_reserved(it)).unwrap_or(stream)
}

/// A pointer to append.
#[derive(Debug, Clone)]
pub(crate) struct NewPointer {
    pub(crate) id: StreamId,
    pub(crate) pointer: Pointer,
    /// The version of the pointer that it replaces.
    pub(crate) replaces: Option<u64>,
}

/// Builds the transaction that appends `pointers` to their home's bucket. The planner checks its conditions in the home
/// partitions.
///
/// Each replaced pointer adds a note to [`NoteStream::Pointers`], so that the number of streams of pointers follows from
/// the numbers of notes.
pub(crate) fn transaction(io: &Io, bucket_id: u16, pointers: &[NewPointer]) -> Transaction {
    let (mut events, mut conditions) = (Vec::new(), Vec::new());
    for NewPointer { id, pointer, replaces } in pointers {
        let expected = replaces.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact);
        events.push(note::draft(io, stream_of(id).into_owned(), pointer.encode(), expected));
        if replaces.is_some() {
            let content = ("replaced", Bytes::new());
            events.push(note::draft(io, NoteStream::Pointers.id(), content, ExpectedVersion::Any));
        }
        if let Pointer::At(_) = pointer {
            let (stream_id, expected) = (id.clone(), ExpectedVersion::Empty);
            conditions.push(Condition::Stream { stream_id, expected });
        }
    }
    let transaction = note::transaction(bucket_id, events).with_conditions(&conditions);
    transaction.expect("a batch has no more pointers than a transaction may have conditions")
}

/// Builds the note that cancels the claim of `holder` on `id`.
pub(crate) fn fence(io: &Io, bucket_id: u16, holder: PartitionId, id: &StreamId) -> Transaction {
    let payload = [&holder.get().to_le_bytes(), id.as_bytes()].concat().into();
    note::new(io, (bucket_id, NoteStream::Ticks), (FENCE_NAME, payload), ExpectedVersion::Any)
}

/// Returns the holder and the id, if `transaction` is a [`fence`].
pub(crate) fn fenced_by(transaction: &Transaction) -> Option<(PartitionId, StreamId)> {
    let note = transaction.events().first().filter(|_| transaction.is_note())?;
    let is_fence = note.event_name.as_str() == FENCE_NAME;
    let (holder, id) = note.payload.split_first_chunk().filter(|_| is_fence)?;
    let id = StreamId::from_bytes(Bytes::copy_from_slice(id)).ok()?;
    Some((PartitionId::new(u16::from_le_bytes(*holder)), id))
}

/// What a partition needs from the home of an id. Each includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Want {
    /// To know whether the id names a stream in another partition.
    Find,
    /// To create the stream, unless the id names another one.
    Claim,
    /// To create the stream, even if the id then names several.
    Second,
}

/// A question about a stream id that a partition cannot answer by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdRequest {
    pub(crate) stream_id: StreamId,
    pub(crate) partition: PartitionId,
    pub(crate) want: Want,
}

/// The answer to an [`IdRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The id names no stream in another partition.
    Free,
    /// The pointer names the partition, which may create the stream until a fence arrives.
    Granted,
    /// The id names a stream with this key in another partition.
    Taken(Uuid),
    /// The request has failed.
    Failed(AppendError),
}

/// Answers the [`IdRequest`]s of a node's buckets.
pub trait IdResolver: std::fmt::Debug + Send + Sync {
    /// Returns a verdict for each of `requests`, whose homes are all in one bucket.
    fn resolve<'a>(&'a self, requests: &'a [IdRequest]) -> Fut<'a, Vec<Verdict>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointers_share_no_stream_with_notes_or_with_each_other() {
        let ids = ["users", "~users", "~~users", "~", "user-1", "~user-1", "Users"];
        let streams = ids.map(|it| stream_of(&StreamId::new(it).unwrap()).into_owned());
        assert_eq!(streams.each_ref().map(|it| id_of(it.as_str())), ids);
        assert!(NoteStream::ALL.iter().all(|it| *stream_of(&it.id()) != it.id()));
    }
}
