//! Helpers that corrupt and copy data directories.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use sierradb_io::Prng;

/// The length of a segment header, which these helpers leave intact.
const HEADER_LEN: u64 = 4096;

/// Flips one bit in the active segment and one in the first sealed segment, if any, of every bucket of a stopped node.
/// Returns the number of flipped bits.
pub(crate) fn flip_bits(dir: &Path, prng: &mut Prng) -> usize {
    let mut flipped = 0;
    for bucket in files(&dir.join("buckets")) {
        let mut segments: Vec<_> = files(&bucket);
        segments.retain(|path| path.extension().is_some_and(|it| it == "seg"));
        let (sealed, open): (Vec<_>, Vec<_>) =
            segments.into_iter().partition(|path| path.with_extension("idx").exists());
        // The newest segment may be preallocated and still empty.
        let active = open.iter().rev().find(|path| used_len(path) > HEADER_LEN);
        for path in active.into_iter().chain(sealed.first()) {
            let mut bytes = std::fs::read(path).unwrap();
            let place = usize::try_from(prng.between(HEADER_LEN, used_len(path) - 1)).unwrap();
            bytes[place] ^= 1 << prng.below(8);
            std::fs::write(path, bytes).unwrap();
            flipped += 1;
        }
    }
    flipped
}

/// Corrupts six bytes at the first occurrence of `marker` in a segment, which is too many for checksum-based
/// correction.
pub(crate) fn overwrite(segment: &Path, marker: &str) {
    let bytes = std::fs::read(segment).unwrap();
    let at = bytes.windows(marker.len()).position(|it| it == marker.as_bytes()).unwrap();
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"XXXXXX", at as u64).unwrap();
}

/// Modifies the last event of a log and recomputes its checksums, so that only comparing replicas detects the change.
pub(crate) fn forge_last_frame(bucket: &Path) {
    let is_used = |path: &&PathBuf| {
        path.extension().is_some_and(|it| it == "seg") && used_len(path) > HEADER_LEN
    };
    let segment = files(bucket).iter().rfind(is_used).unwrap().clone();
    let bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(4).rposition(|it| it == b"SFR1").unwrap();
    let body_len = u32::from_le_bytes(bytes[at + 12..at + 16].try_into().unwrap()) as usize;
    let mut frame = bytes[at..at + 64 + body_len].to_vec();
    assert_eq!(frame[61..63], [0, 2], "it is a transaction without a mask");
    *frame.last_mut().unwrap() ^= 1;
    let body_crc = crc32c(&frame[64..]);
    frame[8..12].copy_from_slice(&body_crc);
    let header_crc = crc32c(&frame[8..64]);
    frame[4..8].copy_from_slice(&header_crc);
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(&frame, at as u64).unwrap();
}

pub(crate) fn crc32c(bytes: &[u8]) -> [u8; 4] {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    (!bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))).to_le_bytes()
}

/// Returns the length of a file without its trailing zeros.
fn used_len(path: &Path) -> u64 {
    let bytes = std::fs::read(path).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

/// Copies a directory recursively.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for path in files(from) {
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            std::fs::copy(&path, target).unwrap();
        }
    }
}

/// Flips the lowest bit of the byte at `offset`.
pub(crate) fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[offset] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Flips a bit in the middle of segment 2. Only one bucket is expected to have that segment.
pub(crate) fn corrupt_second_segment(dir: &Path) {
    let mut segments = files(&dir.join("buckets")).into_iter().map(|it| it.join("0000000002.seg"));
    flip_bit(&segments.find(|it| it.exists()).unwrap(), 70_000);
}
