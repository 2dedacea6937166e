//! End-to-end tests of `sierradb backup` and `sierradb restore`. The simulator covers crashes during them.

use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::path::Path;

use sierradb_protocol::Value;

use crate::process::{Outcome, Process, TestDir, command, run, until};
use crate::resp::{Fields, text};

const ONE_SMALL_LOG: [(&str, &str); 2] =
    [("SIERRA_SEGMENT_SIZE_BYTES", "131072"), ("SIERRA_BUCKET_COUNT", "1")];

fn done(dir: &Path, line: &str) -> String {
    run(dir, line).exits(0).text()
}

#[test]
fn restored_server_has_the_backed_up_events_and_rejects_cursors_newer_than_the_backup() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    let (mut client, backup) = (server.resp3(), format!("backup mirror --server {}", server.addr));
    let large = vec![b'x'; 3 << 20];
    assert_matches!(
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", &large]),
        Value::Map(_)
    );
    let before = client.call("EALL 0").string("cursor");
    assert!(done(dir, &backup).contains(": 1 events; 1 are new"));
    client.call("EAPPEND order-1 Mistaken");
    let behind = client.call(&format!("EALL {before}")).string("cursor");
    client.ok("ACL SETUSER saver on >pw %R~* +ebackup");
    // The event count includes two internal log records: one enables shared users, and the other stores the users.
    assert!(
        done(dir, &format!("{backup} --user saver --password pw"))
            .contains(": 4 events; 3 are new")
    );
    drop(server);

    let moments = done(dir, "backup mirror --check");
    let (first, _) = moments.split_once(": ").unwrap();
    run(dir, "restore mirror data").exits(3).says("use an empty directory");
    assert!(run(dir, "restore mirror new --until 2020-01-01").text().contains(first));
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
        let events = client.call(&format!("EALL {cursor}")).list("events");
        assert_eq!(events.iter().map(|it| it.string("event_name")).collect::<Vec<_>>(), ["Paid"]);
    }
    run(dir, &format!("backup mirror --server {}", server.addr))
        .exits(3)
        .says("before it was restored");
    for line in [
        "EBACKUP READ 0 1 4100 2",
        "EBACKUP READ 0 0 0 0",
        "EBACKUP READ 0 9223372036854775807 1 1",
    ] {
        client.fails(line, "READERR ");
    }
    assert!(text(&client.call("INFO")).contains("quarantined:0\r\n"), "a wrong place is no damage");
}

#[test]
fn corrupt_backup_fails_its_check_restores_partially_and_is_repaired_by_the_next_backup() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &ONE_SMALL_LOG);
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

    dir.write(name, &good[..50_000]);
    let said = done(dir, &backup);
    assert!(said.contains("repaired corruption") && said.contains(name), "{said}");
    assert!(std::fs::read(dir.join(name)).unwrap() == good);

    let mut corrupt = good.clone();
    corrupt[50_000..50_006].copy_from_slice(b"rotten");
    dir.write(name, corrupt);
    let said = run(dir, "backup mirror --check").exits(2).text();
    for words in [": 4 events, good\n", ": 20 events, bad\n", name] {
        assert!(said.contains(words), "{words}: {said}");
    }
    let (_, advice) = said.split_once("`restore --until ").unwrap();
    let (time, _) = advice.split_once('`').unwrap();
    assert!(done(dir, &format!("restore mirror old --until {time}")).contains(": 4 events"));

    run(dir, "restore mirror new").exits(2).says(name).says("--accept-hole");
    let said = done(dir, "restore mirror new --accept-hole");
    assert!(said.contains(": 20 events, of which 1 are lost"), "{said}");
    done(dir, "verify new");

    assert!(done(dir, &backup).contains(name));
    assert!(done(dir, "backup mirror --check").ends_with("can be restored\n"));
}

#[test]
fn initial_backup_prints_progress_lines_and_resumes_after_a_kill() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    let (mut client, addr) = (server.resp3(), server.addr.to_string());
    for _ in 0..40 {
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", &[b'x'; 250_000]]);
    }
    let mut slow =
        command(dir, &["backup", "mirror", "--rate", "1", "--server", &addr]).spawn().unwrap();
    let line = BufReader::new(slow.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let catalog = || std::fs::read_to_string(dir.join("mirror/backup")).unwrap();
    until(|| catalog().contains("resume.") || slow.try_wait().unwrap().is_some());
    slow.kill().unwrap();
    slow.wait().unwrap();
    assert!(line.starts_with("copying: ") && line.ends_with(" left"), "{line}");
    assert!(line.contains("iB, ") && line.contains(" %, "), "{line}");

    let said = done(dir, &format!("backup mirror --rate 0 --server {addr}"));
    assert!(said.contains("resuming") && said.contains(": 40 events; "), "{said}");
    assert!(!said.contains("40 are new"), "{said}");
    done(dir, "backup mirror --check");
}

/// Starts a server with one partition, small segments, and a trim grace period of 1 ms.
fn start_trimming(dir: &Path) -> Process {
    let own = [("SIERRA_TRIM_GRACE_MS", "1"), ("SIERRA_PARTITION_COUNT", "1")];
    Process::start(dir, &[ONE_SMALL_LOG, own].concat())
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
fn backup_and_repair_tools_report_corruption_in_trimmed_events_and_in_trim_records() {
    let dir = &TestDir::new();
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

    server.stop();
    corrupt(&dir.join("data"), b"trimmed");
    for (flag, expected) in [("", 1), (" --accept-hole", 0)] {
        run(dir, &format!("repair data --bucket 0{flag}"))
            .exits(expected)
            .says("so their events stay removed");
    }
    let server = start_trimming(dir);
    assert_eq!(server.resp3().call("EPSCAN 0 0 +").list("events").len(), 5);
}

#[test]
fn repair_warns_if_the_bucket_is_still_corrupt_afterwards() {
    let dir = &TestDir::new();
    let server = start_trimming(dir);
    let mut client = server.resp3();
    for number in 0..40 {
        let payload = format!("<{number}>").repeat(4000);
        client.call_words(&[b"EAPPEND", b"order-1", b"Placed", b"PAYLOAD", payload.as_bytes()]);
    }
    server.stop();
    // Corrupt an old event, which startup does not read, and the last event, at which log replay stops.
    corrupt(&dir.join("data"), b"<3><3>");
    corrupt(&dir.join("data"), b"<39><39>");
    let line = "repair data --bucket 0 --accept-hole";
    let said = done(dir, line);
    assert!(said.contains("warning: the bucket is still corrupt in segment 1 "), "{said}");
    assert!(!done(dir, line).contains("warning"));
    assert!(done(dir, line).contains("nothing to repair"));
}

#[test]
fn a_mistyped_url_or_an_unexpanded_path_is_refused_unless_it_is_in_use() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &ONE_SMALL_LOG);
    let addr = &server.addr.to_string();
    let serve = |path| command(dir, &["--dir", path, "--client-address", "127.0.0.1:0"]);
    done(dir, &format!("backup mirror --server {addr}"));
    for path in ["s3:/bucket/x", "s3:bucket", "~/x", "$HOME/x", "-"] {
        for args in [
            &["backup", path, "--server", addr][..],
            &["restore", "mirror", path],
            &["debug-bundle", "--dir", "data", "--out", path, "--server", addr],
        ] {
            Outcome::of(&mut command(dir, args)).exits(3).says("write a local path in full");
        }
        Process::spawn(&mut serve(path)).read_log_until("write a local path in full");
    }
    assert_eq!(std::fs::read_dir(&**dir).unwrap().count(), 2);

    assert!(!done(dir, &format!("backup ./s3:/bucket/x --server {addr}")).contains("warning"));
    run(dir, &format!("backup s3:/bucket/x --server {addr}")).exits(0).reports("used literally");
    done(dir, "restore s3:/bucket/x ./~/x");
    assert!(
        Process::spawn(serve("~/x").envs(ONE_SMALL_LOG)).ready().log().contains("used literally")
    );
}

#[test]
fn a_restore_of_any_moment_has_the_newest_users_and_need_for_a_login() {
    let dir = &TestDir::new();
    let back_up = |server: &Process| {
        done(dir, &format!("backup mirror --password pw --server {}", server.addr));
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(5));
        now.as_millis()
    };
    let server = Process::start(dir, &[]);
    let mut client = server.connect();
    client.call("EAPPEND order-1 Placed");
    let before_users = back_up(&server);
    client.ok("ACL SETUSER eve on >old ~* +@all");
    client.ok("ACL SETUSER ann on >old ~* +@all");
    let before_deletion = back_up(&server);
    assert!(done(dir, "restore mirror open").contains("requires no login"));
    client.call("ACL DELUSER eve");
    client.ok("ACL SETUSER ann resetpass >new");
    server.stop();
    let server = Process::start(dir, &[("SIERRA_AUTH_PASSWORD", "pw")]);
    let mut client = server.connect();
    client.ok("AUTH pw");
    client.call("EAPPEND order-1 Paid");
    back_up(&server);

    for (number, options) in [
        format!("--at {before_deletion}"),
        format!("--until {before_deletion}"),
        format!("--at {before_users} --buckets 8"),
    ]
    .iter()
    .enumerate()
    {
        let said = done(dir, &format!("restore mirror {number}/data {options}"));
        assert!(said.contains("refuses clients on other machines"), "{said}");
        let buckets = [("SIERRA_BUCKET_COUNT", if number == 2 { "8" } else { "4" })];
        for has_file in [true, false] {
            let restored = Process::start(&dir.join(number.to_string()), &buckets);
            let mut client = restored.resp3();
            assert!(restored.log().contains("refuses clients on other machines"));
            assert_eq!(client.call("ESCAN order-1 - +").list("events").len(), 1);
            client.fails("AUTH eve old", "WRONGPASS");
            client.fails("AUTH ann old", "WRONGPASS");
            client.ok("AUTH ann new");
            restored.stop();
            if has_file {
                // The log must have these users now.
                std::fs::remove_file(dir.join(format!("{number}/data/users.acl"))).unwrap();
            }
        }
    }
}

#[test]
fn a_restore_is_not_opened_by_a_line_from_before_the_login() {
    for setting in ["SIERRA_AUTH_PASSWORD=pw", "SIERRA_AUTH_USERS=user default on >pw ~* +@all"] {
        let (dir, setting) = (&TestDir::new(), setting.split_once('=').unwrap());
        let server = Process::start(dir, &ONE_SMALL_LOG);
        let mut client = server.connect();
        client.call("EAPPEND order-1 Placed");
        client.ok("ACL SETUSER default -eerase");
        done(dir, &format!("backup mirror --server {}", server.addr));
        assert!(!done(dir, "restore mirror limited").contains("refuses clients"));
        server.stop();

        if setting.0 == "SIERRA_AUTH_USERS" {
            std::fs::write(dir.join("data/users.acl"), "# moved to auth.users").unwrap();
        }
        let server = Process::start(dir, &[ONE_SMALL_LOG.as_slice(), &[setting]].concat());
        done(dir, &format!("backup mirror --password pw --server {}", server.addr));
        assert!(done(dir, "restore mirror restored/data").contains("refuses clients"));
        let restored = Process::start(&dir.join("restored"), &ONE_SMALL_LOG);
        assert!(restored.log().contains("refuses clients on other machines"));
    }
}

#[test]
fn a_restore_that_has_lost_the_record_of_the_login_serves_only_its_machine() {
    let dir = &TestDir::new();
    let settings = [ONE_SMALL_LOG.as_slice(), &[("SIERRA_AUTH_PASSWORD", "pw")]].concat();
    let server = Process::start(dir, &settings);
    let mut client = server.connect();
    client.ok("AUTH pw");
    // Each backup makes the server write what it has to record.
    for _ in 0..2 {
        client.call("EAPPEND order-1 Placed");
        done(dir, &format!("backup mirror --password pw --server {}", server.addr));
    }
    corrupt(&dir.join("mirror"), b"login-required");
    done(dir, "restore mirror restored/data --accept-hole");
    let restored = Process::start(&dir.join("restored"), &ONE_SMALL_LOG);
    assert!(restored.log().contains("refuses clients on other machines"));
}
