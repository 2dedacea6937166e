//! Injects faults into a three-node cluster while clients write: crashes, shutdowns, pauses, partitions and bit rot.
//! Afterwards every node must have all acknowledged events, and every subscriber must have received them once and in
//! order.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use sierradb_io::Prng;
use sierradb_io::sim::search_size;

use crate::kill::cables::Cables;
use crate::kill::fleet::{Site, multiaddr};
use crate::kill::follower::{Events, Follower, Goal};
use crate::kill::raw::{Connection, Reply};
use crate::kill::rot::{copy, flip_bits};
use crate::kill::writers::{Seen, Writer, check, places, read_all, settle};
use crate::process::Process;
use crate::resp::request;

const NODES: usize = 3;
/// The number of faults in the long variant of the test, enough to inject each kind of fault twice.
const ROUNDS: usize = 12;
const WRITERS: u64 = 9;
/// The longest time that the cluster may take to recover from a fault. A failover takes about two seconds, but test
/// machines may be busy.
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
    settings: Vec<(&'static str, &'static str)>,

    cables: Cables,
    nodes: Vec<Option<Process>>,
    site: Site,
}

impl Cluster {
    /// Starts a cluster whose nodes have these environment variables.
    pub(crate) fn with(settings: &[(&'static str, &'static str)]) -> Self {
        Self::of(settings, |_| {})
    }

    /// Starts a cluster after `fill` has prepared the parent of the data directories, which are named `node0` to `node2`.
    pub(crate) fn of(settings: &[(&'static str, &'static str)], fill: impl FnOnce(&Path)) -> Self {
        let site = Site::new();
        fill(&site.root);
        let cables = Cables::between(&site.addrs[..NODES]);
        let mut cluster = Self { site, settings: settings.to_vec(), cables, nodes: Vec::new() };
        // On the first start, no node becomes ready until all of them are running.
        let starting: Vec<_> = (0..NODES).map(|index| cluster.begin(index)).collect();
        cluster.nodes = starting.into_iter().map(|it| Some(it.ready())).collect();
        cluster
    }

    fn begin(&self, index: usize) -> Process {
        let seeds: Vec<_> = self.cables.of(index).into_iter().map(multiaddr).collect();
        let own = [
            ("SIERRA_NODE_COUNT", &*NODES.to_string()),
            ("SIERRA_NODE_INDEX", &index.to_string()),
            ("SIERRA_CLUSTER_SEEDS", &seeds.join(",")),
        ];
        self.site.begin(index, &[&own, &self.settings[..]].concat())
    }

    pub(crate) fn addrs(&mut self) -> Vec<SocketAddr> {
        (0..NODES).map(|index| self.process(index).addr).collect()
    }

    /// Restarts the nodes in `down`.
    fn start_again(&mut self, down: &[usize]) {
        let starting: Vec<_> = down.iter().map(|index| (*index, self.begin(*index))).collect();
        for (index, starting) in starting {
            let process = starting.ready();
            assert!(process.started.elapsed() < BACK_LIMIT, "node {index} started too slowly");
            self.nodes[index] = Some(process);
        }
    }

    /// Repeats a request to node `index` until the reply satisfies `is_so`.
    pub(crate) fn wait_until(&mut self, index: usize, line: &str, is_so: impl Fn(&Reply) -> bool) {
        let mut connection = Connection::open(self.process(index).addr).unwrap();
        let late_at = Instant::now() + BACK_LIMIT;
        loop {
            let answer = connection.ask(line);
            if is_so(&answer) {
                return;
            }
            assert!(Instant::now() < late_at, "node {index}: {line} is {answer:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn process(&mut self, index: usize) -> &mut Process {
        self.nodes[index].as_mut().unwrap()
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.nodes[index] = None;
    }

    fn signal(&mut self, index: usize, name: &str) {
        self.process(index).signal(name);
    }

    /// Injects the fault, and returns the nodes that have exited.
    fn suffer(&mut self, trouble: Trouble, victim: usize) -> Vec<usize> {
        let victims = match trouble {
            Trouble::KillAll => (0..NODES).collect(),
            _ => vec![victim],
        };
        match trouble {
            Trouble::Freeze => {
                self.signal(victim, "STOP");
                return Vec::new();
            }
            Trouble::Cut => {
                self.cables.cut(victim, true);
                return Vec::new();
            }
            Trouble::Stop => {
                self.nodes[victim].take().unwrap().stop();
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
    /// How many appends with an unknown outcome turned out to be stored, and how many did not.
    unknown: (u64, u64),
    /// The longest time for appends to resume after a fault.
    slowest: Duration,
    flipped: usize,
}

impl Campaign {
    fn new() -> Self {
        Self {
            cluster: Cluster::with(&[]),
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
            self.flipped += flip_bits(&self.cluster.site.dir(victim), &mut self.prng);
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
        self.cluster.wait_until(victim, "ECLUSTER STATUS", is_whole);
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
            self.followers.push(see_all(follower, addr, &goal, &all));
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
                Trouble::Freeze => self.cluster.signal(victim, "CONT"),
                Trouble::Cut => self.cluster.cables.cut(victim, false),
                _ => {}
            }
            drop(receiver); // each writer stops at its next reply
            down
        })
    }

    /// Waits until the nodes have repaired all known corruption from their peers, then verifies each data directory.
    fn heal_all(&mut self) {
        for index in 0..NODES {
            let is_whole = |info: &Reply| match info {
                Reply::Text(text) => !String::from_utf8_lossy(text).contains("damaged_0"),
                other => panic!("{other:?}"),
            };
            self.cluster.wait_until(index, "INFO segments", is_whole);
        }
        for index in 0..NODES {
            self.cluster.nodes[index].take().unwrap().stop();
            self.cluster.site.run(&format!("verify node{index}")).exits(0);
        }
        self.cluster.start_again(&[0, 1, 2]);
    }

    /// Restarts a node with a stale copy of its data directory, and then with an empty directory. Checks that the
    /// cluster rejects both with a specific reason and stays available, and that `ECLUSTER REPLACE` then admits the
    /// empty node.
    fn lose_a_disk(&mut self, old: &Path) {
        let dir = self.cluster.site.dir(0);
        self.cluster.nodes[0].take().unwrap().kill();
        std::fs::remove_dir_all(&dir).unwrap();
        copy(old, &dir);
        self.cluster.start_again(&[0]);
        let has_reason = |reason: &'static str| {
            move |nodes: &Reply| *nodes.items()[0].get("reason") == Reply::Text(reason.into())
        };
        self.cluster.wait_until(1, "ECLUSTER NODES", has_reason("BOOT_WENT_BACK"));
        self.cluster.nodes[0].take().unwrap().kill();
        std::fs::remove_dir_all(&dir).unwrap();
        let waiting = self.cluster.begin(0);
        self.cluster.wait_until(1, "ECLUSTER NODES", has_reason("INCARNATION_CHANGED"));
        let (sender, receiver) = sync_channel(64);
        let (writer, addr) = (&mut self.writers[0], self.cluster.process(1).addr);
        std::thread::scope(|scope| {
            scope.spawn(move || writer.run(addr, true, &sender));
            assert_eq!(receiver.iter().take(100).count(), 100);
            drop(receiver);
        });
        self.cluster.wait_until(1, "ECLUSTER REPLACE 0", Reply::is_ok);
        self.cluster.nodes[0] = Some(waiting.ready());
        self.cluster.wait_until(0, "ECLUSTER MOVES", |moves| *moves == Reply::List(Vec::new()));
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
fn see_all(follower: Follower, addr: SocketAddr, goal: &Goal, all: &Events) -> Follower {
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
            copy(&campaign.cluster.site.dir(0), old.path());
            campaign.cluster.start_again(&[0]);
        }
    }
    campaign.heal_all();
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
#[ignore = "slow: .ci/run includes it"]
fn a_cluster_keeps_acknowledged_events_through_node_failures() {
    println!("{}", campaign(search_size(3, ROUNDS)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn pipelined_appends_succeed_while_a_replica_is_paused() {
    let mut cluster = Cluster::with(&[("SIERRA_BUCKET_COUNT", "1")]);
    cluster.wait_until(0, "ECLUSTER TRANSFER 0 0", Reply::is_ok);
    let mut connection = Connection::open(cluster.process(0).addr).unwrap();
    let burst = request(&[b"EAPPEND", b"orders", b"Placed"]).repeat(200);
    for frozen in [1, 2] {
        cluster.signal(frozen, "STOP");
        for _ in 0..5 {
            connection.0.get_mut().write_all(&burst).unwrap();
            for _ in 0..200 {
                let reply = connection.read().unwrap();
                assert!(reply.is_ok(), "beside node {frozen}: {reply:?}");
            }
        }
        cluster.signal(frozen, "CONT");
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn idle_subscription_stays_open_while_its_bucket_has_no_leader() {
    let mut cluster = Cluster::with(&[
        ("SIERRA_REPLICATION_FACTOR", "1"),
        ("SIERRA_REPLICATION_BUFFER_TIMEOUT_MS", "1000"),
    ]);
    let is_led = |it: &Reply| it.number("nodes_up") == 3 && it.number("without_leader") == 0;
    cluster.wait_until(0, "ECLUSTER STATUS", is_led);
    let (addr, streams) = (cluster.process(0).addr, ["a", "b", "c", "d", "e", "f"]);
    let down = [1, 2].map(|victim| cluster.suffer(Trouble::Kill, victim)).concat();
    let mut subscribers = streams.map(|stream| {
        let mut subscriber = Connection::open(addr).unwrap();
        assert_matches!(
            subscriber.ask(&format!("ESUB {stream} FROM 0 PUSH event")),
            Reply::Text(_)
        );
        subscriber
    });
    // The streams are empty, so each subscription immediately issues a read to check for corruption. Wait until that
    // read has timed out.
    std::thread::sleep(Duration::from_millis(2_500));
    cluster.start_again(&down);
    cluster.wait_until(0, "ECLUSTER STATUS", is_led);
    for (stream, subscriber) in streams.iter().zip(&mut subscribers) {
        cluster.wait_until(0, &format!("EAPPEND {stream} E"), Reply::is_ok);
        let Reply::List(frame) = subscriber.read().unwrap() else { panic!("no frame") };
        assert_eq!(frame[0], Reply::Text(b"event".to_vec()), "{frame:?}");
    }
}
