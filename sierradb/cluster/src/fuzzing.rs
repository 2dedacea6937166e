//! Entry points to the codecs for fuzzers and the simulator. Not part of the stable API.

mod cluster_file;

use bytes::Bytes;
use sierradb::fuzzing::replica_entry;
use sierradb::internal::{EventDraft, IdOrigin};
use sierradb::{EventName, ExpectedVersion, StreamId, Transaction};
use sierradb_io::Class;
use uuid::Uuid;

pub use cluster_file::{decode_record, decode_table, decode_welcome};

use crate::message::raft::{count_messages, describe_messages, sample_append_frame};
use crate::message::{Envelope, ReadRequest, Rpc, WireAppendError, transactions};

/// Decodes the Raft messages in a frame, and returns their number.
///
/// # Panics
/// Panics if a message does not round-trip.
pub fn decode_replica_messages(frame: &[u8]) -> usize {
    count_messages(Bytes::copy_from_slice(frame))
}

/// Decodes a request or reply between nodes, and returns whether it is valid.
///
/// # Panics
/// Panics if it does not round-trip.
pub fn decode_request(body: &[u8]) -> bool {
    let Ok(envelope) = Envelope::decode(&Bytes::copy_from_slice(body)) else { return false };
    let twin = Envelope::decode(&envelope.clone().encode());
    assert!(twin.as_ref() == Ok(&envelope), "{envelope:?} came back as {twin:?}");
    match envelope.content {
        // Invalid transactions and errors must be rejected here, before they reach the log.
        Rpc::Append { transactions, .. } => is_valid_batch(transactions),
        Rpc::AppendIf { conditions, transactions, .. } => {
            transactions::decode_conditional(transactions, conditions).is_ok()
        }
        Rpc::Read(
            ReadRequest::Search { search, .. } | ReadRequest::SearchWithTrimmed { search, .. },
        ) => search.into_search().is_some(),
        Rpc::Appended(answers) => {
            let is_known = |refused: WireAppendError| refused.into_error().is_some();
            answers.into_iter().filter_map(Result::err).all(is_known)
        }
        _ => true,
    }
}

/// Describes each message in a frame between nodes, for the simulator's traces.
pub fn describe_frame(class: Class, body: &Bytes) -> Vec<String> {
    const MAX_CHARS: usize = 160;
    if class == Class::Raft {
        return describe_messages(body.clone());
    }
    let Ok(Envelope { number, content }) = Envelope::decode(body) else { return Vec::new() };
    let text = match content {
        Rpc::Append { term, after, transactions } => {
            let all = transactions::decode_all(transactions).unwrap_or_default();
            let events = all.iter().flat_map(Transaction::events);
            let ids = Vec::from_iter(events.map(|it| format!("{:x}", it.event_id.as_u128())));
            format!("Append term={term} after={after:x} op={}", ids.join(","))
        }
        Rpc::Stored { bucket_id, term, marks } => {
            let ids = Vec::from_iter(marks.iter().map(|(_, id)| format!("{:x}", id.as_u128())));
            format!("Stored bucket={bucket_id} term={term} op={}", ids.join(","))
        }
        Rpc::Appended(replies) => {
            let replies = Vec::from_iter(replies.into_iter().map(|it| it.map(drop)));
            format!("Appended {replies:?}")
        }
        other => format!("{other:?}").chars().take(MAX_CHARS).collect(),
    };
    vec![format!("{text} call={number:x}")]
}

fn is_valid_batch(bytes: Bytes) -> bool {
    let Ok(transactions) = transactions::decode_all(bytes) else { return false };
    let twin = transactions::decode_all(transactions::encode_all(transactions.iter(), false));
    assert!(twin.as_ref() == Ok(&transactions), "{transactions:?} came back as {twin:?}");
    true
}

/// Returns an append of one event, encoded as a Raft message and as a forwarded request.
pub fn sample_messages() -> [Vec<u8>; 2] {
    let event = EventDraft {
        event_id: Uuid::from_u128(2),
        id_origin: IdOrigin::Given,
        stream_id: StreamId::new("account-1").expect("the name is valid"),
        expected: ExpectedVersion::Exact(7),
        event_name: EventName::new("MoneyTransferred").expect("the name is valid"),
        timestamp_ns: Some(1_729_247_400_000_000_000),
        payload: Bytes::from_static(b"{\"amount\":5}"),
        metadata: Bytes::new(),
        extensions: Bytes::new(),
    };
    let key = Uuid::from_u128(1);
    let transaction = Transaction::from_drafts(key, key, vec![event]).expect("one event is valid");
    let transactions = transactions::encode_all([&transaction].into_iter(), false);
    let content = Rpc::Append { term: 3, after: 1, transactions };
    let request = Envelope { number: 2, content }.encode();
    [sample_append_frame(&replica_entry(9, b"{}")).to_vec(), request.to_vec()]
}
