//! Hooks for the simulator: coverage marks, injected delays, randomized limits, deliberate bugs and trace events.

use std::any::Any;
use std::fmt;

use crate::Fut;

/// A named place in the code. Make it with [`site!`](crate::site).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site(&'static str);

impl Site {
    /// Creates a site with a name such as `recovery.torn_tail_zeroed`.
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }

    /// Returns the site's name.
    pub const fn name(self) -> &'static str {
        self.0
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// Names a code location for `Io::mark`, `Io::chaos` or `Io::knob`, as in `io.mark(site!("segment.roll"))`.
#[macro_export]
macro_rules! site {
    ($name:literal) => {
        const { $crate::Site::new($name) }
    };
}

/// Evaluates to whether a deliberate bug is enabled, which requires the feature `mutants` and a probe that selects it.
///
/// `if mutant!(io, skip_dir_sync) { … }`
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant {
    ($io:expr, $name:ident) => {
        $io.mutant(concat!("mutant/", stringify!($name)))
    };
}

/// Evaluates to whether a deliberate bug is enabled. Without the feature `mutants`, as in production, it is the
/// constant `false`.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($io:expr, $name:ident) => {{
        let _: &$crate::Io = &$io;
        false
    }};
}

/// Stores whether a deliberate bug is enabled, for code without access to an [`Io`](crate::Io). Create it with
/// [`mutant_flag!`](crate::mutant_flag). Without the feature `mutants`, it is zero-sized and always off.
#[derive(Debug, Clone, Copy, Default)]
pub struct MutantFlag {
    #[cfg(feature = "mutants")]
    is_on: bool,
}

impl MutantFlag {
    /// Creates a flag. `is_on` is ignored without the feature `mutants`.
    #[inline]
    pub const fn new(is_on: bool) -> Self {
        #[cfg(not(feature = "mutants"))]
        let _ = is_on;
        Self {
            #[cfg(feature = "mutants")]
            is_on,
        }
    }

    /// Returns whether the deliberate bug that this flag represents is enabled.
    #[inline]
    pub const fn is_on(self) -> bool {
        #[cfg(feature = "mutants")]
        return self.is_on;
        #[cfg(not(feature = "mutants"))]
        false
    }
}

/// Captures whether a deliberate bug is enabled in a `MutantFlag`: `trusts: mutant_flag!(io, no_body_crc)`.
#[macro_export]
macro_rules! mutant_flag {
    ($io:expr, $name:ident) => {
        $crate::MutantFlag::new($crate::mutant!($io, $name))
    };
}

/// The hooks through which the simulator observes and perturbs the product.
///
/// A probe provides coverage marks, unusual values for sizes and timeouts (`Io::knob`), delays at race-prone points
/// (`Io::chaos`), deliberate bugs and trace events. There is no probe in production.
pub trait Probe: Send + Sync {
    /// Records that a rare branch was reached.
    fn mark(&self, site: Site);

    /// May yield or sleep at a race-prone point, depending on the seed.
    fn chaos(&self, site: Site) -> Fut<'_, ()>;

    /// Returns the value of a size or timeout: `usual`, or an unusual value of at least `min`.
    fn knob(&self, site: Site, usual: u64, min: u64) -> u64;

    /// Whether the deliberate bug `name` (with its `mutant/` prefix) is on in this run.
    fn mutant(&self, name: &'static str) -> bool;

    /// Records an event for the trace and the checkers.
    fn event(&self, kind: &'static str, fields: &[(&'static str, u64)]);

    /// Whether the product should compare its derived state with the source of that state.
    fn recomputes(&self) -> bool {
        false
    }

    /// Returns this machine's log `number` as the simulator decodes it, in a type that the store defines. Reading takes
    /// no simulated time but much real time, so most calls of a busy `site` return `None`.
    fn log(&self, _site: Site, _number: u16) -> Option<Box<dyn Any>> {
        None
    }
}
