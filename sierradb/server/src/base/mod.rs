//! The lowest layer: settings, limits, errors, logging, and the counters and records to which all other layers write.

pub(crate) mod blocking;
pub(crate) mod clients;
pub(crate) mod compute;
pub mod config;
pub(crate) mod debug;
pub(crate) mod errors;
pub(crate) mod event_view;
pub(crate) mod filter_budget;
pub(crate) mod ids;
pub(crate) mod knobs;
pub mod limits;
pub(crate) mod log_filter;
pub mod logging;
pub(crate) mod lost_replies;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod mutex;
pub(crate) mod path_checks;
pub(crate) mod process_usage;
pub(crate) mod reply_fields;
pub(crate) mod runtime_settings;
pub mod signals;
pub(crate) mod slow_log;
pub(crate) mod start_error;
pub(crate) mod users_error;
