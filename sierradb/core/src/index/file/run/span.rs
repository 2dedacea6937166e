//! The range of segments that a merged index file covers, and the file name derived from that range.

use std::fmt;

use crate::base::limits::{MAX_RUN_SEGMENTS, MAX_SEGMENT_NUMBER};

/// An inclusive range of segment numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Span {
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

    /// Returns the value that identifies this span in the page checksums of a merged index file, where a segment's
    /// index would use its segment number. The value never equals a segment number.
    pub(crate) fn checksum_id(self) -> u64 {
        self.count() << 40 | self.first
    }
}

const _: () = assert!(MAX_SEGMENT_NUMBER < 1 << 40);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}
