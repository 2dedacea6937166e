//! Tests a running server whose data directory is modified or replaced.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sierradb_protocol::Value;

use crate::wire::harness::TestServer;
use crate::wire::process::{Process, command};

#[test]
fn a_directory_without_its_lock_file_is_still_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    fs::remove_file(dir.path().join("data/LOCK")).unwrap();
    let second = ["--dir", "./data", "--client-address", "127.0.0.1:0"];
    for (words, code) in [(&second[..], 1), (&["verify", "./data"], 3)] {
        let refused = command(dir.path(), words).output().unwrap();
        assert_eq!(refused.status.code(), Some(code));
        let said = String::from_utf8([refused.stdout, refused.stderr].concat()).unwrap();
        assert!(said.contains("in use by another process"), "{said}");
    }
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));
}

#[test]
fn a_server_whose_directory_was_replaced_refuses_appends_and_leaves_the_new_one_alone() {
    is_left_alone(|dir| {
        fs::rename(dir, dir.with_file_name("moved")).unwrap();
        copy(&dir.with_file_name("moved"), dir);
    });
}

#[test]
fn a_server_whose_files_were_replaced_refuses_appends_and_modifies_none() {
    is_left_alone(|dir| {
        let backup = dir.with_file_name("backup");
        copy(dir, &backup);
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
        copy(&backup, dir);
    });
}

/// Calls `replace` on a running server's directory, and asserts that the server notices and modifies none of the new
/// files.
fn is_left_alone(replace: impl FnOnce(&Path)) {
    let mut server = TestServer::start();
    let mut client = server.resp3();
    assert!(matches!(client.call("EAPPEND s Made PAYLOAD old"), Value::Map(_)));
    let dir = server.dir();
    replace(&dir);
    let before = content(&dir);
    let latest = Instant::now() + Duration::from_secs(10);
    // An append that is in flight at the detection gets a different error (outcome unknown), so keep trying.
    loop {
        let answer = format!("{:?}", client.call("EAPPEND s Made PAYLOAD new"));
        if answer.contains("was moved, removed or replaced while the server was running") {
            break;
        }
        assert!(Instant::now() < latest, "appends go nowhere, and are answered: {answer}");
        std::thread::sleep(Duration::from_millis(50));
    }
    server.stop();
    assert_eq!(content(&dir), before, "a server that lost its directory changed the new one");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() { copy(&path, &to) } else { assert!(fs::copy(&path, &to).is_ok()) }
    }
}

/// Returns the path and content of every file under `dir`.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path))
        } else {
            found.push((path.clone(), fs::read(path).unwrap()))
        }
    }
    found.sort();
    found
}
