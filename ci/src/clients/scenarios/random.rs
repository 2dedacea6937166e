//! The random numbers of the checks that a seed repeats.

use ci::random::mix;

pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(mix(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        mix(self.0)
    }

    pub(super) fn below(&mut self, end: u8) -> u8 {
        u8::try_from(self.next() % u64::from(end)).expect("the remainder is below a u8")
    }

    pub(super) fn one_in(&mut self, count: u8) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        let end = u8::try_from(items.len()).expect("there are few items");
        *items.get(usize::from(self.below(end))).expect("the index is below the length")
    }
}
