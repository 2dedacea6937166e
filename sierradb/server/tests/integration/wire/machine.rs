//! Tests the binary under resource limits, and with an output pipe that is closed or full.

mod memory;

use std::assert_matches;
use std::process::Command;

use sierradb_protocol::Value;

use crate::process::{BINARY, Outcome, Process, SERVE, TestDir, command};
use crate::resp::{Fields, text};

/// Returns a shell command that runs `limit` and then executes the server.
fn limited(dir: &std::path::Path, limit: &str) -> Command {
    let mut command = Command::new("sh");
    let script = format!("{limit} && exec \"$0\" --dir ./data --client-address 127.0.0.1:0");
    command.env_clear().current_dir(dir).args(["-c", &script, BINARY]);
    command
}

#[test]
fn a_server_keeps_working_when_its_log_pipe_is_closed() {
    let dir = &TestDir::new();
    let (process, log) = Process::with_log_pipe(command(dir, &SERVE).args(["--log", "trace"]));
    let mut client = process.resp3();
    drop(log);
    client.store_many(50, "EAPPEND s E");
    assert_eq!(client.call("ESCAN s - +").list("events").len(), 50);
    process.stop();
}

#[test]
fn a_server_keeps_working_when_its_log_pipe_is_full() {
    let dir = &TestDir::new();
    let (mut process, mut log) =
        Process::with_log_pipe(command(dir, &SERVE).args(["--log", "trace"]));
    let mut client = process.resp3();
    // These appends log more than fits in the pipe's buffer.
    client.store_many(1_000, "EAPPEND s E");
    process.signal("TERM");
    std::io::copy(&mut log, &mut std::io::sink()).unwrap();
    process.exits(0);
}

#[test]
fn reaching_the_file_size_ulimit_refuses_appends_but_allows_reads() {
    let dir = &TestDir::new();
    // The unit of `ulimit -f` is 512 or 1,024 bytes, depending on the shell. Either way, the limit is far below the
    // segment size.
    let process = Process::spawn(&mut limited(dir, "ulimit -f 2048")).ready();
    let mut client = process.resp3();
    let payload = "x".repeat(50_000);
    let append = format!("EAPPEND s E PAYLOAD {payload}");
    let mut stored = 0;
    let refused = loop {
        match client.call(&append) {
            Value::Map(_) => stored += 1,
            Value::Error { code, text } => break format!("{code} {text}"),
            other => panic!("{other:?}"),
        }
        assert!(stored < 100, "files grow without a limit");
    };
    assert!(refused.starts_with("MISCONF file size limit reached: "), "{refused}");
    assert_eq!(client.refused(&append), refused);
    assert_eq!(client.call("ESCAN s - +").list("events").len(), stored);
    process.stop();

    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    client.store(&append);
    assert_eq!(client.call("ESCAN s - +").list("events").len(), stored + 1);
}

#[test]
fn clients_beyond_the_open_file_limit_get_an_error_instead_of_hanging() {
    let dir = &TestDir::new();
    let process = Process::spawn(&mut limited(dir, "ulimit -n 64")).ready();
    assert!(process.log().contains("because the open file limit is 64"));
    let mut served = Vec::new();
    let mut refused = 0;
    for _ in 0..80 {
        let mut client = process.connect();
        client.raw_until_closed(b"PING\r\n");
        match client.first_bytes(5).as_slice() {
            b"+PONG" => {
                client.expect_bytes(b"\r\n");
                served.push(client);
            }
            b"-ERR " => refused += 1,
            other => panic!("{}", String::from_utf8_lossy(other)),
        }
    }
    assert!(served.len() >= 8 && refused > 0, "{} served, {refused} refused", served.len());
    assert_matches!(served[0].call("EAPPEND s E"), Value::Array(_));
}

#[test]
fn a_server_works_with_more_segments_than_the_open_file_limit() {
    let dir = &TestDir::new();
    let small = [("SIERRA_SEGMENT_SIZE_BYTES", "131072")];
    let start = || Process::spawn(limited(dir, "ulimit -n 80").envs(small)).ready();
    let process = start();
    let mut client = process.resp3();
    let append = format!("EAPPEND s E PAYLOAD {}", "x".repeat(30_000));
    for _ in 0..360 {
        while client.call(&append) == busy() {}
    }
    process.stop();

    let process = start();
    let mut client = process.resp3();
    for version in 0..360 {
        assert_eq!(client.call(&format!("ESCAN s {version} {version}")).list("events").len(), 1);
    }
}

#[test]
fn startup_error_for_a_low_open_file_limit_states_the_required_number() {
    let dir = &TestDir::new();
    let log =
        Outcome::of(limited(dir, "ulimit -n 64").env("SIERRA_BUCKET_COUNT", "32")).exits(1).stdout;
    let last = log.lines().last().unwrap_or_default();
    let why = "ERROR sierradb: too few open files: the data needs about ";
    assert!(last.contains(why), "{log}");
    assert!(last.ends_with(", and this process may have 64; raise that (ulimit -n)"), "{last}");
}

/// Returns the error that an append can get while a segment is being sealed.
fn busy() -> Value {
    let text = "too many appends in flight for partition 29".to_owned();
    Value::Error { code: sierradb_protocol::ErrorCode::TryAgain, text }
}

#[test]
fn a_tool_that_cannot_write_its_output_fails_without_a_panic() {
    let dir = &TestDir::new();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    Outcome::of(command(dir, &["completions", "bash"]).stdout(full)).exits(1);
}

#[test]
fn a_small_memory_limit_shrinks_the_caches_and_switches_huge_pages_off() {
    let dir = &TestDir::new();
    dir.write("sierra.toml", "memory.limit_bytes = 268435456");
    let process = Process::start(dir, &[]);
    let info = text(&process.resp3().call("INFO cache index"));
    for line in ["\nmax_bytes:33554432", "filter_max_bytes:33554432", "head_max_bytes:12582912"] {
        assert!(info.contains(line), "{line}: {info}");
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.child.id())).unwrap();
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}
