//! One bucket: a log, what it holds, and who may append to it.

pub(crate) mod admission;
pub(crate) mod apply;
pub(crate) mod checkpoint;
pub(crate) mod commits;
pub(crate) mod damaged;
pub(crate) mod diagnosis;
mod digest;
pub(crate) mod facts;
pub(crate) mod found_segments;
mod frames;
pub(crate) mod health;
mod identity;
pub(crate) mod log_space;
pub(crate) mod log_writer;
pub(crate) mod open_buckets;
mod overlay;
pub(crate) mod planned;
pub(crate) mod planner;
pub(crate) mod recovery;
pub(crate) mod running;
pub(crate) mod seal;
pub(crate) mod state_file;
#[cfg(test)]
mod testing;
pub(crate) mod verdict;
mod version_check;
pub(crate) mod waiters;
pub(crate) mod walk;
pub(crate) mod witness;
pub(crate) mod writer;
