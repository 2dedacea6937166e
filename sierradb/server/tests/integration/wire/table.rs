//! Sends every command of the command table to a server.

use sierradb_protocol::command::{Spec, table::COMMANDS};

use crate::resp::text;
use crate::wire::harness::TestServer;

/// Returns a command's examples, and a minimal request for the command and for each subcommand.
fn requests(spec: &Spec) -> Vec<String> {
    let shown = spec.examples.iter().map(|example| example.replace("BLOCK 4000", "BLOCK 1"));
    let parts = spec.subcommands.iter().map(|part| format!("{} {}", spec.name, filled(part, 1)));
    shown.chain(parts).chain([filled(spec, 0)]).collect()
}

/// Returns the command's name followed by enough `0` arguments to reach its minimum arity. `before` is 1 for a
/// subcommand, otherwise 0.
fn filled(spec: &Spec, before: u64) -> String {
    let others = spec.arity.unsigned_abs().saturating_sub(1 + before);
    (0..others).fold(spec.name.to_owned(), |line, _| line + " 0")
}

#[test]
fn every_known_command_gets_a_reply_without_an_internal_error() {
    let server = TestServer::start();
    let mut count = 0;
    for line in COMMANDS.iter().flat_map(requests) {
        for is_queued in [false, true] {
            let mut client = server.resp3();
            if is_queued {
                client.call("MULTI");
            }
            let mut replies = vec![client.call(&line)];
            if is_queued && line != "QUIT" {
                replies.push(client.call("EXEC"));
            }
            let shown = format!("{replies:?}");
            assert!(!shown.contains("internal error"), "{line}: {shown}");
            count += 1;
        }
    }
    assert!(count > 2 * COMMANDS.len(), "{count}");
    assert_eq!(text(&server.resp3().call("PING")), "PONG", "the server is still there");
}

/// Replaces each number in `line` with `number`, except `BLOCK` timeouts, which become 1.
fn with_numbers(line: &str, number: &str) -> String {
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let mut words = Vec::new();
    for word in line.split(' ') {
        let (name, value) = word.rsplit_once('=').map_or(("", word), |(name, value)| (name, value));
        let is_wait = words.last().is_some_and(|before: &String| before == "BLOCK");
        words.push(match (is_number(value), name) {
            (true, _) if is_wait => "1".to_owned(),
            (true, "") => number.to_owned(),
            (true, name) => format!("{name}={number}"),
            (false, _) => word.to_owned(),
        });
    }
    words.join(" ")
}

#[test]
fn arguments_above_i64_max_do_not_crash_the_server() {
    let server = TestServer::start();
    for number in ["9223372036854775808", "18446744073709551615"] {
        for line in COMMANDS.iter().flat_map(requests).map(|line| with_numbers(&line, number)) {
            server.resp3().call(&line);
            assert_eq!(text(&server.resp3().call("PING")), "PONG", "after {line}");
        }
    }
}
