//! Writes log lines to standard output, which may be a closed or stalled pipe, or a file on a full disk.
//!
//! An output failure must never stall or crash the caller. A line that cannot be written is dropped, and once the
//! output works again, a warning reports the number of dropped lines. The first blocked line waits briefly for the
//! output, and later lines are dropped without waiting.

use std::fmt;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::limits::{LOG_PATIENCE, LOG_PIECE_BYTES};

/// A log writer that never fails. Each `write` call must pass one whole line. Clones share their state.
#[derive(Clone, Debug)]
pub struct LogOutput(Arc<Mutex<Output>>);

struct Output {
    /// The output's file descriptor, or `None` if the process was started without a standard output.
    file: Option<OwnedFd>,
    /// The number of lines dropped since the last successful write.
    lost: u64,
    /// Whether the last line was only partly written.
    is_torn: bool,
}

impl LogOutput {
    /// Creates a writer to the standard output of this process.
    pub fn stdout() -> Self {
        Self::from_fd(io::stdout().as_fd().try_clone_to_owned().ok())
    }

    fn from_fd(file: Option<OwnedFd>) -> Self {
        Self(Arc::new(Mutex::new(Output { file, lost: 0, is_torn: false })))
    }
}

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("lost", &self.lost).finish_non_exhaustive()
    }
}

impl Output {
    fn write_line(&mut self, line: &[u8]) {
        let news = match self.lost {
            0 => String::new(),
            lost => {
                let end = if self.is_torn { "\n" } else { "" };
                let time = timestamp_prefix(line);
                format!("{end}{time}WARN sierradb: {lost} lines of this log could not be written\n")
            }
        };
        if !news.is_empty() && self.write_bytes(news.as_bytes()).is_ok() {
            (self.lost, self.is_torn) = (0, false);
        }
        if self.lost > 0 || self.write_bytes(line).is_err() {
            self.lost += 1;
        }
    }

    fn write_bytes(&mut self, mut bytes: &[u8]) -> Result<(), Errno> {
        let file = self.file.as_ref().ok_or(Errno::BADF)?;
        while !bytes.is_empty() {
            wait_writable(file, self.lost == 0)?;
            // A pipe that polls as writable accepts `LOG_PIECE_BYTES` without blocking.
            let piece = bytes.get(..LOG_PIECE_BYTES).unwrap_or(bytes);
            let written = match rustix::io::write(file, piece) {
                Ok(0) => return Err(Errno::IO),
                Ok(written) => written,
                Err(Errno::INTR) => 0,
                Err(error) => return Err(error),
            };
            bytes = bytes.get(written..).unwrap_or_default();
            self.is_torn = !bytes.is_empty();
        }
        Ok(())
    }
}

/// Returns the timestamp at the start of `line` with its trailing space, or an empty string.
fn timestamp_prefix(line: &[u8]) -> &str {
    let is_time = line.first().is_some_and(u8::is_ascii_digit);
    let end = line.iter().position(|byte| *byte == b' ').filter(|_| is_time);
    end.and_then(|end| str::from_utf8(line.get(..=end)?).ok()).unwrap_or_default()
}

fn wait_writable(file: &OwnedFd, is_patient: bool) -> Result<(), Errno> {
    let patience = if is_patient { LOG_PATIENCE } else { std::time::Duration::ZERO };
    let patience = Timespec::try_from(patience).map_err(|_too_long| Errno::INVAL)?;
    match poll(&mut [PollFd::new(file, PollFlags::OUT)], Some(&patience)) {
        Ok(0) => Err(Errno::AGAIN),
        Ok(_) | Err(Errno::INTR) => Ok(()), // the following write reports any error
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{PipeReader, Read, pipe};
    use std::time::Instant;

    use super::*;

    fn piped() -> (PipeReader, LogOutput) {
        let (reader, writer) = pipe().unwrap();
        (reader, LogOutput::from_fd(Some(writer.into())))
    }

    #[test]
    fn logging_to_a_stalled_pipe_drops_lines_and_later_reports_their_count() {
        let (mut reader, mut log) = piped();
        let begun = Instant::now();
        let line = [b'x'; 1023].as_slice();
        (0..200).for_each(|_| log.write_all(&[line, b"\n"].concat()).unwrap());
        let lost = log.0.lock().unwrap().lost;
        assert!((100..200).contains(&lost), "{lost}");
        assert!(begun.elapsed() < 10 * LOG_PATIENCE);
        let mut held = vec![0; (200 - usize::try_from(lost).unwrap()) * 1024];
        reader.read_exact(&mut held).unwrap();
        log.write_all(b"12:00 INFO next\n").unwrap();
        drop(log);
        let mut rest = String::new();
        reader.read_to_string(&mut rest).unwrap();
        assert_eq!(
            rest,
            format!(
                "12:00 WARN sierradb: {lost} lines of this log could not be written\n12:00 INFO next\n"
            )
        );
    }

    #[test]
    fn a_closed_pipe_or_full_disk_drops_lines_without_an_error() {
        let (reader, mut gone) = piped();
        drop(reader);
        let full = File::options().write(true).open("/dev/full").unwrap();
        let mut full = LogOutput::from_fd(Some(full.into()));
        for log in [&mut gone, &mut full, &mut LogOutput::from_fd(None)] {
            (0..3).for_each(|_| log.write_all(b"line\n").unwrap());
            assert_eq!(log.0.lock().unwrap().lost, 3);
        }
    }
}
