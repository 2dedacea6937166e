//! The group `conditions`: writes that enforce a uniqueness rule, compared with plain appends and with PostgreSQL.
//!
//! Each request registers a user: it starts a new stream with one event. `EWRITE` also has a write id, and checks that no
//! earlier event has the user's tag. All of these writes have one key, because a condition sees only the events of its key.
//!
//! The writes therefore use one partition, while `EAPPEND` uses all. PostgreSQL keeps no global position, and its CPU
//! time includes starting the connections.

use super::load::{self, Load, Source, StopCondition};
use super::postgres::{self, Postgres};
use super::process::{Process, wait_after_appends};
use super::request::{EVENT_NAME, PAYLOAD_BYTES, command};
use super::rounds::{Comparison, Results, Round, Sample};
use super::rows::{DEFAULT_ROUND_TIME, Group, MANY_APPENDS, Pair, Row};
use super::server::Server;
use super::sides::Bench;
use super::streams::mix;
use crate::error::Failure;

/// The placeholder for a user id in an encoded request. It has the length of an id.
const ID_PLACEHOLDER: &str = "????????????????";
const USUAL: Writer = Writer::Write { tags: 1 };

pub(super) const PAIRS: [Pair<Writer>; 4] = [
    Pair {
        row: Row { name: "EWRITE, 64 clients", rate_min: Some(0.6), ..MANY_APPENDS },
        sides: [("EWRITE", USUAL), ("EAPPEND", Writer::Append)],
    },
    Pair {
        row: Row {
            name: "EWRITE, 64 clients x pipeline 16",
            pipeline: 16,
            rate_min: Some(0.6),
            ..MANY_APPENDS
        },
        sides: [("EWRITE", USUAL), ("EAPPEND", Writer::Append)],
    },
    Pair {
        row: Row { name: "unique tag, 64 clients", rate_min: Some(2.0), ..MANY_APPENDS },
        sides: [("EWRITE", USUAL), ("PostgreSQL", Writer::Postgres)],
    },
    Pair {
        row: Row {
            name: "10 tags and checks, 64 clients x pipeline 16",
            pipeline: 16,
            rate_min: None,
            ..MANY_APPENDS
        },
        sides: [("10 tags and checks", Writer::Write { tags: 10 }), ("1 tag and check", USUAL)],
    },
];

/// The kind of write with which a benchmarked server registers users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    /// `EAPPEND`, which does not enforce uniqueness.
    Append,
    /// `EWRITE` with this many unique tags, and one `CHECK` for each.
    Write { tags: usize },
    /// An `INSERT` into a table with unique indexes.
    Postgres,
}

/// One of the two running servers in a comparison. Each has its own database.
enum RunningServer {
    SierraDb(Server, Registrations),
    Postgres(Postgres),
}

/// Generates registration requests, each with a new user id.
struct Registrations {
    bytes: Vec<u8>,
    gap_offsets: Vec<usize>,
    /// The number of requests generated so far, across all measurements.
    count: u64,
}

pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    let rounds = bench.options.round_count(Group::Conditions.default_rounds());
    for Pair { row, sides } in PAIRS.iter().filter(|pair| bench.options.selects(&pair.row)) {
        bench.clear()?;
        let mut running = Vec::new();
        for (nth, (name, writer)) in sides.iter().enumerate() {
            running.push(start(bench, nth, name, *writer)?);
        }
        wait_after_appends(&Vec::from_iter(running.iter().map(|(_, side)| side.process())))?;
        let until = StopCondition::after(time);
        let load = Load { clients: row.clients, pipeline: row.pipeline, until };
        results.compared.push(Comparison::measure_alternately(
            row,
            rounds,
            running,
            |side, round| match side {
                RunningServer::SierraDb(server, requests) => {
                    Round::measure(&server.process, || {
                        let measured = load::run(&[server.address], load, requests)?;
                        wait_after_appends(&[&server.process]).map(|()| Sample::from(measured))
                    })
                }
                RunningServer::Postgres(server) => {
                    Round::measure(&server.process, || server.register(row.clients, time, round))
                }
            },
        )?);
    }
    Ok(())
}

/// Starts the server for `writer`, and returns it with its name for the report.
fn start(
    bench: &Bench<'_>,
    nth: usize,
    name: &str,
    writer: Writer,
) -> Result<(String, RunningServer), Failure> {
    let dir = bench.dir.join(nth.to_string());
    let line = match writer {
        Writer::Append => format!("EAPPEND user-{ID_PLACEHOLDER} {EVENT_NAME}"),
        Writer::Write { tags } => write_line(ID_PLACEHOLDER, ID_PLACEHOLDER, tags),
        Writer::Postgres => {
            let (name, binary) = postgres::find(bench.root)?;
            let server = Postgres::create(&binary, &dir)?;
            return server.create_registrations().map(|()| (name, RunningServer::Postgres(server)));
        }
    };
    let server = bench.ours()?.start(&dir, &bench.options.set)?;
    if let Writer::Write { tags } = writer {
        require_refusal(&server, tags)?;
    }
    Ok((name.to_owned(), RunningServer::SierraDb(server, Registrations::new(&line))))
}

/// Returns an `EWRITE` command, without its payload, that registers `user` with `tags` unique tags.
fn write_line(user: &str, address: &str, tags: usize) -> String {
    let each = |words: &str| -> String {
        (0..tags).map(|nth| format!(" {words} mail{nth}:{address}")).collect()
    };
    let (checks, tags) = (each("CHECK TAG"), each("TAG"));
    format!("EWRITE signup-{user} KEY users{checks} EVENT user-{user} {EVENT_NAME}{tags}")
}

/// Fails unless the server refuses a second user with the same tags. The measured writes never conflict, so they would
/// not show that uniqueness is enforced.
fn require_refusal(server: &Server, tags: usize) -> Result<(), Failure> {
    let register = |user| {
        let mut requests = Registrations::new(&write_line(user, "taken", tags));
        let once = Load { clients: 1, pipeline: 1, until: StopCondition::Requests(1) };
        load::run(&[server.address], once, &mut requests)
    };
    register("first")?;
    match register("second") {
        Err(Failure::Load { source, .. }) if source.to_string().contains("WRONGVER") => Ok(()),
        Err(failure) => Err(failure),
        Ok(_) => Err(Failure::Output {
            command: "EWRITE".to_owned(),
            what: "it accepted a tag that was already taken".to_owned(),
        }),
    }
}

impl RunningServer {
    fn process(&self) -> &Process {
        match self {
            Self::SierraDb(server, _) => &server.process,
            Self::Postgres(server) => &server.process,
        }
    }
}

impl Registrations {
    fn new(line: &str) -> Self {
        let payload = "x".repeat(PAYLOAD_BYTES);
        let bytes = command(&Vec::from_iter(line.split(' ').chain(["PAYLOAD", &payload])));
        let text = String::from_utf8_lossy(&bytes);
        let gap_offsets = text.match_indices(ID_PLACEHOLDER).map(|(offset, _)| offset).collect();
        Self { bytes, gap_offsets, count: 0 }
    }
}

impl Source for Registrations {
    fn request(&mut self, _: u64, _: usize) -> &[u8] {
        self.count += 1;
        // `mix` is a bijection, so the ids are in random order and never repeat.
        let id = format!("{:016x}", mix(self.count));
        for &offset in &self.gap_offsets {
            let gap = self.bytes.get_mut(offset..offset + ID_PLACEHOLDER.len());
            gap.expect("`new` found the placeholder").copy_from_slice(id.as_bytes());
        }
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_generated_ewrite_has_a_new_tag_and_a_check_for_that_tag() {
        let mut requests = Registrations::new(&write_line(ID_PLACEHOLDER, ID_PLACEHOLDER, 1));
        for count in [1, 2] {
            let (id, payload) = (format!("{:016x}", mix(count)), "x".repeat(PAYLOAD_BYTES));
            let line = format!(
                "EWRITE signup-{id} KEY users CHECK TAG mail0:{id} EVENT user-{id} Happened TAG mail0:{id} PAYLOAD {payload}"
            );
            assert_eq!(requests.request(0, 0), command(&Vec::from_iter(line.split(' '))));
        }
    }
}
