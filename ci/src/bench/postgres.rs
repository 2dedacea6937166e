//! PostgreSQL as an event store: one table with a unique index on stream and version, read and written by `pgbench`.
//!
//! When the benchmark runs as root, the user `nobody` must be able to reach PostgreSQL's programs and `target/bench`.

use super::histogram::Histogram;
use super::process::{Process, StopKind};
use super::programs::{self, POSTGRES};
use super::request::{EVENT_NAME, PAYLOAD_BYTES};
use super::rounds::Sample;
use super::server::{START_TIMEOUT, free_address};
use super::streams::{NAME_LEN, STRIDE};
use crate::error::Failure;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// The user and group id of `nobody`. A benchmark run by root starts PostgreSQL with this id, because PostgreSQL
/// refuses to run as root.
const NOBODY: u32 = 65_534;
/// The name of the user and of the database.
const USER: &str = "postgres";
/// The non-default PostgreSQL settings. Autovacuum is off because it would read the table into the caches.
const SETTINGS: [&str; 3] =
    ["--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--autovacuum=off"];
const CREATE_TABLE: &str = "CREATE TABLE events (event_id uuid NOT NULL, recorded_at timestamptz NOT NULL, \
    stream_version bigint NOT NULL, stream_id text NOT NULL, event_name text NOT NULL, payload text NOT NULL)";
const CREATE_INDEX: &str = "CREATE UNIQUE INDEX ON events (stream_id, stream_version)";
/// The untimed warm-up of the insert benchmark, during which each new connection fills its caches.
const REGISTER_WARM_UP: Duration = Duration::from_millis(500);

/// A running server, which is shut down when this is dropped.
pub(crate) struct Postgres {
    pub(super) process: Process,
    pub(crate) address: SocketAddr,
    binary: PathBuf,
    dir: PathBuf,
}

/// Returns PostgreSQL's display name and the path of its server binary. Installs PostgreSQL if it is missing.
pub(super) fn find(root: &Path) -> Result<(String, PathBuf), Failure> {
    let binary = POSTGRES.find(root)?;
    // Resolve symlinks, because `initdb`, `psql` and `pgbench` are in the directory of the real binary.
    let binary = std::fs::canonicalize(&binary).map_err(Failure::file(binary))?;
    Ok((programs::title(&binary), binary))
}

impl Postgres {
    /// Creates a database in the new directory `dir` and starts its server. PostgreSQL's tools, such as `initdb`, must
    /// be in the same directory as `binary`.
    pub(crate) fn create(binary: &Path, dir: &Path) -> Result<Self, Failure> {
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
    pub(super) fn start(binary: &Path, dir: &Path) -> Result<Self, Failure> {
        let (address, log) = (free_address()?, dir.with_extension("log"));
        let mut command = unprivileged(binary, dir);
        command.args(SETTINGS).arg(format!("--port={}", address.port()));
        command.stderr(File::create(&log).map_err(Failure::file(&log))?);
        let process = Process::spawn(&mut command)?;
        let mut server = Self { process, address, binary: binary.to_owned(), dir: dir.to_owned() };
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

    /// Sets the size of the shared buffers from the next startup on.
    pub(super) fn set_buffers(&self, bytes: u64) -> Result<(), Failure> {
        self.execute(&[&format!("ALTER SYSTEM SET shared_buffers = '{bytes}B'")])
    }

    /// Inserts `events` events into each stream, in the same round-robin order that is used to fill SierraDB.
    pub(super) fn fill(&self, streams: u64, events: u64) -> Result<(), Failure> {
        let last = streams * events - 1;
        let insert = format!(
            "INSERT INTO events SELECT gen_random_uuid(), now(), n / {streams}, \
             lpad((n % {streams})::text, {NAME_LEN}, '0'), '{EVENT_NAME}', repeat('x', {PAYLOAD_BYTES}) \
             FROM generate_series(0, {last}) AS n"
        );
        // Vacuum now, or PostgreSQL would have to update each table page when the benchmark first reads it.
        self.execute(&[CREATE_TABLE, &insert, CREATE_INDEX, "VACUUM (FREEZE, ANALYZE) events"])
    }

    /// Creates an empty table for [`Self::register`]. The unique event id prevents duplicate writes, as a write id does
    /// in SierraDB.
    pub(super) fn create_registrations(&self) -> Result<(), Failure> {
        let rules = "ALTER TABLE events ADD tag text UNIQUE, ADD UNIQUE (event_id)";
        self.execute(&[CREATE_TABLE, CREATE_INDEX, rules])
    }

    /// Lets `clients` insert events with new streams and tags for at least `time`. Each insert is a durable transaction.
    pub(super) fn register(
        &self,
        clients: usize,
        time: Duration,
        round: u64,
    ) -> Result<Sample, Failure> {
        // The hash is a bijection, so the ids are in random order and never repeat.
        let script = format!(
            "\\set sent :sent + 1\n\
             \\set id hash_murmur2(({round} << 48) + (:client_id << 32) + :sent, 0)\n\
             INSERT INTO events SELECT lpad(id, 32, '0')::uuid, now(), 0, 'user-' || id, '{EVENT_NAME}', \
             '{}', 'mail0:' || id FROM to_hex(:id::bigint) AS id\n",
            "x".repeat(PAYLOAD_BYTES)
        );
        // `pgbench --time` accepts only whole seconds and includes the time to connect, so round up.
        let seconds = (time + REGISTER_WARM_UP).as_secs() + 1;
        let options = [format!("--client={clients}"), format!("--time={seconds}")];
        self.pgbench(&script, &options, REGISTER_WARM_UP)
    }

    fn execute(&self, statements: &[&str]) -> Result<(), Failure> {
        let mut psql = self.client("psql");
        psql.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1"]);
        for statement in statements {
            psql.args(["--command", statement]);
        }
        run(&mut psql)
    }

    /// Measures `loads` whole-stream reads with a prepared statement, choosing streams as `Order::Spread` does. The
    /// first read is not timed.
    pub(super) fn load(
        &self,
        streams: u64,
        events: u64,
        clients: usize,
        loads: u64,
    ) -> Result<Sample, Failure> {
        let stream = format!("(:sent * {clients} + :client_id) * {STRIDE} % {streams}");
        let each = loads / clients as u64;
        let options = [format!("--client={clients}"), format!("--transactions={each}")];
        let sample = self.pgbench(&load_script(&stream, events), &options, Duration::ZERO)?;
        if sample.requests != loads {
            let what = format!("{} of {loads} loads were logged", sample.requests);
            return Err(Failure::Output { command: "pgbench".to_owned(), what });
        }
        Ok(sample)
    }

    /// Lets `clients` load random streams for at least `time` after the warm-up.
    pub(super) fn load_at_random(
        &self,
        streams: u64,
        events: u64,
        clients: usize,
        warm_up: Duration,
        time: Duration,
    ) -> Result<Sample, Failure> {
        let script = load_script(&format!("random(0, {})", streams - 1), events);
        let seconds = (time + warm_up).as_secs() + 1;
        self.pgbench(
            &script,
            &[format!("--client={clients}"), format!("--time={seconds}")],
            warm_up,
        )
    }

    /// Runs `script` with `pgbench` and returns the throughput and latency. The script variable `sent` starts at 0.
    fn pgbench(
        &self,
        script: &str,
        options: &[String],
        warm_up: Duration,
    ) -> Result<Sample, Failure> {
        let (path, log) = (self.dir.with_extension("sql"), self.dir.with_extension("times"));
        std::fs::write(&path, script).map_err(Failure::file(&path))?;
        let mut pgbench = self.client("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--define=sent=0", "--log"]);
        pgbench.args(options).arg("--file").arg(&path);
        pgbench.arg("--log-prefix").arg(&log).stdout(std::process::Stdio::null());
        let mut client = Process::spawn(&mut pgbench)?;
        let log = log.with_added_extension(client.child.id().to_string());
        let command = "pgbench".to_owned();
        match client.child.wait() {
            Ok(status) if status.success() => {}
            Ok(status) => return Err(Failure::Ended { command, status }),
            Err(source) => return Err(Failure::Start { command, source }),
        }
        let times = std::fs::read_to_string(&log).map_err(Failure::file(&log))?;
        parse_log(&times, warm_up).ok_or(Failure::Output { command, what: times })
    }

    /// Builds a command that runs a PostgreSQL client against this server, ignoring inherited environment variables.
    fn client(&self, program: &str) -> Command {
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

/// Returns a script that loads the stream whose number the expression `stream` gives.
fn load_script(stream: &str, events: u64) -> String {
    // `\aset` stores the last result row in variables. If that row is not the stream's last event, the script divides by
    // zero to make `pgbench` fail.
    format!(
        "\\set stream {stream}\n\
         \\set sent :sent + 1\n\
         \\set stream_version -1\n\
         SELECT * FROM events WHERE stream_id = lpad(:stream, {NAME_LEN}, '0') ORDER BY stream_version \\aset\n\
         \\if :stream_version + 1 != {events}\n\
         \\set wrong_number_of_events 1 / 0\n\
         \\endif\n"
    )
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

/// Computes throughput and latency from a `pgbench` log. Each line contains the client, the transaction, the latency in
/// µs, the script, and the end time in seconds and µs. Timing starts when the first transaction after the warm-up ends.
fn parse_log(text: &str, warm_up: Duration) -> Option<Sample> {
    let (mut latency, mut ends) = (Histogram::new(), Vec::new());
    let mut first_end = None;
    for line in text.lines() {
        let numbers: Option<Vec<u64>> = line.split(' ').map(|word| word.parse().ok()).collect();
        let [_, _, micros, _, end_seconds, end_micros] = *numbers?.as_slice() else { return None };
        let end = Duration::from_secs(end_seconds) + Duration::from_micros(end_micros);
        if end < *first_end.get_or_insert(end) + warm_up {
            continue;
        }
        if !ends.is_empty() {
            latency.record(Duration::from_micros(micros));
        }
        ends.push(end);
    }
    let elapsed = ends.last()?.checked_sub(*ends.first()?)?;
    let rate = (ends.len() - 1) as f64 / elapsed.as_secs_f64().max(1e-9);
    let requests = text.lines().count() as u64;
    Some(Sample { rate, p50: latency.p50(), p99: latency.p99(), requests })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pgbench_log_parser_excludes_the_first_transaction_from_timing() {
        let sample = parse_log(
            "0 1 900000 0 7 750000\n0 2 250000 0 8 0\n0 3 250000 0 8 250000\n",
            Duration::ZERO,
        )
        .unwrap();
        assert_eq!((sample.rate, sample.requests), (4.0, 3));
        assert!(sample.p99 < Duration::from_millis(300));
        assert!(parse_log("0 1 failed 0 7 750000\n", Duration::ZERO).is_none());
    }

    #[test]
    fn warm_up_transactions_are_included_in_the_request_count_but_not_the_rate() {
        let log = "0 1 9 0 7 0\n0 2 9 0 8 0\n0 3 9 0 8 500000\n";
        let sample = parse_log(log, Duration::from_secs(1)).unwrap();
        assert_eq!((sample.rate, sample.requests), (2.0, 3));
    }
}
