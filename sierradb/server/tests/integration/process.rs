//! Runs the `sierradb` binary for all tests that need a real process, as a server or as a tool.
//!
//! Servers log to a file, so they never block on a pipe. They are killed on drop, and a failing test prints their logs.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::resp::Client;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_sierradb");
/// The log message that precedes the client address once a server accepts clients.
pub(crate) const READY: &str = "INFO sierradb: ready to receive connections on ";
/// The arguments that serve `./data` on a free port.
pub(crate) const SERVE: [&str; 4] = ["--dir", "./data", "--client-address", "127.0.0.1:0"];
/// The timeout that turns a hang into a test failure. It allows for busy test machines.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Calls `poll` until it returns a value. `what` describes that value if the wait times out.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until `condition` is true.
#[track_caller]
pub(crate) fn until(mut condition: impl FnMut() -> bool) {
    eventually("a condition", || condition().then_some(()));
}

/// Reports a skipped test by writing directly to stderr, because the test runner hides the `eprintln` output of passing
/// tests.
pub(crate) fn skip(what: &str) {
    std::io::stderr().write_all(format!("LEFT OUT: {what}\n").as_bytes()).unwrap();
}

/// A temporary working directory for servers and tools.
pub(crate) struct TestDir(tempfile::TempDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.join(name), content).unwrap();
    }
}

impl std::ops::Deref for TestDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

/// Returns a command that runs `sierradb` in the working directory `dir`, with an empty environment and piped output.
pub(crate) fn command(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.env_clear().current_dir(dir).args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the binary in `dir` until it exits. `line` is split into arguments at whitespace.
pub(crate) fn run(dir: &Path, line: &str) -> Outcome {
    Outcome::of(command(dir, &[]).args(line.split_whitespace()))
}

/// Runs a `sierradb` subcommand against the server at `addr`.
pub(crate) fn run_at(addr: SocketAddr, line: &str) -> Outcome {
    run(Path::new("/"), &format!("{line} --server {addr}"))
}

/// Runs a server whose startup must fail, and returns its exit code and its last log line.
pub(crate) fn refused(dir: &Path, args: &[&str], env: &[(&str, &str)]) -> (i32, String) {
    let Outcome { code, stdout, .. } = Outcome::of(command(dir, args).envs(env.iter().copied()));
    assert!(!stdout.contains(READY), "{stdout}");
    (code, stdout.lines().last().map(without_time).unwrap_or_default())
}

/// The exit code and the output of a finished program.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Outcome {
    pub(crate) fn new(output: Output) -> Self {
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        Self { code: output.status.code().unwrap(), stdout, stderr }
    }

    /// Runs `command` until it exits.
    pub(crate) fn of(command: &mut Command) -> Self {
        Self::new(command.output().unwrap())
    }

    /// Returns stdout followed by stderr.
    pub(crate) fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    #[track_caller]
    pub(crate) fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}", self.text());
        self
    }

    /// Asserts that stdout contains `text`.
    #[track_caller]
    pub(crate) fn prints(self, text: &str) -> Self {
        assert!(self.stdout.contains(text), "no {text:?} in stdout: {self:?}");
        self
    }

    /// Asserts that stderr contains `text`.
    #[track_caller]
    pub(crate) fn reports(self, text: &str) -> Self {
        assert!(self.stderr.contains(text), "no {text:?} in stderr: {self:?}");
        self
    }

    /// Asserts that stdout or stderr contains `text`.
    #[track_caller]
    pub(crate) fn says(self, text: &str) -> Self {
        assert!(self.text().contains(text), "no {text:?} in {self:?}");
        self
    }
}

/// A server process.
pub(crate) struct Process {
    pub(crate) child: Child,
    /// The client address. Its port is 0 until the server is ready.
    pub(crate) addr: SocketAddr,
    pub(crate) started: Instant,
    log_file: tempfile::NamedTempFile,
    /// The number of log bytes that `read_log_until` has consumed.
    log_offset: usize,
}

impl Process {
    /// Starts a server on `dir/data` with these environment variables, and waits until it is ready.
    pub(crate) fn start(dir: &Path, env: &[(&str, &str)]) -> Self {
        Self::spawn(command(dir, &SERVE).envs(env.iter().copied())).ready()
    }

    /// Starts a server without waiting until it is ready.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::spawn_to(command, None)
    }

    /// Starts a server that logs to a pipe, and returns the pipe once the server is ready.
    pub(crate) fn with_log_pipe(command: &mut Command) -> (Self, Box<dyn BufRead>) {
        let mut process = Self::spawn_to(command, Some(Stdio::piped()));
        let mut pipe = BufReader::new(process.child.stdout.take().unwrap());
        let addr = (&mut pipe).lines().find_map(|it| it.unwrap().split_once(READY)?.1.parse().ok());
        process.addr = addr.expect("the server becomes ready");
        (process, Box::new(pipe))
    }

    fn spawn_to(command: &mut Command, stdout: Option<Stdio>) -> Self {
        let log_file = tempfile::NamedTempFile::new().unwrap();
        let log = || Stdio::from(log_file.as_file().try_clone().unwrap());
        let child = command.stdout(stdout.unwrap_or_else(log)).stderr(log()).spawn().unwrap();
        let addr = ([127, 0, 0, 1], 0).into();
        Self { child, addr, started: Instant::now(), log_file, log_offset: 0 }
    }

    /// Waits until the server accepts clients.
    pub(crate) fn ready(mut self) -> Self {
        self.addr = self.read_log_until(READY).parse().unwrap();
        self
    }

    /// Returns all output so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log_file).unwrap()).into_owned()
    }

    /// Returns the log lines that have been consumed, without timestamps. After `ready`, these are the startup lines.
    pub(crate) fn start_log(&self) -> Vec<String> {
        self.log()[..self.log_offset].lines().map(without_time).collect()
    }

    /// Consumes the log through the next line that contains `text`, and returns the rest of that line.
    #[track_caller]
    pub(crate) fn read_log_until(&mut self, text: &str) -> String {
        eventually(text, || {
            let (status, log) = (self.child.try_wait().unwrap(), self.log());
            let found = log[self.log_offset..].split_once(text);
            assert!(found.is_some() || status.is_none(), "the server exited without: {text}");
            let (line, unread) = found?.1.split_once('\n')?;
            self.log_offset = log.len() - unread.len();
            Some(line.to_owned())
        })
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.addr)
    }

    pub(crate) fn resp3(&self) -> Client {
        self.connect().resp3()
    }

    /// Returns the CPU time that the server has used, in ticks of 10 ms.
    pub(crate) fn cpu_ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap();
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
        fields.skip(11).take(2).map(|it| it.parse::<u64>().unwrap()).sum()
    }

    pub(crate) fn signal(&self, name: &str) {
        Outcome::of(Command::new("kill").args(["-s", name, &self.child.id().to_string()])).exits(0);
    }

    /// Waits for the server to exit with `code`, and returns the unconsumed log lines without timestamps.
    #[track_caller]
    pub(crate) fn exits(&mut self, code: i32) -> Vec<String> {
        assert_eq!(eventually("the exit", || self.child.try_wait().unwrap()).code(), Some(code));
        self.log()[self.log_offset..].lines().map(without_time).collect()
    }

    /// Waits for a subcommand to exit with `code`, and returns all its output.
    #[track_caller]
    pub(crate) fn tool_exits(&mut self, code: i32) -> String {
        let status = eventually("the exit", || self.child.try_wait().unwrap());
        assert_eq!(status.code(), Some(code), "{}", self.log());
        self.log()
    }

    /// Waits for the server to exit with code 1, and asserts that it has logged `text`.
    #[track_caller]
    pub(crate) fn fails_with(&mut self, text: &str) {
        assert!(self.exits(1).concat().contains(text), "no {text:?} in the log");
    }

    /// Shuts the server down gracefully, and returns the unconsumed log lines without timestamps.
    pub(crate) fn stop(mut self) -> Vec<String> {
        self.signal("TERM");
        self.exits(0)
    }

    /// Sends `SIGKILL` and waits for the exit.
    pub(crate) fn kill(self) {
        drop(self);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            writeln!(std::io::stderr(), "log of process {}:\n{}", self.child.id(), self.log()).ok();
        }
    }
}

/// Strips the timestamp with which a log line must begin.
fn without_time(line: &str) -> String {
    let (time, rest) = line.split_once(' ').unwrap_or_default();
    assert_eq!(time.replace(char::is_numeric, "0"), "0000-00-00T00:00:00.000000Z", "{line}");
    rest.to_owned()
}
