//! Chooses the values of all [`Knob`](crate::Knob)s for one simulation.
//!
//! The choice belongs to the simulation's thread, because much of the code that uses a limit has no `Io` in reach.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64_with_seed;

thread_local! {
    static CURRENT: Cell<Knobs> = const { Cell::new(Knobs::Usual) };
}

/// Which knobs a simulation lowers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knobs {
    /// All knobs have their production values.
    Usual,
    /// This seed selects a quarter of the knobs, and gives each a small multiple of its least value.
    Mixed(u64),
    /// All knobs have their least values. This includes `Io::knob` on the machines that vary it.
    Least,
}

/// Restores the earlier choice, even after a panic.
struct RestoreGuard(Knobs);

impl Knobs {
    /// Returns the choice of the simulation on this thread.
    pub fn current() -> Self {
        CURRENT.get()
    }

    /// Runs `simulation` with this choice.
    pub fn apply_during<T>(self, simulation: impl FnOnce() -> T) -> T {
        let _restore = RestoreGuard(CURRENT.replace(self));
        simulation()
    }

    /// Returns the value of the knob `name`, unless it keeps its usual one.
    pub(crate) fn lowered_value(self, name: &str, least: u64) -> Option<u64> {
        match self {
            Self::Usual => None,
            Self::Mixed(seed) => {
                let factor = 1 + xxh3_64_with_seed(name.as_bytes(), seed) % 16;
                (factor <= 4).then_some(least * factor)
            }
            Self::Least => Some(least),
        }
    }
}

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    crate::knobs! {
        BATCH: u8 = 250, least 100;
    }

    #[test]
    fn a_knob_stays_between_its_least_and_its_usual_value() {
        let values: BTreeSet<_> =
            (0..200).map(|seed| Knobs::Mixed(seed).apply_during(|| BATCH.get())).collect();
        assert_eq!(values, BTreeSet::from([100, 200, 250]));
        assert_eq!(Knobs::Least.apply_during(|| BATCH.get()), 100);
    }

    #[test]
    fn a_simulation_that_panics_does_not_affect_the_next_one() {
        assert!(
            std::panic::catch_unwind(|| Knobs::Least.apply_during(|| panic!("a bug"))).is_err()
        );
        assert_eq!(BATCH.get(), 250);
    }
}
