//! Injects data loss on one machine's disk, beyond the effects of a power loss.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use sierradb_cluster::Node;
use sierradb_io::Prng;
use sierradb_io::sim::{Fault, SimHost};

use super::{Book, DIR};
use crate::lane::replica::Seat;
use crate::oracle::quorum::frames_of;
use crate::reader::segment_name;

/// Size of a disk page, which is both the amount of data lost with an unreadable sector and the size of a segment
/// header.
const PAGE_BYTES: u64 = 4 << 10;

/// The kind of data loss to inject on a machine's disk while the machine is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// Flipped bits or unreadable pages in segment files.
    Bits,
    /// All files are deleted.
    Everything,
    /// The disk is rolled back to an earlier snapshot, losing all later writes.
    Newer,
}

impl Loss {
    pub(super) fn draw(seed: u64, draw: &mut Prng) -> Self {
        if draw.chance(1, 6) {
            return Self::Everything;
        }
        if Prng::new(seed ^ 0x636f_7079).chance(2, 5) { Self::Newer } else { Self::Bits }
    }
}

/// A disk snapshot: the machine's boot count and its files.
pub(super) type Copy = (u64, Vec<(PathBuf, Vec<u8>)>);

/// Randomly injects data loss on the victim's disk before its node starts.
pub(super) fn strike(
    seat: &Seat,
    victim: Option<(u8, Loss)>,
    book: &RefCell<Book>,
    seed: u64,
    life: u64,
) {
    let number = seat.link.local().0 - 1;
    let Some((victim, loss)) = victim.filter(|(victim, _)| u32::from(*victim) == number) else {
        return;
    };
    let mut draw = Prng::new(seed ^ life.wrapping_mul(0x6c6f_7373));
    let chance = if loss == Loss::Newer { (2, 3) } else { (1, 3) };
    let victim = usize::from(victim);
    let machine = seat.machines.get(victim);
    let is_time = draw.chance(chance.0, chance.1) && !seat.calm.is_cancelled();
    let Some(machine) = machine.filter(|_| is_time) else { return };
    match loss {
        Loss::Everything if started(machine, None).is_some() => {
            machine.wipe();
            book.borrow_mut().lose(victim);
            book.borrow_mut().count("emptied");
        }
        Loss::Everything => {}
        Loss::Bits => flip(machine, victim, book, &mut draw),
        Loss::Newer => go_back(&seat.machines, victim, &mut book.borrow_mut()),
    }
}

/// Returns whether to restart a node because the faults are over and a bucket is read-only after a page became
/// unreadable during this boot. Restarting in other cases could hide a bug, because startup must detect pages that were
/// lost earlier.
pub(super) fn needs_restart(seat: &Seat, node: &Node, book: &Book) -> bool {
    let own = usize::try_from(seat.link.local().0 - 1).unwrap_or(usize::MAX);
    let Some(machine) = seat.machines.get(own) else { return false };
    let is_blamed = |path: &str| {
        let mut causes = node.database().stats().buckets.into_iter().filter_map(|it| it.refusing);
        causes.any(|cause| cause.contains(path) && cause.contains("input/output error"))
    };
    let mut lost = book.lost_in_use.iter().filter(|(life, _)| *life == (own, machine.boots()));
    seat.calm.is_cancelled() && lost.any(|(_, path)| is_blamed(path))
}

/// Flips a bit in the oldest log entry of this node's bucket 0, which clients rarely read. Does so only after the fault
/// phase, and only if no disk has been corrupted yet.
pub(super) fn rot_unread(seat: &Seat, book: &mut Book) {
    if !seat.calm.is_cancelled() || book.is_scarred || book.rotten.is_some() {
        return;
    }
    let own = usize::try_from(seat.link.local().0 - 1).unwrap_or(usize::MAX);
    let Some(machine) = seat.machines.get(own) else { return };
    let dir = format!("{DIR}/buckets/00000");
    let Some(frame) = frames_of(machine, &dir).into_iter().next() else { return };
    let path = format!("{dir}/{}", segment_name(frame.segment));
    machine.flip_bit(&path, frame.offset + frame.len / 2, 3);
    book.is_scarred = true;
    book.count("unread rot");
}

/// Corrupts a random segment file on `machine`, by flipping a bit or making a page unreadable.
fn flip(machine: &SimHost, victim: usize, book: &RefCell<Book>, draw: &mut Prng) {
    let is_page = draw.chance(1, 3);
    let segments = machine.files().into_iter();
    let segments = segments.filter(|(path, _)| path.extension().is_some_and(|it| it == "seg"));
    let open = |path: &PathBuf| machine.current_image(path.with_extension("idx")).is_none();
    let may_rot = |(path, len): &(PathBuf, u64)| *len > 0 && (is_page || open(path));
    let all: Vec<_> = segments.filter(may_rot).collect();
    let Some((path, _)) = draw.pick(&all) else { return };
    let bytes = machine.current_image(path).unwrap_or_default();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let mut offset = draw.below(u64::try_from(used).unwrap_or(0) + 1);
    if is_page {
        // Do not corrupt the header of a sealed segment. Only startup repairs headers, and it usually does not read
        // sealed segments' headers.
        let is_sealed = !open(path);
        offset = if is_sealed { offset.max(PAGE_BYTES) } else { offset };
        machine.inject(Fault::LatentSector { path: path.clone(), offset });
        book.borrow_mut().count(if is_sealed { "lost sealed sectors" } else { "lost sectors" });
        book.borrow_mut().is_scarred |= is_sealed;
    } else {
        machine.flip_bit(path, offset, 3);
    }
    // Remove the checkpoint, or startup would trust it and not rescan the segment.
    machine.remove_file(path.with_extension("ckp"));
    book.borrow_mut().rots(victim, machine);
}

/// Snapshots the disk of `victim` on the first call, and rolls it back on a later call. The rollback waits until all
/// peers know the victim's latest boot count, because otherwise they could not detect it.
fn go_back(machines: &[SimHost], victim: usize, book: &mut Book) {
    let Some(machine) = machines.get(victim) else { return };
    let Some(last) = started(machine, None).filter(|_| book.outsider.is_none()) else { return };
    let Some((boots, copy)) = book.copy.take() else {
        let image = |(path, _): (PathBuf, u64)| {
            let bytes = machine.current_image(&path)?;
            Some((path, bytes))
        };
        book.copy = Some((last, machine.files().into_iter().filter_map(image).collect()));
        return;
    };
    let mut others = machines.iter().enumerate().filter(|(number, _)| *number != victim);
    let is_known = others.all(|(_, other)| started(other, Some(victim)) == Some(last));
    // Without a boot since the snapshot, nothing was written, so restoring it would change nothing.
    if boots == last || !is_known {
        book.copy = Some((boots, copy));
        return;
    }
    machine.wipe();
    copy.iter().for_each(|(path, bytes)| machine.put_file(path, bytes));
    book.lose(victim);
    book.count("restored");
}

/// Reads a boot count from the cluster file of `machine`: the count recorded for the peer `of`, or the machine's own
/// count if `of` is `None`.
fn started(machine: &SimHost, of: Option<usize>) -> Option<u64> {
    let record = machine.durable_image(Path::new(DIR).join("cluster"))?;
    let record: toml::Table = std::str::from_utf8(&record).ok()?.parse().ok()?;
    let members = record.get("members")?.as_table().filter(|members| !members.is_empty())?;
    let entry = match of {
        None => &record,
        Some(number) => members.get(&(number + 1).to_string())?.as_table()?,
    };
    u64::try_from(entry.get("boot")?.as_integer()?).ok()
}
