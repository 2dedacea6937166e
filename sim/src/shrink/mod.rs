//! Shrinks a failing run to a minimal one that fails with the same signature.

mod minimise;
mod run;
mod shrinker;

pub use minimise::minimise;
pub(crate) use shrinker::Shrinker;
pub use shrinker::shrink;
