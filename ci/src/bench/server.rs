//! Starts and stops the two servers.

use super::request::{Kind, command};
use crate::error::Failure;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// A server must be ready after so long, also with data to look through.
const START_MAX: Duration = Duration::from_secs(300);
/// And gone after so long.
const STOP_MAX: Duration = Duration::from_secs(60);
/// A single request fails after so long.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// All servers rest for so long before each round, and then until they are quiet: no round pays for what the one before
/// left to do in the background, which is space made ready for the log, indexes of its segments, memory given back.
const REST: Duration = Duration::from_secs(3);
/// But no longer than this.
const REST_MAX: Duration = Duration::from_secs(60);
/// A server that runs for less than one part in so many of the time is quiet.
const QUIET_PARTS: u32 = 20;
/// Position of the user time in `/proc/<pid>/stat`, counted after the name. The system time follows it.
const USER_TICKS_FIELD: usize = 11;
/// The unit of these times, the same on all architectures of Linux.
const MILLIS_PER_TICK: u64 = 10;
/// The system chooses one.
const ANY_PORT: u16 = 0;
const READY: &str = "ready to receive connections on ";

/// A running server; killed when dropped.
pub(crate) struct Server {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    /// From the start of the process until it answered.
    pub(crate) started_in: Duration,
    child: Child,
}

/// How a server ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// SIGTERM: it may tidy up.
    Polite,
    /// SIGKILL, as a crash.
    Kill,
}

impl Server {
    /// Starts a server on a free port with its data in `dir`, which is created if it is missing.
    pub(crate) fn start(kind: Kind, binary: &Path, dir: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
        match kind {
            Kind::SierraDb => Starting::new(binary, dir, &[])?.ready(),
            Kind::Redis => start_redis(binary, dir),
        }
    }

    /// A SierraDB server with variables in its environment.
    pub(crate) fn start_with(
        binary: &Path,
        dir: &Path,
        variables: &[(&str, &str)],
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
        Starting::with(binary, dir, (ANY_PORT, &[]), variables)?.ready()
    }

    /// A SierraDB server at a port of this machine that its clients know already.
    pub(crate) fn start_at(binary: &Path, dir: &Path, port: u16) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
        Starting::with(binary, dir, (port, &[]), &[])?.ready()
    }

    /// Bytes of memory in use now.
    pub(crate) fn resident_bytes(&self) -> Result<u64, Failure> {
        Ok(self.process_figure("status", "VmRSS")? * 1024)
    }

    /// The most bytes of memory that were ever in use.
    pub(crate) fn peak_resident_bytes(&self) -> Result<u64, Failure> {
        Ok(self.process_figure("status", "VmHWM")? * 1024)
    }

    /// A number that the system tells in `/proc/<pid>/<file>`.
    pub(crate) fn process_figure(&self, file: &str, name: &str) -> Result<u64, Failure> {
        system_figure(&format!("/proc/{}/{file}", self.child.id()), name)
    }

    /// A number that the server tells in a section of INFO.
    pub(crate) fn info_figure(&self, section: &str, name: &str) -> Result<u64, Failure> {
        figure("INFO", &self.ask(&["INFO", section])?, name)
    }

    /// Sends one request whose reply is a string.
    pub(crate) fn ask(&self, words: &[&str]) -> Result<String, Failure> {
        let talk = || {
            let mut stream = TcpStream::connect(self.address)?;
            stream.set_read_timeout(Some(ANSWER_MAX))?;
            stream.write_all(&command(words))?;
            let (mut reader, mut text) = (BufReader::new(stream), String::new());
            reader.read_line(&mut text)?;
            match text.trim_end().split_at_checked(1) {
                Some(("+", line)) => Ok(line.to_owned()),
                Some(("$", len)) => std::io::read_to_string(reader.take(len.parse().unwrap_or(0))),
                _ => Err(std::io::Error::other(text.trim_end())),
            }
        };
        talk()
            .map_err(|error| Failure::Output { command: words.join(" "), what: error.to_string() })
    }

    /// Time that its threads have run so far.
    pub(crate) fn processor_time(&self) -> Result<Duration, Failure> {
        let path = PathBuf::from(format!("/proc/{}/stat", self.child.id()));
        let text = std::fs::read_to_string(&path).map_err(Failure::file(&path))?;
        let behind_name = text.rsplit_once(')').map_or("", |(_, behind)| behind);
        let ticks: u64 = behind_name
            .split_whitespace()
            .skip(USER_TICKS_FIELD)
            .take(2)
            .filter_map(|word| word.parse::<u64>().ok())
            .sum();
        Ok(Duration::from_millis(ticks * MILLIS_PER_TICK))
    }

    /// Ends the server and waits until it is gone.
    pub(crate) fn stop(mut self, end: End) -> Result<(), Failure> {
        self.signal(if end == End::Polite { Signal::TERM } else { Signal::KILL })?;
        let asked = Instant::now();
        while asked.elapsed() < STOP_MAX {
            if self.child.try_wait().map_err(not_signalled)?.is_some() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(2));
        }
        Err(not_signalled(std::io::ErrorKind::TimedOut.into()))
    }

    /// Holds the server up for a while: its connections stay, and nobody answers.
    pub(crate) fn pause(&self, time: Duration) -> Result<(), Failure> {
        self.signal(Signal::STOP)?;
        thread::sleep(time);
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<(), Failure> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        pid.map_or(Ok(()), |pid| kill_process(pid, signal))
            .map_err(|errno| not_signalled(errno.into()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails only where the process is gone already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The number in the line `<name>:` of a file of the system.
pub(crate) fn system_figure(path: &str, name: &str) -> Result<u64, Failure> {
    figure(path, &std::fs::read_to_string(path).map_err(Failure::file(path))?, name)
}

fn figure(origin: &str, text: &str, name: &str) -> Result<u64, Failure> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| Failure::Output {
        command: origin.to_owned(),
        what: format!("no number for {name}"),
    })
}

fn not_signalled(source: std::io::Error) -> Failure {
    Failure::Start { command: "kill".to_owned(), source }
}

/// Waits until nobody has anything to do.
pub(crate) fn rest(servers: &[&Server]) -> Result<(), Failure> {
    thread::sleep(REST);
    settle(servers, Duration::from_secs(1))
}

/// Waits until all have been quiet for the time `watched`.
pub(crate) fn settle(servers: &[&Server], watched: Duration) -> Result<(), Failure> {
    let (begun, quiet) = (Instant::now(), watched / QUIET_PARTS);
    while begun.elapsed() < REST_MAX {
        let used =
            || servers.iter().map(|server| server.processor_time()).collect::<Result<Vec<_>, _>>();
        let before = used()?;
        thread::sleep(watched);
        if before.iter().zip(used()?).all(|(before, now)| now.saturating_sub(*before) < quiet) {
            break;
        }
    }
    Ok(())
}

/// Nodes of a cluster on this machine, each with its own folder in `dir`; ready for clients.
pub(crate) fn start_cluster(binary: &Path, dir: &Path, count: u16) -> Result<Vec<Server>, Failure> {
    let bind = |source| Failure::Start { command: "bind".to_owned(), source };
    let addresses: Result<Vec<_>, _> = (0..count).map(|_| free_address()).collect();
    let addresses: Vec<String> = addresses
        .map_err(bind)?
        .iter()
        .map(|address| format!("/ip4/127.0.0.1/tcp/{}", address.port()))
        .collect();
    let mut starting = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let (index, count) = (index.to_string(), count.to_string());
        let dir = dir.join(&index);
        std::fs::create_dir_all(&dir).map_err(Failure::file(&dir))?;
        let mut more = vec!["--node-index", &index, "--node-count", &count];
        more.extend(["--cluster-address", address]);
        more.extend(addresses.iter().flat_map(|seed| ["--seed", seed]));
        // The first start waits for all of them.
        starting.push(Starting::new(binary, &dir, &more)?);
    }
    starting.into_iter().map(Starting::ready).collect()
}

/// A server that does not take requests yet; killed when dropped.
struct Starting {
    server: Server,
    since: Instant,
    line: String,
}

impl Starting {
    fn new(binary: &Path, dir: &Path, more: &[&str]) -> Result<Self, Failure> {
        Self::with(binary, dir, (ANY_PORT, more), &[])
    }

    fn with(
        binary: &Path,
        dir: &Path,
        (port, more): (u16, &[&str]),
        variables: &[(&str, &str)],
    ) -> Result<Self, Failure> {
        let mut command = Command::new(binary);
        let address = format!("127.0.0.1:{port}");
        command.arg("--dir").arg(dir).args(["--client-address", &address, "--log", "info"]);
        // Settings of the caller must not reach the server.
        command.args(more).current_dir(dir).env_remove("SIERRA_DIR").stdout(Stdio::piped());
        command.envs(variables.iter().copied());
        let line = format!("{} --dir {}", binary.display(), dir.display());
        let since = Instant::now();
        let child =
            command.spawn().map_err(|source| Failure::Start { command: line.clone(), source })?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); // until it tells
        let server = Server { kind: Kind::SierraDb, address, started_in: Duration::ZERO, child };
        Ok(Self { server, since, line })
    }

    /// Waits for it.
    fn ready(self) -> Result<Server, Failure> {
        let Self { mut server, since, line } = self;
        let Some(stdout) = server.child.stdout.take() else { return Err(no_output(&line)) };
        let mut lines = BufReader::new(stdout);
        let (mut text, mut seen) = (String::new(), String::new());
        server.address = loop {
            text.clear();
            let read = lines.read_line(&mut text).unwrap_or(0);
            if read == 0 || since.elapsed() > START_MAX {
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
        // Somebody must read on, or the server's log fills its pipe.
        thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        Ok(server)
    }
}

fn no_output(line: &str) -> Failure {
    Failure::Output { command: line.to_owned(), what: "nothing".to_owned() }
}

fn start_redis(binary: &Path, dir: &Path) -> Result<Server, Failure> {
    let address =
        free_address().map_err(|source| Failure::Start { command: "bind".to_owned(), source })?;
    let line = format!("{} --port {}", binary.display(), address.port());
    let settings =
        ["--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always", "--save", ""];
    let mut command = Command::new(binary);
    // Rewriting its file in the middle of a round would be to its disadvantage.
    command.args(["--auto-aof-rewrite-percentage", "0"]);
    command.args(["--port", &address.port().to_string()]).args(settings).arg("--dir").arg(dir);
    command.stdout(Stdio::null());
    let started = Instant::now();
    let child =
        command.spawn().map_err(|source| Failure::Start { command: line.clone(), source })?;
    let mut server = Server { kind: Kind::Redis, address, started_in: Duration::ZERO, child };
    while started.elapsed() < START_MAX {
        if answers(address) {
            server.started_in = started.elapsed();
            return Ok(server);
        }
        thread::sleep(Duration::from_millis(2));
    }
    Err(no_output(&line))
}

/// True once PING is answered with PONG, so not while Redis loads its file.
fn answers(address: SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    let mut reply = [0; 5];
    stream.write_all(b"PING\r\n").is_ok()
        && stream.read_exact(&mut reply).is_ok()
        && &reply == b"+PONG"
}

/// A port that was free a moment ago. Redis cannot choose one by itself.
fn free_address() -> std::io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}
