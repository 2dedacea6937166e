//! Divides the files of a bucket into regions, and corrupts every kind of region equally often, however small it is.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::history::SeenEvent;
use crate::roles::offline::directory::{
    Directory, PAGE, bucket_file, clamped_slice, read_le, segment_file, to_u64, write_at,
};
use crate::roles::offline::formats::{FRAME_HEADER, Frame, Log};
use crate::roles::offline::test_bench::TestBench;

/// The length of the head of a compacted segment.
const HEAD: u64 = 100;

pub(super) struct Region {
    pub(super) kind: &'static str,
    name: String,
    bytes: Range<u64>,
    /// The log indexes of the frames that corruption of this region destroys.
    pub(super) frames: Vec<u64>,
}

pub(super) fn list(directory: &Directory, log: &Log) -> Vec<Region> {
    let mut regions = Vec::new();
    // Corruption of a frame that no later frame records as committed could be mistaken for a torn write.
    let committed = log.frames.iter().map(|it| it.commit_hint).max().unwrap_or(0);
    for short in directory.names_in(log.bucket).filter(|it| !it.contains('/')) {
        let name = bucket_file(log.bucket, short);
        let (file, len) = (directory.bytes(&name), to_u64(directory.bytes(&name).len()));
        let (stem, extension) = short.split_once('.').unwrap_or((short, ""));
        let frames = log.segment(stem.parse().unwrap_or(0));
        let mut add = |kind, bytes, offsets: Range<u64>| {
            let lost = frames.iter().filter(|it| offsets.contains(&it.offset));
            let frames: Vec<_> = lost.map(|it| it.index).collect();
            if frames.iter().all(|it| *it <= committed) {
                regions.push(Region { kind, name: name.clone(), bytes, frames });
            }
        };
        match (stem, extension) {
            ("removals", "") => add("removals", 0..len, 0..0),
            ("unsealed", "sdx") => add("unsealed.sdx", 0..len, 0..0),
            (_, "sdx") => add("secondary index", 0..len, 0..0),
            (_, "idx") if stem.contains('-') => add("run", 0..len, 0..0),
            (_, "idx") => add("index", 0..len, 0..0),
            (_, "seg") if directory.is_compacted(&name) => {
                let (table, rows) = (read_le(file, 16, 8), 8 * read_le(file, 12, 4));
                add("head", 0..HEAD, 0..0);
                add("head", len - HEAD..len, 0..0);
                add("table", table..table + rows + 12, 0..0);
                add("table", len - HEAD - rows - 12..len - HEAD, 0..0);
                let (mut plain, mut stored) = (PAGE..PAGE, PAGE..PAGE);
                for row in clamped_slice(file, table + 8, rows).chunks(8) {
                    plain = plain.end..plain.end + read_le(row, 0, 4);
                    stored = stored.end..stored.end + read_le(row, 4, 4);
                    add("block", stored.clone(), plain.clone());
                }
            }
            (_, "seg") => {
                for frame in frames {
                    let kind = match frame {
                        Frame { is_note: true, .. } => "note",
                        _ if frames.last() == Some(frame) => "last frame",
                        _ if frame.events.iter().any(|it| it.is_erased) => "redacted frame",
                        _ => "frame",
                    };
                    let header = frame.offset..frame.offset + FRAME_HEADER;
                    add(kind, header.end..frame.end(), header.clone());
                    add(kind, header.clone(), header);
                }
            }
            _ => {}
        }
    }
    regions
}

/// Loads a copy of `original` with an inverted byte in `count` of the regions, and returns those regions.
pub(super) fn corrupt<'a>(
    bench: &mut TestBench,
    original: &Directory,
    regions: &'a [Region],
    count: usize,
) -> Vec<&'a Region> {
    let (mut copy, mut hits) = (original.clone(), Vec::<&Region>::new());
    for _ in 0..count {
        // Often stay with the files of one segment, because they are each other's fallback.
        let near = hits.last().filter(|_| bench.rng.chance(1, 3));
        let stem = near.and_then(|it| it.name.split('.').next()).unwrap_or_default();
        let mut candidates: Vec<_> =
            regions.iter().filter(|it| it.name.starts_with(stem)).collect();
        let kinds: BTreeSet<_> = candidates.iter().map(|it| it.kind).collect();
        let kind = bench.rng.pick(&Vec::from_iter(kinds)).copied();
        candidates.retain(|it| Some(it.kind) == kind);
        let Some(&region) = bench.rng.pick(&candidates) else { break };
        let Region { kind, name, bytes, .. } = region;
        let at = bench.rng.between(bytes.start, bytes.end - 1);
        let [byte, ..] = read_le(original.bytes(name), at, 1).to_le_bytes();
        copy.edit(name, |file| write_at(file, at, &[!byte]));
        bench.actions.push(format!("invert byte {at} of {name} ({kind})"));
        hits.push(region);
    }
    bench.load(&copy);
    hits
}

pub(super) fn intact_events<'a>(log: &'a Log, hits: &[&Region]) -> Vec<&'a SeenEvent> {
    let is_intact = |frame: &&Frame| {
        let name = segment_file(log.bucket, frame.segment, "seg");
        let has_copy = |kind| {
            let corrupt = hits.iter().filter(|it| it.name == name && it.kind == kind);
            corrupt.map(|it| it.bytes.start).collect::<BTreeSet<_>>().len() < 2
        };
        has_copy("head")
            && has_copy("table")
            && hits.iter().all(|it| !it.frames.contains(&frame.index))
    };
    log.frames.iter().filter(is_intact).flat_map(|it| &it.events).collect()
}
