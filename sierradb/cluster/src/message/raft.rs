//! The wire format of Raft messages.
//!
//! A link frame holds any number of messages, for any buckets, each as group u16, length u32, message. Little endian:
//!
//! | Off | Size | Field | | Off | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 1 | kind | | 34 | 8 | index |
//! | 1 | 1 | 1 if rejected | | 42 | 8 | commit |
//! | 2 | 8 | from | | 50 | 8 | commit term |
//! | 10 | 8 | to | | 58 | 8 | reject hint |
//! | 18 | 8 | term | | 66 | 1 | context length, at most 32 |
//! | 26 | 8 | log term | | 67 | … | context, then entries to the end |
//!
//! An entry is its term u64, its length u32, and the log frame that all replicas write; a no-op has length 0. Entry
//! indexes count up from the message's index. Each entry is verified like one read from disk, so corrupt data never
//! reaches a log.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::eraftpb::{Entry, Message, MessageType};
use sierradb::internal::replica::{EntryError, ReplicaEntry};

use crate::base::limits::MAX_CONTEXT_BYTES;
use crate::replica::log_storage::into_raft;

/// The size of an encoded Raft message's fixed header, which precedes the `context` field.
const FIXED_BYTES: usize = 67;

/// The size of an encoded entry's header (term and length), which precedes its log frame.
const ENTRY_BYTES: usize = 12;

/// Maximum number of additional entries for which the decoder preallocates after the first one.
const EXPECTED_ENTRIES: usize = 256;

/// The message types that are sent between nodes, with their wire codes.
const KINDS: [(u8, MessageType); 12] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgRequestPreVote),
    (6, MessageType::MsgRequestPreVoteResponse),
    (7, MessageType::MsgHeartbeat),
    (8, MessageType::MsgHeartbeatResponse),
    (9, MessageType::MsgTransferLeader),
    (10, MessageType::MsgTimeoutNow),
    (11, MessageType::MsgReadIndex),
    (12, MessageType::MsgReadIndexResp),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("message is truncated after {len} bytes")]
    Short { len: usize },
    #[error("unknown message kind {kind}")]
    Kind { kind: u8 },
    #[error(transparent)]
    Entry(#[from] EntryError),
}

/// Appends `message` of `group` to a frame. Returns `false` for a local-only message type.
pub(crate) fn encode_message(group: u16, message: &Message, frame: &mut BytesMut) -> bool {
    let Some((kind, _)) = KINDS.iter().find(|(_, kind)| *kind == message.get_msg_type()) else {
        return false;
    };
    let entry_len = |it: &Entry| ENTRY_BYTES + it.data.len();
    let entries_len = message.entries.iter().map(entry_len).sum::<usize>();
    frame.reserve(6 + FIXED_BYTES + MAX_CONTEXT_BYTES + entries_len);
    frame.put_u16_le(group);
    let start = frame.len();
    frame.put_u32_le(0);
    frame.put_u8(*kind);
    frame.put_u8(u8::from(message.reject));
    let fields = [
        message.from,
        message.to,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    fields.into_iter().for_each(|field| frame.put_u64_le(field));
    let context = read_index_context(message).map_or(&message.context, |entry| &entry.data);
    let len = u8::try_from(context.len()).ok().filter(|_| context.len() <= MAX_CONTEXT_BYTES);
    frame.put_u8(len.expect("this crate creates only short contexts"));
    frame.put_slice(context);
    if read_index_context(message).is_none() {
        message.entries.iter().for_each(|entry| encode_entry(entry, frame));
    }
    let len = u32::try_from(frame.len() - start - 4).expect("a message is far below 4 GiB");
    frame.get_mut(start..).unwrap_or_default().put_u32_le(len);
    true
}

/// Describes each message in a frame, without the fields that are zero.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn describe_messages(mut frame: Bytes) -> Vec<String> {
    let describe = |(group, message): (u16, Message)| {
        let count = if read_index_context(&message).is_some() { 0 } else { message.entries.len() };
        let fields = [
            ("term", message.term),
            ("index", message.index),
            ("log_term", message.log_term),
            ("entries", count as u64),
            ("commit", message.commit),
            ("reject", message.reject.into()),
        ];
        let set = fields.iter().filter(|(_, value)| *value > 0);
        let text: String = set.map(|(name, value)| format!(" {name}={value}")).collect();
        format!("{:?} bucket={}{text}", message.get_msg_type(), group.saturating_sub(1))
    };
    std::iter::from_fn(|| decode_next(&mut frame).ok()?).map(describe).collect()
}

/// Returns the pseudo-entry in which a read index message carries its context.
fn read_index_context(message: &Message) -> Option<&Entry> {
    let is_read =
        matches!(message.get_msg_type(), MessageType::MsgReadIndex | MessageType::MsgReadIndexResp);
    message.entries.first().filter(|_| is_read)
}

fn encode_entry(entry: &Entry, frame: &mut BytesMut) {
    frame.put_u64_le(entry.term);
    frame.put_u32_le(u32::try_from(entry.data.len()).expect("an entry is below 4 GiB"));
    frame.put_slice(&entry.data);
}

/// Decodes and removes the next Raft message from `frame`, and returns it with its Raft group (the bucket id plus 1).
pub(crate) fn decode_next(frame: &mut Bytes) -> Result<Option<(u16, Message)>, MessageError> {
    if frame.is_empty() {
        return Ok(None);
    }
    let short = MessageError::Short { len: frame.len() };
    if frame.len() < 6 {
        return Err(short);
    }
    let (group, len) = (frame.get_u16_le(), frame.get_u32_le());
    let len = usize::try_from(len).ok().filter(|len| *len <= frame.len()).ok_or(short)?;
    decode(frame.split_to(len)).map(|message| Some((group, message)))
}

fn decode(mut bytes: Bytes) -> Result<Message, MessageError> {
    let short = MessageError::Short { len: bytes.len() };
    if bytes.len() < FIXED_BYTES {
        return Err(short);
    }
    let kind = bytes.get_u8();
    let known = KINDS.iter().find(|(code, _)| *code == kind);
    let (_, msg_type) = *known.ok_or(MessageError::Kind { kind })?;
    let mut message = Message { msg_type, reject: bytes.get_u8() != 0, ..Message::default() };
    for field in [
        &mut message.from,
        &mut message.to,
        &mut message.term,
        &mut message.log_term,
        &mut message.index,
        &mut message.commit,
        &mut message.commit_term,
        &mut message.reject_hint,
    ] {
        *field = bytes.get_u64_le();
    }
    let len = usize::from(bytes.get_u8());
    if len > bytes.len().min(MAX_CONTEXT_BYTES) {
        return Err(short);
    }
    let context = bytes.split_to(len);
    if matches!(msg_type, MessageType::MsgReadIndex | MessageType::MsgReadIndexResp) {
        message.set_entries(vec![Entry { data: context, ..Entry::default() }].into());
        return Ok(message);
    }
    message.context = context;
    let mut entries = Vec::new();
    let mut index = message.index;
    while !bytes.is_empty() {
        index = index.saturating_add(1);
        let entry = decode_entry(index, &mut bytes)?;
        if entries.is_empty() {
            let like_it = bytes.len() / (ENTRY_BYTES + entry.data.len());
            entries.reserve(1 + like_it.min(EXPECTED_ENTRIES));
        }
        entries.push(entry);
    }
    message.set_entries(entries.into());
    Ok(message)
}

fn decode_entry(index: u64, bytes: &mut Bytes) -> Result<Entry, MessageError> {
    let short = MessageError::Short { len: bytes.len() };
    if bytes.len() < ENTRY_BYTES {
        return Err(short);
    }
    let (term, len) = (bytes.get_u64_le(), bytes.get_u32_le());
    let len = usize::try_from(len).ok().filter(|len| *len <= bytes.len()).ok_or(short)?;
    let entry = ReplicaEntry::from_frame((index, term), bytes.split_to(len))?;
    Ok(into_raft(entry))
}

/// Decodes all messages of a frame and counts them.
///
/// # Panics
/// Panics if a message does not round-trip.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn count_messages(mut frame: Bytes) -> usize {
    let mut count = 0;
    while let Ok(Some((group, message))) = decode_next(&mut frame) {
        let mut again = BytesMut::new();
        assert!(encode_message(group, &message, &mut again), "{message:?} cannot be encoded again");
        let twin = decode_next(&mut again.freeze());
        assert!(twin == Ok(Some((group, message))), "another message came back: {twin:?}");
        count += 1;
    }
    count
}

/// Returns a frame with one `MsgAppend` that carries `entry`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn sample_append_frame(entry: &ReplicaEntry) -> Bytes {
    let message = Message {
        msg_type: MessageType::MsgAppend,
        from: 1,
        to: 2,
        term: entry.term,
        log_term: entry.term,
        index: entry.index - 1,
        commit: entry.index - 1,
        entries: vec![into_raft(entry.clone())].into(),
        ..Message::default()
    };
    let mut frame = BytesMut::new();
    assert!(encode_message(1, &message, &mut frame), "appends can be encoded");
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn framed(group: u16, messages: &[Message]) -> Bytes {
        let mut frame = BytesMut::new();
        for message in messages {
            assert!(encode_message(group, message, &mut frame));
        }
        frame.freeze()
    }

    fn message(msg_type: MessageType) -> Message {
        Message {
            msg_type,
            from: 1,
            to: 2,
            term: 3,
            log_term: 4,
            index: 5,
            commit: 6,
            commit_term: 7,
            reject_hint: 8,
            reject: true,
            context: Bytes::from_static(b"twenty-four bytes of it."),
            ..Message::default()
        }
    }

    #[test]
    fn raft_messages_round_trip() {
        let mut append = message(MessageType::MsgAppend);
        let entries = [6, 7].map(|index| into_raft(ReplicaEntry::no_op(index, 3)));
        append.set_entries(entries.to_vec().into());
        let mut read = message(MessageType::MsgReadIndex);
        let context = std::mem::take(&mut read.context);
        read.set_entries(vec![Entry { data: context, ..Entry::default() }].into());
        let messages = [append, read, message(MessageType::MsgHeartbeat)];
        let mut frame = framed(9, &messages);
        for expected in messages {
            assert_eq!(decode_next(&mut frame), Ok(Some((9, expected))));
        }
        assert_eq!(decode_next(&mut frame), Ok(None));
    }

    #[test]
    fn local_only_messages_are_not_encoded() {
        let mut frame = BytesMut::new();
        for local in [MessageType::MsgHup, MessageType::MsgBeat, MessageType::MsgPropose] {
            assert!(!encode_message(1, &message(local), &mut frame));
        }
        assert!(frame.is_empty());
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_as_raft_messages_never_panics(bytes: Vec<u8>, kind in 1u8..15) {
            let mut frame = BytesMut::new();
            frame.put_u16_le(1);
            frame.put_u32_le(u32::try_from(bytes.len() + 1).unwrap());
            frame.put_u8(kind);
            frame.put_slice(&bytes);
            let mut frame = frame.freeze();
            while let Ok(Some(_)) = decode_next(&mut frame) {}
        }
    }
}
