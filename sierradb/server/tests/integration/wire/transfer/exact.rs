//! A copy that `dump` and `import` make is exact, or they say that it is not.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};

use flate2::Compression;
use flate2::write::GzEncoder;
use sierradb_protocol::Value;
use uuid::Uuid;

use super::{counted, dump, history, import, last_position, payloads, run, tool, try_dump};
use crate::process::{BINARY, Outcome, TestDir, run_at, until};
use crate::resp::{Fields, get, integer, items, read_value, request, text};
use crate::wire::harness::{TestServer, connected, unmarked};
use crate::wire::keys::SINGLE;

pub(super) fn import_file(
    server: &TestServer,
    content: impl AsRef<[u8]>,
    flags: &[&str],
) -> Outcome {
    let dir = TestDir::new();
    dir.write("events", content);
    run(tool(server, &dir, &[&["import", "events"], flags].concat()), "")
}

pub(super) fn streams(server: &TestServer) -> i64 {
    integer(&server.resp3().call("DBSIZE"))
}

/// Starts a server whose pages of 500 events end inside a transfer.
fn with_transfers() -> TestServer {
    let (server, mut client) = connected();
    client.store("EWRITE * KEY bank EVENT a Opened");
    client.store_many(600, "EWRITE * KEY bank EVENT a Debit EVENT b Credit");
    server
}

/// Starts a dump, and calls `interrupt` while the dump waits for its reader. Returns its output.
fn interrupted(mut dump: Command, interrupt: impl FnOnce(&mut Child)) -> String {
    let (mut child, mut start) = (dump.spawn().unwrap(), vec![0; 5_000]);
    child.stdout.as_mut().unwrap().read_exact(&mut start).unwrap();
    interrupt(&mut child);
    let rest = child.wait_with_output().unwrap();
    assert!(!rest.status.success());
    String::from_utf8([start, rest.stdout].concat()).unwrap()
}

#[track_caller]
fn assert_whole_transfers(dumped: &str) {
    let [debits, credits] = ["Debit", "Credit"].map(|name| dumped.matches(name).count());
    assert!(debits > 0 && debits == credits, "{debits} debits and {credits} credits");
}

/// Returns an ordered line whose event id is made from `id`.
fn line(stream: &str, version: u64, id: u64) -> String {
    let id = Uuid::from_u64_pair(1, id);
    let fields = format!(r#""stream_id":"{stream}","stream_version":{version},"event_id":"{id}""#);
    format!("{{{fields},\"event_name\":\"E\",\"payload\":{version},\"ordered\":true}}\n")
}

/// Runs a tool through a proxy, which calls `before` with each request before it passes the request on.
pub(super) fn run_intercepted(
    server: &TestServer,
    line: &str,
    mut before: impl FnMut(&[String]),
) -> Outcome {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, far) = (proxy.local_addr().unwrap(), TcpStream::connect(server.addr()).unwrap());
    // The proxy must end even if `before` panics.
    far.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    std::thread::scope(|scope| {
        let tool = scope.spawn(|| run_at(addr, line));
        let (near, _) = proxy.accept().unwrap();
        let (mut to, mut from) = (near.try_clone().unwrap(), far.try_clone().unwrap());
        scope.spawn(move || std::io::copy(&mut from, &mut to));
        let mut requests = BufReader::new(near);
        while requests.fill_buf().is_ok_and(|it| !it.is_empty()) {
            let words = Vec::from_iter(items(&read_value(&mut requests).unwrap()).iter().map(text));
            before(&words);
            (&far)
                .write_all(&request(&Vec::from_iter(words.iter().map(String::as_bytes))))
                .unwrap();
        }
        far.shutdown(std::net::Shutdown::Both).unwrap();
        tool.join().unwrap()
    })
}

#[test]
fn an_import_without_versions_keeps_the_order_of_a_stream_beside_another_writer() {
    let dir = TestDir::new();
    let line = |nth| format!("{{\"stream_id\":\"s\",\"event_name\":\"E\",\"payload\":{nth}}}\n");
    dir.write("events", (0..4).map(line).collect::<String>());
    let command = format!("import --renumber {}", dir.join("events").display());
    // The other writer appends just before the import does: once, or every time.
    for (settings, races) in [("", 1), ("", usize::MAX), ("[append]\nstrict_versioning = true", 1)]
    {
        let server = TestServer::with(settings);
        let (mut client, mut count) = (server.resp3(), 0);
        let outcome = run_intercepted(&server, &command, |words| {
            if words[0] == "EAPPEND" && count < races {
                let expected = if count == 0 { "empty" } else { "any" };
                client.store(&format!("EAPPEND s Other EXPECTED_VERSION {expected}"));
                count += 1;
            }
        });
        outcome.exits(0);
        let events = history(&dump(&server, &["--name", "E"]));
        assert_eq!(
            Vec::from_iter(events.iter().map(|it| it["payload"].clone())),
            ["0", "1", "2", "3"]
        );
    }
}

#[test]
fn a_dump_with_trims_fails_if_the_undoing_of_a_trim_changes_what_it_reads() {
    let append = "EWRITE * EVENT s E EVENT s E EVENT s E EVENT s E";
    // One request comes just before the dump reads the events, and one just after.
    let cases = [
        (["ETRIM s BEFORE 3", "ETRIM s UNDO"], 3),
        (["ETRIM s BEFORE 1", "ETRIM s UNDO"], 3),
        (["PING", "ETRIM s BEFORE 2"], 0),
        (["ETRIM s UNDO", "ETRIM s BEFORE 2"], 3),
        ([append, append], 0),
    ];
    for flags in ["", " --unordered", " --stream s --trimmed", " --prefix s"] {
        let (server, mut client) = connected();
        client.store("EWRITE * EVENT s E EVENT s E EVENT s E");
        for (requests, code) in cases {
            let [mut before, mut after] = requests.map(Some);
            let outcome = run_intercepted(&server, &format!("dump{flags}"), |words| {
                let due = match words[0].as_str() {
                    "EPSCAN" | "ESCAN" | "EALL" | "EREAD" => before.take(),
                    "INFO" if before.is_none() => after.take(),
                    _ => None,
                };
                let reply = due.map(|line| client.call(line));
                assert!(!matches!(reply, Some(Value::Error { .. })), "{reply:?}");
            });
            let stderr = outcome.exits(code).stderr;
            assert_eq!(stderr.contains("trimmed or restored while"), code == 3, "{stderr}");
        }
    }
}

#[test]
fn an_ordered_dump_includes_events_that_are_appended_while_it_looks_up_the_ends() {
    let (server, mut client) = connected();
    client.store("EAPPEND user-123 First");
    let first = run_intercepted(&server, "dump --ordered", |words| {
        if words == ["EPSEQ", "31"] {
            until(|| text(&client.call("INFO commandstats")).contains("epseq:calls=31"));
            // `my-stream` and `orders` are in partitions 6 and 31.
            client.store("EAPPEND my-stream Cause");
            client.store("EAPPEND orders Effect");
            client.store("EAPPEND my-stream Later");
        }
    });
    let first = first.exits(0);
    let names = Vec::from_iter(history(&first.stdout).iter().map(|it| it["event_name"].clone()));
    assert_eq!(names, ["First", "Cause", "Effect"]);
    let rest = dump(&server, &["--ordered", "--after", last_position(&first)]);
    assert_eq!(unmarked(&(first.stdout + &rest)), unmarked(&dump(&server, &[])));
}

#[test]
fn an_ordered_dump_reports_its_last_position_even_if_it_is_empty() {
    for config in ["", SINGLE] {
        let server = TestServer::with(config);
        let after = |earlier: &Outcome| {
            try_dump(&server, &["--ordered", "--after", last_position(earlier)]).exits(0)
        };
        let empty = try_dump(&server, &["--ordered"]).exits(0);
        let position = server.resp3().store("EWRITE * WITHPOSITION EVENT a E").string("position");
        let (first, whole) = (after(&empty), try_dump(&server, &["--ordered"]));
        let second = after(&first);
        assert_eq!([&first, &second, &whole].map(last_position), [&position; 3]);
        assert_eq!([empty, first, second].map(|it| it.stdout.lines().count()), [0, 1, 0]);
    }
}

#[test]
fn a_dump_warns_of_what_its_filters_hide() {
    let (server, mut client) = connected();
    client.store("EAPPEND a E TIMESTAMP 9 PAYLOAD secret");
    client.store("EAPPEND a E TIMESTAMP 1");
    let said = try_dump(&server, &["--until", "5"]).reports("--until has left out").stderr;
    assert!(!said.contains("last position: "), "{said}");
    let first = try_dump(&server, &[]);
    let flags = ["--ordered", "--after", last_position(&first), "--prefix", "a"];
    dump(&server, &flags);
    client.call("EERASE STREAM a");
    try_dump(&server, &flags).exits(0).reports("leaves out the notices of erasures");
    dump(&server, &[&flags[..], &["--prefix", "sierradb.erased."]].concat());
    try_dump(&server, &["--stream", "a", "--partition-key", &Uuid::nil().to_string()])
        .reports("has no events");
}

#[test]
fn a_dump_that_loses_its_server_has_whole_transactions_and_is_refused() {
    let mut old = with_transfers();
    for words in [&["dump"][..], &["dump", "--unordered"], &["dump", "--prefix=a", "--prefix=b"]] {
        let dumped = interrupted(tool(&old, "/".as_ref(), words), |_| old.restart());
        assert_whole_transfers(&dumped);
        let new = TestServer::start();
        import_file(&new, &dumped, &[]).exits(3).reports("the dump is incomplete");
        assert_eq!(streams(&new), 0);
        let said = import(&new, &dumped, &[]).exits(3).reports("make the dump again").stderr;
        assert!(!said.contains("resume"), "{said}");
        assert_eq!(streams(&new), 0);
    }
}

#[test]
fn a_killed_dump_is_refused() {
    let (old, new) = (with_transfers(), TestServer::start());
    let dumped = interrupted(tool(&old, "/".as_ref(), &["dump"]), |dump| dump.kill().unwrap());
    import_file(&new, &dumped, &[]).exits(3).reports("Nothing was imported");
    import(&new, &dumped, &[]).exits(3).reports("is not closed");
    assert_eq!(streams(&new), 0);
}

#[test]
fn a_dump_that_runs_out_of_space_says_so() {
    let (old, new, dir) = (with_transfers(), TestServer::start(), TestDir::new());
    let bucket = integer(&get(&old.resp3().call("ESINFO a KEY bank"), "partition_id")) % 4;
    let segment = old.dir().join(format!("buckets/{bucket:05}/0000000001.seg"));
    for source in [segment.display().to_string(), format!("--server={}", old.addr())] {
        let script = ["-c", r#"ulimit -f 100; exec "$0" dump "$1" > events"#, BINARY, &source];
        Outcome::of(Command::new("sh").args(script).current_dir(&*dir))
            .exits(3)
            .reports("failed to write to stdout");
    }
    let dumped = std::fs::read_to_string(dir.join("events")).unwrap();
    assert_whole_transfers(&dumped);
    import_file(&new, dumped, &[]).exits(3).reports("the dump is incomplete");
}

#[test]
fn a_compressed_file_is_checked_first_also_in_a_pipe() {
    let server = TestServer::start();
    let lines = counted(20, 1, |nth| (0, nth + 1_000)) + &" ".repeat(2 << 20);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
    gzip.write_all(lines.as_bytes()).unwrap();
    let (gzip, zstd) = (gzip.finish().unwrap(), zstd::encode_all(lines.as_bytes(), 0).unwrap());
    let mut flipped = gzip.clone();
    flipped[gzip.windows(4).position(|it| it == b"1007").unwrap()] ^= 2;
    let [cut_gzip, cut_zstd] = [&gzip, &zstd].map(|it| [it, &it[..5]].concat());
    for file in [&flipped, &cut_gzip, &cut_zstd] {
        import_file(&server, file, &[]).exits(3).reports("Nothing was imported");
        assert_eq!(streams(&server), 0);
    }
    let piped = run(tool(&server, "/".as_ref(), &["import", "-"]), flipped).exits(3);
    piped.reports("Nothing was imported");
    assert_eq!(streams(&server), 0);
    let skippable = b"\x50\x2A\x4D\x18\0\0\0\0".to_vec();
    import_file(&TestServer::start(), [skippable, zstd].concat(), &[]).exits(0).reports("20 new");
}

#[test]
fn an_ordered_import_stops_at_a_repeated_id_or_fails_in_both_runs() {
    let file = |id| [line("orders", 0, 1), line("orders", 1, id), line("my-stream", 0, 3)].concat();
    for (config, rule, stored, is_reordered) in [
        ("", "-client|ordered", "1 new", false),
        ("", "+client|ordered", "1 new", false),
        (SINGLE, "+client|ordered", "2 new", true),
    ] {
        let server = TestServer::with(config);
        server.resp3().ok(&format!("ACL SETUSER default {rule}"));
        let first = import_file(&server, file(1), &[]).exits(3).reports("line 2: ").reports(stored);
        for run in
            [first, import_file(&server, file(2), &[]).exits(if is_reordered { 3 } else { 0 })]
        {
            assert_eq!(run.stderr.contains("cannot be moved"), is_reordered, "{run:?}");
        }
    }
}

#[test]
fn an_ordered_import_fails_at_a_gap_and_leaves_it_open() {
    let (lost, kept) = (line("orders", 0, 1), line("my-stream", 0, 2));
    let server = TestServer::start();
    import(&server, &kept, &[]).exits(0);
    let conflict = import_file(&server, line("other", 0, 3) + &line("my-stream", 0, 4), &[]);
    assert!(!conflict.exits(3).stderr.contains("cannot be moved"));
    let file = lost + &kept;
    for _ in 0..2 {
        import_file(&server, &file, &[])
            .exits(3)
            .reports("line 2 is stored but line 1 is not")
            .reports("at least 0 events are stored");
    }
    import_file(&server, &file, &["--unordered"]).exits(0).reports("1 new");
}

#[test]
fn overlapping_ordered_dumps_are_no_gap() {
    let lines = |versions: std::ops::Range<u64>| {
        String::from_iter(versions.map(|it| line("orders", it, it)))
    };
    let run = import_file(&TestServer::start(), lines(0..10) + &lines(5..15) + &lines(9..20), &[]);
    assert!(!run.exits(0).reports("20 new").stderr.contains("cannot be moved"));
}

#[test]
fn a_dry_run_lists_each_bad_line_once_and_stores_nothing() {
    let server = TestServer::with("[append]\nmax_transaction_bytes = 4096");
    import(&server, &(line("old", 0, 100) + &line("taken", 0, 99)), &[]).exits(0);
    let before = dump(&server, &[]);
    let lines = [
        (line("a", 0, 1), ""),
        (line("a", 1, 1), "on line 1 has the same event_id"),
        (line("a", 5, 2), "the next version of stream a is 2"),
        (line("a", 6, 3).replace('}', ""), "expected `,` or `}`"),
        (line("a", 7, 4).replace("payload", "data"), "unknown field"),
        ("(5 rows)\n".to_owned(), "expected a JSON object"),
        (line("a", 8, 5), ""),
        (line("a", 8, 5), ""),
        (line("old", 1, 100), "already stored"),
        (line("taken", 0, 101), "already has other events"),
        (
            line("b", 0, 6).replace("d\":0", &format!("d\":{}", "1".repeat(5_000))),
            "larger than 4096",
        ),
    ];
    let file: String = lines.iter().map(|(line, _)| line.as_str()).collect();
    let said = import_file(&server, file, &["--dry-run"]).exits(3).stderr;
    for (number, (_, cause)) in (1..).zip(&lines) {
        let errors = said.lines().filter(|it| it.starts_with(&format!("error: line {number}: ")));
        let matches = Vec::from_iter(errors.map(|it| it.contains(cause)));
        assert_eq!(matches, vec![true; cause.len().min(1)], "line {number}: {said}");
    }
    let longer = [before.clone(), line("old", 1, 1), line("old", 2, 2)].concat();
    import(&server, &longer, &["--dry-run"]).exits(0).reports("events read: 4, errors: 0");
    assert_eq!(dump(&server, &[]), before);
}

#[test]
fn an_import_names_all_events_that_were_erased_since_an_earlier_dump() {
    let (old, mut client) = connected();
    for stream in ["orders", "my-stream", "orders"] {
        client.store(&format!("EAPPEND {stream} E PAYLOAD secret"));
    }
    let first = try_dump(&old, &["--ordered"]);
    let last = history(&first.stdout)[2]["event_id"].as_str().unwrap().to_owned();
    let position = client.call(&format!("EGET {last} WITHPOSITION")).string("position");
    client.call("EERASE STREAM orders");
    client.call("EERASE STREAM my-stream");
    for flags in [&["--ordered", "--after", &position][..], &[], &["--name", "E"]] {
        let second = try_dump(&old, flags).exits(0).stdout;
        for (config, flags) in [("", &[][..]), (SINGLE, &["--rekey"])] {
            let new = TestServer::with(config);
            import(&new, &first.stdout, flags).exits(0);
            let said = import(&new, &second, flags).exits(3).stderr;
            assert_eq!(dump(&new, &[]).matches("secret").count(), 3);
            for command in said.lines().filter(|line| line.starts_with("EERASE ")) {
                assert!(!matches!(new.resp3().call(command), Value::Error { .. }), "{command}");
            }
            assert!(!dump(&new, &[]).contains("secret"), "{said}");
            import(&new, &second, flags).exits(0);
        }
    }
}

#[test]
fn an_event_that_the_file_has_twice_counts_as_new_once() {
    let file = [line("a", 0, 1), line("a", 1, 2)].concat().repeat(2);
    let said = import(&TestServer::start(), &file, &[]).exits(0).stderr;
    assert_eq!(said, "4 events are stored: 2 new, 2 already present\n");
}

#[test]
fn base64_may_have_line_breaks() {
    let (server, mut client) = connected();
    let line = r#"{"stream_id":"s","event_name":"E","payload_base64":"aGVs\nbG8g\r\neW91\n"}"#;
    import(&server, line, &[]).exits(0);
    assert_eq!(payloads(&mut client, "s"), ["hello you"]);
    import(&server, &line.replace('G', "_"), &[]).exits(3).reports("the alphabet for URLs");
}

#[test]
fn an_import_names_values_that_json_does_not_have() {
    let server = TestServer::start();
    for (value, found, remedy) in [
        ("NaN", "NaN", "as null or as a string"),
        ("nan", "nan", "as null or as a string"),
        ("-Infinity", "-Infinity", "as null or as a string"),
        ("None", "None", "write null"),
        ("True", "True", "lower case"),
        ("“a”", "a single or curly quote", "double quotes"),
        ("\u{A0}1", "a no-break space", "ordinary space"),
    ] {
        let line = format!(r#"{{"stream_id":"s","event_name":"E","payload":{{"é":{value}}}}}"#);
        import(&server, &line, &[])
            .exits(3)
            .reports(&format!("line 1: {found} is not valid JSON"))
            .reports(remedy);
    }
}

#[test]
fn a_dry_run_fails_where_the_import_does() {
    let server = TestServer::start();
    let with = |line: String, fields: &str| line.replace("\"ordered\":true", fields);
    let key = Uuid::from_u128(7);
    let joint = format!(r#""transaction_id":"{key}","partition_key":"{key}""#);
    let too_late = r#""partition_sequence":0,"timestamp":99999999999999999"#;
    for file in [
        with(line("s", 1, 1), &joint) + &with(line("s", 0, 2), &joint),
        with(line("t", 0, 3), too_late),
    ] {
        import(&server, &file, &["--dry-run"]).exits(3);
        import(&server, &file, &[]).exits(3);
    }
}

#[test]
fn a_dry_run_finds_a_stream_that_is_stored_under_another_key() {
    let server = TestServer::with("partition.count = 1\nbucket.count = 1");
    server.resp3().store("EWRITE * KEY other EVENT s E");
    import(&server, &line("s", 1, 1), &["--dry-run"])
        .exits(3)
        .reports("another partition key in the database");
}
