//! Lays out the collected index entries, filters and offset lists on pages.

use super::build::BuildError;
use super::filter::{self, FilterShape};
use super::page::{Extent, PageWriter, Section};
use super::postings;

/// Writes entries that share a hash prefix. Starts a new page first if they do not all fit into the current page.
pub(crate) fn put_prefix_group<const N: usize>(
    writer: &mut PageWriter,
    fences: &mut Vec<u32>,
    entries: impl ExactSizeIterator<Item = (u32, [u8; N])>,
) {
    if !writer.has_room(entries.len()) {
        writer.close_page();
    }
    for (prefix, entry) in entries {
        if writer.at_page_start() {
            fences.push(prefix);
        }
        writer.put_entry(&entry);
    }
}

/// Packs an event entry: the hash in the high bits, and the offset in the low `offset_bits`.
pub(crate) fn pack_entry(hash: u64, offset_units: u32, offset_bits: u8) -> u64 {
    hash >> offset_bits << offset_bits | u64::from(offset_units)
}

pub(crate) fn hash_prefix(hash: u64) -> u32 {
    let [.., a, b, c, d] = hash.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// The target number of entries per sort bucket, small enough to stay in the CPU cache.
const SORT_BUCKET_LEN: usize = 64;
/// The maximum number of hash bits used for bucketing. Scattering into more buckets costs more than it saves.
const MAX_BUCKET_BITS: u32 = 13;

/// Sorts (hash, offset) pairs. Hashes are uniformly distributed, so a first pass scatters them by their upper bits into
/// buckets of about 64 entries, and each bucket is then sorted by comparison.
pub(crate) fn sorted_by_hash(entries: impl Iterator<Item = (u64, u32)> + Clone) -> Vec<(u64, u32)> {
    let count = entries.clone().count();
    let bits = (count / SORT_BUCKET_LEN).max(1).ilog2().clamp(1, MAX_BUCKET_BITS);
    let part_of = |hash: u64| usize::try_from(hash >> (u64::BITS - bits)).unwrap_or(0);
    let mut places = vec![0_usize; 1 << bits];
    for (hash, _) in entries.clone() {
        if let Some(count) = places.get_mut(part_of(hash)) {
            *count += 1;
        }
    }
    let mut end = 0;
    for place in &mut places {
        end += std::mem::replace(place, end);
    }
    let mut sorted = vec![(0, 0); count];
    for entry in entries {
        let Some(place) = places.get_mut(part_of(entry.0)) else { continue };
        if let Some(slot) = sorted.get_mut(*place) {
            *slot = entry;
        }
        *place += 1;
    }
    let mut rest = sorted.as_mut_slice();
    let mut start = 0;
    for end in places {
        let (part, behind) = rest.split_at_mut(end - start);
        part.sort_unstable();
        (rest, start) = (behind, end);
    }
    sorted
}

/// Writes a filter over `hashes`. The section is empty if no filter can be built.
pub(crate) fn put_filter(
    writer: &mut PageWriter,
    section: Section,
    mut hashes: Vec<u64>,
) -> (Option<FilterShape>, Extent) {
    let built = filter::build(&mut hashes);
    drop(hashes);
    writer.begin_section(section);
    let shape = built.map(|(shape, fingerprints)| {
        writer.put_bytes(&fingerprints);
        shape
    });
    (shape, writer.end_section())
}

/// The frame offsets of all events, grouped by stream or by partition. Within a group, the offsets are in log order.
pub(crate) struct OffsetLists {
    offsets: Vec<u32>,
    /// End of each group in `offsets`.
    ends: Vec<u32>,
}

impl OffsetLists {
    pub(crate) fn new(counts: &[u32], groups: impl Iterator<Item = u32>, offsets: &[u32]) -> Self {
        let mut next: Vec<u32> = Vec::with_capacity(counts.len());
        let mut sum = 0_u32;
        for count in counts {
            next.push(sum);
            sum = sum.saturating_add(*count);
        }
        let mut sorted = vec![0; offsets.len()];
        for (group, offset) in groups.zip(offsets) {
            let place = usize::try_from(group).ok().and_then(|group| next.get_mut(group));
            let Some(place) = place else { continue };
            if let Some(slot) = usize::try_from(*place).ok().and_then(|at| sorted.get_mut(at)) {
                *slot = *offset;
            }
            *place = place.saturating_add(1);
        }
        Self { offsets: sorted, ends: next }
    }

    /// Writes the offset list of each group (stream or partition) in `order`. Returns the byte position of each list
    /// within the section.
    pub(crate) fn put(
        &self,
        writer: &mut PageWriter,
        order: impl Iterator<Item = u32>,
    ) -> Result<Vec<u32>, BuildError> {
        let too_many = BuildError::TooMany { what: "postings" };
        let mut starts = Vec::with_capacity(self.ends.len());
        let (mut start, mut list) = (0_u32, Vec::new());
        for group in order {
            list.clear();
            let offsets = self.group(group).ok_or(too_many)?;
            postings::encode(offsets, &mut list).ok_or(too_many)?;
            writer.put_bytes(&list);
            starts.push(start);
            let len = u32::try_from(list.len()).map_err(|_| too_many)?;
            start = start.checked_add(len).ok_or(too_many)?;
        }
        Ok(starts)
    }

    fn group(&self, group: u32) -> Option<&[u32]> {
        let group = usize::try_from(group).ok()?;
        let end = usize::try_from(*self.ends.get(group)?).ok()?;
        let start = group.checked_sub(1).and_then(|before| self.ends.get(before)).copied();
        self.offsets.get(usize::try_from(start.unwrap_or(0)).ok()?..end)
    }
}

/// Finds streams by hash: open addressing over stream numbers, 8 to 16 bytes per stream. It keeps 32 bits of each
/// hash; the caller compares the rest.
#[derive(Default)]
pub(crate) struct StreamTable {
    /// Each slot holds the low hash bits and the stream number + 1, or 0 if free. The length is a power of two, and at
    /// most half of the slots are used.
    slots: Vec<(u32, u32)>,
    taken: usize,
}

impl StreamTable {
    /// Returns the stream number in the first slot that `hash` probes.
    pub(crate) fn first_candidate(&self, hash: u64) -> Option<u32> {
        self.slots.get(self.home_slot(low_bits(hash)))?.1.checked_sub(1)
    }

    /// Returns the number of the first stream with this hash for which `is_it` returns `true`.
    pub(crate) fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let tag = low_bits(hash);
        let mut at = self.home_slot(tag);
        loop {
            let &(found, number) = self.slots.get(at)?;
            let number = number.checked_sub(1)?;
            if found == tag && is_it(number) {
                return Some(number);
            }
            at = self.next_slot(at);
        }
    }

    /// Adds a stream that [`StreamTable::find`] did not find. Numbers are below `u32::MAX`.
    pub(crate) fn insert(&mut self, hash: u64, number: u32) {
        if (self.taken + 1) * 2 > self.slots.len() {
            let larger = vec![(0, 0); (self.slots.len() * 2).max(64)];
            for (tag, number) in std::mem::replace(&mut self.slots, larger) {
                if number != 0 {
                    self.insert_slot(tag, number);
                }
            }
        }
        self.insert_slot(low_bits(hash), number.saturating_add(1));
        self.taken += 1;
    }

    fn insert_slot(&mut self, tag: u32, entry: u32) {
        let mut at = self.home_slot(tag);
        while self.slots.get(at).is_some_and(|(_, entry)| *entry != 0) {
            at = self.next_slot(at);
        }
        if let Some(slot) = self.slots.get_mut(at) {
            *slot = (tag, entry);
        }
    }

    fn home_slot(&self, tag: u32) -> usize {
        usize::try_from(tag).unwrap_or(0) & self.slots.len().wrapping_sub(1)
    }

    fn next_slot(&self, at: usize) -> usize {
        (at + 1) & self.slots.len().wrapping_sub(1)
    }
}

fn low_bits(hash: u64) -> u32 {
    let [a, b, c, d, ..] = hash.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sierradb_io::sim::search_size;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(search_size(32, 256)))]
        #[test]
        fn sorted_by_hash_sorts_correctly_for_any_hash_distribution(
            entries in prop::collection::vec(
                (prop_oneof![any::<u64>(), 0_u64..9, (0_u64..300).prop_map(|high| high << 55)], 0_u32..9),
                0..3000,
            ),
        ) {
            let mut expected = entries.clone();
            expected.sort_unstable();
            prop_assert_eq!(sorted_by_hash(entries.into_iter()), expected);
        }
    }
}
