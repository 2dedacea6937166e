//! The `FROM` option of `EGROUP CREATE` and `EGROUP SEEK`.

use super::change::take_word;
use crate::args::{Args, parse_number};
use crate::command::epsub::parse_map_partition;
use crate::command::follow_from::FollowFrom;
use crate::command::words::Words;
use crate::limits::TIMESTAMP_MAX_MS;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;
use crate::position::Position;

/// A start of a consumer group for which the server looks up the sequence in each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupStart {
    /// `FROM TIME`: the first matching event with this timestamp or a later one, in milliseconds since the Unix epoch.
    Time(u64),
    /// `FROM AFTER`: the events that follow this one in the order of `EALL … ORDERED`.
    After(Position),
}

/// Parses the value of `FROM`. With a [`GroupStart`], the first result is `LATEST` and has no effect.
pub(super) fn parse_start(
    args: &mut Args<'_>,
) -> Result<(FollowFrom<PartitionSelector>, Option<GroupStart>), ParseError> {
    let start = if take_word(args, b"TIME") {
        let read = |word: &[u8]| parse_number(word).filter(|ms| *ms <= TIMESTAMP_MAX_MS);
        GroupStart::Time(args.read("TIME", read, |word| ParseError::InvalidTimestamp { word })?)
    } else if take_word(args, b"AFTER") {
        let fault = |word| ParseError::InvalidAfter { word };
        GroupStart::After(args.read("AFTER", Position::from_word, fault)?)
    } else {
        return match FollowFrom::parse(args, parse_map_partition) {
            Err(ParseError::InvalidFrom { word }) => Err(ParseError::InvalidGroupStart { word }),
            from => Ok((from?, None)),
        };
    };
    Ok((FollowFrom::Latest, Some(start)))
}

/// Encodes `FROM` with `start` if there is one, otherwise with `from`, and otherwise as `CURRENT`.
pub(super) fn encode_start(
    from: Option<&FollowFrom<PartitionSelector>>,
    start: Option<GroupStart>,
    words: &mut Words,
) {
    match (start, from) {
        (Some(GroupStart::Time(ms)), _) => {
            words.keyword("FROM");
            words.option("TIME", Some(ms));
        }
        (Some(GroupStart::After(position)), _) => {
            words.keyword("FROM");
            words.option("AFTER", Some(position));
        }
        (None, None) => words.option("FROM", Some("CURRENT")),
        (None, Some(FollowFrom::Latest)) => words.option("FROM", Some("LATEST")),
        (None, Some(from)) => from.encode(words),
    }
}
