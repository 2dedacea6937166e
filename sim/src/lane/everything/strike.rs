//! Injects the scheduled faults, and ends temporary faults when they expire.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::sim::{CrashKind, Fault};
use sierradb_protocol::Value;
use turmoil::Sim;

use super::node::Node;
use crate::disks::DIR;
use crate::nemesis::act::{Act, Failing, Parted, Scheduled, Way};
use crate::nemesis::machine;
use crate::reader::compacted;
use crate::roles::Seat;
use crate::trace::Actor;
use crate::workload::stage::Stage;

/// How long a lost request or a transfer of leadership may disturb the cluster. This is the timeout of a request.
const DISTURBED_MS: u64 = 2_000;

/// An active temporary fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ends {
    Pause(u8),
    Cut(u8, u8, Option<Way>),
    Hold(u8, u8),
    Part(u8, u8, Parted),
    Fill(u8),
}

/// The fault injector, with its pending and active faults.
#[derive(Debug)]
pub(super) struct Nemesis {
    /// Pending faults in descending time order, so the next one is last.
    plan: Vec<Scheduled>,
    lasting: Vec<(u64, Ends)>,
    clients: Vec<String>,
    nodes: usize,
    /// Number of faults injected so far.
    pub(super) struck: u64,
}

impl Nemesis {
    pub(super) fn new(plan: &[Scheduled], clients: &[String], nodes: usize) -> Self {
        let mut plan = plan.to_vec();
        plan.sort_by_key(|it| std::cmp::Reverse(it.at_ms));
        Self { plan, lasting: Vec::new(), clients: clients.to_vec(), nodes, struck: 0 }
    }

    /// Ends expired faults and injects those that are due.
    pub(super) fn look(
        &mut self,
        sim: &mut Sim<'_>,
        nodes: &mut [Node],
        stage: &Stage,
        now_ms: u64,
    ) {
        self.end(sim, nodes, stage, now_ms);
        self.record_losses(nodes, stage, now_ms);
        while self.plan.last().is_some_and(|next| next.at_ms <= now_ms) {
            let Some(next) = self.plan.pop() else { return };
            let at = usize::from(next.act.node()) % nodes.len().max(1);
            let Some(node) = nodes.get_mut(at) else { return };
            let mut fields = vec![("n", at as u64 + 1), ("ms", next.act.lasts_ms())];
            fields.extend(next.act.client().map(|client| ("c", u64::from(client) + 1)));
            fields.extend(next.act.clock_jump());
            let kind = format!("fault.{}", next.act.name());
            stage.trace.borrow_mut().record(now_ms * 1_000, Actor::World, &kind, &fields);
            self.struck += 1;
            self.record(node, stage, now_ms, &next.act);
            self.strike(sim, node, stage, now_ms, &next.act);
        }
    }

    /// Records the fault's end time in the `Fleet`, so that simulated clients and operators know until when the
    /// affected machine or link may fail.
    fn record(&self, node: &Node, stage: &Stage, now_ms: u64, act: &Act) {
        let (fleet, machine) = (&stage.fleet, node.machine());
        let extend = |until_ms: &mut u64| *until_ms = (now_ms + act.lasts_ms()).max(*until_ms);
        match act {
            Act::Pause { .. }
            | Act::Stall { .. }
            | Act::StallBucket { .. }
            | Act::StallTask { .. }
            | Act::Slow { .. }
            | Act::Fill { .. } => {
                let mut until_ms = machine.faulty_until_ms.get();
                extend(&mut until_ms);
                machine.faulty_until_ms.set(until_ms);
            }
            Act::Fail { how: Failing::SlowSync, .. } => {}
            Act::Fail { .. } | Act::FailAfterMark { .. } => machine.faulty_until_ms.set(u64::MAX),
            Act::HandOver { .. } => self.disturb_links(stage, now_ms),
            Act::Part { peer, .. } => {
                let link = self.link(node, *peer);
                extend(fleet.parted_until_ms.borrow_mut().entry(link).or_default());
            }
            Act::Cut { client, .. } | Act::Hold { client, .. } => {
                let client = usize::from(*client) % self.clients.len().max(1);
                extend(fleet.cut_until_ms.borrow_mut().entry(client).or_default());
            }
            _ => {}
        }
    }

    /// Records the messages that were lost in the last step.
    fn record_losses(&self, nodes: &[Node], stage: &Stage, now_ms: u64) {
        for node in nodes.iter().filter(|it| it.losses.has_lost.swap(false, Ordering::Relaxed)) {
            node.host.note("call.lost", &[]);
            stage.count("lost-calls");
            self.disturb_links(stage, now_ms);
        }
    }

    /// Records a short fault that can delay requests through any node.
    fn disturb_links(&self, stage: &Stage, now_ms: u64) {
        let mut parted = stage.fleet.parted_until_ms.borrow_mut();
        for link in (0..self.nodes).flat_map(|high| (0..high).map(move |low| (low, high))) {
            let until_ms = parted.entry(link).or_default();
            *until_ms = (now_ms + DISTURBED_MS).max(*until_ms);
        }
    }

    /// Ends all active faults and cancels the pending ones.
    pub(super) fn relent(&mut self, sim: &Sim<'_>, nodes: &[Node], stage: &Stage, now_ms: u64) {
        self.plan.clear();
        self.record_losses(nodes, stage, now_ms);
        nodes.iter().for_each(|node| node.losses.kinds.store(0, Ordering::Relaxed));
        let (fleet, end) = (&stage.fleet, |until_ms: &mut u64| *until_ms = now_ms.min(*until_ms));
        fleet.parted_until_ms.borrow_mut().values_mut().for_each(end);
        fleet.cut_until_ms.borrow_mut().values_mut().for_each(end);
        for machine in &fleet.machines {
            machine.faulty_until_ms.set(machine.faulty_until_ms.get().min(now_ms));
        }
        self.end(sim, nodes, stage, u64::MAX);
        nodes.iter().for_each(|node| node.host.heal());
    }

    fn end(&mut self, sim: &Sim<'_>, nodes: &[Node], stage: &Stage, now_ms: u64) {
        let is_over = |(until, _): &(u64, Ends)| *until <= now_ms;
        let over: Vec<Ends> = self.lasting.iter().filter(|it| is_over(it)).map(|it| it.1).collect();
        self.lasting.retain(|it| !is_over(it));
        for end in over {
            self.end_one(sim, nodes, stage, end);
        }
    }

    fn end_one(&self, sim: &Sim<'_>, nodes: &[Node], stage: &Stage, end: Ends) {
        let (Ends::Pause(node)
        | Ends::Cut(node, ..)
        | Ends::Hold(node, _)
        | Ends::Part(node, ..)
        | Ends::Fill(node)) = end;
        let Some(node) = nodes.get(usize::from(node) % nodes.len().max(1)) else { return };
        let name = node.name.as_str();
        match end {
            Ends::Pause(_) => node.host.resume(),
            Ends::Cut(_, client, None) => sim.repair(name, self.client(client)),
            Ends::Cut(_, client, Some(Way::ToNode)) => sim.repair_oneway(self.client(client), name),
            Ends::Cut(_, client, Some(Way::ToClient)) => {
                sim.repair_oneway(name, self.client(client))
            }
            Ends::Hold(_, client) => sim.release(name, self.client(client)),
            Ends::Part(_, peer, how) => {
                stage.fleet.parted_since_ms.borrow_mut().remove(&self.link(node, peer));
                let peer = peer_name(nodes.len(), peer);
                match how {
                    Parted::Both => sim.repair(name, peer),
                    Parted::OneWay => sim.repair_oneway(name, peer),
                    Parted::Held
                    | Parted::LateRequests
                    | Parted::SomeLateRequests
                    | Parted::LateEntries => sim.release(name, peer),
                }
            }
            Ends::Fill(_) => {
                node.host.inject(Fault::Free);
                *stage.world.is_full.borrow_mut() = false;
            }
        }
    }

    /// Returns the `Fleet`'s key for the link between two machines.
    fn link(&self, node: &Node, peer: u8) -> (usize, usize) {
        let peer = usize::from(peer) % self.nodes.max(1);
        (node.number.min(peer), node.number.max(peer))
    }

    fn client(&self, number: u8) -> &str {
        let at = usize::from(number) % self.clients.len().max(1);
        self.clients.get(at).map_or("", String::as_str)
    }

    /// Returns whether the link between `node` and `client` is already cut or delayed. Turmoil supports only one fault
    /// per link.
    fn is_taken(&self, node: u8, client: u8) -> bool {
        let count = self.clients.len().max(1);
        let same = |other: u8| usize::from(other) % count == usize::from(client) % count;
        self.lasting.iter().any(|(_, it)| match it {
            Ends::Cut(n, c, _) | Ends::Hold(n, c) => *n == node && same(*c),
            Ends::Pause(_) | Ends::Part(..) | Ends::Fill(_) => false,
        })
    }

    /// Returns whether `node` and `peer` can be partitioned: they are different nodes, and their link has no active
    /// fault.
    fn may_part(&self, node: u8, peer: u8) -> bool {
        let place = |number: u8| usize::from(number) % self.nodes.max(1);
        let ends = |a: u8, b: u8| (place(a).min(place(b)), place(a).max(place(b)));
        let is_taken =
            |it: &Ends| matches!(it, Ends::Part(a, b, _) if ends(*a, *b) == ends(node, peer));
        place(node) != place(peer) && !self.lasting.iter().any(|(_, it)| is_taken(it))
    }

    fn strike(
        &mut self,
        sim: &mut Sim<'_>,
        node: &mut Node,
        stage: &Stage,
        now_ms: u64,
        act: &Act,
    ) {
        let kind = |power: bool| if power { CrashKind::Power } else { CrashKind::Kill };
        match act {
            Act::Kill { down_ms, .. } => node.crash(sim, CrashKind::Kill, now_ms + down_ms),
            Act::Power { down_ms, .. } => node.crash(sim, CrashKind::Power, now_ms + down_ms),
            Act::Stop { down_ms, .. } => node.stop(*down_ms),
            Act::Crash { power, down_ms, .. } => {
                node.armed = (kind(*power), *down_ms);
                machine::strike(&node.host, act);
            }
            Act::StallBucket { bucket, for_ms, .. } => {
                let dir = format!("{DIR}/buckets/{:05}", bucket % stage.world.buckets).into();
                node.host.inject(Fault::StallDir { dir, duration: Duration::from_millis(*for_ms) });
            }
            Act::Lose { kinds, .. } => node.losses.kinds.store(*kinds, Ordering::Relaxed),
            Act::HandOver { bucket, .. } => self.hand_over(sim, node, bucket % stage.world.buckets),
            Act::Rot { back, byte, bit, .. } => rot(node, stage, *back, *byte, *bit),
            Act::Pause { .. }
            | Act::Cut { .. }
            | Act::Hold { .. }
            | Act::Part { .. }
            | Act::Fill { .. } => {
                self.begin(sim, node, stage, now_ms, act);
            }
            _ => machine::strike(&node.host, act),
        }
    }

    /// Starts a client that asks `node` to take over a bucket. The role `members` checks the replies to such requests.
    fn hand_over(&self, sim: &mut Sim<'_>, node: &Node, bucket: u16) {
        let seat = Seat::new(Rc::clone(&node.stage), self.clients.len(), node.host.clone());
        let machine = node.number;
        let index = node.stage.world.disks.node_on(machine).unwrap_or(machine);
        sim.client(format!("transfer{}", self.struck), async move {
            if let Some(mut link) = seat.connect(machine).await
                && let Some(Value::Simple(_)) =
                    link.ask_line(&format!("ECLUSTER TRANSFER {bucket} {index}")).await
            {
                seat.host.note("leader.moved", &[("bucket", bucket.into())]);
                seat.stage.count("moved-leaders");
            }
            Ok(())
        });
    }

    /// Starts a temporary fault and schedules its end.
    fn begin(&mut self, sim: &Sim<'_>, node: &Node, stage: &Stage, now_ms: u64, act: &Act) {
        let name = node.name.as_str();
        let ends = match act {
            Act::Pause { node: number, .. } => {
                machine::strike(&node.host, act);
                Ends::Pause(*number)
            }
            Act::Fill { node: number, .. } => {
                machine::strike(&node.host, act);
                *stage.world.is_full.borrow_mut() = true;
                Ends::Fill(*number)
            }
            Act::Cut { node: number, client, only, .. } if !self.is_taken(*number, *client) => {
                match only {
                    None => sim.partition(name, self.client(*client)),
                    Some(Way::ToNode) => sim.partition_oneway(self.client(*client), name),
                    Some(Way::ToClient) => sim.partition_oneway(name, self.client(*client)),
                }
                Ends::Cut(*number, *client, *only)
            }
            Act::Hold { node: number, client, .. } if !self.is_taken(*number, *client) => {
                sim.hold(name, self.client(*client));
                Ends::Hold(*number, *client)
            }
            Act::Part { node: number, peer, how, .. } if self.may_part(*number, *peer) => {
                let other = peer_name(self.nodes, *peer);
                match how {
                    Parted::Both => {
                        stage
                            .fleet
                            .parted_since_ms
                            .borrow_mut()
                            .insert(self.link(node, *peer), now_ms);
                        sim.partition(name, other)
                    }
                    Parted::OneWay => sim.partition_oneway(name, other),
                    Parted::Held
                    | Parted::LateRequests
                    | Parted::SomeLateRequests
                    | Parted::LateEntries => sim.hold(name, other),
                }
                Ends::Part(*number, *peer, *how)
            }
            _ => return,
        };
        self.lasting.push((now_ms + act.lasts_ms(), ends));
    }
}

fn peer_name(nodes: usize, peer: u8) -> String {
    format!("n{}", usize::from(peer) % nodes.max(1) + 1)
}

fn rot(node: &Node, stage: &Stage, back: u64, byte: u64, bit: u8) {
    let ghost = stage.world.ghost.borrow();
    let frames = ghost.frames();
    let back = usize::try_from(back).unwrap_or(usize::MAX);
    let Some(place) = frames.iter().rev().nth(back % frames.len().max(1)) else {
        return;
    };
    let Some(path) = ghost.segment_path(place) else { return };
    let (mut offset, mut magic) = (place.offset + byte % place.len.max(1), [0; 8]);
    if let Some(len) = node.host.read_current(&path, 0, &mut magic)
        && magic == *compacted::MAGIC
    {
        offset %= len;
    }
    // Let the checkers accept read errors only if there is a single replica. Otherwise the other replicas still have
    // the data.
    let is_flipped = node.host.flip_bit(path, offset, bit % 8);
    if is_flipped {
        node.machine().has_rot.set(true);
        let unsound = stage.world.disks.node_on(node.number);
        stage.world.disks.members(|members| members.unsound = unsound);
    }
    if is_flipped && stage.world.disks.is_one() {
        stage.world.damage.borrow_mut().done(place.bucket);
    }
}
