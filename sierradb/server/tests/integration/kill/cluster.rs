//! Injects faults into a three-node cluster while clients write: crashes, shutdowns, pauses, partitions and bit rot.
//! Afterwards every node must have all acknowledged events, and every subscriber must have received them once and in
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use sierradb_io::Prng;
use sierradb_io::sim::search_size;

use crate::kill::cables::Cables;
use crate::kill::follower::{Events, Follower, Goal};
use crate::kill::raw::{Connection, Reply, request};
use crate::kill::rot::{copy, flip_bits};
use crate::kill::writers::{Seen, Writer, check, places, read_all, settle};
use crate::kill::{Process, Starting};

const NODES: usize = 3;
/// The number of faults in the long variant of the test, which injects each kind twice.
const ROUNDS: usize = 12;
const WRITERS: u64 = 9;
/// The time limit for recovery. A failover takes about two seconds, but test machines are busy.
const BACK_LIMIT: Duration = Duration::from_secs(30);

/// A fault that the test injects into the cluster.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// One node is killed.
    Kill,
    /// One node is paused with `SIGSTOP`, and later resumed.
    Freeze,
    /// All nodes are killed at once.
    KillAll,
    /// One node shuts down gracefully.
    Stop,
    /// A node is cut off from the others, but not from its clients.
    Cut,
    /// One node is killed, and bits in its segments are flipped.
    Rot,
}

const TROUBLES: [Trouble; 6] =
    [Trouble::Kill, Trouble::Freeze, Trouble::KillAll, Trouble::Stop, Trouble::Cut, Trouble::Rot];

pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    settings: Vec<(&'static str, &'static str)>,
    addresses: Vec<SocketAddr>,
    cables: Cables,
    nodes: Vec<Option<Process>>,
}

impl Cluster {
    fn start() -> Self {
        Self::with(&[])
    }

    /// Starts a cluster whose nodes have these environment variables.
    pub(crate) fn with(settings: &[(&'static str, &'static str)]) -> Self {
        Self::of(settings, |_| {})
    }

    /// Starts a cluster after `fill` has prepared the parent of the data directories, which are named by node number.
    pub(crate) fn of(settings: &[(&'static str, &'static str)], fill: impl FnOnce(&Path)) -> Self {
        let addresses: Vec<_> = (0..NODES).map(|_| crate::ports::address()).collect();
        let (dir, cables) = (tempfile::tempdir().unwrap(), Cables::between(&addresses));
        fill(dir.path());
        let settings = settings.to_vec();
        let mut cluster = Self { dir, settings, addresses, cables, nodes: Vec::new() };
        // On the first start, no node becomes ready until all of them are running.
        let starting: Vec<_> = (0..NODES).map(|index| cluster.begin(index)).collect();
        cluster.nodes = starting.into_iter().map(|it| Some(it.ready())).collect();
        cluster
    }

    fn begin(&self, index: usize) -> Starting {
        let multiaddr = |it: SocketAddr| format!("/ip4/{}/tcp/{}", it.ip(), it.port());
        let seeds: Vec<_> = self.cables.of(index).into_iter().map(multiaddr).collect();
        let settings = [
            ("SIERRA_NODE_COUNT", NODES.to_string()),
            ("SIERRA_NODE_INDEX", index.to_string()),
            ("SIERRA_NETWORK_CLUSTER_ADDRESS", multiaddr(self.addresses[index])),
            ("SIERRA_CLUSTER_SEEDS", seeds.join(",")),
        ];
        let own = settings.iter().map(|(key, value)| (*key, value.as_str()));
        let settings: Vec<_> = own.chain(self.settings.iter().copied()).collect();
        Process::begin(&self.dir_of(index), &settings)
    }

    fn dir_of(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    pub(crate) fn addrs(&mut self) -> Vec<SocketAddr> {
        (0..NODES).map(|index| self.process(index).addr).collect()
    }

    /// Restarts the nodes in `down`.
    fn start_again(&mut self, down: &[usize]) {
        let starting: Vec<_> = down.iter().map(|index| (*index, self.begin(*index))).collect();
        for (index, starting) in starting {
            let process = starting.ready();
            assert!(process.took < BACK_LIMIT, "start of node {index} took {:?}", process.took);
            self.nodes[index] = Some(process);
        }
    }

    /// Repeats a request to node `index` until the reply satisfies `is_so`.
    pub(crate) fn wait_until(
        &mut self,
        index: usize,
        question: &[&str],
        is_so: impl Fn(&Reply) -> bool,
    ) {
        let mut connection = Connection::open(self.process(index).addr).unwrap();
        let late_at = Instant::now() + BACK_LIMIT;
        loop {
            let words: Vec<_> = question.iter().map(|word| word.as_bytes()).collect();
            let answer = connection.call(&words).unwrap();
            if is_so(&answer) {
                return;
            }
            assert!(Instant::now() < late_at, "node {index}: {question:?} is {answer:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn process(&mut self, index: usize) -> &mut Process {
        self.nodes[index].as_mut().unwrap()
    }

    fn signal(&mut self, index: usize, name: &str) {
        let id = self.process(index).child.id().to_string();
        assert!(Command::new("kill").args([name, &id]).status().unwrap().success());
    }

    /// Injects the fault, and returns the nodes that have exited.
    fn suffer(&mut self, trouble: Trouble, victim: usize) -> Vec<usize> {
        let victims = match trouble {
            Trouble::KillAll => (0..NODES).collect(),
            _ => vec![victim],
        };
        match trouble {
            Trouble::Freeze => {
                self.signal(victim, "-STOP");
                return Vec::new();
            }
            Trouble::Cut => {
                self.cables.cut(victim, true);
                return Vec::new();
            }
            Trouble::Stop => {
                self.signal(victim, "-TERM");
                assert!(self.nodes[victim].take().unwrap().child.wait().unwrap().success());
            }
            Trouble::Kill | Trouble::KillAll | Trouble::Rot => {
                victims.iter().for_each(|index| self.process(*index).child.kill().unwrap());
                victims.iter().for_each(|index| self.nodes[*index].take().unwrap().kill());
            }
        }
        victims
    }

    /// Reads all events through each node, and asserts that the nodes agree.
    fn read_all(&mut self) -> BTreeMap<String, Seen> {
        let mut views = (0..NODES).map(|index| {
            let mut connection = Connection::open(self.process(index).addr).unwrap();
            read_all(&mut connection)
        });
        let first = views.next().unwrap();
        views.for_each(|view| assert!(view == first, "nodes show different events"));
        first
    }
}

/// A cluster under test, with its clients and the statistics for the summary.
struct Campaign {
    cluster: Cluster,
    writers: Vec<Writer>,
    followers: Vec<Follower>,
    prng: Prng,
    /// The numbers of unacknowledged appends that were and were not stored.
    unknown: (u64, u64),
    /// The longest time for appends to resume after a fault.
    slowest: Duration,
    flipped: usize,
}

impl Campaign {
    fn new() -> Self {
        Self {
            cluster: Cluster::start(),
            writers: (0..WRITERS).map(Writer::new).collect(),
            followers: (0..NODES).map(|_| Follower::default()).collect(),
            prng: Prng::new(2003),
            unknown: (0, 0),
            slowest: Duration::ZERO,
            flipped: 0,
        }
    }

    /// Injects a fault while clients write and subscribe, then checks that every node has all acknowledged events.
    fn suffer(&mut self, trouble: Trouble) {
        let victim = usize::try_from(self.prng.below(NODES as u64)).unwrap();
        let goal = Goal::default();
        let followers = std::mem::take(&mut self.followers).into_iter().zip(self.cluster.addrs());
        let following: Vec<_> = followers.map(|(it, addr)| it.start(addr, &goal)).collect();
        let down = self.write_through(trouble, victim);
        if matches!(trouble, Trouble::Rot) {
            self.flipped += flip_bits(&self.cluster.dir_of(victim), &mut self.prng);
        }
        self.cluster.start_again(&down);
        let mut connection = Connection::open(self.cluster.process(victim).addr).unwrap();
        let all = read_all(&mut connection);
        self.writers.iter().flat_map(|it| &it.ops).for_each(|op| drop(check(op, &all)));
        for writer in &mut self.writers {
            let (stored, absent) = settle(writer, &mut connection, &all);
            self.unknown = (self.unknown.0 + stored, self.unknown.1 + absent);
        }
        let is_whole = |status: &Reply| status.number("quarantined") == 0;
        self.cluster.wait_until(victim, &["ECLUSTER", "STATUS"], is_whole);
        let all = self.cluster.read_all();
        let mut sent = BTreeSet::new();
        for op in self.writers.iter().flat_map(|writer| &writer.ops) {
            assert!(check(op, &all).is_some(), "{trouble:?}: {op:?}");
            sent.extend(op.events.iter().map(|(_, _, id, _)| id.to_string()));
        }
        assert!(all.keys().eq(sent.iter()), "events that nobody sent");
        let all = places(&all);
        *goal.lock().unwrap() = Some(all.clone());
        for (thread, addr) in following.into_iter().zip(self.cluster.addrs()) {
            let follower = thread.join().unwrap();
            self.followers.push(see_all(follower, addr, (&goal, &all)));
        }
    }

    /// Runs the writers while the fault hits `victim`. Returns the nodes that have exited.
    fn write_through(&mut self, trouble: Trouble, victim: usize) -> Vec<usize> {
        let addrs = self.cluster.addrs();
        let strikes_at = usize::try_from(self.prng.between(20, 600)).unwrap();
        std::thread::scope(|scope| {
            let (sender, receiver) = sync_channel(64);
            for (writer, addr) in self.writers.iter_mut().zip(addrs.iter().cycle()) {
                let sender = sender.clone();
                scope.spawn(move || writer.run(*addr, true, &sender));
            }
            drop(sender);
            assert!(receiver.iter().take(strikes_at).count() > 0);
            let down = self.cluster.suffer(trouble, victim);
            let since = Instant::now();
            if !matches!(trouble, Trouble::KillAll) {
                // The remaining nodes must keep acknowledging appends.
                let count = receiver.iter().take(3 * strikes_at).count();
                assert_eq!(count, 3 * strikes_at, "{trouble:?}: appends do not go on");
            }
            self.slowest = self.slowest.max(since.elapsed());
            match trouble {
                Trouble::Freeze => self.cluster.signal(victim, "-CONT"),
                Trouble::Cut => self.cluster.cables.cut(victim, false),
                _ => {}
            }
            drop(receiver); // writers stop at their next answer
            down
        })
    }

    /// Waits until the nodes have repaired all known corruption from their peers, then verifies each data directory.
    fn mend_all(&mut self) {
        for index in 0..NODES {
            let is_whole = |info: &Reply| match info {
                Reply::Text(text) => !String::from_utf8_lossy(text).contains("damaged_0"),
                other => panic!("{other:?}"),
            };
            self.cluster.wait_until(index, &["INFO", "segments"], is_whole);
        }
        for index in 0..NODES {
            self.cluster.signal(index, "-TERM");
            assert!(self.cluster.nodes[index].take().unwrap().child.wait().unwrap().success());
            let mut verify = Command::new(env!("CARGO_BIN_EXE_sierradb"));
            let found = verify.arg("verify").arg(self.cluster.dir_of(index)).output().unwrap();
            assert!(found.status.success(), "node {index}: {found:?}");
        }
        self.cluster.start_again(&[0, 1, 2]);
    }

    /// Restarts a node with a stale copy of its directory, and then with an empty one. The cluster rejects each with a
    /// specific reason and stays available. `ECLUSTER REPLACE` then admits the empty node.
    fn lose_a_disk(&mut self, old: &Path) {
        let dir = self.cluster.dir_of(0);
        self.cluster.nodes[0].take().unwrap().kill();
        std::fs::remove_dir_all(&dir).unwrap();
        copy(old, &dir);
        self.cluster.start_again(&[0]);
        let is_refused = |nodes: &Reply| {
            let Reply::List(nodes) = nodes else { panic!("{nodes:?}") };
            nodes[0].get("reason") == &Reply::Text(b"BOOT_WENT_BACK".to_vec())
        };
        self.cluster.wait_until(1, &["ECLUSTER", "NODES"], is_refused);
        self.cluster.nodes[0].take().unwrap().kill();
        std::fs::remove_dir_all(&dir).unwrap();
        let waiting = self.cluster.begin(0);
        let is_waiting = |nodes: &Reply| {
            let Reply::List(nodes) = nodes else { panic!("{nodes:?}") };
            nodes[0].get("reason") == &Reply::Text(b"INCARNATION_CHANGED".to_vec())
        };
        self.cluster.wait_until(1, &["ECLUSTER", "NODES"], is_waiting);
        let (sender, receiver) = sync_channel(64);
        let (writer, addr) = (&mut self.writers[0], self.cluster.process(1).addr);
        std::thread::scope(|scope| {
            scope.spawn(move || writer.run(addr, true, &sender));
            assert_eq!(receiver.iter().take(100).count(), 100);
            drop(receiver);
        });
        let is_done = |reply: &Reply| !matches!(reply, Reply::Error(_));
        self.cluster.wait_until(1, &["ECLUSTER", "REPLACE", "0"], is_done);
        self.cluster.nodes[0] = Some(waiting.ready());
        self.cluster
            .wait_until(0, &["ECLUSTER", "MOVES"], |moves| *moves == Reply::List(Vec::new()));
        for bucket in 0..4 {
            let state = dir.join(format!("buckets/{bucket:05}/state"));
            assert!(state.exists(), "nothing moves, but bucket {bucket} has not been copied");
        }
        self.cluster.read_all();
        self.cluster.nodes[1].take().unwrap().kill();
        let mut connection = Connection::open(self.cluster.process(0).addr).unwrap();
        assert!(!read_all(&mut connection).is_empty(), "it makes a majority with the third one");
    }
}

/// Resubscribes a subscriber that lost its connection, and waits until it has received all events.
fn see_all(follower: Follower, addr: SocketAddr, (goal, all): (&Goal, &Events)) -> Follower {
    if follower.has_all(all) {
        return follower;
    }
    let follower = follower.start(addr, goal).join().unwrap();
    assert!(follower.has_all(all), "the node at {addr} ended a subscription");
    follower
}

/// Injects `rounds` faults, and returns a summary.
fn campaign(rounds: usize) -> String {
    let mut campaign = Campaign::new();
    let old = tempfile::tempdir().unwrap();
    for round in 0..rounds {
        campaign.suffer(TROUBLES[round % TROUBLES.len()]);
        if round == 0 {
            campaign.cluster.nodes[0].take().unwrap().kill();
            copy(&campaign.cluster.dir_of(0), old.path());
            campaign.cluster.start_again(&[0]);
        }
    }
    campaign.mend_all();
    campaign.lose_a_disk(old.path());
    let Campaign { cluster, writers, unknown: (stored, absent), slowest, flipped, .. } = campaign;
    cluster.nodes.into_iter().flatten().for_each(Process::kill);
    let events: usize = writers.iter().flat_map(|it| &it.ops).map(|op| op.events.len()).sum();
    format!(
        "{rounds} troubles, {events} events, {flipped} bits turned; without answer: {stored} stored, \
         {absent} not; appends went on within {slowest:?}"
    )
}

#[test]
fn a_cluster_keeps_acknowledged_events_through_node_failures() {
    println!("{}", campaign(search_size(3, ROUNDS)));
}

#[test]
fn pipelined_appends_succeed_while_a_replica_is_paused() {
    let mut cluster = Cluster::with(&[("SIERRA_BUCKET_COUNT", "1")]);
    let is_done = |reply: &Reply| !matches!(reply, Reply::Error(_));
    cluster.wait_until(0, &["ECLUSTER", "TRANSFER", "0", "0"], is_done);
    let mut connection = Connection::open(cluster.process(0).addr).unwrap();
    let burst = request(&[b"EAPPEND", b"orders", b"Placed"]).repeat(200);
    for frozen in [1, 2] {
        cluster.signal(frozen, "-STOP");
        for _ in 0..5 {
            connection.0.get_mut().write_all(&burst).unwrap();
            for _ in 0..200 {
                let reply = connection.read().unwrap();
                assert!(is_done(&reply), "beside node {frozen}: {reply:?}");
            }
        }
        cluster.signal(frozen, "-CONT");
    }
}

#[test]
fn a_subscription_that_has_caught_up_waits_for_a_leader() {
    let mut cluster = Cluster::with(&[
        ("SIERRA_REPLICATION_FACTOR", "1"),
        ("SIERRA_REPLICATION_BUFFER_TIMEOUT_MS", "1000"),
    ]);
    let is_led = |it: &Reply| it.number("nodes_up") == 3 && it.number("without_leader") == 0;
    cluster.wait_until(0, &["ECLUSTER", "STATUS"], is_led);
    let (addr, streams) = (cluster.process(0).addr, ["a", "b", "c", "d", "e", "f"]);
    let down = [1, 2].map(|victim| cluster.suffer(Trouble::Kill, victim)).concat();
    let mut subscribers = streams.map(|stream| {
        let mut subscriber = Connection::open(addr).unwrap();
        let words: [&[u8]; 6] = [b"ESUB", stream.as_bytes(), b"FROM", b"0", b"PUSH", b"event"];
        assert!(matches!(subscriber.call(&words).unwrap(), Reply::Text(_)));
        subscriber
    });
    // The streams are empty, so each subscription looks for corruption at once, and that read times out.
    std::thread::sleep(Duration::from_millis(2_500));
    cluster.start_again(&down);
    cluster.wait_until(0, &["ECLUSTER", "STATUS"], is_led);
    for (stream, subscriber) in streams.iter().zip(&mut subscribers) {
        let append = ["EAPPEND", stream, "E"];
        cluster.wait_until(0, &append, |it| !matches!(it, Reply::Error(_)));
        let Reply::List(frame) = subscriber.read().unwrap() else { panic!("no frame") };
        assert_eq!(frame[0], Reply::Text(b"event".to_vec()), "{frame:?}");
    }
}
