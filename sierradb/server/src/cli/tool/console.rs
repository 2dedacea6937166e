//! An abstraction of the subcommands' stdout and stderr, so that the simulator can capture and check their output.

use std::fmt::Display;
use std::io::Write;

use indicatif::ProgressBar;
use sierradb::backup::Report;

use crate::cli::output::{FAILED, progress_bar};

/// Receives everything that `backup`, `restore`, `ping` and `cluster` print.
#[doc(hidden)]
pub trait Console: Sync {
    /// The stream for results.
    fn out(&self) -> Box<dyn Write + '_>;

    /// The stream for errors, warnings and progress.
    fn err(&self) -> Box<dyn Write + '_>;

    /// A progress bar that counts to 100. If it is hidden, progress is printed as lines.
    fn bar(&self, _template: &str) -> ProgressBar {
        ProgressBar::hidden()
    }

    /// Receives every report of a backup or restore, including those that are not printed.
    fn observe(&self, _report: &Report) {}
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
