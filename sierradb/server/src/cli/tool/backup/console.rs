//! The output of `backup` and `restore`. The simulator replaces it, so that it can check what an operator is told.

use std::io::Write;

use indicatif::ProgressBar;
use sierradb::backup::Report;

use crate::cli::output::progress_bar;

/// Receives everything that `backup` and `restore` print.
#[doc(hidden)]
pub trait Console: Sync {
    /// The stream for results.
    fn out(&self) -> Box<dyn Write + '_>;

    /// The stream for errors, warnings and progress.
    fn err(&self) -> Box<dyn Write + '_>;

    /// The progress bar. If it is hidden, progress is printed as lines.
    fn bar(&self) -> ProgressBar {
        ProgressBar::hidden()
    }

    /// Receives every report, including those that are not printed.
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

    fn bar(&self) -> ProgressBar {
        progress_bar(100, "{bar:20} {wide_msg}")
    }
}
