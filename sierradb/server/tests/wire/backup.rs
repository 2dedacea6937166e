//! `sierradb backup` and `sierradb restore`, as people use them. Crashes are the simulator's lane 5.

use std::path::Path;

use sierradb_protocol::Value;

use crate::harness::{get, items, ok, text};
use crate::process::{Process, command};

/// Exit code, and all that it said.
fn tool(dir: &Path, line: &str) -> (i32, String) {
    let output = command(dir, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn done(dir: &Path, line: &str) -> String {
    let (code, said) = tool(dir, line);
    assert_eq!(code, 0, "{line}: {said}");
    said
}

#[test]
fn a_restored_server_has_its_moment_and_takes_no_cursor_from_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let server = Process::start(dir, &[]);
    let (mut client, backup) = (server.resp3(), format!("backup mirror --server {}", server.addr));
    let large = vec![b'x'; 3 << 20];
    assert!(matches!(
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", &large]),
        Value::Map(_)
    ));
    let before = text(&get(&client.call("EALL 0"), "cursor"));
    assert!(done(dir, &backup).contains(": 1 events; 1 are new"));
    client.call("EAPPEND order-1 Mistaken");
    let behind = text(&get(&client.call(&format!("EALL {before}")), "cursor"));
    assert_eq!(client.call("ACL SETUSER saver on >pw %R~* +ebackup"), ok());
    assert!(
        done(dir, &format!("{backup} --user saver --password pw"))
            .contains(": 2 events; 1 are new")
    );
    drop(server);

    let moments = done(dir, "backup mirror --check");
    let (first, _) = moments.split_once(": ").unwrap();
    let (code, said) = tool(dir, "restore mirror data");
    assert!(code == 3 && said.contains("take an empty directory"), "{said}");
    assert!(tool(dir, "restore mirror new --until 2020-01-01").1.contains(first));
    assert!(!dir.join("new").exists());
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    assert!(done(dir, &format!("restore mirror data --until {first}")).contains(": 1 events"));
    done(dir, "verify data");

    let server = Process::start(dir, &[]);
    let mut client = server.resp3();
    client.call("EAPPEND order-1 Paid EXPECTED_VERSION 0");
    let error = client.refused(&format!("EALL {behind}"));
    let (_, back) = error.split_once("go on from ").unwrap();
    for cursor in [before.as_str(), back] {
        let events = items(&get(&client.call(&format!("EALL {cursor}")), "events"));
        assert_eq!(
            events.iter().map(|it| text(&get(it, "event_name"))).collect::<Vec<_>>(),
            ["Paid"]
        );
    }
    let (code, said) = tool(dir, &format!("backup mirror --server {}", server.addr));
    assert!(code == 3 && said.contains("before it was restored"), "{said}");
    for line in [
        "EBACKUP READ 0 1 4100 2",
        "EBACKUP READ 0 0 0 0",
        "EBACKUP READ 0 9223372036854775807 1 1",
    ] {
        assert!(client.refused(line).starts_with("READERR "), "{line}");
    }
    assert!(text(&client.call("INFO")).contains("quarantined:0\r\n"), "a wrong place is no damage");
}
