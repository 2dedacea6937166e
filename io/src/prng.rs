//! Independent random number generators, selected by component and key. Using one generator more or less often does not
//! change the output of any other.

use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

/// A source of random number generators and of secret bytes.
///
/// # Contract
/// The same root seed, component and key give the same sequence, regardless of how other generators are used. On a real
/// machine, each process has a random root seed. Secrets and unguessable ids must come from `fill_secret`.
pub trait Entropy: Send + Sync {
    /// Returns the random number generator for `component` and `key`. Use a separate generator for each purpose.
    fn stream(&self, component: &'static str, key: u64) -> Prng;

    /// Fills `buf` with unpredictable bytes, for ids and keys. In production, they come from the operating system.
    fn fill_secret(&self, buf: &mut [u8]);
}

/// A xoshiro256++ generator (Blackman and Vigna). It is fast and uniform, but not suitable for secrets.
#[derive(Debug, Clone)]
pub struct Prng(Xoshiro256PlusPlus);

impl Prng {
    /// Creates a generator from a 64-bit seed, which is expanded with SplitMix64.
    pub fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    /// Returns 64 uniformly random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a uniform number below `bound`, or 0 if `bound` is 0. Lemire's multiplication keeps the bias below
    /// `bound / 2^64`.
    pub fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// Returns a uniform number in `low..=high`, or `low` if the range is empty.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        match high.checked_sub(low) {
            Some(u64::MAX) => self.next_u64(),
            Some(span) => low + self.below(span + 1),
            None => low,
        }
    }

    /// Returns true with probability `numerator / denominator`.
    pub fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }

    /// Returns a random item, or `None` if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        let len = u64::try_from(items.len()).unwrap_or(u64::MAX);
        items.get(usize::try_from(self.below(len)).unwrap_or(0))
    }

    /// Fills `buf` with random bytes.
    pub fn fill(&mut self, buf: &mut [u8]) {
        self.0.fill_bytes(buf);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prng_output_for_a_fixed_seed_matches_the_pinned_values() {
        let mut prng = Prng::new(7);
        let drawn: Vec<u64> = (0..3).map(|_| prng.next_u64()).collect();
        assert_eq!(drawn, PINNED, "repros of older releases depend on these numbers");
    }

    #[test]
    fn bounded_random_numbers_support_empty_small_and_full_ranges() {
        let mut prng = Prng::new(1);
        assert_eq!(prng.below(0), 0);
        assert_eq!(prng.below(1), 0);
        assert_eq!(prng.between(5, 4), 5);
        for _ in 0..1_000 {
            assert!((3..=5).contains(&prng.between(3, 5)));
        }
        prng.between(0, u64::MAX);
    }

    const PINNED: [u64; 3] =
        [1_021_219_803_524_665_661, 3_174_977_118_032_272_916, 13_236_943_193_235_544_178];
}
