//! Limits that are constants in production, and that a simulation may lower so that its little data reaches them.

/// A count, size or threshold. Declare it with [`knobs!`](crate::knobs).
///
/// Its value is the same on all machines throughout a simulation. For a value that is computed at run time, or that
/// should differ between calls, use [`Io::knob`](crate::Io::knob).
#[derive(Debug, Clone, Copy)]
#[cfg_attr(
    not(feature = "sim"),
    expect(dead_code, reason = "production uses only the usual value")
)]
pub struct Knob<T> {
    name: &'static str,
    usual: T,
    least: u64,
}

impl<T: Copy + Ord + TryFrom<u64>> Knob<T> {
    /// Creates a knob whose value is between `least` and `usual`.
    pub const fn new(name: &'static str, usual: T, least: u64) -> Self {
        Self { name, usual, least }
    }

    /// Returns the value in production, for deriving other constants.
    pub const fn usual(self) -> T {
        self.usual
    }

    /// Returns the value to use. In a simulation, it may be a small multiple of the least value.
    #[inline]
    pub fn get(self) -> T {
        #[cfg(feature = "sim")]
        if let Some(value) = crate::sim::Knobs::current().lowered_value(self.name, self.least) {
            return T::try_from(value).map_or(self.usual, |it| it.min(self.usual));
        }
        self.usual
    }
}

/// Declares constants of the type [`Knob`], as in `BATCH_EVENTS: usize = 256, least 2;`.
#[macro_export]
macro_rules! knobs {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $usual:expr, least $least:expr;)*) => {$(
        $(#[$doc])*
        pub(crate) const $name: $crate::Knob<$type> = {
            assert!(($least) < ($usual), "the least value must be below the usual one");
            $crate::Knob::new(stringify!($name), $usual, $least)
        };
    )*};
}
