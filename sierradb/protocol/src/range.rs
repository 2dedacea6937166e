//! The inclusive bounds of a scan. Each is `-`, `+` or a number.

use std::fmt;

/// Where a scan starts, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum RangeStart {
    /// `-`: the first event.
    #[default]
    First,
    /// Starts at the given stream version or partition sequence.
    At(u64),
}

/// Where a scan ends, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum RangeEnd {
    /// `+`: the newest event.
    #[default]
    Last,
    /// Ends at the given stream version or partition sequence, which may lie beyond the last event.
    At(u64),
}

/// The stream versions or partition sequences that a scan requests. The range is empty if `start` is after `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Range {
    /// The inclusive lower bound.
    pub start: RangeStart,
    /// The inclusive upper bound.
    pub end: RangeEnd,
}

impl Range {
    /// All events.
    pub const ALL: Self = Self { start: RangeStart::First, end: RangeEnd::Last };

    /// Returns the first version or sequence in the range, which is 0 for `-`.
    pub const fn first(self) -> u64 {
        match self.start {
            RangeStart::First => 0,
            RangeStart::At(position) => position,
        }
    }

    /// Returns the last version or sequence in the range, which is `u64::MAX` for `+`.
    pub const fn last(self) -> u64 {
        match self.end {
            RangeEnd::Last => u64::MAX,
            RangeEnd::At(position) => position,
        }
    }

    /// Returns true if the range starts after its end.
    pub const fn is_empty(self) -> bool {
        self.first() > self.last()
    }
}

impl fmt::Display for RangeStart {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => formatter.write_str("-"),
            Self::At(position) => position.fmt(formatter),
        }
    }
}

impl fmt::Display for RangeEnd {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Last => formatter.write_str("+"),
            Self::At(position) => position.fmt(formatter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_range_spans_zero_to_u64_max() {
        assert_eq!((Range::ALL.first(), Range::ALL.last()), (0, u64::MAX));
        assert!(!Range::ALL.is_empty());
    }

    #[test]
    fn a_range_is_empty_only_if_it_starts_after_its_end() {
        let range = |start, end| Range { start: RangeStart::At(start), end: RangeEnd::At(end) };
        assert!(range(5, 1).is_empty());
        assert!(!range(2, 2).is_empty());
    }

    #[test]
    fn bounds_are_displayed_in_request_syntax() {
        let range = Range { start: RangeStart::At(3), end: RangeEnd::At(9) };
        assert_eq!(format!("{} {}", range.start, range.end), "3 9");
        assert_eq!(format!("{} {}", RangeStart::First, RangeEnd::Last), "- +");
    }
}
