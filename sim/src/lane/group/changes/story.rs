//! Generates a simulation's membership changes and machine failure from its seed.

use std::time::Duration;

use sierradb_io::{NodeId, Prng};

use crate::lane::group::sizes::Sizes;
use crate::lane::replica::ReplicaSpec;
use crate::link::queue::Weather;
use crate::nemesis::act::{Act, MEMBERSHIP_MARKS, Moment, Scheduled};
use crate::nemesis::recipe::{Scene, error_in_greeting};
use crate::nemesis::replicas::{play, rotten_play};

/// The delay before an unreachable node's replicas are reassigned, in simulations that enable automatic replacement.
const SOON: Duration = Duration::from_secs(3);

/// An operator command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    /// Adds a node. The node number that the cluster assigns determines which simulated machine runs it.
    Join,
    Drain(NodeId),
    Keep(NodeId),
    Remove(NodeId),
    /// Pauses bucket moves until the faults are over.
    Pause,
}

/// A failure of one machine, injected once every bucket can tolerate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blow {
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
#[derive(Debug)]
pub(super) struct Story {
    pub(super) spec: ReplicaSpec,
    pub(super) sizes: Sizes,
    /// Number of machines in the initial cluster. If there is only one, it first runs as a standalone server.
    pub(super) founders: u16,
    /// Operator commands with their times, in order.
    pub(super) wishes: Vec<(u64, Wish)>,
    /// The victim machine, the earliest time of its failure, and the kind of failure.
    pub(super) blow: Option<(usize, u64, Blow)>,
    /// The delay before an absent node is replaced. Zero disables replacement.
    pub(super) replace_after: Duration,
    /// Whether the run has no faults.
    pub(super) is_undisturbed: bool,
    /// The time at which the leader of bucket 0 appends a membership change that reaches no other node.
    pub(super) lost_change_ms: Option<u64>,
    /// A node that greets, and is greeted, as release 0.5.0 does.
    pub(super) old_node: Option<NodeId>,
}

impl Story {
    pub(super) fn draw(seed: u64) -> Self {
        let mut draw = Prng::new(seed ^ 0x6c61_6e65_0000_0004);
        let pick = |draw: &mut Prng, all: &[u16]| draw.pick(all).copied().unwrap_or(1);
        let machines = pick(&mut draw, &[2, 3, 3, 4, 4, 4, 5, 5, 6]);
        let founders = pick(&mut draw, &[1, 1, 3, 3, 4]);
        let founders = if founders > machines { 1 } else { founders };
        let factor = pick(&mut draw, &[3, 3, 3, 3, 3, 3, 3, 1, 2, 5]);
        let factor = if founders > 1 { factor.min(founders) } else { factor };
        let buckets = pick(&mut draw, &[1, 2, 2, 3]);
        let sizes = Sizes {
            buckets,
            partitions: buckets,
            segment_size_bytes: if draw.chance(2, 3) { 64 << 10 } else { 1 << 20 },
            factor,
            payload_bytes: (0, pick(&mut draw, &[100, 100, 4_000]).into()),
            streams: 8,
            clients: if draw.chance(1, 2) { (1, 400) } else { (4, 1_500) },
            victim: None,
            is_unreadable: false,
            is_scrubbed: true,
            reads_streams: seed % 2 == 1,
        };
        let spec = ReplicaSpec::draw_on(seed, u8::try_from(machines).unwrap_or(u8::MAX), &mut draw);
        let mut story = Self {
            spec,
            sizes,
            founders,
            wishes: Vec::new(),
            blow: None,
            replace_after: if draw.chance(1, 4) { SOON } else { Duration::ZERO },
            is_undisturbed: draw.chance(1, 8),
            lost_change_ms: None,
            old_node: None,
        };
        story.draw_faults(&mut draw);
        story.draw_wishes(&mut draw);
        story.draw_rare_case(&mut Prng::new(seed ^ 0x7261_7265));
        story
    }

    fn draw_faults(&mut self, draw: &mut Prng) {
        let (machines, spec) = (self.spec.nodes, &mut self.spec);
        if self.is_undisturbed {
            (spec.nemesis, spec.weather) = (Vec::new(), Weather::default());
            return;
        }
        if draw.chance(1, 3) {
            spec.nemesis.clear();
        }
        let can_bear_loss = self.sizes.factor >= 3 && machines >= 3;
        let has_spare = u16::from(machines) > self.sizes.factor;
        let blows = [Blow::Votes, Blow::Disk, Blow::DiskReturns, Blow::Death];
        let blow = draw.pick(&blows).copied().filter(|it| *it != Blow::Death || has_spare);
        if let Some(blow) = blow.filter(|_| can_bear_loss && draw.chance(2, 3)) {
            let machine = usize::try_from(draw.below(machines.into())).unwrap_or(0);
            self.blow = Some((machine, draw.between(3_000, 11_000), blow));
            self.replace_after = if blow == Blow::Death { SOON } else { self.replace_after };
        }
        if machines >= 3 {
            let is_rotten = can_bear_loss && self.blow.is_none() && draw.chance(1, 3);
            spec.nemesis.extend(match is_rotten {
                true => rotten_play(draw, machines, self.sizes.factor),
                false => play(draw, machines),
            });
        }
        for _ in 0..draw.below(5) {
            let name = draw.pick(&MEMBERSHIP_MARKS).copied().unwrap_or_default().to_owned();
            let act = Act::Crash {
                node: u8::try_from(draw.below(machines.into())).unwrap_or(0),
                point: Moment::Mark(name, draw.between(1, 4)),
                power: draw.chance(2, 3),
                down_ms: draw.between(1, 1_500),
            };
            spec.nemesis.push(Scheduled { at_ms: draw.between(1_000, 11_000), act });
        }
        spec.nemesis.sort_by_key(|it| it.at_ms);
    }

    fn draw_rare_case(&mut self, draw: &mut Prng) {
        let spec = &mut self.spec;
        let node = u8::try_from(draw.below(spec.nodes.into())).unwrap_or(0);
        // Protocol 0 lacks the messages with which nodes deal with lost data.
        let is_sound =
            self.blow.is_none() && !spec.nemesis.iter().any(|it| matches!(it.act, Act::Rot { .. }));
        match draw.below(5) {
            0 if is_sound => self.old_node = Some(NodeId(u32::from(node) + 1)),
            1 if !self.is_undisturbed => self.lost_change_ms = Some(draw.between(3_000, 8_500)),
            2 if !self.is_undisturbed => {
                let mut scene = Scene { faults_ms: spec.faults_ms, nodes: spec.nodes, clients: 0 };
                // Founders obey a refusal only until the node table first changes, so the changes come after the error.
                if self.founders > 1 {
                    scene.nodes = u8::try_from(self.founders).unwrap_or(spec.nodes);
                    spec.nemesis.clear();
                    self.wishes.iter_mut().for_each(|(at_ms, _)| *at_ms = 6_000.max(*at_ms));
                    scene.faults_ms = 5_000;
                }
                spec.nemesis.extend(error_in_greeting(draw, node % scene.nodes, &scene));
            }
            _ => {}
        }
    }

    fn draw_wishes(&mut self, draw: &mut Prng) {
        let machines = u16::from(self.spec.nodes);
        let mut at_ms = draw.between(1_500, 4_000);
        for _ in self.founders..machines {
            self.wishes.push((at_ms, Wish::Join));
            at_ms += if draw.chance(1, 2) { 0 } else { draw.below(2_500) };
        }
        // If a machine will die permanently, keep one extra node to take over its replicas.
        let needed = self.sizes.factor + u16::from(matches!(self.blow, Some((.., Blow::Death))));
        for _ in 0..machines.saturating_sub(needed).min(2) {
            let node = NodeId(u32::try_from(draw.between(1, machines.into())).unwrap_or(1));
            at_ms += draw.below(3_000);
            match draw.below(5) {
                0 => {}
                1 => self.wishes.push((at_ms, Wish::Drain(node))),
                2 => {
                    let kept_ms = at_ms + draw.below(3_000);
                    self.wishes.extend([(at_ms, Wish::Drain(node)), (kept_ms, Wish::Keep(node))]);
                }
                _ => self.wishes.push((at_ms, Wish::Remove(node))),
            }
        }
        if draw.chance(1, 10) {
            self.wishes.push((draw.between(3_000, 10_000), Wish::Pause));
        }
        self.wishes.sort_by_key(|(at_ms, _)| *at_ms);
    }
}
