//! The warnings and hints of `dump` and `import`.

use sierradb_protocol::Value;

use crate::process::Outcome;
use crate::wire::harness::{TestServer, connected};
use crate::wire::keys::BRACES;
use crate::wire::transfer::{dump, import, try_dump, try_import};

fn lines(fields: impl IntoIterator<Item = String>) -> String {
    let line = |field| format!("{{\"stream_id\":\"s\",\"event_name\":\"E\",{field}}}\n");
    fields.into_iter().map(line).collect()
}

#[test]
fn import_warns_once_if_the_file_lists_events_newest_first() {
    let server = TestServer::start();
    let versions = |order: [u8; 3]| lines(order.map(|it| format!("\"stream_version\":{it}")));
    let said = import(&server, &versions([9, 8, 7]), &["--renumber"]).stderr;
    assert!(
        said.starts_with("warning: line 2: stream_version falls from 9 to 8 in stream s"),
        "{said}"
    );
    assert_eq!(said.matches("warning").count(), 1, "{said}");
    let said = import(&server, &versions([4, 6, 6]), &["--renumber"]).exits(0).stderr;
    assert!(!said.contains("warning"), "{said}");
    let said = import(&server, &lines([2, 1].map(|it| format!("\"timestamp\":{it}"))), &[]).stderr;
    assert!(said.starts_with("warning: line 2: timestamp falls from 2 to 1"), "{said}");
}

#[test]
fn import_warns_once_about_event_ids_derived_from_content_hashes() {
    let server = TestServer::start();
    let said = try_import(&server, &lines([1, 2].map(|it| format!("\"payload\":{it}"))), &[])
        .exits(0)
        .stderr;
    assert!(said.starts_with("warning: line 1: an event without event_id gets a hash"), "{said}");
    assert_eq!(said.matches("warning").count(), 1, "{said}");
    // The derived event id must stay stable: release 0.6.0 gave the first line this id.
    assert_ne!(server.resp3().call("EGET c3a01147-ecd8-8233-bc2f-a13020e2bb13"), Value::Null);
    assert!(!try_import(&TestServer::start(), &dump(&server, &[]), &[]).stderr.contains("warning"));
}

#[test]
fn import_does_not_suggest_rekey_for_explicit_partition_keys() {
    let old = TestServer::start();
    old.resp3().call("EWRITE * KEY Bank EVENT events:{Bank}:7 Opened");
    for flags in [&[][..], &["--rekey"]] {
        let new = TestServer::start();
        let stored = "1 event is stored: 1 new, 0 already present\n";
        assert_eq!(import(&new, &dump(&old, &[]), flags).exits(0).stderr, stored);
    }
    old.resp3().call("EWRITE * KEY 7 EVENT order-{7} Placed");
    let said = import(&TestServer::start(), &dump(&old, &[]), &[]).exits(0).stderr;
    assert!(said.contains("nothing needs to change") && !said.contains("rekey"), "{said}");
    assert!(!import(&TestServer::with(BRACES), &dump(&old, &[]), &[]).stderr.contains("warning"));
}

#[test]
fn a_filtered_dump_warns_of_trimmed_events() {
    let (server, mut client) = connected();
    client.call("EWRITE * EVENT order-1 A TAG customer:7 EVENT order-1 B");
    dump(&server, &["--tag", "customer:7"]);
    client.call("ETRIM order-1 BEFORE 1");
    for flags in [
        "--tag customer:7",
        "--tag customer:7 --ordered",
        "--name A",
        "--prefix order-",
        "--stream order-1",
        "--since 2024-10-18",
    ] {
        let said = try_dump(&server, &flags.split(' ').collect::<Vec<_>>()).exits(0).stderr;
        assert!(said.contains("has trimmed events"), "{flags}: {said}");
        assert!(said.contains("EERASURE FIND TAG"), "{flags}: {said}");
    }
}

#[test]
fn dump_warns_that_wildcards_in_filters_are_taken_literally() {
    let server = TestServer::start();
    server.resp3().call("EAPPEND order-1 Placed");
    for flag in ["--prefix", "--stream"] {
        let Outcome { stdout: dumped, stderr: said, .. } = try_dump(&server, &[flag, "order-*"]);
        assert!(
            !dumped.contains("event_id") && said.contains("did you mean --prefix 'order-'?"),
            "{said}"
        );
    }
    try_dump(&server, &["--name", "Pla*"]).exits(0).reports("--name 'Pla*' is literal text");
}

#[test]
fn import_gives_specific_hints_for_foreign_export_formats() {
    let server = TestServer::start();
    let marten = r#"{"seq_id":1,"id":"550e8400-e29b-41d4-a716-446655440000","stream_id":"s","version":1,"data":{},"type":"E","tenant_id":"*DEFAULT*"}"#;
    for (file, hint) in [
        (
            marten,
            "rename 'data' to payload, 'id' to event_id, 'type' to event_name, 'version' to stream_version; move 'tenant_id'",
        ),
        (marten, "if 'seq_id' counts all events"),
        (
            r#"{"stream_id":"s","event_name":"E","stream_version":1}"#,
            "versions begin at 1, but SierraDB's begin at 0",
        ),
        (r#"{"stream_id":"s","event_name":"E","stream_version":5}"#, "sort the file by version"),
        (r#"{"stream_id":"s","event_name":"E","id":7}"#, "'id': application data goes into"),
        (
            r#"{"stream_id":"s","event_name":"E","timestamp":1729247400.5}"#,
            "expected whole milliseconds",
        ),
        (r#"{"specversion":"1.0","id":"A234","source":"/s","type":"E"}"#, "this is a CloudEvent"),
        (
            r#"{"stream_id":"s","event_name":"E","payload":{"a":"say \\"hi\\""}}"#,
            "COPY of PostgreSQL has doubled",
        ),
        (r#""{""stream_id"":""s""}""#, "the JSON is quoted, as in CSV"),
        ("# exported today\n", "JSON has no comments"),
        ("events.jsonl\0\0\0", "an archive such as tar"),
        ("1\ts\tE\t{}\n", "not CSV, SQL or a table"),
        ("   row_to_json   \n-----------------\n {}\n(1 row)\n", "psql -At"),
        (r#"{"events":[{"stream_id":"s","event_name":"E"}]}"#, "wrapped in the field 'events'"),
    ] {
        import(&server, file, &[]).exits(3).reports(hint);
    }
    assert_eq!(server.resp3().call("ESVER s"), Value::Null);
    for (payload, warning) in
        [(r#""\\x7b7d""#, "bytea"), (r#"{"a":"1\\n2"}"#, "backslashes are doubled")]
    {
        import(&server, &lines([format!("\"payload\":{payload}")]), &[]).exits(0).reports(warning);
    }
}

#[test]
fn import_error_explains_a_collision_of_equal_stream_ids_in_one_partition() {
    let (old, new) =
        (TestServer::start(), TestServer::with("[partition]\ncount = 1\n[bucket]\ncount = 1"));
    old.resp3().call("EWRITE * KEY user-1 EVENT customer-7 A");
    old.resp3().call("EWRITE * KEY user-2 EVENT customer-7 A");
    import(&new, &dump(&old, &[]), &[]).exits(3).reports("another partition.count");
}
