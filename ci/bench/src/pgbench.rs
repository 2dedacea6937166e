//! PostgreSQL as an event store: one table with a unique index on stream and version, read and written by `pgbench`.
//!
//! When the benchmark runs as root, the user `nobody` must be able to reach PostgreSQL's programs and `target/bench`.

use crate::load::Sample;
use crate::node::Side;
use crate::request::{EVENT_NAME, PAYLOAD, PAYLOAD_BYTES};
use crate::streams::{NAME_LEN, STRIDE};
use anyhow::{Context, Result, ensure};
use ci::postgres::Postgres;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

const CREATE_TABLE: &str = "CREATE TABLE events (event_id uuid NOT NULL, recorded_at timestamptz NOT NULL, \
    stream_version bigint NOT NULL, stream_id text NOT NULL, event_name text NOT NULL, payload text NOT NULL)";
const CREATE_INDEX: &str = "CREATE UNIQUE INDEX ON events (stream_id, stream_version)";
/// The untimed warm-up of the insert benchmark, during which each new connection fills its caches.
const REGISTER_WARM_UP: Duration = Duration::from_millis(500);

/// A running server with the table of events.
pub(crate) struct Table {
    pub(crate) server: Postgres,
    dir: PathBuf,
}

// Symlinks to the server are resolved, because `initdb`, `psql` and `pgbench` are beside the real binary.
impl Table {
    /// Creates a database in the new directory `dir`, and starts its server.
    pub(crate) fn create(side: &Side, dir: &Path) -> Result<Self> {
        Ok(Self {
            server: Postgres::create(&side.binary.canonicalize()?, dir)?,
            dir: dir.to_owned(),
        })
    }

    pub(crate) fn start(side: &Side, dir: &Path) -> Result<Self> {
        Ok(Self {
            server: Postgres::start(&side.binary.canonicalize()?, dir)?,
            dir: dir.to_owned(),
        })
    }

    /// Sets the size of the shared buffers from the next startup on.
    pub(crate) fn set_buffers(&self, bytes: u64) -> Result<()> {
        self.execute(&[&format!("ALTER SYSTEM SET shared_buffers = '{bytes}B'")])
    }

    /// Inserts `events` events into each stream, in the same round-robin order that is used to fill SierraDB.
    pub(crate) fn fill(&self, streams: u64, events: u64) -> Result<()> {
        println!("filling PostgreSQL with {} events", streams * events);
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
    pub(crate) fn create_registrations(&self) -> Result<()> {
        let rules = "ALTER TABLE events ADD tag text UNIQUE, ADD UNIQUE (event_id)";
        self.execute(&[CREATE_TABLE, CREATE_INDEX, rules])
    }

    /// Lets `clients` insert events with new streams and tags for at least `time`. Each insert is a durable transaction.
    pub(crate) fn register(&self, clients: usize, time: Duration, round: u64) -> Result<Sample> {
        // The hash is a bijection, so the ids are in random order and never repeat.
        let script = format!(
            "\\set sent :sent + 1\n\
             \\set id hash_murmur2(({round} << 48) + (:client_id << 32) + :sent, 0)\n\
             INSERT INTO events SELECT lpad(id, 32, '0')::uuid, now(), 0, 'user-' || id, '{EVENT_NAME}', \
             '{PAYLOAD}', 'mail0:' || id FROM to_hex(:id::bigint) AS id\n"
        );
        // `pgbench --time` accepts only whole seconds and includes the time to connect, so round up.
        let seconds = (time + REGISTER_WARM_UP).as_secs() + 1;
        let options = [format!("--client={clients}"), format!("--time={seconds}")];
        self.pgbench(&script, &options, REGISTER_WARM_UP)
    }

    fn execute(&self, statements: &[&str]) -> Result<()> {
        Ok(self.server.execute(statements)?)
    }

    /// Measures `loads` whole-stream reads with a prepared statement, choosing streams as `Order::Spread` does. The
    /// first read is not timed.
    pub(crate) fn load(
        &self,
        streams: u64,
        events: u64,
        clients: usize,
        loads: u64,
    ) -> Result<Sample> {
        let stream = format!("(:sent * {clients} + :client_id) * {STRIDE} % {streams}");
        let each = loads / clients as u64;
        let options = [format!("--client={clients}"), format!("--transactions={each}")];
        let sample = self.pgbench(&load_script(&stream, events), &options, Duration::ZERO)?;
        ensure!(sample.requests == loads, "pgbench logged {} of {loads} loads", sample.requests);
        Ok(sample)
    }

    /// Lets `clients` load random streams for at least `time` after the warm-up.
    pub(crate) fn load_at_random(
        &self,
        streams: u64,
        events: u64,
        clients: usize,
        warm_up: Duration,
        time: Duration,
    ) -> Result<Sample> {
        let script = load_script(&format!("random(0, {})", streams - 1), events);
        let seconds = (time + warm_up).as_secs() + 1;
        self.pgbench(
            &script,
            &[format!("--client={clients}"), format!("--time={seconds}")],
            warm_up,
        )
    }

    /// Runs `script` with `pgbench` and returns the throughput and latency. The script variable `sent` starts at 0.
    fn pgbench(&self, script: &str, options: &[String], warm_up: Duration) -> Result<Sample> {
        let (path, log) = (self.dir.with_extension("sql"), self.dir.with_extension("times"));
        std::fs::write(&path, script)?;
        let mut pgbench = self.server.client("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--define=sent=0", "--log"]);
        pgbench.args(options).arg("--file").arg(&path).arg("--log-prefix").arg(&log);
        let mut client =
            pgbench.stdout(Stdio::null()).spawn().context("failed to start pgbench")?;
        let status = client.wait()?;
        ensure!(status.success(), "pgbench failed with {status}");
        let times = std::fs::read_to_string(log.with_added_extension(client.id().to_string()))?;
        parse_log(&times, warm_up).with_context(|| format!("pgbench logged {times:.1000}"))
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

/// Computes throughput and latency from a `pgbench` log. Each line contains the client, the transaction, the latency in
/// µs, the script, and the end time in seconds and µs. Timing starts when the first transaction after the warm-up ends.
fn parse_log(text: &str, warm_up: Duration) -> Option<Sample> {
    let (mut sample, mut first_end, mut measured_from) = (Sample::default(), None, None);
    for line in text.lines() {
        let numbers: Option<Vec<u64>> = line.split(' ').map(|word| word.parse().ok()).collect();
        let [_, _, micros, _, end_seconds, end_micros] = *numbers?.as_slice() else { return None };
        let end = Duration::from_secs(end_seconds) + Duration::from_micros(end_micros);
        sample.requests += 1;
        if let Some(from) = measured_from {
            sample.record(1, Duration::from_micros(micros));
            sample.elapsed = end.checked_sub(from)?;
        } else if end >= *first_end.get_or_insert(end) + warm_up {
            measured_from = Some(end);
        }
    }
    Some(sample)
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
        assert_eq!((sample.rate(), sample.requests), (4.0, 3));
        assert!(sample.micros(0.99).unwrap() < 300_000.0);
        assert!(parse_log("0 1 failed 0 7 750000\n", Duration::ZERO).is_none());
    }

    #[test]
    fn warm_up_transactions_are_included_in_the_request_count_but_not_the_rate() {
        let log = "0 1 9 0 7 0\n0 2 9 0 8 0\n0 3 9 0 8 500000\n";
        let sample = parse_log(log, Duration::from_secs(1)).unwrap();
        assert_eq!((sample.rate(), sample.requests), (2.0, 3));
    }
}
