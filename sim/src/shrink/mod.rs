//! Shrinks a failing run to a minimal one that fails with the same signature.

mod minimise;
mod run;

pub use minimise::minimise;
pub use run::{Limits, ShrinkResult, shrink};
