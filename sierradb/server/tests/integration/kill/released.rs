//! Directories and backups that released versions have written open whole, on a single server and as a cluster.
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
//! In each, `events.jsonl` is what that version dumped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::kill::Process;
use crate::kill::cluster::Cluster;
use crate::kill::fleet::eventually;
use crate::kill::raw::{Connection, Reply};
use crate::kill::removal::holds;

/// The settings with which release 0.4.0 created its fixtures.
const SETTINGS: [(&str, &str); 1] = [("SIERRA_SEGMENT_SIZE_BYTES", "131072")];

/// The settings of the directories of releases 0.5.0 and 0.6.0.
const GROWN_SETTINGS: [(&str, &str); 3] =
    [SETTINGS[0], ("SIERRA_BUCKET_COUNT", "2"), ("SIERRA_PARTITION_COUNT", "8")];

const FIRST_RELEASE: &str = "released-1.0";
const SECOND_RELEASE: &str = "released-0.5.0";
const THIRD_RELEASE: &str = "released-0.6.0";

fn fixture(release: &str, name: &str) -> Vec<u8> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release);
    zstd::decode_all(std::fs::File::open(dir.join(name)).unwrap()).unwrap()
}

/// Unpacks an archive of the first release.
pub(crate) fn unpack(name: &str, to: &Path) {
    unpack_of(FIRST_RELEASE, name, to);
}

fn unpack_of(release: &str, name: &str, to: &Path) {
    tar::Archive::new(fixture(release, name).as_slice()).unpack(to).unwrap();
}

/// Runs a tool in `dir`, which must succeed, and returns its stdout.
fn tool(dir: &Path, line: &str) -> String {
    let mut tool = Command::new(env!("CARGO_BIN_EXE_sierradb"));
    let output = tool.env_clear().current_dir(dir).args(line.split(' ')).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success(), "{line}: {stderr}");
    stdout
}

fn by_id(lines: &[u8]) -> BTreeMap<String, Value> {
    let events = serde_json::Deserializer::from_slice(lines).into_iter::<Value>();
    events.map(Result::unwrap).map(|it| (it["event_id"].as_str().unwrap().to_owned(), it)).collect()
}

fn dump(addr: SocketAddr) -> BTreeMap<String, Value> {
    by_id(tool(Path::new("/"), &format!("dump --server {addr}")).as_bytes())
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

fn verify(dir: &Path) {
    let mut verify = Command::new(env!("CARGO_BIN_EXE_sierradb"));
    let report = verify.env_clear().arg("verify").arg(dir).output().unwrap();
    assert_eq!(report.status.code(), Some(0), "{}", String::from_utf8_lossy(&report.stdout));
}

#[test]
fn a_directory_of_format_1_0_opens_with_all_events() {
    let dir = tempfile::tempdir().unwrap();
    unpack("single.tar.zst", dir.path());
    let data = dir.path().join("single");
    verify(&data);
    for _ in 0..2 {
        let process = Process::begin(&data, &SETTINGS).ready();
        has_all(FIRST_RELEASE, process.addr);
        process.kill();
    }
    verify(&data);
}

#[test]
fn a_cluster_of_format_1_0_opens_with_all_events() {
    let mut cluster = Cluster::of(&SETTINGS, |dir| {
        unpack("cluster.tar.zst", dir);
        for index in 0..3 {
            std::fs::rename(dir.join(format!("node{index}")), dir.join(index.to_string())).unwrap();
        }
        // Starting with a wrong cluster name must persist nothing that prevents a later start with the right one.
        let node = [
            ("SIERRA_NODE_COUNT", "3"),
            ("SIERRA_NODE_INDEX", "0"),
            ("SIERRA_NETWORK_MDNS", "false"),
        ];
        let wrong = [
            ("SIERRA_CLUSTER_NAME", "wrong"),
            ("SIERRA_NETWORK_CLUSTER_ADDRESS", "/ip4/127.0.0.1/tcp/0"),
        ];
        Process::begin(&dir.join("0"), &[&SETTINGS[..], &node, &wrong].concat()).ready().kill();
    });
    cluster.addrs().into_iter().for_each(|addr| has_all(FIRST_RELEASE, addr));
}

#[test]
fn a_directory_of_0_5_0_keeps_its_events_and_its_user() {
    let dir = tempfile::tempdir().unwrap();
    unpack_of(SECOND_RELEASE, "single.tar.zst", dir.path());
    let data = dir.path().join("single");
    verify(&data);
    let process = Process::begin(&data, &GROWN_SETTINGS).ready();
    has_all(SECOND_RELEASE, process.addr);
    let mut connection = Connection::open(process.addr).unwrap();
    let mut call = |line: &str| {
        connection.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
    };
    assert!(matches!(call("AUTH reader wrong"), Reply::Error(it) if it.starts_with("WRONGPASS")));
    assert_eq!(call("AUTH reader example"), Reply::Text(b"OK".to_vec()));
    assert!(matches!(call("EAPPEND order-1 Placed"), Reply::Error(it) if it.starts_with("NOPERM")));
    assert!(matches!(call("ESCAN order-1 - +"), Reply::Map(_)));
    process.kill();
    verify(&data);
}

#[test]
fn a_server_of_0_6_0_keeps_its_group_its_rule_and_its_user() {
    let dir = tempfile::tempdir().unwrap();
    unpack_of(THIRD_RELEASE, "single.tar.zst", dir.path());
    let data = dir.path().join("single");
    verify(&data);
    let process = Process::begin(&data, &GROWN_SETTINGS).ready();
    has_all(THIRD_RELEASE, process.addr);
    let groups = tool(dir.path(), &format!("group list --server {}", process.addr));
    assert!(groups.contains("mailer"), "{groups}");
    let mut connection = Connection::open(process.addr).unwrap();
    let mut call = |line: &str| {
        connection.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
    };
    assert!(matches!(call("EGROUP PARKED mailer"), Reply::List(it) if it.len() == 1));
    assert!(matches!(call("ERETAIN LIST"), Reply::List(it) if it.len() == 1));
    assert_eq!(call("AUTH reader example"), Reply::Text(b"OK".to_vec()));
    process.kill();
    verify(&data);
}

#[test]
fn a_backup_of_0_6_0_is_checked_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    unpack_of(THIRD_RELEASE, "backup.tar.zst", dir);
    assert!(tool(dir, "backup backup --check").contains(", good\n"));
    tool(dir, "restore backup restored");
    has_all(THIRD_RELEASE, Process::begin(&dir.join("restored"), &GROWN_SETTINGS).ready().addr);
}

#[test]
fn events_of_all_releases_can_be_erased() {
    for (release, settings) in [
        (FIRST_RELEASE, &SETTINGS[..]),
        (SECOND_RELEASE, &GROWN_SETTINGS),
        (THIRD_RELEASE, &GROWN_SETTINGS),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack_of(release, "single.tar.zst", dir.path());
        let data = dir.path().join("single");
        let process = Process::begin(&data, settings).ready();
        let before = dump(process.addr);
        // Erase a sample from all segments, and every event that contains the longest payload.
        let payloads = || before.iter().filter_map(|(id, it)| Some((id, it["payload"].as_str()?)));
        // A payload of zeros would also match the unused space of a file.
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
        verify(&data);
        let after = dump(Process::begin(&data, settings).ready().addr);
        for (id, event) in &before {
            match ids.contains(id) {
                true => assert_eq!(after[id]["erased"], true, "{id}"),
                false => assert_eq!(&after[id], event),
            }
        }
    }
}

#[test]
fn a_backup_of_0_5_0_is_checked_restored_and_continued() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    unpack_of(SECOND_RELEASE, "backup.tar.zst", dir);
    let listed = tool(dir, "backup backup --check");
    assert_eq!(listed.matches(", good\n").count(), 2, "{listed}");

    let (first, _) = listed.split_once(": 5,052 events").unwrap();
    tool(dir, &format!("restore backup first --until {first}"));
    let found = dump(Process::begin(&dir.join("first"), &GROWN_SETTINGS).ready().addr);
    let released = by_id(&fixture(SECOND_RELEASE, "events.jsonl.zst"));
    assert_eq!(found.len(), 5_052);
    assert!(found.iter().all(|(id, event)| released[id]["payload"] == event["payload"]));
    tool(dir, "restore backup second");
    has_all(SECOND_RELEASE, Process::begin(&dir.join("second"), &GROWN_SETTINGS).ready().addr);

    // Release 0.5.0 recorded no file lengths, but a truncated file must still be detected.
    let old = dir.join("backup/buckets/00001/0000000003.seg");
    std::fs::File::options().write(true).open(old).unwrap().set_len(70_000).unwrap();
    unpack_of(SECOND_RELEASE, "single.tar.zst", dir);
    let process = Process::begin(&dir.join("single"), &GROWN_SETTINGS).ready();
    Connection::open(process.addr).unwrap().call(&[b"EAPPEND", b"later-1", b"Added"]).unwrap();
    let said = tool(dir, &format!("backup backup --server {}", process.addr));
    assert!(said.contains("9,095 events; 1 are new"), "{said}");
    assert_eq!(tool(dir, "backup backup --check").matches(", good\n").count(), 3);
}

/// Rewrites the peer ports stored in a fixture to those of `listeners`, which never accept connections.
fn replace_old_ports(dir: &Path, listeners: &[TcpListener]) {
    let record = std::fs::read_to_string(dir.join("cluster")).unwrap();
    let mut content = record.trim_end().rsplit_once('\n').unwrap().0.to_owned();
    for (old, listener) in (29_190..).zip(listeners) {
        let new = listener.local_addr().unwrap().port();
        content = content.replace(&format!("/tcp/{old}\""), &format!("/tcp/{new}\""));
    }
    let shift = |crc: u32, _| (crc >> 1) ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 };
    let crc = !content.bytes().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(byte), shift));
    std::fs::write(dir.join("cluster"), format!("{content}\n# crc32c {crc:08x}\n")).unwrap();
}

#[test]
fn a_grown_cluster_of_0_5_0_starts_on_other_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(SECOND_RELEASE);
}

#[test]
fn a_grown_cluster_of_0_6_0_starts_on_other_ports_and_serves_all_events() {
    grown_cluster_serves_all_events(THIRD_RELEASE);
}

fn grown_cluster_serves_all_events(release: &str) {
    let dir = tempfile::tempdir().unwrap();
    unpack_of(release, "cluster.tar.zst", dir.path());
    // The fixtures store their old peer ports, which other processes on this machine may be using.
    let unused = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    (0..3).for_each(|node| replace_old_ports(&dir.path().join(format!("node{node}")), &unused));
    let addresses = [(); 3].map(|()| format!("/ip4/127.0.0.1/tcp/{}", crate::ports::reserve()));
    let seeds = addresses.join(",");
    let begin = |(node, address): (usize, &String)| {
        let own =
            [("SIERRA_NETWORK_CLUSTER_ADDRESS", &**address), ("SIERRA_CLUSTER_SEEDS", &seeds)];
        let settings = [&GROWN_SETTINGS[..], &own].concat();
        Process::begin(&dir.path().join(format!("node{node}")), &settings)
    };
    let starting: Vec<_> = addresses.iter().enumerate().map(begin).collect();
    let nodes: Vec<_> = starting.into_iter().map(|it| it.ready()).collect();
    nodes.iter().for_each(|node| has_all(release, node.addr));
}
