//! The caches between the files and their readers.

pub(crate) mod block_cache;
pub(crate) mod fetch;
pub(crate) mod opened;
#[cfg(test)]
pub(crate) mod testing;
