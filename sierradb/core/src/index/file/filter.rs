//! Binary fuse filters with one-byte fingerprints, which rule out hashes that an index does not contain.
//!
//! A filter is built by the crate `xorf` and stored in our own format: its shape in the footer, and its fingerprints in
//! pages. A hash selects three fingerprints, and is not in the set if their XOR differs from its own fingerprint. The
//! false positive rate is 1 in 256, at about 9.1 bits per hash.

use smallvec::SmallVec;
use xorf::BinaryFuse8;

use super::page::take;

pub(crate) const SHAPE_LEN: usize = 20;

/// A binary fuse filter loaded into memory. It consists of one or more sub-filters (`parts`), which divide the hash
/// space evenly.
#[derive(Debug)]
pub(crate) struct Filter {
    /// For each part: its shape (`None` if it could not be built) and its offset in `fingerprints`.
    parts: SmallVec<(Option<FilterShape>, usize), 1>,
    fingerprints: Vec<u8>,
    /// The number of low hash bits that were dropped when the filter was built.
    ignored_bits: u8,
}

impl Filter {
    /// Assembles a filter. Returns `None` if a shape is invalid or does not match the number of fingerprints.
    pub(crate) fn new(
        shapes: impl IntoIterator<Item = Option<FilterShape>>,
        fingerprints: Vec<u8>,
        ignored_bits: u8,
    ) -> Option<Self> {
        let (mut parts, mut start) = (SmallVec::new(), 0_usize);
        for shape in shapes {
            parts.push((shape, start));
            if let Some(shape) = shape {
                start = start.checked_add(shape.len as usize).filter(|_| shape.is_valid())?;
            }
        }
        (start == fingerprints.len()).then_some(Self { parts, fingerprints, ignored_bits })
    }

    /// Whether `hash` is surely not in the set.
    pub(crate) fn excludes(&self, hash: u64) -> bool {
        let part =
            usize::try_from(hash_range_index(hash, self.parts.len() as u64)).unwrap_or(usize::MAX);
        let Some((Some(shape), start)) = self.parts.get(part) else { return false };
        let fingerprints = self.fingerprints.get(*start..).unwrap_or_default();
        may_contain(shape, fingerprints, hash >> self.ignored_bits) == Some(false)
    }
}

/// Divides the hash space into `count` equal ranges, and returns the index of the range that contains `hash`. Only its
/// upper 32 bits are used.
pub(crate) fn hash_range_index(hash: u64, count: u64) -> u64 {
    (hash >> 32).saturating_mul(count) >> 32
}

/// The parameters needed to query a filter, in addition to its fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FilterShape {
    /// The seed that is mixed into each hash before its fingerprint positions are computed.
    pub(crate) seed: u64,
    /// The number of fingerprints in each segment of the filter's array (unrelated to log segments). A power of two.
    pub(crate) segment_length: u32,
    /// The number of positions available to the first of a hash's three fingerprints.
    pub(crate) segment_count_length: u32,
    /// The total number of fingerprints.
    pub(crate) len: u32,
}

/// The fingerprints to check for one hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FilterProbe {
    /// XOR of the three fingerprints if the hash is in the set.
    pub(crate) fingerprint: u8,
    /// The positions of the three fingerprints, which lie in consecutive filter segments.
    pub(crate) at: [u32; 3],
}

impl FilterShape {
    /// Encodes the seed as u64 and the three lengths as u32. `None` is encoded as zeros.
    pub(crate) fn encode(shape: Option<Self>, out: &mut Vec<u8>) {
        let Some(shape) = shape else { return out.extend([0; SHAPE_LEN]) };
        out.extend(shape.seed.to_le_bytes());
        let lengths = [shape.segment_length, shape.segment_count_length, shape.len];
        out.extend(lengths.into_iter().flat_map(u32::to_le_bytes));
    }

    /// Decodes an optional shape. The outer `None` means that the input is truncated.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Option<Self>> {
        let shape = Self {
            seed: take(bytes).map(u64::from_le_bytes)?,
            segment_length: take(bytes).map(u32::from_le_bytes)?,
            segment_count_length: take(bytes).map(u32::from_le_bytes)?,
            len: take(bytes).map(u32::from_le_bytes)?,
        };
        Some((shape.len > 0).then_some(shape))
    }

    /// Returns the three fingerprint positions to check for `hash`, and their expected XOR. The positions are below
    /// `len` if the shape [`is_valid`](Self::is_valid).
    pub(crate) fn probe(&self, hash: u64) -> FilterProbe {
        let mixed = mix(hash.wrapping_add(self.seed));
        let wide = (u128::from(mixed) * u128::from(self.segment_count_length)) >> 64;
        let first = u32::try_from(wide).unwrap_or(0);
        let second = first.wrapping_add(self.segment_length);
        let third = second.wrapping_add(self.segment_length);
        let mask = self.segment_length.wrapping_sub(1);
        let at = [first, second ^ (low_bits(mixed >> 18) & mask), third ^ (low_bits(mixed) & mask)];
        let [fingerprint, ..] = (mixed ^ (mixed >> 32)).to_le_bytes();
        FilterProbe { fingerprint, at }
    }

    /// Whether every probe stays inside `len` fingerprints.
    pub(crate) fn is_valid(&self) -> bool {
        let needed = u64::from(self.segment_count_length) + 2 * u64::from(self.segment_length);
        self.segment_length.is_power_of_two()
            && self.segment_count_length > 0
            && self.segment_count_length.is_multiple_of(self.segment_length)
            && needed == u64::from(self.len)
    }
}

/// The finalizer of MurmurHash3, by which `xorf` spreads its keys.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    bits = (bits ^ (bits >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    bits ^ (bits >> 33)
}

fn low_bits(bits: u64) -> u32 {
    let [a, b, c, d, ..] = bits.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// Builds a filter over `hashes`, which are sorted and deduplicated in place.
///
/// Returns `None` if there are no hashes or construction fails, in which case lookups must search the index. The same
/// hashes give the same filter on every machine.
pub(crate) fn build(hashes: &mut Vec<u64>) -> Option<(FilterShape, Box<[u8]>)> {
    hashes.sort_unstable();
    hashes.dedup();
    if hashes.is_empty() {
        return None;
    }
    let built = BinaryFuse8::try_from_iterator(hashes.iter().copied()).ok()?;
    let shape = FilterShape {
        seed: built.descriptor.seed,
        segment_length: built.descriptor.segment_length,
        segment_count_length: built.descriptor.segment_count_length,
        len: u32::try_from(built.fingerprints.len()).ok()?,
    };
    // A false negative would give wrong results, so verify that the filter contains every hash.
    let holds = |hash: &u64| may_contain(&shape, &built.fingerprints, *hash) == Some(true);
    (shape.is_valid() && hashes.iter().all(holds)).then_some((shape, built.fingerprints))
}

/// Returns whether the filter may contain `hash`, or `None` if `fingerprints` is too short.
pub(crate) fn may_contain(shape: &FilterShape, fingerprints: &[u8], hash: u64) -> Option<bool> {
    let probe = shape.probe(hash);
    let mut seen = 0;
    for at in probe.at {
        seen ^= fingerprints.get(usize::try_from(at).ok()?)?;
    }
    Some(seen == probe.fingerprint)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sierradb_io::Prng;
    use xorf::Filter as _;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn filter_has_no_false_negatives_and_agrees_with_the_xorf_crate(
            mut hashes in prop::collection::vec(any::<u64>(), 1..2000),
            absent in prop::collection::vec(any::<u64>(), 200),
        ) {
            hashes.extend_from_within(..hashes.len() / 3);
            let (shape, fingerprints) = build(&mut hashes).expect("few hashes always fit");
            prop_assert!(shape.is_valid());
            let theirs = BinaryFuse8::try_from_iterator(hashes.iter().copied()).unwrap();
            for hash in hashes.iter().chain(&absent) {
                let ours = may_contain(&shape, &fingerprints, *hash);
                prop_assert_eq!(ours, Some(theirs.contains(hash)));
            }
            prop_assert!(hashes.iter().all(|hash| theirs.contains(hash)));
        }

        #[test]
        fn filter_with_valid_parameters_probes_only_positions_in_bounds(
            seed: u64,
            bits in 0_u32..20,
            segments in 1_u32..50,
            hash: u64,
        ) {
            let segment_length = 1 << bits;
            let segment_count_length = segments * segment_length;
            let len = segment_count_length + 2 * segment_length;
            let shape = FilterShape { seed, segment_length, segment_count_length, len };
            prop_assert!(shape.is_valid());
            prop_assert!(shape.probe(hash).at.iter().all(|at| *at < len));
        }
    }

    #[test]
    fn building_a_filter_from_no_hashes_returns_none() {
        assert_eq!(build(&mut Vec::new()), None);
    }

    #[test]
    fn filter_false_positive_rate_is_about_one_in_256() {
        let mut prng = Prng::new(3);
        let mut hashes: Vec<u64> = (0..20_000).map(|_| prng.next_u64()).collect();
        let (shape, fingerprints) = build(&mut hashes).unwrap();
        assert!(fingerprints.len() * 8 < hashes.len() * 10, "{} fingerprints", fingerprints.len());
        let passed = (0..100_000)
            .filter(|_| may_contain(&shape, &fingerprints, prng.next_u64()) == Some(true))
            .count();
        assert!((250..550).contains(&passed), "{passed} of 100000");
    }

    #[test]
    fn filter_parameters_and_fingerprints_match_the_pinned_values() {
        let mut hashes: Vec<u64> = (0..10).map(|i| i * 0x0101_0101_0101).collect();
        let (shape, fingerprints) = build(&mut hashes).unwrap();
        assert_eq!((shape.segment_length, shape.segment_count_length, shape.len), (16, 16, 48));
        assert_eq!(crc32c::crc32c(&fingerprints), 1_237_362_691);
        assert_eq!(shape.seed, 10_451_216_379_200_822_465);
    }
}
