//! End-to-end tests of `sierradb dump` and `sierradb import`.

mod continued;
mod derived_ids;
mod exact;
mod printing;
mod refusals;
mod retention;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value as Json, json};
use sierradb_io::DiskOp;
use sierradb_io::sim::{Fault, OpFault, Target};
use sierradb_protocol::Value;

use crate::kill::rot::flip_bit;
use crate::process::{Outcome, Process, TestDir, command};
use crate::resp::{Client, Fields, integer, text};
use crate::simulated::simulate;
use crate::wire::harness::{TestServer, connected, unmarked};

/// Returns a `Command` that runs the `sierradb` binary with the arguments `words` against `server`.
pub(crate) fn tool(server: &TestServer, dir: &Path, words: &[&str]) -> Command {
    let mut tool = command(dir, words);
    tool.args(["--server", &server.addr().to_string()]).stdin(Stdio::piped());
    tool
}

fn run(mut command: Command, input: impl AsRef<[u8]>) -> Outcome {
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.as_ref().to_vec();
    // The tool may exit without reading all of its input.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    ended(output)
}

/// Imports `input` from stdin.
pub(crate) fn import(server: &TestServer, input: &str, more: &[&str]) -> Outcome {
    let words = [&["import", "-"], more].concat();
    run(tool(server, Path::new("/"), &words), input)
}

/// Converts a process's output to an `Outcome`, dropping the progress lines from stderr.
fn ended(output: Output) -> Outcome {
    without_lines(Outcome::new(output), |line| line.starts_with("so far, "))
}

fn without_lines(outcome: Outcome, is_noise: fn(&str) -> bool) -> Outcome {
    let stderr = outcome.stderr.split_inclusive('\n').filter(|line| !is_noise(line)).collect();
    Outcome { stderr, ..outcome }
}

/// Runs `sierradb dump`, asserts that it succeeds without warnings, and returns its stdout.
pub(crate) fn dump(server: &TestServer, more: &[&str]) -> String {
    let outcome = try_dump(server, more).exits(0);
    let is_usual = |line: &str| line.starts_with("last position: ") || line.starts_with("note: ");
    assert!(outcome.stderr.lines().all(is_usual), "{}", outcome.stderr);
    outcome.stdout
}

/// Returns the position with which the stderr of an ordered dump ends.
fn last_position(dump: &Outcome) -> &str {
    let line = dump.stderr.lines().last().unwrap_or_default();
    line.strip_prefix("last position: ").expect("the dump reports its last position")
}

/// Runs a dump that may fail or warn.
pub(crate) fn try_dump(server: &TestServer, more: &[&str]) -> Outcome {
    run(tool(server, Path::new("/"), &[&["dump"], more].concat()), "")
}

/// Parses a dump without its marks, and replaces transaction ids with ordinals, because an import assigns new ids.
pub(crate) fn history(dump: &str) -> Vec<Json> {
    let mut transactions = Vec::new();
    let dump = unmarked(dump);
    let lines = dump.lines().map(|line| {
        let mut event: Json = serde_json::from_str(line).unwrap();
        let id = event["transaction_id"].take();
        let place = transactions.iter().position(|it| *it == id).unwrap_or_else(|| {
            transactions.push(id);
            transactions.len() - 1
        });
        event["transaction_id"] = json!(place);
        event
    });
    lines.collect()
}

fn payloads(client: &mut Client, stream: &str) -> Vec<String> {
    let reply = client.call(&format!("ESCAN {stream} - + COUNT 100000"));
    reply.list("events").iter().map(|event| event.string("payload")).collect()
}

/// Generates import lines without versions or ids. `place` maps a line number to its stream and payload.
fn counted(events: u64, streams: u64, place: impl Fn(u64) -> (u64, u64)) -> String {
    let line = |nth| {
        let (stream, number) = place(nth);
        assert!(stream < streams);
        format!("{{\"stream_id\":\"s{stream}\",\"event_name\":\"E\",\"payload\":{number}}}\n")
    };
    (0..events).map(line).collect()
}

#[test]
fn importing_a_dump_reproduces_the_history() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    for nth in 0..300 {
        client.call(&format!(
            "EAPPEND user-{} E PAYLOAD '{{\"n\": {nth}.0}}' TIMESTAMP {nth}",
            nth % 7
        ));
        let key = "550e8400-e29b-41d4-a716-446655440000";
        client.call(&format!("EMAPPEND {key} order A METADATA é stock B PAYLOAD {nth} order C"));
    }
    client.call_words(&[b"EAPPEND", b"odd \"\n", b"E", b"PAYLOAD", &[0xFF, 0, 1]]);
    let dumped = dump(&old, &[]);
    assert_eq!(dumped.lines().count(), 1_201);

    let said = import(&new, &dumped, &[]).exits(0).stderr;
    assert_eq!(said, "1,201 events are stored: 1,201 new, 0 already present\n");
    assert_eq!(history(&dump(&new, &[])), history(&dumped));
    // Repeating the import stores nothing, even if reordered lines split the transactions.
    let said = import(&new, &dumped, &[]).exits(0).stderr;
    assert_eq!(said, "1,201 events are stored: 0 new, 1,201 already present\n");
    let mut sorted: Vec<_> = dumped.lines().collect();
    sorted.sort_by_key(|line| line.find("\"stream_id\":\"order").is_some());
    let said = import(&new, &sorted.join("\n"), &["--partial"]).exits(0).stderr;
    assert_eq!(said, "1,201 events are stored: 0 new, 1,201 already present\n");
    assert_eq!(history(&dump(&new, &[])), history(&dumped));
}

#[test]
fn importing_a_later_dump_after_an_earlier_one_keeps_partition_order() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    let mut add = |streams: &[u8]| {
        for stream in streams {
            let key = "550e8400-e29b-41d4-a716-446655440000";
            client.call(&format!("EAPPEND s{stream} E PARTITION_KEY {key} PAYLOAD x"));
        }
        dump(&old, &[])
    };
    let earlier = add(&[0, 1]);
    let later = add(&[0, 2, 1, 3, 2, 0]);
    import(&new, &earlier, &[]).exits(0);
    let said = import(&new, &later, &[]).exits(0).stderr;
    assert_eq!(said, "8 events are stored: 6 new, 2 already present\n");
    assert_eq!(history(&dump(&new, &[])), history(&later));
}

#[test]
fn import_checks_stream_versions_unless_it_renumbers() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    (0..3).for_each(|nth| drop(client.call(&format!("EAPPEND s E PAYLOAD {nth}"))));
    let dumped = dump(&old, &[]);
    let last = dumped.lines().last().unwrap();

    import(&new, last, &["--partial"])
        .exits(3)
        .reports("line 1: the next version of stream s is 0")
        .reports("--renumber");
    assert_eq!(new.resp3().call("ESVER s"), Value::Null);

    import(&new, last, &["--renumber", "--partial"]).exits(0);
    assert_eq!(payloads(&mut new.resp3(), "s"), ["2"]);
    import(&new, &dumped, &[])
        .exits(3)
        .reports("line 1: WRONGVER current stream version is 0 but expected empty");
    import(&new, &dumped, &["--renumber", "--unordered"]).exits(0);
    assert_eq!(payloads(&mut new.resp3(), "s"), ["2", "0", "1"]);
}

#[test]
fn import_keeps_per_stream_order_however_the_streams_are_interleaved() {
    let (server, mut client) = connected();
    for (source, streams, lines) in [
        ("one stream", 1, counted(1_500, 1, |nth| (0, nth))),
        ("in turns", 50, counted(1_500, 50, |nth| (nth % 50, nth / 50))),
        ("one by one", 50, counted(1_500, 50, |nth| (nth / 30, nth % 30))),
    ] {
        // Import only the first lines at first, to simulate an interrupted import.
        let part: String = lines.split_inclusive('\n').take(1_234).collect();
        let before = integer_or(&client.call("ESVER s0"));
        import(&server, &part, &["--source", source]).exits(0);
        let said = import(&server, &lines, &["--source", source]).exits(0).stderr;
        assert!(said.starts_with("1,500 events are stored: 266 new, 1,234"), "{said}");
        let found = payloads(&mut client, "s0").split_off(before);
        let expected = (0..1_500 / streams).map(|number| number.to_string());
        assert_eq!(found, expected.collect::<Vec<_>>());
    }
}

fn integer_or(value: &Value) -> usize {
    if *value == Value::Null { 0 } else { usize::try_from(integer(value) + 1).unwrap() }
}

#[test]
fn import_reports_an_invalid_line_before_it_stores_any() {
    let server = TestServer::start();
    let broken = counted(20_000, 1, |nth| (0, nth)).replacen("\"payload\":19057", "\"data\":1", 1);
    import(&server, &broken, &[])
        .exits(3)
        .reports("line 19058: unknown field 'data': did you mean payload?")
        .reports("Nothing was imported");
    assert_eq!(server.resp3().call("ESVER s0"), Value::Null);
}

#[test]
fn import_does_not_retry_an_unreadable_file_or_an_unreachable_server() {
    let mut server = TestServer::start();
    run(tool(&server, Path::new("/"), &["import", "/tmp"]), "").exits(3).reports("Is a directory");
    let absent = tool(&server, Path::new("/"), &["import", "-"]);
    server.stop();
    run(absent, "{}").exits(3).reports("failed to connect to 127.0.0.1");
    simulate("", async |server, client| {
        server.host.put_file("/a.jsonl", b"{}");
        let target = Target::Path("/a.jsonl".into());
        server.host.inject(Fault::On { op: DiskOp::Read, target, after: 0, fault: OpFault::Eio });
        for port in [client.stream.peer_addr().port(), 7] {
            let line = format!("import /a.jsonl --server 127.0.0.1:{port}");
            assert_eq!(server.within(1_000, server.run(&line)).await, 3);
        }
    });
}

#[test]
fn a_dump_filters_by_time_and_can_skip_corruption() {
    let (mut server, mut client) = connected();
    for nth in 0..20_u64 {
        client.call(&format!(
            "EAPPEND user-123 E PAYLOAD {nth} TIMESTAMP {}",
            1_729_247_400_000 + nth
        ));
    }
    let range = ["--unordered", "--since", "2024-10-18T10:30:00.015Z", "--until", "1729247400018"];
    let some = dump(&server, &range);
    assert_eq!(history(&dump(&server, &range[1..])), history(&some));
    let versions: Vec<_> =
        history(&some).iter().map(|event| event["stream_version"].clone()).collect();
    assert_eq!(versions, [15, 16, 17]);
    let asked = text(&client.call("INFO commandstats"));
    assert!(asked.contains("cmdstat_epseek:"), "what is older is not read: {asked}");
    let seconds = try_dump(&server, &["--until", "1729247400"]);
    seconds.exits(2).reports("looks like seconds");

    // Corrupt the first frame. The checkpoint covers it, so startup does not read it.
    server.restart_after(|dir| {
        flip_bit(&dir.join("buckets/00001/0000000001.seg"), 4096 + 100);
    });
    server.resp3().call("EAPPEND user-1 E");
    try_dump(&server, &[]).exits(3).reports("READERR").reports("--skip-damaged");
    let rest = try_dump(&server, &["--skip-damaged"]);
    let rest = rest.exits(2).reports("skipped partition 21, sequences 0 to 0: READERR");
    assert_eq!(rest.stdout.lines().count(), 20);
    import(&TestServer::start(), &rest.stdout, &[]).exits(3).reports("the dump is incomplete");
}

#[test]
fn an_import_resumes_after_the_tool_or_the_server_is_killed() {
    let dir = &TestDir::new();
    let lines = counted(1_000, 1, |nth| (0, nth));
    dir.write("a.jsonl", &lines);
    let server = Process::start(dir, &[]);
    let address = server.addr.to_string();
    let import = || {
        command(dir, &["import", "a.jsonl", "--source=a", "--server", &address]).spawn().unwrap()
    };
    let wait_for = |server: &Process, events| {
        let mut client = server.resp3();
        while integer_or(&client.call("ESVER s0")) < events {}
    };
    let mut killed = import();
    wait_for(&server, 20);
    killed.kill().unwrap();
    killed.wait().unwrap();
    let child = import();
    wait_for(&server, 300);
    server.kill();
    let again = ["--dir", "./data", "--client-address", &address];
    let server = Process::spawn(&mut command(dir, &again)).ready();
    ended(child.wait_with_output().unwrap()).exits(0).reports("1,000 events are stored");
    let expected: Vec<_> = (0..1_000).map(|number: u64| number.to_string()).collect();
    assert!(payloads(&mut server.resp3(), "s0") == expected);
}

#[test]
fn dump_during_appends_uses_the_same_cutoff_time_for_all_partitions() {
    let (server, mut client) = connected();
    // `my-stream` and `orders` are in partitions 6 and 31. Fill a partition in between, so that the dump reaches the
    // two streams at different times.
    let payload = "x".repeat(1_000);
    (0..10_000).for_each(|_| client.send(&format!("EAPPEND s1 E PAYLOAD {payload}")));
    (0..10_000).for_each(|_| drop(client.reply()));
    let is_over = AtomicBool::new(false);
    let dumped = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                client.call("EAPPEND my-stream E");
                client.call("EAPPEND orders E");
            }
        });
        while server.resp3().call("ESVER orders") == Value::Null {}
        let dumped = dump(&server, &[]);
        is_over.store(true, Ordering::Relaxed);
        dumped
    });
    let count = |stream: &str| dumped.matches(&format!("\"stream_id\":\"{stream}\"")).count();
    let [first, last] = ["my-stream", "orders"].map(count);
    assert!(first.abs_diff(last) <= 2, "{first} and {last}");
    let more =
        ["my-stream", "orders"].map(|stream| integer(&client.call(&format!("ESVER {stream}"))));
    assert!(more[1] > i64::try_from(last + 5).unwrap(), "{last}, then {more:?}: nothing happened");
}

#[test]
fn dump_flags_erased_events_and_importing_a_trimmed_stream_requires_renumber() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    client.call("EWRITE * EVENT s A PAYLOAD secret EVENT s B PAYLOAD secret");
    let before = dump(&old, &[]);
    client.call("EERASE STREAM s");
    import(&old, before.lines().next().unwrap(), &["--partial"]).exits(0);
    client.call("ETRIM s BEFORE 1");
    let Outcome { code, stdout: dumped, stderr: said } = try_dump(&old, &["--stream", "s"]);
    assert!(
        code == 0 && said.contains("has trimmed events") && said.contains("--trimmed"),
        "{said}"
    );
    assert_eq!(history(&dumped)[0]["erased"], true);

    import(&new, &dumped, &[]).exits(3).reports("--renumber");
    import(&new, &dumped.replace(r#""payload":"""#, r#""payload":"x""#), &["--renumber"])
        .exits(3)
        .reports("an erased event cannot have");
    import(&new, &dumped, &["--renumber"]).exits(0);
    assert_eq!(payloads(&mut new.resp3(), "s"), [""]);
}
