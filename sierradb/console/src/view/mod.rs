//! The markup that pages share.

pub(crate) mod chart;
pub(crate) mod components;
pub(crate) mod format;
pub(crate) mod layout;
