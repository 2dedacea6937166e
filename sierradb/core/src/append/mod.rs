//! The append path before the disk: admission, validation, numbering and the clients that wait.

pub(crate) mod admission;
pub(crate) mod commits;
pub(crate) mod frames;
pub(crate) mod health;
pub(crate) mod idempotency;
pub(crate) mod overlay;
pub(crate) mod planned;
pub(crate) mod planner;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod version_check;
pub(crate) mod waiters;
