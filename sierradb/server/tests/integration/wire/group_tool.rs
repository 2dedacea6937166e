//! `sierradb group`, run as a process against a server.

use sierradb_protocol::reply::GroupBatch;

use crate::process::run_at;
use crate::resp::{Client, Fields, ok};
use crate::wire::harness::{TestServer, connected};

/// Returns the exit code, and the lines of stdout and stderr with single spaces between their columns.
fn group(server: &TestServer, words: &str) -> (i32, Vec<String>) {
    let outcome = run_at(server.addr(), &format!("group {words}"));
    let text = outcome.text();
    assert!(!text.contains(|it: char| it.is_control() && it != '\n'), "{text:?}");
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    (outcome.code, lines.collect())
}

fn lines(server: &TestServer, words: &str) -> Vec<String> {
    let (code, lines) = group(server, words);
    assert_eq!(code, 0, "{lines:?}");
    lines
}

fn assert_fails(server: &TestServer, words: &str, code: i32, text: &str) {
    let (found, lines) = group(server, words);
    assert!(found == code && lines.join(" ").contains(text), "{words}: {found} {lines:?}");
}

fn read(client: &mut Client) -> GroupBatch {
    GroupBatch::read(&client.call("EGROUP READ g worker BLOCK 10000")).unwrap().unwrap()
}

/// Appends two events to a stream, parks the stream at its first event, and returns the partition id.
fn park(client: &mut Client, key: &str, stream: &str, reason: &str) -> i64 {
    let write = ["EWRITE", "*", "COPY", "KEY", key, "EVENT", stream, "E", "EVENT", stream, "E"];
    let partition = client.call_words(&write.map(str::as_bytes)).int("partition_id");
    let batch = read(client);
    let (number, sequence) = (batch.delivery.number, batch.events[0].partition_sequence);
    let park = format!("EGROUP PARK g {partition} {number} {sequence}");
    let words: Vec<_> = park.split(' ').chain([reason]).map(str::as_bytes).collect();
    assert_eq!(client.call_words(&words), ok());
    partition
}

#[test]
fn groups_and_parked_streams_are_shown_without_control_characters() {
    let (server, mut client) = connected();
    assert_eq!(lines(&server, "list"), ["group lag parked"]);
    client.call("EGROUP CREATE g FROM 0 LEASE 60000");
    client.call_words(
        &["EGROUP", "CREATE", "idle", "FROM", "0", "PREFIX", "\x1b"].map(str::as_bytes),
    );
    let partition = park(&mut client, "k", "a\x1b[2J", "no\nmail\u{9b}\u{202e}");
    client.call("EWRITE * KEY k EVENT b E");
    assert_eq!(read(&mut client).events[0].stream_id, "b");

    let list = lines(&server, "list");
    assert!(list.len() == 3 && list[1].starts_with("g ") && list[1].ends_with(" 1"), "{list:?}");
    assert_eq!(list[2], "idle 3 0");
    let row = format!(r"{partition} a\u001b[2J 0 0 parked no\nmail\u009b\u202e");
    assert_eq!(
        lines(&server, "parked g"),
        ["partition stream version sequence state reason", &row]
    );
    let info = lines(&server, "info g");
    assert!(info.contains(&"lease 60000 ms".to_owned()), "{info:?}");
    let row = info.iter().find(|line| line.starts_with(&format!("{partition} "))).unwrap();
    assert!(row.ends_with(" 0 1 worker"), "{info:?}");
    assert!(lines(&server, "info idle").contains(&r#"filter PREFIX "\x1b""#.to_owned()));
    assert_fails(&server, "info other", 3, "there is no group 'other'");
    assert_fails(&server, "retry g b\x1b", 3, r"stream 'b\u001b' is not parked");
}

#[test]
fn group_retry_requires_the_partition_flag_only_if_the_stream_id_is_ambiguous() {
    let (server, mut client) = connected();
    client.call("EGROUP CREATE g FROM 0 LEASE 60000");
    let mut twins = ["k", "l"].map(|key| park(&mut client, key, "twin", "failed"));
    twins.sort_unstable();
    park(&mut client, "k", "single", "failed");
    let retrying =
        || lines(&server, "parked g").iter().filter(|it| it.contains("retrying")).count();

    let choose = format!("partitions {}, {}: choose one with --partition", twins[0], twins[1]);
    assert_fails(&server, "retry g twin", 3, &choose);
    assert_fails(&server, "retry g other --partition 0", 3, "is not parked in partition 0");
    assert_fails(&server, "retry g single --from 9", 3, "INVALIDARG");
    assert_fails(&server, "retry g --from 1", 2, "<STREAM>");
    assert_eq!(retrying(), 0);

    assert_eq!(lines(&server, "retry g single --from 1"), ["retrying 1 parked stream"]);
    let single = |line: &String| line.contains(" single 1 ") && line.contains("retrying");
    assert!(lines(&server, "parked g").iter().any(single));
    lines(&server, &format!("retry g twin --partition {}", twins[1]));
    assert_eq!(retrying(), 2);
    assert_eq!(lines(&server, "retry g"), ["retrying 3 parked streams"]);
    assert_eq!(retrying(), 3);
}

#[test]
fn the_tool_changes_a_group_and_shows_why_it_waits() {
    let (server, mut client) = connected();
    client.ok("EGROUP CREATE g FROM 0 TRIES 3");
    client.store("EAPPEND a E");
    let delivery = read(&mut client).delivery;
    client
        .ok(&format!("EGROUP FAIL g {} {} * 600000 down\x1b", delivery.partition, delivery.number));
    lines(&server, "resume g");
    assert_eq!(
        lines(&server, "info g").pop(),
        Some(format!(r"{} 0 ms down\u001b", delivery.partition))
    );

    assert_fails(&server, "update g", 2, "--lease");
    assert_fails(&server, "update g --tries 0", 2, "--tries");
    assert_fails(&server, "update g --lease 1", 3, "invalid LEASE '1'");
    lines(&server, "update g --lease 500 --tries none --delay 7 --revisit 2000 --paused yes");
    lines(&server, "seek g --from current --lanes 2");
    let info = lines(&server, "info g").join("; ");
    let expected = "lease 500 ms; max tries unlimited; lag 1; parked 0; delay 7 ms; revisit 2000 ms; lanes 2; paused yes";
    assert!(info.contains(expected), "{info}");
    lines(&server, "seek g --from latest");
    assert_eq!(lines(&server, "list")[1..], ["g 0 0", "warning: group 'g' is paused"]);
}

#[test]
fn seek_says_what_it_drops_or_repeats_and_skip_drops_only_one_event() {
    let (server, mut client) = super::groups::start("LEASE 600000 PREFIX a PREFIX b", "baxabb");
    for (verb, rest) in [("PARK", "1 why"), ("FAIL", "4 600000")] {
        let number = read(&mut client).delivery.number;
        client.ok(&format!("EGROUP {verb} g 0 {number} {rest}"));
    }
    assert_eq!(
        lines(&server, "seek g --from 5 --dry-run").join("; "),
        "dry run: the group was not moved; filter PREFIX a PREFIX b; dropped events 3; repeated events 0; unparked streams 1"
    );
    for sequence in [3, 5] {
        assert_fails(&server, &format!("skip g 0 {sequence}"), 3, "is not the next event");
    }
    assert_fails(&server, "skip g 0 6", 3, "beyond");
    assert_fails(&server, "skip g 0 0", 3, "nothing was skipped");
    for (skipped, delivered) in [(4, 5), (1, 3)] {
        lines(&server, &format!("skip g 0 {skipped}"));
        assert_eq!(super::groups::drain(&mut client), [delivered]);
    }
    assert_eq!(
        lines(&server, "seek g --from-time 2020-01-01").join("; "),
        "moved the group; filter PREFIX a PREFIX b; dropped events 0; repeated events 5; unparked streams 0"
    );
}

#[test]
fn a_narrower_filter_counts_as_dropping_and_a_skip_warns_of_a_split_transaction() {
    let (server, mut client) = super::groups::start("", "");
    client.store("EWRITE * KEY k EVENT a Debit EVENT b Credit");
    client.store("EAPPEND c Other");
    let preview = client.call("EGROUP SEEK g FROM CURRENT DRYRUN PREFIX b");
    assert_eq!(crate::resp::Fields::int(&preview, "dropped"), 2);
    assert!(lines(&server, "skip g 0 0").concat().contains("continues at sequence 1"));
    assert_eq!(lines(&server, "skip g 0 1").len(), 1);
}
