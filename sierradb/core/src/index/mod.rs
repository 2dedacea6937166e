//! Look-up: event id → frame, stream version → frame, partition sequence → frame, for the active segment in memory
//! and for sealed ones in `.idx` files, of which neighbours are merged into [runs](run).

pub(crate) mod file;
pub(crate) mod lookup;
pub(crate) mod memory;
#[cfg(test)]
mod testing;
