//! Fault schedule generators, called recipes. The seed selects which recipes a simulation uses.

use sierradb_io::Prng;

use super::act::{
    Act, CRASH_MARKS, CrashTrigger, Direction, DiskFailure, PartitionKind, ScheduledAct,
};
use crate::config::FaultClass;

/// A named generator of scheduled faults.
#[derive(Debug, Clone, Copy)]
pub struct Recipe {
    /// The generator's name. Its hash is mixed into the seed, so that each generator gets independent random numbers.
    pub name: &'static str,
    make: fn(&mut Prng, &RecipeParams) -> Vec<ScheduledAct>,
}

/// The simulation parameters that are needed to generate a fault schedule.
#[derive(Debug, Clone, Copy)]
pub struct RecipeParams {
    /// Duration of the fault phase.
    pub faults_ms: u64,
    /// Number of servers.
    pub nodes: u8,
    /// Number of clients.
    pub clients: u8,
}

/// The fault generators that suit any number of nodes. Each is enabled independently, usually with probability one
/// half.
pub const GENERAL_RECIPES: [Recipe; 10] = [
    Recipe { name: "power-during-sync", make: power_loss_in_sync },
    Recipe { name: "crash-at-mark", make: crash_at_mark },
    Recipe { name: "restart-storm", make: restart_storm },
    Recipe { name: "crash-in-recovery", make: crash_in_recovery },
    Recipe { name: "orderly-restart", make: orderly_restart },
    Recipe { name: "pause", make: pause_node },
    Recipe { name: "links", make: client_link_faults },
    Recipe { name: "clock-storm", make: clock_storm },
    Recipe { name: "slow-disk", make: slow_disk },
    Recipe { name: "crash-after-mark", make: crash_after_mark },
];

/// The generators of network partitions, which apply only to simulations with several nodes.
pub const PARTITION_RECIPES: [Recipe; 2] =
    [Recipe { name: "parts", make: partition_pairs }, Recipe { name: "alone", make: isolate_node }];

/// The generators of faults that hit one task, one bucket or one message. Only the whole-system simulation has them.
pub const TARGETED_RECIPES: [Recipe; 4] = [
    Recipe { name: "stalled-task", make: stalled_task },
    Recipe { name: "stalled-bucket", make: stalled_bucket },
    Recipe { name: "away-and-back", make: bounce_leadership },
    Recipe { name: "lost-calls", make: lost_rpcs },
];

impl Recipe {
    /// Generates scheduled faults for the duration, nodes and clients given in `scene`.
    pub fn generate(&self, seed: u64, scene: &RecipeParams) -> Vec<ScheduledAct> {
        let key = xxhash_rust::xxh3::xxh3_64(self.name.as_bytes());
        (self.make)(&mut Prng::new(seed ^ key), scene)
    }
}

/// Generates the fault schedule of a whole-system simulation. Some seeds get few faults or none, so that long
/// procedures can finish undisturbed.
pub fn plan_faults(seed: u64, trouble: FaultClass, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let one_in = Prng::new(seed ^ 0x6361_6c6d).pick(&[2, 2, 2, 2, 6, 30]).copied().unwrap_or(2);
    let mut acts = plan_from(&GENERAL_RECIPES, one_in, seed, trouble, scene);
    let mut rng = Prng::new(seed ^ 0x6e61_7272_6f77);
    // These faults are as likely in calm runs as in others, because crashes and partitions hide their effects.
    for recipe in TARGETED_RECIPES.iter().filter(|_| rng.chance(1, 4)) {
        acts.extend(recipe.generate(seed, scene));
    }
    let failing = acts.iter().find(|it| matches!(it.act, Act::Fail { .. })).map(|it| it.act.node());
    if let Some(node) = failing.filter(|_| trouble == FaultClass::Errors && rng.chance(2, 3)) {
        acts.extend(errors_after_marks(&mut rng, node, scene));
        acts.extend(error_in_greeting(&mut rng, node, scene));
        acts.extend(errors_in_tasks(&mut Prng::new(seed ^ 0x7461_736b), node, scene));
    }
    acts.sort_by_key(|act| act.at_ms);
    acts
}

/// Generates the fault schedule of a replication or membership simulation. Omits the `crash-after-mark` generator,
/// because those simulations schedule their own crashes at specific code locations.
pub fn plan_for_replicas(seed: u64, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let [recipes @ .., _] = &GENERAL_RECIPES;
    plan_from(recipes, 2, seed, FaultClass::Crashes, scene)
}

fn plan_from(
    recipes: &[Recipe],
    one_in: u64,
    seed: u64,
    trouble: FaultClass,
    scene: &RecipeParams,
) -> Vec<ScheduledAct> {
    let mut rng = Prng::new(seed ^ 0x006e_656d_6573_6973);
    let mut acts: Vec<ScheduledAct> = Vec::new();
    let several = PARTITION_RECIPES.iter().filter(|_| scene.nodes > 1);
    for recipe in recipes.iter().chain(several) {
        if rng.chance(1, one_in) {
            acts.extend(recipe.generate(seed, scene));
        }
    }
    acts.extend(persistent_faults(&mut rng, trouble, scene));
    acts.sort_by_key(|act| act.at_ms);
    acts
}

/// Generates the disk faults of the class `trouble`. They all target one node, so that a cluster keeps a healthy
/// majority.
fn persistent_faults(
    rng: &mut Prng,
    trouble: FaultClass,
    scene: &RecipeParams,
) -> Vec<ScheduledAct> {
    let count = rng.between(1, 8);
    let (_, victim) = random_time_and_node(rng, scene);
    let mut one = |_| {
        let (at_ms, node) = (rng.below(scene.faults_ms), victim);
        let after = rng.below(40);
        let act = match trouble {
            FaultClass::Crashes | FaultClass::Derived | FaultClass::Garbage => return None,
            // Fail a random kind of operation on a random kind of log or index file.
            FaultClass::Errors if rng.chance(1, 2) => {
                let all =
                    [DiskFailure::Open, DiskFailure::Read, DiskFailure::Write, DiskFailure::Sync];
                let how = rng.pick(&all).copied().unwrap_or(DiskFailure::Read);
                let suffixes = [".seg", ".ckp", "state", ".idx", ".idx.tmp", "ends"];
                let suffix = rng.pick(&suffixes).copied().unwrap_or(".idx");
                let suffix =
                    suffix.replace("idx", if after.is_multiple_of(3) { "sdx" } else { "idx" });
                Act::Fail { node, how, suffix, after: after / 8 }
            }
            FaultClass::Errors => {
                use DiskFailure::{AllocateSpace, Sync, Write, WriteSpace};
                let all = [Sync, Write, WriteSpace, AllocateSpace];
                let how = rng.pick(&all).copied().unwrap_or(DiskFailure::Sync);
                let suffix =
                    rng.pick(&[".seg", ".seg", ".ckp", "state"]).copied().unwrap_or(".seg");
                Act::Fail { node, how, suffix: suffix.to_owned(), after }
            }
            FaultClass::Full => {
                Act::Fill { node, for_ms: rng.between(200, 4_000), free_bytes: None }
            }
            FaultClass::Rot => {
                let bit = u8::try_from(rng.below(8)).unwrap_or(0);
                let (frames, bytes) = if rng.chance(1, 2) { (30, 400) } else { (1 << 16, 1 << 20) };
                Act::Rot { node, back: rng.below(frames), byte: rng.below(bytes), bit }
            }
            FaultClass::Lying => {
                let suffix = ".seg".to_owned();
                Act::Fail { node, how: DiskFailure::LyingSync, suffix, after: after / 8 }
            }
        };
        Some(ScheduledAct { at_ms, act })
    };
    (0..count).filter_map(&mut one).collect()
}

fn random_time_and_node(rng: &mut Prng, scene: &RecipeParams) -> (u64, u8) {
    let node = u8::try_from(rng.below(u64::from(scene.nodes))).unwrap_or(0);
    (rng.below(scene.faults_ms), node)
}

fn random_byte(rng: &mut Prng) -> u8 {
    u8::try_from(rng.below(256)).unwrap_or(0)
}

/// Draws a node other than `node`, if there is one.
fn random_peer(rng: &mut Prng, node: u8, scene: &RecipeParams) -> Option<u8> {
    let step = random_byte(rng).checked_rem(scene.nodes - 1)?;
    Some((node + 1 + step) % scene.nodes)
}

fn repeat_up_to(
    rng: &mut Prng,
    most: u64,
    mut act: impl FnMut(&mut Prng) -> ScheduledAct,
) -> Vec<ScheduledAct> {
    (0..rng.between(1, most)).map(|_| act(rng)).collect()
}

/// Cuts the power while data is being written, to produce torn tails.
fn power_loss_in_sync(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 8, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let point = match rng.below(5) {
            0 => CrashTrigger::Sync(rng.between(1, 20)),
            1 => CrashTrigger::Operation(rng.between(1, 200)),
            _ => CrashTrigger::TornSync(rng.between(1, 6)),
        };
        let down_ms = rng.between(10, 1_500);
        ScheduledAct { at_ms, act: Act::Crash { node, point, power: true, down_ms } }
    })
}

fn crash_at_mark(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 4, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let name = rng.pick(&CRASH_MARKS).copied().unwrap_or("segment.roll").to_owned();
        let point = CrashTrigger::Mark(name, rng.between(1, 3));
        let (power, down_ms) = (rng.chance(3, 4), rng.between(10, 500));
        ScheduledAct { at_ms, act: Act::Crash { node, point, power, down_ms } }
    })
}

/// Crashes a node a few disk operations after it reaches a random instrumented code location, to interrupt rarely
/// executed procedures.
fn crash_after_mark(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 6, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let group = random_byte(rng);
        let nth = rng.between(1, 2);
        let point = CrashTrigger::AfterMark { group, nth, operation: rng.between(1, 20) };
        let (power, down_ms) = (rng.chance(3, 4), rng.between(10, 500));
        ScheduledAct { at_ms, act: Act::Crash { node, point, power, down_ms } }
    })
}

/// Crashes one node repeatedly in quick succession.
fn restart_storm(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let (mut at_ms, node) = random_time_and_node(rng, scene);
    repeat_up_to(rng, 6, |rng| {
        at_ms += rng.between(50, 1_500);
        let down_ms = rng.between(1, 200);
        let is_power = rng.chance(1, 2);
        let act = if is_power { Act::Power { node, down_ms } } else { Act::Kill { node, down_ms } };
        ScheduledAct { at_ms, act }
    })
}

/// Cuts a node's power, then crashes the node again during recovery.
fn crash_in_recovery(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let (at_ms, node) = random_time_and_node(rng, scene);
    let down_ms = rng.between(10, 300);
    let crash = |point| Act::Crash { node, point, power: true, down_ms: 10 };
    vec![
        ScheduledAct { at_ms, act: Act::Power { node, down_ms } },
        ScheduledAct { at_ms: at_ms + 1, act: crash(CrashTrigger::Operation(rng.between(1, 60))) },
        ScheduledAct {
            at_ms: at_ms + down_ms + 100,
            act: crash(CrashTrigger::Operation(rng.between(1, 60))),
        },
    ]
}

fn orderly_restart(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 2, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        ScheduledAct { at_ms, act: Act::Stop { node, down_ms: rng.between(10, 1_000) } }
    })
}

fn pause_node(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 3, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        ScheduledAct { at_ms, act: Act::Pause { node, for_ms: rng.between(20, 3_000) } }
    })
}

/// Cuts client links in one or both directions, or delays their messages.
fn client_link_faults(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    if scene.clients == 0 {
        return Vec::new();
    }
    repeat_up_to(rng, 6, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let client = u8::try_from(rng.below(u64::from(scene.clients))).unwrap_or(0);
        let for_ms = rng.between(50, 5_000);
        let directions = [None, None, Some(Direction::ToNode), Some(Direction::ToClient)];
        let only = rng.pick(&directions).copied().flatten();
        let act = match rng.chance(1, 3) {
            true => Act::Hold { node, client, for_ms },
            false => Act::Cut { node, client, only, for_ms },
        };
        ScheduledAct { at_ms, act }
    })
}

fn partition_pairs(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 8, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let peer = random_time_and_node(rng, scene).1;
        let how =
            rng.pick(&[PartitionKind::Both, PartitionKind::OneWay, PartitionKind::Held]).copied();
        let (how, for_ms) = (how.unwrap_or(PartitionKind::Both), rng.between(50, 5_000));
        ScheduledAct { at_ms, act: Act::Part { node, peer, how, for_ms } }
    })
}

fn isolate_node(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let (at_ms, node) = random_time_and_node(rng, scene);
    let for_ms = rng.between(500, 5_000);
    let part = |peer| Act::Part { node, peer, how: PartitionKind::Both, for_ms };
    (0..scene.nodes).map(|peer| ScheduledAct { at_ms, act: part(peer) }).collect()
}

fn clock_storm(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 6, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let act = match rng.below(4) {
            0 => Act::ClockFreeze { node, for_ms: rng.between(10, 3_000) },
            1 => Act::ClockDrift { node, ppm: i32::try_from(rng.below(1_001)).unwrap_or(0) - 500 },
            _ => {
                let by_ms = i64::try_from(rng.below(60_001)).unwrap_or(0) - 30_000;
                Act::ClockJump { node, by_ms }
            }
        };
        ScheduledAct { at_ms, act }
    })
}

fn slow_disk(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 4, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let for_ms = rng.between(100, 3_000);
        let act = match rng.chance(1, 2) {
            true => Act::Stall { node, for_ms },
            false => Act::Slow { node, factor: 20, for_ms },
        };
        ScheduledAct { at_ms, act }
    })
}

/// Draws the duration of a stall that begins at `at_ms` and ends within the fault phase.
fn stall_ms(rng: &mut Prng, at_ms: u64, scene: &RecipeParams) -> u64 {
    rng.between(500, 4_000).min(scene.faults_ms - at_ms)
}

fn stalled_task(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 12, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let polls = if rng.chance(1, 2) { rng.below(3) } else { rng.below(30) };
        let (role, for_ms) = (random_byte(rng), stall_ms(rng, at_ms, scene));
        ScheduledAct { at_ms, act: Act::StallTask { node, role, polls, for_ms } }
    })
}

fn stalled_bucket(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 4, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        let (bucket, for_ms) = (random_byte(rng).into(), stall_ms(rng, at_ms, scene));
        ScheduledAct { at_ms, act: Act::StallBucket { node, bucket, for_ms } }
    })
}

/// Moves a bucket's leadership back and forth between two nodes, which may still have state from their earlier terms.
fn bounce_leadership(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let (start_ms, mut node) = random_time_and_node(rng, scene);
    let Some(mut next) = random_peer(rng, node, scene) else { return Vec::new() };
    let (mut at_ms, bucket) = (start_ms / 2, random_byte(rng).into());
    let transfer = |_| {
        at_ms += rng.between(100, 2_000);
        (node, next) = (next, node);
        ScheduledAct { at_ms, act: Act::HandOver { node, bucket } }
    };
    (0..5).map(transfer).collect()
}

fn lost_rpcs(rng: &mut Prng, scene: &RecipeParams) -> Vec<ScheduledAct> {
    if scene.nodes == 1 {
        return Vec::new();
    }
    repeat_up_to(rng, 6, |rng| {
        let (at_ms, node) = random_time_and_node(rng, scene);
        ScheduledAct { at_ms, act: Act::Lose { node, kinds: rng.next_u64(), for_ms: 0 } }
    })
}

/// Fails disk operations of `node` in rarely executed procedures.
fn errors_after_marks(rng: &mut Prng, node: u8, scene: &RecipeParams) -> Vec<ScheduledAct> {
    repeat_up_to(rng, 4, |rng| {
        use DiskFailure::{Remove, Rename, Sync, SyncDir, Write};
        let all = [Write, Sync, Rename, Remove, SyncDir];
        let how = rng.pick(&all).copied().unwrap_or(DiskFailure::Sync);
        let act = Act::FailAfterMark { node, how, group: random_byte(rng), after: rng.below(3) };
        ScheduledAct { at_ms: rng.below(scene.faults_ms), act }
    })
}

/// Fails disk operations of the tasks that seldom have any. Reads fail several times in a row, because the store
/// retries them. A writer reads only to plan appends.
fn errors_in_tasks(rng: &mut Prng, node: u8, scene: &RecipeParams) -> Vec<ScheduledAct> {
    use DiskFailure::{Read, Sync, Write, WriteSpace};
    let jobs = ["redact", "compact", "index"].map(|it| (it, &[Read, Sync, Write, WriteSpace][..]));
    let readers = ["writer", "replica", "bucket", "connection", "removal", "groups"]
        .map(|it| (it, &[Read][..]));
    let mut acts = Vec::new();
    for (task, failures) in jobs.into_iter().chain(readers) {
        let how = rng.pick(failures).copied().unwrap_or(Read);
        let (at_ms, after) = (rng.below(scene.faults_ms / 2), rng.below(3));
        let count = if how == Read { rng.below(2) * rng.between(1, 4) } else { 1 };
        let act = Act::FailInTask { node, how, task: task.to_owned(), after };
        acts.extend((0..count).map(|_| ScheduledAct { at_ms, act: act.clone() }));
    }
    acts
}

/// Restarts a peer of `node`, and makes `node` fail to save what the peer's greeting tells it.
pub fn error_in_greeting(rng: &mut Prng, node: u8, scene: &RecipeParams) -> Vec<ScheduledAct> {
    let Some(peer) = random_peer(rng, node, scene) else { return Vec::new() };
    let at_ms = rng.below(scene.faults_ms);
    let how = if rng.chance(1, 2) { DiskFailure::Write } else { DiskFailure::Sync };
    let fail = |suffix: &str| Act::Fail { node, how, suffix: suffix.to_owned(), after: 0 };
    let restart = Act::Kill { node: peer, down_ms: rng.between(1, 200) };
    let acts = [fail("cluster.tmp"), fail("manifest.tmp"), restart];
    acts.map(|act| ScheduledAct { at_ms, act }).into()
}
