//! Follows the manual to grow one server to five nodes and shrink it again under load, then recovers from a lost
//! majority.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use crate::kill::follower::{Follower, Goal};
use crate::kill::raw::{Connection, Reply};
use crate::kill::writers::{Writer, check, places, read_all, settle};
use crate::kill::{Process, Starting};
use crate::ports;

/// Test machines are busy.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) const FIRST: (&str, &str) = ("SIERRA_CLUSTER_ALLOW_JOIN", "true");

/// Directories and cluster ports of nodes.
pub(crate) struct Site {
    dir: tempfile::TempDir,
    pub(crate) ports: Vec<u16>,
}

impl Site {
    pub(crate) fn new() -> Self {
        let ports = (0..6).map(|_| ports::reserve()).collect();
        Self { dir: tempfile::tempdir().unwrap(), ports }
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    pub(crate) fn begin(&self, node: usize, settings: &[(&str, &str)]) -> Starting {
        let address = format!("/ip4/127.0.0.1/tcp/{}", self.ports[node]);
        let own = [("SIERRA_NETWORK_CLUSTER_ADDRESS", address.as_str())];
        Process::begin(&self.dir(node), &[&own, settings].concat())
    }

    /// Joins a node through `at`. Its configured bucket count deliberately differs from the cluster's.
    pub(crate) fn join(&self, node: usize, at: SocketAddr) -> Process {
        let settings = [("SIERRA_CLUSTER_JOIN", &*at.to_string()), ("SIERRA_BUCKET_COUNT", "8")];
        self.begin(node, &settings).ready()
    }
}

pub(crate) fn tool(words: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sierradb")).env_clear().args(words).output().unwrap()
}

/// Runs `sierradb cluster …`; returns what it printed, or its error.
pub(crate) fn cluster(at: SocketAddr, words: &[&str]) -> Result<String, String> {
    let output = tool(&[&["cluster"], words, &["--server", &at.to_string()]].concat());
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

/// Returns each node's id and the number of buckets in which it votes.
fn loads(at: SocketAddr) -> Vec<(i64, i64)> {
    let nodes = Connection::open(at).unwrap().call(&[b"ECLUSTER", b"NODES"]).unwrap();
    let Reply::List(nodes) = nodes else { panic!("{nodes:?}") };
    nodes.iter().map(|it| (it.number("node_id"), it.number("replicas"))).collect()
}

/// Waits for a startup to fail, and returns its log.
fn refusal(starting: Starting) -> String {
    let output = starting.child.wait_with_output().unwrap();
    assert!(!output.status.success());
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Lets `writers` append at `at` for as long as `meanwhile` takes.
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
                std::thread::sleep(Duration::from_millis(5)); // the servers need the processors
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
    let mirror = site.dir.path().join("mirror");
    let output = tool(&["backup", mirror.to_str().unwrap(), "--server", &at.to_string()]);
    assert!(output.status.success(), "{output:?}");
}

fn replace_the_disk_of(site: &Site, node: Process, at: SocketAddr) -> Process {
    assert!(cluster(at, &["replace", "2"]).unwrap().contains("nothing to replace"));
    node.kill();
    std::fs::rename(site.dir(2), site.dir(5)).unwrap();
    let waiting =
        site.begin(2, &[("SIERRA_CLUSTER_JOIN", &at.to_string()), ("SIERRA_NODE_INDEX", "2")]);
    let late_at = Instant::now() + PATIENCE;
    while let Err(error) = cluster(at, &["replace", "2"]) {
        assert!(Instant::now() < late_at, "{error}");
    }
    waiting.ready()
}

#[test]
fn a_server_grows_to_a_cluster_that_heals_shrinks_and_is_recovered() {
    let (site, mut writers) = (Site::new(), (0..3).map(Writer::new).collect::<Vec<_>>());
    let alone = site.begin(0, &[]).ready(); // an address alone makes no node of it
    while_writing(&mut writers, alone.addr, || std::thread::sleep(Duration::from_secs(1)));
    assert!(cluster(alone.addr, &["drain", "0"]).unwrap_err().contains("--allow-join"));
    alone.kill();

    site.begin(0, &[FIRST, ("SIERRA_REPLICATION_FACTOR", "1")]).ready().kill();
    assert!(
        refusal(site.begin(0, &[("SIERRA_CLUSTER_JOIN", "127.0.0.1:1")])).contains("own cluster")
    );
    let mut first = site.begin(0, &[FIRST]).ready();
    let second = site.join(1, first.addr);
    let (at, goal) = (second.addr, Goal::default());
    let following = Follower::default().start(at, &goal);
    assert!(cluster(at, &["wait"]).unwrap().contains("learning"));
    let rest = while_writing(&mut writers, at, || {
        let third = site.join(2, at);
        cluster(at, &["wait"]).unwrap();
        assert_eq!(loads(at), [(0, 4), (1, 4), (2, 4)]);
        assert!(
            cluster(at, &["drain", "0"])
                .unwrap_err()
                .contains("2 nodes would remain for 3 replicas")
        );
        let (mut fourth, fifth) = (site.join(3, first.addr), site.join(4, third.addr));
        cluster(at, &["wait"]).unwrap();
        assert!(loads(at).iter().all(|(_, load)| (2..=3).contains(load)), "{:?}", loads(at));
        back_up(&site, at); // through a node that lacks some buckets
        let third = replace_the_disk_of(&site, third, at);
        for (number, process) in [("0", &mut first), ("3", &mut fourth)] {
            cluster(at, &["remove", number]).unwrap();
            assert!(process.child.wait().unwrap().success(), "node {number} stops by itself");
        }
        [third, fifth]
    });
    assert_eq!(loads(at), [(1, 4), (2, 4), (4, 4)]);
    assert!(refusal(site.begin(0, &[])).contains("was removed"));
    assert!(refusal(Process::begin(&site.dir(5), &[])).contains("belongs to a cluster"));

    let all = read_all(&mut Connection::open(at).unwrap());
    assert!(writers.iter().flat_map(|it| &it.ops).all(|op| check(op, &all).is_some()));
    *goal.lock().unwrap() = Some(places(&all));
    assert!(following.join().unwrap().has_all(&places(&all)), "the subscription has ended");
    back_up(&site, at);
    rest.into_iter().chain([second]).for_each(Process::kill);

    // Without seeds or `--join`, the nodes find each other at their stored addresses.
    let again = [2, 4].map(|node| site.begin(node, &[])).map(Starting::ready);
    assert!(read_all(&mut Connection::open(again[0].addr).unwrap()) == all);
    drop(again);

    let (left, other) = (site.dir(1), site.dir(4));
    let repair = tool(&["repair", left.to_str().unwrap(), "--bucket", "0", "--accept-tail-loss"]);
    assert_eq!(repair.status.code(), Some(3));
    let drained = tool(&["recover", site.dir(0).to_str().unwrap(), "--new-quorum"]);
    assert!(String::from_utf8_lossy(&drained.stderr).contains("no complete copy"), "{drained:?}");
    let recover = ["recover", left.to_str().unwrap(), "--with", other.to_str().unwrap()];
    assert_eq!(tool(&recover).status.code(), Some(1));
    assert!(tool(&[&recover[..], &["--new-quorum"]].concat()).status.success());
    assert!(tool(&["verify", recover[1]]).status.success());
    let recovered = site.begin(1, &[FIRST]).ready();
    let old = site.begin(2, &[]).ready();
    std::fs::remove_dir_all(site.dir(0)).unwrap();
    let newcomer = site.join(0, recovered.addr);
    cluster(recovered.addr, &["wait"]).unwrap();
    assert!(read_all(&mut Connection::open(newcomer.addr).unwrap()) == all);
    assert_eq!(loads(recovered.addr), [(0, 4), (1, 0)]);
    let status = Connection::open(old.addr).unwrap().call(&[b"ECLUSTER", b"STATUS"]).unwrap();
    assert_eq!(status.number("nodes_up"), 1, "a node of the old cluster meets none of the new");
    drop((recovered, old, newcomer));

    // Build a new cluster from the backup, whose logs contain the old cluster's membership changes.
    let (new, mirror) = (Site::new(), site.dir.path().join("mirror"));
    let restored = tool(&["restore", mirror.to_str().unwrap(), new.dir(0).to_str().unwrap()]);
    assert!(restored.status.success(), "{restored:?}");
    let first = new.begin(0, &[FIRST]).ready();
    let others = [1, 2].map(|node| new.join(node, first.addr));
    cluster(first.addr, &["wait"]).unwrap();
    assert_eq!(loads(first.addr), [(0, 4), (1, 4), (2, 4)]);
    first.kill();
    assert!(read_all(&mut Connection::open(others[0].addr).unwrap()) == all);
}

/// Reads the log of a start up to a line with these words.
fn read_until(starting: &mut Starting, words: &str) {
    let mut lines = BufReader::new(starting.child.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(words)), "it ended without: {words}");
}

#[test]
fn a_node_needs_the_cluster_secret_and_its_original_key_to_rejoin() {
    let (site, secret) = (Site::new(), ("SIERRA_CLUSTER_SECRET", "sixteen letters!"));
    let first = site.begin(0, &[FIRST, secret]).ready();
    let join = ("SIERRA_CLUSTER_JOIN", &*first.addr.to_string());
    let second = site.begin(1, &[join, secret]).ready();
    cluster(second.addr, &["wait"]).unwrap();
    second.kill();
    let nodes = || format!("{:?}", cluster(first.addr, &["status"]));
    for settings in [&[][..], &[("SIERRA_CLUSTER_SECRET", "sixteen others!!")]] {
        let mut stranger = site.begin(1, settings);
        read_until(&mut stranger, "the same cluster.secret?");
        stranger.child.kill().unwrap();
        stranger.child.wait().unwrap();
    }
    std::fs::remove_file(site.dir(1).join("node.key")).unwrap();
    let _impostor = site.begin(1, &[secret]).ready();
    let late_at = Instant::now() + PATIENCE;
    while !nodes().contains("KEY_CHANGED") {
        assert!(Instant::now() < late_at, "{}", nodes());
    }
}

#[test]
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
    let append = |at: SocketAddr, stream: &[u8]| {
        Connection::open(at)
            .unwrap()
            .call(&[b"EAPPEND", stream, b"E"])
            .unwrap()
            .text("partition_key")
    };
    let key = append(first.addr, b"order-{7}");
    cluster(second.addr, &["wait"]).unwrap();
    cluster(second.addr, &["remove", "0"]).unwrap();
    assert!(first.child.wait().unwrap().success());
    second.kill();
    let last = site.begin(1, &[FIRST, ("SIERRA_REPLICATION_FACTOR", "1")]).ready();
    cluster(last.addr, &["wait"]).unwrap();
    assert_eq!(append(last.addr, b"payment-{7}"), key);
}
