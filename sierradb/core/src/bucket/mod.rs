//! One bucket: a log, what it holds, and who may append to it.

pub(crate) mod apply;
mod digest;
pub(crate) mod find_event;
pub(crate) mod index_entries;
pub(crate) mod log_writer;
pub(crate) mod open_buckets;
pub(crate) mod running;
pub(crate) mod seal;
pub(crate) mod writer;
