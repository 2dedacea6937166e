//! Tests the key rules, `KEY`, and `EWRITTEN`.

use sierradb_protocol::Value;
use sierradb_protocol::id::default_partition_key;

use super::follow::subscribe;
use crate::process::{Process, SERVE, TestDir, refused};
use crate::resp::{Fields, integer, items, text};
use crate::wire::harness::{TestServer, connected_with};

pub(crate) const BRACES: &str = "[partition]\nkey_rule = 'braces'";
pub(crate) const SINGLE: &str = "[partition]\nkey_rule = 'single'";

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
    for (created, other) in [
        ("braces", "whole-name"),
        ("whole-name", "braces"),
        ("single", "whole-name"),
        ("braces", "single"),
    ] {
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
fn under_the_single_rule_a_transfer_and_a_unique_name_each_take_one_write() {
    let dir = &TestDir::new();
    let first = Process::start(dir, &[("SIERRA_PARTITION__KEY_RULE", "single")]);
    first.resp3().store("EAPPEND alice Opened");
    first.resp3().store("EAPPEND bob Opened");
    first.kill();

    let server = Process::start(dir, &[]);
    let client = &mut server.resp3();
    assert_eq!(client.info("server", "key_rule"), "single");
    for (name, value) in [("partition.key_rule", "single"), ("threads.write", "1")] {
        assert_eq!(client.call("CONFIG GET *").string(name), value);
    }
    let transfer = "EWRITE t1 STRICT EVENT alice Debited EXPECTED_VERSION 0 EVENT bob Credited EXPECTED_VERSION 0";
    let stored = client.store(transfer);
    assert_eq!(
        (stored.int("first_partition_sequence"), stored.string("partition_key")),
        (2, key(""))
    );
    assert_eq!(client.call("EWRITTEN t1"), client.call(transfer));
    assert_eq!(integer(&client.call("ESVER bob")), 1);
    client.store("EWRITE u1 STRICT CHECK TAG name:ann EVENT user-1 Registered TAG name:ann");
    client.fails(
        "EWRITE u2 STRICT CHECK TAG name:ann EVENT user-2 Registered TAG name:ann",
        "WRONGVER",
    );
    assert_eq!(client.call("EWRITTEN u2"), Value::Null);
    client.store("EAPPEND bob Closed KEY any");
    assert_eq!(client.call("EREAD KEY other").list("events").len(), 6);
    client.fails(&format!("EAPPEND eve Opened PARTITION_KEY {}", key("eve")), "INVALIDARG");
}

#[test]
fn the_single_rule_refuses_settings_that_contradict_it() {
    let flags = [&SERVE[..], &["--key-rule", "single"]].concat();
    for setting in [("SIERRA_PARTITION__COUNT", "4"), ("SIERRA_BUCKET__COUNT", "2")] {
        let (code, line) = refused(&TestDir::new(), &flags, &[setting]);
        assert!(code != 0 && line.contains("\"single\" requires"), "{line}");
    }
}

#[test]
fn commands_for_one_stream_accept_the_name_of_a_key() {
    let (_server, mut client) = connected_with(BRACES);
    assert_eq!(client.store("EAPPEND s KEY key order-{7}").string("partition_key"), key("7"));
    for read in ["ESCAN s", "ESCAN s - +", "ESVER s", "ESINFO s", "ESEEK s TIME 0"] {
        let named = client.call(&format!("{read} KEY a{{7}}"));
        assert_eq!(named, client.call(&format!("{read} PARTITION_KEY {}", key("7"))));
        assert_eq!(named, client.call(read));
        assert_ne!(named, client.call(&format!("{read} KEY 8")));
        client.fails(&format!("{read} KEY"), "INVALIDARG missing value for KEY");
        client.fails(&format!("{read} PARTITION_KEY {} KEY 7", key("7")), "INVALIDARG key already");
    }
    assert_eq!(client.call("EERASE STREAM s KEY a{7}").int("erased"), 1);
    client.call("ETRIM s BEFORE 1 KEY a{7}");
    assert_eq!(client.call("ESCAN s 0 0 KEY 7").list("events"), []);
    client.store("EAPPEND KEY E KEY 7");
    assert_eq!(client.store(&format!("EMAPPEND {} a E KEY E", key("7"))).list("events").len(), 2);
}

#[test]
fn a_write_never_addresses_a_second_stream() {
    for (settings, strict) in [("", "STRICT"), ("", ""), ("append.strict_writes = false", "")] {
        let (_server, mut client) = connected_with(settings);
        let early = format!("EWRITE w {strict} KEY bank EVENT bob E");
        client.raw(format!("{early}\r\nEAPPEND bob E\r\nEAPPEND ann E\r\nEWRITE * {strict} KEY bank EVENT ann E\r\n").as_bytes());
        let failed = [(); 4].map(|()| matches!(client.reply(), Value::Error { .. }));
        assert_eq!(failed, [false, false, false, true]);
        let write = |rest: &str| format!("EWRITE * {strict} {rest}").replace("  ", " ");
        for rest in [
            "KEY bank CHECK STREAM ann empty EVENT new E",
            "KEY bank EVENT ann E EVENT ann E EXPECTED_VERSION 0",
        ] {
            client.fails(&write(rest), "INVALIDARG partition key must be the same");
        }
        client.fails(&write("CHECK TAG t EVENT new E"), "INVALIDARG a CHECK searches");
        client.store(&write("KEY bank CHECK TAG t EVENT bob E EXPECTED_VERSION 1 EVENT bob E"));
        assert_eq!(client.store(&early).list("events")[0].int("stream_version"), 0);
        client.fails("EWRITE * CHECK TAG t STRICT EVENT new E", "INVALIDARG STRICT must come");
        assert_eq!(client.call("ESVER ann KEY bank"), Value::Null);
    }
}

#[test]
fn ewritten_returns_a_whole_write_or_null() {
    let (server, mut client) = connected_with("");
    let write = format!("EWRITE w KEY k{} EVENT b E", " EVENT a E".repeat(20));
    client.store(&write);
    client.store("EWRITE next KEY k EVENT a E");
    let retry = client.store(&write);
    assert_eq!(client.call("EWRITTEN w KEY k"), retry);
    assert_eq!(client.call("EWRITTEN w KEY other"), Value::Null);
    client.fails("EWRITTEN w", "INVALIDARG a write id is unique only");
    client.fails("EWRITTEN * KEY k", "INVALIDARG '*' is not");
    for (rules, expected) in [("%W~a %R~b +ewrite", &retry), ("~a +@write", &Value::Null)] {
        client.ok(&format!("ACL SETUSER u reset on >p {rules}"));
        assert_eq!(&server.login("u p").call("EWRITTEN w KEY k"), expected);
    }
    client.ok("ACL SETUSER u reset on >p ~* +@read");
    server.login("u p").fails("EWRITTEN w KEY k", "NOPERM");
    for trim in ["ETRIM b BEFORE 1 KEY k", "ETRIM a BEFORE 5 KEY k"] {
        client.call(trim);
        assert_eq!(client.call("EWRITTEN w KEY k"), retry);
    }
    client.call("EERASE STREAM b KEY k");
    client.fails("EWRITTEN w KEY k", "DUPEVENT");
    assert_eq!(client.call("EWRITTEN next KEY k").list("events").len(), 1);
}
