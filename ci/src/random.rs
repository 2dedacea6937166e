//! Pseudorandom numbers that a run can repeat.

/// Hashes `draw` to a pseudorandom number with SplitMix64. It is a bijection.
pub fn mix(draw: u64) -> u64 {
    let bits = draw.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
