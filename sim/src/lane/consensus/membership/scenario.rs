//! Generates a simulation's membership changes and machine failure from its seed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use crate::lane::consensus::params::RunParams;
use crate::lane::consensus::shrink::shrink_cluster;
use crate::lane::replica::ReplicaSpec;
use crate::link::queue::NetConditions;
use crate::nemesis::act::{Act, CrashTrigger, MEMBERSHIP_MARKS, ScheduledAct};
use crate::nemesis::recipe::{RecipeParams, error_in_greeting};
use crate::nemesis::replicas::{bit_rot_scenario, random_scenario};
use crate::shrink::Shrinker;

/// The delay before an unreachable node's replicas are reassigned, in simulations that enable automatic replacement.
const REPLACE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum OperatorCommand {
    /// Adds a node. The node number that the cluster assigns determines which simulated machine runs it.
    Join,
    Drain(u32),
    Keep(u32),
    Remove(u32),
    /// Pauses bucket moves until the faults are over.
    Pause,
}

/// A failure of one machine, injected once every bucket can tolerate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MachineFailure {
    /// The state file of a bucket is lost.
    Votes,
    /// The whole disk is lost, and an operator replaces it.
    Disk,
    /// Like `Disk`, but the machine is later started with the old disk again.
    DiskReturns,
    /// The machine never starts again, and no operator intervenes.
    Death,
}

/// The scenario of one membership simulation: the initial cluster, the operator commands and the faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub(in crate::lane) spec: ReplicaSpec,
    pub(in crate::lane) sizes: RunParams,
    /// Number of machines in the initial cluster. If there is only one, it first runs as a standalone server.
    pub(super) founders: u16,
    /// Operator commands with their times, in order.
    pub(super) commands: Vec<(u64, OperatorCommand)>,
    /// The victim machine, the earliest time of its failure, and the kind of failure.
    pub(super) failure: Option<(usize, u64, MachineFailure)>,
    /// The delay before an absent node is replaced. Zero disables replacement.
    pub(super) replace_after: Duration,
    /// Whether the run has no faults.
    pub(super) is_undisturbed: bool,
    /// The time at which the leader of bucket 0 appends a membership change that reaches no other node.
    pub(super) lost_change_ms: Option<u64>,
}

impl Scenario {
    pub(in crate::lane) fn generate(seed: u64) -> Self {
        let mut rng = Prng::new(seed ^ 0x6c61_6e65_0000_0004);
        let pick = |rng: &mut Prng, all: &[u16]| rng.pick(all).copied().unwrap_or(1);
        let machines = pick(&mut rng, &[2, 3, 3, 4, 4, 4, 5, 5, 6]);
        let founders = pick(&mut rng, &[1, 1, 3, 3, 4]);
        let founders = if founders > machines { 1 } else { founders };
        let factor = pick(&mut rng, &[3, 3, 3, 3, 3, 3, 3, 1, 2, 5]);
        let factor = if founders > 1 { factor.min(founders) } else { factor };
        let buckets = pick(&mut rng, &[1, 2, 2, 3]);
        let sizes = RunParams {
            buckets,
            partitions: buckets,
            segment_size_bytes: if rng.chance(2, 3) { 64 << 10 } else { 1 << 20 },
            factor,
            payload_bytes: (0, pick(&mut rng, &[100, 100, 4_000]).into()),
            streams: 8,
            clients: if rng.chance(1, 2) { (1, 400) } else { (4, 1_500) },
            victim: None,
            is_unreadable: false,
            is_scrubbed: true,
            reads_streams: seed % 2 == 1,
            busy_seconds: None,
        };
        let spec =
            ReplicaSpec::generate_for(seed, u8::try_from(machines).unwrap_or(u8::MAX), &mut rng);
        let mut story = Self {
            spec,
            sizes,
            founders,
            commands: Vec::new(),
            failure: None,
            replace_after: if rng.chance(1, 4) { REPLACE_AFTER } else { Duration::ZERO },
            is_undisturbed: rng.chance(1, 8),
            lost_change_ms: None,
        };
        story.add_faults(&mut rng);
        story.add_commands(&mut rng);
        story.add_rare_case(&mut Prng::new(seed ^ 0x7261_7265));
        story
    }

    pub(crate) fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.try_change(|it| it.failure = None);
        shrinker.try_change(|it| it.lost_change_ms = None);
        // The joins stay, because the cluster may need every machine in order to settle.
        for command in shrinker.best.commands.clone().iter().rev() {
            if command.1 != OperatorCommand::Join {
                shrinker.try_change(|it| it.commands.retain(|other| other != command));
            }
        }
        shrink_cluster(shrinker, |it| (&mut it.spec, &mut it.sizes));
    }

    fn add_faults(&mut self, rng: &mut Prng) {
        let (machines, spec) = (self.spec.nodes, &mut self.spec);
        if self.is_undisturbed {
            (spec.nemesis, spec.network) = (Vec::new(), NetConditions::default());
            return;
        }
        if rng.chance(1, 3) {
            spec.nemesis.clear();
        }
        let can_bear_loss = self.sizes.factor >= 3 && machines >= 3;
        let has_spare = u16::from(machines) > self.sizes.factor;
        use MachineFailure::{Death, Disk, DiskReturns, Votes};
        let blows = [Votes, Disk, DiskReturns, Death];
        let blow = rng.pick(&blows).copied().filter(|it| *it != Death || has_spare);
        if let Some(blow) = blow.filter(|_| can_bear_loss && rng.chance(2, 3)) {
            let machine = usize::try_from(rng.below(machines.into())).unwrap_or(0);
            self.failure = Some((machine, rng.between(3_000, 11_000), blow));
            self.replace_after = if blow == Death { REPLACE_AFTER } else { self.replace_after };
        }
        if machines >= 3 {
            let is_rotten = can_bear_loss && self.failure.is_none() && rng.chance(1, 3);
            spec.nemesis.extend(match is_rotten {
                true => bit_rot_scenario(rng, machines, self.sizes.factor),
                false => random_scenario(rng, machines),
            });
        }
        for _ in 0..rng.below(5) {
            let name = rng.pick(&MEMBERSHIP_MARKS).copied().unwrap_or_default().to_owned();
            let act = Act::Crash {
                node: u8::try_from(rng.below(machines.into())).unwrap_or(0),
                point: CrashTrigger::Mark(name, rng.between(1, 4)),
                power: rng.chance(2, 3),
                down_ms: rng.between(1, 1_500),
            };
            spec.nemesis.push(ScheduledAct { at_ms: rng.between(1_000, 11_000), act });
        }
        spec.nemesis.sort_by_key(|it| it.at_ms);
    }

    fn add_rare_case(&mut self, rng: &mut Prng) {
        let spec = &mut self.spec;
        let node = u8::try_from(rng.below(spec.nodes.into())).unwrap_or(0);
        match rng.below(5) {
            1 if !self.is_undisturbed => self.lost_change_ms = Some(rng.between(3_000, 8_500)),
            2 if !self.is_undisturbed => {
                let mut scene =
                    RecipeParams { faults_ms: spec.faults_ms, nodes: spec.nodes, clients: 0 };
                // Founders obey a refusal only until the node table first changes, so the changes come after the error.
                if self.founders > 1 {
                    scene.nodes = u8::try_from(self.founders).unwrap_or(spec.nodes);
                    spec.nemesis.clear();
                    self.commands.iter_mut().for_each(|(at_ms, _)| *at_ms = 6_000.max(*at_ms));
                    scene.faults_ms = 5_000;
                }
                spec.nemesis.extend(error_in_greeting(rng, node % scene.nodes, &scene));
            }
            _ => {}
        }
    }

    fn add_commands(&mut self, rng: &mut Prng) {
        let machines = u16::from(self.spec.nodes);
        let mut at_ms = rng.between(1_500, 4_000);
        for _ in self.founders..machines {
            self.commands.push((at_ms, OperatorCommand::Join));
            at_ms += if rng.chance(1, 2) { 0 } else { rng.below(2_500) };
        }
        // If a machine will die permanently, keep one extra node to take over its replicas.
        let needed = self.sizes.factor
            + u16::from(matches!(self.failure, Some((.., MachineFailure::Death))));
        for _ in 0..machines.saturating_sub(needed).min(2) {
            let node = u32::try_from(rng.between(1, machines.into())).unwrap_or(1);
            at_ms += rng.below(3_000);
            match rng.below(5) {
                0 => {}
                1 => self.commands.push((at_ms, OperatorCommand::Drain(node))),
                2 => {
                    let kept_ms = at_ms + rng.below(3_000);
                    self.commands.extend([
                        (at_ms, OperatorCommand::Drain(node)),
                        (kept_ms, OperatorCommand::Keep(node)),
                    ]);
                }
                _ => self.commands.push((at_ms, OperatorCommand::Remove(node))),
            }
        }
        if rng.chance(1, 10) {
            self.commands.push((rng.between(3_000, 10_000), OperatorCommand::Pause));
        }
        self.commands.sort_by_key(|(at_ms, _)| *at_ms);
    }
}
