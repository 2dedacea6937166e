//! Checks the files of one bucket in log order, and continues past corruption.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::{DiskError, File, Io, mutant};

use super::continuity::ContinuityCheck;
use super::indexes;
use super::report::{
    BucketReport, FindingLocation, Findings, LogEnding, PartitionReport, Problem, VerifyDepth,
    VerifyProgress,
};
use super::run::OnProgress;
use super::{removals, runs, state_slots};
use crate::base::limits::{MAX_FINDINGS, MAX_ROLLED_SEGMENTS};
use crate::checkpoint;
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::{SavedEnd, list_dir};
use crate::directory::manifest::Manifest;
use crate::directory::state_file::STATE_NAME;
use crate::index::removed::frames::has_redacted;
use crate::recovery::found_segments::{
    FoundSegment, OpenPurpose, TailContext, find_segments, load_orphan_checkpoint,
};
use crate::recovery::tail_scan::TailScan;
use crate::recovery::terms::BASE_INDEX;
use crate::recovery::verdict::{ResumePoint, TailVerdict};
use crate::segment::file::{ActiveSegment, LogEnd, SegmentHeader};
use crate::segment::reader::{FrameReader, ScanError};
use crate::segment::tolerant_read::OnUnreadable;

const PROGRESS_STEP: u64 = 16 << 20;

/// A range of consecutive valid frames. It is read again if the check needs several passes over the log.
struct FrameRange {
    number: u64,
    file: Arc<dyn File>,
    from: ActiveSegment,
    end_offset: u64,
}

/// The result of checking the end of a segment.
enum SegmentOutcome {
    /// The segment ended cleanly. The log continues from this position, or ends there.
    Next(LogEnd),
    /// Corruption extends to the end of the segment, so the next segment's header cannot be checked against it.
    Corrupt,
    /// The log ends here.
    Last(LogEnding),
}

pub(super) struct BucketCheck<'a> {
    io: &'a Io,
    dir: PathBuf,
    manifest: &'a Manifest,
    depth: VerifyDepth,
    findings: &'a mut Findings,
    continuity: ContinuityCheck,
    report: BucketReport,
    durable_index: u64,
    /// Whether the log is replicated on other nodes.
    is_replica: bool,
    /// The offset up to which a checkpoint covers the segment being checked.
    checkpointed: u64,
    /// The log index in the sync marker of the segment being checked.
    marked_index: Option<u64>,
    /// Whether the segment being read has a redacted event.
    is_redacted: bool,
    runs: Vec<FrameRange>,
    /// The log's end position as recorded in the file `ends`.
    noted: Option<SavedEnd>,
    /// The segment and offset after the last valid frame.
    reached: (u64, u64),
}

impl<'a> BucketCheck<'a> {
    pub(super) fn new(
        io: &'a Io,
        dir: &Path,
        manifest: &'a Manifest,
        bucket_id: u16,
        depth: VerifyDepth,
        findings: &'a mut Findings,
        budget: usize,
    ) -> Self {
        let report = BucketReport {
            bucket_id,
            segments: 0,
            frames: 0,
            events: 0,
            frame_bytes: 0,
            last_index: 1,
            ending: LogEnding::Clean,
        };
        Self {
            io,
            dir: bucket_dir(dir, bucket_id),
            manifest,
            depth,
            findings,
            continuity: ContinuityCheck::new(bucket_id, manifest, budget),
            report,
            durable_index: 0,
            is_replica: false,
            checkpointed: 0,
            marked_index: None,
            is_redacted: false,
            runs: Vec::new(),
            noted: None,
            reached: (0, 0),
        }
    }

    /// Sets the end position recorded in the file `ends`. A shorter log is reported as corrupt.
    pub(super) fn with_saved_end(self, noted: Option<SavedEnd>) -> Self {
        Self { noted, ..self }
    }

    pub(super) async fn run(
        mut self,
        on_progress: OnProgress<'_>,
    ) -> Result<(BucketReport, impl Iterator<Item = PartitionReport>), DiskError> {
        let state = state_slots::check(self.io, &self.dir, self.findings).await?;
        self.durable_index = state.as_ref().map_or(0, |state| state.durable_commit);
        self.is_replica = state.as_ref().is_some_and(|state| !state.is_sole_member());
        let first_number = state.map_or(1, |state| state.first_segment);
        let found = self.list_segments().await?;
        self.check_segments(&found, first_number, on_progress).await?;
        if !mutant!(self.io, verify_ignores_ends) {
            self.check_saved_end(&found);
        }
        if found.is_empty() && self.noted.is_none() && self.durable_index > BASE_INDEX {
            // The state file shows that the log had entries, so its segments are missing even though `ends` has no
            // record of them.
            self.findings
                .add_corruption(FindingLocation::segment(first_number), Problem::MissingSegment);
            self.set_ending(LogEnding::Damaged);
        }
        if self.depth != VerifyDepth::Quick {
            runs::check(self.io, &self.dir, &found, self.findings).await?;
            super::secondary::check(self.io, &self.dir, &found, self.findings).await?;
        }
        while self.continuity.end_pass(self.findings) {
            self.run_extra_pass(on_progress).await?;
        }
        let partition_count = self.manifest.partition_count;
        let (visible, hidden): (Vec<_>, Vec<_>) =
            self.continuity.into_partitions().partition(|it| it.partition_id < partition_count);
        let notes = hidden.iter().map(|partition| partition.events).sum();
        self.report.events = self.report.events.saturating_sub(notes);
        Ok((self.report, visible.into_iter()))
    }

    async fn list_segments(&mut self) -> Result<Vec<FoundSegment>, DiskError> {
        let entries = list_dir(self.io, &self.dir).await?;
        let list =
            find_segments(self.io, &self.dir, &entries, OpenPurpose::Check, OnUnreadable::Corrupt)
                .await?;
        if !list.is_empty() && entries.iter().all(|entry| entry.name != STATE_NAME) {
            self.findings.add_repairable(FindingLocation::BUCKET, Problem::MissingState);
        }
        removals::check(self.io, &self.dir, &entries, &list, self.findings).await?;
        Ok(list)
    }

    async fn check_segments(
        &mut self,
        found: &[FoundSegment],
        first_number: u64,
        on_progress: OnProgress<'_>,
    ) -> Result<(), DiskError> {
        let Manifest { segment_size_bytes, partition_count, .. } = *self.manifest;
        let group = self.report.bucket_id + 1;
        let first = SegmentHeader::first(group, segment_size_bytes, u32::from(partition_count));
        let mut expected = (first_number == first.number).then_some(first);
        let mut next_number = first_number;
        let mut left = found;
        while let Some((segment, later)) = left.split_first() {
            for missing in next_number..segment.number {
                self.findings
                    .add_corruption(FindingLocation::segment(missing), Problem::MissingSegment);
                self.report.ending = LogEnding::Damaged;
                expected = None;
            }
            (next_number, left) = (segment.number + 1, later);
            let Some(header) = self.check_header(segment, expected, later).await? else {
                return Ok(());
            };
            let step = self.check_segment(segment, header, later, on_progress).await?;
            match step {
                SegmentOutcome::Next(end) => {
                    expected = Some(ActiveSegment::resume(header, end).roll().next_header());
                }
                SegmentOutcome::Corrupt => {
                    self.report.ending = LogEnding::Damaged;
                    expected = None;
                }
                SegmentOutcome::Last(ending) => {
                    self.set_ending(ending);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reports corruption if the log is shorter than its saved end.
    fn check_saved_end(&mut self, found: &[FoundSegment]) {
        let Some(noted) = self.noted.filter(|noted| noted.place > self.reached) else { return };
        let (segment, _) = noted.place;
        // Ignore segment files after the recorded end, which may be preallocated and unused.
        let last = found.iter().map(|found| found.number).filter(|number| *number <= segment).max();
        for missing in (last.unwrap_or(0) + 1..=segment).take(MAX_FINDINGS) {
            self.findings
                .add_corruption(FindingLocation::segment(missing), Problem::MissingSegment);
        }
        let problem = Problem::Shortened { noted: noted.to_string() };
        self.findings.add_corruption(FindingLocation::BUCKET, problem);
        self.set_ending(LogEnding::Damaged);
    }

    /// Sets the log ending in the report, unless it already records a torn or corrupt ending.
    fn set_ending(&mut self, ending: LogEnding) {
        if self.report.ending == LogEnding::Clean {
            self.report.ending = ending;
        }
    }

    /// Checks a segment's header and returns it, or returns `expected` if the stored header is corrupt. Returns `None`
    /// if the log ends before this segment.
    async fn check_header(
        &mut self,
        segment: &FoundSegment,
        expected: Option<SegmentHeader>,
        later: &[FoundSegment],
    ) -> Result<Option<SegmentHeader>, DiskError> {
        let cause = match (&segment.header, expected) {
            (Ok(header), Some(expected)) => {
                self.compare_headers(header, &expected);
                return Ok(Some(*header));
            }
            (Ok(header), None) => return Ok(Some(*header)),
            (Err(error), _) => error.to_string(),
        };
        let before = expected.map(ActiveSegment::new).map(|segment| segment.end());
        let before =
            before.unwrap_or(LogEnd { next_index: 0, last_term: 0, chain: 0, end_offset: 0 });
        let start = LogEnd { end_offset: 0, ..before };
        if let Some(expected) = expected {
            let (io, manifest, bucket_id) = (self.io, self.manifest, self.report.bucket_id);
            let (number, index) = (segment.number, expected.first_index);
            let (_, durable_index) =
                load_orphan_checkpoint(io, &self.dir, bucket_id, manifest, number, index).await;
            self.durable_index = self.durable_index.max(durable_index);
        }
        let (verdict, tail_scan) = self.classify_end(segment, start, false, later).await?;
        let place = FindingLocation::at(segment.number, 0);
        match verdict {
            TailVerdict::CleanEnd => {}
            TailVerdict::Torn => {
                let bytes = tail_scan.nonzero_end;
                self.findings.add_repairable(place, Problem::TornEnd { bytes });
                self.set_ending(LogEnding::Torn);
            }
            TailVerdict::CorruptMiddle { .. } | TailVerdict::CorruptTail => {
                self.findings.add_corruption(place, Problem::SegmentHeader { cause });
                self.report.ending = LogEnding::Damaged;
                // The previous segment determines the whole header, so the frames can still be checked.
                return Ok(expected);
            }
        }
        Ok(None)
    }

    fn compare_headers(&mut self, found: &SegmentHeader, expected: &SegmentHeader) {
        let fields = [
            ("group", u64::from(found.group), u64::from(expected.group)),
            ("number", found.number, expected.number),
            ("first index", found.first_index, expected.first_index),
            ("previous term", found.prev_term, expected.prev_term),
            ("checksum chain", u64::from(found.chain), u64::from(expected.chain)),
            ("segment size", found.segment_size_bytes, expected.segment_size_bytes),
            (
                "partition count",
                u64::from(found.partition_count),
                u64::from(expected.partition_count),
            ),
        ];
        for (field, found, wanted) in fields {
            if found != wanted {
                let problem = Problem::HeaderField { field, expected: wanted, found };
                self.findings.add_corruption(FindingLocation::at(expected.number, 0), problem);
                self.report.ending = LogEnding::Damaged;
            }
        }
    }

    async fn check_segment(
        &mut self,
        segment: &FoundSegment,
        header: SegmentHeader,
        later: &[FoundSegment],
        on_progress: OnProgress<'_>,
    ) -> Result<SegmentOutcome, DiskError> {
        self.report.segments += 1;
        (self.checkpointed, self.marked_index) = (0, None);
        self.is_redacted = false;
        let next = later.first().and_then(|next| next.header.as_ref().ok());
        if self.depth == VerifyDepth::Quick
            && segment.has_index
            && let Some(next) = next
            && let Some(end) = self.count_from_index(segment, next).await?
        {
            return Ok(SegmentOutcome::Next(end));
        }
        if !segment.has_index || next.is_none() {
            let seed = self.manifest.hash_seed;
            let recalled =
                checkpoint::file::load_checkpoint(self.io, &self.dir, &header, seed).await;
            self.marked_index = recalled.marker.map(|marker| marker.index);
            self.checkpointed = recalled.end.map_or(0, |end| end.end_offset);
            self.durable_index = self.durable_index.max(self.marked_index.unwrap_or(0));
        }
        let (step, is_whole) = self.check_frames(segment, header, later, on_progress).await?;
        if let (SegmentOutcome::Next(end), true) = (&step, is_whole)
            && next.is_some()
        {
            let is_recent = later.len() <= MAX_ROLLED_SEGMENTS;
            match segment.has_index {
                true => self.check_index(segment, header, *end).await?,
                false if is_recent => {}
                false => {
                    let place = FindingLocation::segment(segment.number);
                    self.findings.add_repairable(place, Problem::MissingIndex);
                }
            }
        }
        Ok(step)
    }

    /// Reads a segment's frame and event counts from its index file instead of scanning it, and returns the segment's
    /// end. Returns `None` if the index file is unusable.
    async fn count_from_index(
        &mut self,
        segment: &FoundSegment,
        next: &SegmentHeader,
    ) -> Result<Option<LogEnd>, DiskError> {
        let end = next.preceding_end(segment.len);
        let place = FindingLocation::segment(segment.number);
        let opened =
            indexes::open(self.io, &self.dir, segment.number, self.manifest.hash_seed, end).await;
        let index = match opened {
            Ok(index) => index,
            Err(cause) => {
                self.findings.add_repairable(place, Problem::Index { cause });
                return Ok(None);
            }
        };
        let footer = index.footer();
        self.reached = (segment.number, footer.used_len);
        self.report.frames += footer.frames;
        self.report.events += footer.events;
        self.report.frame_bytes += indexes::frame_bytes(footer.used_len);
        self.report.last_index = footer.last_index;
        let hidden = self.manifest.partition_count.checked_add(self.report.bucket_id);
        for partition_id in (0..self.manifest.partition_count).chain(hidden) {
            if let Some(part) = indexes::partition_report(&index, partition_id) {
                self.continuity.count_partition(part, place, self.findings);
            }
        }
        Ok(Some(end))
    }

    async fn check_index(
        &mut self,
        segment: &FoundSegment,
        header: SegmentHeader,
        end: LogEnd,
    ) -> Result<(), DiskError> {
        let place = FindingLocation::segment(segment.number);
        if segment.len != end.end_offset {
            let (expected, found) = (end.end_offset, segment.len);
            self.findings.add_repairable(place, Problem::Length { expected, found });
        }
        let file = segment.file.clone();
        let seed = self.manifest.hash_seed;
        let dir = &self.dir;
        match indexes::compare(self.io, dir, seed, file, header, end, self.is_redacted).await {
            Ok(None) => {}
            Ok(Some(page)) => self.findings.add_repairable(place, Problem::IndexContent { page }),
            Err(cause) => self.findings.add_repairable(place, Problem::Index { cause }),
        }
        Ok(())
    }

    /// Checks the frames of a segment. Returns how the segment ended, and whether it was free of corruption.
    async fn check_frames(
        &mut self,
        segment: &FoundSegment,
        header: SegmentHeader,
        later: &[FoundSegment],
        on_progress: OnProgress<'_>,
    ) -> Result<(SegmentOutcome, bool), DiskError> {
        let mut from = ActiveSegment::new(header);
        let mut is_whole = true;
        loop {
            let (end, cause) = self.check_valid_frames(segment, from, on_progress).await?;
            let was_longer =
                end.end_offset < self.checkpointed || self.marked_index >= Some(end.next_index);
            if was_longer {
                self.durable_index = self.durable_index.max(end.next_index);
            }
            let (verdict, tail_scan) = self.classify_end(segment, end, was_longer, later).await?;
            let place = FindingLocation::at(segment.number, end.end_offset);
            match verdict {
                TailVerdict::CleanEnd => {
                    if tail_scan.nonzero_end > end.end_offset {
                        let end_offset = tail_scan.nonzero_end;
                        self.findings.add_repairable(place, Problem::Garbage { end_offset });
                    }
                    return Ok((SegmentOutcome::Next(end), is_whole));
                }
                TailVerdict::Torn => {
                    let bytes = tail_scan.nonzero_end - end.end_offset;
                    self.findings.add_repairable(place, Problem::TornEnd { bytes });
                    return Ok((SegmentOutcome::Last(LogEnding::Torn), is_whole));
                }
                TailVerdict::CorruptTail => {
                    let problem = Problem::LostTail { first_index: end.next_index, cause };
                    self.findings.add_corruption(place, problem);
                    return Ok((SegmentOutcome::Last(LogEnding::Damaged), false));
                }
                TailVerdict::CorruptMiddle { next } => {
                    is_whole = false;
                    self.set_ending(LogEnding::Damaged);
                    let (ResumePoint::Frame { index: next_index, .. }
                    | ResumePoint::Segment { first_index: next_index, .. }) = next;
                    let (first_index, last_index) = (end.next_index, next_index.saturating_sub(1));
                    let problem = Problem::LostFrames { first_index, last_index, cause };
                    self.findings.add_corruption(place, problem);
                    match (next, tail_scan.last_run) {
                        (ResumePoint::Frame { .. }, Some(run)) => {
                            from = ActiveSegment::resume(header, run.start());
                        }
                        _ => return Ok((SegmentOutcome::Corrupt, false)),
                    }
                }
            }
        }
    }

    /// Checks consecutive valid frames starting at `from`. Returns where they end, and why.
    async fn check_valid_frames(
        &mut self,
        segment: &FoundSegment,
        from: ActiveSegment,
        on_progress: OnProgress<'_>,
    ) -> Result<(LogEnd, String), DiskError> {
        let mut reader = FrameReader::open(segment.file.clone(), from)
            .await?
            .on_unreadable(OnUnreadable::Corrupt);
        let mut told = 0;
        let cause = loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => break "unexpected end of file".to_owned(),
                Err(ScanError::Disk(error)) => return Err(error),
                Err(ScanError::Bad(bad)) => break bad.cause.to_string(),
            };
            if frame.offset >= told {
                told = frame.offset + PROGRESS_STEP;
                self.report_progress(segment.number, frame.offset, on_progress);
            }
            let place = FindingLocation::at(segment.number, frame.offset);
            self.report.events += self.continuity.add_frame(&frame, place, self.findings);
            self.is_redacted = self.is_redacted || has_redacted(&frame);
            self.report.frames += 1;
            self.report.frame_bytes += frame.header.frame_len();
            self.report.last_index = frame.header.index;
        };
        let end = reader.segment().end();
        self.reached = (segment.number, end.end_offset);
        let (number, file) = (segment.number, segment.file.clone());
        self.runs.push(FrameRange { number, file, from, end_offset: end.end_offset });
        Ok((end, cause))
    }

    fn report_progress(&self, segment: u64, offset: u64, on_progress: OnProgress<'_>) {
        let (bucket_id, pass) = (self.report.bucket_id, self.continuity.current_pass() + 1);
        on_progress(VerifyProgress { bucket_id, segment, offset, pass });
    }

    /// Rereads all valid frames, to check the ids and streams that did not fit into memory in earlier passes.
    async fn run_extra_pass(&mut self, on_progress: OnProgress<'_>) -> Result<(), DiskError> {
        let runs = std::mem::take(&mut self.runs);
        for run in &runs {
            self.report_progress(run.number, run.from.end().end_offset, on_progress);
            let mut reader = FrameReader::open(run.file.clone(), run.from)
                .await?
                .on_unreadable(OnUnreadable::Corrupt);
            while reader.segment().end().end_offset < run.end_offset {
                let frame = match reader.next().await {
                    Ok(Some(frame)) => frame,
                    Err(ScanError::Disk(error)) => return Err(error),
                    // The frame has become corrupt since the first pass. Leave it for the next verification to report.
                    Ok(None) | Err(ScanError::Bad(_)) => break,
                };
                let place = FindingLocation::at(run.number, frame.offset);
                self.continuity.add_frame(&frame, place, self.findings);
            }
        }
        self.runs = runs;
        Ok(())
    }

    /// Scans the bytes after a segment's last valid frame, and classifies them as a clean end, a torn write or
    /// corruption.
    async fn classify_end(
        &self,
        segment: &FoundSegment,
        expected: LogEnd,
        was_longer: bool,
        later: &[FoundSegment],
    ) -> Result<(TailVerdict, TailScan), DiskError> {
        let evidence = TailContext {
            manifest: self.manifest,
            durable_index: self.durable_index,
            was_longer,
            is_replica: self.is_replica,
            noted: self.noted,
            unreadable: OnUnreadable::Corrupt,
        };
        evidence.classify(segment, expected, later).await
    }
}
