//! Tests a cluster whose nodes have different values of `trim.grace_ms`.

use std::time::Duration;

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::process::until;

fn first_version(unit: &Unit, action: &str) -> Reply {
    call(unit, &format!("ETRIM s {action}"))
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn trim_stays_undoable_and_nodes_warn_if_only_the_leader_shortens_its_grace_period() {
    let mut units = grown(&[("SIERRA_BUCKET_COUNT", "1")]);
    call(&units[0], "EWRITE w EVENT s E");
    assert_eq!(first_version(&units[0], "BEFORE 1"), Reply::Number(1));
    let leader = call(&units[0], "ECLUSTER WHERE 0").number("leader");
    units.swap(0, usize::try_from(leader).unwrap());
    let [leader, second, third] = &mut units;

    call(leader, "CONFIG SET trim.grace_ms 0");
    for unit in [&leader, &second, &third] {
        unit.logs("another node has a different trim.grace_ms");
    }
    // Wait long enough for a wrongly shortened grace period to take effect. The leader checks for expired grace periods
    // ten times per second.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(first_version(leader, "UNDO"), Reply::Number(0));

    // Once the last node with the long grace period is down, the short period of the other nodes applies.
    third.kill();
    call(second, "CONFIG SET trim.grace_ms 0");
    until(|| {
        first_version(leader, "BEFORE 1");
        std::thread::sleep(Duration::from_millis(500));
        first_version(leader, "UNDO") == Reply::Number(1)
    });
}
