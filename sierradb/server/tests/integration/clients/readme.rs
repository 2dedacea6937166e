//! Runs the commands of the README in order on one server, and compares their output with the README.
use crate::clients::examples::{examples, normalised};
use crate::clients::programs::program;
use crate::clients::server::Server;
use std::process::Command;

const README: &str = include_str!("../../../../../README.md");
const GETTING_STARTED: &str = include_str!("../../../../docs/index.md");
const PROCESS: &str = include_str!("../../../../docs/reference/process.md");

#[test]
fn readme_commands_print_the_documented_output() {
    prints_what_it_shows(README, 2);
}

#[test]
fn getting_started_commands_print_the_documented_output() {
    prints_what_it_shows(GETTING_STARTED, 10);
}

#[cfg(test)]
fn prints_what_it_shows(page: &str, at_least: usize) {
    let Some(_) = program("redis-cli", &["--version"]) else { return };
    let server = Server::start();
    let mut ran = 0;
    for example in examples(page) {
        let Some(arguments) = example.command.strip_prefix("redis-cli -3 -p 9090 ") else {
            continue;
        };
        // `--no-raw` selects the terminal format, and `sh` interprets the README's shell quoting.
        let command = format!("redis-cli -3 --no-raw -p {} {arguments}", server.port);
        let output = Command::new("sh").args(["-c", &command]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(normalised(&text), normalised(&example.output), "{command}\n{text}");
        ran += 1;
    }
    assert!(ran >= at_least, "the page lost its examples: {ran} left");
}

#[test]
fn the_startup_log_matches_the_reference() {
    let shown =
        examples(PROCESS).into_iter().find(|example| example.command.starts_with("sierradb --dir"));
    let shown = shown.expect("the reference shows a start").output;
    let server = Server::start();
    let port = format!("127.0.0.1:{}", server.port);
    let log = server.process.log().replace(&port, "127.0.0.1:9090");
    assert_eq!(normalised(&without_times(&log)), normalised(&without_times(&shown)));
}

/// Strips the timestamp with which each log line must begin.
fn without_times(log: &str) -> String {
    let line = |line: &str| {
        let (time, rest) = line.split_once("Z ").unwrap_or_default();
        assert!(time.starts_with("20"), "no time: {line}");
        format!("{rest}\n")
    };
    log.lines().map(line).collect()
}
