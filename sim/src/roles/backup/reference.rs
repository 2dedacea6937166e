//! The reference copy of a database's logs, and the comparison of a mirror with it.
//!
//! After each backup run, the independent reader parses the frames that the run has added, and their bytes are kept here.
//! Only redaction changes a committed frame, so any other difference from the reference is corruption. This predicts
//! exactly what a check, a repair or a restore must find.

use std::collections::BTreeMap;

use super::catalog::{Catalog, LogEnd, segments};
use crate::history::SeenEvent;
use crate::reader::{BucketFiles, LogReader, compacted, events_at, segment_name};
use crate::roles::files::{DirView, byte_range};
use crate::roles::to_usize;
use crate::violation::{CheckResult, Violation, require};

pub(super) const HEADER_LEN: u64 = 4_096;
pub(super) const FRAME_HEADER_LEN: u64 = 64;

pub(super) struct Frame {
    pub(super) at: LogEnd,
    /// Notes if `is_note` is set.
    pub(super) events: Vec<SeenEvent>,
    pub(super) is_note: bool,
    pub(super) append_time_ns: u64,
}

/// The reference copy of one bucket's log, as far as backups have copied it.
pub(super) struct Log {
    reader: LogReader,
    pub(super) frames: Vec<Frame>,
    segments: BTreeMap<u64, Vec<u8>>,
}

pub(super) struct ReferenceLogs {
    /// The logs, by bucket.
    pub(super) logs: Vec<Log>,
}

/// A segment file in the backup directory that differs from the known-good copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CorruptSegment {
    /// The bucket and the segment number.
    pub(super) file: (u16, u64),
    /// The offset of the first bad frame, or 0 if the file is missing. `None` if only the header is corrupt.
    pub(super) offset: Option<u64>,
    pub(super) has_bad_header: bool,
    pub(super) has_wrong_length: bool,
    /// Whether the file is truncated at a frame boundary and otherwise intact. Such a truncation can be detected only
    /// from the next segment's header.
    pub(super) is_cut_cleanly: bool,
}

impl Frame {
    pub(super) fn len(&self) -> u64 {
        self.at.end - self.at.start
    }

    pub(super) fn events_before(&self) -> u64 {
        self.at.events - self.events.len() as u64
    }
}

impl Log {
    /// Returns the frames that hold the first `events` events.
    pub(super) fn frames_up_to(&self, events: u64) -> impl DoubleEndedIterator<Item = &Frame> {
        self.frames.iter().filter(move |frame| frame.events_before() < events)
    }

    pub(super) fn event_count(&self) -> u64 {
        self.frames.last().map_or(0, |frame| frame.at.events)
    }

    pub(super) fn segment(&self, number: u64) -> &[u8] {
        self.segments.get(&number).map_or(&[], Vec::as_slice)
    }

    pub(super) fn bytes_of(&self, frame: &Frame) -> &[u8] {
        byte_range(self.segment(frame.at.segment), frame.at.start, frame.len()).unwrap_or_default()
    }

    /// Returns the reference bytes of segment `number`, truncated at `end` if `end` lies in that segment.
    pub(super) fn segment_up_to(&self, number: u64, end: &LogEnd) -> &[u8] {
        let bytes = self.segment(number);
        if number == end.segment { byte_range(bytes, 0, end.end).unwrap_or(bytes) } else { bytes }
    }

    /// Reads segment `number` from `files` and undoes compaction and redaction, so that the bytes can be compared with
    /// the reference.
    pub(super) fn read_normalised(&self, files: &DirView, number: u64) -> Option<Vec<u8>> {
        let mut bytes = files.segment(number)?;
        self.ignore_redactions(files, number, 0, &mut bytes);
        Some(bytes)
    }

    /// Replaces each valid frame that differs only by redaction with its reference bytes. `bytes` begin at `offset`.
    pub(super) fn ignore_redactions(
        &self,
        files: &DirView,
        number: u64,
        offset: u64,
        bytes: &mut [u8],
    ) {
        let frames =
            self.frames.iter().filter(|it| it.at.segment == number && it.at.start >= offset);
        for frame in frames.filter(|it| it.events.iter().any(SeenEvent::is_removable)) {
            let (known, start) = (self.bytes_of(frame), to_usize(frame.at.start - offset));
            if let Some(found) = bytes.get_mut(start..start + known.len())
                && found != known
                && byte_range(found, 0, FRAME_HEADER_LEN) == byte_range(known, 0, FRAME_HEADER_LEN)
                && let Some(events) = events_at(files, (number, frame.at.start), found)
                && events.iter().zip(&frame.events).all(|(one, other)| one.is_copy_of(other))
            {
                found.copy_from_slice(known);
            }
        }
    }

    /// Reads further frames up to `end`, which must be the position after a frame.
    fn extend(&mut self, files: &DirView, end: &LogEnd) -> CheckResult {
        if end.start == 0 {
            return Ok(());
        }
        let mut expanded = BTreeMap::new();
        while (self.reader.segment(), self.reader.offset()) < (end.segment, end.end) {
            let frame = self.reader.next_frame(files).map_err(|cause| {
                let (dir, at) =
                    (files.dir.display(), (self.reader.segment(), self.reader.offset()));
                let detail = format!("{dir} must reach {end:?} but ends at {at:?}: {cause:?}");
                Violation::new("backup", "incomplete", detail)
            })?;
            let (segment, start, end) = (frame.segment, frame.offset, frame.offset + frame.len);
            let events = self.event_count() + frame.events.len() as u64;
            let bytes = self.segments.entry(segment).or_default();
            let known = bytes.len();
            bytes.resize(usize::try_from(end).unwrap_or(known), 0);
            let added = bytes.get_mut(known..).unwrap_or_default();
            match expanded.entry(segment).or_insert_with(|| compacted::read(files, segment)) {
                Some(plain) => added.copy_from_slice(&plain.slice(known..known + added.len())),
                None => drop(files.read(&segment_name(segment), known as u64, added)),
            }
            let field = |at: u64| {
                let field = byte_range(bytes, start + at, 8).and_then(|it| it.try_into().ok());
                field.map_or(0, u64::from_le_bytes)
            };
            let (next_index, term, checksum) =
                (field(40) + 1, field(48), self.reader.chain_checksum().into());
            let at = LogEnd { segment, start, end, next_index, term, checksum, events };
            let (is_note, append_time_ns) = (frame.is_note, frame.append_time_ns);
            self.frames.push(Frame { at, events: frame.events, is_note, append_time_ns });
        }
        require(self.frames.iter().any(|frame| frame.at == *end), "backup", "catalog/end", || {
            format!("no frame of {} ends at {end:?}", files.dir.display())
        })
    }

    fn compare(&self, mirror: &DirView, file: (u16, u64), end: &LogEnd) -> Option<CorruptSegment> {
        let (good, is_last) = (self.segment_up_to(file.1, end), file.1 == end.segment);
        let Some(mut found) = self.read_normalised(&mirror.bucket(file.0), file.1) else {
            return Some(CorruptSegment {
                file,
                offset: Some(0),
                has_bad_header: true,
                has_wrong_length: true,
                is_cut_cleanly: false,
            });
        };
        if is_last {
            found.truncate(good.len()); // an interrupted run may have left more
        }
        if found == good {
            return None;
        }
        let differs =
            |offset, len| byte_range(&found, offset, len) != byte_range(good, offset, len);
        let mut frames = self.frames.iter().filter(|frame| frame.at.segment == file.1);
        let bad_frame = frames.find(|frame| differs(frame.at.start, frame.len()));
        let excess = (found.len() > good.len()).then_some(good.len() as u64);
        let offset = bad_frame.map(|frame| frame.at.start).or(excess);
        Some(CorruptSegment {
            file,
            offset,
            has_bad_header: differs(0, HEADER_LEN),
            has_wrong_length: found.len() != good.len(),
            is_cut_cleanly: offset == Some(found.len() as u64) && good.starts_with(&found),
        })
    }
}

impl ReferenceLogs {
    pub(super) fn new(buckets: u16) -> Self {
        let log = |bucket| Log {
            reader: LogReader::new(bucket),
            frames: Vec::new(),
            segments: BTreeMap::new(),
        };
        Self { logs: (0..buckets).map(log).collect() }
    }

    /// Adds the frames that are new in a mirror, and checks the positions and lengths in its catalog.
    pub(super) fn extend(&mut self, mirror: &DirView, catalog: &Catalog) -> CheckResult {
        for ends in [&catalog.logs, &catalog.ends] {
            for ((bucket, log), end) in (0..).zip(&mut self.logs).zip(ends) {
                log.extend(&mirror.bucket(bucket), end)?;
            }
        }
        for file in segments(&catalog.ends) {
            let (recorded, len) = (catalog.segment_len(file), self.segment(file).len() as u64);
            require(recorded.is_none_or(|it| it == len), "backup", "catalog/length", || {
                format!("segment {file:?} has {len} bytes, but the catalog says {recorded:?}")
            })?;
        }
        Ok(())
    }

    pub(super) fn segment(&self, (bucket, number): (u16, u64)) -> &[u8] {
        self.logs.get(usize::from(bucket)).map_or(&[], |log| log.segment(number))
    }

    /// Returns the backup's corrupt segments in order, checking each bucket's log up to its position in `ends`.
    pub(super) fn corrupt_files(&self, mirror: &DirView, ends: &[LogEnd]) -> Vec<CorruptSegment> {
        let compare = |file: (u16, u64)| {
            let bucket = usize::from(file.0);
            self.logs.get(bucket)?.compare(mirror, file, ends.get(bucket)?)
        };
        segments(ends).filter_map(compare).collect()
    }

    /// Returns the first corrupt segment that prevents restoring the snapshot whose per-bucket event counts are
    /// `events`.
    pub(super) fn blocking_corruption<'a>(
        &self,
        corrupt: &'a [CorruptSegment],
        events: &[u64],
    ) -> Option<&'a CorruptSegment> {
        corrupt.iter().find(|it| {
            let bucket = usize::from(it.file.0);
            let log = self.logs.get(bucket).zip(events.get(bucket));
            let last = log.and_then(|(log, events)| log.frames_up_to(*events).next_back());
            let place = last.zip(it.offset);
            place.is_some_and(|(last, offset)| {
                (it.file.1, offset) <= (last.at.segment, last.at.start)
            })
        })
    }

    /// Returns the frames of the snapshot whose per-bucket event counts are `counts`, bucket by bucket.
    pub(super) fn frames<'a>(&'a self, counts: &'a [u64]) -> impl Iterator<Item = &'a Frame> {
        self.logs.iter().zip(counts).flat_map(|(log, events)| log.frames_up_to(*events))
    }

    /// Returns the events of the snapshot whose per-bucket event counts are `counts`, without internal log records.
    pub(super) fn events<'a>(&'a self, counts: &'a [u64]) -> impl Iterator<Item = &'a SeenEvent> {
        self.frames(counts).filter(|frame| !frame.is_note).flat_map(|frame| &frame.events)
    }

    /// Returns the internal log records of the snapshot whose per-bucket event counts are `counts`.
    pub(super) fn notes<'a>(&'a self, counts: &'a [u64]) -> impl Iterator<Item = &'a SeenEvent> {
        self.frames(counts).filter(|frame| frame.is_note).flat_map(|frame| &frame.events)
    }

    /// Returns where the logs of the snapshot whose per-bucket event counts are `counts` end, as next indexes.
    pub(super) fn next_indexes(&self, counts: &[u64]) -> Vec<u64> {
        let last = |(log, events): (&Log, &u64)| {
            log.frames_up_to(*events).next_back().map_or(0, |frame| frame.at.next_index)
        };
        self.logs.iter().zip(counts).map(last).collect()
    }

    /// Returns the cumulative event and byte counts after each frame, when the logs are copied from the positions
    /// `starts` up to the next indexes `ends`.
    pub(super) fn copy_progress(&self, starts: &[LogEnd], ends: &[u64]) -> Vec<(u64, u64)> {
        let (mut steps, mut done) = (Vec::new(), (0, 0));
        for (bucket, (log, end)) in self.logs.iter().zip(ends).enumerate() {
            let start = starts.get(bucket).map_or(0, |start| start.next_index);
            for frame in
                log.frames.iter().filter(|it| (start + 1..=*end).contains(&it.at.next_index))
            {
                done = (done.0 + frame.events.len() as u64, done.1 + frame.len());
                steps.push(done);
            }
        }
        steps
    }
}
