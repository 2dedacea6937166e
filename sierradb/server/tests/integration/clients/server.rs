//! The built `sierradb` on a free port with a directory of its own.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use tempfile::TempDir;

/// How long a start may take on a slow machine before a test gives up.
const PATIENCE: Duration = Duration::from_secs(60);
const READY: &str = "ready to receive connections on 127.0.0.1:";
/// Lines of log that wait for nobody to read them.
const LOG_LINES_MAX: usize = 10_000;

/// Killed when dropped.
struct Process(Child);

/// A server process.
pub(crate) struct Server {
    pub(crate) port: u16,
    /// The log up to the line that says ready.
    pub(crate) start_log: Vec<String>,
    child: Process,
    dir: TempDir,
}

impl Server {
    /// A server with an empty directory.
    pub(crate) fn start() -> Self {
        Self::start_in(TempDir::new().unwrap(), 0)
    }

    /// Ends it as a kill does, and starts it again on the same port and directory.
    pub(crate) fn kill_and_restart(self) -> Self {
        let Self { port, mut child, dir, .. } = self;
        child.kill();
        Self::start_in(dir, port)
    }

    /// Kills it, and starts a server with another database on the same port.
    pub(crate) fn replace_database(self) -> Self {
        let Self { port, mut child, .. } = self;
        child.kill();
        Self::start_in(TempDir::new().unwrap(), port)
    }

    fn start_in(dir: TempDir, port: u16) -> Self {
        let address = format!("127.0.0.1:{port}");
        let child = Command::new(env!("CARGO_BIN_EXE_sierradb"))
            .args(["--dir", "./data", "--client-address", &address])
            .current_dir(dir.path()) // where no sierra.toml lies
            .stdout(Stdio::piped())
            .spawn();
        let mut child = Process(child.unwrap());
        let (sender, lines) = sync_channel(LOG_LINES_MAX);
        let log = BufReader::new(child.0.stdout.take().unwrap());
        std::thread::spawn(move || {
            log.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut start_log = Vec::new();
        let port = loop {
            let line = lines.recv_timeout(PATIENCE);
            let line = line.unwrap_or_else(|_| panic!("never ready: {start_log:?}"));
            start_log.push(line.clone());
            if let Some((_, port)) = line.split_once(READY) {
                break port.trim().parse().unwrap();
            }
        };
        Self { port, start_log, child, dir }
    }
}

impl Process {
    fn kill(&mut self) {
        // Both fail only where the process is gone already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
