//! What all layers use: the errors of requests, shared limits, and the clock, randomness and tasks.

pub(crate) mod error;
pub(crate) mod limits;
pub(crate) mod sync;
pub(crate) mod system;
