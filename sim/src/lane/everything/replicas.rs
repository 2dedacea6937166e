//! The part of the audit that compares the logs of all replicas, as the independent reader finds them on the disks.

use std::collections::BTreeSet;

use sierradb_protocol::command::{Command, ECluster};

use super::audit::Reader;
use super::fleet::Standing;
use crate::disks::DIR;
use crate::oracle::quorum::Durable;
use crate::reader::{LogReader, noted};
use crate::violation::{Checked, require};
use crate::workload::stage::{Stage, sleep_ms};

/// How long replicas may take to catch up and to repair bit rot, in seconds.
const EQUAL_WITHIN_S: u64 = 30;

/// Starts a scrub wherever bits have flipped, and waits until all replicas of each bucket have the same intact log.
///
/// # Errors
/// If they do not in time.
pub(super) async fn compare(stage: &Stage) -> Checked {
    let (fleet, members) = (&stage.fleet, stage.fleet.with_standing(Standing::Member));
    for machine in members.iter().filter(|it| fleet.machine(**it).has_rot.get()) {
        Reader::connect_to(stage, *machine)
            .await?
            .ask(Command::ECluster(ECluster::ScrubNow))
            .await?;
    }
    for bucket in 0..stage.world.buckets {
        for waited_s in 0.. {
            let end = |machine: &usize| {
                let image = Durable::new(&fleet.machine(*machine).host, DIR, bucket);
                noted(&image).filter(|state| state.replica != 0)?;
                let mut reader = LogReader::new(bucket);
                while reader.next_frame(&image).is_ok() {}
                Some((machine + 1, (reader.position(), reader.chain())))
            };
            let ends: Vec<_> = members.iter().filter_map(end).collect();
            if ends.iter().map(|(_, end)| end).collect::<BTreeSet<_>>().len() <= 1 {
                break;
            }
            require(waited_s < EQUAL_WITHIN_S, "segments-equal", "ends", || {
                format!(
                    "the intact logs of bucket {bucket} end at (machine, ((term, index), checksum)) {ends:?}"
                )
            })?;
            sleep_ms(1_000).await;
        }
    }
    Ok(())
}
