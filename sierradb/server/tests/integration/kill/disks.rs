//! Tests that empty, copied and stale data directories cause no loss of data or quorum, and do not bypass
//! authentication.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::kill::fleet::{Unit, grown};
use crate::kill::raw::{Connection, Reply};
use crate::kill::rot::copy;
use crate::process::{READY, eventually, until};

const ADMIN: &[&str] = &["admin", "secret"];

/// Appends version `version` of the stream `orders` through the first of `units` that accepts it.
fn append(units: &[&Unit], login: &[&str], version: i64) {
    let expected = if version == 0 { "empty".to_owned() } else { (version - 1).to_string() };
    let id = format!("00000000-0000-4000-8000-{:012}", version + 1);
    let request = format!("EAPPEND orders Placed EVENT_ID {id} EXPECTED_VERSION {expected}");
    let stored = eventually("an acknowledged append", || {
        units
            .iter()
            .find_map(|unit| unit.ask(login, &request).filter(|it| matches!(it, Reply::Map(_))))
    });
    assert_eq!(stored.number("stream_version"), version);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn any_node_can_be_replaced_after_disk_loss_without_changing_its_command_line() {
    let join = [("SIERRA_CLUSTER_JOIN_USER", "admin"), ("SIERRA_CLUSTER_JOIN_PASSWORD", "secret")];
    let first = Unit::new(&["--allow-join"], &[]).started();
    for rules in ["admin on >secret ~* +@all", "default off"] {
        assert_eq!(first.ask(&[], &format!("ACL SETUSER {rules}")), Some(Reply::Text("OK".into())));
    }
    let [second, third] = [(); 2].map(|()| Unit::joining(&first, &join).started());
    first.orders(ADMIN, "wait");
    let mut units = [first, second, third];
    let (addresses, is_over) = (units.each_ref().map(|unit| unit.client), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let stranger = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                for mut connection in
                    addresses.into_iter().filter_map(|it| Connection::open(it).ok())
                {
                    let Ok(reply) = connection.call(&[b"ESVER", b"orders"]) else { continue };
                    assert_matches!(&reply, Reply::Error(text) if text.starts_with("NOAUTH"));
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let drill = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for (lost, version) in [(2, 0), (0, 2), (1, 4)] {
                units[lost].lose_disk().start().logs(&format!("sierradb cluster replace {lost}"));
                let other = &units[(lost + 1) % 3];
                append(&[other], ADMIN, version);
                assert!(!units[lost].log().contains(READY));
                until(|| other.nodes(ADMIN)[lost].text("reason") == "INCARNATION_CHANGED");
                other.orders(ADMIN, &format!("replace {lost}"));
                units[lost].logs(READY);
                append(&[&units[lost]], ADMIN, version + 1);
                assert!(other.nodes(ADMIN).iter().map(|it| it.number("replicas")).eq([2; 3]));
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        stranger.join().unwrap();
        drill.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let as_default = units[2].ask(&[], "AUTH secret");
    assert_matches!(as_default, Some(Reply::Error(_)), "the join password is nobody else's");

    // Kill node 0, which is node 2's `--join` target. After losing its disk, node 2 must then learn its node id from
    // node 1, which connects to it.
    units[0].kill();
    units[2].lose_disk().start().logs("sierradb cluster replace 2");
    units[0].start().logs(READY);
    for unit in &units[..2] {
        let is_whole = || (unit.ask(ADMIN, "ESVER orders") == Some(Reply::Number(5))).then_some(());
        eventually("all acknowledged events", is_whole);
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn founding_nodes_that_lose_their_disks_do_not_form_a_second_cluster() {
    let mut founders =
        ["0", "1", "2"].map(|index| Unit::new(&["--node-count", "3", "--node-index", index], &[]));
    let seed = founders[0].multiaddr();
    for unit in &mut founders {
        unit.flags.extend(["--seed".to_owned(), seed.clone()]);
        unit.start();
    }
    founders.iter().for_each(|unit| unit.logs(READY));
    let mut fourth = Unit::joining(&founders[0], &[]).started();
    fourth.orders(&[], "wait");
    append(&[&fourth], &[], 0);
    for step in [Unit::lose_disk, Unit::start] {
        for unit in &mut founders {
            step(unit);
        }
    }
    founders.iter().for_each(|unit| unit.logs("INCARNATION_CHANGED"));
    // After a restart, the founding nodes still know that the old cluster exists, even though its only surviving member
    // is now down.
    fourth.kill();
    for unit in &mut founders {
        unit.kill().start();
    }
    founders.iter().for_each(|unit| unit.logs("waits for a member of that cluster"));
    // The founders log the line above only after deciding against forming a new cluster, so this check does not race.
    assert!(founders.iter().all(|unit| !unit.log().contains(READY)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_node_that_is_rolled_back_to_a_snapshot_catches_up() {
    let [first, second, mut third] = grown(&[("SIERRA_BUCKET_COUNT", "1")]);
    let snapshot = tempfile::tempdir().unwrap();
    third.signal("STOP");
    copy(&third.dir(), snapshot.path());
    third.signal("CONT");
    for version in 0..3 {
        append(&[&first], &[], version);
    }
    first.orders(&[], "wait");
    copy(snapshot.path(), &third.lose_disk().dir());
    third.start().logs(READY);
    first.orders(&[], "wait");
    drop(second);
    append(&[&third], &[], 3);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_cloned_node_neither_replaces_nor_disconnects_the_original() {
    let [mut first, second, mut third] = grown(&[]);
    let disconnects = |unit: &Unit| unit.log().matches("node 2 disconnected").count();
    let copy_of = |unit: &Unit| {
        let twin = Unit::new(&[], &[]);
        copy(&unit.dir(), &twin.dir());
        twin
    };
    third.signal("STOP");
    let mut of_running = copy_of(&third);
    third.signal("CONT");
    append(&[&third], &[], 0);
    of_running.start().fails_with("two processes claimed to be node 2");
    until(|| {
        [&first, &second].iter().any(|it| it.log().contains("two processes claim to be node 2"))
    });

    // The cloned node is rejected even while the original node is down, and the original can rejoin.
    let mut of_stopped = copy_of(third.kill());
    of_running.start().fails_with("out of date");
    third.start().logs(READY);
    until(|| {
        let is_up = |unit: &&Unit| unit.nodes(&[])[2].text("status") == "up";
        [&first, &second].iter().all(is_up)
    });
    let before = disconnects(&first);
    of_stopped.start().fails_with("two processes claimed to be node 2");
    assert_eq!(disconnects(&first), before);
    first.kill();
    append(&[&second, &third], &[], 1);
}
