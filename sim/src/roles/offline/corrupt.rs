//! Corrupts a copy of a data directory at random places: in one bucket's log, and in index and metadata files.

use std::ops::Range;

use sierradb_io::Prng;

use super::case::Case;
use super::directory::{
    Directory, PAGE, UNREADABLE_BYTE, bucket_file, narrow, put, segment_file, used_len, wide,
};
use super::formats::{FRAME_HEADER, Frame, Log, flip};

const SECTOR: u64 = 512;

/// Returns a corrupted copy of `original`, and describes each change in `actions`. Frames are corrupted only in the
/// bucket of `log`.
pub(super) fn corrupt(
    draw: &mut Prng,
    original: &Directory,
    log: &Log,
    actions: &mut Vec<String>,
) -> Directory {
    let mut copy = original.clone();
    for _ in 0..draw.pick(&[0, 1, 1, 1, 2, 2, 3, 5]).copied().unwrap_or(1) {
        actions.extend(corrupt_log(draw, &mut copy, log));
    }
    for _ in 0..draw.pick(&[0, 0, 1, 1, 2, 4]).copied().unwrap_or(0) {
        actions.extend(corrupt_other_file(draw, &mut copy, log.bucket));
    }
    // If a segment and its index file are both corrupt, remove the index file. Otherwise, whether startup scans the
    // frames would depend on which index page is corrupt, which is unspecified.
    for segment in 1..=log.last_segment() {
        let (frames, index) =
            (segment_file(log.bucket, segment, "seg"), segment_file(log.bucket, segment, "idx"));
        let case = Case::new(original, &copy, log);
        if case.is_changed(&frames) && case.is_changed(&index) {
            copy.remove(|name| name == index);
        }
    }
    copy
}

fn corrupt_log(draw: &mut Prng, copy: &mut Directory, log: &Log) -> Option<String> {
    let frame = pick_frame(draw, log)?;
    let name = segment_file(log.bucket, frame.segment, "seg");
    let end = log.segment(frame.segment).last()?.end();
    let at = match draw.below(27) {
        0..7 => frame.offset + draw.below(FRAME_HEADER),
        7..18 => frame.offset + draw.between(FRAME_HEADER, frame.len - 1),
        18 => frame.end() - 1,
        19 => draw.below(64),
        20 => draw.below(PAGE),
        21 => {
            let at = end + 2 * SECTOR + draw.below(SECTOR);
            let is_sealed = copy.has(&segment_file(log.bucket, frame.segment, "idx"));
            let stray = if is_sealed && draw.chance(1, 2) { 0 } else { 0xee };
            if copy.unreadable.contains_key(&name) || wide(copy.bytes(&name).len()) < end {
                return None;
            }
            copy.edit(&name, |file| {
                file.resize(file.len().max(narrow(at + SECTOR)), 0);
                put(file, at, &[stray; 5]);
            });
            return Some(format!("{name}: wrote {stray} at {at}, after the frames"));
        }
        22 => return Some(truncate(copy, &name, frame.offset)),
        24.. => {
            let from = if draw.chance(2, 3) { 0 } else { frame.offset / SECTOR * SECTOR };
            let to = if draw.chance(2, 3) { end } else { frame.end() };
            return overwrite(draw, copy, &name, from..to.next_multiple_of(SECTOR));
        }
        _ => {
            let prefix = bucket_file(log.bucket, "");
            let (what, suffix) = *draw.pick(&[("bucket", ""), ("log", ".seg")])?;
            if draw.chance(1, 2) {
                copy.remove(|it| it == name);
                return Some(format!("{name}: removed"));
            }
            copy.remove(|it| it.starts_with(&prefix) && it.ends_with(suffix));
            return Some(format!("{prefix}: removed the {what}"));
        }
    };
    corrupt_at(draw, copy, &name, at)
}

/// Picks a random frame, favouring the first and last frames of segments and frames near the end of the log.
fn pick_frame<'a>(draw: &mut Prng, log: &'a Log) -> Option<&'a Frame> {
    let any = draw.pick(&log.frames)?;
    match draw.below(10) {
        0 => log.segment(any.segment).first(),
        1 => log.segment(any.segment).last(),
        2 => log.frames.iter().rev().nth(narrow(draw.below(3))),
        3 | 4 => draw.pick(log.segment(log.last_segment())),
        _ => Some(any),
    }
}

/// Corrupts a random index file, checkpoint, state file or the `ends` file, preferring the files of `bucket`.
fn corrupt_other_file(draw: &mut Prng, copy: &mut Directory, bucket: u16) -> Option<String> {
    let suffix = *draw.pick(&[".idx", ".idx", ".idx", ".ckp", ".ckp", "state", "state", "ends"])?;
    let prefix = match suffix == "ends" || draw.chance(1, 4) {
        true => String::new(),
        false => bucket_file(bucket, ""),
    };
    let is_candidate = |name: &&String| {
        name.starts_with(&prefix) && name.ends_with(suffix) && name.matches('/').count() <= 2
    };
    let names: Vec<String> = copy.files.keys().filter(is_candidate).cloned().collect();
    let name = draw.pick(&names)?;
    let bytes = copy.bytes(name);
    let at = match draw.chance(1, 2) {
        true => draw.below(used_len(bytes).max(1)),
        false => draw.below(wide(bytes.len()).max(1)) / PAGE * PAGE + draw.below(64),
    };
    corrupt_at(draw, copy, name, at)
}

/// Corrupts a file at or around the offset `at`, or removes it.
pub(super) fn corrupt_at(
    draw: &mut Prng,
    copy: &mut Directory,
    name: &str,
    at: u64,
) -> Option<String> {
    if at >= wide(copy.bytes(name).len()) || copy.unreadable.contains_key(name) {
        return None;
    }
    let (sector, page) = (at / SECTOR * SECTOR, at / PAGE * PAGE);
    let mut noise = [0; 512];
    draw.fill(&mut noise);
    let what = match draw.below(16) {
        0..5 => {
            copy.edit(name, |file| flip(file, at, draw.below(8)));
            "flipped a bit"
        }
        5..8 => {
            copy.edit(name, |file| (0..8).for_each(|bit| flip(file, at, bit)));
            "inverted a byte"
        }
        8 | 9 => {
            copy.edit(name, |file| put(file, sector, &[0; 512]));
            "zeroed the sector"
        }
        10 => {
            copy.edit(name, |file| put(file, sector, &noise));
            "overwrote the sector"
        }
        11 | 12 if !name.ends_with(".seg") || wide(copy.bytes(name).len()) > 2 * PAGE => {
            copy.edit(name, |file| put(file, page, &[UNREADABLE_BYTE; 4_096]));
            copy.unreadable.insert(name.to_owned(), page);
            "made the page unreadable"
        }
        11..14 => return Some(truncate(copy, name, at)),
        _ if name.ends_with(".seg") && draw.chance(1, 2) => return None,
        _ => {
            copy.remove(|it| it == name);
            return Some(format!("{name}: removed"));
        }
    };
    Some(format!("{name}: {what} at {at}"))
}

/// Overwrites `range` of a file with random bytes, to simulate a large misdirected write.
fn overwrite(
    draw: &mut Prng,
    copy: &mut Directory,
    name: &str,
    range: Range<u64>,
) -> Option<String> {
    let end = range.end.min(wide(copy.bytes(name).len()));
    if range.start >= end || copy.unreadable.contains_key(name) {
        return None;
    }
    let mut noise = vec![0; narrow(end - range.start)];
    draw.fill(&mut noise);
    copy.edit(name, |file| put(file, range.start, &noise));
    Some(format!("{name}: overwrote {} to {end}", range.start))
}

fn truncate(copy: &mut Directory, name: &str, len: u64) -> String {
    if !copy.unreadable.contains_key(name) {
        copy.edit(name, |file| file.truncate(narrow(len)));
    }
    format!("{name}: truncated to {len}")
}
