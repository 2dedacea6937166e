//! A child process that is signalled, stopped, and killed when it is dropped.

use crate::error::Failure;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

/// The time that a server has to exit after it is signalled.
const STOP_MAX: Duration = Duration::from_secs(60);

/// A running process, which is killed when this is dropped.
pub struct Process {
    pub child: Child,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopKind {
    /// SIGTERM, for a clean shutdown.
    Polite,
    /// SIGKILL, as in a crash.
    Kill,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Result<Self, Failure> {
        let program = command.get_program().to_string_lossy().into_owned();
        let child =
            command.spawn().map_err(|source| Failure::Start { command: program, source })?;
        Ok(Self { child })
    }

    pub fn has_ended(&mut self) -> Result<bool, Failure> {
        Ok(self.child.try_wait().map_err(signal_error)?.is_some())
    }

    /// Ends the process and waits until it is gone. A clean shutdown must end with exit code 0.
    pub fn stop(&mut self, end: StopKind) -> Result<(), Failure> {
        if !self.has_ended()? {
            self.signal(if end == StopKind::Polite { Signal::TERM } else { Signal::KILL })?;
        }
        let asked = Instant::now();
        while asked.elapsed() < STOP_MAX {
            match self.child.try_wait().map_err(signal_error)? {
                Some(status) if end == StopKind::Polite && !status.success() => {
                    return Err(Failure::Shutdown { status });
                }
                Some(_) => return Ok(()),
                None => thread::sleep(Duration::from_millis(2)),
            }
        }
        Err(signal_error(std::io::ErrorKind::TimedOut.into()))
    }

    pub fn signal(&self, signal: Signal) -> Result<(), Failure> {
        kill_process(Pid::from_child(&self.child), signal)
            .map_err(|errno| signal_error(errno.into()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors: `kill` and `wait` fail only if the process has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn signal_error(source: std::io::Error) -> Failure {
    Failure::Start { command: "kill".to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn graceful_stop_fails_unless_the_process_exits_with_code_0() {
        // `sleep` does not handle SIGTERM, so the signal ends it.
        let stop = |end| Process::spawn(Command::new("sleep").arg("60")).unwrap().stop(end);
        assert_matches!(stop(StopKind::Polite), Err(Failure::Shutdown { .. }));
        stop(StopKind::Kill).unwrap();
    }
}
