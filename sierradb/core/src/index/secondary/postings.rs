//! Postings: up to 255 consecutive sequences whose events have one tag or one partition key.
//!
//! A stored posting has 13 bytes: the upper 48 bits of the term's hash and 48 bits of the last sequence, both big-endian,
//! and then the number of sequences. The first posting at or after a hash and a sequence answers a lookup.

use std::ops::Range;

/// The bytes of a stored posting.
pub(crate) const POSTING_LEN: usize = KEY_LEN + 1;
/// The bytes of a stored [`PostingKey`].
pub(crate) const KEY_LEN: usize = 12;
/// The bits of a sequence that are stored.
pub(super) const SEQUENCE_MASK: u64 = (1 << 48) - 1;

/// The hash of a term and a sequence, in the order of postings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PostingKey(u32, u32, u32);

impl PostingKey {
    #[expect(clippy::cast_possible_truncation, reason = "it splits a number into words")]
    pub(crate) fn new(hash: u64, sequence: u64) -> Self {
        let bits = u128::from(hash >> 16) << 48 | u128::from(sequence & SEQUENCE_MASK);
        Self((bits >> 64) as u32, (bits >> 32) as u32, bits as u32)
    }

    /// The key that `bytes` begin with.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut words = bytes.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let mut word = || words.next().unwrap_or(0);
        Self(word(), word(), word())
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.0, self.1, self.2].into_iter().flat_map(u32::to_be_bytes));
    }

    /// The sequences of the posting with this key and `count`, if it belongs to the term with this hash.
    pub(crate) fn sequences(self, hash: u64, count: u8) -> Option<Range<u64>> {
        let Self(_, high, low) = self;
        let last = (u64::from(high) << 32 | u64::from(low)) & SEQUENCE_MASK;
        (self == Self::new(hash, last)).then(|| (last + 1).saturating_sub(count.into())..last + 1)
    }
}

/// The candidates among `wanted`, given the first posting that does not end before them.
pub(crate) fn candidates(posting: Option<Range<u64>>, wanted: Range<u64>) -> Range<u64> {
    let Range { start, end } = posting.unwrap_or(wanted.end..wanted.end);
    start.clamp(wanted.start, wanted.end)..end.clamp(wanted.start + 1, wanted.end)
}
