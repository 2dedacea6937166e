//! Numeric conversions that avoid `as`.

/// Converts a file length or offset to `usize`. Simulated files fit in memory on all supported targets.
pub(crate) fn to_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

pub(crate) fn to_u64(value: usize) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Derives a new seed from `seed` and `number`, with SplitMix64's finalizer.
pub(crate) const fn mix_seed(seed: u64, number: u64) -> u64 {
    let mut z = seed
        .rotate_left(25)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15)
        .wrapping_add(number.wrapping_mul(0xD6E8_FEB8_6659_FD93))
        .wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Maps a hash to a number below `bound`, or to 0 if `bound` is 0.
pub(crate) fn hash_below(hash: u64, bound: u64) -> u64 {
    u64::try_from((u128::from(hash) * u128::from(bound)) >> 64).unwrap_or(0)
}

pub(crate) fn len_u64(data: &[u8]) -> u64 {
    to_u64(data.len())
}
