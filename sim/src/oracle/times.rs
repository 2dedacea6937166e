//! P21: server-assigned timestamps never decrease within a bucket, and a search by time finds the first matching event.

use super::ghost::Ghost;
use crate::history::{Seen, StreamKey};
use crate::violation::{Checked, require};

const NANOS_PER_MILLI: u64 = 1_000_000;

/// What is searched.
#[derive(Debug, Clone)]
pub enum Searched {
    /// A stream, by version.
    Stream(StreamKey),
    /// A partition, by sequence.
    Partition(u16),
}

impl Searched {
    /// Where it lies.
    pub fn partition(&self) -> u16 {
        match self {
            Self::Stream((partition, _)) | Self::Partition(partition) => *partition,
        }
    }

    fn position(&self, seen: &Seen) -> Option<u64> {
        match self {
            Self::Stream((partition, name)) => {
                let is_it = seen.partition == *partition && seen.stream == name.as_bytes();
                is_it.then_some(seen.version)
            }
            Self::Partition(partition) => (seen.partition == *partition).then_some(seen.sequence),
        }
    }
}

/// The log of a bucket goes on with an event whose time the server gave, in nanoseconds; `last` is that of the one before it.
///
/// # Errors
/// If it is earlier.
pub fn given(bucket: usize, last: u64, seen: &Seen) -> Checked {
    require(seen.timestamp_ns >= last, "times", "fell", || {
        format!(
            "bucket {bucket}: event {:032x} has timestamp {}, but an earlier event has {last}",
            seen.id, seen.timestamp_ns
        )
    })
}

/// Somebody was told the first position at or after `time_ms`; `floor` was the end he knew of when he asked.
///
/// # Errors
/// If it is another one.
pub fn found(
    ghost: &Ghost,
    searched: &Searched,
    (time_ms, floor): (u64, u64),
    answer: Option<u64>,
) -> Checked {
    let is_late = |seen: &&Seen| seen.timestamp_ns / NANOS_PER_MILLI >= time_ms;
    let late = ghost.events().values().filter(is_late);
    let first = late.filter_map(|seen| searched.position(seen)).min();
    // Where nothing was found, something may have come since.
    let is_right = answer == first || (answer.is_none() && first.is_none_or(|it| it >= floor));
    require(is_right, "times", "search", || {
        format!("search of {searched:?} from {time_ms} ms returned {answer:?}, expected {first:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_falls_is_noticed() {
        let seen = |timestamp_ns| Seen {
            id: 1,
            partition: 0,
            sequence: 0,
            version: 0,
            partition_key: 0,
            transaction_id: None,
            timestamp_ns,
            stream: bytes::Bytes::new(),
            name: bytes::Bytes::new(),
            metadata: bytes::Bytes::new(),
            payload: bytes::Bytes::new(),
        };
        assert_eq!(given(0, 5, &seen(5)), Ok(()));
        assert_eq!(given(0, 5, &seen(4)).unwrap_err().signature, "times/fell");
    }
}
