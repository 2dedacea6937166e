//! An abstraction of the subcommands' stdout and stderr, so that the simulator can capture and check their output.

use std::fmt::Display;
use std::io::Write;
use std::sync::Arc;

use indicatif::ProgressBar;
use sierradb::backup::Report;
use sierradb_io::Objects;
use sierradb_protocol::escape_controls;

use crate::cli::output::{EXIT_FAILED, progress_bar, stderr, stdout};

/// Receives everything that `backup`, `restore`, `dump`, `import`, `ping` and `cluster` print.
pub trait ToolOutput: Sync {
    /// Returns the writer for results (stdout).
    fn stdout(&self) -> Box<dyn Write + '_>;

    /// Returns the writer for errors, warnings and progress (stderr).
    fn stderr(&self) -> Box<dyn Write + '_>;

    /// Returns a progress bar that runs from 0 to 100. If the bar is hidden, callers print progress as lines instead.
    fn progress_bar(&self, _template: &str) -> ProgressBar {
        ProgressBar::hidden()
    }

    /// Receives every report of a backup or restore, including those that are not printed.
    fn on_report(&self, _report: &Report) {}

    /// Returns a simulated object store to use for `s3://` targets.
    fn object_store(&self) -> Option<Arc<dyn Objects>> {
        None
    }
}

pub(super) struct Stdio;

impl ToolOutput for Stdio {
    fn stdout(&self) -> Box<dyn Write + '_> {
        Box::new(stdout())
    }

    fn stderr(&self) -> Box<dyn Write + '_> {
        Box::new(stderr())
    }

    fn progress_bar(&self, template: &str) -> ProgressBar {
        progress_bar(100, template)
    }
}

pub(super) fn fail(console: &dyn ToolOutput, error: impl Display) -> std::io::Result<u8> {
    writeln!(console.stderr(), "error: {error}").map(|()| EXIT_FAILED)
}

/// Prints `text` as one line to stderr, above the bar. A closed stderr is ignored, so that it does not stop the work.
pub(super) fn print_above_bar(console: &dyn ToolOutput, bar: &ProgressBar, text: &str) {
    bar.suspend(|| writeln!(console.stderr(), "{}", escape_controls(text)).unwrap_or_default());
}
