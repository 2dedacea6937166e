//! Tests that a failing `sierradb cluster` command reports which changes have taken effect.

use crate::kill::fleet::{READY, Unit, eventually, grown};

#[track_caller]
fn assert_fails(unit: &Unit, words: &str, expected: &[&str]) {
    let output = unit.tool(&[], words);
    let err = String::from_utf8(output.stderr).unwrap();
    let has_texts = expected.iter().all(|it| err.contains(it));
    assert!(output.status.code() == Some(3) && has_texts, "{words}: {}, {err}", output.status);
}

#[test]
fn a_failed_change_says_whether_it_has_taken_effect() {
    let [first, mut second, mut third] = grown(&[("SIERRA_REPLICATION_BUFFER_TIMEOUT_MS", "3000")]);
    let mut fourth = Unit::joining(&first, &[]);
    fourth.start().logs(READY);
    first.orders(&[], "wait");
    let nodes = first.nodes(&[]);
    let node = (1..4).find(|it| nodes[*it].number("replicas") > 0).unwrap();
    let state = || first.nodes(&[])[node].text("state");

    first.orders(&[], "pause");
    for action in ["drain", "remove"] {
        assert_fails(
            &first,
            &format!("{action} {node}"),
            &["nothing was changed, because moves are paused"],
        );
        assert_eq!(state(), "active");
    }
    first.orders(&[], &format!("drain {node} --no-wait"));
    eventually("the drain", || (state() == "draining").then_some(()));
    let effect = format!("Node {node} is draining, but may still hold replicas");
    assert_fails(&first, &format!("drain {node}"), &["moves are paused", &effect]);
    first.orders(&[], "resume");
    first.orders(&[], &format!("drain {node}"));

    for unit in [&mut second, &mut third, &mut fourth] {
        unit.kill();
    }
    assert_fails(
        &first,
        "pause",
        &["it may still take effect", "The change may have taken effect"],
    );
}
