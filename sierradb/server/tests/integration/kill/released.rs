//! Directories and backups that released versions have written must open without loss, on a single server and as a cluster.
//!
//! `fixtures/released-1.0` was written by release 0.4.0: small segments, some sealed and some not, with events of one to
//! several thousand bytes in text, bytes and other alphabets.
//!
//! `fixtures/released-0.5.0` was written by release 0.5.0: a single server with index files of version 2, a merged run and
//! the user `reader`; its backup with two snapshots; and the same server after two nodes have joined it.
//!
//! `fixtures/released-0.6.0` has the same three parts, written by release 0.6.0. It also has tags and write ids, the group
//! `mailer` with a parked stream, the erased stream `customer-7`, a retention rule, compacted segments and shared users.
//!
//! `fixtures/released-0.7.0` has all that too, and compressed segments, the paused group `reminders` with lanes and a delay,
//! a pruned backup, and zones. `s3` is a backup in object storage, and `onekey` a database with the key rule `single`.
//!
//! `fixtures/released-0.8.0` has the same parts, members with names, and in `followed` a continuous backup.
//!
//! In each, `events.jsonl` is what that version dumped.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use serde_json::Value;
use sierradb_io::sim::search_size;

use crate::kill::cluster::Cluster;
use crate::kill::fleet::{Site, multiaddr, start_node};
use crate::kill::raw::{Connection, Reply};
use crate::kill::removal::holds;
use crate::kill::rot::crc32c;
use crate::process::{Process, TestDir, eventually, run, run_at};
use crate::wire::harness::unmarked;

/// The settings with which release 0.4.0 created its fixtures.
const SETTINGS: [(&str, &str); 1] = [("SIERRA_SEGMENT_SIZE_BYTES", "131072")];

/// The settings with which the later releases created their fixtures.
const GROWN_SETTINGS: [(&str, &str); 3] =
    [SETTINGS[0], ("SIERRA_BUCKET_COUNT", "2"), ("SIERRA_PARTITION_COUNT", "8")];

const FIRST_RELEASE: &str = "released-1.0";
const SECOND_RELEASE: &str = "released-0.5.0";
const THIRD_RELEASE: &str = "released-0.6.0";
const FOURTH_RELEASE: &str = "released-0.7.0";
const FIFTH_RELEASE: &str = "released-0.8.0";

fn fixture(release: &str, name: &str) -> Vec<u8> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release);
    zstd::decode_all(std::fs::File::open(dir.join(name)).unwrap()).unwrap()
}

pub(super) fn unpack(release: &str, name: &str, to: &Path) {
    tar::Archive::new(fixture(release, name).as_slice()).unpack(to).unwrap();
}

fn by_id(lines: &[u8]) -> BTreeMap<String, Value> {
    let events = serde_json::Deserializer::from_slice(lines).into_iter::<Value>();
    events.map(Result::unwrap).map(|it| (it["event_id"].as_str().unwrap().to_owned(), it)).collect()
}

fn dump(addr: SocketAddr) -> BTreeMap<String, Value> {
    by_id(unmarked(&run_at(addr, "dump --unordered --no-trims").exits(0).stdout).as_bytes())
}

/// Asserts that the server at `addr` has exactly the events that `release` dumped.
fn has_all(release: &str, addr: SocketAddr) {
    let (released, found) = (by_id(&fixture(release, "events.jsonl.zst")), dump(addr));
    assert!(released.len() > 2_000);
    assert_eq!(released.len(), found.len());
    for (id, event) in released {
        for (field, value) in event.as_object().unwrap() {
            assert_eq!(&found[&id][field], value, "{field} of {id}");
        }
    }
}

#[test]
fn a_directory_of_format_1_0_opens_with_all_events() {
    let dir = &TestDir::new();
    unpack(FIRST_RELEASE, "single.tar.zst", dir);
    let data = dir.join("single");
    run(dir, "verify single").exits(0);
    for _ in 0..2 {
        let process = start_node(&data, &SETTINGS).ready();
        has_all(FIRST_RELEASE, process.addr);
        process.kill();
    }
    run(dir, "verify single").exits(0);
}

#[test]
fn a_cluster_of_format_1_0_opens_with_all_events() {
    let mut cluster = Cluster::of(&SETTINGS, |dir| {
        unpack(FIRST_RELEASE, "cluster.tar.zst", dir);

        // Starting with a wrong cluster name must persist nothing that prevents a later start with the right one.
        let node = [("SIERRA_NODE_COUNT", "3"), ("SIERRA_NODE_INDEX", "0")];
        let wrong = [
            ("SIERRA_CLUSTER_NAME", "wrong"),
            ("SIERRA_NETWORK_CLUSTER_ADDRESS", "/ip4/127.0.0.1/tcp/0"),
        ];
        start_node(&dir.join("node0"), &[&SETTINGS[..], &node, &wrong].concat()).ready().kill();
    });
    cluster.addrs().into_iter().for_each(|addr| has_all(FIRST_RELEASE, addr));
}

#[test]
fn data_directory_from_release_0_5_0_opens_with_its_events_and_acl_user() {
    let dir = &TestDir::new();
    unpack(SECOND_RELEASE, "single.tar.zst", dir);
    let data = dir.join("single");
    run(dir, "verify single").exits(0);
    let process = start_node(&data, &GROWN_SETTINGS).ready();
    has_all(SECOND_RELEASE, process.addr);
    let mut client = Connection::open(process.addr).unwrap();
    assert_matches!(client.ask("AUTH reader wrong"), Reply::Error(it) if it.starts_with("WRONGPASS"));
    assert_eq!(client.ask("AUTH reader example"), Reply::Text(b"OK".to_vec()));
    assert_matches!(client.ask("EAPPEND order-1 Placed"), Reply::Error(it) if it.starts_with("NOPERM"));
    assert_matches!(client.ask("ESCAN order-1 - +"), Reply::Map(_));
    process.kill();
    run(dir, "verify single").exits(0);
}

#[test]
fn upgrade_from_0_6_0_keeps_consumer_groups_retention_rules_and_users() {
    keeps_groups_rules_and_users(THIRD_RELEASE);
}

#[test]
fn upgrade_from_0_7_0_keeps_consumer_groups_retention_rules_and_users() {
    keeps_groups_rules_and_users(FOURTH_RELEASE);
}

#[test]
fn upgrade_from_0_8_0_keeps_consumer_groups_retention_rules_and_users() {
    keeps_groups_rules_and_users(FIFTH_RELEASE);
}

#[test]
fn databases_of_0_7_0_and_0_8_0_keep_their_single_key() {
    for release in [FOURTH_RELEASE, FIFTH_RELEASE] {
        let dir = &TestDir::new();
        unpack(release, "onekey.tar.zst", dir);
        run(dir, "verify onekey").exits(0);
        let process = start_node(&dir.join("onekey"), &SETTINGS).ready();
        assert_eq!(dump(process.addr).len(), 100);
        assert!(Connection::open(process.addr).unwrap().ask("EAPPEND other Added").is_ok());
        let keys = dump(process.addr).into_values().map(|it| it["partition_key"].to_string());
        assert_eq!(keys.collect::<BTreeSet<_>>().len(), 1);
    }
}

fn keeps_groups_rules_and_users(release: &str) {
    let dir = &TestDir::new();
    unpack(release, "single.tar.zst", dir);
    let data = dir.join("single");
    run(dir, "verify single").exits(0);
    let process = start_node(&data, &GROWN_SETTINGS).ready();
    has_all(release, process.addr);
    let groups = run(dir, &format!("group list --server {}", process.addr)).exits(0).text();
    assert!(groups.contains("mailer"), "{groups}");
    let mut client = Connection::open(process.addr).unwrap();
    assert_matches!(client.ask("EGROUP PARKED mailer"), Reply::List(it) if it.len() == 1);
    if release != THIRD_RELEASE {
        let info = client.ask("EGROUP INFO reminders");
        assert!(info.number("lanes") > 1 && info.number("delay") > 0, "{info:?}");
        assert!(groups.contains("'reminders' is paused"), "{groups}");
    }
    assert_matches!(client.ask("ERETAIN LIST"), Reply::List(it) if it.len() == 1);
    assert_eq!(client.ask("AUTH reader example"), Reply::Text(b"OK".to_vec()));
    process.kill();
    run(dir, "verify single").exits(0);
}

#[test]
fn a_search_by_prefix_uses_the_secondary_indexes_of_0_6_0_and_upgrades_them() {
    let dir = &TestDir::new();
    unpack(THIRD_RELEASE, "single.tar.zst", dir);
    assert!(!run(dir, "verify single").exits(0).stdout.contains(".sdx"));
    let process = start_node(&dir.join("single"), &GROWN_SETTINGS).ready();
    let mut client = Connection::open(process.addr).unwrap();
    // New events must not hide the old ones of the same unsealed segment.
    for number in 0..20 {
        assert_matches!(client.ask(&format!("EAPPEND zebra-{number} E")), Reply::Map(_));
    }
    let version = || {
        let file = std::fs::read(dir.join("single/buckets/00000/0000000001.sdx")).unwrap();
        file[file.len() - 4096 + 16]
    };
    assert_eq!(version(), 1);
    let mut expected = dump(process.addr);
    expected.retain(|_, it| it["stream_id"].as_str().unwrap().starts_with("ord"));
    assert!(expected.len() > 100);
    for _ in 0..2 {
        let found =
            run_at(process.addr, "dump --unordered --no-trims --prefix ord").exits(0).stdout;
        assert!(by_id(found.as_bytes()).keys().eq(expected.keys()));
        eventually("the upgrade", || (version() == 2).then_some(()));
    }
}

#[test]
fn backups_from_releases_0_6_0_to_0_8_0_can_be_verified_and_restored() {
    for (release, name) in [
        (THIRD_RELEASE, "backup"),
        (FOURTH_RELEASE, "backup"),
        (FIFTH_RELEASE, "backup"),
        (FIFTH_RELEASE, "followed"),
    ] {
        let dir = &TestDir::new();
        unpack(release, &format!("{name}.tar.zst"), dir);
        assert!(run(dir, &format!("backup {name} --check")).exits(0).stdout.contains(", good\n"));
        run(dir, &format!("restore {name} restored")).exits(0);
        has_all(release, start_node(&dir.join("restored"), &GROWN_SETTINGS).ready().addr);
    }
}

#[test]
fn events_written_by_earlier_releases_can_be_erased() {
    for (release, settings) in [
        (FIRST_RELEASE, &SETTINGS[..]),
        (SECOND_RELEASE, &GROWN_SETTINGS),
        (THIRD_RELEASE, &GROWN_SETTINGS),
    ] {
        let dir = &TestDir::new();
        unpack(release, "single.tar.zst", dir);
        let data = dir.join("single");
        let process = start_node(&data, settings).ready();
        let before = dump(process.addr);
        // Erase a sample from all segments, and every event that contains the longest payload.
        let payloads = || before.iter().filter_map(|(id, it)| Some((id, it["payload"].as_str()?)));
        // Skip payloads with zero bytes, because a search for them could match the unused space of a file.
        let texts = payloads().filter(|(_, it)| !it.contains('\0'));
        let (_, text) = texts.max_by_key(|(_, it)| it.len()).unwrap();
        assert!(holds(&data, text));
        let mut ids: BTreeSet<_> = before.keys().step_by(before.len() / 100).collect();
        ids.extend(payloads().filter(|(_, it)| it.contains(text)).map(|(id, _)| id));
        let request: Vec<_> =
            [&b"EERASE"[..]].into_iter().chain(ids.iter().map(|id| id.as_bytes())).collect();
        let mut connection = Connection::open(process.addr).unwrap();
        let reply = eventually("the erasure", || {
            Some(connection.call(&request).unwrap()).filter(|it| it.number("pending") == 0)
        });
        assert_eq!(
            usize::try_from(reply.number("erased") + reply.number("skipped")),
            Ok(ids.len())
        );
        process.kill();
        assert!(!holds(&data, text));
        run(dir, "verify single").exits(0);
        let after = dump(start_node(&data, settings).ready().addr);
        for (id, event) in &before {
            match ids.contains(id) {
                true => assert_eq!(after[id]["erased"], true, "{id}"),
                false => assert_eq!(&after[id], event),
            }
        }
    }
}

#[test]
fn backup_from_release_0_5_0_can_be_verified_restored_and_extended() {
    let dir = &TestDir::new();
    unpack(SECOND_RELEASE, "backup.tar.zst", dir);
    let listed = run(dir, "backup backup --check").exits(0).stdout;
    assert_eq!(listed.matches(", good\n").count(), 2, "{listed}");

    let (first, _) = listed.split_once(": 5,052 events").unwrap();
    run(dir, &format!("restore backup first --until {first}")).exits(0);
    let found = dump(start_node(&dir.join("first"), &GROWN_SETTINGS).ready().addr);
    let released = by_id(&fixture(SECOND_RELEASE, "events.jsonl.zst"));
    assert_eq!(found.len(), 5_052);
    assert!(found.iter().all(|(id, event)| released[id]["payload"] == event["payload"]));
    run(dir, "restore backup second").exits(0);
    has_all(SECOND_RELEASE, start_node(&dir.join("second"), &GROWN_SETTINGS).ready().addr);

    // Truncate a segment in the backup. The next backup must detect that, although release 0.5.0 recorded no file
    // lengths.
    let old = dir.join("backup/buckets/00001/0000000003.seg");
    std::fs::File::options().write(true).open(old).unwrap().set_len(70_000).unwrap();
    unpack(SECOND_RELEASE, "single.tar.zst", dir);
    let process = start_node(&dir.join("single"), &GROWN_SETTINGS).ready();
    let mut client = process.resp3();
    while !client.info("server", "features").contains("unique-ids") {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    client.store("EAPPEND later-1 Added");
    let said = run(dir, &format!("backup backup --server {}", process.addr)).exits(0).stdout;
    // Three of them are notes, which give the keyed streams their pointers.
    assert!(said.contains("9,098 events; 4 are new"), "{said}");
    assert_eq!(run(dir, "backup backup --check").exits(0).stdout.matches(", good\n").count(), 3);
}

/// Rewrites the peer ports stored in a fixture to those of `listeners`, which never accept connections.
fn replace_old_ports(dir: &Path, listeners: &[TcpListener]) {
    let record = std::fs::read_to_string(dir.join("cluster")).unwrap();
    let mut content = record.trim_end().rsplit_once('\n').unwrap().0.to_owned();
    for (old, listener) in (29_190..).zip(listeners) {
        let new = listener.local_addr().unwrap().port();
        content = content.replace(&format!("/tcp/{old}\""), &format!("/tcp/{new}\""));
    }
    let crc = u32::from_le_bytes(crc32c(content.as_bytes()));
    std::fs::write(dir.join("cluster"), format!("{content}\n# crc32c {crc:08x}\n")).unwrap();
}

#[test]
fn cluster_from_release_0_5_0_restarts_on_new_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(SECOND_RELEASE);
}

#[test]
fn cluster_from_release_0_6_0_restarts_on_new_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(THIRD_RELEASE);
}

#[test]
fn cluster_from_release_0_7_0_restarts_on_new_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(FOURTH_RELEASE);
}

#[test]
fn cluster_from_release_0_8_0_restarts_on_new_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(FIFTH_RELEASE);
}

fn grown_cluster_serves_all_events(release: &str) {
    let site = Site::new();
    unpack(release, "cluster.tar.zst", &site.root);
    // Redirect the peer ports stored in the fixture to unused listeners, because other processes on this machine may be
    // using the original ports.
    let unused = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    (0..3).for_each(|node| replace_old_ports(&site.dir(node), &unused));
    let seeds = site.addrs.map(multiaddr)[..3].join(",");
    let settings = [&GROWN_SETTINGS[..], &[("SIERRA_CLUSTER_SEEDS", &seeds)]].concat();
    let start = |node| {
        let has_zones = [FOURTH_RELEASE, FIFTH_RELEASE].contains(&release);
        let zone = has_zones.then(|| ("SIERRA_NODE_ZONE", ["z0", "z1", "z2"][node]));
        let name = (release == FIFTH_RELEASE)
            .then(|| ("SIERRA_NODE_NAME", ["db-0", "db-1", "db-2"][node]));
        site.begin(node, &[&settings, zone.as_slice(), name.as_slice()].concat())
    };
    let nodes = [0, 1, 2].map(start).map(Process::ready);
    nodes.iter().rev().take(search_size(1, 3)).for_each(|node| has_all(release, node.addr));
}

#[test]
fn an_upgraded_cluster_enables_its_capabilities_only_once_all_nodes_are_up() {
    let site = Site::new();
    unpack(SECOND_RELEASE, "cluster.tar.zst", &site.root);
    let unused = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    (0..3).for_each(|node| replace_old_ports(&site.dir(node), &unused));
    let seeds = site.addrs.map(multiaddr)[..3].join(",");
    let settings = [&GROWN_SETTINGS[..], &[("SIERRA_CLUSTER_SEEDS", &seeds)]].concat();
    let manifest = |node| std::fs::read_to_string(site.dir(node).join("manifest")).unwrap();
    let nodes = [0, 1].map(|node| site.begin(node, &settings)).map(Process::ready);
    let mut client = Connection::open(nodes[0].addr).unwrap();
    let is_refusal = |it: &Reply| matches!(it, Reply::Error(it) if it.contains("node 2 did not"));
    eventually("a refusal", || Some(client.ask("EALL 0 ORDERED")).filter(is_refusal));
    assert!([0, 1].map(manifest).iter().all(|it| it.contains("requires =\n")));

    let _third = site.begin(2, &settings).ready();
    let has_all_flags =
        |it: &String| it.contains("notes order groups redaction trim group-settings");
    eventually("the flags", || [0, 1, 2].map(manifest).iter().all(has_all_flags).then_some(()));
}

#[test]
fn released_backups_can_be_restored_with_more_buckets() {
    for release in
        &[FIFTH_RELEASE, FOURTH_RELEASE, THIRD_RELEASE, SECOND_RELEASE][..search_size(1, 4)]
    {
        let dir = &TestDir::new();
        unpack(release, "backup.tar.zst", dir);
        run(dir, "restore backup 3 --buckets 3").exits(3).says("only these counts: 2, 4, 8.");
        let [plain, split] = ["2", "4"].map(|count| {
            let line = format!("restore backup {count} --buckets {count}");
            let said = run(dir, &line).exits(0).stdout;
            assert!(said.contains(&format!("bucket.count = {count}.")), "{said}");
            run(dir, &format!("verify {count}")).exits(0);
            let settings = [SETTINGS[0], ("SIERRA_BUCKET_COUNT", count), GROWN_SETTINGS[2]];
            let process = start_node(&dir.join(count), &settings).ready();
            let mut client = Connection::open(process.addr).unwrap();
            let requests = ["EGROUP PARKED mailer", "ERETAIN LIST", "EERASURE LIST", "ACL LIST"];
            let replies = requests.map(|it| client.ask(it));
            let has_park = matches!(&replies[0], Reply::List(it) if it.len() == 1);
            assert_eq!(has_park, *release != SECOND_RELEASE);
            let lag = has_park.then(|| client.ask("EGROUP INFO mailer").number("lag"));
            (replies, lag, dump(process.addr))
        });
        assert_eq!((plain.0, plain.1), (split.0, split.1));
        assert!(plain.2.len() > 2_000 && plain.2 == split.2);
    }
}
