//! Log lines: `TIME LEVEL target: message field=value …`, one per line, coloured on a terminal only.

use std::fmt;
use std::io::{IsTerminal, Write as _};
use std::sync::Arc;

use sierradb_io::os::LogOutput;
use sierradb_protocol::escape_controls;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;

use crate::base::config::ConfigError;
use crate::base::log_filter;

/// The target under which [`log_fatal`] logs.
const FATAL_TARGET: &str = "sierradb";

/// Whether log lines begin with a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampMode {
    /// Lines begin with the UTC time, as in `2026-01-31T12:00:00.000000Z`.
    Written,
    /// Lines have no timestamp, because the log collector adds one.
    LeftOut,
}

/// Starts logging to stdout with `filter`. Messages from libp2p below warning level are hidden unless the filter names
/// libp2p. Later calls in the same process have no effect.
///
/// # Errors
/// Fails with [`ConfigError`] if `filter` is invalid.
pub fn start(filter: &str, times: TimestampMode) -> Result<LogControl, ConfigError> {
    let names_libp2p = filter.contains("libp2p");
    let filter = parse_filter(filter)?;
    // libp2p logs every connection and address that it tries, so show only its warnings and errors.
    let is_shown = move |meta: &Metadata<'_>| {
        names_libp2p || *meta.level() <= Level::WARN || !meta.target().starts_with("libp2p")
    };
    let output = LogOutput::stdout();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(std::io::stdout().is_terminal())
        .event_format(LineFormatter { times })
        .with_writer(move || output.clone())
        .with_filter_reloading();
    let handle = builder.reload_handle();
    let reload = move |filter| handle.reload(filter).map_err(|gone| ConfigError(gone.to_string()));
    let subscriber = builder.finish().with(filter_fn(is_shown));
    // This fails if logging was already started, as happens in tests. The first subscriber then remains in use.
    drop(tracing::subscriber::set_global_default(subscriber));
    Ok(LogControl(Arc::new(reload)))
}

/// Reports why the server failed to start. Falls back to stderr if the log filter hides errors, because an exit code
/// alone explains nothing.
pub fn log_fatal(text: &str) {
    if tracing::enabled!(target: FATAL_TARGET, Level::ERROR) {
        tracing::error!(target: FATAL_TARGET, "{text}");
    } else {
        // If stderr is closed, there is nowhere left to report the error.
        drop(writeln!(std::io::stderr(), "ERROR sierradb: {}", escape_controls(text)));
    }
}

/// Changes what is logged while the process runs.
#[derive(Clone)]
pub struct LogControl(Arc<dyn Fn(EnvFilter) -> Result<(), ConfigError> + Send + Sync>);

impl LogControl {
    /// Replaces the log filter.
    ///
    /// # Errors
    /// Fails with [`ConfigError`] if `filter` is invalid. The current filter then stays in effect.
    pub fn set_filter(&self, filter: &str) -> Result<(), ConfigError> {
        (self.0)(parse_filter(filter)?)
    }
}

impl fmt::Debug for LogControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogControl").finish_non_exhaustive()
    }
}

fn parse_filter(filter: &str) -> Result<EnvFilter, ConfigError> {
    let filter = log_filter::normalize(filter)?;
    if log_filter::hides_everything(&filter) {
        // Warn on stderr, because this filter would hide a logged warning. A failed write is ignored.
        drop(writeln!(
            std::io::stderr(),
            "WARN sierradb: the log filter '{filter}' hides all SierraDB messages; add a level, as in 'info,{filter}'"
        ));
    }
    Ok(EnvFilter::new(filter))
}

#[derive(Debug, Clone, Copy)]
struct LineFormatter {
    times: TimestampMode,
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let meta = event.metadata();
        if self.times == TimestampMode::Written {
            SystemTime.format_time(&mut writer)?;
            writer.write_char(' ')?;
        }
        let (on, off) = if writer.has_ansi_escapes() {
            (level_colour(*meta.level()), "\x1b[0m")
        } else {
            ("", "")
        };
        write!(writer, "{on}{}{off} {}: ", meta.level(), meta.target())?;
        let mut fields = String::new();
        context.field_format().format_fields(Writer::new(&mut fields), event)?;
        // Only the reason for a failed start has several lines: it can show a part of the configuration file.
        if meta.target() == FATAL_TARGET && *meta.level() == Level::ERROR {
            return fields
                .lines()
                .try_for_each(|line| writeln!(writer, "{}", escape_controls(line)));
        }
        writeln!(writer, "{}", escape_controls(&fields))
    }
}

fn level_colour(level: Level) -> &'static str {
    match level {
        Level::ERROR => "\x1b[31m",
        Level::WARN => "\x1b[33m",
        Level::INFO => "\x1b[32m",
        Level::DEBUG => "\x1b[34m",
        Level::TRACE => "\x1b[35m",
    }
}
