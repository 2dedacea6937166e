//! Filters for reads, and conditions for writes.
//!
//! A [`Selector`] matches events by name, stream id and tags. A [`Filter`] is a list of alternative selectors. A
//! [`Condition`] requires that no event matches a selector, or that a stream has an expected version.

use std::fmt;

use bytes::Bytes;

use crate::limits::{
    ALTERNATIVES_MAX, CONDITIONS_MAX, SELECTOR_VALUES_MAX, TAG_MAX_BYTES, TAGS_MAX,
};
use crate::prefix;
use crate::quote::Quoted;
use crate::stream_id::StreamId;
use crate::tenant::tenant_of;
use crate::version::ExpectedVersion;

/// The maximum number of tags, of names and of prefixes that a `Selector`'s `Display` output lists.
const SHOWN_VALUES: usize = 3;

/// The reason why a filter, a condition or the tags of an event are not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum FilterError {
    #[error("{word} {value} is not valid: it must be 1 to {TAG_MAX_BYTES} bytes of UTF-8")]
    Value { word: &'static str, value: Quoted },
    #[error("{word} is given more than {limit} times")]
    TooMany { word: &'static str, limit: usize },
    #[error("OR separates more than {ALTERNATIVES_MAX} alternatives")]
    TooManyAlternatives,
    #[error("OR needs NAME, PREFIX or TAG on both sides")]
    EmptyAlternative,
}

/// Matches events by name, stream id prefix and tags. An event must satisfy all three criteria, and an empty list
/// matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    /// The event names to match. An event must have one of them.
    pub names: Vec<Bytes>,
    /// The stream id prefixes to match. An event's stream id must start with one of them. `@*/` stands for any tenant.
    pub prefixes: Vec<Bytes>,
    /// The tags to match. An event must have all of them.
    pub tags: Vec<Bytes>,
}

impl Selector {
    /// Creates a selector that matches every event.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an event name to match. An event must have one of the added names.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.names.push(name.into().into());
        self
    }

    /// Adds a stream id prefix to match. An event's stream id must start with one of the added prefixes.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefixes.push(prefix.into().into());
        self
    }

    /// Adds a tag that the event must have.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into().into());
        self
    }

    /// Returns true if the selector has no criteria, and so matches every event.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.prefixes.is_empty() && self.tags.is_empty()
    }

    /// Returns true if the selector matches an event with this stream id and name. `has_tag` tests the event's tags.
    pub fn matches(&self, stream_id: &[u8], name: &[u8], has_tag: impl Fn(&[u8]) -> bool) -> bool {
        (self.names.is_empty() || self.names.iter().any(|it| it == name))
            && (self.prefixes.is_empty()
                || self.prefixes.iter().any(|it| prefix::matches(it, stream_id)))
            && self.tags.iter().all(|tag| has_tag(tag))
    }

    /// Validates the names, prefixes and tags, and how many there are.
    ///
    /// # Errors
    /// Returns a [`FilterError`] for the first argument that breaks a limit.
    pub fn check(&self) -> Result<(), FilterError> {
        check_values("NAME", &self.names, SELECTOR_VALUES_MAX)?;
        check_values("PREFIX", &self.prefixes, SELECTOR_VALUES_MAX)?;
        check_tags(&self.tags)
    }

    /// Returns a copy that does not share memory with the request that it was parsed from.
    #[must_use]
    pub fn detached(&self) -> Self {
        let copy = |values: &[Bytes]| values.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        Self { names: copy(&self.names), prefixes: copy(&self.prefixes), tags: copy(&self.tags) }
    }
}

/// Describes the criteria, as in `tag 'course:7' and name 'Enrolled' or 'Left'`.
impl fmt::Display for Selector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("tag", &self.tags, " and "),
            ("name", &self.names, " or "),
            ("stream prefix", &self.prefixes, " or "),
        ];
        let describe = |(kind, values, joint): (&str, &Vec<Bytes>, &str)| {
            let shown = values.iter().take(SHOWN_VALUES).map(|it| Quoted::new(it).to_string());
            let more = values.len().saturating_sub(SHOWN_VALUES);
            let shown: Vec<_> = shown.chain((more > 0).then(|| format!("{more} more"))).collect();
            (!shown.is_empty()).then(|| format!("{kind} {}", shown.join(joint)))
        };
        let parts: Vec<_> = kinds.into_iter().filter_map(describe).collect();
        match parts.is_empty() {
            true => formatter.write_str("the same partition key"),
            false => formatter.write_str(&parts.join(" and ")),
        }
    }
}

/// Selects the events that a read returns. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// The selectors, of which an event must match at least one. An empty list matches every event.
    pub alternatives: Vec<Selector>,
    /// The earliest timestamp that matches, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// Whether the events are returned with empty payloads.
    pub omits_payload: bool,
}

impl From<Selector> for Filter {
    fn from(selector: Selector) -> Self {
        if selector.is_empty() { Self::default() } else { Self::default().or(selector) }
    }
}

impl Filter {
    /// Adds `selector` as an alternative. An event matches the filter if it matches any alternative.
    #[must_use]
    pub fn or(mut self, selector: Selector) -> Self {
        self.alternatives.push(selector);
        self
    }

    /// Leaves out events with a timestamp before `since_ms`.
    #[must_use]
    pub fn since(self, since_ms: u64) -> Self {
        Self { since_ms: Some(since_ms), ..self }
    }

    /// Makes the read return its events with empty payloads.
    #[must_use]
    pub fn without_payload(self) -> Self {
        Self { omits_payload: true, ..self }
    }

    /// Returns true if the filter has no effect on a read.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the name of a tenant if the filter matches only streams of that tenant.
    pub fn only_tenant(&self) -> Option<&[u8]> {
        let name = tenant_of(self.alternatives.first()?.prefixes.first()?)?;
        let is_inside = |Selector { prefixes, .. }: &Selector| {
            !prefixes.is_empty() && prefixes.iter().all(|it| tenant_of(it) == Some(name))
        };
        self.alternatives.iter().all(is_inside).then_some(name)
    }

    /// Returns the filter for those of its events whose ids begin with a tenant's prefix, unless there can be none.
    pub fn within(&self, tenant_prefix: &str) -> Option<Self> {
        let narrow = |selector: &Selector| {
            if selector.prefixes.is_empty() {
                return Some(selector.clone().prefix(tenant_prefix));
            }
            let within = |it: &Bytes| prefix::within(it, tenant_prefix.as_bytes());
            let prefixes =
                Vec::from_iter(selector.prefixes.iter().filter_map(within).map(Bytes::from));
            (!prefixes.is_empty()).then(|| Selector { prefixes, ..selector.clone() })
        };
        let everything = self.alternatives.is_empty().then(Selector::new);
        let alternatives =
            Vec::from_iter(self.alternatives.iter().chain(&everything).filter_map(narrow));
        (!alternatives.is_empty()).then_some(Self { alternatives, ..*self })
    }

    /// Validates the filter's alternatives.
    ///
    /// # Errors
    /// Returns a [`FilterError`] for the first argument that breaks a limit.
    pub fn check(&self) -> Result<(), FilterError> {
        if self.alternatives.len() > ALTERNATIVES_MAX {
            return Err(FilterError::TooManyAlternatives);
        }
        if self.alternatives.iter().any(Selector::is_empty) {
            return Err(FilterError::EmptyAlternative);
        }
        self.alternatives.iter().try_for_each(Selector::check)
    }

    /// Returns a copy that shares no memory with the request. See [`Selector::detached`].
    #[must_use]
    pub fn detached(&self) -> Self {
        Self { alternatives: self.alternatives.iter().map(Selector::detached).collect(), ..*self }
    }
}

/// A precondition of a write, evaluated at the write's position in the log. It sees only events with the write's
/// partition key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// Requires a stream to have the expected version before the write.
    Stream {
        /// The stream whose version is checked. The write does not have to append to this stream.
        stream_id: StreamId,
        /// The version that the stream must have.
        expected: ExpectedVersion,
    },
    /// Requires that no event at or after the sequence `from` matches `selector`.
    Absent {
        /// The events that must not exist.
        selector: Selector,
        /// The first sequence to check.
        from: u64,
    },
}

impl Condition {
    /// Validates the number of a write's conditions and their selectors. It does not evaluate the conditions.
    ///
    /// # Errors
    /// Returns a [`FilterError`] for the first argument that exceeds a limit.
    pub fn check_all(conditions: &[Self]) -> Result<(), FilterError> {
        if conditions.len() > CONDITIONS_MAX {
            return Err(FilterError::TooMany { word: "CHECK", limit: CONDITIONS_MAX });
        }
        conditions.iter().try_for_each(|condition| match condition {
            Self::Stream { .. } => Ok(()),
            Self::Absent { selector, .. } => selector.check(),
        })
    }

    /// Returns a copy that shares no memory with the request. See [`Selector::detached`].
    #[must_use]
    pub fn detached(&self) -> Self {
        match self {
            Self::Stream { stream_id, expected } => {
                Self::Stream { stream_id: stream_id.detached(), expected: *expected }
            }
            Self::Absent { selector, from } => {
                Self::Absent { selector: selector.detached(), from: *from }
            }
        }
    }
}

/// Checks the tags of an event or a selector.
///
/// # Errors
/// [`FilterError`] if there are too many, or one is not valid.
pub fn check_tags(tags: &[Bytes]) -> Result<(), FilterError> {
    check_values("TAG", tags, TAGS_MAX)
}

fn check_values(word: &'static str, values: &[Bytes], limit: usize) -> Result<(), FilterError> {
    if values.len() > limit {
        return Err(FilterError::TooMany { word, limit });
    }
    values.iter().try_for_each(|value| check_value(word, value))
}

/// Checks one value of the option `word`, which is `NAME`, `PREFIX` or `TAG`.
pub(crate) fn check_value(word: &'static str, value: &[u8]) -> Result<(), FilterError> {
    if (1..=TAG_MAX_BYTES).contains(&value.len()) && str::from_utf8(value).is_ok() {
        Ok(())
    } else {
        Err(FilterError::Value { word, value: Quoted::new(value) })
    }
}
