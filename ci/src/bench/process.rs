//! Measures the resource usage of a server process, waits until it is idle, and stops it.

use crate::error::Failure;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

/// The time that a server has to exit after it is signalled.
const STOP_MAX: Duration = Duration::from_secs(60);
/// The minimum pause between appends and the next measurement. After appends, SierraDB preallocates log space and
/// builds indexes in the background. This work is largely disk-bound, so watching CPU time would not detect it.
const REST: Duration = Duration::from_secs(3);
/// The longest wait for servers to become idle.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// A server is idle if it uses less than `1 / IDLE_PARTS` of a core.
const IDLE_PARTS: u32 = 20;
/// The index of `utime` among the fields after the process name in `/proc/<pid>/stat`. The next three fields are the
/// system time, and the user and system time of exited children.
const USER_TICKS_FIELD: usize = 11;
/// The length of a CPU time tick in `/proc`, which is the same on all Linux architectures.
const MILLIS_PER_TICK: u64 = 10;

/// A running process, which is killed when this is dropped.
pub(crate) struct Process {
    pub(crate) child: Child,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopKind {
    /// SIGTERM, for a clean shutdown.
    Polite,
    /// SIGKILL, as in a crash.
    Kill,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self, Failure> {
        let program = command.get_program().to_string_lossy().into_owned();
        let child =
            command.spawn().map_err(|source| Failure::Start { command: program, source })?;
        Ok(Self { child })
    }

    /// Limits the heap and the other private writable memory of the process. Does nothing except on Linux.
    pub(super) fn cap_memory(&self, bytes: u64) -> Result<(), Failure> {
        let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
        #[cfg(target_os = "linux")]
        rustix::process::prlimit(Some(Pid::from_child(&self.child)), Resource::Data, limit)
            .map_err(|errno| Failure::Start {
                command: "prlimit".to_owned(),
                source: errno.into(),
            })?;
        Ok(())
    }

    pub(super) fn resident_bytes(&self) -> Result<u64, Failure> {
        Ok(self.proc_field("status", "VmRSS")? * 1024)
    }

    pub(super) fn peak_resident_bytes(&self) -> Result<u64, Failure> {
        Ok(self.proc_field("status", "VmHWM")? * 1024)
    }

    /// Returns the numeric field `name` of `/proc/<pid>/<file>`.
    pub(super) fn proc_field(&self, file: &str, name: &str) -> Result<u64, Failure> {
        read_proc_field(&format!("/proc/{}/{file}", self.child.id()), name)
    }

    /// Returns the user and system CPU time of the process. Running and exited child processes are included, because
    /// PostgreSQL does its work in them.
    pub(super) fn cpu_time(&self) -> Result<Duration, Failure> {
        let pid = self.child.id();
        let read = |path: String| std::fs::read_to_string(&path).map_err(Failure::file(path));
        let own = cpu_ticks(&read(format!("/proc/{pid}/stat"))?);
        let children = read(format!("/proc/{pid}/task/{pid}/children"))?;
        // A child that exits between these reads is not counted. Callers avoid the race by waiting until the server is
        // idle.
        let stats = children.split_whitespace().flat_map(|pid| read(format!("/proc/{pid}/stat")));
        let ticks = own + stats.map(|stat| cpu_ticks(&stat)).sum::<u64>();
        Ok(Duration::from_millis(ticks * MILLIS_PER_TICK))
    }

    pub(super) fn has_ended(&mut self) -> Result<bool, Failure> {
        Ok(self.child.try_wait().map_err(signal_error)?.is_some())
    }

    /// Ends the process and waits until it is gone. A clean shutdown must end with exit code 0.
    pub(super) fn stop(&mut self, end: StopKind) -> Result<(), Failure> {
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

    pub(super) fn signal(&self, signal: Signal) -> Result<(), Failure> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        pid.map_or(Ok(()), |pid| kill_process(pid, signal))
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

/// Waits until the servers have finished the background work that appends cause.
pub(super) fn wait_after_appends(processes: &[&Process]) -> Result<(), Failure> {
    thread::sleep(REST);
    wait_until_idle(processes, Duration::from_secs(1))
}

/// Waits until all processes have been idle for the duration `watched`.
pub(super) fn wait_until_idle(processes: &[&Process], watched: Duration) -> Result<(), Failure> {
    let (begun, idle) = (Instant::now(), watched / IDLE_PARTS);
    while begun.elapsed() < SETTLE_MAX {
        let used = || processes.iter().map(|it| it.cpu_time()).collect::<Result<Vec<_>, _>>();
        let before = used()?;
        thread::sleep(watched);
        if before.iter().zip(used()?).all(|(before, now)| now.saturating_sub(*before) < idle) {
            return Ok(());
        }
    }
    println!(
        "warning: a server is still busy after {SETTLE_MAX:?}, and will slow down the next turn"
    );
    Ok(())
}

/// Returns the number on the line that starts with `<name>:` in the `/proc` file at `path`.
pub(super) fn read_proc_field(path: &str, name: &str) -> Result<u64, Failure> {
    parse_field(path, &std::fs::read_to_string(path).map_err(Failure::file(path))?, name)
}

/// Returns the number on the line of `text` that starts with `<name>:`.
pub(super) fn parse_field(origin: &str, text: &str, name: &str) -> Result<u64, Failure> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| Failure::Output {
        command: origin.to_owned(),
        what: format!("no number for {name}"),
    })
}

fn cpu_ticks(stat: &str) -> u64 {
    let after_name = stat.rsplit_once(')').map_or("", |(_, after)| after);
    let times = after_name.split_whitespace().skip(USER_TICKS_FIELD).take(4);
    times.filter_map(|word| word.parse::<u64>().ok()).sum()
}

fn signal_error(source: std::io::Error) -> Failure {
    Failure::Start { command: "kill".to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graceful_stop_fails_unless_the_process_exits_with_code_0() {
        // `sleep` does not handle SIGTERM, so the signal ends it.
        let stop = |end| Process::spawn(Command::new("sleep").arg("60")).unwrap().stop(end);
        assert!(matches!(stop(StopKind::Polite), Err(Failure::Shutdown { .. })));
        stop(StopKind::Kill).unwrap();
    }

    #[test]
    fn cpu_time_includes_children_that_have_ended() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 800 5 5 1 20 300 4000 20 0 1 0 99";
        assert_eq!(cpu_ticks(stat), 4_321);
    }
}
