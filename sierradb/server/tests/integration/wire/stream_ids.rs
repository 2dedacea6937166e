//! Tests that a stream id names one stream, whatever its key, and that the streams of a tenant share a key.

use sierradb_protocol::Value;
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::tenant::tenant_key;

use super::follow::subscribe;
use super::keys::{BRACES, SINGLE};
use crate::resp::{Fields, integer, items, text};
use crate::wire::harness::connected_with;

const OTHER_KEY: &str = "INVALIDARG partition key must be the same";

fn key(name: &str) -> String {
    default_partition_key(name.as_bytes()).to_string()
}

fn names(page: &Value) -> String {
    page.list("events").iter().map(|event| event.string("event_name")).collect()
}

#[test]
fn commands_without_a_key_find_a_stream_with_any_key() {
    let (mut server, mut client) = connected_with("");
    let ids = Vec::from_iter((0..64).map(|nth| format!("s{nth}")));
    client.store(&format!("EMAPPEND {} {} A", key("k"), ids.join(" A ")));
    server.restart();
    let mut client = server.resp3();
    for id in &ids {
        assert_eq!(client.store(&format!("EAPPEND {id} B")).string("partition_key"), key("k"));
        let write = format!("EWRITE w-{id} EVENT {id} C EXPECTED_VERSION 1");
        client.store(&write);
        assert_eq!(client.call(&format!("EWRITTEN w-{id} KEY {id}")), client.store(&write));
        client.fails(&format!("EAPPEND {id} X EXPECTED_VERSION empty"), "WRONGVER");
        for read in [format!("ESCAN {id} - +"), format!("EREAD STREAMS {id}")] {
            assert_eq!(names(&client.call(&read)), "ABC", "{read}");
        }
        assert_eq!(integer(&client.call(&format!("ESVER {id}"))), 2);
        assert_eq!(integer(&client.call(&format!("ESEEK {id} TIME 0"))), 0);
        assert_eq!(client.call(&format!("ESINFO {id}")).string("partition_key"), key("k"));
    }
    assert_eq!(client.call("EERASE STREAM s1").int("erased"), 3);
    assert_eq!(integer(&client.call("ETRIM s2 BEFORE 2")), 2);
}

#[test]
fn a_write_under_another_key_stores_nothing_and_leaves_its_new_ids_usable() {
    let (_server, mut client) = connected_with("");
    client.store("EAPPEND plain A");
    client.store("EAPPEND keyed A KEY k");
    for (nth, taken) in (0..40).flat_map(|nth| [(nth, "plain"), (nth, "keyed")]) {
        let other = key(&format!("other{nth}"));
        client.fails(&format!("EMAPPEND {other} new B {taken} B"), OTHER_KEY);
        client.fails(
            &format!("EWRITE * KEY other{nth} CHECK STREAM {taken} empty EVENT new B"),
            OTHER_KEY,
        );
    }
    assert_eq!(client.call("ESVER new"), Value::Null);
    assert_eq!(
        client.store("EAPPEND new A EXPECTED_VERSION empty").string("partition_key"),
        key("new")
    );
    assert_eq!(integer(&client.call("DBSIZE")), 3);
}

#[test]
fn a_pipeline_keeps_its_order_whether_or_not_its_requests_name_the_key() {
    let (_server, mut client) = connected_with("");
    let large = format!("EWRITE *{}", " EVENT s F".repeat(2_000));
    let appends = [
        "EAPPEND s A KEY k",
        "EAPPEND s B",
        "EAPPEND s C",
        "EAPPEND s D KEY k",
        "EAPPEND s E",
        &large,
    ];
    client.raw(format!("{}\r\nESVER s KEY k\r\nESCAN s 0 5\r\n", appends.join("\r\n")).as_bytes());
    appends.iter().for_each(|_| drop(client.reply()));
    assert_eq!(integer(&client.reply()), 2_004);
    assert_eq!(names(&client.reply()), "ABCDEF");
}

#[test]
fn readers_that_wait_for_a_stream_get_its_events_under_any_key() {
    let (server, mut client) = connected_with("");
    let (mut subscriber, mut listener, mut reader) =
        (server.resp3(), server.resp3(), server.resp3());
    subscribe(&mut subscriber, "ESUB s");
    listener.call("SUBSCRIBE es:stream:s");
    reader.raw(b"EREAD STREAMS s BLOCK 0\r\n");
    client.store("EWRITE * KEY first CHECK STREAM s empty EVENT other A");
    client.store("EAPPEND s A KEY second");
    assert_eq!(subscriber.frame().event.string("partition_key"), key("second"));
    assert!(text(&items(&listener.reply())[2]).contains(&key("second")));
    assert_eq!(names(&reader.reply()), "A");
}

#[test]
fn an_id_with_two_streams_needs_a_key_until_one_is_chosen() {
    let (mut server, mut client) = connected_with("");
    client.store("EAPPEND s A");
    client.store("EWRITE * COPY KEY k EVENT s B");
    for request in
        ["ESCAN s - +", "ESVER s", "EAPPEND s C", "EREAD STREAMS s", "ESUB s", "EERASE STREAM s"]
    {
        client.fails(request, "INVALIDARG stream id 's' names several streams");
    }
    client.store("EAPPEND s C KEY k");
    assert_eq!(names(&client.call("ESCAN s - + KEY s")), "A");
    let listed = client.call("ESTREAMID LIST").list("ids");
    assert_eq!(
        Vec::from_iter(
            listed.iter().map(|it| (it.string("stream_id"), it.list("partition_keys").len()))
        ),
        [("s".into(), 2)]
    );
    client.fails("ESTREAMID CHOOSE s KEY other", "NOTFOUND");
    client.ok("ESTREAMID CHOOSE s KEY k");
    server.restart();
    let mut client = server.resp3();
    client.store("EAPPEND s D");
    assert_eq!(names(&client.call("ESCAN s - +")), "BCD");
    assert_eq!(client.call("ESTREAMID LIST").list("ids"), []);
}

#[test]
fn the_streams_of_a_tenant_share_its_key_under_every_rule() {
    for rule in ["", BRACES, SINGLE] {
        let (_server, mut client) = connected_with(rule);
        for tenant in ["acme", "zeta"] {
            let transfer = format!(
                "EWRITE t1 CHECK TAG t EVENT @{tenant}/a Debited TAG t EVENT @{tenant}/b Credited"
            );
            let stored = client.store(&transfer);
            assert_eq!(stored.string("partition_key"), tenant_key(tenant.as_bytes()).to_string());
        }
        assert_eq!(names(&client.call("EREAD KEY @acme/")), "DebitedCredited");
        client.fails("EWRITE * EVENT @acme/a E EVENT @zeta/a E", "INVALIDARG");
        client.fails("EAPPEND @acme/c E KEY k", OTHER_KEY);
        client.fails("EAPPEND plain E KEY @acme/", "INVALIDARG");
    }
}
