//! Follows the manual to grow one server to five nodes and shrink it again under load, then recovers from a lost
//! majority.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use sierradb_io::sim::search_size;

use crate::kill::fleet::{FIRST, Site, start_node};
use crate::kill::follower::{Follower, Goal};
use crate::kill::raw::{Connection, ask};
use crate::kill::writers::{Writer, check, places, read_all, settle};
use crate::process::{Outcome, Process, command, run_at, until};

/// Returns each node's id and the number of buckets in which it votes.
fn loads(at: SocketAddr) -> Vec<(i64, i64)> {
    let nodes = ask(at, "ECLUSTER NODES");
    nodes.items().iter().map(|it| (it.number("node_id"), it.number("replicas"))).collect()
}

/// Runs the closure `meanwhile` while `writers` append to the server at `at`.
fn while_writing<T>(writers: &mut [Writer], at: SocketAddr, meanwhile: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    let result = std::thread::scope(|scope| {
        let (sender, receiver) = sync_channel(1);
        for writer in writers.iter_mut() {
            let sender = sender.clone();
            scope.spawn(move || writer.run(at, true, &sender));
        }
        drop(sender);
        let is_over = &is_over;
        let counter = scope.spawn(move || {
            let goes_on = |(): &()| {
                std::thread::sleep(Duration::from_millis(search_size(25, 5))); // leave CPU time for the servers
                !is_over.load(Ordering::Relaxed)
            };
            receiver.iter().take_while(goes_on).count()
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(meanwhile));
        is_over.store(true, Ordering::Relaxed);
        assert!(counter.join().unwrap() > 0, "nothing was appended meanwhile");
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    let mut connection = Connection::open(at).unwrap();
    let all = read_all(&mut connection);
    for writer in writers {
        settle(writer, &mut connection, &all);
    }
    result
}

fn back_up(site: &Site, at: SocketAddr) {
    site.run(&format!("backup mirror --server {at}")).exits(0);
}

fn replace_the_disk_of(site: &Site, node: Process, at: SocketAddr) -> Process {
    run_at(at, "cluster replace 2").exits(0).prints("nothing to replace");
    node.kill();
    std::fs::rename(site.dir(2), site.dir(5)).unwrap();
    let waiting =
        site.begin(2, &[("SIERRA_CLUSTER_JOIN", &at.to_string()), ("SIERRA_NODE_INDEX", "2")]);
    until(|| run_at(at, "cluster replace 2").code == 0);
    waiting.ready()
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn events_survive_cluster_growth_disk_replacement_node_removal_and_quorum_recovery() {
    let (site, mut writers) = (Site::new(), (0..3).map(Writer::new).collect::<Vec<_>>());
    let alone = site.begin(0, &[]).ready(); // a cluster address alone does not allow joins
    while_writing(&mut writers, alone.addr, || std::thread::sleep(Duration::from_secs(1)));
    run_at(alone.addr, "cluster drain 0").exits(3).reports("--allow-join");
    alone.kill();

    site.begin(0, &[FIRST, ("SIERRA_REPLICATION_FACTOR", "1")]).ready().kill();
    site.begin(0, &[("SIERRA_CLUSTER_JOIN", "127.0.0.1:1")]).fails_with("own cluster");
    let mut first = site.begin(0, &[FIRST]).ready();
    let second = site.join(1, first.addr);
    let (at, goal) = (second.addr, Goal::default());
    let following = Follower::default().start(at, &goal);
    run_at(at, "cluster wait").exits(0).prints("learning");
    let rest = while_writing(&mut writers, at, || {
        let third = site.join(2, at);
        run_at(at, "cluster wait").exits(0);
        assert_eq!(loads(at), [(0, 4), (1, 4), (2, 4)]);
        run_at(at, "cluster drain 0").exits(3).reports("2 nodes would remain for 3 replicas");
        let (mut fourth, fifth) = (site.join(3, first.addr), site.join(4, third.addr));
        run_at(at, "cluster wait").exits(0);
        assert!(loads(at).iter().all(|(_, load)| (2..=3).contains(load)), "{:?}", loads(at));
        back_up(&site, at); // through a node that lacks some buckets
        let third = replace_the_disk_of(&site, third, at);
        for (number, process) in [("0", &mut first), ("3", &mut fourth)] {
            run_at(at, &format!("cluster remove {number}")).exits(0);
            process.exits(0);
        }
        [third, fifth]
    });
    assert_eq!(loads(at), [(1, 4), (2, 4), (4, 4)]);
    site.begin(0, &[]).fails_with("was removed");
    start_node(&site.dir(5), &[]).fails_with("belongs to a cluster");

    let all = read_all(&mut Connection::open(at).unwrap());
    assert!(writers.iter().flat_map(|it| &it.ops).all(|op| check(op, &all).is_some()));
    *goal.lock().unwrap() = Some(places(&all));
    assert!(following.join().unwrap().has_all(&places(&all)), "the subscription has ended");
    back_up(&site, at);
    rest.into_iter().chain([second]).for_each(Process::kill);

    // Without seeds or `--join`, the nodes find each other at their stored addresses.
    let again = [2, 4].map(|node| site.begin(node, &[])).map(Process::ready);
    assert!(read_all(&mut Connection::open(again[0].addr).unwrap()) == all);
    drop(again);

    site.run("repair node1 --bucket 0 --accept-tail-loss").exits(3);
    site.run("recover node0 --new-quorum").reports("no complete copy");
    site.run("recover node1 --with node4").exits(1);
    site.run("recover node1 --with node4 --new-quorum").exits(0);
    site.run("verify node1").exits(0);
    let recovered = site.begin(1, &[FIRST]).ready();
    let old = site.begin(2, &[]).ready();
    std::fs::remove_dir_all(site.dir(0)).unwrap();
    let newcomer = site.join(0, recovered.addr);
    run_at(recovered.addr, "cluster wait").exits(0);
    assert!(read_all(&mut Connection::open(newcomer.addr).unwrap()) == all);
    assert_eq!(loads(recovered.addr), [(0, 4), (1, 0)]);
    let status = Connection::open(old.addr).unwrap().call(&[b"ECLUSTER", b"STATUS"]).unwrap();
    assert_eq!(status.number("nodes_up"), 1, "a node of the old cluster meets none of the new");
    drop((recovered, old, newcomer));

    // Build a new cluster from the backup, whose logs contain the old cluster's membership changes.
    let new = Site::new();
    Outcome::of(command(&site.root, &["restore", "mirror"]).arg(new.dir(0))).exits(0);
    let first = new.begin(0, &[FIRST]).ready();
    let others = [1, 2].map(|node| new.join(node, first.addr));
    run_at(first.addr, "cluster wait").exits(0);
    assert_eq!(loads(first.addr), [(0, 4), (1, 4), (2, 4)]);
    first.kill();
    assert!(read_all(&mut Connection::open(others[0].addr).unwrap()) == all);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_node_needs_the_cluster_secret_and_its_original_key_to_rejoin() {
    let (site, secret) = (Site::new(), ("SIERRA_CLUSTER_SECRET", "sixteen letters!"));
    let first = site.begin(0, &[FIRST, secret]).ready();
    let join = ("SIERRA_CLUSTER_JOIN", &*first.addr.to_string());
    let second = site.begin(1, &[join, secret]).ready();
    run_at(second.addr, "cluster wait").exits(0);
    second.kill();
    for settings in [&[][..], &[("SIERRA_CLUSTER_SECRET", "sixteen others!!")]] {
        site.begin(1, settings).read_log_until("the same cluster.secret?");
    }
    std::fs::remove_file(site.dir(1).join("node.key")).unwrap();
    let _impostor = site.begin(1, &[secret]).ready();
    until(|| run_at(first.addr, "cluster status").text().contains("KEY_CHANGED"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn the_last_remaining_node_keeps_the_clusters_bucket_count_and_key_rule() {
    let site = Site::new();
    let founding = [
        FIRST,
        ("SIERRA_REPLICATION_FACTOR", "1"),
        ("SIERRA_PARTITION_KEY_RULE", "braces"),
        ("SIERRA_BUCKET_COUNT", "2"),
    ];
    let mut first = site.begin(0, &founding).ready();
    let second = site.join(1, first.addr);
    let key = ask(first.addr, "EAPPEND order-{7} E").text("partition_key");
    run_at(second.addr, "cluster wait").exits(0);
    run_at(second.addr, "cluster remove 0").exits(0);
    first.exits(0);
    second.kill();
    let last = site.begin(1, &[FIRST, ("SIERRA_REPLICATION_FACTOR", "1")]).ready();
    run_at(last.addr, "cluster wait").exits(0);
    assert_eq!(ask(last.addr, "EAPPEND payment-{7} E").text("partition_key"), key);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_joining_node_adopts_the_single_key_rule() {
    let site = Site::new();
    let first = site.begin(0, &[FIRST, ("SIERRA_PARTITION_KEY_RULE", "single")]).ready();
    let second = site.join(1, first.addr);
    let key = ask(first.addr, "EWRITE w EVENT a E EVENT b E").text("partition_key");
    assert_eq!(ask(second.addr, "EWRITTEN w").text("partition_key"), key);
    assert_eq!(ask(second.addr, "EWRITE * EVENT b E EVENT c E").text("partition_key"), key);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_first_node_records_its_key_rule_for_backups() {
    let site = Site::new();
    let settings =
        [FIRST, ("SIERRA_REPLICATION_FACTOR", "1"), ("SIERRA_PARTITION_KEY_RULE", "braces")];
    let first = site.begin(0, &settings).ready();
    run_at(first.addr, "cluster wait").exits(0);
    assert!(ask(first.addr, "EAPPEND order-{7} E KEY other").is_ok());
    site.run(&format!("backup mirror --server {}", first.addr)).exits(0);
    site.run("restore mirror restored").exits(0).prints("partition.key_rule = \"braces\"");
}
