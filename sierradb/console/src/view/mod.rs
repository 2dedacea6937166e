//! The markup that pages share.

pub(crate) mod chart;
pub(crate) mod format;
pub(crate) mod frame;
pub(crate) mod parts;
