//! Tests that a server creates no cluster beside the one that its seeds belong to.

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::ports;
use crate::process::{READY, TestDir, run, until};

fn add_seed(unit: &mut Unit, seed: String) -> &mut Unit {
    unit.flags.extend(["--seed".to_owned(), seed]);
    unit
}

/// Waits until `unit` logs `reason`, and fails if it starts to serve instead.
#[track_caller]
fn assert_waits(unit: &Unit, reason: &str) {
    until(|| [reason, READY].iter().any(|it| unit.log().contains(it)));
    assert!(!unit.log().contains(READY));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn an_empty_first_node_at_a_new_address_waits_to_replace_its_old_self() {
    let [mut first, second, _third] = grown(&[]);
    call(&first, "EAPPEND orders Placed");
    first.lose_disk().cluster = ports::address();
    add_seed(&mut first, format!("/dns4/localhost/tcp/{}", second.cluster.port())).start();
    assert_waits(&first, "sierradb cluster replace 0");
    until(|| second.nodes(&[])[0].text("reason") == "INCARNATION_CHANGED");
    second.orders(&[], "replace 0");
    first.logs(READY);
    assert_eq!(first.ask(&[], "ESVER orders"), Some(Reply::Number(0)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn no_kind_of_first_start_creates_a_cluster_while_a_seed_has_one() {
    let member = Unit::new(&["--allow-join"], &[]).started();
    assert!(member.log().contains("set cluster.seeds"));
    let mut restored = Unit::new(&[], &[]).started();
    call(&restored, "EAPPEND orders Placed");
    restored.kill().flags.push("--allow-join".to_owned());
    let mut empty = Unit::new(&["--allow-join"], &[]);
    let mut secret = Unit::new(&["--allow-join"], &[("SIERRA_CLUSTER_SECRET", "sixteen letters!")]);
    // With the name of that cluster, the founder would join it.
    let name = [("SIERRA_CLUSTER_NAME", "other")];
    let [mut zero, mut one] =
        ["0", "1"].map(|index| Unit::new(&["--node-count", "2", "--node-index", index], &name));
    add_seed(&mut one, zero.multiaddr());
    zero.start();
    for unit in [&mut restored, &mut empty, &mut secret, &mut one] {
        add_seed(unit, member.multiaddr()).start();
    }
    assert_waits(&restored, "but a cluster is running at");
    assert_waits(&empty, "belongs to an existing cluster");
    assert_waits(&secret, "cluster.secret");
    one.fails_with("WRONG_CLUSTER");
    assert!(!zero.log().contains(READY));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_backup_that_is_restored_in_place_of_the_first_node_does_not_serve_beside_its_cluster() {
    let [mut first, second, third] = grown(&[]);
    call(&first, "EAPPEND orders Placed");
    let dir = &TestDir::new();
    run(dir, &format!("backup copy --server {}", first.client)).exits(0);
    run(dir, &format!("restore copy {}", first.lose_disk().dir().display())).exits(0);
    assert_waits(first.start(), "holds another database");
    drop((second, third));
    first.kill().start().logs(READY);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn of_two_first_nodes_neither_serves_until_one_is_told_to_join() {
    let mut units = [(); 2].map(|()| Unit::new(&["--allow-join"], &[]));
    let seeds = units.each_ref().map(Unit::multiaddr).join(",");
    for unit in &mut units {
        add_seed(unit, seeds.clone()).start();
    }
    units.iter().for_each(|unit| assert_waits(unit, "is also about to create"));
    let [first, mut second] = units;
    second.kill().flags[0] = format!("--join={}", first.client);
    second.start().logs(READY);
    assert_eq!(first.nodes(&[]).len(), 2);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn both_clusters_report_a_second_database_that_was_created_while_its_seeds_were_down() {
    let mut old = Unit::new(&["--allow-join"], &[]).started();
    let mut new = Unit::new(&["--allow-join"], &[]);
    add_seed(&mut new, old.kill().multiaddr()).start().logs(READY);
    old.start().logs(READY);
    for (asked, other) in [(&old, &new), (&new, &old)] {
        let warning = format!("the node at {} belongs to another cluster", other.multiaddr());
        until(|| asked.tool(&[], "status").text().contains(&warning));
    }
}
