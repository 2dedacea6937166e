//! A test server that can be stopped, killed and restarted on the same port.

use crate::bench::End;
use crate::bench::server::Server;
use crate::error::Failure;
use crate::shell;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long `Fault::Pause` suspends the server. This exceeds the default timeout of every client that has a timeout.
const PAUSE: Duration = Duration::from_secs(6);
/// Candidate ports, below the ephemeral range. Otherwise a client that reconnects while the server is down could get
/// the server's port as its source port and connect to itself.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A server fault that clients must tolerate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// All connections are closed.
    Cut,
    /// The server gets SIGTERM and is restarted.
    Stop,
    /// The server gets SIGKILL and is restarted.
    Kill,
    /// The server is suspended for `PAUSE`.
    Pause,
}

/// A test server that keeps its port and data across restarts.
pub(super) struct Host {
    binary: PathBuf,
    dir: PathBuf,
    pub(super) port: u16,
    /// The running server, or `None` if a restart failed.
    server: Option<Server>,
}

impl Host {
    pub(super) fn start(binary: &Path, dir: &Path) -> Result<Self, Failure> {
        let port = free_port()?;
        let server = Some(Server::start_at(binary, dir, port)?);
        Ok(Self { binary: binary.to_owned(), dir: dir.to_owned(), port, server })
    }

    /// Injects `fault`, and returns once the server is serving again.
    pub(super) fn strike(&mut self, fault: Fault) -> Result<(), Failure> {
        match (fault, &self.server) {
            (Fault::Cut, _) => {
                self.ask(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])?;
                self.ask(&["CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes"]).map(drop)
            }
            (Fault::Pause, Some(server)) => server.pause(PAUSE),
            (Fault::Stop, _) => self.restart(End::Polite),
            (Fault::Kill | Fault::Pause, _) => self.restart(End::Kill),
        }
    }

    fn restart(&mut self, end: End) -> Result<(), Failure> {
        if let Some(server) = self.server.take() {
            server.stop(end)?;
        }
        self.server = Some(Server::start_at(&self.binary, &self.dir, self.port)?);
        Ok(())
    }

    /// Sends a command to the server and returns the reply as JSON.
    pub(super) fn ask(&self, words: &[&str]) -> Result<serde_json::Value, Failure> {
        ask(&self.dir, self.port, words)
    }
}

/// Sends a command to a local port with `redis-cli` and returns the reply as JSON.
pub(super) fn ask(dir: &Path, port: u16, words: &[&str]) -> Result<serde_json::Value, Failure> {
    let port = port.to_string();
    let words = [&["-3", "--json", "-p", &port], words].concat();
    let said = shell::output(dir, "redis-cli", &words)?;
    serde_json::from_str(&said)
        .map_err(|_| Failure::Output { command: words.join(" "), what: said })
}

fn free_port() -> Result<u16, Failure> {
    let first = u16::try_from(std::process::id() % 10_000).unwrap_or_default();
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let found = PORTS.skip(usize::from(first)).chain(PORTS).find(is_free);
    found.ok_or_else(|| Failure::Start {
        command: "bind".to_owned(),
        source: std::io::ErrorKind::AddrInUse.into(),
    })
}
