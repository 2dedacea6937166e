//! Repairs a log in place after recovery has stopped at corruption, so that it again has exactly the entries that it had.
//!
//! That needs no leader, and discards no entry of which this replica has the last intact copy. The repair reads the log
//! from the corruption to its end, and fills each hole whose contents it can [prove](super::hole_proof). The bucket is
//! then reopened, and recovery alone decides whether the replica is sound.
//!
//! # Invariants
//! - Nothing is truncated.
//! - The first hole begins with an invalid magic until everything else is durable. After a crash, recovery therefore
//!   stops at the same position, and cannot take the rest of a half-filled hole for a torn write.
//! - So do the headers with which recovery would accept an index file or a checkpoint, and skip the first hole. The
//!   magics become valid in log order.
//! - Erased content does not stay. A tombstone comes after its events, so recovery has discarded any record that events
//!   in a hole were redacted, and the reopened bucket redacts them again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, OpenOptions, site};

use super::ReplicaLog;
use super::entry::decode_members;
use super::hole_proof::{EntrySource, LocalSegment, Patch, READ_AHEAD_BYTES, prove_filling};
use crate::base::stats::DamagedPlace;
use crate::cache::cached_file::read;
use crate::checkpoint::file::load_checkpoint;
use crate::directory::corrupt_copies::save_copy;
use crate::directory::overwrite::open_view;
use crate::directory::state_file::{LoadedState, StateFile};
use crate::index::lookup::corruption_file;
use crate::segment::compacted::expand;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::frame::{self, Frame};
use crate::segment::reader::{FrameReader, ScanError};
use crate::segment::tolerant_read::{OnUnreadable, PAGE_BYTES, UNREADABLE};

impl ReplicaLog {
    /// Repairs the corruption that recovery stopped at, and later corruption too, with entries from `source`. Returns
    /// `true` if the first corruption is durably repaired; the caller must then
    /// [reopen](crate::internal::Engine::reopen_replica) the bucket. No write request may have been queued.
    ///
    /// # Errors
    /// Fails on a disk error. The repair can be repeated.
    pub async fn repair_holes(&self, source: &mut dyn EntrySource) -> Result<bool, DiskError> {
        if self.shared.bucket.segment_set.read().corruption.is_none() {
            return Ok(false);
        }
        let (mut position, data_end) = (self.write_position(), self.data_end().await?);
        let header = LocalSegment::open(self, position.header().number).await?.header().await?;
        let (anchors, mut withheld) = (self.recovery_anchors(position).await, Vec::new());
        loop {
            if !withheld.is_empty() || header == Some(*position.header()) {
                position = self.skip_intact(position).await?;
            }
            let filling = prove_filling(self, source, position, &withheld, data_end).await?;
            if self.shared.files.stop.is_cancelled() {
                return Ok(false);
            }
            let Some(filling) = filling else {
                if !withheld.is_empty()
                    && let Some(later) = self.later_segment(position, data_end.0).await?
                {
                    position = later;
                    continue;
                }
                break;
            };
            for patch in filling.patches {
                self.apply_patch(patch, &anchors, &mut withheld).await?;
            }
            position = filling.end;
        }
        if withheld.is_empty() {
            return Ok(false);
        }
        self.list_unfinished(&withheld).await;
        for magic in withheld {
            self.write_patch(magic).await?;
        }
        self.list_unfinished(&[]).await;
        Ok(true)
    }

    /// Saves the positions of `magics` with the known corrupt ones. After a kill, a magic may be valid only in the page
    /// cache, and startup syncs the listed segments. A disk without room for the list must not prevent the repair.
    async fn list_unfinished(&self, magics: &[Patch]) {
        let bucket = &self.shared.bucket;
        let mut places = bucket.segment_set.corruptions.locations();
        for &Patch { segment, offset, .. } in magics {
            if places.iter().all(|it| it.segment != segment) {
                let cause = "a repair was interrupted".to_owned();
                places.insert(0, DamagedPlace { segment, offset, cause });
            }
        }
        if let Err(error) =
            corruption_file::store(&bucket.io, &self.shared.files.dir, &places).await
        {
            tracing::warn!(bucket = bucket.id, %error, "failed to save the list of corrupt ranges; the repair continues. Check the disk");
        }
    }

    /// Returns the segment and offset of each header against which recovery verifies the checkpoint or the index file
    /// of the segment at `position`.
    async fn recovery_anchors(&self, position: ActiveSegment) -> Vec<(u64, u64)> {
        let (bucket, header) = (&self.shared.bucket, position.header());
        let hash_seed = bucket.segment_set.hash_seed();
        let end = load_checkpoint(&bucket.io, &self.shared.files.dir, header, hash_seed).await.end;
        let frames = end.into_iter().flat_map(|it| [it.last_frame_offset, it.end_offset]);
        frames.map(|offset| (header.number, offset)).chain([(header.number + 1, 0)]).collect()
    }

    pub(super) fn write_position(&self) -> ActiveSegment {
        self.shared.lock().end
    }

    /// Returns the segment and the offset from which the files have only zeros, or corrupt headers of empty segments.
    async fn data_end(&self) -> Result<(u64, u64), DiskError> {
        let entries = self.shared.bucket.io.disk().list(&self.shared.files.dir).await?;
        for entry in entries.iter().rev() {
            let Some((SegmentFile::Log, number)) = SegmentFile::parse(&entry.name) else {
                continue;
            };
            let mut segment = LocalSegment::open(self, number).await?;
            let Some(file) = &segment.file else { continue };
            let mut end = file.len().await?;
            while end > 0 {
                let start = end.saturating_sub(READ_AHEAD_BYTES as u64);
                let bytes = segment.read(start, usize::try_from(end - start).unwrap_or(0)).await?;
                // Most of these bytes are preallocated zeros, for which a comparison is faster than a search.
                if bytes != vec![0_u8; bytes.len()]
                    && let Some(last) = bytes.iter().rposition(|byte| *byte != 0)
                {
                    let used = start + last as u64 + 1;
                    if used <= FIRST_FRAME_OFFSET && segment.header().await?.is_none() {
                        break;
                    }
                    return Ok((number, used));
                }
                end = start;
            }
        }
        Ok((0, 0))
    }

    /// Follows the log from `position`, and returns the first position at which it does not continue.
    async fn skip_intact(&self, mut position: ActiveSegment) -> Result<ActiveSegment, DiskError> {
        let mut segment = LocalSegment::open(self, position.header().number).await?;
        while let Some(file) = segment.file.clone() {
            let reader = FrameReader::open(file, position).await?;
            let mut reader = reader.on_unreadable(OnUnreadable::Corrupt);
            while !self.shared.files.stop.is_cancelled() {
                match reader.next().await {
                    Ok(Some(frame)) => self.save_change(&frame).await?,
                    Err(ScanError::Disk(error)) if !error.is_unreadable() => return Err(error),
                    Ok(None) | Err(_) => break,
                }
            }
            position = *reader.segment();
            let next = position.roll().next_header();
            segment = LocalSegment::open(self, next.number).await?;
            if segment.header().await? != Some(next) {
                break;
            }
            position = ActiveSegment::new(next);
        }
        Ok(position)
    }

    /// Returns the start of the first segment after `position`, up to `last`, that has an intact header.
    async fn later_segment(
        &self,
        position: ActiveSegment,
        last: u64,
    ) -> Result<Option<ActiveSegment>, DiskError> {
        let own = position.header();
        for number in own.number + 1..=last {
            let header = LocalSegment::open(self, number).await?.header().await?;
            if let Some(header) = header.filter(|it| (it.group, it.number) == (own.group, number)) {
                return Ok(Some(ActiveSegment::new(header)));
            }
        }
        Ok(None)
    }

    /// Saves a membership change that the state file lacks. Release 0.7.0 reverts the last change when it starts on a
    /// log that is corrupt before it.
    async fn save_change(&self, frame: &Frame) -> Result<(), DiskError> {
        if frame.header.kind.has_events() {
            return Ok(());
        }
        let mut stored = Vec::new();
        frame.put_stored(&mut stored);
        let Some((members, _)) = decode_members(&stored) else { return Ok(()) };
        let (io, dir) = (&self.shared.bucket.io, &self.shared.files.dir);
        match StateFile::read(io, dir, OnUnreadable::Fail).await? {
            LoadedState::State(state) if state.members.index < members.index => {
                let mut slots = StateFile::open(io, dir, state).await?;
                slots.save_both_slots(|state| state.begin_change(members)).await
            }
            LoadedState::Unreadable(error) => Err(error),
            LoadedState::State(_) | LoadedState::Nothing | LoadedState::BothCorrupt => Ok(()),
        }
    }

    /// Saves the corrupt bytes and replaces them. The first byte of the first patch, and the bytes at `anchors`, go to
    /// `withheld` instead.
    async fn apply_patch(
        &self,
        mut patch: Patch,
        anchors: &[(u64, u64)],
        withheld: &mut Vec<Patch>,
    ) -> Result<(), DiskError> {
        let (bucket, dir) = (&self.shared.bucket, &self.shared.files.dir);
        let (segment, offset, len) = (patch.segment, patch.offset, patch.bytes.len() as u64);
        let frames: Vec<Frame> = frame::decode_all(&Bytes::from(patch.bytes.clone())).collect();
        for frame in frames {
            self.save_change(&frame).await?;
        }
        let file = LocalSegment::open(self, segment).await?.file.map(|it| it as Arc<dyn File>);
        if let Some(file) = &file {
            save_copy(&bucket.io, dir, segment, file, offset..offset + len).await?;
        }
        let anchors = anchors.iter().filter(|it| it.0 == segment).map(|it| it.1);
        let magics: BTreeSet<u64> = anchors.chain(withheld.is_empty().then_some(offset)).collect();
        for &at in magics.range(offset..) {
            let index = usize::try_from(at - offset).unwrap_or(usize::MAX);
            let Some(byte) = patch.bytes.get_mut(index) else { break };
            withheld.push(Patch::new(segment, at, vec![std::mem::replace(byte, UNREADABLE)]));
            let is_writable = match &file {
                Some(file) => is_readable(file.as_ref(), at).await?,
                None => true,
            };
            if is_writable {
                self.write_patch(Patch::new(segment, at, vec![UNREADABLE])).await?;
            }
        }
        self.write_patch(patch).await?;
        tracing::warn!(
            bucket = bucket.id,
            segment,
            offset,
            len,
            "repaired a corrupt range of the log; no events were lost, but this disk may be failing"
        );
        Ok(())
    }

    /// Writes a patch durably, and creates its file if that is missing.
    async fn write_patch(&self, patch: Patch) -> Result<(), DiskError> {
        let (io, dir) = (&self.shared.bucket.io, &self.shared.files.dir);
        let Patch { segment, offset, mut bytes, ends_segment } = patch;
        let path = dir.join(SegmentFile::Log.name(segment));
        let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
        let file = open_view(io, dir, segment, file, OnUnreadable::Corrupt).await?;
        expand(io, dir, segment, &file).await?;
        let (len, end) = (file.len().await?, offset + bytes.len() as u64);
        // An unreadable page can only be written as a whole. Only the last frame of a segment can end in one.
        if ends_segment && !is_readable(file.as_ref(), end - 1).await? {
            let padded = end.next_multiple_of(PAGE_BYTES) - offset;
            bytes.resize(usize::try_from(padded).unwrap_or(bytes.len()), 0);
        }
        let is_too_long = offset + bytes.len() as u64 > len.max(end);
        file.write_all_at(vec![bytes.into()], offset).await?;
        io.mark(site!("log.patched"));
        if is_too_long {
            file.set_len(len.max(end)).await?;
        }
        file.sync_data().await?;
        io.disk().sync_dir(dir).await
    }
}

async fn is_readable(file: &dyn File, offset: u64) -> Result<bool, DiskError> {
    match read(file, offset, 1).await {
        Err(error) if error.is_unreadable() => Ok(false),
        outcome => outcome.map(|_| true),
    }
}
