//! A test server that can be stopped, killed and restarted on the same port.

use crate::error::Failure;
use crate::shell;
use ci::process::StopKind;
use ci::server::{Server, StartingServer, node_flags};
use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long `Fault::Pause` suspends the server. This exceeds the default timeout of every client that has a timeout.
const PAUSE: Duration = Duration::from_secs(6);
/// Candidate ports, below the ephemeral range. Otherwise a client that reconnects while the server is down could get
/// the server's port as its source port and connect to itself. The server's integration tests, which may run at the
/// same time, take theirs below this range.
const PORTS: std::ops::Range<u16> = 24_000..32_000;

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

/// Settings of a server, as environment variables.
pub(super) type Settings = Vec<(&'static str, &'static str)>;

/// A test server that keeps its port and data across restarts.
pub(super) struct Host {
    binary: PathBuf,
    dir: PathBuf,
    pub(super) port: u16,
    flags: Vec<String>,
    settings: Settings,
    /// The running server, or `None` while it is down.
    server: Option<Server>,
}

impl Host {
    pub(super) fn start(binary: &Path, dir: &Path) -> Result<Self, Failure> {
        let mut host = Self::new(binary, dir.to_owned(), Vec::new(), Vec::new())?;
        host.ensure_running()?;
        Ok(host)
    }

    /// Starts one server or a cluster, with a folder in `dir` for each node.
    pub(super) fn start_nodes(
        binary: &Path,
        dir: &Path,
        count: usize,
        settings: &Settings,
    ) -> Result<Vec<Self>, Failure> {
        let ports = (0..count).map(|_| free_port()).collect::<Result<Vec<_>, _>>()?;
        let mut starting = Vec::new();
        for index in 0..count {
            let flags = if count > 1 { node_flags(index, &ports) } else { Vec::new() };
            let host = Self::new(binary, dir.join(index.to_string()), flags, settings.clone())?;
            starting.push((host.spawn()?, host));
        }
        starting
            .into_iter()
            .map(|(it, host)| Ok(Self { server: Some(it.wait_ready()?), ..host }))
            .collect()
    }

    fn new(
        binary: &Path,
        dir: PathBuf,
        flags: Vec<String>,
        settings: Settings,
    ) -> Result<Self, Failure> {
        let port = free_port()?;
        Ok(Self { binary: binary.to_owned(), dir, port, flags, settings, server: None })
    }

    fn spawn(&self) -> Result<StartingServer, Failure> {
        StartingServer::spawn(&self.binary, &self.dir, self.port, &self.flags, &self.settings)
    }

    pub(super) fn server(&self) -> Option<&Server> {
        self.server.as_ref()
    }

    /// Injects `fault`, and returns once the server is serving again.
    pub(super) fn inject_fault(&mut self, fault: Fault) -> Result<(), Failure> {
        match (fault, &self.server) {
            (Fault::Cut, _) => {
                self.send_command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])?;
                self.send_command(&["CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes"]).map(drop)
            }
            (Fault::Pause, Some(server)) => server.pause(PAUSE),
            (Fault::Stop, _) => self.restart(StopKind::Polite),
            (Fault::Kill | Fault::Pause, _) => self.restart(StopKind::Kill),
        }
    }

    fn restart(&mut self, end: StopKind) -> Result<(), Failure> {
        self.stop(end)?;
        self.ensure_running()
    }

    pub(super) fn stop(&mut self, end: StopKind) -> Result<(), Failure> {
        self.server.take().map_or(Ok(()), |server| server.stop(end))
    }

    pub(super) fn ensure_running(&mut self) -> Result<(), Failure> {
        if self.server.is_none() {
            self.server = Some(self.spawn()?.wait_ready()?);
        }
        Ok(())
    }

    /// Backs the database up, and replaces this node with a single server that is restored from the backup.
    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        let [binary, backup, restored] = [
            &self.binary,
            &self.dir.with_extension("backup"),
            &self.dir.with_extension("restored"),
        ]
        .map(|it| it.display().to_string());
        let address = format!("127.0.0.1:{}", self.port);
        shell::output(&self.dir, &binary, &["backup", &backup, "--server", &address])?;
        shell::output(&self.dir, &binary, &["restore", &backup, &restored])?;
        self.dir = restored.into();
        self.flags.clear();
        self.restart(StopKind::Kill)
    }

    /// Sends a command to the server and returns the reply as JSON.
    pub(super) fn send_command(&self, words: &[&str]) -> Result<serde_json::Value, Failure> {
        send_command(&self.dir, self.port, words)
    }
}

/// Sends a command to a local port with `redis-cli` and returns the reply as JSON.
pub(super) fn send_command(
    dir: &Path,
    port: u16,
    words: &[&str],
) -> Result<serde_json::Value, Failure> {
    let port = port.to_string();
    let words = [&["-3", "--json", "-p", &port], words].concat();
    let said = shell::output(dir, "redis-cli", &words)?;
    serde_json::from_str(&said)
        .map_err(|_| Failure::Output { command: words.join(" "), what: said })
}

pub(super) fn free_port() -> Result<u16, Failure> {
    // No port is tried twice, because it may belong to a server that is down or has yet to start.
    static TRIED: AtomicUsize = AtomicUsize::new(0);
    let first = std::process::id() as usize % 80 * 100;
    let next = |_| PORTS.clone().nth((first + TRIED.fetch_add(1, Ordering::Relaxed)) % PORTS.len());
    let found = PORTS.filter_map(next).find(|port| bind_without_listening(*port).is_ok());
    found.ok_or_else(|| Failure::Start {
        command: "bind".to_owned(),
        source: std::io::ErrorKind::AddrInUse.into(),
    })
}

/// Tests whether a server could listen on `port`.
///
/// A process that another thread starts holds a copy of every socket until its `exec`. A copy of a listener would keep
/// the port in use after this test.
fn bind_without_listening(port: u16) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    Ok(socket)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn test_of_a_port_finds_a_listener_and_does_not_block_one() {
        let port = free_port().unwrap();
        let _inherited = bind_without_listening(port).unwrap();
        let _server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(bind_without_listening(port).is_err());
    }
}
