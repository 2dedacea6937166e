//! An abstraction of the subcommands' stdout and stderr, so that the simulator can capture and check their output.

use std::fmt::Display;
use std::io::Write;
use std::sync::Arc;

use indicatif::ProgressBar;
use sierradb::backup::Report;
use sierradb_io::Objects;

use crate::cli::output::{FAILED, progress_bar};

/// Receives everything that `backup`, `restore`, `ping` and `cluster` print.
#[doc(hidden)]
pub trait Console: Sync {
    /// Returns the writer for results (stdout).
    fn out(&self) -> Box<dyn Write + '_>;

    /// Returns the writer for errors, warnings and progress (stderr).
    fn err(&self) -> Box<dyn Write + '_>;

    /// Returns a progress bar that runs from 0 to 100. If the bar is hidden, callers print progress as lines instead.
    fn bar(&self, _template: &str) -> ProgressBar {
        ProgressBar::hidden()
    }

    /// Receives every report of a backup or restore, including those that are not printed.
    fn observe(&self, _report: &Report) {}

    /// Returns a simulated object store to use for `s3://` targets.
    fn objects(&self) -> Option<Arc<dyn Objects>> {
        None
    }
}

/// The stdout and stderr of the process.
pub(super) struct Stdio;

impl Console for Stdio {
    fn out(&self) -> Box<dyn Write + '_> {
        Box::new(std::io::stdout().lock())
    }

    fn err(&self) -> Box<dyn Write + '_> {
        Box::new(std::io::stderr().lock())
    }

    fn bar(&self, template: &str) -> ProgressBar {
        progress_bar(100, template)
    }
}

/// Prints an error and returns [`FAILED`].
pub(super) fn fail(console: &dyn Console, error: impl Display) -> std::io::Result<u8> {
    writeln!(console.err(), "error: {error}").map(|()| FAILED)
}
