//! Tests erasure on real processes: with corrupt blocks, with differently compacted replicas, and its audit logging.

use std::path::PathBuf;

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::kill::removal::holds;
use crate::kill::rot::flip_bit;
use crate::process::{READY, eventually, until};

const SETTINGS: [(&str, &str); 2] = [("SIERRA_BUCKET_COUNT", "1"), ("SIERRA_TRIM_GRACE_MS", "100")];

/// Appends more than a segment of events to a stream. Returns the id of the first event, which is the only event with
/// `tag`.
fn fill(unit: &Unit, stream: &str, tag: &str) -> String {
    let write = |nth| {
        let tag = if nth == 0 { tag } else { "other" };
        let event = format!("EVENT {stream} E TAG {tag} PAYLOAD {}", "x".repeat(50_000));
        call(unit, &format!("EWRITE w{nth} {event}")).list("events")[0].text("event_id")
    };
    (0..12).map(write).collect::<Vec<_>>().remove(0)
}

fn first_segment(unit: &Unit) -> PathBuf {
    unit.dir().join("buckets/00000/0000000001.seg")
}

fn wait_for_compaction(unit: &Unit) {
    let is_compacted = || std::fs::read(first_segment(unit)).unwrap().starts_with(b"SIERRCMP");
    until(is_compacted);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn stream_erasure_skips_a_corrupt_block_and_reports_the_unreadable_events() {
    let mut unit = Unit::new(&[], &SETTINGS).started();
    // Erase a stream early, so that the first block, which is corrupted below, also contains an erasure's log record.
    call(&unit, "EAPPEND earlier E PAYLOAD secret");
    call(&unit, "EERASE STREAM earlier");
    call(&unit, "EWRITE w EVENT neighbour E TAG customer:7");
    fill(&unit, "s", "customer:7");
    assert_eq!(call(&unit, "ETRIM s BEFORE 12"), Reply::Number(12));
    call(&unit, "EWRITE live EVENT s E TAG customer:7 PAYLOAD Lovelace");
    wait_for_compaction(&unit);
    // Shut down cleanly, which saves the set of erased and trimmed events. Otherwise that set would be rebuilt from the
    // log, and the corrupt erasure record would make all reads fail.
    unit.signal("TERM");
    unit.logs("goodbye");
    // The first event of the stream is so large that it has the second block to itself. Corrupt that block too.
    let path = first_segment(unit.kill());
    let file = std::fs::read(&path).unwrap();
    let field = |at: usize| u16::from_le_bytes([file[at], file[at + 1]]);
    let first_block_len = field(usize::from(field(16)) + 12);
    for offset in [4096 + 20, 4096 + first_block_len + 20] {
        flip_bit(&path, offset.into());
    }
    unit.start().logs(READY);

    let found = call(&unit, "EERASURE FIND TAG customer:7");
    assert!(found.list("events").len() == 1 && found.number("unreadable") > 0, "{found:?}");
    for _ in 0..2 {
        let reply = call(&unit, "EERASE STREAM s");
        assert_eq!(["erased", "unreadable", "pending"].map(|it| reply.number(it)), [12, 1, 1]);
    }
    assert_eq!(call(&unit, "ESCAN s - +").list("events")[0].text("payload"), "");
    until(|| !holds(&unit.dir(), "Lovelace"));
    assert_eq!(call(&unit, "EREAD KEY s FROM 0 NAME sierradb.erased").list("events").len(), 1);
    let list = call(&unit, "EERASURE LIST");
    assert_eq!((list.list("erasures").len(), list.number("unreadable")), (12, 1));
    unit.logs("failed to erase corrupt events of a stream");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn eerasure_find_returns_a_trimmed_event_that_only_an_uncompacted_replica_has() {
    let mut units = grown(&SETTINGS);
    let id = fill(&units[0], "s", "customer:7");
    call(&units[0], "EWRITE w EVENT trial E");
    // Enable trimming and erasure now, because the first use of a feature requires all nodes to be up.
    call(&units[0], "ETRIM trial BEFORE 1");
    call(&units[0], "EERASE STREAM trial");
    until(|| holds(&first_segment(&units[2]), "customer:7"));
    units[2].kill();
    assert_eq!(call(&units[0], "ETRIM s BEFORE 12"), Reply::Number(12));
    units[..2].iter().for_each(wait_for_compaction);
    let found = call(&units[0], "EERASURE FIND TAG customer:7");
    assert_eq!((found.list("events").len(), found.number("unsearched")), (0, 1));

    // Block compaction on this node with a non-empty directory at the path of its temporary file. Startup clears that
    // path, so the directory is created afterwards, and the node must not learn of the trim until then.
    units[..2].iter().for_each(|unit| unit.signal("STOP"));
    units[2].start().logs(READY);
    let blocker = first_segment(&units[2]).with_extension("seg.tmp");
    std::fs::create_dir_all(blocker.join("content")).unwrap();
    units[..2].iter().for_each(|unit| unit.signal("CONT"));
    until(|| units.iter().all(|unit| call(unit, "ESVER s") == Reply::Number(11)));
    let found = eventually("all replicas", || {
        let found = call(&units[0], "EERASURE FIND TAG customer:7");
        (found.number("unsearched") == 0).then_some(found)
    });
    assert_eq!(found.list("events")[0].text("event_id"), id);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn each_destructive_command_is_logged_with_its_user() {
    let unit = Unit::new(&[], &[]).started();
    for request in [
        "ACL SETUSER ada on >secret ~* +@all",
        "ACL SETUSER bob on nopass",
        "EAPPEND s E",
        "EGROUP CREATE g FROM 0",
    ] {
        call(&unit, request);
    }
    let is_logged = |text: &str| {
        let has_line = || unit.log().lines().any(|it| it.contains(text) && it.contains("\"ada\""));
        eventually(text, || has_line().then_some(()));
    };
    for request in [
        "ETRIM s BEFORE 1",
        "ERETAIN SET s COUNT 1",
        "ERETAIN DELETE s",
        "EGROUP RETRY g",
        "EGROUP DELETE g",
        "ACL DELUSER bob",
        "ACL LOG RESET",
        "SLOWLOG RESET",
        "CLIENT KILL ID 60000",
    ] {
        unit.ask(&["ada", "secret"], request);
        is_logged(request);
    }
    unit.ask(&["ada", "secret"], "EERASE STREAM s");
    is_logged("erasing a stream");
    unit.ask(&["ada", "secret"], "CONFIG SET requirepass secret");
    is_logged("CONFIG SET requirepass");
    assert!(!unit.log().contains("secret"));
}
