//! The forms of `EREAD` that have a filter or read by partition key.

use crate::args::{Args, Upper, parse_number};
use crate::command::arguments::encode_key;
use crate::command::epsub::EPSub;
use crate::command::filter_options::encode_filter;
use crate::command::follow_from::FollowFrom;
use crate::command::words::Words;
use crate::filter::Filter;
use crate::key::Key;
use crate::parse_error::ParseError;

/// An `EREAD` request that has a filter or reads by partition key. Its reply includes a `has_more` field.
///
/// A read of partitions with an empty filter is sent as a plain `EREAD`, whose reply lacks that field.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EReadFiltered {
    /// The partitions or the partition key to search, with the start positions.
    pub sources: FilteredSources,
    /// Selects the events to return.
    pub filter: Filter,
    /// The maximum number of events.
    pub count: Option<u64>,
    /// The maximum bytes of event data. The first event is returned even if it is larger.
    pub bytes: Option<u64>,
    /// How long to wait for the first event, in milliseconds. With 0 the wait has no limit, and with `None` there is no wait.
    pub block_ms: Option<u64>,
    /// Whether the reply never ends inside a transaction. It needs [`FilteredSources::Key`].
    pub is_whole: bool,
    /// Whether the read returns the events before its start, newest first. It needs [`FilteredSources::Key`].
    pub is_reversed: bool,
}

/// The events that an [`EReadFiltered`] searches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilteredSources {
    /// Searches whole partitions, starting at the given sequences. The `window` and `push` fields of the `EPSub` must
    /// keep their defaults.
    Partitions(EPSub),
    /// The events of one partition key, read in partition sequence order.
    Key {
        /// The partition key to read.
        key: Key,
        /// The first sequence to examine. `None` is `LATEST`.
        from: Option<u64>,
    },
}

impl EReadFiltered {
    /// Creates a read that has the default limits and does not block.
    pub fn new(sources: FilteredSources, filter: Filter) -> Self {
        Self {
            sources,
            filter,
            count: None,
            bytes: None,
            block_ms: None,
            is_whole: false,
            is_reversed: false,
        }
    }

    /// Returns the requested count, or `u64::MAX` if only the size of the reply limits it.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(u64::MAX)
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        let is_latest = match &self.sources {
            FilteredSources::Partitions(partitions) => {
                words.keyword("PARTITIONS");
                partitions.encode(words);
                partitions.from == FollowFrom::Latest
            }
            FilteredSources::Key { key, from } => {
                encode_key(key, words);
                words.option("FROM", from.filter(|from| *from > 0 || self.is_reversed));
                from.is_none()
            }
        };
        words.option("FROM", is_latest.then_some("LATEST"));
        words.flag("WHOLE", self.is_whole);
        words.flag("REV", self.is_reversed);
        encode_filter(&self.filter, words);
        words.option("COUNT", self.count);
        words.option("BYTES", self.bytes);
        words.option("BLOCK", self.block_ms);
    }
}

/// Parses the value of `FROM` in an `EREAD` by partition key. Returns `None` for `LATEST`.
pub(super) fn parse_key_start(args: &mut Args<'_>) -> Result<Option<u64>, ParseError> {
    let read = |word: &[u8]| match Upper::of(word).as_bytes() {
        b"LATEST" => Some(None),
        _ => parse_number(word).map(Some),
    };
    args.read("FROM", read, |word| ParseError::InvalidKeyFrom { word })
}
