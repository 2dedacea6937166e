//! The warnings and hints of `dump` and `import`.

use sierradb_protocol::Value;

use crate::process::Outcome;
use crate::wire::harness::{TestServer, connected, unmarked};
use crate::wire::keys::BRACES;
use crate::wire::transfer::{dump, import, try_dump};

fn lines(fields: impl IntoIterator<Item = String>) -> String {
    let line = |field| format!("{{\"stream_id\":\"s\",\"event_name\":\"E\",{field}}}\n");
    fields.into_iter().map(line).collect()
}

#[test]
fn import_keeps_partition_keys_that_applications_have_named() {
    let old = TestServer::start();
    old.resp3().call("EWRITE * KEY Bank EVENT events:{Bank}:7 Opened");
    old.resp3().call("EWRITE * KEY 7 EVENT order-{7} Placed");
    let stored = "2 events are stored: 2 new, 0 already present\n";
    for (config, flags) in [("", &[][..]), ("", &["--rekey"]), (BRACES, &[])] {
        let new = TestServer::with(config);
        assert_eq!(import(&new, &dump(&old, &[]), flags).exits(0).stderr, stored);
    }
    // An older dump does not name its key rule.
    let (new, older) = (TestServer::start(), unmarked(&dump(&old, &[])));
    import(&new, &older, &[]).exits(3).reports("order-{7}").reports("--keep-keys");
    assert_eq!(import(&new, &older, &["--keep-keys"]).exits(0).stderr, stored);
}

#[test]
fn a_whole_dump_names_what_it_leaves_out() {
    let (server, mut client) = connected();
    assert!(!try_dump(&server, &[]).stderr.contains("note"));
    client.ok("ACL SETUSER reader on >secret ~* +@read");
    client.ok("EGROUP CREATE mailer FROM 0");
    client.ok("ERETAIN SET sensor- COUNT 10");
    try_dump(&server, &[]).exits(0).reports("users and consumer groups and retention rules");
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
        "--prefix order- --no-trims",
        "--stream order-1",
        "--since 2024-10-18",
    ] {
        let said = try_dump(&server, &flags.split(' ').collect::<Vec<_>>()).exits(0).stderr;
        assert!(said.contains("has trimmed events"), "{flags}: {said}");
        assert!(said.contains("EERASURE FIND TAG"), "{flags}: {said}");
    }
}

#[test]
fn dump_refuses_wildcards_in_filters() {
    let server = TestServer::start();
    server.resp3().call("EAPPEND order-1 Placed");
    for flag in ["--prefix", "--stream"] {
        let Outcome { stdout: dumped, stderr: said, .. } = try_dump(&server, &[flag, "order-*"]);
        assert!(
            !dumped.contains("event_id") && said.contains("did you mean --prefix order-?"),
            "{said}"
        );
    }
    try_dump(&server, &["--name", "Pla*"]).exits(3).reports("no event matches 'Pla*' literally");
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
        (r#"{"stream_id":"s","event_name":"E","payload":"\\x7b7d"}"#, "bytea"),
        ("# exported today\n", "JSON has no comments"),
        ("events.jsonl\0\0\0", "an archive such as tar"),
        ("1\ts\tE\t{}\n", "not CSV, SQL or a table"),
        ("   row_to_json   \n-----------------\n {}\n(1 row)\n", "psql -At"),
        (r#"{"events":[{"stream_id":"s","event_name":"E"}]}"#, "wrapped in the field 'events'"),
    ] {
        import(&server, file, &[]).exits(3).reports(hint);
    }
    assert_eq!(server.resp3().call("ESVER s"), Value::Null);
    let doubled = lines([r#""payload":{"a":"1\\n2"}"#.to_owned()]);
    import(&server, &doubled, &[]).exits(3).reports("backslashes are doubled");
    import(&server, &doubled.replace(r"\\", r"\u005c"), &[]).exits(0);
}

#[test]
fn import_stores_two_streams_with_one_id_only_with_keep_keys_and_in_two_partitions() {
    let (old, new) = (TestServer::start(), TestServer::start());
    old.resp3().store("EWRITE * KEY user-1 EVENT customer-7 A");
    old.resp3().store("EWRITE * COPY KEY user-2 EVENT customer-7 B");
    old.resp3().store("EWRITE * KEY user-2 EVENT customer-7 C");
    let file = dump(&old, &[]);
    import(&new, &file, &[]).exits(3).reports("add --keep-keys");
    import(&new, &file, &["--keep-keys"]).exits(0);
    assert_eq!(new.resp3().call("ESVER customer-7 KEY user-2"), Value::Integer(1));
    let small = TestServer::with(
        "[partition]
count = 1
[bucket]
count = 1",
    );
    import(&small, &file, &["--keep-keys"]).exits(3).reports("another partition.count");
}
