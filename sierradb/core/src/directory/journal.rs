//! The file `redaction`, which lists the overwrites in progress in one segment of a bucket.
//!
//! A frame that a crash leaves half overwritten looks corrupt. Startup therefore repeats the listed writes before it reads
//! the log, and tools that must not write apply them in memory.
//!
//! The file has the magic `SIERRRD1`, varints, and a CRC-32C of both. The varints are the segment number, and for each
//! frame its offset, its length and the number of its patches. Each patch has its start in the body, its length, and the
//! length and the bytes of its pattern.
//!
//! # Invariants
//! - The file is durable before the first overwrite, and is removed only after the segment is synced.
//! - A frame is patched only if the result passes its checksums, so a stale file does no harm.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File, Io};

use crate::base::limits::{MAX_JOURNAL_BYTES, MAX_SEGMENT_NUMBER, MAX_SEGMENT_SIZE_BYTES};
use crate::base::{envelope, text_file, varint};
use crate::segment::frame::FRAME_HEADER_LEN;
use crate::segment::patch::{FramePatch, Patch};
use crate::segment::tolerant_read::OnUnreadable;

pub(crate) const JOURNAL_NAME: &str = "redaction";

pub(crate) const MAGIC: [u8; 8] = *b"SIERRRD1";

/// The redaction journal: the frame patches that are being written to one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Journal {
    pub(crate) segment: u64,
    /// The patches, sorted by frame offset.
    pub(crate) frames: Vec<FramePatch>,
}

impl Journal {
    pub(crate) fn encode(&self) -> Bytes {
        envelope::encode(MAGIC, |out| {
            varint::put(out, self.segment);
            for FramePatch { place, patches } in &self.frames {
                for number in [place.start, place.end - place.start, patches.len() as u64] {
                    varint::put(out, number);
                }
                for Patch { start, len, pattern } in patches {
                    for number in [*start, *len, pattern.len()] {
                        varint::put(out, number as u64);
                    }
                    out.extend_from_slice(pattern);
                }
            }
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut envelope::decode(MAGIC, bytes)?;
        let segment = varint::take(rest).filter(|it| (1..=MAX_SEGMENT_NUMBER).contains(it))?;
        let number =
            |rest: &mut &[u8]| varint::take(rest).filter(|it| *it <= MAX_SEGMENT_SIZE_BYTES);
        let size = |rest: &mut &[u8]| usize::try_from(number(rest)?).ok();
        let mut frames: Vec<FramePatch> = Vec::new();
        while !rest.is_empty() {
            let offset =
                number(rest).filter(|it| frames.last().is_none_or(|last| last.place.end <= *it))?;
            let (frame_len, mut patches) = (size(rest)?, Vec::new());
            for _ in 0..number(rest)? {
                let (start, len, pattern_len) = (size(rest)?, size(rest)?, size(rest)?);
                if pattern_len == 0 || FRAME_HEADER_LEN + start + len > frame_len {
                    return None;
                }
                patches.push(Patch { start, len, pattern: rest.split_off(..pattern_len)?.into() });
            }
            frames.push(FramePatch { place: offset..offset + frame_len as u64, patches });
        }
        Some(Self { segment, frames })
    }

    /// Reads the redaction journal of the bucket in `dir`. Returns `None` if it is absent or corrupt.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn load(
        io: &Io,
        dir: &Path,
        unreadable: OnUnreadable,
    ) -> Result<Option<Self>, DiskError> {
        match text_file::read(io, dir, JOURNAL_NAME, MAX_JOURNAL_BYTES).await {
            Err(error) if error.is_unreadable() && unreadable == OnUnreadable::Corrupt => Ok(None),
            bytes => Ok(bytes?.and_then(|bytes| Self::decode(&bytes))),
        }
    }

    /// Returns the patches that produce a valid frame when applied to `file`.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn valid_patches(
        self,
        file: &dyn File,
        unreadable: OnUnreadable,
    ) -> Result<Vec<FramePatch>, DiskError> {
        let (file_len, mut fitting) = (file.len().await?, Vec::new());
        for frame in self.frames {
            let len =
                usize::try_from(frame.place.end.min(file_len).saturating_sub(frame.place.start));
            match file.read_at(BytesMut::zeroed(len.unwrap_or(0)), frame.place.start).await {
                (_, Err(error)) if !error.is_unreadable() || unreadable == OnUnreadable::Fail => {
                    return Err(error);
                }
                (stored, Ok(_)) if frame.yields_valid_frame(&stored) => fitting.push(frame),
                _ => {}
            }
        }
        Ok(fitting)
    }
}
