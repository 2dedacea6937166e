//! An operator who adds, drains, removes and replaces nodes.

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::{Script, Seat, Timed};
use crate::lane::everything::fleet::{Launch, Standing};
use crate::mutants::Mutant;
use crate::spec::RunSpec;
use crate::violation::Checked;
use crate::workload::stage::sleep_ms;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
];

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step;

pub(super) fn draw(_draw: &mut Prng, _spec: &mut RunSpec) -> Vec<Script<Step>> {
    Vec::new()
}

pub(super) async fn play(_seat: &Seat, _script: &[Timed<Step>]) -> Checked {
    Ok(())
}

/// Lets spare machines join the first node of a restored or recovered database, and waits until the cluster has settled.
pub(super) async fn rebuild(
    seat: &Seat,
    joiners: usize,
    turn: tokio::sync::MutexGuard<'_, ()>,
) -> Checked {
    let (fleet, disks) = (seat.fleet(), &seat.stage.world.disks);
    let first = fleet.member(0);
    fleet.set_changing(true);
    disks.expect_changes(vec![vec![1]; usize::from(seat.stage.world.buckets)]);
    let spares: Vec<usize> =
        fleet.with_standing(Standing::Spare).into_iter().take(joiners).collect();
    for number in &spares {
        let machine = fleet.machine(*number);
        disks.expect_join(*number);
        machine.standing.set(Standing::Changing);
        machine.launch.set(Launch::Join(first));
        machine.start();
    }
    seat.does("waiting for the new cluster");
    for machine in spares.iter().map(|it| fleet.machine(*it)) {
        while !machine.is_serving() {
            sleep_ms(100).await;
        }
        machine.standing.set(Standing::Member);
    }
    seat.at(u64::MAX).await;
    sleep_ms(8_000).await;
    fleet.set_changing(false);
    drop(turn);
    Ok(())
}
