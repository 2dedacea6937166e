//! The time range of the UUIDv7 event ids in a segment.
//!
//! An id whose timestamp is outside all intervals is not in the segment, even if clocks were wrong. This rules a new id
//! out of old segments without consulting their filters. There are several intervals, so that a few ids from a badly
//! skewed clock do not widen the range to cover everything.

use smallvec::SmallVec;
use uuid::Uuid;

use super::page::take;

/// The maximum number of intervals. Beyond it, the two closest are merged. This is part of the format.
const MAX_INTERVALS: usize = 8;

/// Inclusive intervals of milliseconds, sorted and disjoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IdTimeRanges(pub(super) SmallVec<(u64, u64), { MAX_INTERVALS + 1 }>);

impl IdTimeRanges {
    /// Returns intervals that cover all times, for use when the ids are unknown.
    pub(crate) fn all_times() -> Self {
        Self(SmallVec::from(&[(0, u64::MAX)]))
    }

    pub(crate) fn add(&mut self, id: &Uuid) {
        if let Some(time) = time_ms(id).filter(|time| !self.contains(*time)) {
            self.add_interval((time, time));
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|interval| self.add_interval(*interval));
    }

    /// Whether `id` is certainly absent, because it is a UUIDv7 whose timestamp lies outside all intervals.
    pub(crate) fn excludes(&self, id: &Uuid) -> bool {
        time_ms(id).is_some_and(|time| !self.contains(time))
    }

    /// Encodes the interval count as u32, then the first and last millisecond of each interval as u64.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(u32::try_from(self.0.len()).unwrap_or(0).to_le_bytes());
        let ends = self.0.iter().flat_map(|(first, last)| [*first, *last]);
        out.extend(ends.flat_map(u64::to_le_bytes));
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let count = usize::try_from(take(bytes).map(u32::from_le_bytes)?).ok()?;
        if count > MAX_INTERVALS {
            return None;
        }
        let mut end = || take(bytes).map(u64::from_le_bytes);
        (0..count).map(|_| end().zip(end())).collect::<Option<_>>().map(Self)
    }

    fn contains(&self, time: u64) -> bool {
        self.0.iter().rev().any(|(first, last)| (*first..=*last).contains(&time))
    }

    fn add_interval(&mut self, interval: (u64, u64)) {
        self.0.insert(self.0.partition_point(|other| *other < interval), interval);
        while let Some((gap, at)) = self.narrowest_gap()
            && (gap <= 1 || self.0.len() > MAX_INTERVALS)
        {
            let (_, end) = self.0.remove(at + 1);
            if let Some((_, last)) = self.0.get_mut(at) {
                *last = end.max(*last);
            }
        }
    }

    /// Returns the width of the smallest gap, and the index of the interval before it.
    fn narrowest_gap(&self) -> Option<(u64, usize)> {
        let pairs = self.0.iter().zip(self.0.iter().skip(1));
        pairs.map(|((_, last), (first, _))| first.saturating_sub(*last)).zip(0..).min()
    }
}

fn time_ms(id: &Uuid) -> Option<u64> {
    (id.get_version_num() == 7).then(|| id.as_u64_pair().0 >> 16)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sierradb_protocol::id::uuid_v7_with_partition_hash_from;

    use super::*;

    fn id(time_ms: u64) -> Uuid {
        uuid_v7_with_partition_hash_from(time_ms, 1, 2, 3)
    }

    fn from_times(times: impl IntoIterator<Item = u64>) -> IdTimeRanges {
        let mut all = IdTimeRanges::default();
        times.into_iter().for_each(|time| all.add(&id(time)));
        all
    }

    proptest! {
        #[test]
        fn id_time_ranges_cover_every_added_id_after_merging_and_encoding(
            own in prop::collection::vec(0_u64..300, 0..40),
            other in prop::collection::vec(0_u64..300, 0..40),
        ) {
            let mut times = from_times(own.clone());
            times.merge(&from_times(other.clone()));
            let mut bytes = Vec::new();
            times.encode(&mut bytes);
            let times = IdTimeRanges::decode(&mut bytes.as_slice()).unwrap();
            prop_assert!(own.iter().chain(&other).all(|time| !times.excludes(&id(*time))));
        }
    }

    #[test]
    fn id_time_ranges_exclude_newer_ids_despite_outlier_timestamps() {
        let times = from_times([5, 1 << 47].into_iter().chain((1_000_000..1_010_000).step_by(3)));
        assert!(times.excludes(&id(1_010_001)));
        assert!(!times.excludes(&Uuid::from_u128(9)), "other ids tell no time");
    }
}
