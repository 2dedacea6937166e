//! Identifiers for consumer groups, their consumers and their deliveries.

use std::fmt;

use crate::limits::{CONSUMER_NAME_MAX_BYTES, GROUP_NAME_MAX_BYTES};
use crate::parse_error::ParseError;
use crate::partition::PartitionId;
use crate::quote::Quoted;
use crate::tenant::local_name;

/// The name of a consumer group: ASCII letters, digits, `-`, `_`, `.` and `:`. That of a tenant's group begins with
/// `@<tenant>/`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(String);

impl GroupName {
    /// Validates a group name.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError::InvalidGroupName`] if it is empty, too long or has an invalid character.
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, ParseError> {
        let name = name.as_ref();
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.:".contains(it);
        let text = validate_name(local_name(name), GROUP_NAME_MAX_BYTES, is_allowed)
            .map(|_| String::from_utf8_lossy(name).into_owned());
        text.map(Self).ok_or_else(|| ParseError::InvalidGroupName { word: Quoted::new(name) })
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The name of a consumer. It must be unique among the running consumers of a group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerName(String);

impl ConsumerName {
    /// Validates a consumer name, which must be UTF-8 without control characters.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError::InvalidConsumerName`] if the name is empty, too long or has an invalid character.
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, ParseError> {
        let name = name.as_ref();
        let text = validate_name(name, CONSUMER_NAME_MAX_BYTES, |it| !it.is_control());
        text.map(Self).ok_or_else(|| ParseError::InvalidConsumerName { word: Quoted::new(name) })
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ConsumerName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

fn validate_name(
    name: &[u8],
    max_bytes: usize,
    is_allowed: impl Fn(char) -> bool,
) -> Option<String> {
    let text = str::from_utf8(name).ok().filter(|it| (1..=max_bytes).contains(&it.len()))?;
    text.chars().all(is_allowed).then(|| text.to_owned())
}

/// Identifies one delivery of an event batch to a consumer, within a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Delivery {
    /// The partition of the batch.
    pub partition: PartitionId,
    /// A counter that increases with each delivery in this partition. It may go back if the database is restored or
    /// recovered.
    pub number: u64,
}
