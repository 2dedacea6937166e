//! Lists the example programs of the guide, and reads their source.

use super::list::{Kit, PY_VERSION};
use crate::error::Failure;
use std::path::{Path, PathBuf};

/// An example program, identified by its file name.
pub(super) struct Program {
    pub(super) file: &'static str,
    pub(super) kit: Kit,
    /// The command that prints the version of the program's client library.
    pub(super) version: &'static [&'static str],
    pub(super) role: Role,
}

/// The behaviour that the test expects from a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Appends the payments that it reads from stdin.
    Pays,
    /// Subscribes to all events and prints each new account balance.
    Follows,
    /// Combines `Pays` and `Follows`.
    PaysAndFollows,
    /// Subscribes to all events and prints the count for each event name.
    Counts,
    /// Appends a payment for each order.
    Answers,
    /// Checks its own results, and exits successfully if they are correct.
    Decides,
}

impl Role {
    pub(super) fn has_payments(self) -> bool {
        matches!(self, Self::Pays | Self::PaysAndFollows)
    }

    pub(super) fn has_balances(self) -> bool {
        matches!(self, Self::Follows | Self::PaysAndFollows)
    }
}

const fn program(file: &'static str, kit: Kit, version: &'static [&'static str]) -> Program {
    Program { file, kit, version, role: Role::PaysAndFollows }
}

const fn pays(program: Program) -> Program {
    Program { role: Role::Pays, ..program }
}

const fn follows(program: Program) -> Program {
    Program { role: Role::Follows, ..program }
}

const OURS: &[&str] = &["{lock}", "sierradb-client"];
const NODE_REDIS: &[&str] = &["{node}", "redis"];

/// The example programs that are tested while connection and server faults are injected.
pub(super) const PROGRAMS: &[Program] = &[
    pays(program("pay.py", Kit::Python, PY_VERSION)),
    follows(program("balances.py", Kit::Python, PY_VERSION)),
    program("accounts.py", Kit::Python, PY_VERSION),
    pays(program("pay.mjs", Kit::Node, NODE_REDIS)),
    follows(program("balances.mjs", Kit::Node, NODE_REDIS)),
    program("accounts.mjs", Kit::Node, &["{node}", "ioredis"]),
    pays(program("pay.rs", Kit::Examples, OURS)),
    follows(program("balances.rs", Kit::Examples, OURS)),
    Program { role: Role::Counts, ..program("projection.rs", Kit::Examples, OURS) },
    Program { role: Role::Answers, ..program("process_manager.rs", Kit::Examples, OURS) },
    Program { role: Role::Decides, ..program("bank_account.rs", Kit::Examples, OURS) },
];

/// Returns the source of a Python or Node.js example, with `port` in place of the default port.
pub(super) fn source(root: &Path, kit: Kit, file: &str, port: u16) -> Result<String, Failure> {
    let path = folder(root, kit).join(file);
    let text = std::fs::read_to_string(&path).map_err(Failure::file(&path))?;
    Ok(text.replace("9090", &port.to_string()))
}

fn folder(root: &Path, kit: Kit) -> PathBuf {
    let language = if kit == Kit::Python { "python" } else { "node" };
    root.join("sierradb/examples").join(language).join("payments")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::load::LOADERS;

    #[test]
    fn every_payment_example_is_tested() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let tested = || PROGRAMS.iter().map(|it| it.file).chain(LOADERS.map(|it| it.file));
        for kit in [Kit::Python, Kit::Node] {
            for entry in std::fs::read_dir(folder(&root, kit)).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|it| it == "py" || it == "mjs") {
                    assert!(tested().any(|file| path.ends_with(file)), "no test runs {path:?}");
                }
            }
        }
    }
}
