//! Creates and starts PostgreSQL databases.

use crate::error::Failure;
use crate::process::{Process, StopKind};
use crate::server::{START_TIMEOUT, free_address};
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// The user and group id of `nobody`. Root starts PostgreSQL with this id, because it refuses to run as root.
const NOBODY: u32 = 65_534;
/// The name of the user and of the database.
const USER: &str = "postgres";
/// The non-default PostgreSQL settings. Autovacuum is off because it would read the table into the caches.
const SETTINGS: [&str; 3] =
    ["--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--autovacuum=off"];

/// A running server, which is shut down when this is dropped.
pub struct Postgres {
    pub process: Process,
    pub address: SocketAddr,
    binary: PathBuf,
}

impl Postgres {
    /// Creates a database in the new directory `dir` and starts its server. PostgreSQL's tools, such as `initdb`, must
    /// be in the same directory as `binary`.
    pub fn create(binary: &Path, dir: &Path) -> Result<Self, Failure> {
        std::fs::create_dir(dir).map_err(Failure::file(dir))?;
        if is_root() {
            std::os::unix::fs::chown(dir, Some(NOBODY), Some(NOBODY))
                .map_err(Failure::file(dir))?;
        }
        let mut initdb = unprivileged(&binary.with_file_name("initdb"), dir);
        initdb.args(["--username", USER, "--auth=trust", "--locale=C", "--no-sync"]);
        run(&mut initdb).map_err(|failure| {
            if is_root() { Failure::Unprivileged { source: Box::new(failure) } } else { failure }
        })?;
        Self::start(binary, dir)
    }

    /// Starts the server of an existing database on a free port.
    pub fn start(binary: &Path, dir: &Path) -> Result<Self, Failure> {
        let (address, log) = (free_address()?, dir.with_extension("log"));
        let mut command = unprivileged(binary, dir);
        command.args(SETTINGS).arg(format!("--port={}", address.port()));
        command.stderr(File::create(&log).map_err(Failure::file(&log))?);
        let process = Process::spawn(&mut command)?;
        let mut server = Self { process, address, binary: binary.to_owned() };
        let since = Instant::now();
        while run(&mut server.client("pg_isready")).is_err() {
            if server.process.has_ended()? || since.elapsed() > START_TIMEOUT {
                let what = std::fs::read_to_string(&log).unwrap_or_default();
                return Err(Failure::Output { command: binary.display().to_string(), what });
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(server)
    }

    pub fn execute(&self, statements: &[&str]) -> Result<(), Failure> {
        let mut psql = self.client("psql");
        psql.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1"]);
        for statement in statements {
            psql.args(["--command", statement]);
        }
        run(&mut psql)
    }

    /// Builds a command that runs a PostgreSQL client against this server, ignoring inherited environment variables.
    pub fn client(&self, program: &str) -> Command {
        let mut command = Command::new(self.binary.with_file_name(program));
        command.env_clear().envs([("PGUSER", USER), ("PGDATABASE", USER)]);
        command.env("PGHOST", self.address.ip().to_string());
        command.env("PGPORT", self.address.port().to_string());
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Shut down cleanly: a killed server would leak its shared memory and run crash recovery at its next startup.
        if let Err(failure) = self.process.stop(StopKind::Polite) {
            println!("{failure}");
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Builds a command for the database in `dir`. If we are root, it runs as `nobody`.
fn unprivileged(program: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PGDATA", dir).current_dir("/");
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Runs a program and captures its output. If the program fails, the returned error contains its stderr.
fn run(program: &mut Command) -> Result<(), Failure> {
    let command = program.get_program().to_string_lossy().into_owned();
    match program.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let what = String::from_utf8_lossy(&output.stderr).trim_end().to_owned();
            Err(Failure::Output { command, what })
        }
        Err(source) => Err(Failure::Start { command, source }),
    }
}
