//! Tests that a failing `sierradb cluster` command reports which changes have taken effect.

use crate::kill::fleet::{Unit, grown};
use crate::process::until;

#[test]
#[ignore = "slow: .ci/run includes it"]
fn failed_cluster_command_reports_whether_its_change_took_effect() {
    let [first, mut second, mut third] = grown(&[("SIERRA_REPLICATION_BUFFER_TIMEOUT_MS", "3000")]);
    let mut fourth = Unit::joining(&first, &[]).started();
    first.orders(&[], "wait");
    let nodes = first.nodes(&[]);
    let node = (1..4).find(|it| nodes[*it].number("replicas") > 0).unwrap();
    let state = || first.nodes(&[])[node].text("state");

    first.orders(&[], "pause");
    for action in ["drain", "remove"] {
        first
            .tool(&[], &format!("{action} {node}"))
            .exits(3)
            .reports("nothing was changed, because moves are paused");
        assert_eq!(state(), "active");
    }
    first.orders(&[], &format!("drain {node} --no-wait"));
    until(|| state() == "draining");
    let effect = format!("Node {node} is draining, but may still hold replicas");
    first.tool(&[], &format!("drain {node}")).exits(3).reports("moves are paused").reports(&effect);
    first.orders(&[], "resume");
    first.orders(&[], &format!("drain {node}"));

    for unit in [&mut second, &mut third, &mut fourth] {
        unit.kill();
    }
    first
        .tool(&[], "pause")
        .exits(3)
        .reports("it may still take effect")
        .reports("The change may have taken effect");
}
