//! Tests the binary under resource limits, and with an output pipe that is closed or full.

use std::process::{Command, Stdio};

use sierradb_protocol::Value;

use crate::wire::harness::{get, items, text};
use crate::wire::process::{Process, command};

/// Returns a shell command that runs `limit` and then executes the server.
fn limited(dir: &std::path::Path, limit: &str) -> Command {
    let mut command = Command::new("sh");
    let script = format!("{limit} && exec \"$0\" --dir ./data --client-address 127.0.0.1:0");
    command.env_clear().current_dir(dir).args(["-c", &script, env!("CARGO_BIN_EXE_sierradb")]);
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

#[test]
fn a_server_keeps_working_when_its_log_pipe_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), &["--log", "trace"]);
    let mut client = process.resp3();
    process.hang_up();
    for _ in 0..50 {
        assert!(matches!(client.call("EAPPEND s E"), Value::Map(_)));
    }
    assert_eq!(items(&get(&client.call("ESCAN s - +"), "events")).len(), 50);
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));
}

#[test]
fn a_server_keeps_working_when_its_log_pipe_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &["--log", "trace"]);
    let mut client = process.resp3();
    // These appends log more than fits in the pipe's buffer.
    for _ in 0..1_000 {
        assert!(matches!(client.call("EAPPEND s E"), Value::Map(_)));
    }
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));
}

#[test]
fn a_limit_of_file_sizes_refuses_appends_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    // The unit is 512 or 1,024 bytes, depending on the shell. Either way, the limit is far below the segment size.
    let process = Process::launch(limited(dir.path(), "ulimit -f 2048"));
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
    assert_eq!(items(&get(&client.call("ESCAN s - +"), "events")).len(), stored);
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));

    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    assert!(matches!(client.call(&append), Value::Map(_)));
    assert_eq!(items(&get(&client.call("ESCAN s - +"), "events")).len(), stored + 1);
}

#[test]
fn clients_beyond_the_open_file_limit_get_an_error_instead_of_hanging() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::launch(limited(dir.path(), "ulimit -n 64"));
    let is_told = |line: &String| line.contains("because the open file limit is 64");
    assert!(process.log.iter().any(is_told), "{:?}", process.log);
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
    assert!(matches!(served[0].call("EAPPEND s E"), Value::Array(_)));
}

#[test]
fn a_start_that_needs_more_open_files_says_how_many() {
    let dir = tempfile::tempdir().unwrap();
    let small = [("SIERRA_SEGMENT_SIZE_BYTES", "131072")];
    let mut command = command(dir.path(), &["--dir", "./data", "--client-address", "127.0.0.1:0"]);
    command.envs(small);
    let process = Process::launch(command);
    let mut client = process.resp3();
    let append = format!("EAPPEND s E PAYLOAD {}", "x".repeat(30_000));
    for _ in 0..200 {
        while client.call(&append) == busy() {}
    }
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));

    let output = limited(dir.path(), "ulimit -n 64").envs(small).output().unwrap();
    let log = String::from_utf8(output.stdout).unwrap();
    let last = log.lines().last().unwrap_or_default();
    let why = "ERROR sierradb: too few open files: the data needs about ";
    assert!(last.contains(why), "{log}");
    assert!(last.ends_with(", and this process may have 64; raise that (ulimit -n)"), "{last}");
    assert_eq!(output.status.code(), Some(1));
}

/// Returns the error that an append can get while a segment is being sealed.
fn busy() -> Value {
    let text = "too many appends in flight for partition 29".to_owned();
    Value::Error { code: sierradb_protocol::ErrorCode::TryAgain, text }
}

#[test]
fn a_tool_that_cannot_write_its_output_fails_without_a_panic() {
    let dir = tempfile::tempdir().unwrap();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut command = command(dir.path(), &["completions", "bash"]);
    let output = command.stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[test]
fn a_small_memory_limit_shrinks_the_caches_and_switches_huge_pages_off() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sierra.toml"), "memory.limit_bytes = 268435456").unwrap();
    let process = Process::start(dir.path(), &[]);
    let info = text(&process.resp3().call("INFO cache index"));
    for line in ["\nmax_bytes:33554432", "filter_max_bytes:33554432", "head_max_bytes:12582912"] {
        assert!(info.contains(line), "{line}: {info}");
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}
