//! Starts SierraDB servers, alone or as the nodes of a cluster.

use crate::error::Failure;
use crate::process::{Process, StopKind};
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// The startup timeout, which allows for recovering existing data.
pub const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Lets the operating system choose a free port.
pub const ANY_PORT: u16 = 0;
const READY: &str = "ready to receive connections on ";

/// A running server; killed when dropped.
pub struct Server {
    pub address: SocketAddr,
    pub process: Process,
}

impl Server {
    /// Starts a server on a free port with its data in `dir`, which is created if it is missing.
    pub fn start(binary: &Path, dir: &Path, variables: &[(&str, &str)]) -> Result<Self, Failure> {
        StartingServer::spawn(binary, dir, ANY_PORT, &[], variables)?.wait_ready()
    }

    /// Stops the server and waits for it to exit.
    pub fn stop(mut self, end: StopKind) -> Result<(), Failure> {
        self.process.stop(end)
    }

    /// Suspends the server for `time`. Its connections stay open but get no replies.
    pub fn pause(&self, time: Duration) -> Result<(), Failure> {
        self.signal(Signal::STOP)?;
        thread::sleep(time);
        self.signal(Signal::CONT)
    }

    pub fn signal(&self, signal: Signal) -> Result<(), Failure> {
        self.process.signal(signal)
    }
}

/// Returns the flags for one node of a local cluster whose nodes have these cluster ports.
pub fn node_flags(index: usize, ports: &[u16]) -> Vec<String> {
    let mut flags = vec![format!("--node-index={index}"), format!("--node-count={}", ports.len())];
    for (node, port) in ports.iter().enumerate() {
        flags.push(format!("--seed=/ip4/127.0.0.1/tcp/{port}"));
        if node == index {
            flags.push(format!("--cluster-address=/ip4/127.0.0.1/tcp/{port}"));
        }
    }
    flags
}

/// A server that does not take requests yet; killed when dropped.
pub struct StartingServer {
    server: Server,
    since: Instant,
    line: String,
}

impl StartingServer {
    pub fn spawn(
        binary: &Path,
        dir: &Path,
        port: u16,
        more: &[String],
        variables: &[(&str, &str)],
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
        let mut command = Command::new(binary);
        let address = format!("127.0.0.1:{port}");
        command.arg("--dir").arg(dir).args(["--client-address", &address, "--log", "info"]);
        // The server must not inherit the caller's `SIERRA_*` variables.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"SIERRA_") {
                command.env_remove(name);
            }
        }
        command.args(more).current_dir(dir).stdout(Stdio::piped());
        command.envs(variables.iter().copied());
        let line = format!("{} --dir {}", binary.display(), dir.display());
        let since = Instant::now();
        let process = Process::spawn(&mut command)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); // replaced in `wait_ready`
        let server = Server { address, process };
        Ok(Self { server, since, line })
    }

    /// Waits until the server logs that it is ready, and takes its address from that line.
    pub fn wait_ready(self) -> Result<Server, Failure> {
        let Self { mut server, since, line } = self;
        let Some(stdout) = server.process.child.stdout.take() else { return Err(no_output(&line)) };
        let mut lines = BufReader::new(stdout);
        let (mut text, mut seen) = (String::new(), String::new());
        server.address = loop {
            text.clear();
            let read = lines.read_line(&mut text).unwrap_or(0);
            if read == 0 || since.elapsed() > START_TIMEOUT {
                return Err(Failure::Output { command: line, what: seen });
            }
            if let Some((_, address)) = text.split_once(READY) {
                match address.trim().parse() {
                    Ok(address) => break address,
                    Err(_) => return Err(Failure::Output { command: line, what: text }),
                }
            }
            seen.push_str(&text);
        };
        // Keep draining the server's log, or its pipe fills up.
        thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        Ok(server)
    }
}

fn no_output(line: &str) -> Failure {
    Failure::Output { command: line.to_owned(), what: "nothing".to_owned() }
}

/// Returns a local address whose port was free a moment ago. Redis and PostgreSQL cannot pick a free port themselves.
pub fn free_address() -> Result<SocketAddr, Failure> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, ANY_PORT)).and_then(|it| it.local_addr());
    address.map_err(|source| Failure::Start { command: "bind".to_owned(), source })
}
