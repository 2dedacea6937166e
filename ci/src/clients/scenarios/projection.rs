//! Runs one projection into PostgreSQL in two competing processes, while they and the nodes are killed.
//!
//! The tables have no unique index and their counters only add, so a repeated event shows as clearly as a lost one.

use super::database::{Database, eventually};
use super::packages::Program;
use super::pattern::{check, field};
use super::random::Random;
use super::scenario::plain;
use super::session::Session;
use crate::error::Failure;
use crate::shell;
use ci::postgres::Postgres;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

pub(super) const NAME: &str = "projection into PostgreSQL";
const PREFIX: &str = "guest-";
const STREAMS: u8 = 16;
/// One in this many kills is that of a node.
const NODE_KILL_SHARE: usize = 3;
const WRITER_PAUSE: Duration = Duration::from_millis(40);
/// A kill follows the last `wait` by less than this, so that it meets every part of a commit.
const DELAY_MAX_MS: u8 = 250;
/// `wait` may take this long, which allows for a restart and an election on a busy machine.
const WAIT_SECONDS: u8 = 50;

/// A row in `commits` is one transaction. It is slow, so that the table is still behind if `wait` returns too early.
/// The loser of a race sometimes fails and sometimes returns, because a projection must accept both.
const SCHEMA: &str = "
    CREATE TABLE marks AS SELECT '' AS mark;
    CREATE TABLE deposits (number serial, stream text, version int);
    CREATE TABLE counters AS SELECT 0::bigint AS total;
    CREATE SEQUENCE lost_races;
    CREATE TABLE commits (body json);
    CREATE FUNCTION apply() RETURNS trigger LANGUAGE plpgsql AS $$
    DECLARE event json;
    BEGIN
        UPDATE marks SET mark = NEW.body->>'new' WHERE mark = coalesce(NEW.body->>'old', '');
        IF NOT FOUND THEN
            IF nextval('lost_races') % 2 = 0 THEN RAISE 'the mark has moved'; END IF;
            RETURN NULL;
        END IF;
        FOR event IN SELECT json_array_elements(NEW.body->'events') LOOP
            INSERT INTO deposits (stream, version) VALUES (event->>'stream', (event->>'version')::int);
            UPDATE counters SET total = total + (event->>'amount')::int;
        END LOOP;
        PERFORM pg_sleep(0.15);
        RETURN NULL;
    END $$;
    CREATE TRIGGER apply BEFORE INSERT ON commits FOR EACH ROW EXECUTE FUNCTION apply();";

/// The words of a `psql` command, without its statement.
struct Psql(Vec<String>);

/// A `wait` that has returned.
struct Wait {
    driver: &'static str,
    receipt: Value,
    /// The number of rows right afterwards.
    rows: Value,
}

/// Returns the server's program from the `PATH`, or from where Debian installs it.
pub(super) fn find_postgres() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut folders = std::env::split_paths(&path).chain(debian.map(|it| it.path().join("bin")));
    folders.find_map(|it| it.join("postgres").canonicalize().ok())
}

/// Returns a summary. `sessions` take turns to wait, and their programs take turns as workers.
pub(super) fn run(
    binary: &Path,
    sessions: &mut [Session],
    database: &mut Database,
    kills: usize,
    seed: u64,
) -> Result<String, Failure> {
    // Under root, PostgreSQL runs as `nobody`, who may be unable to reach the checkout.
    let dir = std::env::temp_dir().join(format!("sierradb-projection-{}", std::process::id()));
    std::fs::create_dir(&dir).map_err(Failure::file(&dir))?;
    let outcome = Postgres::create(binary, &dir.join("data")).and_then(|postgres| {
        let psql = Psql::new(binary, &postgres);
        psql.query(SCHEMA)?;
        let waits = run_workload(&psql, sessions, database, kills, &mut Random::new(seed))?;
        let rows = audit(&psql, database, &waits)?;
        let lost = psql.query("SELECT nextval('lost_races') - 1")?;
        let waits = waits.len();
        Ok(format!("PostgreSQL is exact after {rows} events, {kills} kills, {lost} lost races and {waits} waits"))
    });
    std::fs::remove_dir_all(&dir).map_err(Failure::file(&dir))?;
    outcome
}

fn run_workload(
    psql: &Psql,
    sessions: &mut [Session],
    database: &mut Database,
    kills: usize,
    random: &mut Random,
) -> Result<Vec<Wait>, Failure> {
    database.start_stopped_nodes()?;
    sessions.iter_mut().try_for_each(|it| open(psql, it, database))?;
    let programs = Vec::from_iter(sessions.iter().map(|it| it.program.clone()));
    let mut programs = programs.iter().cycle();
    let mut next_program = || programs.next().expect("there is a driver");
    let mut workers = vec![start_worker(psql, next_program(), database)?];
    workers.push(start_worker(psql, next_program(), database)?);
    let mut writer =
        Session::start(&sessions.last().expect("there is a driver").program, database)?;
    open(psql, &mut writer, database)?;
    let (is_over, mut own, mut waits) =
        (AtomicBool::new(false), Random::new(random.next()), Vec::new());
    let mut turns = (0..sessions.len()).cycle();
    let mut wait = |database: &Database, amount, random: &mut Random| {
        let session = turns.next().and_then(|it| sessions.get_mut(it)).expect("there is a driver");
        let (driver, receipt) = (session.program.name, write(session, amount, random)?);
        let step = json!({"call": "wait", "projection": true, "timeout": WAIT_SECONDS});
        session
            .step(database, &step)
            .map_err(|it| Failure::Mismatch(format!("{NAME}: wait of {driver}: {it}")))?;
        waits.push(Wait { driver, receipt, rows: psql.query("SELECT count(*) FROM deposits")? });
        Ok::<_, Failure>(())
    };
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                write(&mut writer, own.pick(&[1, 2, 3, -1]), &mut own)?;
                thread::sleep(WRITER_PAUSE);
            }
            Ok(())
        });
        let outcome = (1..=kills).try_for_each(|kill| {
            thread::sleep(Duration::from_millis(random.below(DELAY_MAX_MS).into()));
            if kill % NODE_KILL_SHARE == 0 {
                database.inject_fault("kill", random.below(u8::MAX).into())?;
            } else {
                drop(workers.remove(0));
                workers.push(start_worker(psql, next_program(), database)?);
            }
            [5, -5].into_iter().try_for_each(|amount| wait(database, amount, random))
        });
        is_over.store(true, Ordering::Relaxed);
        outcome.and(writing.join().expect("the writer does not panic"))
    })?;
    // With no writer left, the mark can never reach this withdrawal.
    wait(database, -5, random)?;
    workers.iter_mut().try_for_each(|it| it.step(database, &json!({"call": "stop"})))?;
    Ok(waits)
}

fn open(psql: &Psql, session: &mut Session, database: &Database) -> Result<(), Failure> {
    let projection = json!({
        "call": "projection",
        "filters": [{"prefix": [PREFIX], "type": ["Deposited"]}],
        "position_command": psql.words("SELECT mark FROM marks"),
        "commit_command": psql.words("COPY commits FROM STDIN"),
    });
    session.step(database, &json!({"steps": [{"call": "connect"}, projection]}))
}

fn start_worker(psql: &Psql, program: &Program, database: &Database) -> Result<Session, Failure> {
    let mut session = Session::start(program, database)?;
    open(psql, &mut session, database)?;
    session.step(database, &json!({"call": "start_projection"}))?;
    Ok(session)
}

/// Appends a deposit, or a withdrawal, which the filter leaves out. Returns the receipt.
fn write(session: &mut Session, amount: i8, random: &mut Random) -> Result<Value, Failure> {
    let call = json!({
        "call": "append",
        "stream": format!("{PREFIX}{}", random.below(STREAMS)),
        "events": [{"type": if amount < 0 { "Withdrawn" } else { "Deposited" }, "amount": amount.abs()}],
        "id": random.next().to_string(),
    });
    eventually(|| {
        let reply = session.driver.call(&call)?;
        check("the error of append", &Value::Null, &field(&reply, "error"))?;
        Ok(field(&reply, "returns"))
    })
}

/// Compares the tables and the waits with the events, which it reads without a driver. Returns the number of rows.
fn audit(psql: &Psql, database: &Database, waits: &[Wait]) -> Result<usize, Failure> {
    let (mut rows, mut total, mut cursor, mut checked) = (Vec::new(), 0, "0".to_owned(), 0);
    loop {
        let page =
            eventually(|| database.send_command(&["EALL", &cursor, "ORDERED", "PREFIX", PREFIX]))?;
        for event in field(&page, "events").as_array().into_iter().flatten() {
            let (stream, version) = (plain(&event["stream_id"]), &event["stream_version"]);
            if event["event_name"] == "Deposited" {
                let data: Value =
                    serde_json::from_str(&plain(&event["payload"])).unwrap_or_default();
                total += field(&data, "amount").as_i64().unwrap_or_default();
                rows.push(json!([stream, version]));
            }
            for wait in waits
                .iter()
                .filter(|it| field(&field(&it.receipt, "versions"), &stream) == *version)
            {
                let what = format!(
                    "{NAME}: the number of rows after {} waited for {}",
                    wait.driver, wait.receipt
                );
                check(&what, &json!({"at_least": rows.len()}), &wait.rows)?;
                checked += 1;
            }
        }
        cursor = plain(&field(&page, "cursor"));
        if field(&page, "has_more") != true {
            break;
        }
    }
    let count = rows.len();
    let expected = json!({"receipts": waits.len(), "count": count, "total": total, "rows": rows});
    let found = json!({
        "receipts": checked,
        "count": psql.query("SELECT count(*) FROM deposits")?,
        "total": psql.query("SELECT total FROM counters")?,
        "rows": psql.query("SELECT json_agg(json_build_array(stream, version) ORDER BY number) FROM deposits")?,
    });
    check(NAME, &expected, &found).map(|()| count)
}

impl Psql {
    fn new(binary: &Path, postgres: &Postgres) -> Self {
        let program = binary.with_file_name("psql").display().to_string();
        let url = format!("postgresql://postgres@{}/postgres?sslmode=disable", postgres.address);
        let options = ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--command"];
        Self([program, url].into_iter().chain(options.map(str::to_owned)).collect())
    }

    fn words<'a>(&'a self, statement: &'a str) -> Vec<&'a str> {
        self.0.iter().map(String::as_str).chain([statement]).collect()
    }

    /// Runs a statement, and returns its one value as JSON, or null.
    fn query(&self, statement: &str) -> Result<Value, Failure> {
        let output = shell::output(Path::new("."), "env", &self.words(statement))?;
        Ok(serde_json::from_str(&output).unwrap_or_default())
    }
}
