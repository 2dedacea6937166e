//! Starts SierraDB and Redis servers, and sends individual requests to them.

use super::options::Setting;
use super::process::{Process, StopKind, parse_field};
use super::request::{Kind, command};
use crate::error::Failure;
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// The startup timeout, which allows for recovering existing data.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(300);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const STREAM_CACHE_KEY: &str = "cache.stream_bytes";
/// Lets the operating system choose a free port.
const ANY_PORT: u16 = 0;
const READY: &str = "ready to receive connections on ";

/// A running server; killed when dropped.
pub(crate) struct Server {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    /// The time from spawning the process until the server was ready.
    pub(crate) started_in: Duration,
    pub(super) process: Process,
}

impl Server {
    /// Starts a server on a free port with its data in `dir`, which is created if it is missing.
    pub(crate) fn start(kind: Kind, binary: &Path, dir: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
        match kind {
            Kind::SierraDb => StartingServer::new(binary, dir, &[])?.wait_ready(),
            Kind::Redis => start_redis(binary, dir),
        }
    }

    pub(crate) fn start_with(
        binary: &Path,
        dir: &Path,
        variables: &[(&str, &str)],
    ) -> Result<Self, Failure> {
        StartingServer::spawn(binary, dir, ANY_PORT, &[], variables)?.wait_ready()
    }

    /// Returns a numeric field from a section of `INFO`.
    pub(crate) fn info_number(&self, section: &str, name: &str) -> Result<u64, Failure> {
        parse_field("INFO", &self.send_command(&["INFO", section])?, name)
    }

    /// Returns the value of a numeric setting, or `None` if the server has no such setting.
    pub(crate) fn setting(&self, key: &str) -> Result<Option<u64>, Failure> {
        match self.send_command(&["CONFIG", "GET", key])?.as_str() {
            "" => Ok(None),
            value => parse_field("CONFIG GET", &format!("{key}:{value}"), key).map(Some),
        }
    }

    /// Sends one request and returns the last value in its reply as text.
    pub(crate) fn send_command(&self, words: &[&str]) -> Result<String, Failure> {
        let talk = || {
            let mut stream = TcpStream::connect(self.address)?;
            stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
            stream.write_all(&command(words))?;
            last_value(&mut BufReader::new(stream))
        };
        talk()
            .map_err(|error| Failure::Output { command: words.join(" "), what: error.to_string() })
    }

    /// Stops the server and waits for it to exit.
    pub(crate) fn stop(mut self, end: StopKind) -> Result<(), Failure> {
        self.process.stop(end)
    }

    /// Suspends the server for `time`. Its connections stay open but get no replies.
    pub(crate) fn pause(&self, time: Duration) -> Result<(), Failure> {
        self.signal(Signal::STOP)?;
        thread::sleep(time);
        self.signal(Signal::CONT)
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<(), Failure> {
        self.process.signal(signal)
    }
}

/// Reads one RESP2 or RESP3 reply and returns its last value as text, or an empty string if it has no values.
fn last_value(reader: &mut impl BufRead) -> std::io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let (kind, rest) = line.trim_end().split_at_checked(1).unwrap_or_default();
    let len: u64 = rest.parse().unwrap_or(0);
    match kind {
        "+" | ":" => Ok(rest.to_owned()),
        "$" => Ok(std::io::read_to_string(reader.take(len + 2))?.trim_end().to_owned()),
        "*" => (0..len).try_fold(String::new(), |_, _| last_value(reader)),
        "%" => (0..2 * len).try_fold(String::new(), |_, _| last_value(reader)),
        _ => Err(std::io::Error::other(line.trim_end())),
    }
}

/// Starts a local cluster with one folder in `dir` per node, and waits until all nodes are ready.
pub(super) fn start_cluster(
    binary: &Path,
    dir: &Path,
    count: u16,
    settings: &[Setting],
) -> Result<Vec<Server>, Failure> {
    let ports = Vec::from_iter(free_addresses(count)?.iter().map(SocketAddr::port));
    let names = Vec::from_iter(settings.iter().map(Setting::variable));
    let variables =
        Vec::from_iter(names.iter().zip(settings).map(|(name, it)| (&**name, &*it.value)));
    let mut starting = Vec::new();
    for index in 0..ports.len() {
        let dir = dir.join(index.to_string());
        // Spawn all nodes before waiting, because the nodes of a new cluster wait for each other.
        let flags = node_flags(index, &ports);
        starting.push(StartingServer::spawn(binary, &dir, ANY_PORT, &flags, &variables)?);
    }
    starting.into_iter().map(StartingServer::wait_ready).collect()
}

/// Returns the flags for one node of a local cluster whose nodes have these cluster ports.
pub(crate) fn node_flags(index: usize, ports: &[u16]) -> Vec<String> {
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
pub(crate) struct StartingServer {
    server: Server,
    since: Instant,
    line: String,
}

impl StartingServer {
    fn new(binary: &Path, dir: &Path, more: &[String]) -> Result<Self, Failure> {
        Self::spawn(binary, dir, ANY_PORT, more, &[])
    }

    pub(crate) fn spawn(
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
        let server = Server { kind: Kind::SierraDb, address, started_in: Duration::ZERO, process };
        Ok(Self { server, since, line })
    }

    /// Waits until the server logs that it is ready, and takes its address from that line.
    pub(crate) fn wait_ready(self) -> Result<Server, Failure> {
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
        server.started_in = since.elapsed();
        // Keep draining the server's log, or its pipe fills up.
        thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        Ok(server)
    }
}

fn no_output(line: &str) -> Failure {
    Failure::Output { command: line.to_owned(), what: "nothing".to_owned() }
}

fn start_redis(binary: &Path, dir: &Path) -> Result<Server, Failure> {
    let address = free_address()?;
    let line = format!("{} --port {}", binary.display(), address.port());
    let settings =
        ["--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always", "--save", ""];
    let mut command = Command::new(binary);
    // Disable AOF rewrites, which would unfairly slow Redis down during a measurement.
    command.args(["--auto-aof-rewrite-percentage", "0"]);
    command.args(["--port", &address.port().to_string()]).args(settings).arg("--dir").arg(dir);
    command.stdout(Stdio::null());
    let started = Instant::now();
    let process = Process::spawn(&mut command)?;
    let mut server = Server { kind: Kind::Redis, address, started_in: Duration::ZERO, process };
    while started.elapsed() < START_TIMEOUT && !server.process.has_ended()? {
        if replies_to_ping(address) {
            server.started_in = started.elapsed();
            return Ok(server);
        }
        thread::sleep(Duration::from_millis(2));
    }
    Err(no_output(&line))
}

/// Returns whether `PING` gets `PONG`, which it does not while Redis is loading its data.
fn replies_to_ping(address: SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    let mut reply = [0; 5];
    stream.write_all(b"PING\r\n").is_ok()
        && stream.read_exact(&mut reply).is_ok()
        && &reply == b"+PONG"
}

/// Returns a local address whose port was free a moment ago. Redis and PostgreSQL cannot pick a free port themselves.
pub(super) fn free_address() -> Result<SocketAddr, Failure> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, ANY_PORT)).and_then(|it| it.local_addr());
    address.map_err(|source| Failure::Start { command: "bind".to_owned(), source })
}

pub(super) fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, Failure> {
    let mut addresses = std::collections::BTreeSet::new();
    while addresses.len() < count.into() {
        addresses.insert(free_address()?);
    }
    Ok(Vec::from_iter(addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_value_returns_the_final_element_of_an_array_or_map_reply() {
        let read = |reply: &str| last_value(&mut reply.as_bytes());
        assert_eq!(read("*2\r\n$1\r\nk\r\n$2\r\n42\r\n").unwrap(), "42");
        assert_eq!(read("%1\r\n+k\r\n:42\r\n").unwrap(), "42");
        assert_eq!(read("*0\r\n").unwrap(), "");
        assert!(read("-ERR no\r\n").is_err());
    }
}
