//! Tests that real servers on small file systems recover from a full disk, and that retention frees space.

use std::assert_matches;
use std::io::Write;
use std::path::Path;

use sierradb_io::Prng;

use crate::kill::fleet::Unit;
use crate::kill::ordered::call;
use crate::kill::raw::{Connection, Reply};
use crate::process::{READY, eventually, run_at, skip, until};
use crate::resp::request;
use crate::small_disk::SmallDisk;

const SEGMENT_BYTES: u64 = 256 << 10;
const RESERVE_BYTES: u64 = 2 << 20;

const SETTINGS: [(&str, &str); 4] = [
    ("SIERRA_BUCKET_COUNT", "1"),
    ("SIERRA_SEGMENT_SIZE_BYTES", "262144"),
    ("SIERRA_STORAGE_MIN_FREE_BYTES", "2097152"),
    ("SIERRA_TRIM_GRACE_MS", "100"),
];

/// Mounts a dedicated file system of `size_bytes` for a server. Returns `false` if mounting is not permitted.
fn mount(unit: &mut Unit, size_bytes: u64) -> bool {
    unit.disk = SmallDisk::mount(size_bytes);
    if unit.disk.is_none() {
        skip("a test that must mount a file system");
    }
    unit.disk.is_some()
}

fn free_bytes(unit: &Unit) -> u64 {
    unit.disk.as_ref().unwrap().free_bytes()
}

/// Returns the total size of the files under `path`. Ignores I/O errors, because a running server may delete files
/// meanwhile.
fn size_of(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_of(&entry.path())).sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |it| it.len()),
    }
}

/// Sends `count` appends with random payloads in pipelines, and returns the first error.
fn append(unit: &Unit, count: u64, payload_len: usize) -> Result<(), String> {
    let (mut connection, mut prng) = (Connection::open(unit.client).unwrap(), Prng::new(count));
    for first in (0..count).step_by(50) {
        let mut one = |nth: u64| {
            let payload: Vec<u8> =
                (0..payload_len).map(|_| prng.next_u64().to_le_bytes()[0]).collect();
            let stream = format!("sensor-{}", nth % 8);
            request(&[b"EAPPEND", stream.as_bytes(), b"Measured", b"PAYLOAD", &payload])
        };
        let pipeline: Vec<_> = (first..count.min(first + 50)).map(&mut one).collect();
        connection.0.get_mut().write_all(&pipeline.concat()).unwrap();
        for _ in &pipeline {
            if let Reply::Error(error) = connection.read().unwrap() {
                return Err(error);
            }
        }
    }
    Ok(())
}

fn fill(unit: &Unit) {
    let error = append(unit, 100_000, 4_000).unwrap_err();
    assert!(error.starts_with("MISCONF disk is nearly full"), "{error}");
}

fn join(first: &Unit, disk_bytes: Option<u64>) -> Option<Unit> {
    let mut unit = Unit::joining(first, &SETTINGS);
    if disk_bytes.is_some_and(|bytes| !mount(&mut unit, bytes)) {
        return None;
    }
    Some(unit.started())
}

/// Starts three nodes with disks of these sizes. Returns `None` if mounting is not permitted.
fn cluster([first_bytes, second, third]: [Option<u64>; 3]) -> Option<[Unit; 3]> {
    let mut first = Unit::new(&["--allow-join"], &SETTINGS);
    if first_bytes.is_some_and(|bytes| !mount(&mut first, bytes)) {
        return None;
    }
    first.start().logs(READY);
    let (second, third) = (join(&first, second)?, join(&first, third)?);
    first.orders(&[], "wait");
    Some([first, second, third])
}

fn are_caught_up(unit: &Unit) -> Option<()> {
    let Reply::List(buckets) = unit.ask(&[], "ECLUSTER PARTITIONS 0")? else { return None };
    let replicas = buckets[0].list("replicas");
    (replicas.len() == 3 && replicas.iter().all(|it| *it.get("caught_up") == Reply::Number(1)))
        .then_some(())
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn retention_frees_disk_space_even_for_empty_and_tiny_payloads() {
    for payload_len in [0, 4, 48] {
        let unit = Unit::new(&[], &SETTINGS).started();
        append(&unit, 4_000, payload_len).unwrap();
        call(&unit, "ERETAIN SET sensor- AGE 1");
        let first = unit.dir().join("buckets/00000/0000000001.seg");
        until(|| size_of(&first) < SEGMENT_BYTES / 2);
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn nearly_full_disk_allows_removals_and_accepts_appends_after_retention_frees_space() {
    let mut unit = Unit::new(&[], &[&SETTINGS[..3], &[("SIERRA_TRIM_GRACE_MS", "2000")]].concat());
    if !mount(&mut unit, 6 << 20) {
        return;
    }
    unit.start().logs(READY);
    for _ in 0..3 {
        call(&unit, "EAPPEND customer-7 Moved PAYLOAD Lovelace");
    }
    fill(&unit);
    assert!(free_bytes(&unit) > RESERVE_BYTES / 2, "appends have used the reserve");
    unit.disk.as_ref().unwrap().fill(RESERVE_BYTES * 5 / 8);
    unit.kill().start().logs("disk nearly full");
    unit.logs(READY);

    assert_eq!(call(&unit, "EERASE STREAM customer-7").number("erased"), 3);
    assert_eq!(call(&unit, "ETRIM customer-7 BEFORE 2"), Reply::Number(2));
    assert_matches!(call(&unit, "ETRIM customer-7 UNDO"), Reply::Number(_));
    call(&unit, "ERETAIN SET other- COUNT 1");
    call(&unit, "ERETAIN DELETE other-");
    assert!(append(&unit, 1, 10).unwrap_err().starts_with("MISCONF"));

    call(&unit, "ERETAIN SET sensor- AGE 1");
    eventually("appends", || append(&unit, 1, 10).ok());
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn cluster_with_full_disks_accepts_appends_again_after_a_retention_rule_is_set() {
    let small = Some(6 << 20);
    for disks in [[small; 3], [None, small, small]] {
        let Some(units) = cluster(disks) else { return };
        // Retry until the disk-full error appears, because a leader change can fail the appends before all disks are
        // full.
        eventually("the refusal", || {
            append(&units[0], 100_000, 4_000).err().filter(|it| it.starts_with("MISCONF"))
        });
        for unit in units.iter().filter(|it| it.disk.is_some()) {
            assert!(free_bytes(unit) > RESERVE_BYTES / 4, "appends have used the reserve");
        }
        eventually("the rule", || {
            units[0].ask(&[], "ERETAIN SET sensor- AGE 1").filter(|it| matches!(it, Reply::Text(_)))
        });
        eventually("appends", || append(&units[0], 200, 4_000).ok());
        eventually("all replicas", || are_caught_up(&units[0]));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn replica_with_a_full_disk_is_reported_stuck_and_catches_up_after_events_expire() {
    let Some([first, _second, mut third]) = cluster([None, None, Some(5 << 20)]) else { return };
    call(&first, "ERETAIN SET other- AGE 1");
    third.kill();
    append(&first, 2_000, 4_000).unwrap();
    third.start().logs("the replica is stuck");
    assert!(free_bytes(&third) > RESERVE_BYTES / 2, "the replica has used its reserve");

    eventually("the report", || Some(first.tool(&[], "status")).filter(|it| it.code != 0))
        .says("node 2 is stuck in bucket 0");
    run_at(third.client, "ping").exits(3).says("stuck");
    run_at(first.client, "ping").exits(0);

    // The stuck replica must catch up even though it has no room for all the events that precede the new trim records
    // in the log.
    call(&first, "ERETAIN SET sensor- AGE 1");
    eventually("all replicas", || are_caught_up(&first));
    until(|| first.tool(&[], "status").code == 0);
    until(|| run_at(third.client, "ping").code == 0);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn can_stop_counts_no_idle_replica_whose_disk_is_full() {
    let Some([first, _second, third]) = cluster([None, None, Some(5 << 20)]) else { return };
    until(|| first.tool(&[], "can-stop 0").code == 0);
    third.disk.as_ref().unwrap().fill(0);
    eventually("the refusal", || Some(first.tool(&[], "can-stop 0")).filter(|it| it.code != 0))
        .exits(3)
        .says("node 2 is nearly out of disk space");
    first.tool(&[], "can-stop 2").exits(3).says("may not start again");
    first.tool(&[], "status").says("the disk of node 2 is nearly full");
    third.disk.as_ref().unwrap().free();
    until(|| first.tool(&[], "can-stop 0").code == 0);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_node_joins_on_a_disk_that_fits_only_the_compacted_history() {
    let first = Unit::new(&["--allow-join"], &SETTINGS).started();
    call(&first, "ERETAIN SET sensor- AGE 1");
    append(&first, 4_000, 4_000).unwrap();
    first.logs("compacted a segment bucket=0 segment=63");
    let disk_bytes = 2 * size_of(&first.dir()) + RESERVE_BYTES + SEGMENT_BYTES;
    assert!(disk_bytes < 4_000 * 4_000, "a disk of {disk_bytes} bytes fits the whole history");

    let Some(_second) = join(&first, Some(disk_bytes)) else { return };
    let _third = join(&first, None);
    eventually("all replicas", || are_caught_up(&first));
}
