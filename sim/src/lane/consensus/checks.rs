//! The consistency checks that run at the end of the replication and membership simulations.
//!
//! The logs are compared at a fixed time after the clients stop. Only with lowered limits, or if a replica still waits
//! for its disk to seal segments, do the checks first wait up to a minute for replicas that are catching up, as long as
//! one of them commits events every second.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::Site;
use sierradb_io::sim::SimHost;

use super::Observations;
use crate::oracle::fallbacks::{self, Cause};
use crate::oracle::quorum::{IdsByPosition, ReplicaLogs};
use crate::oracle::{corruption, syncs};
use crate::violation::{CheckResult, require};

/// Checks that the code paths that handle data loss are reached only when loss was injected, and that wiped or stale
/// disks are rejected.
pub(super) fn check_marks(
    marks: &BTreeMap<Site, u64>,
    counts: &BTreeMap<&'static str, u64>,
) -> CheckResult {
    let hits = |name: &str| marks.iter().filter(|(site, _)| site.name() == name).count();
    let is_restored = counts.contains_key("restored");
    require(is_restored || hits("replica.lacks_acknowledged") == 0, "acked", "lacking", || {
        "a replica lacks entries that the leader counts as acknowledged".to_owned()
    })?;
    let is_trusted = is_restored && hits("node.dismissed") == 0
        || counts.contains_key("emptied") && hits("node.waits") == 0;
    require(!is_trusted, "acked", "trusted", || {
        "a node was accepted although its disk was wiped or replaced by an old copy".to_owned()
    })?;
    let is_rotten = ["rotten", "emptied", "restored"].iter().any(|it| counts.contains_key(it));
    require(is_rotten || hits("replica.damage_cleared") == 0, "recovery", "false-damage", || {
        "a replica was repaired although no disk had lost data".to_owned()
    })
}

/// Returns whether any disk has lost data so far, or a fault other than a delay has hit the disk of `machine`.
pub(super) fn has_bad_disk(machine: &SimHost, observed: &Observations) -> bool {
    let losses = ["rotten", "unread rot", "emptied", "restored", "votes lost"];
    losses.iter().any(|it| observed.counts.contains_key(it))
        || machine.fault_counts().keys().any(|it| !["slow", "stall"].contains(it))
}

pub(super) fn check_disks(machines: &[SimHost], observed: &Observations) -> CheckResult {
    machines.iter().try_for_each(|machine| {
        syncs::check_unfinished(machine)?;
        let cause = if has_bad_disk(machine, observed) { Cause::BadDisk } else { Cause::Restart };
        fallbacks::check_explained(&machine.marks(), &[cause])
    })
}

/// Checks that, after the fault-free phase, all disks hold the same history and that it matches the clients'
/// observations.
pub(super) fn check_final_logs(logs: &ReplicaLogs<'_>, observed: &Observations) -> CheckResult {
    corruption::check_repaired(&observed.corrupted)?;
    require(observed.calm_acks.values().min() > Some(&0), "liveness", "no-append", || {
        format!("acknowledged appends per bucket after the faults: {:?}", observed.calm_acks)
    })?;
    let stored: IdsByPosition = logs.require_equal()?;
    for (id, place) in &observed.acked {
        require(stored.get(place) == Some(id), "acked", "lost", || {
            format!("{id:x} was acknowledged at {place:?}, which holds {:x?}", stored.get(place))
        })?;
    }
    let mut seen = BTreeSet::new();
    for (place, id) in &stored {
        require(observed.submitted.contains(id), "invention", "log", || {
            format!("{id:x} is stored at {place:?} but was never submitted")
        })?;
        require(seen.insert(id), "idempotent", "twice", || {
            format!("{id:x} is stored a second time at {place:?}")
        })?;
        let known = observed.history.get(place);
        require(known.is_none_or(|known| known == id), "raft-safety", "history-changed", || {
            format!("the event at {place:?} changed from {known:x?} to {id:x}")
        })?;
        require(!observed.refused.contains(id), "version-lin", "refused-and-stored", || {
            format!("{id:x} was rejected but is stored at {place:?}")
        })?;
    }
    Ok(())
}
