//! Writes the lines of a dump so that an unfinished dump cannot be taken for a complete one.
//!
//! Each line has its number, and says whether it is the last one, so that `import` notices missing lines. These marks are
//! fields of every line, because extra lines and rare fields disturb the programs that count lines or infer columns.
//!
//! Those programs ignore the marks. So until the dump has succeeded, its output ends with the opening brace of the next
//! line, which is invalid JSON. A dump that fails completes that line with the reason.
//!
//! A transaction is written only when it is known to be complete: when the next one begins, or when the dump succeeds.

use std::io::{IsTerminal, Write, stdout};

use rustix::fs::{FileType, SeekFrom, fstat, ftruncate, seek, tell};
use sierradb_protocol::escape_controls;
use uuid::Uuid;

use crate::base::debug::json_line::JsonLine;
use crate::cli::tool::ToolOutput;
use crate::cli::tool::dump::{AFTER_FIELD, Predecessor};

/// The only field of the last line of a failed dump. Its value is the reason.
pub(in crate::cli::tool) const FAILURE_FIELD: &str = "dump_failed";

/// The field with the number of a line within its dump, from 1.
pub(in crate::cli::tool) const NUMBER_FIELD: &str = "dump_line";

/// The field that is true only in the last line of a successful dump.
pub(in crate::cli::tool) const END_FIELD: &str = "dump_end";

/// The field of the first line that has the key rule of the database.
pub(in crate::cli::tool) const KEY_RULE_FIELD: &str = "key_rule";

/// Complete transactions are written once they take this many bytes.
const BUFFER_BYTES: usize = 32 << 10;

/// The largest write that a pipe takes completely or not at all (`PIPE_BUF`).
const PIPE_WRITE_BYTES: usize = if cfg!(target_os = "linux") { 4_096 } else { 512 };

/// The buffered stdout of a dump.
pub(super) struct Printer<'a> {
    /// Takes the place of the process's stdout.
    capture: Option<&'a dyn ToolOutput>,
    target: OutputKind,
    /// The text that has not been written yet.
    buffer: Vec<u8>,
    /// The offset in `buffer` at which the current transaction begins.
    complete_len: usize,
    transaction: Option<Uuid>,
    /// Whether the opening brace with which `buffer` begins has been written.
    is_brace_written: bool,
    /// The number of the last line, which is always still in `buffer`.
    number: u64,
    /// The length of the marks with which that line ends.
    marks_len: usize,
    pub(super) key_rule: Option<String>,
    pub(super) predecessor: Option<Predecessor>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputKind {
    File,
    Pipe,
    /// A person reads the output and the errors together, so a failure needs no line of its own.
    Terminal,
}

impl<'a> Printer<'a> {
    pub(super) fn new() -> Self {
        let target = match fstat(stdout()).map(|it| FileType::from_raw_mode(it.st_mode)) {
            Ok(FileType::RegularFile) => OutputKind::File,
            _ if stdout().is_terminal() => OutputKind::Terminal,
            _ => OutputKind::Pipe,
        };
        Self::with_target(target, None)
    }

    pub(super) fn captured(console: &'a dyn ToolOutput) -> Self {
        Self::with_target(OutputKind::Pipe, Some(console))
    }

    fn with_target(target: OutputKind, capture: Option<&'a dyn ToolOutput>) -> Self {
        let buffer = Vec::new();
        Self {
            capture,
            target,
            buffer,
            complete_len: 0,
            transaction: None,
            is_brace_written: false,
            number: 0,
            marks_len: 0,
            key_rule: None,
            predecessor: None,
        }
    }

    /// Adds a JSON object as a line. `transaction` is `None` if the line is not an event.
    pub(super) fn print(
        &mut self,
        mut line: JsonLine,
        transaction: Option<Uuid>,
    ) -> std::io::Result<()> {
        if transaction.is_none() || transaction != self.transaction {
            (self.complete_len, self.transaction) = (self.buffer.len(), transaction);
        }
        if let Some(rule) = self.key_rule.take() {
            line.text(KEY_RULE_FIELD, &rule);
        }
        if let Some(event) = self.predecessor.take() {
            line.text(AFTER_FIELD, &event.to_string());
        }
        self.push(line);
        // The marks take the place of the closing brace and the line feed.
        (self.number, self.marks_len) = (self.number + 1, 2);
        self.set_marks(false)?;
        if self.complete_len >= BUFFER_BYTES || !self.is_brace_written {
            let with_brace = self.target != OutputKind::Terminal;
            self.write_until(self.complete_len + usize::from(with_brace))?;
            self.buffer.drain(..std::mem::take(&mut self.complete_len));
            self.is_brace_written = with_brace;
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.number == 0
    }

    /// Skips a number before the last line, so that `import` notices that events are missing.
    pub(super) fn mark_gap(&mut self) {
        self.number += u64::from(!self.is_empty());
    }

    /// Writes the rest of a successful dump.
    pub(super) fn finish(&mut self) -> std::io::Result<()> {
        if !self.is_empty() {
            self.set_marks(true)?;
        }
        self.write_until(self.buffer.len())
    }

    /// Drops the last transaction, which may be incomplete, and ends the output with the reason for the failure.
    pub(super) fn fail(mut self, reason: &str) -> std::io::Result<()> {
        self.buffer.truncate(self.complete_len);
        if self.target != OutputKind::Terminal {
            let mut line = JsonLine::new();
            line.text(FAILURE_FIELD, reason);
            self.push(line);
        }
        self.write_until(self.buffer.len())
    }

    fn push(&mut self, line: JsonLine) {
        self.buffer.extend_from_slice(escape_controls(&line.finish()).as_bytes());
        self.buffer.push(b'\n');
    }

    fn set_marks(&mut self, is_end: bool) -> std::io::Result<()> {
        let start = self.buffer.len() - self.marks_len;
        self.buffer.truncate(start);
        writeln!(self.buffer, r#","{NUMBER_FIELD}":{},"{END_FIELD}":{is_end}}}"#, self.number)?;
        self.marks_len = self.buffer.len() - start;
        Ok(())
    }

    /// Writes the buffer up to the offset `end`. After an error, `fail` writes none of its lines again.
    fn write_until(&mut self, end: usize) -> std::io::Result<()> {
        let all = self.buffer.get(usize::from(self.is_brace_written)..end).unwrap_or_default();
        if let Some(console) = self.capture {
            return console.stdout().write_all(all);
        }
        let mut rest = all;
        while !rest.is_empty() {
            let piece = if self.target == OutputKind::Pipe { next_pipe_chunk(rest) } else { rest };
            // The standard library would split the write at the last line break.
            match rustix::io::retry_on_intr(|| rustix::io::write(stdout(), piece)) {
                Ok(count) => rest = rest.get(count..).unwrap_or_default(),
                Err(error) => {
                    self.complete_len = 0;
                    if self.target == OutputKind::File {
                        // The write's error is the one to report, even if the file cannot be shortened either.
                        undo_partial_write((all.len() - rest.len()) as u64).ok();
                    }
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }
}

/// Returns the part of `text` to write next. It ends inside a line, in case the process is killed while the pipe is full.
fn next_pipe_chunk(text: &[u8]) -> &[u8] {
    match text.split_at_checked(PIPE_WRITE_BYTES) {
        None | Some((_, [])) => text,
        Some(([piece @ .., b'}', b'\n'] | [piece @ .., b'}'] | piece, _)) => piece,
    }
}

/// Removes the bytes of a partial write from the end of the output file, because a full disk can cut it after any line.
fn undo_partial_write(bytes: u64) -> rustix::io::Result<()> {
    let end = tell(stdout())?;
    if u64::try_from(fstat(stdout())?.st_size) == Ok(end) {
        ftruncate(stdout(), seek(stdout(), SeekFrom::Start(end.saturating_sub(bytes)))?)?;
    }
    Ok(())
}
