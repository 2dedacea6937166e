//! End-to-end tests of `sierradb backup` and `sierradb restore`. The simulator covers crashes during them.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use sierradb_protocol::Value;

use crate::wire::harness::{get, items, ok, text};
use crate::wire::process::{Process, command};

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
fn a_restored_server_has_the_snapshots_events_and_rejects_later_cursors() {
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
    // The count includes two notes: the feature flag and the users.
    assert!(
        done(dir, &format!("{backup} --user saver --password pw"))
            .contains(": 4 events; 3 are new")
    );
    drop(server);

    let moments = done(dir, "backup mirror --check");
    let (first, _) = moments.split_once(": ").unwrap();
    let (code, said) = tool(dir, "restore mirror data");
    assert!(code == 3 && said.contains("use an empty directory"), "{said}");
    assert!(tool(dir, "restore mirror new --until 2020-01-01").1.contains(first));
    assert!(!dir.join("new").exists());
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    let said = done(dir, &format!("restore mirror data --until {first}"));
    for words in [": 1 events", "will reuse the sequences", "stored position", "data/history"] {
        assert!(said.contains(words), "{words}: {said}");
    }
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

#[test]
fn backup_corruption_is_reported_skipped_on_request_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut start = command(dir, &["--dir", "data", "--client-address", "127.0.0.1:0"]);
    start.env("SIERRA_SEGMENT_SIZE_BYTES", "131072").env("SIERRA_BUCKET_COUNT", "1");
    let server = Process::launch(start);
    let (mut client, backup) = (server.resp3(), format!("backup mirror --server {}", server.addr));
    std::fs::create_dir_all(dir.join("mirror/.snapshot/hourly.0")).unwrap();
    for count in [4, 16] {
        for _ in 0..count {
            client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", &[b'x'; 20_000]]);
        }
        done(dir, &backup);
    }
    let name = "mirror/buckets/00000/0000000002.seg";
    let good = std::fs::read(dir.join(name)).unwrap();

    std::fs::write(dir.join(name), &good[..50_000]).unwrap();
    let said = done(dir, &backup);
    assert!(said.contains("repaired corruption") && said.contains(name), "{said}");
    assert!(std::fs::read(dir.join(name)).unwrap() == good);

    let mut corrupt = good.clone();
    corrupt[50_000..50_006].copy_from_slice(b"rotten");
    std::fs::write(dir.join(name), corrupt).unwrap();
    let (code, said) = tool(dir, "backup mirror --check");
    assert_eq!(code, 2, "{said}");
    for words in [": 4 events, good\n", ": 20 events, bad\n", name] {
        assert!(said.contains(words), "{words}: {said}");
    }
    let (_, advice) = said.split_once("`restore --until ").unwrap();
    let (time, _) = advice.split_once('`').unwrap();
    assert!(done(dir, &format!("restore mirror old --until {time}")).contains(": 4 events"));

    let (code, said) = tool(dir, "restore mirror new");
    assert!(code == 2 && said.contains(name) && said.contains("--accept-hole"), "{said}");
    let said = done(dir, "restore mirror new --accept-hole");
    assert!(said.contains(": 20 events, of which 1 are lost"), "{said}");
    done(dir, "verify new");

    assert!(done(dir, &backup).contains(name));
    assert!(done(dir, "backup mirror --check").ends_with("can be restored\n"));
}

#[test]
fn a_first_backup_shows_progress_in_a_log_and_resumes_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let server = Process::start(dir, &[]);
    let (mut client, addr) = (server.resp3(), server.addr.to_string());
    for _ in 0..40 {
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", &[b'x'; 250_000]]);
    }
    let mut slow =
        command(dir, &["backup", "mirror", "--rate", "1", "--server", &addr]).spawn().unwrap();
    let line = BufReader::new(slow.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let catalog = || std::fs::read_to_string(dir.join("mirror/backup")).unwrap();
    while !catalog().contains("resume.") && slow.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(10));
    }
    slow.kill().unwrap();
    slow.wait().unwrap();
    assert!(line.starts_with("copying: ") && line.ends_with(" left"), "{line}");
    assert!(line.contains("iB, ") && line.contains(" %, "), "{line}");

    let said = done(dir, &format!("backup mirror --rate 0 --server {addr}"));
    assert!(said.contains("resuming") && said.contains(": 40 events; "), "{said}");
    assert!(!said.contains("40 are new"), "{said}");
    done(dir, "backup mirror --check");
}

/// Starts a server with one log of small segments, whose trims are final at once.
fn start_trimming(dir: &Path) -> Process {
    let mut start = command(dir, &["--dir", "data", "--client-address", "127.0.0.1:0"]);
    start.env("SIERRA_SEGMENT_SIZE_BYTES", "131072").env("SIERRA_TRIM_GRACE_MS", "1");
    start.env("SIERRA_BUCKET_COUNT", "1").env("SIERRA_PARTITION_COUNT", "1");
    Process::launch(start)
}

/// Overwrites the first occurrence of `text` in the segments of the only bucket in `dir`.
fn corrupt(dir: &Path, text: &[u8]) {
    let paths = (1..).map(|number| dir.join(format!("buckets/00000/{number:010}.seg")));
    for path in paths {
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|it| it == text) {
            bytes[at..at + text.len()].fill(b'?');
            return std::fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn the_tools_say_what_corruption_means_for_trimmed_events() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut server = start_trimming(dir);
    let (mut client, backup) = (server.resp3(), format!("backup mirror --server {}", server.addr));
    for number in 0..20 {
        let payload = format!("<{number}>").repeat(4000);
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", payload.as_bytes()]);
    }
    done(dir, &backup);
    client.call("ETRIM order-1 BEFORE 15");
    server.read_log_until("compacted a segment");
    corrupt(&dir.join("mirror"), b"<3><3>");
    let said = done(dir, &backup);
    assert!(said.contains("warning: 1 trimmed events in the corrupt part of "), "{said}");
    let said = done(dir, "backup mirror --check");
    let (old, rest) = said.split_once(": ").unwrap();
    assert!(rest.starts_with("20 events, good except for 1 events that were trimmed"), "{said}");
    let said = done(dir, &format!("restore mirror old --until {old}"));
    assert!(said.contains("1 of these events are missing"), "{said}");

    corrupt(&dir.join("mirror"), b"trimmed");
    let said = done(dir, "restore mirror new --accept-hole");
    assert!(said.contains("1 records of erasures and trims cannot be recovered"), "{said}");

    server.signal("TERM");
    server.end();
    corrupt(&dir.join("data"), b"trimmed");
    for (flag, expected) in [("", 1), (" --accept-hole", 0)] {
        let (code, said) = tool(dir, &format!("repair data --bucket 0{flag}"));
        assert!(code == expected && said.contains("so their events stay removed"), "{said}");
    }
    let server = start_trimming(dir);
    assert_eq!(items(&get(&server.resp3().call("EPSCAN 0 0 +"), "events")).len(), 5);
}

#[test]
fn a_repair_warns_of_corruption_that_it_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let server = start_trimming(dir);
    let mut client = server.resp3();
    for number in 0..40 {
        let payload = format!("<{number}>").repeat(4000);
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", payload.as_bytes()]);
    }
    server.signal("TERM");
    server.end();
    // Startup does not read the first corrupt event, and stops at the second.
    corrupt(&dir.join("data"), b"<3><3>");
    corrupt(&dir.join("data"), b"<39><39>");
    let line = "repair data --bucket 0 --accept-hole";
    let said = done(dir, line);
    assert!(said.contains("warning: the bucket is still corrupt in segment 1 "), "{said}");
    assert!(!done(dir, line).contains("warning"));
    assert!(done(dir, line).contains("nothing to repair"));
}
