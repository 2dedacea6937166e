//! Finds the first entry in which two logs of a bucket differ.
//!
//! Raft guarantees that a committed entry is the same in every log that holds it, and that two entries with the same
//! index and term are identical. So a difference in such an entry proves that the logs have different histories. If the
//! logs are equal, the comparison reads only one fingerprint from each.
//!
//! A *fingerprint* consists of an entry's term, a hash of its content, and its header checksum, which covers the whole
//! log before it.

use std::ops::RangeInclusive;

use sierradb::internal::replica::{Fingerprint, ReplicaLog};

use crate::base::knobs::COMPARED_ENTRIES;

/// A source of entry fingerprints for comparing logs: a local log, or a log on another node.
pub(crate) trait FingerprintSource: Sync {
    /// Returns up to `count` fingerprints from index `first` on, or none if that entry is missing or unreadable.
    fn read(&self, first: u64, count: usize) -> impl Future<Output = Vec<Fingerprint>> + Send;
}

impl FingerprintSource for ReplicaLog {
    async fn read(&self, first: u64, count: usize) -> Vec<Fingerprint> {
        self.fingerprints(first, count).await
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    /// The entry with this index differs.
    Differs(u64),
    /// One of the logs could not be read.
    Unknown,
}

pub(crate) struct LogPair<'a, A, B>(pub(crate) &'a A, pub(crate) &'a B);

impl<A: FingerprintSource, B: FingerprintSource> LogPair<'_, A, B> {
    /// Compares the logs from their start to the end of `range`, which must be committed. Uses the chain checksums,
    /// each of which covers all entries up to its own. If the logs encode the same entry differently, all later chain
    /// checksums differ, so this falls back to comparing the content of the entries in `range`.
    pub(crate) async fn compare_committed(&self, range: RangeInclusive<u64>) -> Comparison {
        let Some(mut differing) = self.fingerprints_at(*range.end()).await else {
            return Comparison::Unknown;
        };
        if differing.0.chain == differing.1.chain {
            return Comparison::Equal;
        }
        let (mut low, mut high) = (1, *range.end());
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            match self.fingerprints_at(middle).await {
                Some((own, other)) if own.chain == other.chain => low = middle,
                Some(pair) => (high, differing) = (middle, pair),
                None => break,
            }
        }
        if differing.0.content != differing.1.content {
            return Comparison::Differs(high);
        }
        self.compare_entries(high.max(*range.start())..=*range.end(), |_, _| true).await
    }

    /// Compares entries that are not known to be committed. Reports a difference only if two entries have the same
    /// index and term but different content. Different terms or log lengths are normal for uncommitted entries.
    pub(crate) async fn compare_uncommitted(&self, range: RangeInclusive<u64>) -> Comparison {
        match self.compare_entries(range, |own, other| own.term == other.term).await {
            Comparison::Unknown => Comparison::Equal,
            found => found,
        }
    }

    async fn fingerprints_at(&self, index: u64) -> Option<(Fingerprint, Fingerprint)> {
        let own = *self.0.read(index, 1).await.first()?;
        Some((own, *self.1.read(index, 1).await.first()?))
    }

    /// Compares the entries in `range` one by one, and stops at the first pair for which `must_match` returns false.
    async fn compare_entries(
        &self,
        range: RangeInclusive<u64>,
        must_match: fn(&Fingerprint, &Fingerprint) -> bool,
    ) -> Comparison {
        let mut index = *range.start();
        while index <= *range.end() {
            let left = usize::try_from(range.end() - index + 1).unwrap_or(usize::MAX);
            let own = self.0.read(index, left.min(COMPARED_ENTRIES.get())).await;
            let other =
                if own.is_empty() { Vec::new() } else { self.1.read(index, own.len()).await };
            if other.is_empty() {
                return Comparison::Unknown;
            }
            for (own, other) in own.iter().zip(&other) {
                if !must_match(own, other) {
                    return Comparison::Equal;
                }
                if own.content != other.content {
                    return Comparison::Differs(index);
                }
                index += 1;
            }
        }
        Comparison::Equal
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A fake log whose entries start at index 2.
    struct Log(Vec<Fingerprint>);

    impl FingerprintSource for Log {
        async fn read(&self, first: u64, count: usize) -> Vec<Fingerprint> {
            let skipped = usize::try_from(first - 2).unwrap();
            self.0.iter().skip(skipped).take(count.min(7)).copied().collect()
        }
    }

    /// Returns a log up to index 100. Compared with the reference log, `log(NONE, NONE)`, its entry at index `content`
    /// has different content, and its entry at index `bytes` has only a different encoding.
    fn log(content: u64, bytes: u64) -> Log {
        let print = |index: u64| Fingerprint {
            term: 1,
            content: if index == content { 0 } else { index },
            chain: u32::from(index >= content) + 2 * u32::from(index >= bytes),
        };
        Log((2..=100).map(print).collect())
    }

    const NONE: u64 = u64::MAX;

    fn committed(own: &Log, range: RangeInclusive<u64>) -> Comparison {
        LogPair(own, &log(NONE, NONE)).compare_committed(range).now_or_never().unwrap()
    }

    #[test]
    fn the_first_differing_entry_is_found_even_if_all_later_ones_are_equal() {
        assert_eq!(committed(&log(NONE, NONE), 100..=100), Comparison::Equal);
        for index in 2..=100 {
            assert_eq!(committed(&log(index, NONE), 100..=100), Comparison::Differs(index));
        }
        assert_eq!(committed(&log(60, NONE), 2..=59), Comparison::Equal);
    }

    #[test]
    fn log_comparison_ignores_different_encodings_but_still_finds_different_content() {
        assert_eq!(committed(&log(NONE, 10), 2..=100), Comparison::Equal);
        assert_eq!(committed(&log(50, 10), 40..=100), Comparison::Differs(50));
    }

    #[test]
    fn an_unreadable_entry_makes_the_comparison_unknown() {
        assert_eq!(committed(&Log(Vec::new()), 2..=100), Comparison::Unknown);
    }

    #[test]
    fn differing_uncommitted_entries_are_a_divergence_only_if_their_terms_are_equal() {
        let uncommitted = |own: &Log| {
            LogPair(own, &log(NONE, NONE)).compare_uncommitted(40..=120).now_or_never().unwrap()
        };
        let mut own = log(50, NONE);
        assert_eq!(uncommitted(&own), Comparison::Differs(50));
        own.0.iter_mut().skip(48).for_each(|it| it.term = 2);
        assert_eq!(uncommitted(&own), Comparison::Equal);
        assert_eq!(uncommitted(&log(NONE, NONE)), Comparison::Equal);
    }
}
