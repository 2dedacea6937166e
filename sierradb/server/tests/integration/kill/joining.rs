//! Tests that a failed join allocates no node id, and that the cluster secret can be set with a rolling restart.

use std::net::TcpListener;

use crate::kill::fleet::{Unit, upgraded};
use crate::kill::raw::{Connection, Reply};
use crate::process::{READY, until};
use crate::resp::Client;

const SECRET: (&str, &str) = ("SIERRA_CLUSTER_SECRET", "sixteen letters!");

#[test]
#[ignore = "slow: .ci/run includes it"]
fn failed_join_adds_no_cluster_member() {
    let first =
        Unit::new(&["--allow-join"], &[SECRET, ("SIERRA_CLUSTER_NAME", "billing")]).started();

    for settings in [&[][..], &[("SIERRA_CLUSTER_SECRET", "sixteen others!!")]] {
        Unit::joining(&first, settings).start().fails_with("the same cluster.secret?");
    }
    let orders = [SECRET, ("SIERRA_CLUSTER_NAME", "orders")];
    Unit::joining(&first, &orders).start().fails_with("its cluster is named \"billing\"");

    let mut second = Unit::joining(&first, &[SECRET]);
    for address in [second.client, second.cluster] {
        let _taken = TcpListener::bind(address).unwrap();
        second.start().fails_with("Address already in use");
    }
    let own_port = std::mem::replace(&mut second.cluster, first.cluster);
    second.start().fails_with("Address already in use");
    second.cluster = second.client;
    second.start().fails_with("Address already in use");
    second.cluster = own_port;
    std::fs::write(second.dir(), "a file in place of the directory").unwrap();
    second.start().fails_with("ot a directory");
    std::fs::remove_file(second.dir()).unwrap();
    assert_eq!(first.nodes(&[]).len(), 1);
    first.tool(&[], "wait --timeout 1").exits(3).says("only one copy");

    // When two joining nodes compete for a client port, only one gets a node id.
    let mut rival = Unit::joining(&first, &[SECRET]);
    rival.client = second.client;
    assert_eq!(first.ask(&[], "ACL SETUSER default -@write"), Some(Reply::Text("OK".into())));
    second.start();
    rival.start();
    let lost = |unit: &Unit| unit.log().contains("Address already in use");
    until(|| lost(&second) || lost(&rival));
    let mut second = if lost(&second) { rival } else { second };
    second.logs(READY);
    assert_eq!(first.nodes(&[]).len(), 2);
    // Unauthenticated clients have the same permissions on the new node as on the first one.
    let appended = format!("{:?}", second.ask(&[], "EAPPEND orders Placed"));
    assert!(appended.contains("NOPERM"), "{appended}");

    // A node without a configured cluster name adopts and persists the name of its cluster, and rejects joining nodes
    // with a different name.
    second.kill().start().logs(READY);
    assert_eq!(second.ask(&[], "ECLUSTER STATUS").unwrap().text("name"), "billing");
    Unit::joining(&second, &orders).start().fails_with("WRONG_CLUSTER");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn rolling_restart_sets_the_cluster_secret_and_status_reports_differing_login_policies() {
    let mut units = upgraded(&[]);
    for settings in [&[SECRET, ("SIERRA_CLUSTER_PREVIOUS_SECRET", "none")][..], &[SECRET]] {
        for unit in &mut units {
            unit.settings = settings.to_vec();
            unit.kill().start().logs(READY);
            until(|| unit.nodes(&[]).iter().all(|it| it.text("status") == "up"));
        }
    }
    Unit::joining(&units[0], &[]).start().fails_with("the same cluster.secret?");

    for rules in ["admin on >secret ~* +@all", "default off"] {
        let reply = units[0].ask(&[], &format!("ACL SETUSER {rules}"));
        assert_eq!(reply, Some(Reply::Text("OK".into())));
    }
    units[1].logs("so it refuses clients on other machines");
    let status = format!("{:?}", units[1].tool(&[], "status"));
    assert!(status.contains("the users of node 0 differ from those of node 1"), "{status}");
    assert!(status.contains("a login on node 0, but not on nodes 1 and 2"), "{status}");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_node_can_be_drained_as_soon_as_its_replacement_accepts_clients() {
    // Use a cluster without shared users. New nodes then accept clients sooner, which makes the race below more likely.
    let mut units = Vec::from(upgraded(&[("SIERRA_BUCKET_COUNT", "1")]));
    // A new node serves clients up to 200 ms before it is marked active. Replace a node five times, to get several
    // chances of draining within that window. Each iteration starts with three active nodes.
    for old in 1..=5 {
        let mut new = Unit::joining(&units[0], &[]);
        new.start();
        let mut operator = Client::connect(units[0].client);
        // The new node binds its client port before it joins, so this connection waits in the backlog and succeeds the
        // moment that the node starts serving.
        until(|| Connection::open(new.client).is_ok());
        // Send `ECLUSTER DRAIN` directly first. The command-line tool starts too slowly, so the new node would often be
        // active already.
        operator.ok(&format!("ECLUSTER DRAIN {old}"));
        units[0].orders(&[], &format!("drain {old}"));
        assert_eq!(units[0].nodes(&[])[old].text("state"), "draining");
        units.push(new);
    }
}
