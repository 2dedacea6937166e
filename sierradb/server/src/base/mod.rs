//! The lowest layer: settings, limits, errors, logging, and the counters and records to which all other layers write.

pub(crate) mod blocking;
pub(crate) mod clients;
pub(crate) mod compute;
pub mod config;
pub(crate) mod debug;
pub(crate) mod errors;
pub(crate) mod event;
pub(crate) mod filters;
pub(crate) mod host;
pub(crate) mod ids;
pub(crate) mod knobs;
pub mod limits;
pub(crate) mod log_filter;
pub mod logging;
pub(crate) mod metrics;
pub(crate) mod mutex;
pub(crate) mod paths;
pub(crate) mod prose;
pub(crate) mod slow;
pub(crate) mod start_error;
pub mod stop;
pub(crate) mod tuning;
pub(crate) mod users_error;
