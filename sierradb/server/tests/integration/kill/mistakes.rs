//! The warnings and advice of the server's log and of `sierradb group`.

use crate::kill::fleet::Unit;
use crate::process::{READY, run_at};
use crate::resp::{Client, Fields};

#[test]
#[ignore = "slow: .ci/run includes it"]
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
    client.call("ETRIM order-7 BEFORE 1 FORCE");
    run_at(unit.client, "group list").reports("waits for an event that has failed 8 times");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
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
