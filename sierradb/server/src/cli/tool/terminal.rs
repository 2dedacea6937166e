//! The output streams of `ping` and `cluster`, which the simulator replaces with buffers.

use std::fmt::Display;
use std::io::Write;

use indicatif::ProgressBar;

use crate::cli::output::{FAILED, progress_bar};

/// Where a tool prints.
#[doc(hidden)]
pub struct Terminal<'a> {
    pub(super) out: Box<dyn Write + Send + 'a>,
    pub(super) err: Box<dyn Write + Send + 'a>,
    is_captured: bool,
}

impl<'a> Terminal<'a> {
    /// The standard streams of the process.
    pub(super) fn standard() -> Self {
        Self {
            out: Box::new(std::io::stdout()),
            err: Box::new(std::io::stderr()),
            is_captured: false,
        }
    }

    /// Two buffers in place of stdout and stderr.
    pub fn captured(out: &'a mut Vec<u8>, err: &'a mut Vec<u8>) -> Self {
        Self { out: Box::new(out), err: Box::new(err), is_captured: true }
    }

    /// Prints an error and returns [`FAILED`].
    pub(super) fn fail(&mut self, error: impl Display) -> std::io::Result<u8> {
        writeln!(self.err, "error: {error}").map(|()| FAILED)
    }

    /// A progress bar, which is hidden if the output is captured.
    pub(super) fn progress_bar(&self, total: u64, template: &str) -> ProgressBar {
        if self.is_captured { ProgressBar::hidden() } else { progress_bar(total, template) }
    }
}
