//! Reads that see all that was committed when they began, wherever the events lie.

pub(crate) mod ask;
pub(crate) mod committed;
pub(crate) mod pieces;
mod same_id;
pub(crate) mod watermarks;
