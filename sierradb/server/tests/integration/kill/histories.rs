//! Tests corrupt and divergent data directories: a server with bit rot grows into a cluster, a node returns with events
//! that the majority never had, and `sierradb recover` builds a new database from the surviving nodes.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::kill::members::{FIRST, PATIENCE, Site, cluster, tool};
use crate::kill::raw::{Connection, Reply};
use crate::kill::rot::{copy, forge_last_frame, overwrite};
use crate::kill::{Process, Starting};

const SIZES: [(&str, &str); 3] = [
    ("SIERRA_SEGMENT_SIZE_BYTES", "131072"),
    ("SIERRA_BUCKET_COUNT", "2"),
    ("SIERRA_PARTITION_COUNT", "2"),
];

/// Partition keys of partitions 0 and 1, and so of buckets 0 and 1.
const KEYS: [&str; 2] =
    ["00000000-0000-7000-8000-000000000000", "00000000-0000-7000-8000-400000000000"];

/// A running server, with the requests that these tests send to it.
struct Node {
    process: Process,
    log: Arc<Mutex<String>>,
}

impl Node {
    #[expect(clippy::print_stdout, reason = "the log is shown if the test fails")]
    fn start(site: &Site, number: usize, settings: &[(&str, &str)]) -> Self {
        let Starting { mut child, since } = site.begin(number, &[&SIZES, settings].concat());
        let (stdout, log) = (child.stdout.take().unwrap(), Arc::new(Mutex::new(String::new())));
        let kept = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                println!("node {number}: {line}");
                *kept.lock().unwrap() += &(line + "\n");
            }
        });
        let mut process = Process { child, addr: ([0; 4], 0).into(), took: since.elapsed() };
        process.addr = eventually("the server is ready", || {
            let log = log.lock().unwrap();
            assert!(process.child.try_wait().unwrap().is_none(), "it has ended: {log}");
            log.split_once("ready to receive connections on ")?.1.lines().next()?.parse().ok()
        });
        Self { process, log }
    }

    fn join(site: &Site, number: usize, at: &Self) -> Self {
        Self::start(site, number, &[("SIERRA_CLUSTER_JOIN", &at.addr().to_string())])
    }

    fn addr(&self) -> SocketAddr {
        self.process.addr
    }

    fn logged(&self, words: &str) -> usize {
        self.log.lock().unwrap().matches(words).count()
    }

    fn call(&self, words: &[&str]) -> Reply {
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        Connection::open(self.addr()).unwrap().call(&words).unwrap()
    }

    /// Appends an event to the stream of a bucket, and returns its id.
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
        let Reply::Text(info) = self.call(&["INFO", "server"]) else { panic!("INFO is no text") };
        let info = String::from_utf8(info).unwrap();
        info.lines().find_map(|line| line.strip_prefix("database_id:")).unwrap().to_owned()
    }

    fn wait_for_three_voters(&self) {
        eventually("all three nodes vote", || {
            let status = self.call(&["ECLUSTER", "STATUS"]);
            (["voters", "moving", "quarantined"].map(|it| status.number(it)) == [3, 0, 0])
                .then_some(())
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
        eventually("the leadership is transferred", || {
            let reply =
                self.call(&["ECLUSTER", "TRANSFER", &bucket.to_string(), &node.to_string()]);
            (!matches!(reply, Reply::Error(_))).then_some(())
        });
    }

    /// Shuts the server down, and returns the number of divergences that it has logged.
    fn stop(mut self) -> usize {
        let id = self.process.child.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &id]).status().unwrap().success());
        assert!(self.process.child.wait().unwrap().success());
        self.logged("DIVERGED")
    }
}

fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let late_at = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < late_at, "gave up waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn bucket_of(dir: &Path, bucket: u16) -> PathBuf {
    dir.join(format!("buckets/{bucket:05}"))
}

fn first_segment(dir: &Path) -> PathBuf {
    bucket_of(dir, 0).join("0000000001.seg")
}

/// Runs a tool, checks its exit code, and returns all that it printed.
fn run(code: i32, words: &[&str]) -> String {
    let Output { status, stdout, stderr } = tool(words);
    let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{words:?}: {printed}");
    printed
}

fn assert_has(printed: &str, words: &str) {
    assert!(printed.contains(words), "no '{words}' in: {printed}");
}

fn names(site: &Site) -> [String; 6] {
    std::array::from_fn(|number| site.dir(number).to_str().unwrap().to_owned())
}

#[test]
fn corruption_blocks_bucket_moves_and_recovery_until_it_is_repaired() {
    let site = Site::new();
    let first = Node::start(&site, 0, &[FIRST]);
    first.fill();
    eventually("a segment is sealed", || {
        first_segment(&site.dir(0)).with_extension("idx").exists().then_some(())
    });
    overwrite(&first_segment(&site.dir(0)), "event 3 ");
    let others = [1, 2].map(|number| Node::join(&site, number, &first));
    let reason = eventually("another node shows the move as blocked", || {
        let Reply::List(moves) = others[0].call(&["ECLUSTER", "MOVES"]) else { return None };
        moves.iter().find(|it| it.text("step") == "blocked").map(|it| it.text("reason"))
    });
    assert_has(&reason, "in bucket 0 segment 1 at offset");
    assert_has(&reason, "sierradb repair");
    eventually("bucket 1 has moved", || {
        (others[1].call(&["ECLUSTER", "STATUS"]).number("moving") == 1).then_some(())
    });
    assert_eq!(first.logged("for another replica"), 1, "the warning is not repeated");
    first.stop();

    let dirs = names(&site);
    assert_has(&run(3, &["repair", &dirs[0], "--bucket", "1"]), "other nodes have replicas");
    assert_has(
        &run(3, &["repair", &dirs[0], "--bucket", "0", "--accept-tail-loss"]),
        "--accept-hole",
    );
    assert_has(&run(1, &["repair", &dirs[0], "--bucket", "0"]), "bucket 0 segment 1 offset");
    run(0, &["repair", &dirs[0], "--bucket", "0", "--accept-hole"]);
    let first = Node::start(&site, 0, &[FIRST]);
    others[0].wait_for_three_voters();
    let (all, _) = first.read_after("0");
    assert_eq!(all.len(), 24);
    assert!(others.iter().all(|node| node.read_after("0").0 == all));
    let [second, third] = others;
    let before = first.database_id();
    let (_, common) = first.read_after("0");

    // The first node lacks the last event when the others are lost.
    assert_eq!(first.stop(), 0);
    copy(&site.dir(0), &site.dir(3));
    second.append(0, "lost");
    let (_, undone) = second.read_after(&common);
    assert_has(&run(3, &["recover", &dirs[0], "--with", &dirs[1]]), "stop all nodes");
    assert_eq!([second.stop(), third.stop()], [0, 0], "a repaired hole is no divergence");
    let [repaired, copied] = [0, 1].map(|it| std::fs::read(first_segment(&site.dir(it))).unwrap());
    assert!(repaired == copied, "a learner that began before the repair has the same bytes");

    recover_from_corrupt_copies(&site);
    follow_cursors_across_a_recovery(&site, (&before, &common, &undone));
}

/// Tests `recover` on corrupt directories. Directory 3 is a copy of directory 0, and directory 1 is one event ahead of
/// both.
fn recover_from_corrupt_copies(site: &Site) {
    let dirs = names(site);
    assert_has(
        &run(3, &["recover", &dirs[3], "--with", &format!("{}/.", dirs[3])]),
        "the same directory",
    );
    assert_has(&run(1, &["recover", &dirs[3], "--with", &dirs[0]]), "both copies of node 0");
    overwrite(&first_segment(&site.dir(3)), "event 1 ");
    overwrite(&first_segment(&site.dir(1)), "event 0 ");
    let refused = run(3, &["recover", &dirs[3], "--new-quorum"]);
    assert_has(&refused, &format!("corruption in {}, bucket 0 segment 1 offset", dirs[3]));
    assert_has(&run(1, &["recover", &dirs[3], "--with", &dirs[1]]), "has an intact copy");
    run(2, &["verify", &dirs[3]]);
    assert_has(&run(0, &["recover", &dirs[3], "--with", &dirs[1], "--new-quorum"]), "repaired");
    assert_has(&run(0, &["verify", &dirs[3]]), "25 events");

    // Without an intact copy, following the tool's advice yields a directory that passes `verify`.
    let accepted = run(0, &["recover", &dirs[1], "--new-quorum", "--accept-lost-buckets"]);
    assert_has(&accepted, &format!("sierradb repair {} --bucket 0 --accept-hole", dirs[1]));
    run(0, &["repair", &dirs[1], "--bucket", "0", "--accept-hole"]);
    Node::start(site, 1, &[]).stop(); // builds the index files
    run(0, &["verify", &dirs[1]]);
}

/// Checks cursors after recovering directory 0. `common` is within its history, and `undone` is past an event that it
/// lacks.
fn follow_cursors_across_a_recovery(site: &Site, (before, common, undone): (&str, &str, &str)) {
    let dirs = names(site);
    let printed = run(0, &["recover", &dirs[0], "--new-quorum"]);
    let first = Node::start(site, 0, &[FIRST]);
    let id = first.database_id();
    assert_ne!(id, before);
    assert_has(&printed, &id);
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
    eventually("the history is saved", || site.dir(4).join("history").exists().then_some(()));
    joined.stop();
    check(&Node::start(site, 4, &[]));
    assert_has(&run(3, &["recover", &dirs[2], "--with", &dirs[4]]), "different cluster");
}

#[test]
fn a_divergent_replica_serves_no_reads_and_is_moved_aside() {
    let site = Site::new();
    let first = Node::start(&site, 0, &[FIRST]);
    let others = [1, 2].map(|number| Node::join(&site, number, &first));
    first.append(0, "common");
    cluster(first.addr(), &["wait"]).unwrap();
    first.wait_for_three_voters();
    others.iter().for_each(|node| assert_eq!(node.read_after("0").0, ["common"]));
    let [second, third] = others;
    assert_eq!([first.stop(), second.stop(), third.stop()], [0, 0, 0]);

    // Two nodes commit events. Then one of them is rolled back, and forms a majority with the third node.
    copy(&site.dir(1), &site.dir(3));
    let (first, second) = (Node::start(&site, 0, &[FIRST]), Node::start(&site, 1, &[]));
    let ids = [0, 1, 1, 1, 1, 1, 1].map(|bucket| first.append(bucket, "forgotten"));
    // The handover at shutdown begins another term, or two if its election fails.
    let max_terms = [0, 1].map(|bucket| first.term(bucket) + 2);
    assert_eq!([first.stop(), second.stop()], [0, 0]);
    std::fs::remove_dir_all(site.dir(1).join("buckets")).unwrap();
    std::fs::remove_file(site.dir(1).join("ends")).unwrap();
    copy(&site.dir(3).join("buckets"), &site.dir(1).join("buckets"));
    let [second, third] = [1, 2].map(|number| Node::start(&site, number, &[]));
    // In bucket 0 the same sequence has another event now. In bucket 1 the first node has committed more than the leader.
    second.append(0, "other");
    // The majority needs later terms. Otherwise the first node could win an election with its history when it returns.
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
    eventually("both replicas are set aside", || {
        (first.logged("has moved its own copy") == 2).then_some(())
    });
    for bucket in [0, 1] {
        let kept = bucket_of(&site.dir(0), bucket).join("diverged-1/0000000001.seg");
        assert_has(&run(0, &["dump", kept.to_str().unwrap()]), &ids[usize::from(bucket)]);
    }
    first.wait_for_three_voters();
    // The divergent watermark is discarded too, so a consumer with a position from that history gets `ahead`.
    eventually("a position of the other history is ahead", || {
        let mut consumer = Connection::open(first.addr()).unwrap();
        let reply = consumer.call(&[b"EREAD", b"PARTITIONS", b"1", b"FROM", b"3"]).ok()?;
        let Reply::Map(fields) = reply else { return None };
        fields.iter().any(|(name, _)| *name == Reply::Text(b"ahead".to_vec())).then_some(())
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
    eventually("the replica is set aside", || (first.logged("diverged-2") == 1).then_some(()));
    assert_eq!(first.read_after("0").0, expected);
    first.stop();
    assert_eq!([second.stop(), third.stop()], [0, 0], "the majority raises no alarm");

    let dirs = names(&site);
    assert_has(
        &run(3, &["recover", &dirs[1], "--with", &dirs[4]]),
        "different histories of bucket 0",
    );
    assert_has(&run(1, &["recover", &dirs[2], "--with", &dirs[3]]), "is an older copy of node 1");
}
