//! The range of segments that a run covers, and its file name.

use std::fmt;

use crate::base::limits::{MAX_RUN_SEGMENTS, MAX_SEGMENT_NUMBER};

/// An inclusive range of segment numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Span {
    /// The span of one segment.
    pub(crate) fn single(number: u64) -> Self {
        Self { first: number, last: number }
    }

    /// Parses the segment range from the name of a merged index file. Returns `None` for any other name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (first, last) = name.strip_suffix(".idx")?.split_once('-')?;
        let span = Self { first: first.parse().ok()?, last: last.parse().ok()? };
        let is_possible = span.first < span.last
            && span.last <= MAX_SEGMENT_NUMBER
            && span.count() <= MAX_RUN_SEGMENTS;
        (is_possible && span.file_name() == name).then_some(span)
    }

    pub(crate) fn file_name(self) -> String {
        format!("{:010}-{:010}.idx", self.first, self.last)
    }

    pub(crate) fn count(self) -> u64 {
        self.last - self.first + 1
    }

    /// Returns the value that a run's page checksums use instead of a segment number. It differs from every segment
    /// number.
    pub(crate) fn page_owner(self) -> u64 {
        self.count() << 40 | self.first
    }
}

const _: () = assert!(MAX_SEGMENT_NUMBER < 1 << 40);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}
