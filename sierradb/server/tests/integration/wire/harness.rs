//! A server that runs in the test process, on a free port and with a fresh data directory.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use sierradb_io::{Io, os};
use sierradb_server::Server;
use sierradb_server::config::{Config, ConfigFile, MachineInfo, Sources, check, load};

use crate::process::TestDir;
use crate::resp::Client;

/// Settings for 128 KiB segments, so that a few large events fill and seal a segment.
pub(crate) const TINY_SEGMENTS: &str = "[segment]\nsize_bytes = 131072\npreallocate = 'reserve'";
/// Segments of 64 MiB, which allow transactions of 16 MiB.
pub(crate) const LARGE_SEGMENTS: &str = "[segment]\nsize_bytes = 67108864\npreallocate = 'reserve'";

/// Starts a server and opens a RESP3 connection to it.
pub(crate) fn connected() -> (TestServer, Client) {
    connected_with("")
}

/// Like `connected`, with these additional TOML settings.
pub(crate) fn connected_with(settings: &str) -> (TestServer, Client) {
    let server = TestServer::with(settings);
    let client = server.resp3();
    (server, client)
}

/// An in-process server. Dropping it stops the server and removes its directory.
pub(crate) struct TestServer {
    server: Option<Server>,
    dir: TestDir,
    settings: String,
}

impl TestServer {
    /// Starts a server with default settings, except for small segments.
    pub(crate) fn start() -> Self {
        Self::with("")
    }

    /// Starts a server with these additional TOML settings.
    pub(crate) fn with(settings: &str) -> Self {
        let dir = TestDir::new();
        let server = launch(&dir, settings);
        Self { server: Some(server), dir, settings: settings.to_owned() }
    }

    /// Shuts the server down and restarts it on the same directory.
    pub(crate) fn restart(&mut self) {
        self.restart_after(|_| {});
    }

    /// Restarts the server, and calls `change` on the data directory while it is stopped.
    pub(crate) fn restart_after(&mut self, change: impl FnOnce(&Path)) {
        self.stop();
        change(&self.dir.join("db"));
        self.server = Some(launch(&self.dir, &self.settings));
    }

    /// Shuts the server down gracefully.
    pub(crate) fn stop(&mut self) {
        if let Some(server) = self.server.take() {
            os::wait(server.stop());
        }
    }

    /// Shuts the server down on another thread.
    pub(crate) fn stop_in_background(&mut self) -> std::thread::JoinHandle<()> {
        let server = self.server.take().unwrap();
        std::thread::spawn(move || os::wait(server.stop()))
    }

    /// The data directory.
    pub(crate) fn dir(&self) -> std::path::PathBuf {
        self.dir.join("db")
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        let port = self.server.as_ref().unwrap().local_addr().port();
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// Opens a connection without sending `HELLO`.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.addr())
    }

    /// Opens a connection and switches it to RESP3.
    pub(crate) fn resp3(&self) -> Client {
        self.connect().resp3()
    }

    /// Opens a RESP3 connection and sends `AUTH` with these arguments.
    pub(crate) fn login(&self, credentials: &str) -> Client {
        let mut client = self.resp3();
        client.ok(&format!("AUTH {credentials}"));
        client
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop();
    }
}

fn launch(dir: &Path, settings: &str) -> Server {
    os::wait(launch_on(Io::os(), dir, settings))
}

/// Starts a server on a real or a simulated machine.
pub(crate) async fn launch_on(io: Io, dir: &Path, settings: &str) -> Server {
    Server::start(io, configure(dir, settings)).await.unwrap()
}

/// Returns the configuration of a test server in `dir` with these additional TOML settings.
pub(crate) fn configure(dir: &Path, settings: &str) -> Config {
    let mut text = settings.to_owned();
    for (section, defaults) in [
        ("[segment]", "size_bytes = 4194304\npreallocate = 'reserve'"),
        ("[storage]", "min_free_bytes = 0"),
    ] {
        if !settings.contains(section) {
            text = format!("{text}\n{section}\n{defaults}\n");
        }
    }
    let flags = [
        ("--dir", "dir", dir.join("db").display().to_string()),
        ("--client-address", "network.client_address", "127.0.0.1:0".to_owned()),
    ];
    let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
    let sources = Sources { file, flags: flags.into(), environment: Vec::new() };
    check(load(&sources).unwrap(), &MachineInfo::default()).unwrap()
}

/// Runs `work`, and returns its result and duration.
pub(crate) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = Instant::now();
    let result = work();
    (result, before.elapsed())
}

/// Removes the fields that describe a dump rather than its events.
pub(crate) fn unmarked(dump: &str) -> String {
    let line = |line: &str| {
        let marks = [r#","ordered":"#, r#","key_rule":"#, r#","dump_line":"#];
        let start = marks.iter().filter_map(|mark| line.rfind(mark)).min().unwrap();
        format!("{}}}\n", &line[..start])
    };
    dump.lines().map(line).collect()
}
