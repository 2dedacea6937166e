//! The HTTP port (`/metrics`, `/livez`, `/readyz`), and the export of traces over HTTP.
//!
//! `port` serves one request per connection, and `slots` limits the connections. For a scrape, `metric_table` takes a snapshot of the
//! counters that `INFO` also uses and defines each metric, and `encode` formats the result. `traces` sends the slow log to an
//! OpenTelemetry collector. Without the feature `http`, `disabled` provides stubs.
//!
//! Invariants:
//! - The port opens before recovery, so that a long startup is not mistaken for a dead server.
//! - A health check never waits for idle connections, and only one snapshot is taken at a time.
//! - The port has no authentication, so it never shows events.

#[cfg(not(feature = "http"))]
mod disabled;
#[cfg(feature = "http")]
mod encode;
#[cfg(feature = "http")]
mod metric_table;
#[cfg(feature = "http")]
mod port;
#[cfg(feature = "http")]
mod slots;
#[cfg(feature = "http")]
mod traces;

#[cfg(not(feature = "http"))]
pub(crate) use disabled::{HttpPort, send_traces};
#[cfg(feature = "http")]
pub use metric_table::{Kind, METRICS, Metric};
#[cfg(feature = "http")]
pub(crate) use port::HttpPort;
#[cfg(feature = "http")]
pub(crate) use traces::send_traces;
