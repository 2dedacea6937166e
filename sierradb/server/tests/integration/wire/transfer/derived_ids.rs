//! The ids that `import` gives to lines without one: no line is lost, stored twice, or confused with another.

use super::exact::streams;
use super::refusals::{assert_refused, event};
use super::{dump, history, import, payloads, run, tool};
use crate::process::{Outcome, TestDir};
use crate::wire::harness::{TestServer, connected};

#[test]
fn derived_ids_depend_on_the_source_name_and_the_place_but_not_on_the_content() {
    let (server, dir) = (TestServer::start(), TestDir::new());
    let file = |numbers: &[u8]| {
        String::from_iter(
            numbers.iter().map(|it| event(&format!("s{it}"), &format!("\"payload\":{it}"))),
        )
    };
    let import = |server: &TestServer, content: &str, flags: &[&str]| -> Outcome {
        dir.write("a b.jsonl", content);
        run(tool(server, &dir, &[&["import", "a b.jsonl"], flags].concat()), "")
    };
    let same = ["--source", "a b.jsonl"];
    import(&server, &file(&[1, 2]), &[]).exits(0).reports("2 new");
    import(&server, &file(&[1, 3]), &[]).exits(3).reports("--source='a b.jsonl'");
    import(&server, &file(&[1, 9, 2]), &same)
        .exits(3)
        .reports("line 2: ")
        .reports("stores every line again");
    assert_eq!(streams(&server), 2);
    import(&server, &format!("\n{}", file(&[1, 2, 3])), &same).exits(0).reports("1 new, 2 already");
    import(&server, &file(&[1, 4]), &["--source", "other"]).exits(0).reports("2 new");
    assert_eq!(payloads(&mut server.resp3(), "s1"), ["1", "1"]);

    let other = TestServer::start();
    import(&other, &file(&[7]), &[]).exits(0);
    let first_id = |server| {
        history(&dump(server, &[])).into_iter().map(|it| it["event_id"].clone()).collect::<Vec<_>>()
    };
    assert!(first_id(&server).contains(&first_id(&other)[0]));
}

#[test]
fn a_file_that_an_earlier_release_has_imported_is_not_stored_again() {
    let (server, mut client) = connected();
    // Release 0.8.0 gave the line this id.
    client.store("EAPPEND s E EVENT_ID 4a1d66bf-72e0-8a08-922a-5e314a2fe960 PAYLOAD 1");
    import(&server, &event("s", "\"payload\":1"), &["--source", "a"])
        .exits(3)
        .reports("stored twice");
}

#[test]
fn a_file_that_an_earlier_release_has_imported_without_a_name_is_not_stored_again() {
    let (server, mut client) = connected();
    // Release 0.8.0 gave the line this id.
    client.store("EAPPEND s E EVENT_ID c3a01147-ecd8-8233-bc2f-a13020e2bb13 PAYLOAD 1");
    for request in ["PING", "ETRIM s BEFORE 1"] {
        client.call(request);
        for flags in [&[][..], &["--source", "stdin"]] {
            import(&server, &event("s", "\"payload\":1"), flags)
                .exits(3)
                .reports("would be stored twice");
        }
    }
}

#[test]
fn a_line_whose_stored_content_is_gone_is_not_taken_for_stored() {
    let [ada, bob] = ["ada", "bob"].map(|it| event("c", &format!("\"payload\":\"{it}\"")));
    let (other, source) = (event("other", "\"payload\":1"), ["--source", "d"]);
    for (removal, count) in [
        ("EERASE STREAM c", "has erased their events: 1"),
        ("ETRIM c BEFORE 1", "2 already present"),
    ] {
        let (server, mut client) = connected();
        import(&server, &format!("{ada}{other}"), &source).exits(0);
        client.call(removal);
        for flags in [&source[..], &["--source", "d", "--dry-run"]] {
            import(&server, &bob, flags)
                .exits(3)
                .reports("line 1: ")
                .reports("no other line shows");
        }
        let longer = format!("{ada}{other}{other}");
        import(&server, &longer, &source).exits(0).reports("1 new").reports(count);
        import(&server, &bob, &["--source", "e"]).exits(0).reports("1 new");
        let stored = payloads(&mut client, "c");
        assert_eq!(stored.concat(), "bob");
    }
}

#[test]
fn a_dump_with_the_derived_ids_of_other_events_is_refused() {
    let servers = ["eu", "us"].map(|region| {
        let server = TestServer::start();
        let line = |n| event(&format!("{region}-{n}"), "\"payload\":1");
        import(&server, &String::from_iter((0..5).map(line)), &[]).exits(0);
        server
    });
    let ([eu, us], cause) = (servers.each_ref().map(|it| dump(it, &[])), "del(.event_id)");
    import(&servers[0], &us, &[]).exits(3).reports(cause).reports("Nothing was imported");
    import(&servers[0], &eu, &[]).exits(0).reports("0 new");
    assert_refused(&TestServer::start(), &(eu + &us), &[], cause);
    let without_id = |line: &str| format!("{{{}\n", line.split_once(',').unwrap().1);
    let us = String::from_iter(us.lines().map(without_id));
    import(&servers[0], &us, &["--source", "us"]).exits(0).reports("5 new");
}
