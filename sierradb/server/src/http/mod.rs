//! The HTTP port: `/metrics` for Prometheus, `/livez` and `/readyz`; and traces, which are sent by HTTP.
//!
//! It opens before the data does, so that a long start is not taken for a dead server. Nothing is counted for it alone:
//! a request takes a snapshot of what `INFO` goes by, and the table of metrics says what is shown of that.

#[cfg(not(feature = "http"))]
mod absent;
#[cfg(feature = "http")]
mod encode;
#[cfg(feature = "http")]
mod port;
#[cfg(feature = "http")]
mod slots;
#[cfg(feature = "http")]
mod table;
#[cfg(feature = "http")]
mod traces;

#[cfg(not(feature = "http"))]
pub(crate) use absent::{HttpPort, send_traces};
#[cfg(feature = "http")]
pub(crate) use port::HttpPort;
#[cfg(feature = "http")]
pub use table::{Kind, METRICS, Metric};
#[cfg(feature = "http")]
pub(crate) use traces::send_traces;
