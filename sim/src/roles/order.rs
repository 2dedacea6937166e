//! An application that reads all events with `EALL … ORDERED`, and appends causally dependent events.
//!
//! The [`writer`] and the [`reader`] run concurrently, each choosing its own nodes. The first ordered read of a cluster
//! enables its feature flags, usually during the faults. [`hidden`] then checks that clients cannot see the notes that
//! the cluster writes, and [`finale`] runs the checks that require an idle cluster.
//! The [`traveller`] writes with positions, and the [`browser`] reads from them.

mod browser;
mod finale;
mod hidden;
mod reader;
mod traveller;
mod writer;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::reader::Reader;
use self::writer::Writer;
use super::{RoleKind, Script, Seat, Seeded, Timed, pick, seeded};
use crate::mutants::{Mutant, server, servers};
use crate::nemesis::act::{Act, Scheduled};
use crate::spec::RunSpec;
use crate::violation::{Checked, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    servers(1, "clock_per_bucket", "each bucket takes its append times from a clock of its own", 5),
    server("in_flight_ignored", "an ordered read does not wait for earlier appends that are in flight", 430),
    servers(3, "closed_without_tick", "a leader closes a time that its log does not protect from later leaders", 10),
    servers(3, "new_leader_skips_lease", "a new leader appends at times that its predecessor may have closed", 5),
    servers(5, "forwarded_without_clock", "a node ignores the clock in forwarded appends and their replies", 5),
    server("timestamp_becomes_position", "the reply to a write takes a client's timestamp for the append time", 10),
    servers(5, "queued_before_cause", "a write with AFTER is queued before the order clock is raised", 60),
    server("short_search_splits", "with WHOLE, a search that runs out of work or bytes ends the batch", 30),
    server("partial_span_returned", "a backward read returns a span that it has searched only partly", 30),
    servers(3, "flag_before_confirmation", "a feature is used before all nodes have enabled it", 85),
    servers(3, "notes_counted", "DBSIZE counts the streams of notes", 5),
    Mutant { beside: Some(RoleKind::Backup), ..servers(3, "moment_without_notes", "a backup snapshot does not count notes", 10) },
    Mutant { beside: Some(RoleKind::Backup), ..servers(3, "restore_loses_flag", "a restored database does not require the features that its notes need", 20) },
];

/// The number of `Chain` steps (sequences of dependent appends) and the number of read steps to run while faults are
/// injected.
const STEPS: (u64, u64) = (10, 16);

/// The number of `Travel` steps, and that of `Browse` steps.
const POSITION_STEPS: u64 = 5;

pub(super) type Step = Seeded<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Appends to several buckets in sequence through one node. Runs concurrently with the other steps.
    Chain,
    /// Writes with `AFTER` through changing nodes, between the `Chain` steps.
    Travel,
    /// Reads from the position of an event. Runs concurrently with the other steps.
    Browse,
    /// Polls for new events, starting shortly before the end of the log.
    Follow,
    /// Reads the next pages of a full replay of the log.
    Replay,
    /// Checks that notes (internal log records) are hidden from reads and counts.
    Probe,
    /// Waits until fault injection has ended, then replays the log with `EALL … ORDERED` on every member.
    Settle,
    /// Polls an idle cluster, once all other clients have ended.
    Idle,
    /// Reads with one node stopped, once all other clients have ended.
    Outage,
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    // Add clock jumps to exercise the ordering protocol. With synchronised wall clocks, events would be ordered
    // correctly even if the protocol were broken.
    for _ in 0..draw.below(4) {
        let node = u8::try_from(draw.below(spec.machines().into())).unwrap_or(0);
        let size_ms = pick(draw, &[20, 900, 3_000, 30_000]);
        let act =
            Act::ClockJump { node, by_ms: if draw.chance(1, 2) { size_ms } else { -size_ms } };
        spec.nemesis.push(Scheduled { at_ms: draw.below(faults_ms), act });
    }
    let mut timed: Vec<_> = (0..STEPS.0).map(|_| (draw.below(faults_ms), Action::Chain)).collect();
    let first_read_ms = draw.below(faults_ms * 2 / 3 + 1);
    for _ in 0..STEPS.1 {
        let reads = [Action::Follow, Action::Follow, Action::Follow, Action::Replay, Action::Probe];
        let action = pick(draw, &super::focus(spec, "order", &reads));
        timed.push((draw.between(first_read_ms, faults_ms), action));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    for (action, one_in) in [(Action::Settle, 1), (Action::Idle, 3), (Action::Outage, 4)] {
        timed.extend(draw.chance(1, one_in).then_some((faults_ms, action)));
    }
    let mut script: Script<Step> = seeded(draw, timed);
    // Add more clock jumps only with more than three nodes, where a node does not replicate every bucket. A node with
    // every bucket learns the other nodes' clocks from its logs, so more jumps would only hide the bug in which a new
    // leader ignores its predecessor's lease.
    if spec.settings.nodes > 3 {
        jump_before_chains(draw, spec, &script);
    }
    script.extend(draw_positions(spec, first_read_ms));
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

/// Draws the steps that use positions, from a random stream of their own.
fn draw_positions(spec: &RunSpec, first_read_ms: u64) -> Script<Step> {
    let draw = &mut Prng::new(xxh3_64_with_seed(b"order.positions", spec.seed));
    let faults_ms = spec.settings.faults_ms;
    // The order clocks differ most right after a jump.
    let jumps = spec.nemesis.iter().filter(|it| matches!(it.act, Act::ClockJump { .. }));
    let jumps: Vec<u64> = jumps.map(|it| it.at_ms).collect();
    let mut timed = Vec::new();
    for _ in 0..POSITION_STEPS {
        let at_ms = draw.pick(&jumps).copied().unwrap_or_else(|| draw.below(faults_ms));
        timed.push((at_ms.saturating_sub(draw.below(100)), Action::Travel));
        timed.push((draw.between(first_read_ms, faults_ms), Action::Browse));
    }
    seeded(draw, timed)
}

/// Schedules a clock jump on a random node at the start of each `Chain` step. The other nodes soon adopt the new time,
/// so only an append right after the jump can expose an ordering bug.
fn jump_before_chains(draw: &mut Prng, spec: &mut RunSpec, script: &[Timed<Step>]) {
    for Timed { at_ms, .. } in script.iter().filter(|it| it.step.action == Action::Chain) {
        let node = u8::try_from(draw.below(spec.settings.nodes.into())).unwrap_or(0);
        // Later jumps are larger, so that each usually puts its node's clock ahead of all others.
        let by_ms = i64::try_from(500 + at_ms * at_ms / 5_000).unwrap_or(0);
        spec.nemesis.push(Scheduled { at_ms: *at_ms, act: Act::ClockJump { node, by_ms } });
    }
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let (mut writer, mut reader) = (Writer::new(seat), Reader::new(seat));
    let steps = |actions: &'static [Action]| {
        script.iter().filter(move |it| actions.contains(&it.step.action))
    };
    let writes = async {
        for Timed { at_ms, step } in steps(&[Action::Chain, Action::Travel]) {
            seat.at(*at_ms).await;
            let draw = &mut Prng::new(step.seed);
            match step.action {
                _ if seat.stage.is_quiet() => {}
                Action::Travel => traveller::travel(seat, draw).await?,
                _ => writer.chain(draw).await?,
            }
        }
        Ok::<_, Violation>(())
    };
    let reads = async {
        for Timed { at_ms, step } in script
            .iter()
            .filter(|it| !matches!(it.step.action, Action::Chain | Action::Travel | Action::Browse))
        {
            seat.at(*at_ms).await;
            let draw = &mut Prng::new(step.seed);
            seat.does(format_args!("{:?}", step.action));
            match step.action {
                _ if seat.stage.is_quiet() => break,
                Action::Follow => reader.follow(draw).await?,
                Action::Replay => reader.replay(draw).await?,
                Action::Probe => hidden::probe(seat, seat.fleet().member(draw.next_u64())).await?,
                Action::Chain
                | Action::Travel
                | Action::Browse
                | Action::Settle
                | Action::Idle
                | Action::Outage => {}
            }
        }
        Ok(())
    };
    let browses = async {
        for Timed { at_ms, step } in steps(&[Action::Browse]) {
            seat.at(*at_ms).await;
            if !seat.stage.is_quiet() {
                browser::browse(seat, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok(())
    };
    futures_util::future::try_join3(writes, reads, browses).await?;
    drop(writer);

    let mut is_alone = false;
    for Timed { step, .. } in script {
        let draw = &mut Prng::new(step.seed);
        seat.does(format_args!("{:?}", step.action));
        if matches!(step.action, Action::Idle | Action::Outage) && reader.is_enabled() && !is_alone
        {
            reader.disconnect();
            seat.alone().await;
            is_alone = true;
        }
        match step.action {
            Action::Settle => finale::settle(&mut reader, draw).await?,
            Action::Idle if is_alone => finale::poll_idle(&mut reader, draw).await?,
            Action::Outage if is_alone => finale::stop_one(&mut reader, draw).await?,
            _ => {}
        }
    }
    Ok(())
}
