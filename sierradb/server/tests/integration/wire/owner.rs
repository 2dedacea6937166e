//! Tests behaviour that operators rely on: `ping`, file permissions, login throttling and startup errors.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use sierradb_protocol::Value;

use crate::wire::harness::{Client, text, timed};
use crate::wire::process::{Process, command};

fn run(dir: &Path, flags: &[&str], environment: &[(&str, &str)]) -> (i32, String, String) {
    let Output { status, stdout, stderr } =
        command(dir, flags).envs(environment.iter().copied()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

#[test]
fn ping_fails_if_the_server_refuses_appends_or_does_not_reply() {
    let dir = tempfile::tempdir().unwrap();
    let settings = "[auth]\npassword = 'secret'\n[network]\nclient_address = '127.0.0.1:0'\n";
    std::fs::write(dir.path().join("sierra.toml"), settings).unwrap();
    let process = Process::launch(command(dir.path(), &["--dir", "./data"]));
    let address = process.addr.to_string();
    let with_address = settings.replace("127.0.0.1:0", &address);
    std::fs::write(dir.path().join("sierra.toml"), with_address).unwrap();
    let pong = (0, "PONG\n".to_owned(), String::new());
    assert_eq!(run(dir.path(), &["ping"], &[]), pong, "address and password are in the settings");
    let (code, _, error) = run(dir.path(), &["ping", "--server", &address], &[]);
    assert_eq!(code, 3, "a server that is named gets no password of another one: {error}");
    drop(process);

    let more = [("SIERRA_STORAGE_MIN_FREE_BYTES", "9000000000000000000")];
    let mut full = command(dir.path(), &["--dir", "./data"]);
    full.envs(more);
    let process = Process::launch(full);
    assert_eq!(process.addr.to_string(), address);
    let (code, _, error) = run(dir.path(), &["ping"], &[]);
    assert_eq!(code, 3);
    assert!(error.starts_with("error: appends are refused: "), "{error}");
    assert_eq!(run(dir.path(), &["ping", "--alive"], &[]), pong);

    process.signal("STOP");
    let ((code, _, error), took) = timed(|| run(dir.path(), &["ping", "--timeout", "1"], &[]));
    process.signal("CONT");
    assert_eq!((code, error), (3, format!("error: no reply from {address} within 1 s\n")));
    assert!(took < Duration::from_secs(10), "{took:?}");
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
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    assert!(matches!(Client::connect(process.addr).call("EAPPEND s A"), Value::Array(_)));
    process.signal("TERM");
    process.end();
    let mut found = 0;
    look(dir.path(), &mut found);
    assert!(found > 10, "{found} names");
}

#[test]
fn wrong_passwords_are_throttled_and_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = command(dir.path(), &["--dir", "./data", "--client-address", "127.0.0.1:0"]);
    server.env("SIERRA_AUTH_PASSWORD", "secret");
    let process = Process::launch(server);
    let mut client = Client::connect(process.addr);
    let ((), took) = timed(|| {
        (0..5).for_each(|_| assert!(client.refused("AUTH wrong").starts_with("WRONGPASS ")));
    });
    assert!(took >= Duration::from_millis(50 + 100 + 200 + 400 + 800), "{took:?}");
    let mut other = Client::connect(process.addr);
    let ((), took) = timed(|| {
        assert_eq!(other.call("AUTH secret"), Value::Simple("OK".to_owned()));
    });
    assert!(took < Duration::from_millis(800), "a right password waits for nobody: {took:?}");
    assert!(text(&other.call("INFO stats")).contains("acl_access_denied_auth:5\r\n"));
    process.signal("TERM");
    let (log, _) = process.end();
    assert_eq!(log.iter().filter(|line| line.contains("wrong password")).count(), 1, "{log:?}");
}

#[test]
fn empty_settings_are_refused_and_startup_errors_are_always_printed() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["SIERRA_AUTH_PASSWORD", "SIERRA_LOG"] {
        let (code, log, _) = run(dir.path(), &["--dir", "./data"], &[(name, "")]);
        assert_eq!(code, 1);
        assert!(log.contains(&format!("in {name}: the value is empty")), "{log}");
    }
    let silent = ["--dir", "./data", "--log", "off", "--client-address", "127.0.0.1:0"];
    let fixed = [("SIERRA_BUCKET_COUNT", "2")];
    drop(Process::start(dir.path(), &[]));
    let (code, log, error) = run(dir.path(), &silent, &fixed);
    assert_eq!((code, log.as_str()), (1, ""));
    assert!(error.starts_with("ERROR sierradb: bucket.count is 2 but"), "{error}");
}

#[test]
fn completions_exits_quietly_on_a_broken_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = command(dir.path(), &["completions", "bash"]);
    let mut child = shell.stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "");
    assert_ne!(output.status.code(), Some(101));
}
