//! Runs redis-cli with the output format that it uses on a terminal.

use crate::clients::programs::program;
use crate::clients::server::Server;
use std::process::Command;

/// Returns whether redis-cli is installed. See [`program`] for what happens if it is missing.
pub(crate) fn have_cli() -> bool {
    program("redis-cli", &["--version"]).is_some()
}

/// Returns the terminal output of `redis-cli -3 -p PORT <line>`. The shell splits the line.
pub(crate) fn cli(server: &Server, line: &str) -> String {
    let command = format!("redis-cli -3 --no-raw -p {} {line}", server.port);
    let output = Command::new("sh").args(["-c", &command]).output().unwrap();
    assert!(output.stderr.is_empty(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}
