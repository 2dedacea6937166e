//! The keys that a catalog of format 3 or 4 has in addition, and the names of the objects that they list.
//!
//! | Key | Value |
//! |---|---|
//! | `epoch` | the number of the run that wrote the catalog |
//! | `write` | a random number, so that no two writes have the same content and entity tag |
//! | `pieces.<bucket>.<segment>` | for each piece in order: epoch, id, bytes of frames, bytes of the object, CRC-32C of the object |
//! | `list` | only in format 4; the epoch, id and CRC-32C of a [piece list](super::piece_list) |
//!
//! A piece is the object `buckets/<bucket>/<segment>-<epoch>-<id>.seg`, in the format of a compacted segment. The
//! copies of a piece list are `buckets/lists/<copy>-<epoch>-<id>.list`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::backup::catalog::{join_numbers, parse_field, parse_numbers};
use crate::base::knobs::PIECE_BYTES;
use crate::segment::file::FIRST_FRAME_OFFSET;

pub(super) const BUCKETS: &str = "buckets/";

/// A bucket id and a segment number.
pub(in crate::backup) type SegmentId = (u16, u64);

/// One immutable object with consecutive frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) epoch: u64,
    pub(super) id: u64,
    pub(super) len: u64,
    pub(super) stored_len: u64,
    pub(super) checksum: u32,
}

/// The pieces of all segments, and the epoch of the run that lists them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::backup) struct Pieces {
    pub(super) epoch: u64,
    /// All segments, once those of `list` have been added.
    pub(super) segments: Segments,
    pub(super) list: Option<PieceList>,
}

pub(super) type Segments = BTreeMap<SegmentId, Vec<Piece>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PieceList {
    pub(super) name: ListName,
    /// Empty until the list has been downloaded.
    pub(super) segments: Arc<Segments>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListName {
    pub(super) epoch: u64,
    pub(super) id: u64,
    pub(super) checksum: u32,
}

impl ListName {
    pub(super) fn keys(self) -> [String; 2] {
        [0, 1].map(|copy| format!("{BUCKETS}lists/{copy}-{}-{:016x}.list", self.epoch, self.id))
    }
}

impl Piece {
    /// Returns whether the piece may still be merged with later ones.
    pub(super) fn is_small(&self) -> bool {
        self.len < small_piece_bytes()
    }

    pub(super) fn matches(&self, object: &[u8]) -> bool {
        (object.len() as u64, crc32c::crc32c(object)) == (self.stored_len, self.checksum)
    }

    pub(super) fn key(&self, (bucket_id, number): SegmentId) -> String {
        format!("{}{number:010}-{}-{:016x}.seg", bucket_folder(bucket_id), self.epoch, self.id)
    }
}

impl Pieces {
    pub(super) fn keys(&self) -> BTreeSet<String> {
        let segments = self.segments.iter();
        let pieces = segments.flat_map(|(segment, all)| all.iter().map(|it| it.key(*segment)));
        pieces.chain(self.list.iter().flat_map(|it| it.name.keys())).collect()
    }

    /// Returns the segments that the catalog must have itself, because the list lacks them or is outdated.
    pub(super) fn own(&self) -> impl Iterator<Item = (&SegmentId, &Vec<Piece>)> {
        let listed = |id| self.list.as_ref().and_then(|it| it.segments.get(id));
        self.segments.iter().filter(move |(id, pieces)| listed(*id) != Some(*pieces))
    }

    pub(in crate::backup) fn to_text(&self) -> String {
        let mut text = format!("epoch = {}\n", self.epoch);
        if let Some(ListName { epoch, id, checksum }) = self.list.as_ref().map(|it| it.name) {
            text += &format!("list = {epoch} {id} {checksum}\n");
        }
        text + &format_segments(self.own())
    }

    pub(in crate::backup) fn parse(fields: &BTreeMap<&str, &str>) -> Option<Self> {
        let mut list = None;
        if fields.contains_key("list") {
            let [epoch, id, checksum] = parse_numbers(fields, "list")?.try_into().ok()?;
            let name = ListName { epoch, id, checksum: checksum.try_into().ok()? };
            list = Some(PieceList { name, segments: Arc::default() });
        }
        let epoch = parse_field(fields, "epoch").filter(|it| *it < u64::MAX)?;
        Some(Self { epoch, segments: parse_segments(fields)?, list })
    }
}

pub(super) fn format_segments<'a>(
    segments: impl Iterator<Item = (&'a SegmentId, &'a Vec<Piece>)>,
) -> String {
    let mut text = String::new();
    for ((bucket_id, number), pieces) in segments {
        let fields = |it: &Piece| [it.epoch, it.id, it.len, it.stored_len, it.checksum.into()];
        let numbers: Vec<_> = pieces.iter().flat_map(fields).collect();
        text += &format!("pieces.{bucket_id}.{number} = {}\n", join_numbers(&numbers));
    }
    text
}

pub(super) fn parse_segments(fields: &BTreeMap<&str, &str>) -> Option<Segments> {
    let (size, mut segments) = (parse_field::<u64>(fields, "segment_size_bytes")?, Segments::new());
    for (key, name) in fields.keys().filter_map(|key| Some((key, key.strip_prefix("pieces.")?))) {
        let ((bucket_id, number), numbers) = (name.split_once('.')?, parse_numbers(fields, key)?);
        let (rows, []) = numbers.as_chunks() else { return None };
        let piece = |&[epoch, id, len, stored_len, checksum]: &[u64; 5]| {
            let checksum = checksum.try_into().ok()?;
            (len > 0).then_some(Piece { epoch, id, len, stored_len, checksum })
        };
        let pieces: Vec<_> = rows.iter().map(piece).collect::<Option<_>>()?;
        (segment_end(&pieces) <= size).then_some(())?;
        segments.insert((bucket_id.parse().ok()?, number.parse().ok()?), pieces);
    }
    Some(segments)
}

/// Returns the number of bytes of frames from which a piece is never merged.
pub(in crate::backup) fn small_piece_bytes() -> u64 {
    PIECE_BYTES.get() as u64 / 4
}

pub(super) fn bucket_folder(bucket_id: u16) -> String {
    format!("{BUCKETS}{bucket_id:05}/")
}

/// Returns the epoch in the key of a piece or a piece list, or `None` for any other key.
pub(super) fn parse_epoch(key: &str) -> Option<u64> {
    let parts: Vec<_> = key.strip_prefix(BUCKETS)?.split(['/', '-', '.']).collect();
    let [folder, number, epoch, id, suffix] = *parts else { return None };
    let lengths = [folder, number, id].map(str::len);
    let is_ours = matches!(
        (folder, lengths, suffix),
        (_, [5, 10, 16], "seg") | ("lists", [_, 1, 16], "list")
    );
    is_ours.then(|| epoch.parse().ok())?
}

/// Returns the offset at which a segment with these pieces ends.
pub(super) fn segment_end(pieces: &[Piece]) -> u64 {
    pieces.iter().fold(FIRST_FRAME_OFFSET, |end, it| end.saturating_add(it.len))
}

/// Pairs each piece of a segment with the offsets of its frames.
pub(super) fn with_offsets(pieces: Vec<Piece>) -> impl Iterator<Item = (Range<u64>, Piece)> {
    pieces.into_iter().scan(FIRST_FRAME_OFFSET, |end, piece| {
        *end += piece.len;
        Some((*end - piece.len..*end, piece))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_may_fill_a_segment_but_not_exceed_it() {
        for (row, is_valid) in [("1 2 61440 9 9", true), ("1 2 61448 9 9", false)] {
            let fields = [("segment_size_bytes", "65536"), ("epoch", "1"), ("pieces.0.1", row)];
            assert_eq!(Pieces::parse(&fields.into()).is_some(), is_valid, "{row}");
        }
    }
}
