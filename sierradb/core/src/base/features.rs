//! Feature flags: the kinds of stored data that older releases do not understand.
//!
//! A flag is listed under `requires` in the manifest, and a release without it refuses the directory. It is never
//! disabled, except for the two that say whether the [pointers](super::pointer) are complete. The others are of two kinds:
//!
//! - A *capability* only says that every node understands some data. Servers enable all capabilities together, as soon
//!   as every node knows them. A single server or an embedded store enables one when it first needs it.
//! - A *choice* records a decision of the operator, such as a key rule or compression, and is enabled by that decision.

use std::fmt;

use sierradb_protocol::KeyRule;

/// A feature that must be enabled before its data is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Logs contain [notes](super::note), the server's internal log records. Every other feature but `UniqueIds` implies `Notes`.
    Notes,
    /// Cluster leaders follow the lease rules in `base::order`, so the order of append times stays final across leader
    /// changes.
    Order,
    /// If a stream id contains `{text}`, that text determines the stream's default partition key. Only a new database
    /// gets this feature.
    BraceKeys,
    /// Logs contain the definitions and the progress of consumer groups.
    Groups,
    /// Logs contain user accounts, which all nodes share.
    Users,
    /// Logs contain tombstones and redacted events, and segments can be compacted.
    Redaction,
    /// Logs contain trims and retention rules, and segments can be compacted.
    Trim,
    /// All streams share one partition key. Only a new database gets this feature.
    SingleKey,
    /// Consumer groups can be updated and moved, and can have lanes, a delay or automatic retries.
    GroupSettings,
    /// The node table of a cluster records zones, which determine the placement of replicas.
    Zones,
    /// Old segments are compressed.
    Compression,
    /// Logs contain [pointers](super::pointer).
    Pointers,
    /// Every stream outside its home partition has a pointer. Only the manifest has this flag, so a restore drops it.
    UniqueIds,
    /// A repair may have lost pointers, so this node must not take `UniqueIds` from its peers.
    LostPointers,
    /// A stream id has named several streams, so requests without a key must look for a pointer first.
    AmbiguousIds,
}

impl Feature {
    /// All features of this release, oldest release first.
    pub const KNOWN: &[Self] = &[
        Self::Notes,
        Self::Order,
        Self::BraceKeys,
        Self::Groups,
        Self::Users,
        Self::Redaction,
        Self::Trim,
        Self::SingleKey,
        Self::GroupSettings,
        Self::Zones,
        Self::Compression,
        Self::Pointers,
        Self::UniqueIds,
        Self::LostPointers,
        Self::AmbiguousIds,
    ];

    /// Iterates over the capabilities, oldest release first. They imply [`Self::Notes`].
    pub fn capabilities() -> impl Iterator<Item = Self> {
        Self::KNOWN.iter().copied().filter(|feature| match feature {
            Self::Order
            | Self::Groups
            | Self::Redaction
            | Self::Trim
            | Self::GroupSettings
            | Self::Pointers => true,
            Self::Notes
            | Self::BraceKeys
            | Self::SingleKey
            | Self::Users
            | Self::Zones
            | Self::Compression
            | Self::UniqueIds
            | Self::LostPointers
            | Self::AmbiguousIds => false,
        })
    }

    /// Returns the feature's name, as used in the manifest and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Notes => "notes",
            Self::Order => "order",
            Self::BraceKeys => "brace-keys",
            Self::Groups => "groups",
            Self::Users => "users",
            Self::Redaction => "redaction",
            Self::Trim => "trim",
            Self::SingleKey => "single-key",
            Self::GroupSettings => "group-settings",
            Self::Zones => "zones",
            Self::Compression => "compression",
            Self::Pointers => "pointers",
            Self::UniqueIds => "unique-ids",
            Self::LostPointers => "lost-pointers",
            Self::AmbiguousIds => "ambiguous-ids",
        }
    }

    /// The feature with this name, if this release has it.
    pub fn named(name: &str) -> Option<Self> {
        Self::KNOWN.iter().copied().find(|feature| feature.name() == name)
    }

    /// Returns the feature that records `rule`. The default rule has none.
    pub fn of_key_rule(rule: KeyRule) -> Option<Self> {
        let mut known = Self::KNOWN.iter().copied();
        known.find(|it| it.is_key_rule() && Features::from(*it).key_rule() == rule)
    }

    /// Whether the feature records a key rule, and is therefore fixed when a database is created.
    pub fn is_key_rule(self) -> bool {
        Features::from(self).key_rule() != KeyRule::WholeName
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A set of features. It displays as their names, separated by spaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Features(pub(crate) u32);

impl Features {
    /// Parses feature names into a set.
    ///
    /// # Errors
    /// Returns the first name that this release does not know.
    pub fn named<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, &'a str> {
        let add = |set: Self, name| Ok(set.union(Feature::named(name).ok_or(name)?.into()));
        names.into_iter().try_fold(Self::default(), add)
    }

    /// Whether the set contains `feature`.
    pub fn contains(self, feature: Feature) -> bool {
        self.0 & feature.bit() != 0
    }

    /// Returns the key rule of a database with these features.
    pub fn key_rule(self) -> KeyRule {
        if self.contains(Feature::SingleKey) {
            KeyRule::Single
        } else if self.contains(Feature::BraceKeys) {
            KeyRule::Braces
        } else {
            KeyRule::WholeName
        }
    }

    /// Whether events may have been erased or trimmed.
    pub fn allow_removals(self) -> bool {
        self.contains(Feature::Redaction) || self.contains(Feature::Trim)
    }

    /// The features that either set has.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// This set without `feature`.
    #[must_use]
    pub fn without(self, feature: Feature) -> Self {
        Self(self.0 & !feature.bit())
    }

    /// Iterates over the names of the features in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Feature::KNOWN.iter().copied().filter(move |it| self.contains(*it)).map(Feature::name)
    }
}

impl From<Feature> for Features {
    /// Returns the set of `feature` and the features that it implies.
    fn from(feature: Feature) -> Self {
        match feature {
            Feature::UniqueIds => Self(feature.bit()),
            _ => Self(feature.bit() | Feature::Notes.bit()),
        }
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().collect::<Vec<_>>().join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_feature_names_adds_the_notes_feature_and_rejects_unknown_names() {
        assert_eq!(Features::named(["order"]).unwrap().to_string(), "notes order");
        assert_eq!(Features::named([]).unwrap().to_string(), "");
        assert_eq!(Features::named(["notes", "later"]), Err("later"));
    }
}
