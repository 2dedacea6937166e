//! Predicts the report of `verify` for one bucket of a corrupt copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb::{BucketReport, Finding, LogEnding, PartitionReport, Problem, VerifyDepth};

use super::corruption_case::{CorruptionCase, NextSegment};
use super::directory::{bucket_file, to_u64, used_len};
use super::formats::{Frame, ManifestSizes, is_valid_slot, recorded_end, state_slots};

/// The number of most recently closed segments that may lack an index file without `verify` reporting it.
const MAX_ROLLED_SEGMENTS: usize = 2;

/// A `verify` finding in comparable form: the segment, the offset, and a description of the problem without its cause
/// text.
pub(super) type FindingKey = (Option<u64>, Option<u64>, String);

/// Converts a finding to its comparable form. Also returns whether this kind of finding means that the log is corrupt.
pub(super) fn finding_key(finding: &Finding) -> (FindingKey, bool) {
    let (text, is_corruption) = match &finding.problem {
        Problem::StateSlot { slot, .. } => (format!("state slot {slot}"), false),
        Problem::TornEnd { bytes } => (format!("torn {bytes}"), false),
        Problem::Garbage { end_offset } => (format!("garbage {end_offset}"), false),
        Problem::Index { .. } => ("index".to_owned(), false),
        Problem::IndexContent { .. } => ("index content".to_owned(), false),
        Problem::MergedIndex { file, .. } => (format!("merged {file}"), false),
        Problem::Length { expected, found } => (format!("length {expected} {found}"), false),
        Problem::SecondaryIndex { .. }
        | Problem::UnfinishedRedaction
        | Problem::RemovalFile { .. }
        | Problem::BlockTable => (format!("{:?}", finding.problem), false),
        Problem::State => ("state".to_owned(), false),
        Problem::MissingState => ("missing state".to_owned(), false),
        Problem::MissingIndex => ("missing index".to_owned(), false),
        Problem::MissingSegment => ("missing segment".to_owned(), true),
        Problem::SegmentHeader { .. } => ("header".to_owned(), true),
        Problem::Shortened { .. } => ("shortened".to_owned(), true),
        Problem::LostTail { first_index, .. } => (format!("lost {first_index}.."), true),
        Problem::LostFrames { first_index, last_index, .. } => {
            (format!("lost {first_index}..={last_index}"), true)
        }
        Problem::Sequence { partition_id, expected, found } => {
            (format!("sequence {partition_id} {expected} {found}"), true)
        }
        Problem::Version { partition_id, expected, found, .. } => {
            (format!("version {partition_id} {expected} {found}"), true)
        }
        other => (format!("{other:?}"), true),
    };
    ((finding.segment, finding.offset, text), is_corruption)
}

pub(super) struct ExpectedReport<'a> {
    case: CorruptionCase<'a>,
    depth: VerifyDepth,
    pub(super) report: BucketReport,
    pub(super) partitions: BTreeMap<u16, PartitionReport>,
    pub(super) required: BTreeSet<FindingKey>,
    pub(super) optional: BTreeSet<FindingKey>,
    /// Whether the prediction stops before the end of the log. If so, `verify` may report more findings, and the counts
    /// are unknown.
    pub(super) is_partial: bool,
    next_versions: BTreeMap<(u16, Bytes), u64>,
    /// The segment and offset after the last frame that was read.
    reached: (u64, u64),
}

/// The state in which `verify` finds the end of a segment.
#[derive(PartialEq, Eq)]
enum SegmentEnd {
    Intact,
    /// The last frame is intact, but an earlier one is not.
    Resumed,
    /// The segment's last frames are lost, or the next segment is lost.
    Broken,
    /// `verify` stops at this segment and reads no later segments.
    Last,
}

impl<'a> ExpectedReport<'a> {
    pub(super) fn predict(case: CorruptionCase<'a>, depth: VerifyDepth) -> Self {
        let report = BucketReport {
            bucket_id: case.log.bucket,
            segments: 0,
            frames: 0,
            events: 0,
            frame_bytes: 0,
            last_index: 1,
            ending: LogEnding::Clean,
        };
        let mut prediction = Self {
            case,
            depth,
            report,
            partitions: BTreeMap::new(),
            required: BTreeSet::new(),
            optional: BTreeSet::new(),
            is_partial: false,
            next_versions: BTreeMap::new(),
            reached: (0, 0),
        };
        prediction.predict_state_file();
        prediction.predict_log();
        if !prediction.is_partial {
            prediction.predict_recorded_end();
        }
        prediction.predict_merged_indexes();
        // `verify` reports gaps in the hidden partitions that store internal log records, but omits those partitions
        // from its counts.
        let visible = ManifestSizes::read(case.original).partitions;
        prediction.partitions.retain(|partition, _| *partition < visible);
        if case.affected_frames().next().is_some() {
            let is_passed = case.stop_position().is_none();
            prediction.report.ending =
                if is_passed { LogEnding::Holed } else { LogEnding::Damaged };
        }
        prediction
    }

    fn add_finding(
        &mut self,
        segment: impl Into<Option<u64>>,
        offset: impl Into<Option<u64>>,
        text: &str,
    ) {
        self.required.insert((segment.into(), offset.into(), text.to_owned()));
    }

    fn predict_state_file(&mut self) {
        let (copy, bucket) = (self.case.copy, self.case.log.bucket);
        if !copy.has_file(&bucket_file(bucket, "state")) && !self.case.segments().is_empty() {
            self.add_finding(None, None, "missing state");
        }
        let has_valid_slot = state_slots(copy, bucket).any(is_valid_slot);
        for (nth, slot) in state_slots(copy, bucket).enumerate() {
            if !is_valid_slot(slot) && used_len(slot) > 0 {
                let text = format!("state slot {nth}");
                self.add_finding(None, None, if has_valid_slot { &text } else { "state" });
            }
        }
    }

    fn predict_log(&mut self) {
        let case = self.case;
        let (mut next, mut is_linked) = (1, true);
        if case.segments().is_empty() {
            self.add_finding(1, None, "missing segment");
        }
        for segment in case.segments() {
            for missing in next..segment {
                self.add_finding(missing, None, "missing segment");
                is_linked = false;
            }
            next = segment + 1;
            if segment > case.log.last_segment() {
                self.is_partial = !is_linked;
                return;
            }
            if !case.has_header(segment) {
                self.add_finding(segment, 0, "header");
                if !is_linked {
                    self.is_partial = true;
                    return;
                }
            }
            self.report.segments += 1;
            match self.predict_segment(segment) {
                SegmentEnd::Last => return,
                ending => is_linked = ending != SegmentEnd::Broken,
            }
        }
    }

    fn predict_segment(&mut self, segment: u64) -> SegmentEnd {
        let case = self.case;
        let (index, frames) = (case.file_name(segment, "idx"), case.log.segment(segment));
        let later: Vec<u64> = case.segments().into_iter().filter(|it| *it > segment).collect();
        let has_successor = later.first().is_some_and(|next| case.has_header(*next));
        if case.is_changed(&index) || case.is_changed(&case.file_name(segment, "seg")) {
            let texts = ["index", "index content"].map(|text| (Some(segment), None, text.into()));
            self.optional.extend(texts);
        }
        if self.depth == VerifyDepth::Quick && case.copy.has_file(&index) && has_successor {
            if case.is_sealed(segment) {
                self.count_frames(frames);
                return SegmentEnd::Intact;
            }
            self.add_finding(segment, None, "index");
        }
        let ending = self.predict_frames(segment);
        if ending != SegmentEnd::Intact || !has_successor {
            return ending;
        }
        let (end, len) = (frames.last().map_or(0, Frame::end), to_u64(case.file(segment).len()));
        if !case.copy.has_file(&index) {
            if later.len() > MAX_ROLLED_SEGMENTS {
                self.add_finding(segment, None, "missing index");
            }
        } else if len != end {
            self.add_finding(segment, None, &format!("length {end} {len}"));
        } else if case.is_changed(&index) {
            self.add_finding(segment, None, "index");
        }
        ending
    }

    /// Predicts how `verify` reads a segment: up to the first corrupt frame, and then from the start of the last run of
    /// intact frames.
    fn predict_frames(&mut self, segment: u64) -> SegmentEnd {
        let case = self.case;
        let (mut left, mut ending) = (case.log.segment(segment), SegmentEnd::Intact);
        let Some(last) = left.last() else { return SegmentEnd::Last };
        let (is_last, later) = (segment == case.log.last_segment(), case.next_segment(segment));
        loop {
            let (read, rest) =
                left.split_at(left.iter().take_while(|it| case.is_intact(it)).count());
            self.count_frames(read);
            let (offset, index) =
                rest.first().map_or((last.end(), last.index + 1), |it| (it.offset, it.index));
            self.reached = (segment, offset);
            if rest.is_empty() && (is_last || case.has_header(segment + 1)) {
                self.predict_stray_bytes(segment, offset, is_last);
                return ending;
            }
            if case.is_zero_from(segment, offset) && later == NextSegment::CorruptHeader {
                let is_next = case.copy.has_file(&case.file_name(segment + 1, "seg"));
                let is_resumed = rest.is_empty() && is_next;
                return if is_resumed { SegmentEnd::Resumed } else { SegmentEnd::Broken };
            }
            let run = case.last_intact_frames(rest).filter(|run| match later {
                NextSegment::Segment(next) => next == segment + 1 && run.last() == Some(last),
                NextSegment::Nothing | NextSegment::CorruptHeader => true,
            });
            let (next_index, is_resumed) = match (run.and_then(<[_]>::first), later) {
                (Some(first), _) => (first.index, true),
                (None, NextSegment::Segment(next)) => (case.header_field(next, 24, 8), false),
                (None, _) => {
                    self.add_finding(segment, offset, &format!("lost {index}.."));
                    return SegmentEnd::Last;
                }
            };
            self.add_finding(segment, offset, &format!("lost {index}..={}", next_index - 1));
            if !is_resumed {
                return SegmentEnd::Broken;
            }
            left = rest.split_at(rest.partition_point(|it| it.index < next_index)).1;
            ending = SegmentEnd::Resumed;
        }
    }

    fn predict_stray_bytes(&mut self, segment: u64, offset: u64, is_last: bool) {
        let end = used_len(self.case.file(segment)).next_multiple_of(8);
        if end > offset && is_last {
            self.add_finding(segment, offset, &format!("torn {}", end - offset));
            self.report.ending = LogEnding::Torn;
        } else if end > offset {
            self.add_finding(segment, offset, &format!("garbage {end}"));
        }
    }

    /// Adds `frames` to the expected counts, and predicts the sequence and version gaps left by earlier corrupt frames.
    fn count_frames(&mut self, frames: &[Frame]) {
        for frame in frames {
            self.report.frames += 1;
            self.report.events += if frame.is_note { 0 } else { to_u64(frame.events.len()) };
            self.report.frame_bytes += frame.len;
            self.report.last_index = frame.index;
            self.reached = (frame.segment, frame.end());
            for event in &frame.events {
                let (partition_id, found) = (event.partition, event.sequence);
                let seen = self.partitions.entry(partition_id).or_insert(PartitionReport {
                    partition_id,
                    events: 0,
                    first_sequence: found,
                    last_sequence: 0,
                });
                let expected = if seen.events == 0 { 0 } else { seen.last_sequence + 1 };
                (seen.events, seen.last_sequence) = (seen.events + 1, found);
                if found != expected {
                    let text = format!("sequence {partition_id} {expected} {found}");
                    self.add_finding(frame.segment, frame.offset, &text);
                }
                let (stream, found) = ((partition_id, event.stream.clone()), event.version);
                let expected = self.next_versions.insert(stream, found + 1).unwrap_or(0);
                if found != expected {
                    let text = format!("version {partition_id} {expected} {found}");
                    self.add_finding(frame.segment, frame.offset, &text);
                }
            }
        }
    }

    fn predict_recorded_end(&mut self) {
        let end = recorded_end(self.case.copy, self.case.log.bucket);
        let Some((segment, _)) = end.filter(|end| *end > self.reached) else { return };
        let last = self.case.segments().into_iter().filter(|it| *it <= segment).max();
        for missing in last.unwrap_or(0) + 1..=segment {
            self.add_finding(missing, None, "missing segment");
        }
        self.add_finding(None, None, "shortened");
    }

    /// Predicts findings for corrupt merged indexes. A finding is required if the merge's input index files are intact,
    /// and optional otherwise.
    fn predict_merged_indexes(&mut self) {
        let (case, bucket) = (self.case, self.case.log.bucket);
        let is_input_intact = |segment| {
            !case.is_changed(&case.file_name(segment, "idx"))
                && case.copy.has_file(&case.file_name(segment, "seg"))
        };
        for name in case.copy.names_in(bucket) {
            let span = name.strip_suffix(".idx").and_then(|it| it.split_once('-'));
            let span = span.and_then(|(a, b)| Some(a.parse::<u64>().ok()?..=b.parse().ok()?));
            let Some(mut span) = span else { continue };
            if self.depth == VerifyDepth::Full && case.is_changed(&bucket_file(bucket, name)) {
                let is_required = span.all(is_input_intact);
                let items = if is_required { &mut self.required } else { &mut self.optional };
                items.insert((None, None, format!("merged {name}")));
            }
        }
    }
}
