//! A posting records that up to 255 consecutive events of a partition have the same term (a tag or a partition key).
//!
//! A stored posting has 13 bytes: the upper 48 bits of the term's hash and 48 bits of the last sequence, both
//! big-endian, and then the number of sequences. A lookup finds the first posting whose key is at least the wanted
//! (hash, sequence).

use std::ops::Range;

pub(crate) const POSTING_LEN: usize = KEY_LEN + 1;
pub(crate) const KEY_LEN: usize = 12;
/// The bits of a sequence that are stored.
pub(super) const SEQUENCE_MASK: u64 = (1 << 48) - 1;

/// The sort key of a posting: 48 bits of the tag or partition key hash, followed by 48 bits of the posting's last
/// sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PostingKey(u32, u32, u32);

impl PostingKey {
    #[expect(clippy::cast_possible_truncation, reason = "the casts split a number into words")]
    pub(crate) fn new(hash: u64, sequence: u64) -> Self {
        let bits = u128::from(hash >> 16) << 48 | u128::from(sequence & SEQUENCE_MASK);
        Self((bits >> 64) as u32, (bits >> 32) as u32, bits as u32)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut words = bytes.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let mut word = || words.next().unwrap_or(0);
        Self(word(), word(), word())
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.0, self.1, self.2].into_iter().flat_map(u32::to_be_bytes));
    }

    /// Returns the `count` sequences that end at this key's sequence, or `None` if this key belongs to a different
    /// `hash`.
    pub(crate) fn sequences(self, hash: u64, count: u8) -> Option<Range<u64>> {
        let Self(_, high, low) = self;
        let last = (u64::from(high) << 32 | u64::from(low)) & SEQUENCE_MASK;
        (self == Self::new(hash, last)).then(|| (last + 1).saturating_sub(count.into())..last + 1)
    }
}

/// Returns the sequence range `posting` clamped to `wanted`, or an empty range at `wanted.end` if `posting` is `None`.
/// `posting` should be the searched term's first range that ends after `wanted.start`.
pub(crate) fn clamp_posting(posting: Option<Range<u64>>, wanted: Range<u64>) -> Range<u64> {
    let Range { start, end } = posting.unwrap_or(wanted.end..wanted.end);
    start.clamp(wanted.start, wanted.end)..end.clamp(wanted.start + 1, wanted.end)
}
