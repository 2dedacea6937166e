//! Tests the closed time of `EBACKUP MOMENT`, and the age of the last backup, in a cluster of real processes.

use crate::kill::fleet::{Unit, grown, upgraded};
use crate::kill::raw::Reply;
use crate::process::{READY, eventually};

fn info(unit: &Unit, name: &str) -> Option<String> {
    let Some(Reply::Text(text)) = unit.ask(&[], "INFO") else { panic!("INFO failed") };
    let text = String::from_utf8(text).unwrap();
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
}

fn ok(unit: &Unit, request: &str) {
    let reply = unit.ask(&[], request).unwrap();
    assert!(reply.is_ok(), "{request}: {reply:?}");
}

/// Waits until all `units` show these times of the last backup and of the last continuous one.
fn agree<'a>(units: impl IntoIterator<Item = &'a Unit>, wanted: [Option<&str>; 2]) {
    for unit in units {
        let times = || ["last_backup_time", "last_followed_backup_time"].map(|it| info(unit, it));
        let is_there = || times().each_ref().map(Option::as_deref) == wanted;
        eventually(&format!("{wanted:?}"), || is_there().then_some(()));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn the_last_backup_reaches_nodes_that_were_down_or_join_later_and_stays_forgotten() {
    let [mut first, mut second, mut third] = grown(&[]);
    let id = info(&first, "database_id").unwrap();
    ok(&second, &format!("EBACKUP DONE {id} 1000000 FOLLOW"));
    agree([&first, &second, &third], [Some("1000"), Some("1000")]);

    third.kill();
    ok(&first, &format!("EBACKUP DONE {id} 2000000"));
    let times = [Some("2000"), Some("1000")];
    agree([&second], times);
    first.kill();
    third.start().logs(READY);
    agree([&third], times);

    // A node that only heard the times from others has saved them too.
    let file = third.dir().join("last_backup");
    eventually("the file", || {
        std::fs::read_to_string(&file).ok().filter(|it| it.contains(" 2000000\n"))
    });
    second.kill();
    third.kill().start().logs(READY);
    agree([&third], times);

    first.start();
    second.start().logs(READY);
    first.logs(READY);
    first.orders(&[], "wait");
    let fourth = Unit::joining(&first, &[]).started();
    agree([&fourth], times);

    second.kill();
    ok(&fourth, "EBACKUP FORGET");
    agree([&first, &third, &fourth], [None, None]);
    second.start().logs(READY);
    agree([&second, &first, &third, &fourth], [None, None]);
    ok(&second, &format!("EBACKUP DONE {id} 500000"));
    agree([&first, &second, &third, &fourth], [Some("500"), None]);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_moment_of_an_upgraded_cluster_closes_a_time_and_needs_only_a_majority() {
    let [first, second, mut third] = upgraded(&[]);
    let moment = |unit: &Unit, words| {
        eventually(words, || unit.ask(&[], words).filter(|it| !it.is_transient()))
    };
    moment(&first, "EAPPEND order-1 Placed");
    let closed_ns = moment(&first, "EBACKUP MOMENT NOPAUSE").number("closed_ns");

    third.kill();
    moment(&first, "EAPPEND order-1 Paid");
    for words in ["EBACKUP MOMENT", "EBACKUP MOMENT NOPAUSE"] {
        assert!(moment(&second, words).number("closed_ns") > closed_ns, "{words}");
    }
}
