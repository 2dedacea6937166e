//! What SierraDB promises, and which checker watches over it. The table of guarantees is made from this.

/// A promise.
#[derive(Debug, Clone, Copy)]
pub struct Promise {
    /// Its number in documents.
    pub id: &'static str,
    /// What users can rely on.
    pub text: &'static str,
    /// Checkers, at least one.
    pub checkers: &'static [&'static str],
    /// Letters of the faults under which it is checked, as SIMULATION.md explains them.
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
        "An answered append is never lost, moved or changed",
        &["acked", "ghost-local", "ghost-quorum"],
        "K W N D E F S Z C",
        &[1, 2, 3],
    ),
    promise(
        "P2",
        "Nothing is returned, pushed or recovered that nobody submitted",
        &["invention"],
        "all, lying disks too",
        &[1, 3],
    ),
    promise(
        "P3",
        "Stream versions and partition sequences have no gaps; an event id exists once per partition",
        &["gapless", "idempotent"],
        "K W N D E F S Z C",
        &[1, 2, 3],
    ),
    promise(
        "P4",
        "A transaction is visible as a whole or not at all, and stays together in its partition",
        &["atomic"],
        "K W N D E F S Z C",
        &[1, 3],
    ),
    promise(
        "P5",
        "Expected versions are linearizable per stream; WRONGVER never shows what may still vanish",
        &["version-lin", "acked"],
        "K W N D Z C",
        &[1, 2, 3],
    ),
    promise(
        "P6",
        "Reads are linearizable: what was answered or shown once is in every later reply",
        &["acked", "damage", "read-lin"],
        "K W N D Z C",
        &[1, 2, 3],
    ),
    promise(
        "P7",
        "A repeated transaction gets its first answer; an id with other content gets DUPEVENT",
        &["idempotent"],
        "K W N D E F",
        &[1, 3],
    ),
    promise(
        "P8",
        "Nothing can be read that loss of power could take back",
        &["ghost-local"],
        "K W E F S",
        &[1, 3],
    ),
    promise(
        "P9",
        "A subscription brings each event once, in order, from the past into the present, within its window",
        &["subscription"],
        "K W N D S Z C",
        &[3],
    ),
    promise(
        "P10",
        "One leader per bucket and term; no committed entry is cut",
        &["raft-safety", "acked"],
        "all",
        &[2, 3],
    ),
    promise(
        "P11",
        "Damage is found and refused: never served, never silently cut",
        &["damage", "invention"],
        "R W",
        &[1, 3],
    ),
    promise(
        "P12",
        "After a failed sync a file takes no more writes, and nothing that rests on it is answered",
        &["poison", "ghost-local"],
        "E",
        &[1],
    ),
    promise(
        "P13",
        "A full disk refuses appends with an error; reads go on, and appends return with the space",
        &["space", "liveness"],
        "F",
        &[1, 3],
    ),
    promise(
        "P14",
        "A start works after a crash at any point, also inside a start, and reads only what it must",
        &["recovery"],
        "K W",
        &[1, 3],
    ),
    promise(
        "P15",
        "Answers from an index equal a full scan; a lost or damaged index is made again",
        &["index-scan", "gapless"],
        "K W R F",
        &[1, 3],
    ),
    promise("P16", "The logs of all replicas become equal", &["segments-equal"], "all", &[2, 3]),
    promise(
        "P17",
        "When faults end, service returns within seconds",
        &["liveness"],
        "K W N D E F S Z C",
        &[3],
    ),
    promise(
        "P18",
        "Connections and subscriptions that are gone leave no task behind",
        &["resources"],
        "K N D Z",
        &[3],
    ),
    promise(
        "P19",
        "Each request gets one reply, in order, whatever is sent before its answer",
        &["wire", "liveness"],
        "K N D",
        &[3],
    ),
    promise(
        "P20",
        "Disks that lie about syncs cause no invention",
        &["invention", "index-scan"],
        "lying",
        &[1, 3],
    ),
    promise(
        "P21",
        "Times that servers give never fall within a bucket; a search by time finds the first event that is late enough",
        &["times"],
        "K W N E F S Z C",
        &[1, 3],
    ),
    promise(
        "P22",
        "While nodes join, leave and are replaced, each answered append is on a majority of the voters of its time, and buckets come to rest where they should be",
        &["members"],
        "K W N D S Z C R",
        &[4],
    ),
    promise(
        "P23",
        "A backup has all that was answered before it began, and no event without those answered before it was sent; nothing half done passes for whole",
        &["backup"],
        "K W N D S Z C",
        &[5],
    ),
    promise(
        "P24",
        "A user gets what its rules allow and nothing else, from the answer to their change on",
        &["rights"],
        "W",
        &[6],
    ),
];
