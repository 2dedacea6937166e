//! Writes that enforce a uniqueness rule, compared with plain appends and with PostgreSQL.
//!
//! Each request registers a user: it starts a new stream with one event. `EWRITE` also has a write id, and checks that no
//! earlier event has the user's tag. All of these writes have one key, because a condition sees only the events of its key.
//!
//! The writes therefore use one partition, while `EAPPEND` uses all. PostgreSQL keeps no global position, and its CPU
//! time includes starting the connections.

use crate::connection::call;
use crate::context::{Bench, Row, row};
use crate::load::{self, Load, Sample};
use crate::node::Node;
use crate::pgbench::Table;
use crate::programs::POSTGRES;
use crate::request::{EVENT_NAME, PAYLOAD, Template};
use crate::rounds::Round;
use crate::usage::wait_after_appends;
use anyhow::{Result, bail};
use ci::process::Process;
use ci::random::mix;

const ROWS: [Row<[Writer; 2]>; 4] = [
    row("EWRITE, 64 clients", 64, 1, [USUAL, Writer::Append]),
    row("EWRITE, 64 clients x pipeline 16", 64, 16, [USUAL, Writer::Append]),
    row("unique tag, 64 clients", 64, 1, [USUAL, Writer::Postgres]),
    row(
        "10 tags and checks, 64 clients x pipeline 16",
        64,
        16,
        [Writer::Write { tags: 10 }, USUAL],
    ),
];
const USUAL: Writer = Writer::Write { tags: 1 };
/// The length of a user id, which is a `u64` in hexadecimal.
const ID_LEN: usize = 16;

/// The kind of write with which a server registers users.
#[derive(Clone, Copy)]
enum Writer {
    /// `EAPPEND`, which does not enforce uniqueness.
    Append,
    /// `EWRITE` with this many unique tags, and one `CHECK` for each.
    Write { tags: usize },
    /// An `INSERT` into a table with unique indexes.
    Postgres,
}

/// One of the two servers of a row. Each has its own database.
enum Running {
    SierraDb(Node, Template<ID_LEN>),
    Postgres(Table),
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    for row in bench.begin(&ROWS)?.into_iter().flatten() {
        bench.clear()?;
        let sides = [start(bench, row.work[0])?, start(bench, row.work[1])?];
        wait_after_appends(&sides.each_ref().map(|(_, side)| side.process()))?;
        bench.compare(row.name, sides, |side, round| {
            Round::measure(&[side.process()], || match &*side {
                Running::SierraDb(node, template) => {
                    register(node, template, bench.load(row), round)
                }
                Running::Postgres(table) => {
                    table.register(row.clients, bench.options.time(), round)
                }
            })
        })?;
    }
    Ok(())
}

/// Starts the server for `writer`, and returns it with its name for the report.
fn start(bench: &Bench, writer: Writer) -> Result<(String, Running)> {
    let sierradb = |name: &str| bench.start(&bench.ours()?.named(name), &[]);
    let (node, template) = match writer {
        Writer::Append => {
            let line = |id: &str| format!("EAPPEND user-{id} {EVENT_NAME} PAYLOAD {PAYLOAD}");
            (sierradb("EAPPEND")?, Template::new(line))
        }
        Writer::Write { tags } => {
            let node = sierradb(&format!("EWRITE with {tags} of TAG and CHECK"))?;
            require_refusal(&node, tags)?;
            (node, Template::new(|id| write_line(id, id, tags)))
        }
        Writer::Postgres => {
            let side = POSTGRES.side(&bench.root)?;
            let table = Table::create(&side, &bench.dir.join(&side.name))?;
            table.create_registrations()?;
            return Ok((side.name, Running::Postgres(table)));
        }
    };
    Ok((node.name.clone(), Running::SierraDb(node, template)))
}

fn register(node: &Node, template: &Template<ID_LEN>, load: Load, round: u64) -> Result<Sample> {
    // `mix` is a bijection, so the ids are in random order and never repeat.
    let sample = load::resp(&[node.address], load, None, |sent, out| {
        template.write(format!("{:0ID_LEN$x}", mix((round << 48) + sent)).as_bytes(), out);
    })?;
    wait_after_appends(&[&node.process])?;
    Ok(sample)
}

/// Returns an `EWRITE` that registers `user` with `tags` unique tags.
fn write_line(user: &str, address: &str, tags: usize) -> String {
    let each = |words: &str| -> String {
        (0..tags).map(|nth| format!(" {words} mail{nth}:{address}")).collect()
    };
    let (checks, tags) = (each("CHECK TAG"), each("TAG"));
    format!(
        "EWRITE signup-{user} KEY users{checks} EVENT user-{user} {EVENT_NAME}{tags} PAYLOAD {PAYLOAD}"
    )
}

/// Fails unless the server refuses a second user with the same tags. The measured writes never conflict, so they would
/// not show that uniqueness is enforced.
fn require_refusal(node: &Node, tags: usize) -> Result<()> {
    call(node.address, &write_line("first", "taken", tags))?;
    match call(node.address, &write_line("second", "taken", tags)) {
        Err(error) if error.root_cause().to_string().contains("WRONGVER") => Ok(()),
        Err(error) => Err(error),
        Ok(_) => bail!("EWRITE accepted a tag that was already taken"),
    }
}

impl Running {
    fn process(&self) -> &Process {
        match self {
            Self::SierraDb(node, _) => &node.process,
            Self::Postgres(table) => &table.server.process,
        }
    }
}
