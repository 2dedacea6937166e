//! Tests a running server whose data directory is modified or replaced.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb_io::DiskOp;
use sierradb_io::sim::{Fault, OpFault, Target};

use crate::kill::rot::copy;
use crate::process::{Outcome, Process, SERVE, TestDir, command, run, until};
use crate::simulated::simulate;
use crate::wire::harness::connected;

#[test]
fn data_directory_stays_locked_after_its_lock_file_is_deleted() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[]);
    fs::remove_file(dir.join("data/LOCK")).unwrap();
    Outcome::of(&mut command(dir, &SERVE)).exits(1).says("in use by another process");
    run(dir, "verify ./data").exits(3).says("in use by another process");
    process.stop();
}

#[test]
fn server_stops_writing_when_its_data_directory_is_replaced() {
    is_left_alone(|dir| {
        fs::rename(dir, dir.with_file_name("moved")).unwrap();
        copy(&dir.with_file_name("moved"), dir);
    });
}

#[test]
fn server_stops_writing_when_its_data_files_are_replaced() {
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

#[test]
fn appends_fail_within_two_seconds_after_the_directory_is_replaced() {
    const ESTALE: i32 = 116;
    simulate("", async |server, mut client| {
        let fault = OpFault::Errno(ESTALE);
        server.host.inject(Fault::On { op: DiskOp::Space, target: Target::Any, after: 0, fault });
        server.io.sleep(Duration::from_secs(2)).await;
        let reply = format!("{:?}", client.call("EAPPEND s E").await);
        assert!(reply.contains("was moved, removed or replaced"), "{reply}");
    });
}

/// Calls `replace` on a running server's directory, and asserts that the server notices and modifies none of the new
/// files.
fn is_left_alone(replace: impl FnOnce(&Path)) {
    let (mut server, mut client) = connected();
    client.store("EAPPEND s Made PAYLOAD old");
    let dir = server.dir();
    replace(&dir);
    let before = content(&dir);
    // Retry, because an append that is in flight when the server detects the replacement gets a different error
    // (outcome unknown).
    let error = "was moved, removed or replaced while the server was running";
    until(|| format!("{:?}", client.call("EAPPEND s Made PAYLOAD new")).contains(error));
    server.stop();
    let after = content(&dir);
    let changed: Vec<_> = before.symmetric_difference(&after).map(|(path, _)| path).collect();
    assert!(changed.is_empty(), "a server that lost its directory changed {changed:?}");
}

/// Returns the path and content of every file under `dir`.
fn content(dir: &Path) -> BTreeSet<(PathBuf, Vec<u8>)> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path))
        } else {
            found.insert((path.clone(), fs::read(path).unwrap()));
        }
    }

    found
}
