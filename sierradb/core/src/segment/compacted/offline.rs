//! Compacts the full segments that a backup, restore or repair writes, so that the copied log is no larger than the
//! original.
//!
//! A segment is compacted if it has a finally trimmed event or a quarter of filler, and if that frees an eighth of it.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{File, Io, OpenOptions};

use super::writer::{CompactError, Compactor, remove_temp_file};
use crate::base::limits::COMPACTION_SHARE_PERCENT;
use crate::segment::event_codec::{EventFlags, decode_events};
use crate::segment::frame::Frame;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RemovedContent {
    filler_bytes: u64,
    /// Whether the segment has a permanently trimmed event. Compaction may then pay off even if little content was
    /// removed, because the headers of such events compress well.
    pub(crate) has_trimmed: bool,
}

impl RemovedContent {
    /// Adds the redacted events of the next frame.
    pub(crate) fn add(&mut self, frame: &Frame) {
        let events = decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten());
        for event in events.filter(|it| it.flags.contains(EventFlags::REDACTED)) {
            self.filler_bytes += event.payload.len() as u64;
            self.has_trimmed |= event.flags.contains(EventFlags::COMPACTED);
        }
    }

    /// Returns whether this segment of `len` bytes has enough removed content that a server might have compacted it.
    pub(crate) fn is_worth_compacting(self, len: u64) -> bool {
        self.has_trimmed || 100 * self.filler_bytes >= COMPACTION_SHARE_PERCENT * len
    }
}

/// Durably compacts the uncompacted file `name` in `dir`, which contains all of segment `number`, unless that frees too
/// little space. Events are redacted as in [`Compactor::step`].
///
/// # Errors
/// Fails if the file is corrupt, or on a disk error. The file then still has all its frames.
pub(crate) async fn compact_file(
    io: &Io,
    dir: &Path,
    name: &str,
    number: u64,
    flags_of: impl Fn(u16, u64) -> EventFlags + Copy,
) -> Result<(), CompactError> {
    let file = io.disk().open(&dir.join(name), OpenOptions::READ).await?;
    // Accept savings of only half of `COMPACTION_SHARE_PERCENT`. A server compares that threshold with an estimate, so
    // it may have compacted the original segment for smaller actual savings.
    let len = file.len().await?;
    let max_len = len - (COMPACTION_SHARE_PERCENT * len).div_ceil(200);
    compact_within(io, dir, name, number, file, max_len, flags_of).await
}

/// Like [`compact_file`], but reads the segment from `source`, and keeps the result if it has at most `max_len` bytes.
///
/// # Errors
/// Fails like [`compact_file`].
pub(crate) async fn compact_within(
    io: &Io,
    dir: &Path,
    name: &str,
    number: u64,
    source: Arc<dyn File>,
    max_len: u64,
    flags_of: impl Fn(u16, u64) -> EventFlags + Copy,
) -> Result<(), CompactError> {
    let compacted = async {
        let mut compactor = Compactor::begin(io, dir, number, source).await?;
        while !compactor.step(flags_of).await? {}
        let replacement = compactor.finish();
        if replacement.stored_len() <= max_len {
            replacement.install_as(name).await?;
        }
        Ok(())
    };
    let outcome = compacted.await;
    remove_temp_file(io, dir, number).await?;
    outcome
}
