//! Tests corrupt and divergent data directories: a server with bit rot grows into a cluster, a node returns with events
//! that the majority never had, and `sierradb recover` builds a new database from the surviving nodes.

use std::path::{Path, PathBuf};

use crate::kill::fleet::{FIRST, Site};
use crate::kill::raw::{Connection, Reply, ask};
use crate::kill::rot::{copy, forge_last_frame, overwrite};
use crate::process::{Process, eventually, run_at, until};

const SIZES: [(&str, &str); 3] = [
    ("SIERRA_SEGMENT_SIZE_BYTES", "131072"),
    ("SIERRA_BUCKET_COUNT", "2"),
    ("SIERRA_PARTITION_COUNT", "2"),
];

/// Two partition keys: the first maps to partition 0 in bucket 0, and the second to partition 1 in bucket 1.
const KEYS: [&str; 2] =
    ["00000000-0000-7000-8000-000000000000", "00000000-0000-7000-8000-400000000000"];

/// A running server process, with helper methods for sending requests to it.
struct Node(Process);

impl Node {
    fn start(site: &Site, number: usize, settings: &[(&str, &str)]) -> Self {
        Self(site.begin(number, &[&SIZES, settings].concat()).ready())
    }

    fn join(site: &Site, number: usize, at: &Self) -> Self {
        Self::start(site, number, &[("SIERRA_CLUSTER_JOIN", &at.0.addr.to_string())])
    }

    fn logged(&self, words: &str) -> usize {
        self.0.log().matches(words).count()
    }

    fn call(&self, words: &[&str]) -> Reply {
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        Connection::open(self.0.addr).unwrap().call(&words).unwrap()
    }

    /// Appends an event to the test's stream in `bucket`, and returns the event id.
    fn append(&self, bucket: usize, payload: &str) -> String {
        let words =
            ["EAPPEND", KEYS[bucket], "Noted", "PARTITION_KEY", KEYS[bucket], "PAYLOAD", payload];
        self.call(&words).text("event_id")
    }

    /// Appends enough to bucket 0 to seal two segments. The payload of the second event begins with `event 1 `.
    fn fill(&self) {
        (0..24).for_each(|number| {
            drop(self.append(0, &format!("event {number} {}", "x".repeat(20_000))))
        });
    }

    /// Returns the sorted payloads after `cursor` without their padding, and the next cursor.
    fn read_after(&self, cursor: &str) -> (Vec<String>, String) {
        let page = self.call(&["EALL", cursor, "COUNT", "1000"]);
        let head = |event: &Reply| event.text("payload").trim_end_matches('x').to_owned();
        let mut payloads: Vec<_> = page.list("events").iter().map(head).collect();
        payloads.sort();
        (payloads, page.text("cursor"))
    }

    fn database_id(&self) -> String {
        self.0.connect().info("server", "database_id")
    }

    fn wait_for_three_voters(&self) {
        until(|| {
            let status = self.call(&["ECLUSTER", "STATUS"]);
            ["voters", "moving", "quarantined"].map(|it| status.number(it)) == [3, 0, 0]
        });
    }

    fn term(&self, bucket: usize) -> i64 {
        eventually("the bucket has a leader", || {
            let Reply::List(buckets) = self.call(&["ECLUSTER", "PARTITIONS"]) else { return None };
            let Reply::Number(term) = buckets[bucket].get("term") else { return None };
            Some(*term)
        })
    }

    fn transfer(&self, bucket: usize, node: usize) {
        until(|| ask(self.0.addr, &format!("ECLUSTER TRANSFER {bucket} {node}")).is_ok());
    }

    /// Shuts the server down, and returns the number of divergences that it has logged.
    fn stop(mut self) -> usize {
        self.0.signal("TERM");
        self.0.exits(0);
        self.logged("DIVERGED")
    }
}

fn bucket_of(dir: &Path, bucket: u16) -> PathBuf {
    dir.join(format!("buckets/{bucket:05}"))
}

fn first_segment(dir: &Path) -> PathBuf {
    bucket_of(dir, 0).join("0000000001.seg")
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn corruption_blocks_bucket_moves_and_recovery_until_it_is_repaired() {
    let site = Site::new();
    let first = Node::start(&site, 0, &[FIRST]);
    first.fill();
    until(|| first_segment(&site.dir(0)).with_extension("idx").exists());
    overwrite(&first_segment(&site.dir(0)), "event 3 ");
    let others = [1, 2].map(|number| Node::join(&site, number, &first));
    let reason = eventually("another node shows the move as blocked", || {
        let Reply::List(moves) = others[0].call(&["ECLUSTER", "MOVES"]) else { return None };
        moves.iter().find(|it| it.text("step") == "blocked").map(|it| it.text("reason"))
    });
    assert!(reason.contains("in bucket 0 segment 1 at offset"), "{reason}");
    assert!(reason.contains("sierradb repair"), "{reason}");
    until(|| others[1].call(&["ECLUSTER", "STATUS"]).number("moving") == 1);
    assert_eq!(first.logged("for another replica"), 1, "the warning is not repeated");
    first.stop();

    site.run("repair node0 --bucket 1").exits(3).says("other nodes have replicas");
    site.run("repair node0 --bucket 0 --accept-tail-loss").exits(3).says("--accept-hole");
    site.run("repair node0 --bucket 0").exits(1).says("bucket 0 segment 1 offset");
    site.run("repair node0 --bucket 0 --accept-hole").exits(0);
    let first = Node::start(&site, 0, &[FIRST]);
    others[0].wait_for_three_voters();
    let (all, _) = first.read_after("0");
    assert_eq!(all.len(), 24);
    assert!(others.iter().all(|node| node.read_after("0").0 == all));
    let [second, third] = others;
    let before = first.database_id();
    let (_, common) = first.read_after("0");

    // Stop the first node early, so that its directory lacks the last event.
    assert_eq!(first.stop(), 0);
    copy(&site.dir(0), &site.dir(3));
    second.append(0, "lost");
    let (_, undone) = second.read_after(&common);
    site.run("recover node0 --with node1").exits(3).says("stop all nodes");
    assert_eq!([second.stop(), third.stop()], [0, 0], "a repaired hole is no divergence");
    let [repaired, copied] = [0, 1].map(|it| std::fs::read(first_segment(&site.dir(it))).unwrap());
    assert!(repaired == copied, "a learner that began before the repair has the same bytes");

    recover_from_corrupt_copies(&site);
    follow_cursors_across_a_recovery(&site, &before, &common, &undone);
}

/// Tests `recover` on corrupt directories. Directory 3 is a copy of directory 0, and directory 1 is one event ahead of
/// both.
fn recover_from_corrupt_copies(site: &Site) {
    site.run("recover node3 --with node3/.").exits(3).says("the same directory");
    site.run("recover node3 --with node0").exits(1).says("both copies of node 0");
    overwrite(&first_segment(&site.dir(3)), "event 1 ");
    overwrite(&first_segment(&site.dir(1)), "event 0 ");
    let refused = site.run("recover node3 --new-quorum").exits(3);
    refused.says("corruption in node3, bucket 0 segment 1 offset");
    site.run("recover node3 --with node1").exits(1).says("has an intact copy");
    site.run("verify node3").exits(2);
    site.run("recover node3 --with node1 --new-quorum").exits(0).says("repaired");
    site.run("verify node3").exits(0).says("25 events");

    // Without an intact copy, following the tool's advice yields a directory that passes `verify`.
    let accepted = site.run("recover node1 --new-quorum --accept-lost-buckets").exits(0);
    accepted.says("sierradb repair node1 --bucket 0 --accept-hole");
    site.run("repair node1 --bucket 0 --accept-hole").exits(0);
    Node::start(site, 1, &[]).stop(); // builds the index files
    site.run("verify node1").exits(0);
}

/// Checks `EALL` cursors after `sierradb recover` on directory 0. The cursor `common` is within the recovered history,
/// and `undone` is past an event that the recovery lost.
fn follow_cursors_across_a_recovery(site: &Site, before: &str, common: &str, undone: &str) {
    let printed = site.run("recover node0 --new-quorum").exits(0);
    let first = Node::start(site, 0, &[FIRST]);
    let id = first.database_id();
    assert_ne!(id, before);
    printed.says(&id);
    first.append(0, "new");
    let check = |node: &Node| {
        let Reply::Error(refusal) = node.call(&["EALL", undone]) else {
            panic!("the cursor skips an event")
        };
        let (_, back) = refusal.split_once("go on from ").unwrap();
        assert_eq!(node.database_id(), id);
        [common, back].iter().for_each(|cursor| assert_eq!(node.read_after(cursor).0, ["new"]));
    };
    check(&first);
    let joined = Node::join(site, 4, &first);
    check(&joined);
    until(|| site.dir(4).join("history").exists());
    joined.stop();
    check(&Node::start(site, 4, &[]));
    site.run("recover node2 --with node4").exits(3).says("different cluster");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn replica_with_a_divergent_log_serves_no_reads_and_its_files_are_set_aside() {
    let site = Site::new();
    let first = Node::start(&site, 0, &[FIRST]);
    let others = [1, 2].map(|number| Node::join(&site, number, &first));
    first.append(0, "common");
    run_at(first.0.addr, "cluster wait").exits(0);
    first.wait_for_three_voters();
    others.iter().for_each(|node| assert_eq!(node.read_after("0").0, ["common"]));
    let [second, third] = others;
    assert_eq!([first.stop(), second.stop(), third.stop()], [0, 0, 0]);

    // Two nodes commit events. Then one of them is rolled back, and forms a majority with the third node.
    copy(&site.dir(1), &site.dir(3));
    let (first, second) = (Node::start(&site, 0, &[FIRST]), Node::start(&site, 1, &[]));
    let ids = [0, 1, 1, 1, 1, 1, 1].map(|bucket| first.append(bucket, "forgotten"));
    // The leadership handover at shutdown raises the term by one, or by two if the first election fails.
    let max_terms = [0, 1].map(|bucket| first.term(bucket) + 2);
    assert_eq!([first.stop(), second.stop()], [0, 0]);
    std::fs::remove_dir_all(site.dir(1).join("buckets")).unwrap();
    std::fs::remove_file(site.dir(1).join("ends")).unwrap();
    copy(&site.dir(3).join("buckets"), &site.dir(1).join("buckets"));
    let [second, third] = [1, 2].map(|number| Node::start(&site, number, &[]));
    // This gives two kinds of divergence: in bucket 0 the first node has a different event at the same sequence, and in
    // bucket 1 it has committed more events than the leader.
    second.append(0, "other");
    // Raise the majority's terms, so that the first node cannot win an election with its divergent log when it returns.
    for (bucket, max_term) in max_terms.into_iter().enumerate() {
        for node in [1, 2].into_iter().cycle().take_while(|_| second.term(bucket) <= max_term) {
            second.transfer(bucket, node);
        }
    }
    let (expected, _) = third.read_after("0");
    assert_eq!(expected, ["common", "other"]);
    copy(&site.dir(0), &site.dir(4));

    let first = Node::start(&site, 0, &[FIRST]);
    for id in &ids {
        assert_eq!(first.call(&["EGET", id]), Reply::Null);
    }
    assert_eq!(first.read_after("0").0, expected);
    until(|| first.logged("has moved its own copy") == 2);
    for bucket in [0, 1] {
        let dump = format!("dump node0/buckets/{bucket:05}/diverged-1/0000000001.seg");
        site.run(&dump).exits(0).says(&ids[bucket]);
    }
    first.wait_for_three_voters();
    // The divergent watermark is discarded too, so a read from a position in the discarded history gets a reply with
    // the `ahead` field.
    until(|| {
        let mut consumer = Connection::open(first.0.addr).unwrap();
        let reply = consumer.try_ask("EREAD PARTITIONS 1 FROM 3");
        let Ok(Reply::Map(fields)) = reply else { return false };
        fields.iter().any(|(name, _)| *name == Reply::Text(b"ahead".to_vec()))
    });

    // The scrub detects a divergence that arises without a leader change.
    second.transfer(0, 1);
    second.append(0, "last");
    let (expected, _) = first.read_after("0");
    assert_eq!(third.read_after("0").0, expected);
    forge_last_frame(&bucket_of(&site.dir(0), 0));
    for node in [&first, &third] {
        node.call(&["ECLUSTER", "SCRUB", "NOW"]);
    }
    until(|| first.logged("diverged-2") == 1);
    assert_eq!(first.read_after("0").0, expected);
    first.stop();
    assert_eq!([second.stop(), third.stop()], [0, 0], "the majority raises no alarm");

    site.run("recover node1 --with node4").exits(3).says("different histories of bucket 0");
    site.run("recover node2 --with node3").exits(1).says("is an older copy of node 1");
}
