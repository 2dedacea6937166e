//! What operators look at and change while the server runs: slow requests, settings, the log filter, and reloads.

pub(crate) mod log_filter;
pub(crate) mod reload;
pub(crate) mod slow;
pub(crate) mod tuning;
