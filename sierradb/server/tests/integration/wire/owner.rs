//! Tests behaviour that operators rely on: `ping`, file permissions, login throttling and startup errors.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use sierradb_protocol::Value;

use crate::process::{Outcome, Process, SERVE, TestDir, command, run};
use crate::resp::{Client, ok};
use crate::simulated::simulate;

#[test]
fn ping_fails_if_the_server_refuses_appends_or_does_not_reply() {
    let (dir, address) = (&TestDir::new(), crate::ports::address());
    dir.write(
        "sierra.toml",
        format!("auth.password = 'secret'\nnetwork.client_address = '{address}'"),
    );
    let mut server = command(dir, &["--dir", "./data"]);
    let process = Process::spawn(&mut server).ready();
    assert_eq!(run(dir, "ping").exits(0).prints("PONG").text(), "PONG\n");
    // With an explicit address, the tool must not send the password from the settings.
    run(dir, &format!("ping --server {address}")).exits(3);
    drop(process);
    server.env("SIERRA_STORAGE_MIN_FREE_BYTES", "9000000000000000000");
    let process = Process::spawn(&mut server).ready();
    assert_eq!(process.addr, address);
    assert!(run(dir, "ping").exits(3).stderr.starts_with("error: appends are refused: "));
    assert_eq!(run(dir, "ping --alive").exits(0).prints("PONG").text(), "PONG\n");
    process.signal("STOP");
    let error = run(dir, "ping --timeout 1").exits(3).stderr;
    assert_eq!(error, format!("error: no reply from {address} within 1 s\n"));
    simulate("", async |server, _| {
        let _silent = server.io.net().bind(([127, 0, 0, 1], 7).into()).await.unwrap();
        assert_eq!(
            server.within(1_100, server.run("ping --timeout 1 --server 127.0.0.1:7")).await,
            3
        );
    });
}

#[test]
fn data_files_are_accessible_only_to_their_owner() {
    fn look(path: &Path, found: &mut usize) {
        for entry in std::fs::read_dir(path).unwrap().map(Result::unwrap) {
            let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
            let is_dir = entry.file_type().unwrap().is_dir();
            assert_eq!(mode, if is_dir { 0o700 } else { 0o600 }, "{}", entry.path().display());
            *found += 1;
            if is_dir {
                look(&entry.path(), found);
            }
        }
    }
    let dir = &TestDir::new();
    let process = Process::start(dir, &[]);
    assert_matches!(Client::connect(process.addr).call("EAPPEND s A"), Value::Array(_));
    process.stop();
    let mut found = 0;
    look(dir, &mut found);
    assert!(found > 10, "{found} names");
}

#[test]
fn wrong_passwords_are_throttled_and_logged_once() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[("SIERRA_AUTH_PASSWORD", "secret")]);
    let mut client = Client::connect(process.addr);
    (0..5).for_each(|_| client.fails("AUTH wrong", "WRONGPASS "));
    simulate("auth.password = 'secret'", async |server, mut client| {
        for delay_ms in [50, 100, 200, 400, 800] {
            assert!(server.timed(client.call("AUTH wrong")).await.1.as_millis() >= delay_ms);
        }
        let mut other = server.connect().await;
        assert_eq!(server.within(50, other.call("AUTH secret")).await, ok());
        assert_eq!(other.counter("stats", "acl_access_denied_auth").await, 5);
    });
    let log = process.stop();
    assert_eq!(log.iter().filter(|line| line.contains("wrong password")).count(), 1, "{log:?}");
}

#[test]
fn empty_settings_are_refused_and_startup_errors_are_always_printed() {
    let dir = &TestDir::new();
    for name in ["SIERRA_AUTH_PASSWORD", "SIERRA_LOG"] {
        Outcome::of(command(dir, &SERVE).env(name, ""))
            .exits(1)
            .prints(&format!("in {name}: the value is empty"));
    }
    let silent = ["--dir", "./data", "--log", "off", "--client-address", "127.0.0.1:0"];
    let fixed = [("SIERRA_BUCKET_COUNT", "2")];
    drop(Process::start(dir, &[]));
    let Outcome { stdout, stderr: error, .. } =
        Outcome::of(command(dir, &silent).envs(fixed)).exits(1);
    assert_eq!(stdout, "");
    assert!(error.starts_with("ERROR sierradb: bucket.count is 2 but"), "{error}");
}

#[test]
fn completions_exits_quietly_on_a_broken_pipe() {
    let dir = &TestDir::new();
    let mut shell = command(dir, &["completions", "bash"]);
    let mut child = shell.stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "");
    assert_ne!(output.status.code(), Some(101));
}
