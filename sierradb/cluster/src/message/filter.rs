//! The encoding of searches and conditions. The receiver checks them against the same limits as a client's request.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::{Condition, Filter, Key, Search, Selector, StreamId, Transaction};
use uuid::Uuid;

use super::rpc::WireExpected;
use super::transactions::DecodeError;

/// Upper bounds for the encoded size of a condition without its values (`CONDITION_BYTES`), and of each value's length
/// prefix (`LENGTH_BYTES`).
const CONDITION_BYTES: usize = 16;
const LENGTH_BYTES: usize = 2;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct WireSelector {
    names: Vec<Bytes>,
    prefixes: Vec<Bytes>,
    tags: Vec<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum WireKey {
    Name(Bytes),
    Uuid(Uuid),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum WireCondition {
    Stream { stream_id: Bytes, expected: WireExpected },
    Absent { selector: WireSelector, from: u64 },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WireSearch {
    alternatives: Vec<WireSelector>,
    since_ms: Option<u64>,
    omits_payload: bool,
    key: Option<WireKey>,
}

/// The wire form of one transaction's conditions. The list may be empty.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WireConditions {
    list: Vec<WireCondition>,
    key_name: Option<Bytes>,
}

impl From<&Selector> for WireSelector {
    fn from(selector: &Selector) -> Self {
        let Selector { names, prefixes, tags, .. } = selector.clone();
        Self { names, prefixes, tags }
    }
}

impl From<WireSelector> for Selector {
    fn from(WireSelector { names, prefixes, tags }: WireSelector) -> Self {
        let mut selector = Self::new();
        (selector.names, selector.prefixes, selector.tags) = (names, prefixes, tags);
        selector
    }
}

impl From<&Search> for WireSearch {
    fn from(search: &Search) -> Self {
        let filter = search.filter();
        Self {
            alternatives: filter.alternatives.iter().map(Into::into).collect(),
            since_ms: filter.since_ms,
            omits_payload: filter.omits_payload,
            key: search.key().map(|key| match key {
                Key::Name(name) => WireKey::Name(name.to_bytes()),
                Key::Uuid(key) => WireKey::Uuid(*key),
            }),
        }
    }
}

impl WireSearch {
    /// Returns the search, or `None` if it breaks a limit.
    pub(crate) fn into_search(self) -> Option<Search> {
        let alternatives = self.alternatives.into_iter().map(Into::into).collect();
        let filter =
            Filter { alternatives, since_ms: self.since_ms, omits_payload: self.omits_payload };
        filter.check().ok()?;
        let search = Search::new(filter);
        Some(match self.key {
            Some(WireKey::Name(name)) => {
                search.with_key(Key::Name(StreamId::from_bytes(name).ok()?))
            }
            Some(WireKey::Uuid(key)) => search.with_key(Key::Uuid(key)),
            None => search,
        })
    }
}

impl From<&Transaction> for WireConditions {
    fn from(transaction: &Transaction) -> Self {
        let encode = |condition: &Condition| match condition {
            Condition::Stream { stream_id, expected } => WireCondition::Stream {
                stream_id: stream_id.to_bytes(),
                expected: (*expected).into(),
            },
            Condition::Absent { selector, from } => {
                WireCondition::Absent { selector: selector.into(), from: *from }
            }
        };
        Self {
            list: transaction.conditions().iter().map(encode).collect(),
            key_name: transaction.key_name().map(StreamId::to_bytes),
        }
    }
}

impl WireConditions {
    /// Attaches the decoded conditions to `transaction`.
    ///
    /// # Errors
    /// Fails with a [`DecodeError`] if a condition is invalid or exceeds a limit.
    pub(super) fn attach_to(self, transaction: Transaction) -> Result<Transaction, DecodeError> {
        let name = |bytes| StreamId::from_bytes(bytes).map_err(|_| DecodeError::Name);
        let mut conditions = Vec::new();
        for condition in self.list {
            conditions.push(match condition {
                WireCondition::Stream { stream_id, expected } => {
                    Condition::Stream { stream_id: name(stream_id)?, expected: expected.into() }
                }
                WireCondition::Absent { selector, from } => {
                    Condition::Absent { selector: selector.into(), from }
                }
            });
        }
        let transaction = transaction.with_conditions(&conditions)?;
        Ok(match self.key_name {
            Some(key_name) => transaction.with_key_name(&name(key_name)?),
            None => transaction,
        })
    }
}

/// Returns the approximate number of bytes that the conditions of `transaction` add to a message.
pub(crate) fn conditions_bytes(transaction: &Transaction) -> u64 {
    let values_len = |condition: &Condition| match condition {
        Condition::Stream { stream_id, .. } => stream_id.as_bytes().len(),
        Condition::Absent { selector, .. } => {
            let values = selector.names.iter().chain(&selector.prefixes).chain(&selector.tags);
            values.map(|value| LENGTH_BYTES + value.len()).sum()
        }
    };
    let lens = transaction.conditions().iter().map(|it| CONDITION_BYTES + values_len(it));
    u64::try_from(lens.sum::<usize>()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(search: &Search) -> Option<Search> {
        let bytes = postcard::to_vec(&WireSearch::from(search)).unwrap();
        postcard::from_bytes::<WireSearch>(&bytes).unwrap().into_search()
    }

    #[test]
    fn a_search_round_trips() {
        let filter = Filter::from(Selector::new().name("Enrolled").prefix("course-").tag("a"))
            .or(Selector::new().tag("b").tag("c"))
            .since(7)
            .without_payload();
        for search in [
            Search::new(Filter::default()),
            Search::new(filter.clone()).with_key(Key::Name(StreamId::new("school").unwrap())),
            Search::new(filter).with_key(Key::Uuid(Uuid::from_u128(9))),
        ] {
            assert_eq!(sent(&search), Some(search));
        }
    }

    #[test]
    fn a_search_above_the_limits_is_refused() {
        let many = (0..65).fold(Filter::default(), |all, _| all.or(Selector::new().tag("a")));
        assert_eq!(sent(&Search::new(many)), None);
        assert_eq!(sent(&Search::new(Selector::new().tag("a".repeat(256)))), None);
    }
}
