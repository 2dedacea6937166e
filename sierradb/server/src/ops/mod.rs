//! State that operators inspect or change while the server runs.
//!
//! [`slow`] keeps the entries of `SLOWLOG` and `LATENCY`. [`tuning`] holds the settings that `CONFIG SET` can change, and
//! [`log_filter`] validates the setting `log`. [`reload`] re-reads the TLS files and the users file on SIGHUP.
//!
//! Invariants:
//! - Nothing here is persisted: a restart empties the slow log and reverts `CONFIG SET`.
//! - A reload that fails keeps the previous certificates or users.

pub(crate) mod log_filter;
pub(crate) mod reload;
pub(crate) mod slow;
pub(crate) mod tuning;
