//! Short fault scenarios ("plays") that each test one replication rule. They number the nodes relative to the leader at
//! run time: the leader is first, and the other nodes follow in ring order.

use sierradb_io::Prng;

use super::act::{Act, Failing, Moment, PARTS, Parted, Scheduled};

/// The current leader, and the next two nodes in ring order.
const FIRST: u8 = PARTS;
const SECOND: u8 = PARTS + 1;
const THIRD: u8 = PARTS + 2;

/// The range of scenario start times. By then a new cluster usually has a leader.
const BEGINS_MS: (u64, u64) = (4_000, 5_500);

/// Time within which a new leader is almost always elected.
const ELECTED_MS: u64 = 2_500;

/// How long a paused leader stays paused. This is long enough for all nodes to detect the scenario's network
/// partitions.
const WAKES_MS: u64 = 5_500;

/// Duration of the longest scenario.
pub const PLAY_MS: u64 = 8_000;

/// A builder for the fault schedule of a scenario.
struct Script {
    begins_ms: u64,
    acts: Vec<Scheduled>,
}

impl Script {
    fn at(&mut self, after_ms: u64, act: Act) {
        self.acts.push(Scheduled { at_ms: self.begins_ms + after_ms, act });
    }

    fn part(&mut self, after_ms: u64, node: u8, peer: u8, how: Parted, for_ms: u64) {
        self.at(after_ms, Act::Part { node, peer, how, for_ms });
    }

    /// Schedules a network partition between node `part` (numbered relative to the leader) and all other nodes.
    fn isolate(&mut self, after_ms: u64, part: u8, nodes: u8, for_ms: u64) {
        for peer in (PARTS..PARTS + nodes).filter(|peer| *peer != part) {
            self.part(after_ms, part, peer, Parted::Both, for_ms);
        }
    }

    /// Schedules `node` to lose power when it reaches `point`.
    fn crash_at(&mut self, after_ms: u64, node: u8, point: Moment, down_ms: u64) {
        self.at(after_ms, Act::Crash { node, point, power: true, down_ms });
    }
}

fn mark(name: &str) -> Moment {
    Moment::Mark(name.to_owned(), 1)
}

/// Generates a random scenario without disk corruption.
pub fn play(draw: &mut Prng, nodes: u8) -> Vec<Scheduled> {
    let mut script = Script { begins_ms: draw.between(BEGINS_MS.0, BEGINS_MS.1), acts: Vec::new() };
    script.at(0, Act::Cast);
    match draw.below(10) {
        8 | 9 => late_entries(&mut script, nodes, draw),
        0 => second_vote(&mut script, nodes),
        1 => stale_leader(&mut script, nodes, draw),
        2 | 3 => late_letters(&mut script),
        4 => overtaken_letters(&mut script, nodes, draw),
        5 => short_lives(&mut script, nodes, draw),
        _ => cut_back(&mut script, nodes, draw),
    }
    script.acts
}

/// Generates a random scenario with bit rot. `copies` is the replication factor.
pub fn rotten_play(draw: &mut Prng, nodes: u8, copies: u16) -> Vec<Scheduled> {
    let mut script = Script { begins_ms: draw.between(BEGINS_MS.0, BEGINS_MS.1), acts: Vec::new() };
    script.at(0, Act::Cast);
    let (byte, bit) = (draw.below(400), 3);
    let rot = |node, back| Act::Rot { node, back, byte, bit };
    match draw.below(4) {
        // Two of five replicas store an entry, one of them loses it to corruption, and a third stores it later. The
        // leader must not treat these three acknowledgements as a majority.
        _ if copies == 5 && draw.chance(3, 4) => {
            let lost_ms = draw.between(300, 800);
            for peer in THIRD..PARTS + nodes {
                let for_ms = if peer == THIRD { lost_ms + 3_000 } else { PLAY_MS };
                script.part(0, FIRST, peer, Parted::LateEntries, for_ms);
            }
            script.at(lost_ms, Act::Power { node: SECOND, down_ms: 20 });
            script.at(lost_ms + 10, rot(SECOND, 0));
        }
        // Isolate the leader until the other nodes have replaced its uncommitted entries, then corrupt its last entry
        // on disk.
        0 => {
            let alone_ms = draw.between(1_500, 2_500);
            script.isolate(0, FIRST, nodes, alone_ms);
            script.at(alone_ms - 10, Act::Power { node: FIRST, down_ms: 1_000 });
            script.at(alone_ms + 200, rot(FIRST, 0));
        }
        // Pause the leader until it is deposed, then corrupt a follower and cut it off from the new leader, so that it
        // asks the deposed leader for a repair.
        1 => {
            script.at(0, Act::Pause { node: FIRST, for_ms: WAKES_MS });
            script.part(0, SECOND, FIRST, Parted::Both, PLAY_MS);
            script.part(0, THIRD, FIRST, Parted::OneWay, ELECTED_MS);
            script.isolate(ELECTED_MS, SECOND, nodes, PLAY_MS - ELECTED_MS);
            script.at(ELECTED_MS, Act::Power { node: THIRD, down_ms: 100 });
            script.at(ELECTED_MS + 50, rot(THIRD, 1));
        }
        // Corrupt a follower's last entry right after the follower acknowledged it, then crash the follower during the
        // repair.
        _ => {
            let point = Moment::Operation(draw.between(1, 12));
            script.crash_at(0, SECOND, point, 1_000);
            script.at(600, rot(SECOND, 0));
            script.crash_at(601, SECOND, mark("replica.damage_cleared"), 200);
        }
    }
    script.acts
}

/// Cuts a voter's power right after it votes, then isolates the elected node, so that another candidate requests a vote
/// in the same term.
fn second_vote(script: &mut Script, nodes: u8) {
    script.isolate(0, FIRST, nodes, ELECTED_MS);
    for voter in PARTS + 1..PARTS + nodes {
        script.crash_at(1, voter, mark("replica.voted"), 3_000);
    }
    script.at(ELECTED_MS, Act::Cast);
    script.isolate(ELECTED_MS, FIRST, nodes, 3_500);
}

/// Pauses or isolates the leader, so that it receives requests before it learns that it was deposed.
fn stale_leader(script: &mut Script, nodes: u8, draw: &mut Prng) {
    let for_ms = draw.between(1_500, 3_500);
    match draw.chance(2, 3) {
        true => script.at(0, Act::Pause { node: FIRST, for_ms }),
        false => script.isolate(0, FIRST, nodes, for_ms),
    }
}

/// Delays the leader's log entries, but not its heartbeats, so that appends time out and then commit anyway.
fn late_entries(script: &mut Script, nodes: u8, draw: &mut Prng) {
    let for_ms = draw.between(4_000, 6_000);
    for peer in PARTS + 1..PARTS + nodes {
        script.part(0, FIRST, peer, Parted::LateEntries, for_ms);
    }
}

/// Delays requests to the leader until it has lost and regained leadership. By the time they arrive, the interim leader
/// has already answered their retries.
fn late_letters(script: &mut Script) {
    script.part(0, THIRD, FIRST, Parted::LateRequests, 4_000);
    script.at(1_000, Act::HandOver { node: SECOND, bucket: 0 });
    script.at(2_500, Act::HandOver { node: FIRST, bucket: 0 });
}

/// Delays some requests to the leader, so that they arrive after their own retries.
fn overtaken_letters(script: &mut Script, nodes: u8, draw: &mut Prng) {
    for after_ms in [0, PLAY_MS / 2] {
        for peer in PARTS + 1..PARTS + nodes {
            let for_ms = draw.between(3_000, PLAY_MS / 2);
            script.part(after_ms, peer, FIRST, Parted::SomeLateRequests, for_ms);
        }
    }
}

/// Restarts a follower while its forwarded appends wait to commit on the leader. The replies to those appends then
/// reach the follower's new process, which is waiting for replies to its own first requests.
fn short_lives(script: &mut Script, nodes: u8, draw: &mut Prng) {
    for after_ms in [0, PLAY_MS / 2] {
        let life_ms = draw.between(500, 1_500);
        script.at(after_ms, Act::Cast);
        for peer in PARTS + 1..PARTS + nodes {
            script.part(after_ms, FIRST, peer, Parted::LateEntries, 2 * life_ms);
        }
        script.at(after_ms, Act::Kill { node: SECOND, down_ms: 20 });
        script.at(after_ms + life_ms, Act::Kill { node: SECOND, down_ms: 1 });
    }
}

/// Isolates the leader so that it must later truncate its uncommitted entries, and crashes it soon after it starts to
/// overwrite them.
fn cut_back(script: &mut Script, nodes: u8, draw: &mut Prng) {
    let alone_ms = draw.between(1_200, 1_800);
    for peer in PARTS + 1..PARTS + nodes {
        script.part(0, FIRST, peer, Parted::Held, alone_ms);
    }
    let (point, power) = (mark("replica.cut_written_over"), draw.chance(1, 2));
    script.at(1, Act::Crash { node: FIRST, point, power, down_ms: draw.between(1, 500) });
}

/// Generates a scenario in which a follower restarts, gets errors when it opens or reads index and segment files (even
/// newly written files), and is then asked to take over leadership.
pub fn unreadable(draw: &mut Prng) -> Vec<Scheduled> {
    let mut script = Script { begins_ms: BEGINS_MS.0, acts: Vec::new() };
    for at_ms in (0..PLAY_MS).step_by(2_000) {
        script.at(at_ms, Act::Cast);
        script.at(at_ms, Act::Kill { node: SECOND, down_ms: 50 });
        let (how, first) = (draw.pick(&[Failing::Open, Failing::Read]), draw.below(3));
        for after in first..first + draw.between(2, 4) {
            let how = how.copied().unwrap_or(Failing::Open);
            let suffix = draw.pick(&[".idx", ".idx", ".seg"]).copied().unwrap_or(".idx").to_owned();
            script.at(at_ms + 1, Act::Fail { node: SECOND, how, suffix, after });
        }
        script.at(at_ms + 1_000, Act::HandOver { node: SECOND, bucket: 0 });
    }
    script.acts
}

/// Isolates a node and cuts its power, so its log may hold entries that the others have replaced. It may lose power
/// again during repair.
pub fn alone_then_down(draw: &mut Prng, node: u8, nodes: u8, faults_ms: u64) -> Vec<Scheduled> {
    let mut acts = Vec::new();
    for _ in 0..draw.between(1, 4) {
        let (at_ms, alone_ms) = (draw.below(faults_ms * 3 / 4), draw.between(100, 2_500));
        let down_at_ms = at_ms + draw.below(alone_ms);
        for peer in (0..nodes).filter(|peer| *peer != node) {
            let act = Act::Part { node, peer, how: Parted::Both, for_ms: alone_ms };
            acts.push(Scheduled { at_ms, act });
        }
        let down_ms = draw.between(1, 3_000);
        acts.push(Scheduled { at_ms: down_at_ms, act: Act::Power { node, down_ms } });
        if draw.chance(1, 2) {
            let act = Act::Crash {
                node,
                point: mark("replica.damage_cleared"),
                power: true,
                down_ms: draw.between(1, 200),
            };
            acts.push(Scheduled { at_ms: down_at_ms + down_ms + 1, act });
        }
    }
    acts
}
