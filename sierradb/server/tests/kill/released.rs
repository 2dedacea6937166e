//! Directories that released versions have written open whole, alone and as a cluster, and take more.
//!
//! `fixtures/released-1.0` was made by 0.4.0 as it was released first: small segments, some sealed and some not, events
//! of one to several thousand bytes in text, bytes and other alphabets. `events.jsonl` is what that version dumped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::Process;
use crate::cluster::Cluster;

/// As the directories were made.
const SETTINGS: [(&str, &str); 1] = [("SIERRA_SEGMENT_SIZE_BYTES", "131072")];

fn fixture(name: &str) -> Vec<u8> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released-1.0");
    zstd::decode_all(std::fs::File::open(dir.join(name)).unwrap()).unwrap()
}

pub(crate) fn unpack(name: &str, to: &Path) {
    tar::Archive::new(fixture(name).as_slice()).unpack(to).unwrap();
}

fn by_id(lines: &[u8]) -> BTreeMap<String, Value> {
    let events = serde_json::Deserializer::from_slice(lines).into_iter::<Value>();
    events.map(Result::unwrap).map(|it| (it["event_id"].as_str().unwrap().to_owned(), it)).collect()
}

/// Whether the server at `addr` has each released event as it was, and nothing else.
fn has_all(addr: SocketAddr) {
    let mut dump = Command::new(env!("CARGO_BIN_EXE_sierradb"));
    let dump = dump.env_clear().args(["dump", "--server", &addr.to_string()]).output().unwrap();
    assert!(dump.status.success(), "{}", String::from_utf8_lossy(&dump.stderr));
    let (released, found) = (by_id(&fixture("events.jsonl.zst")), by_id(&dump.stdout));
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
fn a_directory_of_format_1_0_opens_whole() {
    let dir = tempfile::tempdir().unwrap();
    unpack("single.tar.zst", dir.path());
    let data = dir.path().join("single");
    verify(&data);
    for _ in 0..2 {
        let process = Process::begin(&data, &SETTINGS).ready();
        has_all(process.addr);
        process.kill();
    }
    verify(&data);
}

#[test]
fn the_directories_of_a_cluster_of_format_1_0_open_whole() {
    let mut cluster = Cluster::of(&SETTINGS, |dir| {
        unpack("cluster.tar.zst", dir);
        for index in 0..3 {
            std::fs::rename(dir.join(format!("node{index}")), dir.join(index.to_string())).unwrap();
        }
        // A start with a wrong name leaves nothing behind that the right one would contradict.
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
    cluster.addrs().into_iter().for_each(has_all);
}
