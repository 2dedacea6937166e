//! `dump` and `import` with tags, filters and key rules.

use serde_json::json;
use sierradb_protocol::Value;

use crate::process::Outcome;
use crate::resp::integer;
use crate::wire::harness::{TestServer, connected};
use crate::wire::keys::{BRACES, SINGLE};
use crate::wire::transfer::{dump, history, import};

#[test]
fn tags_survive_a_dump_and_an_import() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    client.call("EWRITE * KEY k EVENT a A TAG z TAG é\"");
    client.call("EWRITE * KEY k EVENT a B EVENT b C TAG t");
    let dumped = dump(&old, &[]);
    let tags: Vec<_> = history(&dumped).iter().map(|event| event.get("tags").cloned()).collect();
    assert_eq!(tags, [Some(json!(["z", "é\""])), None, Some(json!(["t"]))]);
    for counts in ["3 new, 0", "0 new, 3"] {
        let expected = format!("3 events are stored: {counts} already present\n");
        assert_eq!(import(&new, &dumped, &[]).exits(0).stderr, expected);
        assert_eq!(history(&dump(&new, &[])), history(&dumped));
    }
    for other in [r#"["u"]"#, "[]"] {
        import(&new, &dumped.replace(r#"["t"]"#, other), &[])
            .exits(3)
            .reports("line 3: ")
            .reports("different set of tags");
    }
}

#[test]
fn a_dump_selects_by_name_prefix_and_tag() {
    let (server, mut client) = connected();
    // One partition has more matches than fit into a page.
    for n in 0..1_300 {
        let stream = if n % 10 == 0 { format!("user-{n}") } else { "order-1".to_owned() };
        client.send(&format!(
            "EWRITE * EVENT {stream} E{} TAG a{} TAG b{} TIMESTAMP {n}",
            n % 3,
            n % 2,
            n % 7
        ));
    }
    (0..1_300).for_each(|_| drop(client.reply()));
    let assert_selects = |flags: &str, passes: fn(&u64) -> bool| {
        let events = history(&dump(&server, &flags.split(' ').collect::<Vec<_>>()));
        let mut found: Vec<_> = events.iter().map(|it| it["timestamp"].as_u64().unwrap()).collect();
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter((0..1_300).filter(passes)), "{flags}");
    };
    assert_selects("--name E0 --name E1", |n| n % 3 < 2);
    assert_selects("--prefix user- --tag b1", |n| n % 10 == 0 && n % 7 == 1);
    assert_selects("--stream order-1 --tag a1 --tag b0", |n| n % 14 == 7);
    assert_selects("--tag a0 --since 1970-01-01T00:00:01Z", |n| n % 2 == 0 && *n >= 1_000);
    client.call("ACL SETUSER reader on nopass %R~user-* +@all");
    assert_selects("--prefix user- --user reader", |n| n % 10 == 0);
}

#[test]
fn import_under_a_different_key_rule_changes_partition_keys_only_with_rekey() {
    let old = TestServer::start();
    old.resp3().call("EWRITE * EVENT order-{7} A EVENT order-{7} B");
    old.resp3().call("EWRITE * KEY chosen EVENT order-{8} A");
    let dumped = dump(&old, &[]);
    let version = |server: &TestServer, stream| server.resp3().call(&format!("ESVER {stream}"));

    let kept = TestServer::with(BRACES);
    import(&kept, &dumped, &[]).exits(3).reports("order-{7}").reports("--rekey");
    import(&kept, &dumped, &["--keep-keys"]).exits(0);
    assert_eq!(history(&dump(&kept, &[])), history(&dumped));
    import(&kept, r#"{"stream_id":"new-{9}","event_name":"A"}"#, &["--source=new"]).exits(0);
    assert_eq!(version(&kept, "new-{9}"), Value::Integer(0));

    let (converted, back) = (TestServer::with(BRACES), TestServer::start());
    let convert = |server: &TestServer, dumped: &str| {
        let Outcome { code, stderr: said, .. } = import(server, dumped, &["--rekey"]);
        let expected =
            "3 events are stored: 3 new, 0 already present\nwarning: positions have changed";
        assert!(code == 0 && said.starts_with(expected) && said.lines().count() == 2, "{said}");
    };
    convert(&converted, &dumped);
    assert_eq!(version(&converted, "order-{7}"), Value::Integer(1));
    assert_eq!(
        version(&converted, "order-{8} KEY chosen"),
        Value::Integer(0),
        "a chosen key stays"
    );
    convert(&back, &dump(&converted, &[]));
    assert_eq!(history(&dump(&back, &[])), history(&dumped));
}

#[test]
fn rekey_refuses_to_split_a_transaction() {
    let (old, new) = (TestServer::with(BRACES), TestServer::start());
    old.resp3().call("EWRITE * EVENT order-{7} A EVENT payment-{7} B");
    let Outcome { code, stderr: said, .. } = import(&new, &dump(&old, &[]), &["--rekey"]);
    let expected = "error: line 2: streams order-{7} and payment-{7} are in one transaction";
    assert!(code == 3 && said.starts_with(expected), "{said}");
    assert_eq!(integer(&new.resp3().call("DBSIZE")), 0);
}

#[test]
fn import_needs_rekey_to_enter_the_single_rule_and_can_leave_it() {
    let (old, single, back) = (TestServer::start(), TestServer::with(SINGLE), TestServer::start());
    old.resp3().store("EAPPEND a E");
    old.resp3().store("EAPPEND b E KEY chosen");
    let Outcome { code, stderr: said, .. } = import(&single, &dump(&old, &[]), &[]);
    assert!(code != 0 && said.contains("add --rekey"), "{said}");
    for (from, to) in [(&old, &single), (&single, &back)] {
        import(to, &dump(from, &[]), &["--rekey"]).exits(0);
        to.resp3().store("EAPPEND a E EXPECTED_VERSION exists");
        to.resp3().store("EAPPEND b E EXPECTED_VERSION exists");
    }
}
