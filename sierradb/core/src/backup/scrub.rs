//! Finds corruption in a backup's old segments during a backup run, and repairs it from the source database.
//!
//! A segment is a *suspect* if it is missing, is marked as corrupt, or differs in length from the catalog. Every run
//! verifies all suspects, and [re-reads](super::reread) some of the other segments.
//!
//! A repair writes a new file and renames it into place only once its last frame has the expected checksum. Until then
//! the segment stays marked, so every later run retries the repair and fails if it is still impossible.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::site;

use super::copy::{CopyEnd, SegmentSink, to_u64};
use super::error::BackupError;
use super::files::{ExpectedEnd, LogFiles, TOO_SHORT};
use super::objects::PieceWriter;
use super::origin::{LogPlace, Origin};
use super::rebuild::{PreferredSource, RebuiltSegment};
use super::report::{Corruption, Report};
use super::rewrite::compact_segment;
use super::run::BackupRun;
use crate::index::removed::RemovalState;
use crate::segment::file::ActiveSegment;
use crate::store::folders::create_dirs;

/// A segment to verify.
#[derive(Clone, Copy)]
pub(super) struct VerifyJob {
    /// The end of the log that the segment belongs to.
    pub(super) log: CopyEnd,
    pub(super) number: u64,
    pub(super) len: u64,
}

impl<O: Origin> BackupRun<'_, O> {
    /// Verifies the segments that are missing, marked or of the wrong length, and repairs the corrupt ones.
    pub(super) async fn repair_suspects(&mut self) -> Result<(), BackupError> {
        let mut jobs = Vec::new();
        self.has_new_suspects = false;
        for log in self.catalog.log_ends() {
            let end = log.position();
            let files = self.log_files(log);
            files.clean_up().await?;
            let listing = self.while_following(files.list()).await??;
            for number in 1..=log.last_segment() {
                let (len, expected) =
                    (listing.lengths.get(&number), self.catalog.segment_len(end.bucket_id, number));
                let is_right = |len| match number == end.segment {
                    true => len >= end.offset,
                    false => expected.is_none_or(|expected| len == expected),
                };
                let has_right_length = match len {
                    Some(len) => {
                        is_right(*len) || is_right(files.original_len(number, *len).await?)
                    }
                    None => false,
                };

                if !has_right_length || listing.marked.contains(&number) {
                    let len = *len.unwrap_or(&0);
                    jobs.push(VerifyJob { log, number, len });
                }
            }
        }
        self.verify_all(jobs).await
    }

    /// In object storage, verifies the piece list, and replaces it if a copy is corrupt.
    pub(super) async fn repair_piece_list(&mut self) -> Result<(), BackupError> {
        let Some(objects) = self.objects.clone() else { return Ok(()) };
        if let Some(fault) = self.while_following(objects.repair_list()).await?? {
            self.save_with_spare().await?;
            (self.on_report)(Report::Repaired(fault));
        }
        Ok(())
    }

    /// Verifies one segment of `log`, and repairs it if it is corrupt.
    pub(super) async fn verify_segment(
        &mut self,
        log: CopyEnd,
        number: u64,
    ) -> Result<(), BackupError> {
        let len = log.segment.header().segment_size_bytes;
        self.verify_all(vec![VerifyJob { log, number, len }]).await
    }

    async fn verify_all(&mut self, jobs: Vec<VerifyJob>) -> Result<(), BackupError> {
        if jobs.is_empty() {
            return Ok(());
        }
        let (mut bytes, total_bytes) = (0, jobs.iter().map(|job| job.len).sum());
        for job in jobs {
            self.verify(job, bytes, total_bytes).await?;
            bytes += job.len;
            if self.is_save_due() {
                self.save_catalog().await?;
            }
        }
        self.save_catalog().await
    }

    /// Verifies a segment, and repairs it if it is corrupt. If its header is corrupt, also verifies the previous
    /// segment to find where this segment begins. If the next segment's header is corrupt, also verifies that segment
    /// to confirm where this segment ends.
    pub(super) async fn verify(
        &mut self,
        mut job: VerifyJob,
        done_bytes: u64,
        total_bytes: u64,
    ) -> Result<(), BackupError> {
        // A continuous backup may have extended the log since the job was planned, and a repair must keep those frames.
        let current =
            self.catalog.log_ends().get(usize::from(job.log.position().bucket_id)).copied();
        job.log = current.unwrap_or(job.log);
        let files = self.log_files(job.log);
        let mut number = job.number;
        let mut start = loop {
            match files.segment_start(number).await? {
                Some(start) => break start,
                None => number -= 1, // the start of segment 1 is always known
            }
        };
        let mut read_bytes = 0;
        loop {
            let on_report = Arc::clone(&self.on_report);
            let on_read = &mut |bytes: &Bytes, _| {
                read_bytes += to_u64(bytes.len());
                let bytes = done_bytes + job.len.min(read_bytes);
                on_report(Report::Verifying { bytes, total_bytes });
            };
            let verified = files.verify(start, on_read).await?;
            let (mut end, goal) = (verified.end, verified.goal);
            let mut fault = verified.frame_fault.or(verified.header_fault);
            let place = LogPlace::end_of(&end);
            if fault.is_none() && goal.is_none() && self.origin_has_more(place).await? {
                fault = Some(files.corruption_at(number, place.offset, TOO_SHORT));
            }
            if let Some(fault) = fault {
                end = self.repair(&files, start, goal, fault).await?;
            }
            files.unmark_corrupt(number).await?;
            if number < job.log.last_segment() {
                self.catalog.set_segment_len(LogPlace::end_of(&end));
            }
            if number >= job.number && goal.is_some() {
                return Ok(());
            }
            (number, start) = (number + 1, ActiveSegment::new(end.roll().next_header()));
        }
    }

    /// Returns true if the source database's copy of the segment has, or may have, more frames after `place`.
    async fn origin_has_more(&mut self, place: LogPlace) -> Result<bool, BackupError> {
        match self.origin.frames(place).await {
            Ok(frames) => Ok(frames.segment == place.segment),
            Err(BackupError::NoFrame { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Rebuilds the corrupt segment that begins at `start`, reports the repair, and returns the segment's end position.
    /// Durable on return.
    async fn repair(
        &mut self,
        files: &LogFiles<'_>,
        start: ActiveSegment,
        goal: Option<ExpectedEnd>,
        fault: Corruption,
    ) -> Result<ActiveSegment, BackupError> {
        let (io, number) = (self.io, start.header().number);
        io.mark(site!("backup.segment_repaired"));
        let is_local = files.objects.is_none();
        if is_local {
            create_dirs(io, &files.dir).await?;
        }
        files.mark_corrupt(number).await?;
        let temporary = files.path(number).with_extension("tmp");
        let is_short = fault.cause == TOO_SHORT;
        let mut guide = if is_short { PreferredSource::Origin } else { PreferredSource::Mirror };
        let written = loop {
            let mut sink = match &files.objects {
                Some(objects) => SegmentSink::Pieces(PieceWriter::create(objects, *start.header())),
                None => {
                    io.remove_if_present(&temporary).await?;
                    SegmentSink::create_file(io, &temporary, *start.header()).await?
                }
            };
            match RebuiltSegment::write(files, &mut self.origin, start, goal, guide, &mut sink)
                .await
            {
                Err(BackupError::NoFrame { .. }) if guide == PreferredSource::Mirror => {
                    guide = PreferredSource::Origin
                }
                written => break written.map(|rebuilt| (rebuilt, sink)),
            }
        };
        let (RebuiltSegment { end, needs, waste, compacted_events, may_hold_erased }, sink) =
            match written {
                Ok(written) => written,
                Err(error) => {
                    if is_local {
                        io.remove_if_present(&temporary).await?;
                    }
                    let BackupError::NoFrame { cause, .. } = error else { return Err(error) };
                    let cause = format!(
                        "{fault}. The server cannot supply this data either ({cause}): keep this backup, and back up into a new directory"
                    );
                    return Err(BackupError::Damaged { dir: self.dir.to_owned(), cause });
                }
            };
        self.require_features(needs).await?;
        if may_hold_erased {
            self.catalog.set_all_unapplied(files.end.position().bucket_id);
            self.save_catalog().await?;
        }
        match sink {
            SegmentSink::Pieces(mut pieces) => {
                pieces.sync().await?;
                self.save_catalog().await?;
            }
            SegmentSink::File(mut file) => {
                file.sync().await?;
                io.disk().rename(&temporary, &files.path(number)).await?;
                io.disk().sync_dir(&files.dir).await?;
            }
        }
        let path = fault.path.clone();
        (self.on_report)(Report::Repaired(fault));
        if compacted_events > 0 {
            (self.on_report)(Report::FetchedWithoutContent { path, events: compacted_events });
        }
        if is_local
            && number < files.end.last_segment()
            && waste.is_worth_compacting(end.end().end_offset)
        {
            compact_segment(io, &files.dir, number, &RemovalState::default()).await?;
        }
        Ok(end)
    }
}
