//! A server process with its own directory, which can be restarted on the same port.

use sierradb_client::SierraClient;

use crate::ports;
use crate::process::{Process, TestDir, command};

pub(crate) struct Server {
    pub(crate) port: u16,
    pub(crate) process: Process,
    dir: TestDir,
}

impl Server {
    /// Starts a server with an empty directory.
    pub(crate) fn start() -> Self {
        Self::start_in(TestDir::new(), ports::reserve())
    }

    /// Starts a server and connects the Rust client to it.
    pub(crate) async fn with_client() -> (Self, SierraClient) {
        let server = Self::start();
        let client = SierraClient::connect(&server.url()).await.unwrap();
        (server, client)
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.process.addr)
    }

    /// Kills the server, and restarts it on the same port and directory.
    pub(crate) fn kill_and_restart(self) -> Self {
        self.process.kill();
        Self::start_in(self.dir, self.port)
    }

    /// Kills the server, and starts one with a new database on the same port.
    pub(crate) fn replace_database(self) -> Self {
        self.process.kill();
        Self::start_in(TestDir::new(), self.port)
    }

    fn start_in(dir: TestDir, port: u16) -> Self {
        let args = ["--dir", "./data", "--client-address", &format!("127.0.0.1:{port}")];
        Self { port, process: Process::spawn(&mut command(&dir, &args)).ready(), dir }
    }
}
