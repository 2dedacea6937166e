//! Parses the files of a [`Directory`] as specified in `formats.md`, without using the store's code.

use super::directory::{
    Directory, PAGE, bucket_file, clamped_slice, read_le, segment_file, to_u64, used_len, write_at,
};
use crate::history::SeenEvent;
use crate::reader::LogReader;
use crate::roles::files::decode;

pub(super) const FRAME_HEADER: u64 = 64;

/// A valid frame of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) body_len: u64,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) kind: u64,
    pub(super) mask: u64,
    pub(super) commit_hint: u64,
    pub(super) header_crc: u64,
    /// Notes if `is_note` is set.
    pub(super) events: Vec<SeenEvent>,
    pub(super) is_note: bool,
}

impl Frame {
    pub(super) fn end(&self) -> u64 {
        self.offset + self.len
    }

    /// Returns the partition and the first sequence, which are 0 in a frame without events.
    pub(super) fn position(&self) -> (u16, u64) {
        self.events.first().map_or((0, 0), |event| (event.partition, event.sequence))
    }
}

/// The valid frames of a bucket, up to the end of the log or the first corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) bucket: u16,
    pub(super) frames: Vec<Frame>,
}

impl Log {
    pub(super) fn read(directory: &Directory, bucket: u16) -> Self {
        let directory = &directory.decompressed();
        let (image, mut reader) = (directory.bucket_files(bucket), LogReader::new(bucket));
        let mut frames = Vec::new();
        while let Ok(stored) = reader.next_frame(&image) {
            let file = directory.bytes(&segment_file(bucket, stored.segment, "seg"));
            if stored.offset == PAGE && used_len(clamped_slice(file, 0, PAGE)) > 64 {
                break; // the rest of a segment header must be zero
            }
            let field = |at, len| read_le(file, stored.offset + at, len);
            frames.push(Frame {
                segment: stored.segment,
                offset: stored.offset,
                len: stored.len,
                body_len: field(12, 4),
                index: field(40, 8),
                term: field(48, 8),
                kind: field(62, 1),
                mask: field(61, 1),
                commit_hint: field(32, 8),
                header_crc: field(4, 4),
                events: stored.events,
                is_note: stored.is_note,
            });
        }
        Self { bucket, frames }
    }

    pub(super) fn read_all(directory: &Directory) -> Vec<Self> {
        let buckets = 0..ManifestSizes::read(directory).buckets;
        buckets.map(|bucket| Self::read(directory, bucket)).collect()
    }

    pub(super) fn segment(&self, segment: u64) -> &[Frame] {
        let start = self.frames.partition_point(|frame| frame.segment < segment);
        let end = self.frames.partition_point(|frame| frame.segment <= segment);
        self.frames.get(start..end).unwrap_or_default()
    }

    /// Returns whether `self` and `other` have the same frames, allowing additional redacted events in `self`.
    pub(super) fn is_later_copy_of(&self, other: &Self) -> bool {
        let headers = |log: &Self| -> Vec<_> {
            log.frames.iter().map(|it| (it.segment, it.offset, it.header_crc)).collect()
        };
        headers(self) == headers(other)
            && self.events().zip(other.events()).all(|(one, other)| one.is_later_copy_of(other))
    }

    pub(super) fn last_segment(&self) -> u64 {
        self.frames.last().map_or(0, |frame| frame.segment)
    }

    pub(super) fn last_index(&self) -> u64 {
        self.frames.last().map_or(1, |frame| frame.index)
    }

    /// Returns all events in the log, including notes (internal log records).
    pub(super) fn events(&self) -> impl Iterator<Item = &SeenEvent> {
        self.frames.iter().flat_map(|frame| &frame.events)
    }

    pub(super) fn visible_events(&self) -> impl Iterator<Item = &SeenEvent> {
        self.frames.iter().filter(|frame| !frame.is_note).flat_map(|frame| &frame.events)
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = &SeenEvent> {
        self.frames.iter().filter(|frame| frame.is_note).flat_map(|frame| &frame.events)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ManifestSizes {
    pub(super) partitions: u16,
    pub(super) buckets: u16,
    pub(super) segment_bytes: u64,
}

impl ManifestSizes {
    pub(super) fn read(directory: &Directory) -> Self {
        Self {
            partitions: manifest_value(directory, "partition_count").unwrap_or(0),
            buckets: manifest_value(directory, "bucket_count").unwrap_or(0),
            segment_bytes: manifest_value(directory, "segment_size_bytes").unwrap_or(0),
        }
    }
}

pub(super) fn manifest_value<T: std::str::FromStr>(directory: &Directory, key: &str) -> Option<T> {
    decode(directory.bytes("manifest"))?.get(key)?.parse().ok()
}

/// Returns the segment and offset that the file `ends` records for a bucket.
pub(super) fn recorded_end(directory: &Directory, bucket: u16) -> Option<(u64, u64)> {
    let values = decode(directory.bytes("ends"))?;
    let mut numbers = values.get(format!("bucket.{bucket}").as_str())?.split(' ');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// The contents of a bucket's state file. The file has two slots, and this is the newest slot with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StateSlot {
    /// Whether the replica has lost its record of Raft votes or is being repaired.
    pub(super) is_suspended: bool,
    pub(super) durable_index: u64,
    pub(super) replica: u64,
    pub(super) members_index: u64,
    pub(super) voters: Vec<u64>,
    /// The previous voters, if the latest membership change may still be uncommitted.
    pub(super) earlier_voters: Vec<u64>,
    pub(super) has_learners: bool,
}

impl StateSlot {
    pub(super) fn read(directory: &Directory, bucket: u16) -> Option<Self> {
        let slots = state_slots(directory, bucket).filter(|slot| is_valid_slot(slot));
        let slot = slots.max_by_key(|slot| read_le(slot, 16, 8))?;
        let (voters, earlier) = (read_le(slot, 104, 1), read_le(slot, 105, 1));
        let id = |nth| read_le(slot, 112 + 8 * nth, 8);
        Some(Self {
            is_suspended: read_le(slot, 14, 2) & 3 != 0,
            durable_index: read_le(slot, 40, 8),
            replica: read_le(slot, 48, 8),
            members_index: read_le(slot, 72, 8),
            voters: (0..voters).map(id).collect(),
            earlier_voters: (voters..voters + earlier).map(id).collect(),
            has_learners: read_le(slot, 106, 2) != 0,
        })
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let own = [self.replica];
        self.voters == own && (self.earlier_voters.is_empty() || self.earlier_voters == own)
    }

    pub(super) fn is_sole_replica(&self) -> bool {
        self.is_sole_voter() && !self.has_learners
    }
}

pub(super) fn state_slots(directory: &Directory, bucket: u16) -> impl Iterator<Item = &[u8]> {
    directory.bytes(&bucket_file(bucket, "state")).chunks(4_096).take(2)
}

pub(super) fn is_valid_slot(slot: &[u8]) -> bool {
    slot.starts_with(b"SIERSTAT") && ends_in_checksum(slot, PAGE)
}

/// Returns whether the last four of the first `len` bytes are the CRC-32C of the preceding bytes.
fn ends_in_checksum(bytes: &[u8], len: u64) -> bool {
    let actual = crc32c::crc32c(clamped_slice(bytes, 0, len - 4));
    to_u64(bytes.len()) >= len && read_le(bytes, len - 4, 4) == u64::from(actual)
}

/// The valid records of a checkpoint file.
#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    /// The highest log index in a sync marker, or 0.
    pub(super) synced_index: u64,
    /// The segment offset up to which the checkpoint's index deltas cover the frames, or 0 if it has no deltas.
    pub(super) covered: u64,
}

impl Checkpoint {
    pub(super) fn read(directory: &Directory, bucket: u16, segment: u64) -> Self {
        let name = segment_file(bucket, segment, "ckp");
        let (bytes, mut found) = (directory.bytes(&name), Self::default());
        let has_header =
            ends_in_checksum(bytes, 64) && used_len(clamped_slice(bytes, 0, PAGE)) <= 64;
        if directory.unreadable.contains_key(&name) || !has_header {
            return found;
        }
        let markers = clamped_slice(bytes, PAGE, PAGE).chunks(32);
        for marker in markers.filter(|it| ends_in_checksum(it, 32)) {
            found.synced_index = found.synced_index.max(read_le(marker, 0, 8));
        }
        let mut offset = 2 * PAGE;
        loop {
            let len = 28 + read_le(bytes, offset, 4);
            let delta = clamped_slice(bytes, offset, len);
            let covered = [clamped_slice(delta, 0, 4), clamped_slice(delta, 8, len)].concat();
            let actual = crc32c::crc32c(&covered);
            if to_u64(delta.len()) < len || read_le(delta, 4, 4) != u64::from(actual) {
                return found;
            }
            found.covered = 8 * read_le(delta, 16, 4);
            offset += len;
        }
    }
}

/// Overwrites bytes in an unmasked frame, and recomputes the frame's checksums.
pub(super) fn forge_frame(copy: &mut Directory, bucket: u16, frame: &Frame, at: u64, new: &[u8]) {
    copy.remove(|name| name == segment_file(bucket, frame.segment, "ckp"));
    copy.edit(&segment_file(bucket, frame.segment, "seg"), |file| {
        write_at(file, frame.offset + at, new);
        let body = crc32c::crc32c(clamped_slice(file, frame.offset + FRAME_HEADER, frame.body_len));
        write_at(file, frame.offset + 8, &body.to_le_bytes());
        let header = crc32c::crc32c(clamped_slice(file, frame.offset + 8, FRAME_HEADER - 8));
        write_at(file, frame.offset + 4, &header.to_le_bytes());
    });
}

/// Flips the lowest bit of the byte at offset `at` in a segment header, and recomputes the header's checksum.
pub(super) fn forge_header(directory: &mut Directory, bucket: u16, segment: u64, at: u64) {
    directory.edit(&segment_file(bucket, segment, "seg"), |file| {
        flip_bit(file, at, 0);
        let checksum = crc32c::crc32c(clamped_slice(file, 0, 60));
        write_at(file, 60, &checksum.to_le_bytes());
    });
}

pub(super) fn flip_bit(bytes: &mut [u8], at: u64, bit: u64) {
    let flipped = (read_le(bytes, at, 1) ^ (1 << bit)).to_le_bytes();
    write_at(bytes, at, clamped_slice(&flipped, 0, 1));
}

pub(super) fn has_removals(directory: &Directory) -> bool {
    manifest_value::<String>(directory, "requires")
        .is_some_and(|it| it.contains("redaction") || it.contains("trim"))
}

/// Returns the manifest without the flags that tell whether the pointers are complete, which a repair changes.
pub(super) fn without_pointer_state(directory: &Directory) -> Option<impl PartialEq + use<>> {
    let mut manifest = decode(directory.bytes("manifest"))?;
    let flags = manifest.remove("requires")?;
    let flags =
        flags.split_whitespace().filter(|it| !matches!(*it, "unique-ids" | "lost-pointers"));
    Some((manifest, Vec::from_iter(flags.map(str::to_owned))))
}
