//! Erasure and retention in a cluster of real processes.

use std::path::Path;

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::kill::rot::overwrite;
use crate::process::{READY, eventually, until};

/// Returns whether any file under `path` contains `text`. Ignores I/O errors, because a running server may delete files
/// during the search.
pub(super) fn holds(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| holds(&entry.path(), text)),
        Err(_) => std::fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text)),
    }
}

fn erase(unit: &Unit, request: &str, pending: i64) -> i64 {
    let reply = || Some(call(unit, request)).filter(|it| it.number("pending") <= pending);
    let reply = eventually(request, reply);
    assert_eq!(reply.number("pending"), pending);
    reply.number("erased")
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_restarted_node_applies_the_erasures_and_trims_that_it_missed() {
    let [first, second, mut third] =
        grown(&[("SIERRA_DEBUG_OP_LOG_BYTES", "1048576"), ("SIERRA_TRIM_GRACE_MS", "100")]);
    // Enable erasure and trimming now, because the first use of a feature requires all nodes to be up.
    call(&second, "EWRITE w EVENT trial E PAYLOAD trial");
    assert_eq!(erase(&second, "EERASE STREAM trial", 0), 1);
    assert_eq!(call(&third, "ETRIM trial BEFORE 1"), Reply::Number(1));

    let write = |nth| {
        let secret = format!("EVENT s-{nth} E TAG Lovelace PAYLOAD Lovelace METADATA Lovelace");
        let reply = call(&third, &format!("EWRITE w {secret} EVENT s-{nth} E PAYLOAD Babbage"));
        reply.list("events")[0].text("event_id")
    };
    let request = format!("EERASE {}", (0..8).map(write).collect::<Vec<_>>().join(" "));
    call(&third, "EWRITE w EVENT sensor-1 E");
    let traces = |unit: &Unit| ["Lovelace", r#""xxh3":"#].map(|it| holds(&unit.dir(), it));
    until(|| traces(&third) == [true; 2]);
    third.kill();

    assert_eq!(erase(&second, &request, 1), 8);
    assert_eq!([&first, &second].map(traces), [[false; 2]; 2]);
    call(&second, "ERETAIN SET sensor- AGE 1");
    let is_trimmed = |unit: &Unit| call(unit, "ESCAN sensor-1 - +").list("events").is_empty();
    until(|| is_trimmed(&first));

    third.start().logs(READY);
    until(|| traces(&third) == [false; 2]);
    assert_eq!(erase(&third, &request, 0), 8);
    for unit in [&first, &second, &third] {
        let scan = call(unit, "ESCAN s-3 - +");
        assert_eq!([0, 1].map(|nth| scan.list("events")[nth].text("payload")), ["", "Babbage"]);
        assert!(is_trimmed(unit) && holds(&unit.dir(), "Babbage"));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_trim_waits_until_the_leader_has_repaired_a_corrupt_frame() {
    let units = grown(&[("SIERRA_BUCKET_COUNT", "1"), ("SIERRA_CACHE_CAPACITY_BYTES", "0")]);
    call(&units[0], "EWRITE w EVENT s E PAYLOAD Lovelace");
    // Seal the event's segment, because the newest frames are read from memory and would not show the corruption.
    for nth in 0..12 {
        call(&units[0], &format!("EWRITE w{nth} EVENT other E PAYLOAD {}", "x".repeat(50_000)));
    }
    let leader = call(&units[0], "ECLUSTER WHERE 0").number("leader");
    let leader = &units[usize::try_from(leader).unwrap()];
    let segment = leader.dir().join("buckets/00000/0000000001.seg");
    until(|| segment.with_extension("idx").exists());
    overwrite(&segment, "Lovelace");

    assert_eq!(call(leader, "ETRIM s BEFORE 1"), Reply::Number(1));
}
