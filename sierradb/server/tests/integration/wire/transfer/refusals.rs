//! With its defaults, `import` makes the same database, or refuses before it stores anything.

use sierradb_protocol::Value;

use super::exact::{import_file, streams};
use super::{dump, import, last_position, run, tool, try_dump};
use crate::resp::{Fields, integer};
use crate::wire::harness::{TestServer, connected};
use crate::wire::keys::{BRACES, SINGLE};

pub(super) fn event(stream: &str, fields: &str) -> String {
    format!("{{\"stream_id\":\"{stream}\",\"event_name\":\"E\",{fields}}}\n")
}

/// Asserts that an empty database refuses `input` with `cause`: as a file, compressed in a pipe, and in a dry run.
#[track_caller]
pub(super) fn assert_refused(server: &TestServer, input: &str, flags: &[&str], cause: &str) {
    import_file(server, input, flags).exits(3).reports(cause).reports("Nothing was imported");
    let pipe = tool(server, "/".as_ref(), &[&["import", "-"], flags].concat());
    run(pipe, zstd::encode_all(input.as_bytes(), 0).unwrap()).exits(3).reports(cause);
    import(server, input, &[flags, &["--dry-run"]].concat()).exits(3);
    assert_eq!(streams(server), 0);
}

#[test]
fn a_plain_dump_keeps_the_order_and_the_version_of_a_fully_trimmed_stream() {
    let ((old, mut client), new) = (connected(), TestServer::start());
    for n in 0..50 {
        client.store(&format!("EAPPEND order-{n} Placed"));
        client.store(&format!("EAPPEND payment-{n} Paid"));
    }
    client.store("EWRITE * EVENT gone A EVENT gone B");
    client.call("ETRIM gone BEFORE 2");
    // A group does not hold back the trim of the placeholders.
    new.resp3().ok("EGROUP CREATE mailer FROM 0");
    import(&new, &dump(&old, &[]), &[]).exits(0);
    let order = |server: &TestServer| {
        let events = server.resp3().call("EALL 0 ORDERED COUNT 1000").list("events");
        Vec::from_iter(events.iter().map(|it| it.string("stream_id")))
    };
    assert_eq!(order(&new), order(&old));
    assert_eq!(new.resp3().call("ESVER gone"), Value::Integer(1));
    let plain = try_dump(&old, &["--unordered", "--no-trims"]).exits(0).stdout;
    assert!(plain.lines().count() == 100 && !plain.contains("ordered"), "{plain}");
}

#[test]
fn a_dump_that_lacks_any_line_is_refused() {
    let ((old, mut client), new) = (connected(), TestServer::start());
    let transfer = "EWRITE * KEY bank EVENT a Withdrawn EVENT b Deposited";
    client.store(transfer);
    let first = try_dump(&old, &[]);
    client.store(transfer);
    let second = dump(&old, &["--after", last_position(&first)]);
    let both = first.stdout + &second;
    let lines = Vec::from_iter(both.split_inclusive('\n'));
    for (kept, cause) in [
        (&[][..], "the input is empty"),
        (&[0], "line 1: the dump is cut off"),
        (&[0, 1, 2], "line 3: the dump is cut off"),
        (&[1, 2, 3], "line 1: the dump is incomplete"),
        (&[0, 2, 3], "line 2: the dump is incomplete"),
        (&[0, 1, 3], "line 3: the dump is incomplete"),
    ] {
        assert_refused(&new, &String::from_iter(kept.iter().map(|it| lines[*it])), &[], cause);
    }
    for part in [&lines[..1], &lines[1..]] {
        assert_refused(&new, &part.concat(), &["--renumber"], "--partial");
    }
    import(&new, &both, &[]).exits(0).reports("4 new");
    import(&new, "", &[]).exits(0);
    import(&TestServer::start(), lines[0], &["--partial"]).exits(0).reports("1 new");
}

#[test]
fn a_file_with_the_newest_event_first_is_refused() {
    let server = TestServer::start();
    let file = |field: &str, values: &[u64]| {
        String::from_iter(values.iter().map(|it| event("s", &format!("\"{field}\":{it}"))))
    };
    assert_refused(&server, &file("stream_version", &[2, 1, 0]), &[], "sort the file");
    for versions in [&[9, 8, 7][..], &[1, 10, 2]] {
        assert_refused(
            &server,
            &file("stream_version", versions),
            &["--renumber"],
            "stream_version falls",
        );
    }
    let falling = file("timestamp", &[1_729_247_400_001, 1_729_247_400_000]);
    assert_refused(&server, &falling, &[], "line 2: timestamp falls");
    import(&server, &falling.replace('}', ",\"ordered\":true}"), &[]).exits(0);
}

#[test]
fn a_file_with_the_newest_event_first_is_refused_although_each_stream_has_one_event() {
    let server = TestServer::start();
    let line =
        |n: u64| event(&format!("s{n}"), &format!("\"timestamp\":{}", 1_729_247_400_000 + n));
    let falling = String::from_iter((1..10).rev().map(line));
    assert_refused(&server, &falling, &[], "timestamp falls through the whole file");
    import(&server, &String::from_iter([3, 2, 1].map(line)), &["--dry-run"]).exits(0);
    import(&server, &(line(0) + &falling), &["--dry-run"]).exits(0);
    import(&server, &falling, &["--unordered"]).exits(0);
}

#[test]
fn a_stream_is_checked_although_the_input_and_its_streams_exceed_the_memory_for_them() {
    let server = TestServer::start();
    let fields = format!("\"stream_version\":1,\"payload\":\"{}\"", "x".repeat(70));
    let mut file = String::from_iter((0..70_000).map(|n| event(&format!("s{n}"), &fields)));
    file += &event("s69000", "\"stream_version\":0");
    import(&server, &file, &["--renumber"]).exits(3).reports("line 70001: stream_version falls");
    let mut pipe = tool(&server, "/".as_ref(), &["import", "-"]);
    pipe.env("TMPDIR", "/nonexistent");
    run(pipe, file).exits(3).reports("set TMPDIR");
    assert_eq!(streams(&server), 0);
}

#[test]
fn a_dump_with_another_key_rule_is_refused() {
    let new = TestServer::start();
    for (config, rule) in [(BRACES, "--key-rule braces"), (SINGLE, "--key-rule single")] {
        let old = TestServer::with(config);
        old.resp3().store("EAPPEND plain E");
        old.resp3().store("EAPPEND order-{7} E");
        assert_refused(&new, &dump(&old, &[]), &[], rule);
    }
}

#[test]
fn rekey_refuses_to_merge_two_streams_and_names_both() {
    let (old, new) = (TestServer::start(), TestServer::with(SINGLE));
    let mut client = old.resp3();
    let keys = ["user-1", "user-2"].map(|key| {
        client.store(&format!("EWRITE * COPY KEY {key} EVENT cart E")).string("partition_key")
    });
    let dumped = dump(&old, &[]);
    let cause =
        format!("key {} on line 1 and one with {}, and --rekey would merge", keys[0], keys[1]);
    assert_refused(&new, &dumped, &["--rekey"], &cause);
    assert_refused(&new, &dumped, &["--rekey", "--renumber"], &cause);
    let [first, second] =
        keys.map(|key| dump(&old, &["--stream", "cart", "--partition-key", &key]));
    import(&new, &first, &["--rekey"]).exits(0);
    let said = import(&new, &second, &["--rekey"]).exits(3).reports("--rekey would merge").stderr;
    assert!(!said.contains("--renumber"), "{said}");
}

#[test]
fn a_dry_run_suggests_no_erasure_of_events_that_the_database_lacks() {
    let ((old, mut client), new) = (connected(), TestServer::start());
    client.store("EAPPEND s E PAYLOAD secret");
    client.call("EERASE STREAM s");
    new.resp3().store("EAPPEND other E");
    let said = import(&new, &dump(&old, &[]), &["--dry-run"]).exits(0).stderr;
    assert!(!said.contains("EERASE"), "{said}");
    assert_eq!(integer(&new.resp3().call("DBSIZE")), 1);
}

#[test]
fn the_dumps_of_earlier_releases_are_imported() {
    for release in ["released-0.5.0", "released-0.8.0"] {
        let file =
            format!("{}/tests/fixtures/{release}/events.jsonl.zst", env!("CARGO_MANIFEST_DIR"));
        let server = TestServer::start();
        run(tool(&server, "/".as_ref(), &["import", &file, "--renumber"]), "").exits(0);
        assert!(streams(&server) > 0);
    }
}
