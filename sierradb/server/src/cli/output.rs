//! Exit codes, error output and progress bars that the subcommands share.

use std::fmt::Display;
use std::io::Write;

use indicatif::{ProgressBar, ProgressStyle};

/// Exit code: the command did its work, or there was nothing to do.
pub(super) const DONE: u8 = 0;
/// Exit code: the command only reported what it would change.
pub(super) const SHOWN: u8 = 1;
/// Exit code: stored data is corrupt.
pub(super) const DAMAGED: u8 = 2;
/// Exit code: the command failed.
pub(super) const FAILED: u8 = 3;

/// Prints an error to stderr and returns [`FAILED`].
pub(super) fn fail(error: impl Display) -> std::io::Result<u8> {
    writeln!(std::io::stderr(), "error: {error}").map(|()| FAILED)
}

/// A progress bar on stderr. It is hidden unless stderr is a terminal.
pub(super) fn progress_bar(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template);
    ProgressBar::new(total).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Prints a line to stderr, above the bar. A closed stderr is ignored, so that it does not stop the work.
pub(super) fn print_above(bar: &ProgressBar, text: &str) {
    bar.suspend(|| writeln!(std::io::stderr(), "{text}").unwrap_or_default());
}
