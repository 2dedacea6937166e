//! Injects data loss on one machine's disk, beyond the effects of a power loss.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sierradb_cluster::Node;
use sierradb_io::Prng;
use sierradb_io::sim::{Fault, SimHost};

use super::{DIR, Observations};
use crate::lane::replica::NodeEnv;
use crate::oracle::quorum::read_frames;
use crate::reader::segment_name;

/// Size of a disk page, which is both the amount of data lost with an unreadable sector and the size of a segment
/// header.
const PAGE_BYTES: u64 = 4 << 10;

/// The kind of data loss to inject on a machine's disk while the machine is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum DataLoss {
    /// Flipped bits or unreadable pages in segment files.
    Bits,
    /// All files are deleted.
    Everything,
    /// The disk is rolled back to an earlier snapshot, losing all later writes.
    Newer,
}

impl DataLoss {
    pub(super) fn generate(seed: u64, rng: &mut Prng) -> Self {
        if rng.chance(1, 6) {
            return Self::Everything;
        }
        if Prng::new(seed ^ 0x636f_7079).chance(2, 5) { Self::Newer } else { Self::Bits }
    }
}

/// A disk snapshot: the machine's boot count and its files.
pub(super) type DiskSnapshot = (u64, Vec<(PathBuf, Vec<u8>)>);

/// Randomly injects data loss on the victim's disk before its node starts.
pub(super) fn inject(
    env: &NodeEnv,
    victim: Option<(u8, DataLoss)>,
    observed: &RefCell<Observations>,
    seed: u64,
    life: u64,
) {
    let number = env.link.local().0 - 1;
    let Some((victim, loss)) = victim.filter(|(victim, _)| u32::from(*victim) == number) else {
        return;
    };
    let mut rng = Prng::new(seed ^ life.wrapping_mul(0x6c6f_7373));
    let chance = if loss == DataLoss::Newer { (2, 3) } else { (1, 3) };
    let victim = usize::from(victim);
    let machine = env.machines.get(victim);
    let is_time = rng.chance(chance.0, chance.1) && !env.calm.is_cancelled();
    let Some(machine) = machine.filter(|_| is_time) else { return };
    match loss {
        DataLoss::Everything if read_boot_count(machine, None).is_some() => {
            machine.wipe();
            observed.borrow_mut().record_disk_loss(victim);
            observed.borrow_mut().count("emptied");
        }
        DataLoss::Everything => {}
        DataLoss::Bits => corrupt_segment(machine, victim, observed, &mut rng),
        DataLoss::Newer => roll_back_disk(&env.machines, victim, &mut observed.borrow_mut()),
    }
}

/// Returns whether to restart a node because the faults are over and a bucket is read-only after a page became
/// unreadable during this boot. Restarting in other cases could hide a bug, because startup must detect pages that were
/// lost earlier.
pub(super) fn needs_restart(env: &NodeEnv, node: &Node, observed: &Observations) -> bool {
    let own = usize::try_from(env.link.local().0 - 1).unwrap_or(usize::MAX);
    let Some(machine) = env.machines.get(own) else { return false };
    let is_blamed = |path: &str| {
        let mut causes = node.database().stats().buckets.into_iter().filter_map(|it| it.refusing);
        causes.any(|cause| cause.contains(path) && cause.contains("input/output error"))
    };
    let mut lost =
        observed.lost_in_use.iter().filter(|(life, _)| *life == (own, machine.boot_count()));
    env.calm.is_cancelled() && lost.any(|(_, path)| is_blamed(path))
}

/// Flips a bit in the oldest log entry of this node's bucket 0, which clients rarely read. Does so only after the fault
/// phase, and only if no disk has been corrupted yet.
pub(super) fn corrupt_oldest_entry(env: &NodeEnv, observed: &mut Observations) {
    if !env.calm.is_cancelled()
        || observed.has_old_bit_rot
        || observed.counts.contains_key("rotten")
    {
        return;
    }
    let own = usize::try_from(env.link.local().0 - 1).unwrap_or(usize::MAX);
    let Some(machine) = env.machines.get(own) else { return };
    let dir = format!("{DIR}/buckets/00000");
    let Some(frame) = read_frames(machine, &dir).into_iter().next() else { return };
    let path = format!("{dir}/{}", segment_name(frame.segment));
    machine.flip_bit(&path, frame.offset + frame.len / 2, 3);
    observed.has_old_bit_rot = true;
    observed.count("unread rot");
}

/// Corrupts a random segment file on `machine`, by flipping a bit or making a page unreadable.
fn corrupt_segment(
    machine: &SimHost,
    victim: usize,
    observed: &RefCell<Observations>,
    rng: &mut Prng,
) {
    let is_page = rng.chance(1, 3);
    let segments = machine.files().into_iter();
    let segments = segments.filter(|(path, _)| path.extension().is_some_and(|it| it == "seg"));
    let open = |path: &PathBuf| machine.current_image(path.with_extension("idx")).is_none();
    let may_rot = |(path, len): &(PathBuf, u64)| *len > 0 && (is_page || open(path));
    let all: Vec<_> = segments.filter(may_rot).collect();
    let Some((path, _)) = rng.pick(&all) else { return };
    let bytes = machine.current_image(path).unwrap_or_default();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let mut offset = rng.below(u64::try_from(used).unwrap_or(0) + 1);
    if is_page {
        // Do not corrupt the header of a sealed segment. Only startup repairs headers, and it usually does not read
        // sealed segments' headers.
        let is_sealed = !open(path);
        offset = if is_sealed { offset.max(PAGE_BYTES) } else { offset };
        // A file with several pages, none of which is readable, stands for a failed disk, on which no node starts.
        let pages = u64::try_from(bytes.len()).unwrap_or(0).div_ceil(PAGE_BYTES);
        let is_lost = |page| {
            page == offset / PAGE_BYTES
                || observed.borrow().lost_pages.contains(&(path.clone(), page))
        };
        if pages > 1 && (0..pages).all(is_lost) {
            return;
        }
        observed.borrow_mut().lost_pages.insert((path.clone(), offset / PAGE_BYTES));
        machine.inject(Fault::LatentSector { path: path.clone(), offset });
        observed.borrow_mut().count(if is_sealed { "lost sealed sectors" } else { "lost sectors" });
        observed.borrow_mut().has_old_bit_rot |= is_sealed;
    } else {
        machine.flip_bit(path, offset, 3);
    }
    // Remove the checkpoint, or startup would trust it and not rescan the segment.
    machine.remove_file(path.with_extension("ckp"));
    observed.borrow_mut().record_corruption(victim, machine);
}

/// Snapshots the disk of `victim` on the first call, and rolls it back on a later call. The rollback waits until all
/// peers know the victim's latest boot count, because otherwise they could not detect it.
fn roll_back_disk(machines: &[SimHost], victim: usize, observed: &mut Observations) {
    let Some(machine) = machines.get(victim) else { return };
    let Some(last) = read_boot_count(machine, None).filter(|_| observed.lost_disk.is_none()) else {
        return;
    };
    let Some((boots, copy)) = observed.copy.take() else {
        let image = |(path, _): (PathBuf, u64)| {
            let bytes = machine.current_image(&path)?;
            Some((path, bytes))
        };
        observed.copy = Some((last, machine.files().into_iter().filter_map(image).collect()));
        return;
    };
    let mut others = machines.iter().enumerate().filter(|(number, _)| *number != victim);
    let is_known = others.all(|(_, other)| read_boot_count(other, Some(victim)) == Some(last));
    // Without a boot since the snapshot, nothing was written, so restoring it would change nothing.
    if boots == last || !is_known {
        observed.copy = Some((boots, copy));
        return;
    }
    machine.wipe();
    copy.iter().for_each(|(path, bytes)| machine.put_file(path, bytes));
    observed.record_disk_loss(victim);
    observed.count("restored");
}

/// Reads a boot count from the cluster file of `machine`: the count recorded for the peer `of`, or the machine's own
/// count if `of` is `None`.
fn read_boot_count(machine: &SimHost, of: Option<usize>) -> Option<u64> {
    let record = machine.durable_image(Path::new(DIR).join("cluster"))?;
    let record: toml::Table = std::str::from_utf8(&record).ok()?.parse().ok()?;
    let members = record.get("members")?.as_table().filter(|members| !members.is_empty())?;
    let entry = match of {
        None => &record,
        Some(number) => members.get(&(number + 1).to_string())?.as_table()?,
    };
    u64::try_from(entry.get("boot")?.as_integer()?).ok()
}
