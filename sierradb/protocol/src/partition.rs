//! Partition ids, and the selectors with which a request chooses one or more partitions.

use std::fmt;

use uuid::Uuid;

use crate::id::{parse_uuid, uuid_to_partition_hash};

/// A zero-based partition number. The partition count is fixed when the database is created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId(pub u16);

/// One partition, by number or by a key that hashes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PartitionSelector {
    /// The partition with this id.
    Id(PartitionId),
    /// The partition this key belongs to.
    Key(Uuid),
}

/// A set of partitions, as passed to `EPSUB`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionSet {
    /// `*`: all partitions.
    All,
    /// The union of one or more items.
    Some(Vec<PartitionItem>),
}

/// One item between the commas of a [`PartitionSet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionItem {
    /// One partition.
    One(PartitionSelector),
    /// An inclusive range of partitions, with `first <= last`.
    Range {
        /// The first partition of the range.
        first: PartitionId,
        /// The last partition of the range, inclusive.
        last: PartitionId,
    },
}

/// The error for a partition id that is not below the database's partition count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "partition {partition} does not exist: this database has partitions 0 to {}",
    .count.saturating_sub(1)
)]
#[expect(missing_docs, reason = "the message names its fields")]
pub struct NoSuchPartition {
    pub partition: PartitionId,
    pub count: u16,
}

impl PartitionId {
    /// Wraps a partition number.
    pub const fn new(id: u16) -> Self {
        Self(id)
    }

    /// Returns the partition number.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Maps a partition hash to one of `count` partitions.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub const fn of_hash(hash: u16, count: u16) -> Self {
        assert!(count > 0, "a database has at least one partition");
        Self(hash % count)
    }

    /// Maps a partition key to one of `count` partitions.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub const fn of_key(key: Uuid, count: u16) -> Self {
        Self::of_hash(uuid_to_partition_hash(key), count)
    }

    /// Parses a partition number of one to five digits.
    fn from_digits(word: &[u8]) -> Option<Self> {
        if word.is_empty() || word.len() > 5 || !word.iter().all(u8::is_ascii_digit) {
            return None;
        }
        std::str::from_utf8(word).ok()?.parse().ok().map(Self)
    }
}

impl PartitionSelector {
    /// Parses a partition number of one to five digits, or a UUID.
    pub fn from_word(word: &[u8]) -> Option<Self> {
        match PartitionId::from_digits(word) {
            Some(id) => Some(Self::Id(id)),
            None => parse_uuid(word).map(Self::Key),
        }
    }

    /// Returns the selected partition in a database with `count` partitions.
    ///
    /// # Errors
    ///
    /// Fails if the partition id is not below `count`.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0 and the selector is a key.
    pub const fn resolve(self, count: u16) -> Result<PartitionId, NoSuchPartition> {
        match self {
            Self::Id(partition) if partition.0 >= count => {
                Err(NoSuchPartition { partition, count })
            }
            Self::Id(partition) => Ok(partition),
            Self::Key(key) => Ok(PartitionId::of_key(key, count)),
        }
    }
}

impl PartitionSet {
    /// Parses `*`, or a comma-separated list of ids, ranges and UUIDs. Whitespace around items is ignored.
    pub fn from_word(word: &[u8]) -> Option<Self> {
        if word.trim_ascii() == b"*" {
            return Some(Self::All);
        }
        let items = word.split(|byte| *byte == b',').map(PartitionItem::from_word);
        items.collect::<Option<Vec<_>>>().map(Self::Some)
    }

    /// Returns the selected partitions, sorted and deduplicated, in a database with `count` partitions.
    ///
    /// # Errors
    ///
    /// Fails if a partition id is not below `count`.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0 and the set contains a key.
    pub fn resolve(&self, count: u16) -> Result<Vec<PartitionId>, NoSuchPartition> {
        let items = match self {
            Self::All => return Ok((0..count).map(PartitionId).collect()),
            Self::Some(items) => items,
        };
        // Marking each selected partition with a boolean keeps memory use bounded, however many overlapping ranges the
        // request has.
        let mut chosen = vec![false; usize::from(count)];
        for item in items {
            let (first, last) = match *item {
                PartitionItem::One(selector) => {
                    let partition = selector.resolve(count)?;
                    (partition, partition)
                }
                PartitionItem::Range { first, last } => {
                    (first, PartitionSelector::Id(last).resolve(count)?)
                }
            };
            let flags = chosen.get_mut(usize::from(first.0)..=usize::from(last.0));
            flags.into_iter().flatten().for_each(|flag| *flag = true);
        }
        let numbered = (0..count).zip(chosen);
        Ok(numbered.filter(|(_, chosen)| *chosen).map(|(id, _)| PartitionId(id)).collect())
    }
}

impl PartitionItem {
    fn from_word(word: &[u8]) -> Option<Self> {
        let word = word.trim_ascii();
        if let Some(selector) = PartitionSelector::from_word(word) {
            return Some(Self::One(selector));
        }
        let mut ends = word.splitn(2, |byte| *byte == b'-');
        let first = PartitionId::from_digits(ends.next()?.trim_ascii())?;
        let last = PartitionId::from_digits(ends.next()?.trim_ascii())?;
        (first <= last).then_some(Self::Range { first, last })
    }
}

impl From<u16> for PartitionId {
    fn from(id: u16) -> Self {
        Self(id)
    }
}

impl From<PartitionId> for u16 {
    fn from(id: PartitionId) -> Self {
        id.0
    }
}

impl From<PartitionId> for PartitionSelector {
    fn from(id: PartitionId) -> Self {
        Self::Id(id)
    }
}

impl From<u16> for PartitionSelector {
    fn from(id: u16) -> Self {
        Self::Id(PartitionId(id))
    }
}

impl From<Uuid> for PartitionSelector {
    fn from(key: Uuid) -> Self {
        Self::Key(key)
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl fmt::Display for PartitionSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(formatter),
            Self::Key(key) => key.fmt(formatter),
        }
    }
}

impl fmt::Display for PartitionItem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(selector) => selector.fmt(formatter),
            Self::Range { first, last } => write!(formatter, "{first}-{last}"),
        }
    }
}

impl fmt::Display for PartitionSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = match self {
            Self::All => return formatter.write_str("*"),
            Self::Some(items) => items,
        };
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                formatter.write_str(",")?;
            }
            item.fmt(formatter)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(word: &str, count: u16) -> Result<Vec<u16>, String> {
        let set = PartitionSet::from_word(word.as_bytes()).ok_or("not a selector")?;
        let ids = set.resolve(count).map_err(|error| error.to_string())?;
        Ok(ids.into_iter().map(PartitionId::get).collect())
    }

    #[test]
    fn partition_selector_parses_only_a_number_or_a_uuid() {
        let count = 32;
        let partition = |word: &str| {
            PartitionSelector::from_word(word.as_bytes()).map(|s| s.resolve(count).unwrap().get())
        };
        assert_eq!(partition("25"), Some(25));
        assert_eq!(partition("00025"), Some(25));
        assert_eq!(partition("550e8400-e29b-41d4-a716-446655440000"), Some(25));
        for word in ["", "+5", "-5", "99999", "000025", " 5", "x"] {
            assert_eq!(partition(word), None, "{word}");
        }
    }

    #[test]
    fn resolving_an_out_of_range_partition_id_fails() {
        let selector = PartitionSelector::from(42);
        let refused = selector.resolve(32).unwrap_err();
        let text = "partition 42 does not exist: this database has partitions 0 to 31";
        assert_eq!(refused.to_string(), text);
        assert_eq!(resolved("0-40", 32), Err(text.replace("42", "40")));
    }

    #[test]
    fn partition_set_resolves_to_sorted_ids_without_duplicates() {
        assert_eq!(resolved("*", 3), Ok(vec![0, 1, 2]));
        assert_eq!(resolved("2,0, 2 ,1-2", 4), Ok(vec![0, 1, 2]));
        assert_eq!(resolved("0-31", 32).unwrap().len(), 32);
        assert_eq!(resolved("550e8400-e29b-41d4-a716-446655440000,3", 32), Ok(vec![3, 25]));
    }

    #[test]
    fn malformed_partition_sets_are_rejected() {
        for word in ["", ",", "1,", "**", "3-1", "1-2-3", "-1", "1-", "70000", "x", "*,1"] {
            assert_eq!(PartitionSet::from_word(word.as_bytes()), None, "{word}");
        }
    }

    #[test]
    fn a_partition_set_round_trips() {
        for word in ["*", "5", "1,2,3", "0-31,7", "550e8400-e29b-41d4-a716-446655440000,4"] {
            assert_eq!(PartitionSet::from_word(word.as_bytes()).unwrap().to_string(), word);
        }
    }
}
