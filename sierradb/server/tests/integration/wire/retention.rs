//! Tests trims and retention rules on corrupt events, and the logs and metrics of retention.

use std::path::Path;

use crate::process::{Process, TestDir, until};
use crate::resp::{Client, Fields, integer};
use crate::wire::harness::{TestServer, connected};

const SETTINGS: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1\n\
                        [segment]\nsize_bytes = 131072\npreallocate = 'reserve'\n";
const KEY: &str = "PARTITION_KEY 550e8400-e29b-41d4-a710-046655440000";

/// The payload of the events whose frames are made corrupt.
const ROTTEN: &str = "rottenbyte";

/// Appends one transaction with an event of ten bytes for each of `streams`.
fn write(client: &mut Client, streams: &[&str], payload: &str) {
    let events: String =
        streams.iter().map(|it| format!(" EVENT {it} E PAYLOAD {payload}")).collect();
    assert_eq!(client.call(&format!("EWRITE * {KEY}{events}")).list("events").len(), streams.len());
}

fn write_rounds(client: &mut Client, streams: &[&str], rounds: usize) {
    streams.repeat(rounds).iter().for_each(|it| write(client, &[it], "0123456789"));
}

/// Replaces each `old` with `new` in the first segment.
fn replace(dir: &Path, old: &str, new: &str) {
    let segment = dir.join("buckets/00000/0000000001.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    let places: Vec<_> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old.as_bytes())).collect();
    assert!(!places.is_empty());
    places.iter().for_each(|at| bytes[*at..][..new.len()].copy_from_slice(new.as_bytes()));
    std::fs::write(segment, bytes).unwrap();
}

/// Seals the first segment, and restarts the server with corrupt frames in it.
fn corrupt(server: &mut TestServer) -> Client {
    let mut client = server.resp3();
    (0..8).for_each(|_| write(&mut client, &["filler"], &"x".repeat(20_000)));
    until(|| server.dir().join("buckets/00000/0000000001.idx").exists());
    server.restart_after(|dir| replace(dir, ROTTEN, "ROTTENBYTE"));
    server.resp3()
}

/// Starts a server with four streams. Its log has five events per stream, then one corrupt transaction on the streams
/// listed in `rotten`, then five more events per stream.
fn start_with_corrupt(rotten: &[&str]) -> (TestServer, Client) {
    let mut server = TestServer::with(SETTINGS);
    let (mut client, streams) = (server.resp3(), ["t-1", "t-2", "t-kept", "order"]);
    write_rounds(&mut client, &streams, 5);
    write(&mut client, rotten, ROTTEN);
    write_rounds(&mut client, &streams, 5);
    let client = corrupt(&mut server);
    (server, client)
}

fn persistence(client: &mut Client, field: &str) -> u64 {
    client.counter("persistence", field)
}

fn versions(client: &mut Client, stream: &str) -> Vec<i64> {
    let scan = client.call(&format!("ESCAN {stream} - + {KEY}"));
    scan.list("events").iter().map(|it| it.int("stream_version")).collect()
}

/// Sets a retention rule, and asserts that it trims exactly `events` events, even after further retention passes.
#[track_caller]
fn assert_trims(client: &mut Client, rule: &str, events: u64) {
    client.ok("CONFIG SET trim.grace_ms 100");
    client.ok(&format!("ERETAIN SET {rule}"));
    until(|| persistence(client, "trimmed_events") >= events);
    client.ok("ERETAIN SET witness AGE 1");
    for _ in 0..2 {
        write(client, &["witness"], "0123456789");
        until(|| versions(client, "witness").is_empty());
    }
    assert_eq!(persistence(client, "trimmed_events"), events + 2, "{rule}");
}

#[test]
fn retention_trims_a_corrupt_event_if_a_later_event_of_its_stream_has_expired() {
    for (limit, kept) in [("AGE 1", 0), ("COUNT 2", 2), ("BYTES 90", 3)] {
        let (_server, mut client) = start_with_corrupt(&["t-1", "t-1"]);
        let estimate = client.call(&format!("ERETAIN SET t- {limit} DRYRUN"));
        assert_eq!(estimate.int("events"), 30 - 3 * kept);
        assert_trims(&mut client, &format!("t- {limit}"), 32 - 3 * kept.unsigned_abs());
        assert_eq!(versions(&mut client, "t-1"), Vec::from_iter(12 - kept..12));
    }
}

#[test]
fn retention_skips_and_keeps_a_corrupt_event_outside_its_stream_prefix() {
    for (limit, events) in [("AGE 1", 10), ("COUNT 2", 8), ("BYTES 30", 7)] {
        let (mut server, mut client) = start_with_corrupt(&["t-kept"]);
        assert_trims(&mut client, &format!("t-1 {limit}"), events);
        server.restart_after(|dir| replace(dir, "ROTTENBYTE", ROTTEN));
        assert_eq!(versions(&mut server.resp3(), "t-kept"), Vec::from_iter(0..11));
    }
}

#[test]
fn a_corrupt_transaction_of_several_streams_is_trimmed_only_as_a_whole() {
    for (limit, events) in [("AGE 1", 33), ("COUNT 2", 27)] {
        let (_server, mut client) = start_with_corrupt(&["t-1", "t-2", "t-1"]);
        assert_trims(&mut client, &format!("t- {limit}"), events);
    }
    // The corrupt transaction includes a stream outside the rule, so trimming of `t-1` stops before it. The rule's
    // other two streams are trimmed normally.
    for (limit, events) in [("AGE 1", 25), ("COUNT 2", 21), ("BYTES 60", 21)] {
        let (mut server, mut client) = start_with_corrupt(&["t-1", "order"]);
        assert_trims(&mut client, &format!("t- {limit}"), events);
        client.fails(&format!("ETRIM t-1 BEFORE 9 {KEY}"), "READERR");
        server.restart_after(|dir| replace(dir, "ROTTENBYTE", ROTTEN));
        assert_eq!(versions(&mut server.resp3(), "order"), Vec::from_iter(0..11));
    }
}

#[test]
fn retention_trims_a_skipped_corrupt_event_once_it_is_readable_again() {
    let mut server = TestServer::with(&format!("{SETTINGS}[cache]\ncapacity_bytes = 0\n"));
    write(&mut server.resp3(), &["t-1"], ROTTEN);
    write_rounds(&mut server.resp3(), &["t-2"], 3);
    let mut client = corrupt(&mut server);
    assert_trims(&mut client, "t- AGE 1", 3);
    let segment = server.dir().join("buckets/00000/0000000001.seg");
    let at =
        std::fs::read(&segment).unwrap().windows(10).position(|it| it == b"ROTTENBYTE").unwrap();
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, ROTTEN.as_bytes(), at as u64).unwrap();
    until(|| persistence(&mut client, "trimmed_events") == 6);
}

#[test]
fn etrim_and_undo_work_across_a_corrupt_event() {
    for before in [6, 7, 9, 12] {
        let (_server, mut client) = start_with_corrupt(&["t-1", "t-1"]);
        let trim = format!("ETRIM t-1 BEFORE {before} {KEY}");
        assert_eq!([0; 2].map(|_| integer(&client.call(&trim))), [before; 2]);
        assert_eq!(persistence(&mut client, "trimmed_events"), before.unsigned_abs());
        if before >= 7 {
            assert_eq!(versions(&mut client, "t-1"), Vec::from_iter(before..12));
        }
        assert_eq!(integer(&client.call(&format!("ETRIM t-1 UNDO {KEY}"))), 0);
        assert_eq!(persistence(&mut client, "trimmed_events"), 0);

        client.call(&trim);
        client.ok("ERETAIN SET t- COUNT 100");
        client.ok("ERETAIN DELETE t- UNDO");
        assert_eq!(persistence(&mut client, "trimmed_events"), 0);
    }
}

#[test]
fn etrim_fails_if_a_corrupt_transaction_hides_the_first_visible_version() {
    let mut server = TestServer::with(SETTINGS);
    write_rounds(&mut server.resp3(), &["t-1"], 3);
    write(&mut server.resp3(), &["t-1", "t-2"], ROTTEN);
    assert_eq!(integer(&server.resp3().call(&format!("ETRIM t-1 BEFORE 4 {KEY}"))), 4);
    let mut client = corrupt(&mut server);
    for action in ["BEFORE 1", "UNDO"] {
        client.fails(&format!("ETRIM t-1 {action} {KEY}"), "READERR");
    }
    assert_eq!(persistence(&mut client, "trimmed_events"), 4);
}

#[test]
fn retention_undo_restores_all_intact_events_before_reporting_corruption() {
    let mut server = TestServer::with(SETTINGS);
    write_rounds(&mut server.resp3(), &["t-2"], 3);
    write(&mut server.resp3(), &["t-1"], ROTTEN);
    write_rounds(&mut server.resp3(), &["t-1"], 2);
    let mut client = corrupt(&mut server);
    for stream in ["t-1", "t-2"] {
        assert_eq!(integer(&client.call(&format!("ETRIM {stream} BEFORE 3 {KEY}"))), 3);
    }
    client.ok("ERETAIN SET t- COUNT 100");
    client.fails("ERETAIN DELETE t- UNDO", "READERR");
    assert_eq!(
        [versions(&mut client, "t-1"), versions(&mut client, "t-2")],
        [vec![1, 2], vec![0, 1, 2]]
    );
}

#[test]
fn only_an_administrator_can_change_the_grace_period() {
    let (_server, mut client) = connected();
    client.call("ACL SETUSER tuner on nopass ~* +config +etrim +eretain");
    client.call("ACL SETUSER admin on nopass +@admin");
    client.ok("AUTH tuner any");
    client.fails("CONFIG SET slowlog-max-len 7 trim.grace_ms 0", "NOPERM");
    assert_eq!(client.call("CONFIG GET slowlog-max-len").string("slowlog-max-len"), "128");
    client.ok("AUTH admin any");
    assert!(client.refused("CONFIG SET trim.grace_ms 315360000001").ends_with("inclusive"));
    client.ok("CONFIG SET trim.grace_ms 5");
    assert_eq!(client.call("CONFIG GET trim.*").string("trim.grace_ms"), "5");
}

fn count_lines(log: &[String], words: &[&str]) -> usize {
    log.iter().filter(|line| words.iter().all(|it| line.contains(it))).count()
}

#[test]
fn trims_and_undos_are_logged_with_their_user_and_their_effect() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    let mut client = server.resp3();
    write_rounds(&mut client, &["t-1"], 3);
    for is_final in [false, true] {
        assert_eq!(integer(&client.call(&format!("ETRIM t-1 BEFORE 2 {KEY}"))), 2);
        client.ok("ERETAIN SET t- COUNT 9");
        if is_final {
            client.ok("CONFIG SET trim.grace_ms 0");
            until(|| persistence(&mut client, "undoable_events") == 0);
        }
        client.ok("ERETAIN DELETE t- UNDO");
    }
    let log = server.stop();
    for (message, field, count) in [
        ("trimmed a stream", "before=2", 2),
        ("undid the trims of a retention rule", "events=2", 1),
        ("changed trim.grace_ms", "grace_ms=0", 1),
        ("has restored no events", "WARN", 1),
    ] {
        assert_eq!(count_lines(&log, &[message, field, "default"]), count, "{message}: {log:#?}");
    }
}

#[cfg(feature = "http")]
#[test]
fn consumer_group_that_blocks_retention_is_reported_in_logs_and_metrics() {
    use crate::wire::http::{start, values};

    let dir = &TestDir::new();
    let server = start(dir, "[trim]\ngrace_ms = 100");
    let mut client = server.resp3();
    write_rounds(&mut client, &["t-1", "q\\-1"], 2);
    for request in ["EGROUP CREATE idle FROM 0", "ERETAIN SET t- AGE 1", "ERETAIN SET q\\- COUNT 1"]
    {
        client.ok(request);
    }
    let lag = |server: &Process| values(server, "sierradb_retention_lag_seconds{");
    until(|| lag(&server).iter().filter(|it| **it > 2.0).count() == 2);
    for prefix in ["t-", "q\\\\-"] {
        let held = format!("sierradb_retention_held{{prefix=\"{prefix}\",group=\"idle\"}}");
        assert_eq!(values(&server, &held), [1.0]);
    }
    assert_eq!(values(&server, "sierradb_trim_grace_seconds "), [0.1]);

    assert_eq!(integer(&client.call("EGROUP DELETE idle")), 1);
    until(|| lag(&server) == [0.0; 2] && values(&server, "sierradb_retention_held{").is_empty());
    assert_eq!(persistence(&mut client, "trimmed_events"), 3);
    assert_eq!(count_lines(&server.stop(), &["WARN", "holds a retention rule back", "idle"]), 2);
}
