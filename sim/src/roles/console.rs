//! Captures the text that a command-line tool prints.

use std::io::Write;
use std::sync::{Mutex, PoisonError};

use sierradb_server::tool::ToolOutput;

#[derive(Default)]
pub(super) struct OutputBuffers {
    out: CapturedText,
    err: CapturedText,
}

impl OutputBuffers {
    /// Returns stdout and stderr.
    pub(super) fn into_texts(self) -> [String; 2] {
        [self.out, self.err].map(|it| it.text())
    }
}

impl ToolOutput for OutputBuffers {
    fn stdout(&self) -> Box<dyn Write + '_> {
        Box::new(&self.out)
    }

    fn stderr(&self) -> Box<dyn Write + '_> {
        Box::new(&self.err)
    }
}

/// The stdout or stderr of a tool.
#[derive(Debug, Default)]
pub(super) struct CapturedText(Mutex<String>);

impl CapturedText {
    pub(super) fn text(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Write for &CapturedText {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) += &String::from_utf8_lossy(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
