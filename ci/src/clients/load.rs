//! Runs the guide's programs that load a stream, and compares the events that they load with those that were appended.
//!
//! The check changes only a program's port, and adds a loop at the end that prints each event.

use super::host::Host;
use super::install::install;
use super::list::Kit;
use super::programs::source;
use super::run::Kits;
use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// The stream lengths to test, in ascending order. They cover the boundaries of `ESCAN` pages, which have 100 events.
const LENGTHS: [u64; 5] = [0, 1, 100, 101, 250];
/// The version of the one event that is not a payment. Its payload is not valid UTF-8.
const BINARY_VERSION: u64 = 200;
/// A program that never reaches the last page is stopped after this time.
const TIMEOUT: &str = "30s";

/// An example program from the guide that loads a stream.
pub(super) struct Loader {
    pub(super) file: &'static str,
    kit: Kit,
    /// Code that prints the version, name and hexadecimal payload of each event that `load` yields.
    print_events: &'static str,
}

pub(super) const LOADERS: [Loader; 2] = [
    Loader {
        file: "load.py",
        kit: Kit::Python,
        print_events: "for version, name, payload in load(sys.argv[1]):
    print(version, name.decode(), payload.hex())",
    },
    Loader {
        file: "load.mjs",
        kit: Kit::Node,
        print_events: "await client.connect();
for await (const [version, name, payload] of load(process.argv[2])) {
  console.log(version, name.toString(), payload.toString('hex'));
}
client.destroy();",
    },
];

/// Checks each program that `is_wanted` selects.
pub(super) fn check(
    root: &Path,
    work: &Path,
    kits: &mut Kits,
    host: &Host,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let is_required = std::env::var("SIERRADB_TEST_CLIENTS").is_ok_and(|value| value == "required");
    for loader in LOADERS.iter().filter(|loader| is_wanted(loader.file)) {
        match kits.entry(loader.kit).or_insert_with(|| install(root, work, loader.kit)) {
            Ok(kit) => check_loader(root, loader, kit, host)?,
            Err(why) if loader.kit == Kit::Node && !is_required => {
                println!("{}: not tried, {why}", loader.file);
            }
            Err(why) => {
                return Err(Failure::Output { command: loader.file.to_owned(), what: why.clone() });
            }
        }
    }
    Ok(())
}

/// Appends to a test stream until it reaches each of [`LENGTHS`], and checks the program's output at each length.
fn check_loader(root: &Path, loader: &Loader, kit: &Path, host: &Host) -> Result<(), Failure> {
    let (file, stream) = (kit.join(loader.file), loader.file);
    let source = source(root, loader.kit, loader.file, host.port)?;
    let source = format!("{source}\n{}\n", loader.print_events);
    std::fs::write(&file, source).map_err(Failure::file(&file))?;
    let interpreter = if loader.kit == Kit::Python { "bin/python" } else { "node" };
    let (mut events, mut balance, mut next_version) = (Vec::new(), 0, 0);
    for length in LENGTHS {
        for version in next_version..length {
            let (name, payload) = if version == BINARY_VERSION {
                ("Scanned", b"\xff\x00\r\n".to_vec())
            } else {
                balance += version + 1;
                ("Paid", (version + 1).to_string().into_bytes())
            };
            let quoted = format!("\"{}\"", payload.escape_ascii());
            host.ask(&["--quoted-input", "EAPPEND", stream, name, "PAYLOAD", &quoted])?;
            let hex: Vec<String> = payload.iter().map(|byte| format!("{byte:02x}")).collect();
            events.push(format!("{version} {name} {}\n", hex.concat()));
        }
        next_version = length;
        let version = length.checked_sub(1).map_or("empty".to_owned(), |last| last.to_string());
        let expected = format!("balance {balance} version {version}\n{}", events.concat());
        // With FORCE_COLOR set, Node.js would print numbers in colour.
        let arguments = [TIMEOUT, interpreter, loader.file, stream];
        let printed = shell::output_in(kit, &[("FORCE_COLOR", "0")], "timeout", &arguments)?;
        if printed != expected {
            let what = format!("\n{printed}expected:\n{expected}");
            return Err(Failure::Output { command: loader.file.to_owned(), what });
        }
    }
    println!("{}: loaded streams of {LENGTHS:?} events", loader.file);
    Ok(())
}
