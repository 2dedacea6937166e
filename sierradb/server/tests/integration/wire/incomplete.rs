//! Tests the binary on data directories with missing or corrupt files.

use std::path::Path;

use sierradb_protocol::Value;

use crate::wire::harness::{Client, get, integer, items, text};
use crate::wire::process::{Process, command};

/// The bucket of stream `user-123`: partition 21 of 32 lies in bucket 1 of 4.
const BUCKET: &str = "data/buckets/00001";

/// Creates a cleanly closed data directory with 20 events in one bucket and one in another.
fn filled() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    for _ in 0..20 {
        assert!(matches!(client.call("EAPPEND user-123 Registered PAYLOAD x"), Value::Map(_)));
    }
    assert!(matches!(client.call("EAPPEND user-1 Registered"), Value::Map(_)));
    stop(process);
    dir
}

fn stop(process: Process) {
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));
}

/// Exit code and all output.
fn run(dir: &Path, words: &[&str]) -> (Option<i32>, String) {
    let output = command(dir, words).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn missing_bucket_files_fail_verify_and_startup() {
    let dir = filled();
    let (bucket, aside) = (dir.path().join(BUCKET), dir.path().join("aside"));
    std::fs::rename(&bucket, &aside).unwrap();
    std::fs::create_dir(&bucket).unwrap();

    let (code, told) = run(dir.path(), &["verify", "./data"]);
    assert_eq!(code, Some(2), "{told}");
    assert!(told.contains("damaged: bucket 1 segment 1: the segment file is missing\n"), "{told}");
    assert!(told.contains("with 20 events"), "{told}");
    let (code, told) = run(dir.path(), &["--dir", "./data", "--client-address", "127.0.0.1:0"]);
    assert_eq!(code, Some(1), "{told}");
    for part in [
        "the log of bucket 1 went up to byte ",
        "of segment 1, with 20 events, but no segments were found; restore 0000000001.seg and all later files",
        "`sierradb repair ./data --bucket 1 --accept-tail-loss`",
    ] {
        assert!(told.contains(part), "{told}");
    }

    std::fs::remove_dir(&bucket).unwrap();
    std::fs::rename(&aside, &bucket).unwrap();
    assert_eq!(run(dir.path(), &["verify", "./data"]).0, Some(0));
    let process = Process::start(dir.path(), &[]);
    assert_eq!(integer(&process.resp3().call("EPSEQ 21")), 19);
    stop(process);

    // If the files are lost for good, the command that the error suggests makes the directory usable again.
    std::fs::remove_dir_all(&bucket).unwrap();
    let accept = ["repair", "./data", "--bucket", "1", "--accept-tail-loss"];
    let (code, told) = run(dir.path(), &accept);
    assert_eq!(code, Some(0), "{told}");
    assert!(told.contains("missing, but the log went up to byte"), "{told}");
    assert!(told.contains("with 20 events") && told.contains("no copy was saved"), "{told}");
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    assert_eq!(integer(&get(&client.call("EAPPEND user-123 Again"), "stream_version")), 0);
    assert_eq!(integer(&client.call("ESVER user-1")), 0);
    stop(process);
}

fn quarantined(client: &mut Client) -> Vec<String> {
    let segments = text(&client.call("INFO segments"));
    let lines = segments.lines().filter(|line| line.contains("damaged_") || line.contains("quar"));
    lines.map(str::to_owned).collect()
}

#[test]
fn corruption_is_reported_until_it_is_repaired() {
    let dir = filled();
    let path = dir.path().join(BUCKET).join("0000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 100] ^= 1; // the first frame, which the checkpoint covers
    std::fs::write(&path, bytes).unwrap();
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    assert_eq!(quarantined(&mut client), ["quarantined:0"]);
    client.refused("EPSCAN 21 0 +");
    let known = quarantined(&mut client);
    assert_eq!(known[0], "quarantined:1");
    assert!(known[1].starts_with("damaged_0:bucket=1,segment=1,offset=4096,cause="), "{known:?}");
    stop(process);

    let process = Process::start(dir.path(), &[]);
    assert_eq!(quarantined(&mut process.resp3()), known);
    let line = process.log.iter().find(|line| line.contains("the log has known corruption"));
    assert!(line.unwrap().contains("bucket=1 count=1 segment=1 offset=4096"), "{line:?}");
    stop(process);

    let repair = ["repair", "./data", "--bucket", "1", "--accept-hole"];
    assert_eq!(run(dir.path(), &repair).0, Some(0));
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    assert_eq!(quarantined(&mut client), ["quarantined:0"]);
    assert_eq!(items(&get(&client.call("EPSCAN 21 0 +"), "events")).len(), 20);
    stop(process);
}
