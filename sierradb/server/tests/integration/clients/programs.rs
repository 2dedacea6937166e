//! Finds external client programs. If one is missing, its tests are skipped with a single notice. CI requires all of
//! them.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;

use crate::process::skip;

/// Set this environment variable to `required` to fail instead of skipping when a program is missing.
const SWITCH: &str = "SIERRADB_TEST_CLIENTS";

/// The programs that have already been reported as missing.
static MISSING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns a command for the program `name`, or `None` if running it with the arguments `probe` fails.
pub(crate) fn program(name: &str, probe: &[&str]) -> Option<Command> {
    if Command::new(name).args(probe).output().is_ok_and(|it| it.status.success()) {
        return Some(Command::new(name));
    }
    let wanted = format!("{name} {}", probe.join(" "));
    let is_required = std::env::var(SWITCH).is_ok_and(|value| value == "required");
    assert!(!is_required, "this test needs `{wanted}`");
    if MISSING.lock().unwrap().insert(wanted.clone()) {
        skip(&format!("tests that need `{wanted}`, which is not installed"));
    }
    None
}

/// Returns a command for `SIERRADB_TEST_PYTHON` (by default `python3`), if that interpreter can `import redis`.
pub(crate) fn python() -> Option<Command> {
    let name = std::env::var("SIERRADB_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    program(&name, &["-c", "import redis"])
}
