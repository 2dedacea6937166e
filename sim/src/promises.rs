//! SierraDB's promises and their checkers. The table in `simulation.md` is generated from this list.

/// A promise.
#[derive(Debug, Clone, Copy)]
pub struct Promise {
    /// Its number in documents.
    pub id: &'static str,
    /// What users can rely on.
    pub text: &'static str,
    /// Checkers, at least one.
    pub checkers: &'static [&'static str],
    /// Letters of the faults under which it is checked, as explained in `simulation.md`.
    pub faults: &'static str,
    /// Numbers of the lanes.
    pub lanes: &'static [u8],
}

const fn promise(
    id: &'static str,
    text: &'static str,
    checkers: &'static [&'static str],
    faults: &'static str,
    lanes: &'static [u8],
) -> Promise {
    Promise { id, text, checkers, faults, lanes }
}

/// All of them.
pub const PROMISES: [Promise; 24] = [
    promise(
        "P1",
        "An acknowledged append is never lost, moved or changed",
        &["acked", "ghost-local", "ghost-quorum"],
        "K W N D E F S Z C",
        &[1, 2, 3],
    ),
    promise(
        "P2",
        "Every event that is returned, pushed or recovered was submitted by a client",
        &["invention"],
        "all, and lying disks",
        &[1, 3],
    ),
    promise(
        "P3",
        "Stream versions and partition sequences have no gaps, and an event id is unique within its partition",
        &["gapless", "idempotent"],
        "K W N D E F S Z C",
        &[1, 2, 3],
    ),
    promise(
        "P4",
        "A transaction is visible completely or not at all, and its events are adjacent in their partition",
        &["atomic"],
        "K W N D E F S Z C",
        &[1, 3],
    ),
    promise(
        "P5",
        "Expected-version checks are linearizable per stream, and WRONGVER never reports an uncommitted version",
        &["version-lin", "acked"],
        "K W N D Z C",
        &[1, 2, 3],
    ),
    promise(
        "P6",
        "Reads are linearizable: once an event was acknowledged or read, every later read sees it",
        &["acked", "damage", "read-lin"],
        "K W N D Z C",
        &[1, 2, 3],
    ),
    promise(
        "P7",
        "A retried transaction gets its original reply, and an event id reused with different content gets DUPEVENT",
        &["idempotent"],
        "K W N D E F",
        &[1, 3],
    ),
    promise(
        "P8",
        "An event cannot be read until it would survive a power loss",
        &["ghost-local"],
        "K W E F S",
        &[1, 3],
    ),
    promise(
        "P9",
        "A subscription delivers stored and then live events once each, in order and within its window",
        &["subscription"],
        "K W N D S Z C",
        &[3],
    ),
    promise(
        "P10",
        "A bucket has at most one leader per term, and a committed entry is never truncated",
        &["raft-safety", "acked"],
        "all",
        &[2, 3],
    ),
    promise(
        "P11",
        "Corruption is detected and reported, never served or silently truncated",
        &["damage", "invention"],
        "R W",
        &[1, 3],
    ),
    promise(
        "P12",
        "After a failed fsync the file accepts no more writes, and no append that depends on it is acknowledged",
        &["poison", "ghost-local"],
        "E",
        &[1],
    ),
    promise(
        "P13",
        "On a full disk appends fail with an error and reads keep working; appends resume when space is freed",
        &["space", "liveness"],
        "F",
        &[1, 3],
    ),
    promise(
        "P14",
        "Recovery succeeds after a crash at any point, even during recovery, and reads a bounded part of the log",
        &["recovery"],
        "K W",
        &[1, 3],
    ),
    promise(
        "P15",
        "Index lookups agree with a full scan, and a missing or corrupt index is rebuilt",
        &["index-scan", "gapless"],
        "K W R F",
        &[1, 3],
    ),
    promise(
        "P16",
        "The logs of all replicas become identical",
        &["segments-equal"],
        "all",
        &[2, 3],
    ),
    promise(
        "P17",
        "Service resumes within seconds after the faults end",
        &["liveness"],
        "K W N D E F S Z C",
        &[3],
    ),
    promise(
        "P18",
        "Closed connections and ended subscriptions leak no tasks",
        &["resources"],
        "K N D Z",
        &[3],
    ),
    promise(
        "P19",
        "Every request gets exactly one reply, in order, even when requests are pipelined",
        &["wire", "liveness"],
        "K N D",
        &[3],
    ),
    promise(
        "P20",
        "Even a disk that lies about fsync never causes an event to appear that no client submitted",
        &["invention", "index-scan"],
        "lying",
        &[1, 3],
    ),
    promise(
        "P21",
        "Server-assigned timestamps never decrease within a bucket, and a search by time finds the first event at or after that time",
        &["times"],
        "K W N E F S Z C",
        &[1, 3],
    ),
    promise(
        "P22",
        "While nodes join, leave and are replaced, every acknowledged append is on a majority of the voters at that time, and every bucket ends up on its assigned nodes",
        &["members"],
        "K W N D S Z C R",
        &[4],
    ),
    promise(
        "P23",
        "A backup is a consistent snapshot with every append acknowledged before it began, and an incomplete backup or restore is never taken for a complete one",
        &["backup"],
        "K W N D S Z C",
        &[5],
    ),
    promise(
        "P24",
        "A user can do exactly what its ACL rules allow, from the moment a change to them is acknowledged",
        &["rights"],
        "W",
        &[6],
    ),
];
