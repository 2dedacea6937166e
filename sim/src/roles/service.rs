//! A client that checks that appends stay available during faults.
//!
//! While a majority of a bucket's voters is up, free of faults and connected, an append through one of them must succeed within
//! [`BOUND_MS`]. So that this is tested often, the role keeps one node faulty for longer than that.

mod local_reads;

use futures_util::future::try_join;
use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::{RoleKind, Script, Seat, Timed};
use crate::disks::{DIR, Device};
use crate::lane::everything::fleet::{Launch, Standing};
use crate::mutants::{Mutant, server, servers};
use crate::nemesis::act::{Act, Parted, Scheduled};
use crate::oracle::members::machine_of;
use crate::oracle::quorum::Durable;
use crate::reader::noted;
use crate::spec::RunSpec;
use crate::violation::{Checked, require};
use crate::workload::stage::{now_ms, sleep_ms};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("unfit_leader_stays", "a leader whose disk is full or stalled does not transfer its leadership", 400),
    servers(3, "local_reads_never_expire", "a replica that is cut off serves reads after READONLY for ever", 100),
    servers(3, "readwrite_ignored", "reads stay local after READWRITE", 200),
    server("last_bucket_unwatched", "a reader of several remote buckets is not woken by the last one", 400),
    Mutant { beside: Some(RoleKind::Groups), ..servers(3, "call_without_timeout", "a request to another node waits forever for a lost reply", 200) },
];

/// The time allowed to detect a dead link (3 s), reconnect (1 s), elect a leader (2 s) and append.
const BOUND_MS: u64 = 8_000;

/// The delay before a failed append is retried.
const RETRY_MS: u64 = 100;

/// One append, which is attempted until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The index of the append's partition key.
    pub key: u32,
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    if spec.settings.nodes > 2 && draw.chance(3, 4) {
        let node = u8::try_from(draw.below(spec.settings.nodes.into())).unwrap_or(0);
        let (mut at_ms, for_ms) = (draw.between(2_000, 3_000), spec.settings.faults_ms);
        // The other faults seldom leave a majority healthy for `BOUND_MS`, and an early fault often hits a cluster that
        // has not started yet. So some runs are extended, and have this fault after the others.
        if draw.chance(1, 2) {
            at_ms += spec.settings.faults_ms;
            spec.settings.faults_ms = at_ms + for_ms;
        }
        let isolate =
            |how| (0..spec.machines()).map(move |peer| Act::Part { node, peer, how, for_ms });
        let acts = match draw.below(8) {
            0 => vec![Act::Power { node, down_ms: for_ms }],
            1 => vec![Act::Pause { node, for_ms }],
            2 => isolate(Parted::Both).collect(),
            3 => isolate(Parted::OneWay).collect(),
            4 | 5 if spec.settings.trouble == crate::config::Trouble::Full => {
                vec![Act::Fill { node, for_ms, free_bytes: None }]
            }
            _ => vec![Act::Stall { node, for_ms }],
        };
        spec.nemesis.extend(acts.into_iter().map(|act| Scheduled { at_ms, act }));
    }
    let step =
        |at_ms| Timed { at_ms, step: Step { key: u32::try_from(draw.below(8)).unwrap_or(0) } };
    vec![(0..spec.settings.faults_ms).step_by(400).map(step).collect()]
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    try_join(append_all(seat, script), local_reads::check(seat)).await.map(drop)
}

async fn append_all(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    for Timed { at_ms, step } in script {
        seat.at(*at_ms).await;
        if seat.stage.is_quiet() {
            break;
        }
        seat.does(format_args!("appending to key {}", step.key));
        append(seat, step.key).await?;
    }
    Ok(())
}

async fn append(seat: &Seat, key: u32) -> Checked {
    let world = &seat.stage.world;
    let bucket = world.places.home_at(key).partition % world.buckets;
    let (mut since_ms, mut last) = (now_ms(), None);
    for attempt in 0_usize.. {
        let healthy = healthy_majority(seat, bucket, since_ms)?;
        match healthy.get(attempt % healthy.len().max(1)) {
            None if seat.stage.is_quiet() => break,
            None => since_ms = now_ms() + RETRY_MS,
            Some(machine) => {
                require(now_ms() < since_ms + BOUND_MS, "service", "unavailable", || {
                    format!(
                        "machines {healthy:?} were healthy since {since_ms} ms, but bucket {bucket} took no append: {last:?}"
                    )
                })?;
                if let Some(mut link) = seat.connect(*machine).await {
                    last = seat.append(&mut link, key, 0).await?;
                    if matches!(last, Some(Value::Map(_))) {
                        seat.stage.count("service: appends");
                        break;
                    }
                }
            }
        }
        sleep_ms(RETRY_MS).await;
    }
    Ok(())
}

/// Returns the machines of the bucket's voters that have been healthy and connected since `since_ms`, or an empty list
/// if they are not a majority.
fn healthy_majority(seat: &Seat, bucket: u16, since_ms: u64) -> Checked<Vec<usize>> {
    let fleet = seat.fleet();
    let (voters, count) = voters(seat, bucket)?;
    let mut healthy: Vec<usize> = Vec::new();
    for voter in voters {
        let machine = fleet.machine(voter);
        let is_calm = machine.calm_since_ms().is_some_and(|it| it <= since_ms);
        let is_linked = healthy.iter().all(|it| fleet.parted_until_ms(*it, voter) <= since_ms);
        if is_calm
            && is_linked
            && !machine.has_rot.get()
            && fleet.cut_until_ms(seat.number) <= since_ms
        {
            healthy.push(voter);
        }
    }
    Ok(if 2 * healthy.len() > count { healthy } else { Vec::new() })
}

/// Returns the member machines that host an undamaged voter of `bucket`, and the bucket's total number of voters.
fn voters(seat: &Seat, bucket: u16) -> Checked<(Vec<usize>, usize)> {
    let (fleet, disks) = (seat.fleet(), &seat.stage.world.disks);
    let mut machines = fleet.with_standing(Standing::Member);
    if !disks.refresh()? {
        return Ok((Vec::new(), 1));
    }
    if let Some((latest, unsound)) =
        disks.members(|members| (members.latest(bucket), members.unsound))
    {
        let is_voter =
            |node| Some(node) != unsound && latest.voters.iter().any(|id| machine_of(*id) == node);
        machines.retain(|machine| disks.node_on(*machine).is_some_and(is_voter));
        return Ok((machines, latest.voters.len()));
    }
    machines.retain(|number| {
        let machine = fleet.machine(*number);
        let state = noted(&Durable::new(&machine.host, DIR, bucket));
        machine.launch.get() == Launch::Single || state.is_some_and(|it| it.replica != 0)
    });
    Ok((machines, fleet.factor.get().into()))
}
