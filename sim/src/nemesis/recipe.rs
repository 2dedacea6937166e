//! Fault schedule generators, called recipes. The seed selects which recipes a simulation uses.

use sierradb_io::Prng;

use super::act::{Act, CRASH_MARKS, Failing, Moment, Parted, Scheduled, Way};
use crate::config::Trouble;

/// A named generator of scheduled faults.
#[derive(Debug, Clone, Copy)]
pub struct Recipe {
    /// The generator's name. Its hash is mixed into the seed, so that each generator gets independent random numbers.
    pub name: &'static str,
    /// The function that generates the scheduled faults.
    make: fn(&mut Prng, &Scene) -> Vec<Scheduled>,
}

/// The simulation parameters that are needed to generate a fault schedule.
#[derive(Debug, Clone, Copy)]
pub struct Scene {
    /// Duration of the fault phase.
    pub faults_ms: u64,
    /// Number of servers.
    pub nodes: u8,
    /// Number of clients.
    pub clients: u8,
}

/// The fault generators that suit any number of nodes. Each is enabled independently, usually with probability one
/// half.
pub const ALWAYS: [Recipe; 10] = [
    Recipe { name: "power-during-sync", make: power_during_sync },
    Recipe { name: "crash-at-mark", make: crash_at_mark },
    Recipe { name: "restart-storm", make: restart_storm },
    Recipe { name: "crash-in-recovery", make: crash_in_recovery },
    Recipe { name: "orderly-restart", make: orderly_restart },
    Recipe { name: "pause", make: pause },
    Recipe { name: "links", make: links },
    Recipe { name: "clock-storm", make: clock_storm },
    Recipe { name: "slow-disk", make: slow_disk },
    Recipe { name: "crash-after-mark", make: crash_after_mark },
];

/// The generators of network partitions, which apply only to simulations with several nodes.
pub const BETWEEN_NODES: [Recipe; 2] =
    [Recipe { name: "parts", make: parts }, Recipe { name: "alone", make: alone }];

/// The generators of faults that hit one task, one bucket or one message. Only the whole-system simulation has them.
pub const NARROW: [Recipe; 4] = [
    Recipe { name: "stalled-task", make: stalled_task },
    Recipe { name: "stalled-bucket", make: stalled_bucket },
    Recipe { name: "away-and-back", make: away_and_back },
    Recipe { name: "lost-calls", make: lost_calls },
];

impl Recipe {
    /// Generates scheduled faults for the duration, nodes and clients given in `scene`.
    pub fn acts(&self, seed: u64, scene: &Scene) -> Vec<Scheduled> {
        let key = xxhash_rust::xxh3::xxh3_64(self.name.as_bytes());
        (self.make)(&mut Prng::new(seed ^ key), scene)
    }
}

/// Generates the fault schedule of a whole-system simulation. Some seeds get few faults or none, so that long
/// procedures can finish undisturbed.
pub fn plan(seed: u64, trouble: Trouble, scene: &Scene) -> Vec<Scheduled> {
    let one_in = Prng::new(seed ^ 0x6361_6c6d).pick(&[2, 2, 2, 2, 6, 30]).copied().unwrap_or(2);
    let mut acts = plan_from(&ALWAYS, one_in, seed, trouble, scene);
    let mut draw = Prng::new(seed ^ 0x6e61_7272_6f77);
    // These faults are as likely in calm runs as in others, because crashes and partitions hide their effects.
    for recipe in NARROW.iter().filter(|_| draw.chance(1, 4)) {
        acts.extend(recipe.acts(seed, scene));
    }
    let failing = acts.iter().find(|it| matches!(it.act, Act::Fail { .. })).map(|it| it.act.node());
    if let Some(node) = failing.filter(|_| trouble == Trouble::Errors && draw.chance(2, 3)) {
        acts.extend(errors_after_marks(&mut draw, node, scene));
        acts.extend(error_in_greeting(&mut draw, node, scene));
    }
    acts.sort_by_key(|act| act.at_ms);
    acts
}

/// Generates the fault schedule of a replication or membership simulation. Omits the `crash-after-mark` generator,
/// because those simulations schedule their own crashes at specific code locations.
pub fn plan_for_replicas(seed: u64, scene: &Scene) -> Vec<Scheduled> {
    let [recipes @ .., _] = &ALWAYS;
    plan_from(recipes, 2, seed, Trouble::Crashes, scene)
}

fn plan_from(
    recipes: &[Recipe],
    one_in: u64,
    seed: u64,
    trouble: Trouble,
    scene: &Scene,
) -> Vec<Scheduled> {
    let mut draw = Prng::new(seed ^ 0x006e_656d_6573_6973);
    let mut acts: Vec<Scheduled> = Vec::new();
    let several = BETWEEN_NODES.iter().filter(|_| scene.nodes > 1);
    for recipe in recipes.iter().chain(several) {
        if draw.chance(1, one_in) {
            acts.extend(recipe.acts(seed, scene));
        }
    }
    acts.extend(lasting(&mut draw, trouble, scene));
    acts.sort_by_key(|act| act.at_ms);
    acts
}

/// Generates the disk faults of the class `trouble`. They all target one node, so that a cluster keeps a healthy
/// majority.
fn lasting(draw: &mut Prng, trouble: Trouble, scene: &Scene) -> Vec<Scheduled> {
    let count = draw.between(1, 8);
    let (_, victim) = moment(draw, scene);
    let mut one = |_| {
        let (at_ms, node) = (draw.below(scene.faults_ms), victim);
        let after = draw.below(40);
        let act = match trouble {
            Trouble::Crashes | Trouble::Derived | Trouble::Garbage => return None,
            // Fail a random kind of operation on a random kind of log or index file.
            Trouble::Errors if draw.chance(1, 2) => {
                let all = [Failing::Open, Failing::Read, Failing::Write, Failing::Sync];
                let how = draw.pick(&all).copied().unwrap_or(Failing::Read);
                let suffixes = [".seg", ".ckp", "state", ".idx", ".idx.tmp", "ends"];
                let suffix = draw.pick(&suffixes).copied().unwrap_or(".idx");
                let suffix =
                    suffix.replace("idx", if after.is_multiple_of(3) { "sdx" } else { "idx" });
                Act::Fail { node, how, suffix, after: after / 8 }
            }
            Trouble::Errors => {
                let all =
                    [Failing::Sync, Failing::Write, Failing::WriteSpace, Failing::AllocateSpace];
                let how = draw.pick(&all).copied().unwrap_or(Failing::Sync);
                let suffix =
                    draw.pick(&[".seg", ".seg", ".ckp", "state"]).copied().unwrap_or(".seg");
                Act::Fail { node, how, suffix: suffix.to_owned(), after }
            }
            Trouble::Full => Act::Fill { node, for_ms: draw.between(200, 4_000), free_bytes: None },
            Trouble::Rot => {
                let bit = u8::try_from(draw.below(8)).unwrap_or(0);
                let (frames, bytes) =
                    if draw.chance(1, 2) { (30, 400) } else { (1 << 16, 1 << 20) };
                Act::Rot { node, back: draw.below(frames), byte: draw.below(bytes), bit }
            }
            Trouble::Lying => Act::Fail {
                node,
                how: Failing::LyingSync,
                suffix: ".seg".to_owned(),
                after: after / 8,
            },
        };
        Some(Scheduled { at_ms, act })
    };
    (0..count).filter_map(&mut one).collect()
}

fn moment(draw: &mut Prng, scene: &Scene) -> (u64, u8) {
    let node = u8::try_from(draw.below(u64::from(scene.nodes))).unwrap_or(0);
    (draw.below(scene.faults_ms), node)
}

fn byte(draw: &mut Prng) -> u8 {
    u8::try_from(draw.below(256)).unwrap_or(0)
}

/// Draws a node other than `node`, if there is one.
fn other(draw: &mut Prng, node: u8, scene: &Scene) -> Option<u8> {
    let step = byte(draw).checked_rem(scene.nodes - 1)?;
    Some((node + 1 + step) % scene.nodes)
}

fn some(draw: &mut Prng, most: u64, mut act: impl FnMut(&mut Prng) -> Scheduled) -> Vec<Scheduled> {
    (0..draw.between(1, most)).map(|_| act(draw)).collect()
}

/// Cuts the power while data is being written, to produce torn tails.
fn power_during_sync(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 8, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let point = match draw.below(5) {
            0 => Moment::Sync(draw.between(1, 20)),
            1 => Moment::Operation(draw.between(1, 200)),
            _ => Moment::TornSync(draw.between(1, 6)),
        };
        let down_ms = draw.between(10, 1_500);
        Scheduled { at_ms, act: Act::Crash { node, point, power: true, down_ms } }
    })
}

fn crash_at_mark(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 4, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let name = draw.pick(&CRASH_MARKS).copied().unwrap_or("segment.roll").to_owned();
        let point = Moment::Mark(name, draw.between(1, 3));
        let (power, down_ms) = (draw.chance(3, 4), draw.between(10, 500));
        Scheduled { at_ms, act: Act::Crash { node, point, power, down_ms } }
    })
}

/// Crashes a node a few disk operations after it reaches a random instrumented code location, to interrupt rarely
/// executed procedures.
fn crash_after_mark(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 6, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let group = byte(draw);
        let point =
            Moment::AfterMark { group, nth: draw.between(1, 2), operation: draw.between(1, 20) };
        let (power, down_ms) = (draw.chance(3, 4), draw.between(10, 500));
        Scheduled { at_ms, act: Act::Crash { node, point, power, down_ms } }
    })
}

/// Crashes one node repeatedly in quick succession.
fn restart_storm(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    let (mut at_ms, node) = moment(draw, scene);
    some(draw, 6, |draw| {
        at_ms += draw.between(50, 1_500);
        let down_ms = draw.between(1, 200);
        let is_power = draw.chance(1, 2);
        let act = if is_power { Act::Power { node, down_ms } } else { Act::Kill { node, down_ms } };
        Scheduled { at_ms, act }
    })
}

/// Cuts a node's power, then crashes the node again during recovery.
fn crash_in_recovery(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    let (at_ms, node) = moment(draw, scene);
    let down_ms = draw.between(10, 300);
    let crash = |point| Act::Crash { node, point, power: true, down_ms: 10 };
    vec![
        Scheduled { at_ms, act: Act::Power { node, down_ms } },
        Scheduled { at_ms: at_ms + 1, act: crash(Moment::Operation(draw.between(1, 60))) },
        Scheduled {
            at_ms: at_ms + down_ms + 100,
            act: crash(Moment::Operation(draw.between(1, 60))),
        },
    ]
}

fn orderly_restart(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 2, |draw| {
        let (at_ms, node) = moment(draw, scene);
        Scheduled { at_ms, act: Act::Stop { node, down_ms: draw.between(10, 1_000) } }
    })
}

fn pause(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 3, |draw| {
        let (at_ms, node) = moment(draw, scene);
        Scheduled { at_ms, act: Act::Pause { node, for_ms: draw.between(20, 3_000) } }
    })
}

/// Cuts client links in one or both directions, or delays their messages.
fn links(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    if scene.clients == 0 {
        return Vec::new();
    }
    some(draw, 6, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let client = u8::try_from(draw.below(u64::from(scene.clients))).unwrap_or(0);
        let for_ms = draw.between(50, 5_000);
        let only =
            draw.pick(&[None, None, Some(Way::ToNode), Some(Way::ToClient)]).copied().flatten();
        let act = match draw.chance(1, 3) {
            true => Act::Hold { node, client, for_ms },
            false => Act::Cut { node, client, only, for_ms },
        };
        Scheduled { at_ms, act }
    })
}

/// Temporarily partitions pairs of nodes.
fn parts(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 8, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let peer = moment(draw, scene).1;
        let how = draw.pick(&[Parted::Both, Parted::OneWay, Parted::Held]).copied();
        let (how, for_ms) = (how.unwrap_or(Parted::Both), draw.between(50, 5_000));
        Scheduled { at_ms, act: Act::Part { node, peer, how, for_ms } }
    })
}

/// Isolates one node from all others.
fn alone(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    let (at_ms, node) = moment(draw, scene);
    let for_ms = draw.between(500, 5_000);
    let part = |peer| Act::Part { node, peer, how: Parted::Both, for_ms };
    (0..scene.nodes).map(|peer| Scheduled { at_ms, act: part(peer) }).collect()
}

fn clock_storm(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 6, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let act = match draw.below(4) {
            0 => Act::ClockFreeze { node, for_ms: draw.between(10, 3_000) },
            1 => Act::ClockDrift { node, ppm: i32::try_from(draw.below(1_001)).unwrap_or(0) - 500 },
            _ => {
                let by_ms = i64::try_from(draw.below(60_001)).unwrap_or(0) - 30_000;
                Act::ClockJump { node, by_ms }
            }
        };
        Scheduled { at_ms, act }
    })
}

fn slow_disk(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 4, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let for_ms = draw.between(100, 3_000);
        let act = match draw.chance(1, 2) {
            true => Act::Stall { node, for_ms },
            false => Act::Slow { node, factor: 20, for_ms },
        };
        Scheduled { at_ms, act }
    })
}

/// Draws the duration of a stall that begins at `at_ms` and ends within the fault phase.
fn stall_ms(draw: &mut Prng, at_ms: u64, scene: &Scene) -> u64 {
    draw.between(500, 4_000).min(scene.faults_ms - at_ms)
}

fn stalled_task(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 12, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let polls = if draw.chance(1, 2) { draw.below(3) } else { draw.below(30) };
        let (role, for_ms) = (byte(draw), stall_ms(draw, at_ms, scene));
        Scheduled { at_ms, act: Act::StallTask { node, role, polls, for_ms } }
    })
}

fn stalled_bucket(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 4, |draw| {
        let (at_ms, node) = moment(draw, scene);
        let (bucket, for_ms) = (byte(draw).into(), stall_ms(draw, at_ms, scene));
        Scheduled { at_ms, act: Act::StallBucket { node, bucket, for_ms } }
    })
}

/// Moves a bucket's leadership back and forth between two nodes, which may still have state from their earlier terms.
fn away_and_back(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    let (start_ms, mut node) = moment(draw, scene);
    let Some(mut next) = other(draw, node, scene) else { return Vec::new() };
    let (mut at_ms, bucket) = (start_ms / 2, byte(draw).into());
    let transfer = |_| {
        at_ms += draw.between(100, 2_000);
        (node, next) = (next, node);
        Scheduled { at_ms, act: Act::HandOver { node, bucket } }
    };
    (0..5).map(transfer).collect()
}

fn lost_calls(draw: &mut Prng, scene: &Scene) -> Vec<Scheduled> {
    if scene.nodes == 1 {
        return Vec::new();
    }
    some(draw, 6, |draw| {
        let (at_ms, node) = moment(draw, scene);
        Scheduled { at_ms, act: Act::Lose { node, kinds: draw.next_u64() } }
    })
}

/// Fails disk operations of `node` in rarely executed procedures.
fn errors_after_marks(draw: &mut Prng, node: u8, scene: &Scene) -> Vec<Scheduled> {
    some(draw, 4, |draw| {
        let all =
            [Failing::Write, Failing::Sync, Failing::Rename, Failing::Remove, Failing::SyncDir];
        let how = draw.pick(&all).copied().unwrap_or(Failing::Sync);
        let act = Act::FailAfterMark { node, how, group: byte(draw), after: draw.below(3) };
        Scheduled { at_ms: draw.below(scene.faults_ms), act }
    })
}

/// Restarts a peer of `node`, and makes `node` fail to save what the peer's greeting tells it.
pub fn error_in_greeting(draw: &mut Prng, node: u8, scene: &Scene) -> Vec<Scheduled> {
    let Some(peer) = other(draw, node, scene) else { return Vec::new() };
    let at_ms = draw.below(scene.faults_ms);
    let how = if draw.chance(1, 2) { Failing::Write } else { Failing::Sync };
    let fail = |suffix: &str| Act::Fail { node, how, suffix: suffix.to_owned(), after: 0 };
    let restart = Act::Kill { node: peer, down_ms: draw.between(1, 200) };
    [fail("cluster.tmp"), fail("manifest.tmp"), restart].map(|act| Scheduled { at_ms, act }).into()
}
