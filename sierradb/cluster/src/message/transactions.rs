//! The encoding of a sequence of transactions that is forwarded to a leader. Little endian, except for ids:
//!
//! | Size | Field | | Size | Field |
//! |--:|---|---|--:|---|
//! | 16 | partition key | | 4 | number of events |
//!
//! Each event:
//!
//! | Size | Field | | Size | Field |
//! |--:|---|---|--:|---|
//! | 16 | id | | 8 | expected version if it is a number |
//! | 1 | flags: 1 id may be a duplicate, 2 has a time, 4 is a note, 8 implied key, 16 copied key | | 8 | time |
//! | 1 | expected version: 0 any, 1 exists, 2 empty, 3 a number | | 5 × 4 | lengths of the remaining fields |
//! | … | stream id, name | | … | payload, metadata, extensions |
//!
//! The codec is custom for speed, since two of three events are forwarded. Decoded fields are slices of the received
//! frame. Conditions are sent separately, as [`WireConditions`].

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use sierradb::internal::{EventDraft, IdOrigin, KeyOrigin};
use sierradb::{EventName, ExpectedVersion, InvalidTransaction, StreamId, Transaction};
use uuid::Uuid;

use super::filter::WireConditions;
use super::rpc::{ENVELOPE_BYTES, Rpc};

/// The encoded sizes of a transaction's header (`HEAD_BYTES`) and of an event's fixed fields (`EVENT_BYTES`).
const HEAD_BYTES: usize = 20;
const EVENT_BYTES: usize = 54;

const MAY_REPEAT: u8 = 1;
const HAS_TIME: u8 = 2;
const IS_NOTE: u8 = 4;
const IMPLIED_KEY: u8 = 8;
const COPIED_KEY: u8 = 16;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("transaction is truncated")]
    Short,
    #[error("unknown kind {kind} of expected version")]
    Expected { kind: u8 },
    #[error("invalid stream id or event name")]
    Name,
    #[error("the number of condition lists differs from the number of transactions")]
    Conditions,
    #[error(transparent)]
    Transaction(#[from] InvalidTransaction),
}

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> Self {
        Self::Short
    }
}

/// Builds the request that asks the leader of `term` to append `transactions`, provided that it has received request
/// number `after`.
pub(crate) fn append_request<'a>(
    term: u64,
    after: u64,
    transactions: impl Iterator<Item = &'a Transaction> + Clone,
    is_again: bool,
) -> Rpc {
    let encoded = encode_all(transactions.clone(), is_again);
    if transactions.clone().all(|it| it.conditions().is_empty()) {
        return Rpc::Append { term, after, transactions: encoded };
    }
    let conditions = transactions.map(Into::into).collect();
    Rpc::AppendIf { term, after, conditions, transactions: encoded }
}

/// Encodes a sequence of transactions. `is_again` marks a retry, whose event ids may already be stored.
pub(crate) fn encode_all<'a>(
    transactions: impl Iterator<Item = &'a Transaction> + Clone,
    is_again: bool,
) -> Bytes {
    let event_len = |it| EVENT_BYTES + variable_fields(it).map(<[u8]>::len).iter().sum::<usize>();
    let events = transactions.clone().map(Transaction::events);
    let len: usize =
        events.map(|events| HEAD_BYTES + events.iter().map(event_len).sum::<usize>()).sum();
    let mut out = BytesMut::with_capacity(len + ENVELOPE_BYTES);
    transactions.for_each(|it| encode_transaction(it, is_again, &mut out));
    out.freeze()
}

fn variable_fields(event: &EventDraft) -> [&[u8]; 5] {
    let names = [event.stream_id.as_bytes(), event.event_name.as_bytes()];
    [names[0], names[1], &event.payload, &event.metadata, &event.extensions]
}

fn encode_transaction(transaction: &Transaction, is_again: bool, out: &mut BytesMut) {
    let len = |bytes: usize| u32::try_from(bytes).expect("the limits are far below 4 GiB");
    out.put_slice(transaction.partition_key().as_bytes());
    out.put_u32_le(len(transaction.events().len()));
    for event in transaction.events() {
        out.put_slice(event.event_id.as_bytes());
        let may_repeat = is_again || event.id_origin == IdOrigin::Given;
        out.put_u8(
            if may_repeat { MAY_REPEAT } else { 0 }
                | event.timestamp_ns.map_or(0, |_| HAS_TIME)
                | if transaction.is_note() { IS_NOTE } else { 0 }
                | match transaction.key_origin() {
                    KeyOrigin::Given => 0,
                    KeyOrigin::Implied => IMPLIED_KEY,
                    KeyOrigin::Copied => COPIED_KEY,
                },
        );
        let (kind, version) = match event.expected {
            ExpectedVersion::Any => (0, 0),
            ExpectedVersion::Exists => (1, 0),
            ExpectedVersion::Empty => (2, 0),
            ExpectedVersion::Exact(version) => (3, version),
        };
        out.put_u8(kind);
        out.put_u64_le(version);
        out.put_u64_le(event.timestamp_ns.unwrap_or(0));
        let parts = variable_fields(event);
        parts.iter().for_each(|part| out.put_u32_le(len(part.len())));
        parts.iter().for_each(|part| out.put_slice(part));
    }
}

/// Decodes all transactions in `bytes`.
///
/// # Errors
/// Fails with a [`DecodeError`] if one of them is invalid.
pub(crate) fn decode_all(mut bytes: Bytes) -> Result<Vec<Transaction>, DecodeError> {
    let mut transactions = Vec::new();
    while !bytes.is_empty() {
        transactions.push(decode_transaction(&mut bytes)?);
    }
    Ok(transactions)
}

/// Decodes the transactions in `bytes`, and attaches the corresponding element of `conditions` to each.
///
/// # Errors
/// Fails with a [`DecodeError`] if a transaction or a condition is invalid.
pub(crate) fn decode_conditional(
    bytes: Bytes,
    conditions: Vec<WireConditions>,
) -> Result<Vec<Transaction>, DecodeError> {
    let transactions = decode_all(bytes)?;
    if transactions.len() != conditions.len() {
        return Err(DecodeError::Conditions);
    }
    conditions.into_iter().zip(transactions).map(|(it, plain)| it.attach_to(plain)).collect()
}

fn decode_transaction(bytes: &mut Bytes) -> Result<Transaction, DecodeError> {
    let (key, count) = (Uuid::from_u128(bytes.try_get_u128()?), bytes.try_get_u32_le()?);
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let bits = bytes.get(size_of::<Uuid>()).copied().unwrap_or(0);
    let origin = match bits & (IMPLIED_KEY | COPIED_KEY) {
        IMPLIED_KEY => KeyOrigin::Implied,
        COPIED_KEY => KeyOrigin::Copied,
        _ => KeyOrigin::Given,
    };
    let mut events = Vec::with_capacity(count.min(bytes.len() / EVENT_BYTES + 1));
    for _ in 0..count {
        events.push(decode_event(bytes)?);
    }
    let transaction = Transaction::from_drafts(key, key, events)?.with_key_origin(origin);
    Ok(if bits & IS_NOTE > 0 { transaction.into_note() } else { transaction })
}

fn decode_event(bytes: &mut Bytes) -> Result<EventDraft, DecodeError> {
    let event_id = Uuid::from_u128(bytes.try_get_u128()?);
    let (bits, kind) = (bytes.try_get_u8()?, bytes.try_get_u8()?);
    let (version, time) = (bytes.try_get_u64_le()?, bytes.try_get_u64_le()?);
    let expected = match kind {
        0 => ExpectedVersion::Any,
        1 => ExpectedVersion::Exists,
        2 => ExpectedVersion::Empty,
        3 => ExpectedVersion::Exact(version),
        _ => return Err(DecodeError::Expected { kind }),
    };
    let mut lens = [0; 5];
    for len in &mut lens {
        *len = usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX);
    }
    let mut parts: [Bytes; 5] = Default::default();
    for (part, len) in parts.iter_mut().zip(lens) {
        if len > bytes.len() {
            return Err(DecodeError::Short);
        }
        *part = bytes.split_to(len);
    }
    let [stream_id, name, payload, metadata, extensions] = parts;
    Ok(EventDraft {
        event_id,
        id_origin: if bits & MAY_REPEAT > 0 { IdOrigin::Given } else { IdOrigin::Assigned },
        stream_id: StreamId::from_bytes(stream_id).map_err(|_| DecodeError::Name)?,
        expected,
        event_name: EventName::from_bytes(name).map_err(|_| DecodeError::Name)?,
        timestamp_ns: (bits & HAS_TIME > 0).then_some(time),
        payload,
        metadata,
        extensions,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use sierradb::internal::encode_tags;
    use sierradb::{Condition, Selector};

    use super::*;
    use crate::message::rpc::Envelope;

    fn draft(number: u128, expected: ExpectedVersion, payload: &'static [u8]) -> EventDraft {
        EventDraft {
            event_id: Uuid::from_u128(number),
            id_origin: IdOrigin::Assigned,
            stream_id: StreamId::new("account-1").unwrap(),
            expected,
            event_name: EventName::new("MoneyTransferred").unwrap(),
            timestamp_ns: (number > 1).then_some(1_729_247_400_000_000_000),
            payload: Bytes::from_static(payload),
            metadata: Bytes::from_static(b"{}"),
            extensions: Bytes::new(),
        }
    }

    fn transactions() -> [Transaction; 2] {
        let key = Uuid::from_u128(77);
        let all = [
            draft(1, ExpectedVersion::Any, b"first"),
            draft(2, ExpectedVersion::Exists, b""),
            draft(3, ExpectedVersion::Empty, b"third"),
        ];
        let one = vec![draft(4, ExpectedVersion::Exact(9), &[0; 300])];
        [(all.to_vec(), KeyOrigin::Implied), (one, KeyOrigin::Copied)].map(|(events, origin)| {
            Transaction::from_drafts(key, key, events).unwrap().with_key_origin(origin)
        })
    }

    #[test]
    fn transactions_round_trip() {
        let sent = transactions();
        assert_eq!(decode_all(encode_all(sent.iter(), false)).unwrap(), sent);
        let again = decode_all(encode_all(sent.iter(), true)).unwrap();
        assert_eq!(again, sent.map(|it| it.again()));
    }

    #[test]
    fn conditions_and_tags_round_trip_in_a_retried_append_request() {
        let [plain, _] = transactions();
        let (key, name) = (plain.partition_key(), StreamId::new("school").unwrap());
        let extensions = encode_tags(&[Bytes::from_static(b"course:7")]).unwrap();
        let tagged = EventDraft { extensions, ..draft(4, ExpectedVersion::Any, b"") };
        let conditions = [
            Condition::Stream { stream_id: name.clone(), expected: ExpectedVersion::Exact(3) },
            Condition::Absent { selector: Selector::new().tag("course:7").name("A"), from: 812 },
        ];
        let checked = Transaction::from_drafts(key, key, vec![tagged]).unwrap();
        let sent = [plain, checked.with_conditions(&conditions).unwrap().with_key_name(&name)];
        assert_matches!(append_request(1, 0, sent[..1].iter(), false), Rpc::Append { .. });

        let frame = Envelope { number: 2, content: append_request(1, 0, sent.iter(), true) };
        let (received, clock_ns) =
            Envelope::decode_with_clock(&frame.encode_with_clock(5)).unwrap();
        let Rpc::AppendIf { conditions, transactions, .. } = received.content else {
            panic!("the conditions are missing");
        };
        let too_few = decode_conditional(transactions.clone(), conditions[..1].to_vec());
        assert_eq!(too_few, Err(DecodeError::Conditions));
        let decoded = decode_conditional(transactions, conditions).unwrap();
        assert_eq!(decoded, sent.map(|it| it.again()));
        assert_eq!(clock_ns, 5);
    }

    #[test]
    fn encoded_transactions_leave_spare_capacity_for_the_envelope() {
        let made = encode_all(transactions().iter(), false);
        let (place, len) = (made.as_ptr(), made.len());
        let mut made = BytesMut::from(made);
        assert!(made.capacity() >= len + ENVELOPE_BYTES);
        made.put_bytes(0, ENVELOPE_BYTES);
        assert_eq!(made.as_ptr(), place, "it was copied");
    }

    #[test]
    fn truncated_transactions_are_rejected() {
        let whole = encode_all(transactions().iter(), false);
        let first = encode_all(transactions()[..1].iter(), false).len();
        for len in (1..whole.len()).filter(|len| *len != first) {
            assert_eq!(decode_all(whole.slice(..len)), Err(DecodeError::Short), "{len}");
        }
    }

    proptest! {
        #[test]
        fn decoding_transactions_with_a_corrupt_byte_never_panics(at in 0usize..900, to: u8) {
            let mut bytes = encode_all(transactions().iter(), false).to_vec();
            let at = at % bytes.len();
            bytes[at] = to;
            drop(decode_all(Bytes::from(bytes)));
        }
    }
}
