//! Tests the binary on data directories with missing or corrupt files.

use crate::kill::rot::flip_bit;
use crate::process::{Outcome, Process, SERVE, TestDir, command, run};
use crate::resp::{Client, Fields, integer, text};

/// The bucket of stream `user-123`: partition 21 of 32 lies in bucket 1 of 4.
const BUCKET: &str = "data/buckets/00001";

/// Creates a cleanly closed data directory with 20 events in one bucket and one in another.
fn filled() -> TestDir {
    let dir = TestDir::new();
    let process = Process::start(&dir, &[]);
    let mut client = process.resp3();
    client.store_many(20, "EAPPEND user-123 Registered PAYLOAD x");
    client.store("EAPPEND user-1 Registered");
    process.stop();
    dir
}

#[test]
fn missing_bucket_files_fail_verify_and_startup() {
    let dir = &filled();
    let (bucket, aside) = (dir.join(BUCKET), dir.join("aside"));
    std::fs::rename(&bucket, &aside).unwrap();
    std::fs::create_dir(&bucket).unwrap();

    run(dir, "verify ./data")
        .exits(2)
        .says("damaged: bucket 1 segment 1: the segment file is missing\n")
        .says("with 20 events");
    let told = Outcome::of(&mut command(dir, &SERVE)).exits(1).text();
    for part in [
        "the log of bucket 1 went up to byte ",
        "of segment 1, with 20 events, but no segments were found; restore 0000000001.seg and all later files",
        "`sierradb repair ./data --bucket 1 --accept-tail-loss`",
    ] {
        assert!(told.contains(part), "{told}");
    }

    std::fs::remove_dir(&bucket).unwrap();
    std::fs::rename(&aside, &bucket).unwrap();
    run(dir, "verify ./data").exits(0);
    let process = Process::start(dir, &[]);
    assert_eq!(integer(&process.resp3().call("EPSEQ 21")), 19);
    process.stop();

    // If the files are lost for good, the command that the error suggests makes the directory usable again.
    std::fs::remove_dir_all(&bucket).unwrap();
    let repaired = run(dir, "repair ./data --bucket 1 --accept-tail-loss").exits(0);
    repaired
        .says("missing, but the log went up to byte")
        .says("with 20 events")
        .says("no copy was saved");
    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    assert_eq!(client.call("EAPPEND user-123 Again").int("stream_version"), 0);
    assert_eq!(integer(&client.call("ESVER user-1")), 0);
    process.stop();
}

fn quarantined(client: &mut Client) -> Vec<String> {
    let segments = text(&client.call("INFO segments"));
    let lines = segments.lines().filter(|line| line.contains("damaged_") || line.contains("quar"));
    lines.map(str::to_owned).collect()
}

#[test]
fn corruption_is_reported_until_it_is_repaired() {
    let dir = &filled();
    // Corrupt the first frame. The checkpoint covers it, so startup does not read it.
    flip_bit(&dir.join(BUCKET).join("0000000001.seg"), 4096 + 100);
    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    assert_eq!(quarantined(&mut client), ["quarantined:0"]);
    client.refused("EPSCAN 21 0 +");
    let known = quarantined(&mut client);
    assert_eq!(known[0], "quarantined:1");
    assert!(known[1].starts_with("damaged_0:bucket=1,segment=1,offset=4096,cause="), "{known:?}");
    process.stop();

    let process = Process::start(dir, &[]);
    assert_eq!(quarantined(&mut process.resp3()), known);
    let line =
        process.start_log().into_iter().find(|line| line.contains("the log has known corruption"));
    assert!(line.as_ref().unwrap().contains("bucket=1 count=1 segment=1 offset=4096"), "{line:?}");
    process.stop();

    run(dir, "repair ./data --bucket 1 --accept-hole").exits(0);
    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    assert_eq!(quarantined(&mut client), ["quarantined:0"]);
    assert_eq!(client.call("EPSCAN 21 0 +").list("events").len(), 20);
    process.stop();
}
