//! Clients from outside. Where one is missing its tests are left out, and say so once; a pipeline demands all of them.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Mutex;

/// Set to `required` to fail where a program is missing.
const SWITCH: &str = "SIERRADB_TEST_CLIENTS";

/// What is known to be missing.
static MISSING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The command `name`, or `None` where it is missing.
pub(crate) fn program(name: &str, probe: &[&str]) -> Option<Command> {
    let found = Command::new(name)
        .args(probe)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    if found {
        return Some(Command::new(name));
    }
    let wanted = format!("{name} {}", probe.join(" "));
    let is_required = std::env::var(SWITCH).is_ok_and(|value| value == "required");
    assert!(!is_required, "this test needs `{wanted}`");
    if MISSING.lock().unwrap().insert(wanted.clone()) {
        // Not `eprintln`, which a test that passes keeps to itself.
        let line = format!("LEFT OUT: tests that need `{wanted}`, which is not installed\n");
        std::io::stderr().write_all(line.as_bytes()).unwrap();
    }
    None
}

/// A python that can `import redis`: the one that `SIERRADB_TEST_PYTHON` names, else `python3`.
pub(crate) fn python() -> Option<Command> {
    let name = std::env::var("SIERRADB_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    program(&name, &["-c", "import redis"])
}
