//! Tests the closed time of `EBACKUP MOMENT`, and the age of the last backup on a single server.

use std::time::Duration;

use crate::process::{TestDir, run, until};
use crate::resp::{Client, Fields, text};
use crate::wire::harness::connected;
use crate::wire::http::{start, values};

const MINUTE_MS: i64 = 60_000;

/// Reports a backup that ends `minutes` before now.
fn report(client: &mut Client, minutes: i64, words: &str) {
    let moment = client.call("EBACKUP MOMENT");
    let time_ms = moment.int("time") - minutes * MINUTE_MS;
    client.ok(format!("EBACKUP DONE {} {time_ms} {words}", moment.string("database")).trim());
}

/// Returns the ages of the last backup and of the last continuous one, in whole minutes.
fn ages(client: &mut Client) -> [Option<u64>; 2] {
    let info = text(&client.call("INFO persistence"));
    ["last_backup_age_seconds:", "last_followed_backup_age_seconds:"].map(|name| {
        let seconds = info.lines().find_map(|line| line.strip_prefix(name))?;
        Some(seconds.parse::<u64>().unwrap() / 60)
    })
}

#[test]
fn a_moment_closes_a_time_that_separates_earlier_appends_from_later_ones() {
    let (server, _) = connected();
    let (mut client, mut before) = (server.resp3(), 0);
    for request in ["EBACKUP MOMENT", "EBACKUP MOMENT NOPAUSE", "ebackup moment nopause"] {
        client.store("EAPPEND order-1 Placed");
        let moment = client.call(request);
        assert!(moment.int("closed_ns") > before, "{moment:?}");
        assert!(moment.int("closed_wall") <= moment.int("time"), "{moment:?}");
        before = moment.int("closed_ns");
        assert_eq!(client.call(request).int("closed_ns"), before, "nothing was appended");
    }
    for wrong in ["MOMENT FOLLOW", "MOMENT NOPAUSE 1", "FORGET 1", "DONE 1"] {
        client.fails(&format!("EBACKUP {wrong}"), "ERR wrong number of arguments");
    }
}

#[test]
fn the_ages_of_backups_are_kept_apart_and_survive_a_kill_until_they_are_forgotten() {
    let dir = &TestDir::new();
    let server = start(dir, "");
    let mut client = server.resp3();
    assert_eq!((ages(&mut client), values(&server, "sierradb_last_")), ([None, None], vec![]));
    report(&mut client, 30, "");
    assert_eq!(ages(&mut client), [Some(30), None]);
    report(&mut client, 20, "FOLLOW");
    assert_eq!(ages(&mut client), [Some(20), Some(20)]);
    report(&mut client, 10, "");
    report(&mut client, 40, "FOLLOW");
    client
        .fails("EBACKUP DONE 00000000-0000-0000-0000-000000000001 1", "INVALIDARG this server has");
    assert_eq!(client.counter("partitions", "events"), 0);
    server.kill();
    run(dir, "verify data").exits(0);

    let server = start(dir, "");
    let mut client = server.resp3();
    assert_eq!(ages(&mut client), [Some(10), Some(20)]);
    let metrics = values(&server, "sierradb_last_");
    assert_eq!(Vec::from_iter(metrics.iter().map(|it| (it / 60.0).floor())), [10.0, 20.0]);
    client.ok("EBACKUP FORGET");
    server.kill();

    let server = start(dir, "");
    let mut client = server.resp3();
    assert_eq!((ages(&mut client), values(&server, "sierradb_last_")), ([None, None], vec![]));
    report(&mut client, 50, "");
    assert_eq!(ages(&mut client), [Some(50), None]);
}

#[test]
fn a_reported_time_in_the_future_counts_as_the_present() {
    let (server, _) = connected();
    let mut client = server.resp3();
    report(&mut client, -1_000_000, "FOLLOW");
    until(|| {
        std::thread::sleep(Duration::from_millis(50));
        client.counter("persistence", "last_followed_backup_age_seconds") > 0
    });
}

#[test]
fn a_corrupt_or_foreign_file_means_that_the_last_backup_is_unknown() {
    let (dir, other) = (&TestDir::new(), &TestDir::new());
    for dir in [dir, other] {
        report(&mut start(dir, "").resp3(), 1, "FOLLOW");
    }
    let read = |dir: &TestDir| std::fs::read_to_string(dir.join("data/last_backup")).unwrap();
    for content in [read(dir).replace("followed = ", "followed = 1"), read(other), String::new()] {
        dir.write("data/last_backup", content);
        run(dir, "verify data").exits(0);
        assert_eq!(ages(&mut start(dir, "").resp3()), [None, None]);
    }
}

#[test]
fn only_the_admin_category_or_their_own_rules_grant_done_and_forget() {
    let (_server, mut owner) = connected();
    let done = format!("DONE {} 1", owner.info("server", "database_id"));
    for (rules, allowed) in [
        ("%R~* +ebackup", [true, false, false]),
        ("%R~* +ebackup|moment", [true, false, false]),
        ("%R~* +@dangerous +@slow +@read +@write", [true, false, false]),
        ("%R~* +ebackup +ebackup|done", [true, true, false]),
        ("+ebackup|forget", [false, false, true]),
        ("+@admin", [false, true, true]),
        ("~* +@all -ebackup", [false, false, false]),
    ] {
        owner.ok(&format!("ACL SETUSER ann reset on nopass {rules}"));
        let may = |words| text(&owner.call(&format!("ACL DRYRUN ann EBACKUP {words}"))) == "OK";
        assert_eq!(["MOMENT NOPAUSE", &done, "FORGET"].map(may), allowed, "{rules}");
    }
}
