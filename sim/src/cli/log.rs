//! Prints the logs of simulated programs, with the machine and the simulated time.

use std::fmt;

use sierradb_io::sim::last_polled;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Prefixes log lines with the simulated time in milliseconds and the machine number.
struct SimTimeFormat;

impl FormatTime for SimTimeFormat {
    fn format_time(&self, out: &mut Writer<'_>) -> fmt::Result {
        let (host, time) = last_polled();
        write!(out, "{:>10.3}ms n{host}", time.as_secs_f64() * 1_000.0)
    }
}

/// Parses a log filter. The result is boxed because the type is large.
pub(super) fn parse_filter(text: &str) -> Result<Box<EnvFilter>, ParseError> {
    text.parse().map(Box::new)
}

/// Installs a subscriber that prints the logs to stderr.
pub(super) fn print_logs(filter: EnvFilter) {
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimTimeFormat);
    logs.with_ansi(false).with_writer(std::io::stderr).init();
}
