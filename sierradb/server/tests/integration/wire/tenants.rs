//! Tests tenants with filters, groups, permissions, erasure and dumps.

use sierradb_protocol::Value;
use sierradb_protocol::id::default_partition_key;

use super::keys::SINGLE;
use crate::process::{run_at, until};
use crate::resp::{Client, Fields, get, integer, items, text};
use crate::wire::harness::{connected, connected_with};
use crate::wire::transfer::{dump, import};

fn streams(page: &Value) -> Vec<String> {
    page.list("events").iter().map(|event| event.string("stream_id")).collect()
}

fn append_to(client: &mut Client, ids: &str) {
    ids.split(' ').for_each(|id| drop(client.store(&format!("EAPPEND {id} E PAYLOAD private"))));
}

/// Works on the group `g` until it has nothing to deliver. `answer` gives the subcommand and the last arguments with which
/// an event fails. Returns the streams of the other events.
fn work(client: &mut Client, answer: impl Fn(&str) -> Option<(&str, &str)>) -> Vec<String> {
    let mut done = Vec::new();
    loop {
        let batch = client.call("EGROUP READ g worker COUNT 3");
        if batch == Value::Null {
            return done;
        }
        let delivery = format!("g {} {}", batch.int("partition"), batch.int("delivery"));
        let (events, ids) = (batch.list("events"), streams(&batch));
        let failed = ids.iter().enumerate().find_map(|(nth, id)| Some((nth, answer(id)?)));
        done.extend_from_slice(&ids[..failed.map_or(ids.len(), |it| it.0)]);
        let Some((nth, (verb, rest))) = failed else {
            client.ok(&format!("EGROUP ACK {delivery} {}", batch.int("next")));
            continue;
        };
        let event = format!("{delivery} {}", events[nth].int("partition_sequence"));
        if let Value::Error { text, .. } = client.call(&format!("EGROUP {verb} {event} {rest}")) {
            assert!(text.contains("parked streams"), "{text}");
            client.ok(&format!("EGROUP FAIL {event} 3600000 full"));
        }
    }
}

#[test]
fn prefixes_find_the_streams_of_one_tenant_or_of_all() {
    let (mut server, mut client) = connected();
    append_to(&mut client, "@a/order-1 order-1 @a-b/order-1 @a/cart");
    // An older release could store such an id under any key.
    client.store("EWRITE * COPY KEY old EVENT @a/order-0 E");
    server.restart();
    let mut client = server.resp3();
    for (prefix, expected) in [
        ("@a/", "@a/order-1 @a/cart @a/order-0"),
        ("@a/order-", "@a/order-1 @a/order-0"),
        ("@*/order-", "@a/order-1 @a-b/order-1 @a/order-0"),
        ("@a-", "@a-b/order-1"),
        ("order-", "order-1"),
    ] {
        let page = client.call(&format!("EALL 0 ORDERED PREFIX {prefix}"));
        assert_eq!(streams(&page).join(" "), expected, "{prefix}");
        let listed = client.call(&format!("ESTREAMS 0 PREFIX {prefix}")).list("streams");
        assert_eq!(listed.len(), expected.split(' ').count(), "{prefix}");
    }
    client.fails("EALL 0 PREFIX @*/order-*", "INVALIDARG");
    assert_eq!(client.call("ETENANT ERASE a").int("erased"), 3);
}

#[test]
fn a_failing_tenant_holds_up_only_its_own_events() {
    let (mut server, mut client) = connected_with(SINGLE);
    client.ok("EGROUP CREATE g FROM 0");
    append_to(&mut client, "@a/1 @b/1 @a/2 plain @a/1 @b/2");
    let done = work(&mut client, |id| id.starts_with("@a/").then_some(("FAIL", "3600000 down")));
    assert_eq!(done, ["@b/1", "plain", "@b/2"]);

    let row = client.call("EGROUP INFO g").list("partitions").remove(0);
    assert_eq!((row.int("next"), row.int("tries"), row.int("parked")), (0, 1, 0));
    assert_eq!(
        (row.string("last_error"), get(&row, "failing").string("stream_id")),
        ("down".into(), "@a/1".into())
    );
    assert_eq!([2, 5].map(|it| integer(&client.call(&format!("EGROUP WAIT g 0 {it} 0")))), [0, 1]);
    client.fails("ETRIM @a/2 BEFORE 1", "INVALIDARG");

    server.restart();
    let mut client = server.resp3();
    assert_eq!(integer(&client.call("EGROUP SKIP g 0 0")), 1);
    assert_eq!(work(&mut client, |_| None), ["@a/2", "@a/1"]);
    assert_eq!(client.call("EGROUP INFO g").int("lag"), 0);
}

#[test]
fn a_tenant_with_too_many_parked_streams_leaves_room_for_its_neighbours() {
    let (_server, mut client) = connected_with(SINGLE);
    client.ok("EGROUP CREATE g FROM 0");
    client.store(&format!(
        "EWRITE *{}",
        String::from_iter((0..1_002).map(|it| format!(" EVENT @a/{it} E")))
    ));
    append_to(&mut client, "@b/poison @b/1 poison plain");
    let is_bad = |id: &str| id.starts_with("@a/") || id.ends_with("poison");
    assert_eq!(work(&mut client, |id| is_bad(id).then_some(("PARK", "down"))), ["@b/1", "plain"]);
    assert_eq!(integer(&client.call("EGROUP RETRY g")), 1_002);
    client.ok("EGROUP RESUME g");
    assert_eq!(work(&mut client, |_| None).len(), 1_004);
}

#[test]
fn a_user_of_one_tenant_learns_nothing_about_another() {
    let (server, mut admin) = connected_with(SINGLE);
    let secret = admin.store("EWRITE w EVENT @beta/s E TAG t PAYLOAD private").list("events")[0]
        .string("event_id");
    admin.ok("EGROUP CREATE @beta/g FROM 0 PREFIX @beta/");
    admin.ok("EGROUP CREATE operators FROM 0 PREFIX @acme/");
    admin.ok("ERETAIN SET @beta/ COUNT 5");
    admin.ok("ACL SETUSER acme on >pw ~@acme/* +@connection +@read +@write +@pubsub +eerase +eretain +etenant|info +etenant|list");
    let mut client = server.login("acme pw");
    client.store("EWRITE w CHECK PREFIX @acme/ TAG t EVENT @acme/s E TAG t");
    client.ok("EGROUP CREATE @acme/g FROM 0 PREFIX @acme/");
    assert_eq!(Vec::from_iter(items(&client.call("EGROUP LIST")).iter().map(text)), ["@acme/g"]);
    assert!(!format!("{:?}", client.call("ERETAIN LIST")).contains("beta"));
    assert_eq!(client.call(&format!("EGET {secret}")), Value::Null);
    for request in
        ["EGROUP DELETE operators", "EGROUP INFO no", "EGROUP CREATE g FROM 0 PREFIX @acme/"]
    {
        client.fails(request, "NOPERM User acme has no permissions outside its tenant");
    }
    // These would show or take the write id `w` of `beta`.
    client.fails("EWRITE w KEY @beta/ EVENT @acme/n E", "NOPERM");
    client.fails(&format!("EAPPEND @acme/n E EVENT_ID {secret}"), "NOPERM");
    client.store("EWRITE x KEY @acme/ EVENT @acme/n E");
    client.store("EAPPEND @acme/n E EVENT_ID 550e8400-e29b-41d4-a716-446655440000");
    // A tenant that exists gets the same reply as one that does not.
    for request in [
        "EGROUP INFO @beta/g",
        "EGROUP DELETE @beta/g",
        "EGROUP CREATE @beta/g FROM 0 PREFIX @acme/",
        "ETENANT INFO beta",
        "EWRITTEN w KEY @beta/",
        "EREAD KEY @beta/ PREFIX @acme/",
        "ESVER @beta/s",
        "EERASE STREAM @beta/s",
        "EWRITE w KEY @beta/ EVENT @acme/new E",
        "EWRITE * KEY @beta/ CHECK PREFIX @acme/ TAG t EVENT @acme/s E",
    ] {
        let mut reply = |name: &str| {
            let key = sierradb_protocol::tenant::tenant_key(name.as_bytes()).to_string();
            format!("{:?}", client.call(&request.replace("beta", name)))
                .replace(name, "")
                .replace(&key, "")
        };
        assert_eq!(reply("beta"), reply("zeta"), "{request}");
    }
    for request in [
        "ETENANT LIST",
        "EALL 0 PREFIX @*/s",
        "EAPPEND @acme/sierradb.status sierradb.opened",
        "EWRITE * COPY KEY k EVENT @acme/s E",
    ] {
        client.fails(request, "NOPERM");
    }
    admin.fails("EGROUP SEEK @acme/g FROM 0 ALL", "INVALIDARG a group of tenant acme");
}

#[test]
fn an_erased_tenant_stays_closed_and_erased_in_a_copy() {
    let (server, mut client) = connected();
    append_to(&mut client, "@a/1 @a/1 @a/snapshot-1 snapshot-@a/1 @b/1");
    client.call("ETRIM @a/1 BEFORE 1");
    client.fails("ETENANT ERASE c", "NOTFOUND");
    until(|| client.call("ETENANT ERASE a").int("pending") == 0);
    assert_eq!(client.call("ETENANT ERASE a").int("erased"), 4);
    for prefix in ["@a/sierradb.erased.", "sierradb.erased.746e6e74"] {
        assert_eq!(client.call(&format!("EALL 0 PREFIX {prefix}")).list("events").len(), 1);
    }
    client.fails(
        "EAPPEND @a/sierradb.status Sent",
        "INVALIDARG stream '@a/sierradb.status' belongs to",
    );
    client.fails("ETRIM @a/sierradb.status BEFORE 1", "INVALIDARG");

    let (copy, mut other) = connected();
    import(&copy, &dump(&server, &["--prefix", "@a/", "--prefix", "@*/1"]), &[]).exits(0);
    assert_eq!(other.call("ETENANT LIST"), client.call("ETENANT LIST"));
    assert_eq!(items(&other.call("ETENANT LIST AFTER a COUNT 1"))[0].int("bytes"), 7);
    other.fails("EAPPEND @a/1 E", "INVALIDARG tenant a is closed");
    other.ok("ETENANT OPEN a");
    other.store("EAPPEND @a/1 E EXPECTED_VERSION 1");
}

#[test]
fn a_dump_of_a_key_leaves_out_the_other_keys_of_its_partition() {
    let (server, mut client) = connected_with("partition.count = 1\nbucket.count = 1");
    client.store("EAPPEND mine E KEY k");
    client.store("EAPPEND theirs E");
    let dumped = dump(&server, &["--partition", &default_partition_key(b"k").to_string()]);
    assert!(dumped.contains("mine") && !dumped.contains("theirs"), "{dumped}");
}

#[test]
fn the_tools_accept_any_tenant_and_refuse_a_mistyped_one() {
    let (server, mut client) = connected();
    client.store("EAPPEND @a/1 E");
    client.store("EAPPEND @ab/1 E");
    client.ok("EGROUP CREATE all FROM 0 PREFIX @*/1");
    assert_eq!(run_at(server.addr(), "group list").exits(0).stderr, "");
    run_at(server.addr(), "dump --prefix @a").exits(3).reports("give --prefix @a/");
    run_at(server.addr(), "dump --prefix @b/").exits(3).reports("tenant b has no events");
    run_at(server.addr(), "dump --prefix @a/2").exits(0);
}
