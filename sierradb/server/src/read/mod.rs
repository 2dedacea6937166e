//! Reads events and encodes them as replies, within the memory that a [`meter`] allows.

pub(crate) mod ahead;
pub(crate) mod batch;
pub(crate) mod list;
pub(crate) mod merge;
pub(crate) mod meter;
pub(crate) mod ordered;
pub(crate) mod page;
pub(crate) mod passed;
pub(crate) mod pull;
pub(crate) mod scan;
pub(crate) mod search;
pub(crate) mod starts;
pub(crate) mod times;
