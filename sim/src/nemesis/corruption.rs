//! Corrupts the logs of any number of servers, in ways that must not lose an event.
//!
//! Invariants:
//! - A frame is corrupted only if it and its successor are committed.
//! - The last segment gets no zeros. Without evidence of a sync, recovery must take those for a torn write.
//! - In a cluster, another machine has the same bytes at that moment. So one good copy of everything remains.
//! - A single server is hit only in the events of sealed segments, which its startup does not read. The bytes are put
//!   back when the faults end, and the final checks then show whether a background job has lost or spread anything.
//!
//! The act flips a bit, or leaves a sector as a lost or misdirected write would, in a cluster usually while all nodes
//! are stopped. It spares the end of a log and compacted segments, and its runs lack the roles `members` and `offline`.
//! The act `rot` instead hits any frame, but on only one server.
//!
//! Even a committed frame can be newer than all evidence of a sync, because a power loss can drop sync markers, and
//! commit hints are no evidence on a replica.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_io::sim::SimHost;

use super::act::{Act, DiskFailure, ScheduledAct};
use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::oracle::quorum::DurableFiles;
use crate::oracle::removals::{self, Effect};
use crate::reader::{LogReader, StoredFrame, compacted, segment_name};
use crate::roles::pick;

const SECTOR_BYTES: u64 = 512;

const COMMIT_HINT_OFFSET: u64 = 32;

/// The length of the part of a segment header that is in use.
const HEADER_BYTES: u64 = 64;

/// The place and the kind of one corruption. Numbers wrap around.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Corruption {
    bucket: u16,
    /// Whether the header of a segment is hit instead of a frame.
    is_header: bool,
    /// The header or frame, counted backwards from the last one that may be hit.
    back: u64,
    /// The offset in the header or frame.
    byte: u64,
    kind: CorruptionKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum CorruptionKind {
    FlippedBit,
    /// A sector holds zeros, as after a lost write.
    Zeros,
    /// A sector holds the bytes of the same sector of another segment, as after a misdirected write.
    ForeignSector,
}

/// A header or frame that has been corrupted.
#[derive(Debug)]
pub struct CorruptBytes {
    /// The bucket of the segment.
    pub bucket: u16,
    /// The ids of the frame's events.
    pub events: Vec<u128>,
    host: SimHost,
    path: PathBuf,
    offset: u64,
    original: Vec<u8>,
    corrupt: Vec<u8>,
}

impl CorruptBytes {
    /// Returns whether the corrupt bytes are still on the disk, or their repair is unfinished. A repair makes the first
    /// byte invalid before it begins, and restores that byte last.
    pub fn is_unrepaired(&self) -> bool {
        let now = read(&self.host, &self.path, self.offset, self.corrupt.len() as u64);
        let is_unfinished = now.first() != self.original.first()
            && [&self.corrupt, &self.original].iter().any(|it| it.get(1..) == now.get(1..));
        (self.offset == 0 || !is_compacted(&self.host, &self.path))
            && (now == self.corrupt || is_unfinished)
    }

    /// Puts the original bytes back, unless the server has replaced the corrupt ones.
    pub fn undo(&self) {
        if self.is_unrepaired() {
            self.host.overwrite(&self.path, self.offset, &self.original);
        }
    }
}

impl std::fmt::Display for CorruptBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} at {} on machine {}",
            self.path.display(),
            self.offset,
            self.host.config().host
        )
    }
}

impl Corruption {
    /// Corrupts the log of `host`, which is one of `machines`, as far as the module's invariants allow.
    pub fn inject(&self, host: &SimHost, machines: &[SimHost]) -> Vec<CorruptBytes> {
        let frames = self.candidates(host, machines);
        let back = usize::try_from(self.back).unwrap_or(0) % frames.len().max(1);
        let Some(target) = frames.iter().rev().nth(back) else { return Vec::new() };
        let (path, at) = (self.path(target.segment), target.offset + self.byte % target.len);
        let sector = at - at % SECTOR_BYTES;
        let other = self.path(if target.segment > 1 { target.segment - 1 } else { 2 });
        let (start, mut bytes) = match self.kind {
            CorruptionKind::FlippedBit => {
                (at, read(host, &path, at, 1).iter().map(|it| it ^ (1 << (at % 7))).collect())
            }
            CorruptionKind::Zeros => (sector, (0..SECTOR_BYTES).map(|_| 0).collect()),
            CorruptionKind::ForeignSector => {
                (sector, without_markers(read(host, &other, sector, SECTOR_BYTES)))
            }
        };
        if frames.last().is_some_and(|it| it.segment == target.segment) {
            bytes.iter_mut().filter(|it| **it == 0).for_each(|it| *it = 0x5a);
        }
        let corrupt_frame = |frame: &StoredFrame| {
            let (offset, original) = (frame.offset, read(host, &path, frame.offset, frame.len));
            let new_byte = |at: u64| bytes.get(usize::try_from(at.checked_sub(start)?).ok()?);
            let corrupt: Vec<u8> =
                (offset..).zip(&original).map(|(at, old)| *new_byte(at).unwrap_or(old)).collect();
            let copies =
                machines.iter().filter(|it| read(it, &path, offset, frame.len) == original);
            if corrupt == original || copies.count() < machines.len().min(2) {
                return None;
            }
            host.overwrite(&path, offset, &corrupt);
            host.trace_event("fault.corrupted", &[("segment", frame.segment), ("offset", offset)]);
            let (bucket, host, path) = (self.bucket, host.clone(), path.clone());
            let events = frame.events.iter().map(|it| it.id).collect();
            Some(CorruptBytes { bucket, events, host, path, offset, original, corrupt })
        };
        frames.iter().filter(|it| it.segment == target.segment).filter_map(corrupt_frame).collect()
    }

    /// Returns the intact frames that may be hit, in log order. A header is returned as a frame without events.
    fn candidates(&self, host: &SimHost, machines: &[SimHost]) -> Vec<StoredFrame> {
        let files = DurableFiles::new(host, DIR, self.bucket);
        let exists = |path: PathBuf| host.read_durable(path, 0, &mut []).is_some();
        let mut frames = Vec::new();
        for segment in (1..).take_while(|it| exists(self.path(*it))) {
            let reader = LogReader::at_segment(self.bucket, &files, segment);
            let is_plain = !is_compacted(host, &self.path(segment));
            let Some(mut reader) = reader.filter(|_| is_plain) else { continue };
            while let Some(frame) =
                reader.next_frame(&files).ok().filter(|it| it.segment == segment)
            {
                frames.push((reader.position().1, frame));
            }
        }
        let mut committed = [0; 8];
        if let Some((_, last)) = frames.last() {
            host.read_durable(
                self.path(last.segment),
                last.offset + COMMIT_HINT_OFFSET,
                &mut committed,
            );
        }
        let notes = frames.iter().filter(|it| it.1.is_note).flat_map(|it| &it.1.events);
        let erasures = notes.filter_map(removals::parse).filter(|it| it.effect == Effect::Erase);
        let erased: BTreeSet<_> = erasures.flat_map(|it| it.targets).collect();
        let is_due =
            |it: &SeenEvent| !it.is_erased && erased.contains(&(it.partition, it.sequence));
        frames.retain(|(index, frame)| {
            let path = self.path(frame.segment);
            // Corruption cannot be undone in a frame that a redaction may have read, and is about to overwrite.
            let is_at_rest = || {
                exists(path.with_extension("idx"))
                    && !exists(path.with_file_name("redaction"))
                    && !frame.events.iter().any(is_due)
            };
            *index < u64::from_le_bytes(committed)
                && (machines.len() > 1 || !self.is_header && !frame.is_note && is_at_rest())
        });
        if self.is_header {
            frames.dedup_by_key(|it| it.1.segment);
            for (_, frame) in &mut frames {
                (frame.offset, frame.len, frame.events) = (0, HEADER_BYTES, Vec::new());
            }
        }
        frames.into_iter().map(|it| it.1).collect()
    }

    fn path(&self, segment: u64) -> PathBuf {
        format!("{DIR}/buckets/{:05}/{}", self.bucket, segment_name(segment)).into()
    }
}

/// Generates corruption for the time when the logs have data. In a cluster it hits most nodes,
/// usually while all are stopped, and some writes of index files and checkpoints are lost or misdirected.
pub fn plan(rng: &mut Prng, nodes: u8, buckets: u16, faults_ms: u64) -> Vec<ScheduledAct> {
    use CorruptionKind::{FlippedBit, ForeignSector, Zeros};
    let mut acts = Vec::new();
    let mut add = |at_ms, act| acts.push(ScheduledAct { at_ms, act });
    let stop_ms =
        (nodes > 1 && rng.chance(3, 4)).then(|| rng.between(faults_ms / 2, faults_ms * 7 / 8));
    let header_quarters = if nodes > 1 { pick(rng, &[0, 1, 2, 4]) } else { 0 };
    let (down_ms, has_bad_writes) = (600, nodes > 1 && rng.chance(1, 3));
    for node in 0..nodes {
        if let Some(at_ms) = stop_ms {
            let stops = [
                Act::Stop { node, down_ms },
                Act::Kill { node, down_ms },
                Act::Power { node, down_ms },
            ];
            add(at_ms, pick(rng, &stops));
        }
        let count = if nodes > 1 { pick(rng, &[0, 1, 1, 1, 2, 3]) } else { 4 };
        for bucket in (0..count).flat_map(|_| 0..buckets) {
            let [back, byte] = [4, 64].map(|near| {
                let bound = pick(rng, &[near, 1 << 16]);
                rng.below(bound)
            });
            let is_header = rng.below(4) < header_quarters;
            let kind = pick(rng, &[FlippedBit, FlippedBit, Zeros, ForeignSector]);
            let at_ms = stop_ms.map_or_else(
                || rng.between(faults_ms / 4, faults_ms * 7 / 8),
                |it| it + down_ms - 50,
            );
            add(
                at_ms,
                Act::Corrupt { node, what: Corruption { bucket, is_header, back, byte, kind } },
            );
        }
        if has_bad_writes {
            let how = pick(rng, &[DiskFailure::LostWrite, DiskFailure::MisdirectedWrite]);
            let suffix = pick(rng, &[".idx.tmp", ".idx.tmp", ".sdx.tmp", ".ckp"]).to_owned();
            add(rng.below(faults_ms), Act::Fail { node, how, suffix, after: rng.below(4) });
        }
    }
    acts
}

/// Changes the repeated words by which [erased content is found](crate::oracle::erased), because no erasure can reach a
/// copy that the disk has made.
fn without_markers(mut sector: Vec<u8>) -> Vec<u8> {
    let mut previous = [0; 8];
    for (number, word) in (1_u8..).zip(sector.as_chunks_mut::<8>().0) {
        if std::mem::replace(&mut previous, *word) == *word && *word != [0; 8] {
            word[0] ^= number;
        }
    }
    sector
}

fn is_compacted(host: &SimHost, path: &Path) -> bool {
    read(host, path, 0, 8) == compacted::MAGIC
}

/// Reads durable bytes, with zeros for those that do not exist.
fn read(host: &SimHost, path: &Path, offset: u64, len: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    host.read_durable(path, offset, &mut bytes);
    bytes
}
