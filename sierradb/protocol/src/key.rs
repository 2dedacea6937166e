//! Partition keys that are given by name, and the rule that derives a key from a name.

use uuid::Uuid;

use crate::id::default_partition_key;
use crate::stream_id::StreamId;
use crate::tenant::{tenant_key, tenant_of};

/// The id of a stream of erasure notices is this prefix and the key of the erased events.
pub const NOTICE_STREAM_PREFIX: &str = "sierradb.erased.";

/// A partition key in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    /// `KEY <name>`: the key that a stream with this name gets by default.
    Name(StreamId),
    /// `PARTITION_KEY <key>`: a partition key given directly as a UUID.
    Uuid(Uuid),
}

impl Key {
    /// Returns the partition key as a UUID. For `Key::Name` this follows the rule `whole-name`, so callers must first apply
    /// the database's [`KeyRule`], which may select only a part of the name.
    pub fn uuid(&self) -> Uuid {
        match self {
            Self::Name(name) => KeyRule::WholeName.key_of(name.as_bytes()),
            Self::Uuid(key) => *key,
        }
    }
}

/// Decides which part of a stream id gives the stream its default partition key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyRule {
    /// The partition key is derived from the whole stream id.
    #[default]
    WholeName,
    /// The partition key is derived from the text between the first `{` and the next `}` of the stream id. If that text
    /// is missing or empty, the whole stream id is used.
    Braces,
    /// All streams share one partition key, which is derived from the empty text.
    Single,
}

impl KeyRule {
    /// Returns the rule's name in settings and in `INFO`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::WholeName => "whole-name",
            Self::Braces => "braces",
            Self::Single => "single",
        }
    }

    /// Parses the name of a key rule: `whole-name`, `braces` or `single`.
    pub fn named(name: &str) -> Option<Self> {
        [Self::WholeName, Self::Braces, Self::Single].into_iter().find(|rule| rule.name() == name)
    }

    /// Returns the key that the name of a tenant's stream or of a stream of erasure notices fixes.
    #[inline]
    pub fn fixed_key(name: &[u8]) -> Option<Uuid> {
        match name.strip_prefix(NOTICE_STREAM_PREFIX.as_bytes()) {
            Some(rest) => Uuid::try_parse_ascii(rest.get(..uuid::fmt::Hyphenated::LENGTH)?).ok(),
            None => tenant_of(name).map(tenant_key),
        }
    }

    /// Returns the part of `name` from which the key is derived, unless it has a [fixed key](Self::fixed_key).
    pub fn text(self, name: &[u8]) -> &[u8] {
        let in_braces = || {
            let rest = name.get(name.iter().position(|byte| *byte == b'{')? + 1..)?;
            rest.get(..rest.iter().position(|byte| *byte == b'}')?).filter(|it| !it.is_empty())
        };
        match self {
            Self::WholeName => name,
            Self::Braces => in_braces().unwrap_or(name),
            Self::Single => &[],
        }
    }

    /// Returns the default partition key of the stream `name` under this rule.
    pub fn key_of(self, name: &[u8]) -> Uuid {
        Self::fixed_key(name).unwrap_or_else(|| default_partition_key(self.text(name)))
    }

    /// Whether two streams have the same default key.
    pub fn is_same_key(self, one: &[u8], other: &[u8]) -> bool {
        match (Self::fixed_key(one), Self::fixed_key(other)) {
            (None, None) => self.text(one) == self.text(other),
            (one, other) => one == other,
        }
    }

    /// Shortens a named key to the part from which the UUID is derived, or returns the UUID if that part is empty or
    /// the key is fixed. A UUID key is returned unchanged.
    pub fn resolve(self, key: &Key) -> Key {
        let Key::Name(name) = key else { return key.clone() };
        let (name, text) = (name.as_bytes(), self.text(name.as_bytes()));
        // The text in braces can look like the id of a tenant's stream.
        let is_hashed = Self::fixed_key(name).or_else(|| Self::fixed_key(text)).is_none();
        let text = StreamId::from_bytes(bytes::Bytes::copy_from_slice(text)).ok();
        text.filter(|_| is_hashed).map_or_else(|| Key::Uuid(self.key_of(name)), Key::Name)
    }
}
