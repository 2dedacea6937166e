//! The warnings of the server's log and of `sierradb group` for valid requests that are probably mistakes.

use crate::kill::fleet::Unit;
use crate::kill::ordered::call;
use crate::process::{READY, run_at};
use crate::resp::{Client, Fields};

#[test]
fn server_log_and_cli_warn_about_a_wildcard_in_a_group_prefix() {
    let unit = Unit::new(&[], &[]).started();
    call(&unit, "EGROUP CREATE plain FROM 0 PREFIX order-");
    call(&unit, "EGROUP CREATE starred FROM 0 NAME Paid PREFIX order-*");
    unit.logs("PREFIX has no wildcards");
    let log = unit.log();
    let [line] =
        Vec::from_iter(log.lines().filter(|it| it.contains("wildcards"))).try_into().unwrap();
    assert!(line.contains("starred") && line.contains("order-*"), "{line}");

    for (words, is_warned) in [("list", true), ("info starred", true), ("info plain", false)] {
        let err = run_at(unit.client, &format!("group {words}")).exits(0).stderr;
        assert_eq!(
            err.starts_with("warning: group 'starred': PREFIX has no wildcards"),
            is_warned,
            "{words}: {err}"
        );
    }
}

#[test]
fn warning_about_a_misused_option_is_logged_once_and_omits_the_option_value() {
    let unit = Unit::new(&[], &[]).started();
    let mistakes = [
        ("EWRITE * CHECK TAG ada* EVENT s E", "TAG has no wildcards"),
        ("EALL 0 TAG ada*", "TAG has no wildcards"),
        ("EMAPPEND 550e8400-e29b-41d4-a716-446655440000 t E TAG ada", "EMAPPEND has no option TAG"),
        ("EALL 0 SINCE 1700000000", "SINCE takes milliseconds"),
        ("EREAD STREAMS s NAME E", "EREAD STREAMS has no option NAME"),
    ];
    for (request, warning) in mistakes {
        call(&unit, request);
        call(&unit, request);
        unit.logs(warning);
    }
    let log = unit.log();
    assert!(mistakes.iter().all(|(_, warning)| log.matches(warning).count() == 1), "{log}");
    assert!(!log.contains("ada*"), "{log}");
}

#[test]
fn a_seek_with_since_alone_and_in_seconds_gets_two_warnings() {
    let unit = Unit::new(&[], &[]).started();
    call(&unit, "EGROUP CREATE g FROM 0 PREFIX order-");
    call(&unit, "EGROUP SEEK g FROM 0 SINCE 1700000000");
    unit.logs("give 1700000000000");
    unit.logs("has replaced the whole filter");
    run_at(unit.client, "group list").exits(0).reports("SINCE takes milliseconds");
}

#[test]
fn server_log_and_cli_name_an_event_that_keeps_failing() {
    let unit = Unit::new(&[], &[]).started();
    let mut client = Client::connect(unit.client);
    client.call("EGROUP CREATE g FROM 0");
    let partition = client.call("EAPPEND order-7 E").int("partition_id");
    for _ in 0..8 {
        let delivery = client.call("EGROUP READ g w BLOCK 0").int("delivery");
        client.call(&format!("EGROUP FAIL g {partition} {delivery} 0 0 ada@example.com"));
    }
    unit.logs("an event keeps failing");
    let log = unit.log();
    assert!(log.matches("order-7").count() == 1 && !log.contains("ada@"), "{log}");
    run_at(unit.client, "group list")
        .reports("version 0 of stream 'order-7', which has failed 8 times")
        .reports(&format!("sierradb group skip g {partition} 0"));

    // The next event has never failed, so nothing may advise skipping it.
    client.call("EAPPEND order-7 E");
    client.call("ETRIM order-7 BEFORE 1");
    run_at(unit.client, "group list").reports("waits for an event that has failed 8 times");
}

#[test]
fn advice_for_a_corrupt_cluster_file_keeps_the_only_copy_of_the_events() {
    let mut unit = Unit::new(&["--allow-join"], &[]).started();
    Client::connect(unit.client).call("EAPPEND order-7 E");
    let file = unit.kill().dir().join("cluster");
    std::fs::write(&file, "corrupt").unwrap();
    unit.start().fails_with("If its cluster has no other node, move that file aside");
    std::fs::remove_file(file).unwrap();
    unit.flags.clear();
    unit.start().logs(READY);
    assert_eq!(Client::connect(unit.client).call("EAPPEND order-7 E").int("stream_version"), 1);
}
