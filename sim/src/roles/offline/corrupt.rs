//! Corrupts a copy of a data directory at random places: in one bucket's log, and in index and metadata files.

use std::ops::Range;

use sierradb_io::Prng;

use super::corruption_case::CorruptionCase;
use super::directory::{
    Directory, PAGE, UNREADABLE_BYTE, bucket_file, segment_file, to_u64, to_usize, used_len,
    write_at,
};
use super::formats::{FRAME_HEADER, Frame, Log, flip_bit};

const SECTOR: u64 = 512;

/// Returns a corrupted copy of `original`, and describes each change in `actions`. Frames are corrupted only in the
/// bucket of `log`.
pub(super) fn corrupt(
    rng: &mut Prng,
    original: &Directory,
    log: &Log,
    actions: &mut Vec<String>,
) -> Directory {
    let mut copy = original.clone();
    for _ in 0..rng.pick(&[0, 1, 1, 1, 2, 2, 3, 5]).copied().unwrap_or(1) {
        actions.extend(corrupt_log(rng, &mut copy, log));
    }
    for _ in 0..rng.pick(&[0, 0, 1, 1, 2, 4]).copied().unwrap_or(0) {
        actions.extend(corrupt_other_file(rng, &mut copy, log.bucket));
    }
    // If a segment and its index file are both corrupt, remove the index file. Otherwise, whether startup scans the
    // frames would depend on which index page is corrupt, which is unspecified.
    for segment in 1..=log.last_segment() {
        let (frames, index) =
            (segment_file(log.bucket, segment, "seg"), segment_file(log.bucket, segment, "idx"));
        let case = CorruptionCase::new(original, &copy, log);
        if case.is_changed(&frames) && case.is_changed(&index) {
            copy.remove(|name| name == index);
        }
    }
    copy
}

fn corrupt_log(rng: &mut Prng, copy: &mut Directory, log: &Log) -> Option<String> {
    let frame = pick_frame(rng, log)?;
    let name = segment_file(log.bucket, frame.segment, "seg");
    let end = log.segment(frame.segment).last()?.end();
    let at = match rng.below(27) {
        0..7 => frame.offset + rng.below(FRAME_HEADER),
        7..18 => frame.offset + rng.between(FRAME_HEADER, frame.len - 1),
        18 => frame.end() - 1,
        19 => rng.below(64),
        20 => rng.below(PAGE),
        21 => {
            let at = end + 2 * SECTOR + rng.below(SECTOR);
            let is_sealed = copy.has_file(&segment_file(log.bucket, frame.segment, "idx"));
            let stray = if is_sealed && rng.chance(1, 2) { 0 } else { 0xee };
            if copy.unreadable.contains_key(&name) || to_u64(copy.bytes(&name).len()) < end {
                return None;
            }
            copy.edit(&name, |file| {
                file.resize(file.len().max(to_usize(at + SECTOR)), 0);
                write_at(file, at, &[stray; 5]);
            });
            return Some(format!("{name}: wrote {stray} at {at}, after the frames"));
        }
        22 => return Some(truncate(copy, &name, frame.offset)),
        24.. => {
            let from = if rng.chance(2, 3) { 0 } else { frame.offset / SECTOR * SECTOR };
            let to = if rng.chance(2, 3) { end } else { frame.end() };
            return overwrite(rng, copy, &name, from..to.next_multiple_of(SECTOR));
        }
        _ => {
            let prefix = bucket_file(log.bucket, "");
            let (what, suffix) = *rng.pick(&[("bucket", ""), ("log", ".seg")])?;
            if rng.chance(1, 2) {
                copy.remove(|it| it == name);
                return Some(format!("{name}: removed"));
            }
            copy.remove(|it| it.starts_with(&prefix) && it.ends_with(suffix));
            return Some(format!("{prefix}: removed the {what}"));
        }
    };
    corrupt_at(rng, copy, &name, at)
}

/// Picks a random frame, favouring the first and last frames of segments and frames near the end of the log.
fn pick_frame<'a>(rng: &mut Prng, log: &'a Log) -> Option<&'a Frame> {
    let any = rng.pick(&log.frames)?;
    match rng.below(10) {
        0 => log.segment(any.segment).first(),
        1 => log.segment(any.segment).last(),
        2 => log.frames.iter().rev().nth(to_usize(rng.below(3))),
        3 | 4 => rng.pick(log.segment(log.last_segment())),
        _ => Some(any),
    }
}

/// Corrupts a random index file, checkpoint, state file or the `ends` file, preferring the files of `bucket`.
fn corrupt_other_file(rng: &mut Prng, copy: &mut Directory, bucket: u16) -> Option<String> {
    let suffix = *rng.pick(&[".idx", ".idx", ".idx", ".ckp", ".ckp", "state", "state", "ends"])?;
    let prefix = match suffix == "ends" || rng.chance(1, 4) {
        true => String::new(),
        false => bucket_file(bucket, ""),
    };
    let is_candidate = |name: &&String| {
        name.starts_with(&prefix) && name.ends_with(suffix) && name.matches('/').count() <= 2
    };
    let names: Vec<String> = copy.files.keys().filter(is_candidate).cloned().collect();
    let name = rng.pick(&names)?;
    let bytes = copy.bytes(name);
    let at = match rng.chance(1, 2) {
        true => rng.below(used_len(bytes).max(1)),
        false => rng.below(to_u64(bytes.len()).max(1)) / PAGE * PAGE + rng.below(64),
    };
    corrupt_at(rng, copy, name, at)
}

/// Corrupts a file at or around the offset `at`, or removes it.
pub(super) fn corrupt_at(
    rng: &mut Prng,
    copy: &mut Directory,
    name: &str,
    at: u64,
) -> Option<String> {
    if at >= to_u64(copy.bytes(name).len()) || copy.unreadable.contains_key(name) {
        return None;
    }
    let (sector, page) = (at / SECTOR * SECTOR, at / PAGE * PAGE);
    let mut noise = [0; 512];
    rng.fill(&mut noise);
    let what = match rng.below(16) {
        0..5 => {
            copy.edit(name, |file| flip_bit(file, at, rng.below(8)));
            "flipped a bit"
        }
        5..8 => {
            copy.edit(name, |file| (0..8).for_each(|bit| flip_bit(file, at, bit)));
            "inverted a byte"
        }
        8 | 9 => {
            copy.edit(name, |file| write_at(file, sector, &[0; 512]));
            "zeroed the sector"
        }
        10 => {
            copy.edit(name, |file| write_at(file, sector, &noise));
            "overwrote the sector"
        }
        11 | 12 if !name.ends_with(".seg") || to_u64(copy.bytes(name).len()) > 2 * PAGE => {
            copy.edit(name, |file| write_at(file, page, &[UNREADABLE_BYTE; 4_096]));
            copy.unreadable.insert(name.to_owned(), page);
            "made the page unreadable"
        }
        11..14 => return Some(truncate(copy, name, at)),
        _ if name.ends_with(".seg") && rng.chance(1, 2) => return None,
        _ => {
            copy.remove(|it| it == name);
            return Some(format!("{name}: removed"));
        }
    };
    Some(format!("{name}: {what} at {at}"))
}

/// Overwrites `range` of a file with random bytes, to simulate a large misdirected write.
fn overwrite(
    rng: &mut Prng,
    copy: &mut Directory,
    name: &str,
    range: Range<u64>,
) -> Option<String> {
    let end = range.end.min(to_u64(copy.bytes(name).len()));
    if range.start >= end || copy.unreadable.contains_key(name) {
        return None;
    }
    let mut noise = vec![0; to_usize(end - range.start)];
    rng.fill(&mut noise);
    copy.edit(name, |file| write_at(file, range.start, &noise));
    Some(format!("{name}: overwrote {} to {end}", range.start))
}

fn truncate(copy: &mut Directory, name: &str, len: u64) -> String {
    if !copy.unreadable.contains_key(name) {
        copy.edit(name, |file| file.truncate(to_usize(len)));
    }
    format!("{name}: truncated to {len}")
}
