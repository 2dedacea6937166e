//! Startup of one bucket: replays the log and classifies how it ends.

pub(crate) mod diagnosis;
pub(crate) mod found_segments;
pub(crate) mod open;
pub(crate) mod replay;
pub(crate) mod tail_scan;
pub(crate) mod terms;
pub(crate) mod verdict;
