//! Tests `partition.key_rule = 'braces'`, which derives the partition key from the `{…}` part of a stream id, and
//! `append.strict_keys`.

use sierradb_protocol::Value;
use sierradb_protocol::id::default_partition_key;

use super::follow::subscribe;
use crate::process::{Process, SERVE, TestDir, refused};
use crate::resp::{Fields, integer, items, text};
use crate::wire::harness::{TestServer, connected_with};

pub(crate) const BRACES: &str = "[partition]\nkey_rule = 'braces'";

fn key(name: &str) -> String {
    default_partition_key(name.as_bytes()).to_string()
}

#[test]
fn braces_in_a_stream_id_set_its_partition_key_only_with_the_braces_key_rule() {
    let (braces, whole) = (TestServer::with(BRACES), TestServer::start());
    assert!(text(&braces.resp3().call("INFO server")).contains("\r\nkey_rule:braces\r\n"));
    assert!(text(&whole.resp3().call("INFO server")).contains("\r\nkey_rule:whole-name\r\n"));
    for (name, counts) in
        [("a-{7}", "7"), ("{1}{2}", "1"), ("}{{x}}", "{x"), ("a{}{b}", "a{}{b}"), ("a{b", "a{b")]
    {
        for (server, counts) in [(&braces, counts), (&whole, name)] {
            let reply = server.resp3().call(&format!("EAPPEND {name} E"));
            assert_eq!(reply.string("partition_key"), key(counts), "{name}");
        }
    }
}

#[test]
fn all_commands_derive_the_partition_key_from_braces_in_the_stream_id() {
    let (mut server, mut client) = connected_with(BRACES);
    let mut listener = server.resp3();
    listener.call("SUBSCRIBE es:stream:order-{7}");
    client.call("EAPPEND order-{7} A");
    assert!(text(&items(&listener.reply())[2]).contains(&key("7")));
    client.call(&format!("EMAPPEND {} order-{{7}} B", key("7")));
    client.call("EWRITE * CHECK STREAM order-{7} 1 EVENT order-{7} C EVENT payment-{7} D");
    client.call("EWRITE * KEY other-{7} EVENT order-{7} E");
    client.ok("MULTI");
    client.call("EAPPEND order-{7} F");
    client.call("EAPPEND payment-{7} G");
    assert_eq!(items(&client.call("EXEC")).len(), 2);
    server.restart();

    let mut client = server.resp3();
    for (request, expected) in [
        ("ESCAN order-{7} - +", "ABCEF"),
        ("ESCAN order-{7} + -", "FECBA"),
        ("EREAD STREAMS payment-{7}", "DG"),
        ("EREAD KEY 7", "ABCDEFG"),
        ("EREAD KEY order-{7} PREFIX pay", "DG"),
    ] {
        let events = client.call(request).list("events");
        let names: String = events.iter().map(|event| event.string("event_name")).collect();
        assert_eq!(names, expected, "{request}");
    }
    assert_eq!(integer(&client.call("ESVER order-{7}")), 4);
    assert_eq!(integer(&client.call("ESEEK order-{7} TIME 0")), 0);
    assert_eq!(client.call("ESINFO order-{7}").string("partition_key"), key("7"));
    let streams = client.call("ESTREAMS 0").list("streams");
    assert_eq!(
        Vec::from_iter(streams.iter().map(|it| it.string("partition_key"))),
        [key("7"), key("7")]
    );
    subscribe(&mut client, "ESUB order-{7} payment-{7} FROM MAP order-{7}=4");
    assert_eq!(client.frame().event.string("event_name"), "F");
}

#[test]
fn startup_fails_if_the_partition_key_rule_was_changed() {
    let setting = |rule| [("SIERRA_PARTITION__KEY_RULE", rule)];
    for (created, other) in [("braces", "whole-name"), ("whole-name", "braces")] {
        let dir = &TestDir::new();
        let start = || Process::start(dir, &setting(created));
        start().resp3().call("EAPPEND order-{7} A");
        let (code, line) = refused(dir, &SERVE, &setting(other));
        assert!(
            code != 0 && line.contains("partition.key_rule") && line.contains(created),
            "{line}"
        );
        assert_eq!(start().resp3().call("ESVER order-{7}"), Value::Integer(0));
    }
}

#[test]
fn strict_keys_refuses_a_partition_key_not_derived_from_the_stream_id() {
    let (_server, mut client) = connected_with(&format!("{BRACES}\n[append]\nstrict_keys = true"));
    let (own, other) = (key("7"), key("8"));
    let expected = format!("INVALIDARG stream 'order-{{7}}' belongs to key {own}, not {other}");
    let requests = |name: &str| {
        [
            format!("EAPPEND order-{{7}} A PARTITION_KEY {}", key(name)),
            format!("EMAPPEND {} a{{{name}}} A order-{{7}} A", key(name)),
            format!("EWRITE * KEY {name} EVENT a{{{name}}} A EVENT order-{{7}} A"),
        ]
    };
    for request in requests("8") {
        assert_eq!(client.refused(&request), expected);
    }
    for request in ["MULTI", &requests("8")[0]] {
        client.call(request);
    }
    assert!(matches!(client.call("EXEC"), Value::Error { .. }));
    assert_eq!(integer(&client.call("DBSIZE")), 0);
    for request in requests("7") {
        client.store(&request);
    }
}
