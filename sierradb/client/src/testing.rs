//! Starts a throw-away server for the tests of an application.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the server is a real process with real files"
)]

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fmt, fs, io};

use sierradb_protocol::KeyRule;

use crate::base::system::{Stopwatch, random_name};

/// A server that is not ready after this time is killed.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const READY: &str = "ready to receive connections on ";

/// A server with an empty database, on a free port of 127.0.0.1. Dropping it kills the process and deletes the data.
///
/// It ignores the user's own configuration files and environment variables.
#[derive(Debug)]
#[must_use = "dropping a server kills it"]
pub struct Server {
    process: Child,
    address: String,
    folder: DataDir,
}

impl Server {
    /// Starts the `sierradb` on the `PATH`, and blocks until it is ready.
    ///
    /// # Errors
    ///
    /// Fails like [`start_with`](Self::start_with).
    pub fn start() -> io::Result<Self> {
        Self::start_with(ServerOptions::new())
    }

    /// Starts a server with these options, and blocks until it is ready.
    ///
    /// # Errors
    ///
    /// Fails if the program is not found, exits, or is not ready within a minute. The error has the server's log.
    pub fn start_with(options: ServerOptions) -> io::Result<Self> {
        let program = std::path::absolute(options.program.map_or_else(find_program, Ok)?)?;
        let path =
            std::path::absolute(env::temp_dir().join(format!("sierradb-{}", random_name())))?;
        let folder = fs::create_dir(&path).map(|()| DataDir(path))?;
        let log = fs::File::create(folder.0.join("log"))?;
        let process = Command::new(program)
            .args(["--dir", "data", "--client-address", "127.0.0.1:0", "--log", "info"])
            .args(["--key-rule", options.key_rule.name()])
            .current_dir(&folder.0)
            .env_clear()
            .env("HOME", &folder.0)
            .envs(options.variables)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut server = Self { process, address: String::new(), folder };
        server.address = server.wait_until_ready()?;
        Ok(server)
    }

    /// Returns the address to connect to, as `127.0.0.1:<port>`.
    pub fn address(&self) -> &str {
        &self.address
    }

    fn wait_until_ready(&mut self) -> io::Result<String> {
        let started = Stopwatch::start();
        loop {
            let has_exited = self.process.try_wait()?.is_some();
            let log = fs::read(self.folder.0.join("log"))?;
            let log = String::from_utf8_lossy(&log);
            if has_exited || started.elapsed() > START_TIMEOUT {
                return Err(io::Error::other(format!("failed to start the server:\n{log}")));
            }
            if let Some((address, _)) =
                log.split_once(READY).and_then(|it| it.1.split_once(char::is_whitespace))
            {
                return Ok(address.to_owned());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            tracing::warn!(%error, "failed to kill a test server");
        }
    }
}

/// The options of [`Server::start_with`].
#[derive(Clone)]
#[must_use]
pub struct ServerOptions {
    program: Option<PathBuf>,
    key_rule: KeyRule,
    variables: Vec<(String, String)>,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self { program: None, key_rule: KeyRule::default(), variables: Vec::new() }
            .setting("memory.limit_bytes", 256 << 20)
            .setting("segment.preallocate", "reserve")
    }
}

impl ServerOptions {
    /// Creates the options of a server that needs little memory and disk space.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the key rule of the database.
    pub fn key_rule(self, key_rule: KeyRule) -> Self {
        Self { key_rule, ..self }
    }

    /// Changes a setting of the configuration, such as `auth.password`.
    pub fn setting(mut self, name: &str, value: impl fmt::Display) -> Self {
        let variable = format!("SIERRA_{}", name.to_uppercase().replace('.', "__"));
        self.variables.push((variable, value.to_string()));
        self
    }

    /// Runs this file instead of the `sierradb` on the `PATH`.
    pub fn program(self, path: impl AsRef<Path>) -> Self {
        Self { program: Some(path.as_ref().to_owned()), ..self }
    }
}

impl fmt::Debug for ServerOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A setting can be a password.
        formatter
            .debug_struct("ServerOptions")
            .field("key_rule", &self.key_rule)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct DataDir(PathBuf);

impl Drop for DataDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, "failed to delete the data of a test server");
        }
    }
}

fn find_program() -> io::Result<PathBuf> {
    let missing = "the program sierradb was not found: add its directory to the PATH";
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join("sierradb"))
        .find(|path| path.is_file())
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, missing))
}
