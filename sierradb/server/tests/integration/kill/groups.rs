//! Consumer groups in a cluster of real processes.

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::process::{READY, eventually};

fn read(unit: &Unit, request: &str) -> Reply {
    let is_batch = |reply: &Reply| matches!(reply, Reply::Map(_));
    eventually(request, || Some(call(unit, &format!("EGROUP READ {request}"))).filter(is_batch))
}

fn end(unit: &Unit, verb: &str, group: &str, batch: &Reply, rest: &str) {
    let (partition, delivery) = (batch.number("partition"), batch.number("delivery"));
    let reply = call(unit, &format!("EGROUP {verb} {group} {partition} {delivery} {rest}"));
    assert_eq!(reply, Reply::Text(b"OK".into()));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn group_leases_survive_graceful_shutdown_and_parked_streams_survive_a_crash() {
    let [mut first, second, third] = grown(&[]);
    for _ in 0..3 {
        call(&second, "EAPPEND s E");
    }
    call(&second, "EGROUP CREATE slow FROM 0 LEASE 3600000");
    call(&third, "EGROUP CREATE quick FROM 0 LEASE 3000");

    // Stop the first node, which leads the buckets, while a batch is leased. It must hand the lease over: if the next
    // leader waited for the one-hour lease to expire, the test would time out.
    let batch = read(&third, "slow w COUNT 1 BLOCK 500");
    first.signal("TERM");
    first.logs("goodbye");
    end(&second, "ACK", "slow", &batch, "1");
    let next = read(&second, "slow other BLOCK 500");
    assert_eq!(next.list("events").len(), 2);
    assert!(next.number("delivery") > batch.number("delivery"));

    first.kill().start().logs(READY);
    end(&first, "PARK", "quick", &read(&first, "quick w BLOCK 500"), "1 why");
    let mut units = [first, second, third];
    for unit in &mut units {
        unit.kill();
    }
    for unit in &mut units {
        unit.start();
    }
    units.iter().for_each(|unit| unit.logs(READY));
    assert_eq!(call(&units[1], "EGROUP RETRY quick"), Reply::Number(1));
    let retried = read(&units[2], "quick w BLOCK 500");
    let versions = retried.list("events").iter().map(|it| it.number("stream_version"));
    assert_eq!(versions.collect::<Vec<_>>()[0], 1);

    assert_eq!(call(&units[0], "EGROUP DELETE quick"), Reply::Number(1));
    for unit in &units {
        assert_eq!(call(unit, "EGROUP LIST"), Reply::List(vec![Reply::Text(b"slow".into())]));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn after_a_crash_only_a_group_with_a_recent_delivery_waits_until_it_is_resumed() {
    let mut unit = Unit::new(&[], &[]).started();
    call(&unit, "EAPPEND s E");
    call(&unit, "EGROUP CREATE idle FROM 0 LEASE 3600000");
    call(&unit, "EGROUP CREATE busy FROM 0 LEASE 3600000");
    end(&unit, "ACK", "idle", &read(&unit, "idle w"), "1");
    read(&unit, "busy w");
    call(&unit, "EGROUP UPDATE busy LEASE 100");
    std::thread::sleep(std::time::Duration::from_secs(15));
    unit.kill().start().logs(READY);

    call(&unit, "EAPPEND s E");
    assert_eq!(call(&unit, "EGROUP READ idle other").list("events").len(), 1);
    assert!(!matches!(call(&unit, "EGROUP READ busy other BLOCK 300"), Reply::Map(_)));
    let info = call(&unit, "EGROUP INFO busy");
    assert!(info.list("partitions").iter().any(|it| it.number("resumes_in") > 3_000_000));
    unit.logs("sierradb group resume");
    unit.logs("groups=1");
    assert_eq!(unit.log().matches("sierradb group resume").count(), 1, "only one bucket waits");
    call(&unit, "EGROUP RESUME busy");
    assert_eq!(call(&unit, "EGROUP READ busy other").list("events").len(), 2);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn the_log_reports_the_first_of_repeated_failures_and_a_star_in_the_filter_of_a_seek() {
    let unit = Unit::new(&[], &[]).started();
    call(&unit, "EAPPEND s E");
    call(&unit, "EGROUP CREATE g FROM 0 LEASE 3600000");
    for _ in 0..3 {
        end(&unit, "FAIL", "g", &read(&unit, "g w"), "* 0");
    }
    // This audit line follows all lines about the failures.
    call(&unit, "EGROUP SEEK g FROM 0");
    unit.logs("SEEK");
    assert_eq!(unit.log().matches("a worker failed to handle an event").count(), 1);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_group_can_be_deleted_through_another_node_right_after_its_creation() {
    let [_first, second, third] = grown(&[]);
    // Both nodes must know that the cluster has groups.
    call(&third, "EGROUP CREATE other FROM 0");
    for _ in 0..10 {
        assert_eq!(call(&second, "EGROUP CREATE g FROM 0"), Reply::Text(b"OK".into()));
        assert_eq!(call(&third, "EGROUP DELETE g"), Reply::Number(1));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_clean_shutdown_saves_positions_that_have_only_passed_over_events() {
    let mut unit = Unit::new(&[], &[]).started();
    call(&unit, "EAPPEND order-1 Shipped");
    call(&unit, "EGROUP CREATE mailer FROM 0 NAME Placed");
    call(&unit, "EGROUP READ mailer w");
    unit.signal("TERM");
    unit.logs("goodbye");
    unit.kill().start().logs(READY);
    call(&unit, "EGROUP SEEK mailer FROM CURRENT NAME Placed NAME Shipped");
    call(&unit, "EAPPEND order-1 Placed");
    let batch = read(&unit, "mailer w BLOCK 500");
    assert_eq!(batch.list("events")[0].text("event_name"), "Placed");
}
