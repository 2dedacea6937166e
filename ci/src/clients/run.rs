//! Installs and runs each client, and collects its results.

use super::host::{Fault, Host};
use super::install::install;
use super::list::{CLIENTS, Client, DependencySet, FIRST};
use super::programs::PROGRAMS;
use super::report::{self, Row};
use super::{corrupt_server, programs, scenarios, tls_server, version};
use crate::error::Failure;
use crate::shell;
use ci::server::Server;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The password of the test server that requires a login (`Servers::locked`).
const PASSWORD: &str = "a secret";

const BOARD_PASSWORD: &str = "hush";

/// Options of `cargo ci clients`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Test only the clients that need no tools beyond those of the test suite, with few faults and no deliberate bugs
    #[arg(long)]
    pub(super) quick: bool,
    /// Test only the clients whose name contains this text; `scenarios` selects the drivers of all packages
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Run only the packages' scenarios whose name contains this text
    #[arg(long, value_name = "TEXT")]
    pub(super) scenario: Option<String>,
    /// Seed of the random transfers, combinations and kills [default: a new one]
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// Update the table of clients in the docs
    #[arg(long, conflicts_with_all = ["quick", "only", "scenario"])]
    record: bool,
    /// Server binary to test [default: build one]
    #[arg(long, value_name = "PATH")]
    pub(super) binary: Option<PathBuf>,
}

impl Options {
    pub(super) fn selects(&self, client: &str) -> bool {
        self.only.as_ref().is_none_or(|only| client.contains(only))
    }
}

/// Maps each set of client dependencies to its install directory, or to the reason why the installation failed.
pub(super) type InstallDirs = BTreeMap<DependencySet, Result<PathBuf, String>>;

struct Servers {
    open: Host,
    /// A server that requires a password.
    locked: Server,
    /// A server in which the first event of the stream `damaged` is corrupt.
    corrupt: Server,
    /// A server that requires TLS, and the path of its CA certificate.
    guarded: (Server, PathBuf),
}

/// Tests the selected clients, and fails if any of their steps fails.
pub(crate) fn try_all(root: &Path, options: &Options) -> Result<(), Failure> {
    let binary = match &options.binary {
        Some(binary) => binary.canonicalize().map_err(Failure::file(binary))?,
        None => {
            shell::step(root, "cargo", &["build", "--package", "sierradb-server"])?;
            target(root).join("debug/sierradb")
        }
    };
    let work = root.join("target/clients");
    let data = work.join("data");
    if data.exists() {
        std::fs::remove_dir_all(&data).map_err(Failure::file(&data))?;
    }
    let files = PROGRAMS.iter().map(|it| it.file);
    let mut others = CLIENTS.iter().map(|it| it.name).chain(files);
    let has_others = options.scenario.is_none() && others.any(|name| options.selects(name));
    if has_others {
        try_others(root, &work, &binary, options)?;
    }
    match scenarios::run(root, &work, &binary, options)? {
        0 if !has_others => Err(Failure::NoClients),
        _ => Ok(()),
    }
}

/// Tests the Redis libraries and the example programs.
fn try_others(root: &Path, work: &Path, binary: &Path, options: &Options) -> Result<(), Failure> {
    let data = work.join("data");
    let login = [("SIERRA_AUTH_PASSWORD", PASSWORD)];
    let mut servers = Servers {
        open: Host::start(binary, &data.join("open"))?,
        locked: Server::start(binary, &data.join("locked"), &login)?,
        corrupt: corrupt_server::start(binary, &data.join("damaged"))?,
        guarded: tls_server::start(binary, &data.join("guarded"), BOARD_PASSWORD)?,
    };
    let mut kits = InstallDirs::new();
    let examples = binary.with_file_name("examples");
    if options.binary.is_some() && examples.join("accounts").exists() {
        kits.insert(DependencySet::Examples, Ok(examples));
    }
    let mut rows = Vec::new();
    let is_wanted = |name: &str| options.selects(name);
    let wanted = CLIENTS
        .iter()
        .filter(|client| is_wanted(client.name) && (client.is_quick || !options.quick));
    for (number, client) in wanted.enumerate() {
        let kit = kits.entry(client.kit).or_insert_with(|| install(root, work, client.kit));
        let row = match kit {
            Ok(kit) => run_script(root, client, kit, &mut servers, number),
            Err(missing) => Row::missing(client.name, missing),
        };
        println!("{}", row.line());
        rows.push(row);
    }
    let programs = programs::try_programs(root, work, &mut kits, binary, is_wanted)?;
    let tables = [report::clients(&rows), report::programs(&programs)];
    if options.record {
        report::record(root, &tables)?;
    } else {
        println!("\n{}", tables.join("\n"));
    }
    match rows.iter().chain(&programs).filter(|row| row.has_failed()).count() {
        0 => Ok(()),
        count => Err(Failure::Clients { count }),
    }
}

pub(super) fn target(root: &Path) -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), |dir| root.join(dir))
}

/// Runs a client's test script. The script may request a restart of the main test server, `servers.open`.
fn run_script(
    root: &Path,
    client: &Client,
    kit: &Path,
    servers: &mut Servers,
    number: usize,
) -> Row {
    let scripts = root.join("ci/clients");
    let fill = |word: &&str| {
        word.replace("{kit}", &kit.display().to_string())
            .replace("{scripts}", &scripts.display().to_string())
    };
    let words: Vec<String> = client.command.iter().map(fill).collect();
    let (program, arguments) = words.split_first().expect("a client has a program");
    let child = Command::new(program)
        .args(arguments)
        .env("SIERRADB_PORT", servers.open.port.to_string())
        .env("SIERRADB_LOCKED_PORT", servers.locked.address.port().to_string())
        .env("SIERRADB_DAMAGED_PORT", servers.corrupt.address.port().to_string())
        .env(
            "SIERRADB_BOARD_URL",
            format!("rediss://board:{BOARD_PASSWORD}@{}", servers.guarded.0.address),
        )
        .env("SIERRADB_AUTHORITY", &servers.guarded.1)
        .env("SIERRADB_PASSWORD", PASSWORD)
        .env("SIERRADB_STREAM", format!("client{number}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut steps = match child {
        Ok(child) => collect_results(child, &mut servers.open),
        Err(error) => BTreeMap::from([(FIRST.to_owned(), Some(error.to_string()))]),
    };
    if steps.is_empty() {
        steps.insert(FIRST.to_owned(), Some("it printed nothing".to_owned()));
    }
    let version = version::version(client.version, kit, &fill);
    Row { name: client.name, version, steps, missing: None }
}

/// Collects the results of a script's steps. On a line `please <fault>`, injects the fault and replies on the script's
/// stdin.
fn collect_results(mut child: Child, open: &mut Host) -> BTreeMap<String, Option<String>> {
    let mut steps = BTreeMap::new();
    let (input, output) = (child.stdin.take(), child.stdout.take());
    let (Some(mut input), Some(output)) = (input, output) else { return steps };
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        let (step, why) = rest.split_once(' ').unwrap_or((rest, ""));
        match word {
            "ok" => drop(steps.insert(step.to_owned(), None)),
            "failed" => drop(steps.insert(step.to_owned(), Some(why.to_owned()))),
            "please" => {
                let fault = if step == "stop" { Fault::Stop } else { Fault::Kill };
                let outcome =
                    open.inject_fault(fault).map_or_else(|it| it.to_string(), |()| "done".into());
                // The write fails only if the script has exited, in which case its remaining steps have no result.
                writeln!(input, "{outcome}").ok();
            }
            _ => {}
        }
    }
    if let Ok(status) = child.wait()
        && !status.success()
    {
        steps.insert("end".to_owned(), Some(status.to_string()));
    }
    steps
}
