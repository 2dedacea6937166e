//! Corrupts the log on a majority of three nodes, so that no leader can be elected before it is repaired.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::kill::fleet::{Unit, grown, start_node};
use crate::kill::raw::{Reply, ask};
use crate::kill::removal::holds;
use crate::kill::rot::flip_bit;
use crate::process::{eventually, run, until};

const SETTINGS: [(&str, &str); 2] =
    [("SIERRA_BUCKET_COUNT", "1"), ("SIERRA_SEGMENT_SIZE_BYTES", "131072")];

/// Six events fill a segment, so the last four are in segment 5.
const EVENTS: usize = 28;
const ACTIVE: usize = 5;

fn marker(nth: usize) -> String {
    format!("event-{nth:02}")
}

fn payload(nth: usize) -> String {
    marker(nth) + &"x".repeat(20_000)
}

/// Repeats a request until it succeeds.
fn call(unit: &Unit, request: &str) -> Reply {
    let command = request.split(' ').next().unwrap();
    eventually(command, || unit.ask(&[], request).filter(|it| !matches!(it, Reply::Error(_))))
}

fn segment(unit: &Unit, number: usize) -> PathBuf {
    unit.dir().join(format!("buckets/00000/{number:010}.seg"))
}

fn offset_of(unit: &Unit, number: usize, text: &str) -> usize {
    let bytes = std::fs::read(segment(unit, number)).unwrap();
    bytes.windows(text.len()).position(|it| it == text.as_bytes()).unwrap()
}

fn zero(unit: &Unit, number: usize, offset: usize, len: usize) {
    let mut bytes = std::fs::read(segment(unit, number)).unwrap();
    bytes.iter_mut().skip(offset).take(len).for_each(|byte| *byte = 0);
    std::fs::write(segment(unit, number), bytes).unwrap();
}

/// Flips a bit in the active segment, and deletes its checkpoint so that startup reads that bit.
fn corrupt_recent(unit: &Unit, text: &str) {
    flip_bit(&segment(unit, ACTIVE), offset_of(unit, ACTIVE, text));
    let checkpoint = segment(unit, ACTIVE).with_extension("ckp");
    if checkpoint.exists() {
        std::fs::remove_file(checkpoint).unwrap();
    }
}

fn assert_all_events(reply: &Reply) {
    let payloads = reply.list("events").iter().map(|it| it.text("payload"));
    assert!(payloads.eq((0..EVENTS).map(payload)));
}

fn filled() -> [Unit; 3] {
    let units = grown(&SETTINGS);
    for nth in 0..EVENTS {
        call(&units[0], &format!("EWRITE w{nth} EVENT s E PAYLOAD {}", payload(nth)));
    }
    for unit in &units {
        assert_all_events(&call(unit, "ESCAN s - +"));
        until(|| holds(&unit.dir(), &marker(EVENTS - 1)));
        until(|| segment(unit, ACTIVE - 1).with_extension("idx").exists());
    }
    units
}

fn stop(units: &mut [Unit]) {
    units.iter().for_each(|unit| unit.signal("TERM"));
    for unit in units {
        unit.logs("goodbye");
        unit.kill();
    }
}

/// Stops the nodes, calls `corrupt` for the first `count` of them, and starts all again.
fn restart_corrupt(units: &mut [Unit], count: usize, corrupt: impl Fn(usize, &Unit)) {
    stop(units);
    units.iter().take(count).enumerate().for_each(|(node, unit)| corrupt(node, unit));
    for unit in units {
        unit.start();
    }
}

/// Asserts that every node takes appends, serves all events, and has intact files.
fn assert_healed(units: &mut [Unit]) {
    for unit in &*units {
        call(unit, "EAPPEND later E");
        assert_all_events(&call(unit, "ESCAN s - +"));
    }
    stop(units);
    for unit in units {
        run(&unit.dir(), "verify .").exits(0);
    }
}

fn assert_heals(count: usize, corrupt: impl Fn(usize, &Unit)) {
    let mut units = filled();
    restart_corrupt(&mut units, count, corrupt);
    units[..count].iter().for_each(|unit| unit.logs("repaired the replica in place"));
    assert_healed(&mut units);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corrupt_segment_headers_on_two_nodes_heal() {
    assert_heals(2, |node, unit| zero(unit, 2 + node, 0, 4096));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corrupt_segment_headers_on_all_nodes_heal() {
    assert_heals(3, |node, unit| zero(unit, 1 + 2 * node, 0, 4096));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corrupt_events_on_two_nodes_heal() {
    assert_heals(2, |node, unit| corrupt_recent(unit, &marker(EVENTS - 1 - node)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corrupt_events_on_all_nodes_heal_from_the_only_intact_copy_of_each() {
    assert_heals(3, |node, unit| {
        for back in [node, (node + 1) % 3] {
            corrupt_recent(unit, &marker(EVENTS - 1 - back));
        }
    });
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn missing_segments_on_all_nodes_heal() {
    assert_heals(3, |node, unit| std::fs::remove_file(segment(unit, 1 + node)).unwrap());
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corruption_of_one_sealed_segment_on_all_nodes_heals_while_they_run() {
    let mut units = filled();
    restart_corrupt(&mut units, 3, |node, unit| {
        for nth in [node, (node + 1) % 3] {
            flip_bit(&segment(unit, 2), offset_of(unit, 2, &marker(7 + nth)));
        }
    });
    for unit in &units {
        call(unit, "EAPPEND later E");
        let file = std::fs::File::options().write(true).open(segment(unit, 3)).unwrap();
        file.write_all_at(&[0; 4096], 0).unwrap();
    }
    for unit in &units {
        call(unit, "ECLUSTER SCRUB NOW");
        unit.logs("repaired a corrupt segment header");
        until(|| (7..10).all(|nth| holds(&unit.dir(), &marker(nth))));
    }
    assert_healed(&mut units);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn active_segments_are_sealed_after_their_headers_were_overwritten() {
    let mut units = filled();
    let foreign = std::fs::read(segment(&units[0], 1)).unwrap()[..4096].to_vec();
    for (unit, header) in units.iter().zip([vec![0; 4096], vec![7; 8], foreign]) {
        let file = std::fs::File::options().write(true).open(segment(unit, ACTIVE)).unwrap();
        file.write_all_at(&header, 0).unwrap();
    }
    for nth in 0..6 {
        call(&units[0], &format!("EAPPEND later E PAYLOAD {}", payload(nth)));
    }
    until(|| units.iter().all(|unit| segment(unit, ACTIVE).with_extension("idx").exists()));
    assert_healed(&mut units);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn content_stays_erased_after_a_repair_from_a_node_that_missed_the_erasure() {
    let mut units = filled();
    call(&units[0], "EAPPEND earlier E");
    call(&units[0], "EERASE STREAM earlier"); // enables the feature while all nodes are up
    call(&units[0], "EWRITE w EVENT customer-7 E PAYLOAD Lovelace");
    until(|| units.iter().all(|unit| holds(&unit.dir(), "Lovelace")));
    stop(&mut units[2..]);
    call(&units[0], "EERASE STREAM customer-7");
    until(|| !units[..2].iter().any(|unit| holds(&unit.dir(), "Lovelace")));
    restart_corrupt(&mut units[..2], 2, |_, unit| corrupt_recent(unit, "customer-7"));
    units[2].start();
    for unit in &units {
        assert_eq!(call(unit, "ESCAN customer-7 - +").list("events")[0].text("payload"), "");
    }
    units[..2].iter().for_each(|unit| unit.logs("repaired the replica"));
    until(|| !units.iter().any(|unit| holds(&unit.dir(), "Lovelace")));
    assert_healed(&mut units);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_majority_that_lost_the_end_of_its_log_stays_down_until_it_is_recovered() {
    let mut units = filled();
    // The two nodes could have committed further entries, which the third has never seen.
    restart_corrupt(&mut units, 2, |node, unit| {
        zero(unit, ACTIVE, offset_of(unit, ACTIVE, &marker(EVENTS - 1 - node)), usize::MAX);
    });
    units[..2].iter().for_each(|unit| unit.logs("sierradb recover <dir>"));
    for unit in &units {
        until(|| unit.tool(&[], "status").stdout.matches("sierradb recover <dir>").count() == 2);
        unit.tool(&[], "status").prints("no appends to bucket 0");
    }
    stop(&mut units);
    let [first, second, third] = units.each_ref().map(Unit::dir);
    let others = format!("--with {} --with {}", second.display(), third.display());
    run(&first, &format!("recover . {others}")).says("--new-quorum");
    run(&first, &format!("recover . {others} --new-quorum"))
        .exits(0)
        .says("only the lost nodes had");
    let server = start_node(&first, &SETTINGS).ready();
    assert_all_events(&ask(server.addr, "ESCAN s - +"));
    assert_eq!(ask(server.addr, "EAPPEND later E").number("stream_version"), 0);
}
