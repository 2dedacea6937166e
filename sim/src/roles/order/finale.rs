//! Checks, once fault injection has ended, that every member serves `EALL … ORDERED`, even while another member is
//! down. Also checks that an idle cluster stops writing ticks (internal log records that only advance the time).

use sierradb_io::Prng;

use super::hidden;
use super::reader::Reader;
use crate::lane::everything::fleet::{Halt, Standing};
use crate::oracle::notes;
use crate::violation::{Checked, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// The time allowed to detect a dead link, elect leaders and serve a read.
const SERVED_WITHIN_MS: u64 = 15_000;

/// The delay between polls, chosen so that three delays are longer than a leader's lease.
const POLL_MS: u64 = 400;

/// Retries an ordered read on `machine` until it succeeds. Returns false on timeout.
async fn insist(reader: &mut Reader<'_>, machine: usize, draw: &mut Prng) -> Checked<bool> {
    let deadline_ms = now_ms() + SERVED_WITHIN_MS;
    while now_ms() < deadline_ms {
        if reader.connect(machine).await {
            let cursor = reader.near_end(draw);
            if reader.read(&cursor, draw).await?.is_some() {
                return Ok(true);
            }
        }
        if cannot_enable(reader) {
            break;
        }
        sleep_ms(POLL_MS).await;
    }
    Ok(false)
}

/// Returns whether ordered reads may be impossible to enable: enabling them requires all nodes, and a node may be
/// permanently down.
fn cannot_enable(reader: &Reader<'_>) -> bool {
    !reader.is_enabled() && reader.seat.fleet().has_changed()
}

pub(super) async fn settle(reader: &mut Reader<'_>, draw: &mut Prng) -> Checked {
    let seat = reader.seat;
    seat.until_calm().await;
    for machine in seat.members() {
        // Stop checking if another role has made the cluster unhealthy again.
        let Some(since_ms) = reader.calm_since_ms() else { break };
        let is_served = insist(reader, machine, draw).await?;
        let is_excused = cannot_enable(reader) || reader.calm_since_ms() != Some(since_ms);
        require(is_served || is_excused, "order", "unavailable", || {
            format!("n{} serves no ordered read in a healthy cluster", machine + 1)
        })?;
        if is_served {
            reader.replay_through(machine, draw).await?;
        }
    }
    hidden::probe(seat, seat.fleet().member(draw.next_u64())).await
}

/// Checks that `EALL … ORDERED` on an idle cluster writes no more internal log records once every member has served one
/// such read.
pub(super) async fn poll_idle(reader: &mut Reader<'_>, draw: &mut Prng) -> Checked {
    let (fleet, world) = (reader.seat.fleet(), &reader.seat.stage.world);
    let mut counts = Vec::new();
    for _ in 0..5 {
        for machine in fleet.with_standing(Standing::Member) {
            if !insist(reader, machine, draw).await? {
                return Ok(());
            }
        }
        world.advance()?;
        // Track the legitimate causes of new internal log records: a new leader or a repaired replica may write one
        // clock tick, and consumer groups and removals write records after a delay.
        let unrelated = world
            .ghost
            .borrow()
            .notes()
            .iter()
            .filter(|it| notes::is_of_groups(it) || notes::is_of_removals(it))
            .count();
        let causes = (world.ghost.borrow().terms(), world.ghost.borrow().events().len(), unrelated);
        counts
            .push(((causes, reader.calm_since_ms()), world.ghost.borrow().notes().iter().count()));
        sleep_ms(POLL_MS).await;
    }
    let (Some((before, first)), Some((after, last))) = (counts.first(), counts.last()) else {
        return Ok(());
    };
    let is_excused = before != after || fleet.machines.iter().any(|it| it.has_rot.get());
    reader.seat.stage.count("order: idle polls");
    require(first == last || is_excused, "notes", "idle-ticks", || {
        format!("polls of an idle cluster have raised the number of notes from {first} to {last}")
    })
}

/// Stops one node, if every bucket keeps a majority without it, and checks that the other nodes still serve ordered
/// reads.
pub(super) async fn stop_one(reader: &mut Reader<'_>, draw: &mut Prng) -> Checked {
    let (seat, fleet) = (reader.seat, reader.seat.fleet());
    let _turn = fleet.turn().await;
    let members = fleet.with_standing(Standing::Member);
    let is_redundant = fleet.factor.get() >= 3
        && members.len() >= 3
        && seat.stage.world.disks.members(|it| it.is_redundant()).unwrap_or(true)
        && fleet.with_standing(Standing::Dead).is_empty()
        && fleet.machines.iter().all(|it| !it.has_rot.get());
    // Skip the outage if the cluster would automatically replace the stopped node.
    let stays = !seat.replaces_soon();
    if !is_redundant || !stays || !reader.is_enabled() {
        return Ok(());
    }
    let stopped = fleet.member(draw.next_u64());
    seat.note("order.stop", &[("n", stopped as u64 + 1)]);
    fleet.machine(stopped).stop(if draw.chance(1, 2) { Halt::Kill } else { Halt::Shutdown }).await;
    // Sometimes restart another node. With a peer down, it must learn from the log that all nodes have enabled ordered
    // reads.
    let others: Vec<usize> = members.into_iter().filter(|it| *it != stopped).collect();
    let finds_peers = stopped != 0 || !fleet.has_one_seed();
    if let Some(restarted) = draw.pick(&others).filter(|_| finds_peers && draw.chance(1, 2)) {
        fleet.machine(*restarted).stop(Halt::Kill).await;
        fleet.machine(*restarted).start();
    }
    for machine in others {
        require(insist(reader, machine, draw).await?, "order", "needs-all-nodes", || {
            format!("n{} serves no ordered read while n{} is down", machine + 1, stopped + 1)
        })?;
    }
    seat.stage.count("order: outages");
    fleet.machine(stopped).start();
    seat.until_calm().await;
    Ok(())
}
