//! The checkers' ground truth: the log as the simulator's own parser reads it from the durable bytes of the simulated
//! disks, regardless of what the store reports. An event must already be in this log when its append is acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use sierradb_io::sim::SimHost;

use super::erased::{self, NOTICE};
use super::gapless::NextPositions;
use super::ids::StreamIds;
use super::ledger::{EventPosition, Ledger};
use super::notes::Notes;
use super::provenance;
use super::removals::Removals;
use super::times::{self, AppendTimes};
use crate::disks::DurableView;
use crate::history::{AppendAck, SeenEvent};
use crate::reader::{
    BucketFiles, LogReader, StopReason, StoredFrame, checksum_at, compacted, segment_name,
};
use crate::violation::{CheckResult, Violation, require};

/// The location of a durable frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrameLocation {
    /// Bucket.
    pub bucket: u16,
    /// Segment number.
    pub segment: u64,
    /// Offset in the segment.
    pub offset: u64,
    /// Length in bytes, including header and padding.
    pub len: u64,
}

/// Where the durable log of a bucket ends.
#[derive(Debug, Clone, Copy)]
pub struct LogTip {
    /// Segment number.
    pub segment: u64,
    /// End offset of the segment's last frame.
    pub end: u64,
    /// Length of the last frame in bytes.
    pub last_frame_len: u64,
}

/// The files of one bucket as processes on the host see them, including unsynced data.
struct VisibleFiles<'a> {
    host: &'a SimHost,
    dir: &'a Path,
}

impl BucketFiles for VisibleFiles<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.host.read_current(self.dir.join(file), offset, buf)
    }
}

struct DurableFiles<'a, D> {
    device: &'a D,
    dir: &'a Path,
}

impl<D: DurableView> BucketFiles for DurableFiles<'_, D> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.device.read_durable(&self.dir.join(file), offset, buf)
    }

    fn expanded_copy(&self, file: &str) -> Option<Vec<u8>> {
        self.device.expanded_copy(&self.dir.join(file))
    }
}

/// An incrementally read copy of the durable log.
#[derive(Debug, Default)]
pub struct DiskLog {
    readers: Vec<(PathBuf, LogReader)>,
    progress: NextPositions,
    events: BTreeMap<u128, SeenEvent>,
    /// The Raft term of each event's frame.
    terms: BTreeMap<u128, u64>,
    /// Event ids in log order, by partition and stream id. The key without a stream id covers the whole partition.
    ids: BTreeMap<(u16, Option<Bytes>), Vec<u128>>,
    /// Server-generated event ids that were found on disk but not yet copied to the `Ledger` by `record_generated_ids`.
    generated: Vec<u128>,
    frames: Vec<FrameLocation>,
    /// The end offset and length of the last frame with events, by bucket and segment.
    tips: BTreeMap<(usize, u64), (u64, u64)>,
    /// The end offset of the last frame, with or without events, by bucket and segment.
    segment_ends: BTreeMap<(usize, u64), u64>,
    /// The index files of segments that were indexed and then became active again, with their contents at that time.
    outdated_indexes: BTreeMap<PathBuf, Vec<u8>>,
    /// The frames read from each bucket. Only kept if frames can be rolled back.
    steps: BTreeMap<usize, Vec<UndoRecord>>,
    timeline: AppendTimes,
    /// The servers' internal log records (notes). They are kept apart from the client events in `events` and
    /// `progress`.
    notes: Notes,
    /// The streams of each id.
    pub stream_ids: StreamIds,
    /// The history of erasures and trims, built from the internal log records.
    pub removals: Removals,
    /// The ids of events that were already redacted on disk when first read. `events` stores them with their submitted
    /// content.
    redacted: BTreeSet<u128>,
}

/// The record of one frame read from the log, kept so that the frame can be rolled back.
#[derive(Debug)]
struct UndoRecord {
    /// The reader's state before this frame.
    before: LogReader,
    segment: u64,
    offset: u64,
    header_crc: u32,
    events: Vec<u128>,
}

fn format_position(found: Option<(u16, u64, u64)>) -> String {
    match found {
        Some((partition, sequence, version)) => {
            format!("has it at {partition}/{sequence} as version {version}")
        }
        None => "does not have it".to_owned(),
    }
}

fn bucket_readers(dir: &Path, buckets: u16) -> Vec<(PathBuf, LogReader)> {
    let buckets_dir = dir.join("buckets");
    (0..buckets).map(|it| (buckets_dir.join(format!("{it:05}")), LogReader::new(it))).collect()
}

impl DiskLog {
    /// Creates an empty model of the database in `dir`.
    pub fn new(dir: &Path, buckets: u16) -> Self {
        let readers = bucket_readers(dir, buckets);
        Self { readers, removals: Removals::new(buckets), ..Self::default() }
    }

    /// Reads the frames that became durable since the last call.
    ///
    /// # Errors
    /// Fails if the log has an event that was never submitted, a gap, a duplicate id, or a misplaced frame.
    pub fn read_new_frames(&mut self, device: &impl DurableView, ledger: &Ledger) -> CheckResult {
        if !device.refresh()? {
            return Ok(());
        }
        for bucket in 0..self.readers.len() {
            if device.may_roll_back() {
                self.roll_back(device, ledger, bucket)?;
            }
            while let Some(frame) = self.next_frame(device, bucket)? {
                self.apply_frame(Some(ledger), bucket, frame)?;
            }
        }
        self.stream_ids.check(&self.notes, device.may_roll_back())
    }

    /// Like [`Self::read_new_frames`] for a single server, but leaves it to the caller to match events with requests.
    ///
    /// # Errors
    /// Fails if the log has a gap, a duplicate id, or a misplaced frame.
    pub fn read_unattributed(&mut self, host: &SimHost) -> CheckResult {
        for bucket in 0..self.readers.len() {
            while let Some(frame) = self.next_frame(host, bucket)? {
                self.apply_frame(None, bucket, frame)?;
            }
        }
        Ok(())
    }

    /// Returns whether this log has the event from an attempt that a later leader has replaced in the log `other`.
    pub fn has_earlier_attempt(&self, other: &Self, id: u128) -> bool {
        self.terms.get(&id).zip(other.terms.get(&id)).is_some_and(|(own, other)| own < other)
    }

    /// Rolls back frames that were replaced on disk, and checks that no client has observed their events.
    fn roll_back(
        &mut self,
        device: &impl DurableView,
        ledger: &Ledger,
        bucket: usize,
    ) -> CheckResult {
        let Some((dir, reader)) = self.readers.get_mut(bucket) else { return Ok(()) };
        let (steps, image) = (self.steps.entry(bucket).or_default(), DurableFiles { device, dir });
        let mut replaced = None;
        for (number, step) in steps.iter().enumerate().rev() {
            // A segment's first frame may be replaced by a frame at the end of the previous segment.
            let places =
                [(step.before.segment(), step.before.offset()), (step.segment, step.offset)];
            let mut found = places
                .iter()
                .filter_map(|(segment, offset)| checksum_at(&image, *segment, *offset));
            match found.next() {
                Some(header_crc) if header_crc == step.header_crc => break,
                Some(_) => replaced = Some(number),
                None => {}
            }
        }
        let Some(first) = replaced else { return Ok(()) };
        let bucket_id = u16::try_from(bucket).unwrap_or(u16::MAX);
        for step in steps.drain(first..).rev() {
            if !step.events.is_empty() {
                self.timeline.roll_back(bucket_id);
            }
            for id in step.events.iter().rev() {
                self.notes.roll_back(*id);
                self.removals.roll_back(bucket_id, *id);
                require(ledger.position(*id).is_none(), "acked", "lost/replaced", || {
                    format!("event {id:032x} was seen by a client but was replaced on disk")
                })?;
                if let Some(seen) = self.events.remove(id) {
                    self.progress.roll_back(&seen);
                    self.stream_ids.roll_back(&seen);
                    for stream in [None, Some(seen.stream)] {
                        self.ids.entry((seen.partition, stream)).or_default().pop();
                    }
                }
            }
            *reader = step.before;
        }
        let end = (reader.segment(), reader.offset());
        let is_of_it = |place: &FrameLocation| place.bucket == bucket_id;
        self.frames.retain(|place| !is_of_it(place) || (place.segment, place.offset) < end);
        self.segment_ends.retain(|(it, segment), _| *it != bucket || *segment <= end.0);
        self.segment_ends.entry((bucket, end.0)).and_modify(|it| *it = end.1);
        self.tips.retain(|(it, _), _| *it != bucket);
        for place in self.frames.iter().filter(|place| is_of_it(place)) {
            self.tips.insert((bucket, place.segment), (place.offset + place.len, place.len));
        }
        Ok(())
    }

    fn next_frame(
        &mut self,
        device: &impl DurableView,
        bucket: usize,
    ) -> CheckResult<Option<StoredFrame>> {
        let Some((dir, reader)) = self.readers.get_mut(bucket) else { return Ok(None) };
        let before = device.may_roll_back().then(|| reader.clone());
        match reader.next_frame(&DurableFiles { device, dir }) {
            Ok(frame) => {
                let (segment, offset, header_crc) =
                    (frame.segment, frame.offset, reader.chain_checksum());
                let events = frame.events.iter().map(|seen| seen.id).collect();
                if let Some(before) = before {
                    let step = UndoRecord { before, segment, offset, header_crc, events };
                    self.steps.entry(bucket).or_default().push(step);
                }
                Ok(Some(frame))
            }
            Err(StopReason::Nothing) => Ok(None),
            Err(StopReason::Redaction(what)) => Err(Violation::new("erased", "format", what)),
            Err(StopReason::Wrong(what)) => Err(Violation::new("gapless", "log/frame", what)),
        }
    }

    fn apply_frame(
        &mut self,
        ledger: Option<&Ledger>,
        bucket: usize,
        frame: StoredFrame,
    ) -> CheckResult {
        let StoredFrame { segment, offset, len, .. } = frame;
        let bucket_id = u16::try_from(bucket).unwrap_or(u16::MAX);
        let place = FrameLocation { bucket: bucket_id, segment, offset, len };
        self.segment_ends.insert((bucket, place.segment), place.offset + place.len);
        if frame.events.is_empty() {
            return Ok(());
        }
        self.timeline.add(place.bucket, &frame)?;
        self.tips.insert((bucket, place.segment), (place.offset + place.len, place.len));
        self.frames.push(place.clone());
        self.terms.extend(frame.events.iter().map(|it| (it.id, frame.term)));
        if frame.is_note {
            for note in frame.events.iter().filter(|it| it.stream == "removals") {
                self.removals.add(place.bucket, note)?;
            }
            return frame.events.iter().try_for_each(|note| self.notes.add(place.bucket, note));
        }
        frame.events.iter().for_each(|seen| self.stream_ids.add(seen, frame.append_time_ns));
        let Some(ledger) = ledger else {
            return frame.events.into_iter().try_for_each(|seen| self.insert(seen));
        };
        let mut events = Vec::with_capacity(frame.events.len());
        for mut seen in frame.events {
            if seen.name == NOTICE {
                erased::check_notice(self, &seen)?;
                self.generated.push(seen.id);
                self.insert(seen)?;
                continue;
            }
            let (op, nth) = provenance::find_submission(ledger, &seen)?;
            events.push((op, nth));

            let draft = ledger.op(op).submission.events.get(nth);
            if draft.is_some_and(|draft| draft.timestamp_ns.is_none()) {
                times::check_timestamp(frame.append_time_ns, &seen)?;
            }
            let id = seen.id;
            if draft.is_some_and(|draft| draft.id != id) {
                self.generated.push(id);
            }
            if let Some(draft) = draft.filter(|_| seen.is_erased).cloned() {
                self.redacted.insert(id);
                let (payload, metadata, tags) = (draft.payload, draft.metadata, draft.tags);
                seen = SeenEvent { payload, metadata, tags, is_erased: false, ..seen };
            }
            self.insert(seen)?;
        }
        if let Some((op, _)) = events.first() {
            let whole = ledger.op(*op).submission.events.len();
            let in_order = events.iter().enumerate().all(|(nth, event)| *event == (*op, nth));
            require(in_order && events.len() == whole, "atomic", "log/frame", || {
                format!(
                    "the frame at {place:?} holds {events:?} of submission {op}, which has {whole} events"
                )
            })?;
        }
        Ok(())
    }

    fn insert(&mut self, seen: SeenEvent) -> CheckResult {
        self.progress.check_next(&seen)?;
        let id = seen.id;
        for stream in [None, Some(seen.stream.clone())] {
            self.ids.entry((seen.partition, stream)).or_default().push(id);
        }
        require(self.events.insert(id, seen).is_none(), "idempotent", "log/stored-twice", || {
            format!("event {id:032x} is in the log twice")
        })
    }

    /// Returns the ids of the events that were already redacted on disk when first read.
    #[must_use]
    pub fn redacted_ids(&self) -> &BTreeSet<u128> {
        &self.redacted
    }

    /// After a restore or recovery, allows reads to report the log's redacted events as erased.
    pub fn inherit_redacted(&mut self) {
        let events = self.redacted.iter().filter_map(|id| self.events.get(id));
        self.removals.inherited = events.map(SeenEvent::position).collect();
    }

    /// Checks that every event of an acknowledgement is durable at its reported position.
    ///
    /// # Errors
    /// Fails if an event is missing or at another position.
    pub fn check_ack(&self, partition: u16, acked: &AppendAck) -> CheckResult {
        for (sequence, (id, version, _)) in acked.sequences.clone().zip(&acked.events) {
            let found =
                self.events.get(id).map(|seen| (seen.partition, seen.sequence, seen.version));
            let is_durable = found == Some((partition, sequence, *version));
            require(is_durable, "ghost-local", "not-durable", || {
                format!(
                    "event {id:032x} was acknowledged at {partition}/{sequence}; the disk {}",
                    format_position(found)
                )
            })?;
        }
        Ok(())
    }

    /// Checks that an event observed at `place` is durable there.
    ///
    /// # Errors
    /// Fails if the event is missing or at another position.
    pub fn check_position(&self, id: u128, place: &EventPosition) -> CheckResult {
        let found = self.events.get(&id).map(|seen| (seen.partition, seen.sequence, seen.version));
        let expected = (place.partition, place.sequence, place.version);
        require(found == Some(expected), "acked", "lost/device", || {
            format!("event {id:032x} was seen at {expected:?}; the disk {}", format_position(found))
        })
    }

    /// Checks that an event that a read returned is durable.
    ///
    /// # Errors
    /// Fails if the durable log lacks the event.
    pub fn check_read_event(
        &mut self,
        device: &impl DurableView,
        ledger: &Ledger,
        seen: &SeenEvent,
    ) -> CheckResult {
        if !self.events.contains_key(&seen.id) {
            self.read_new_frames(device, ledger)?;
        }
        require(self.events.contains_key(&seen.id), "ghost-local", "read-not-durable", || {
            format!(
                "event {:032x} was read at {}/{}, but it is not durable on the disk",
                seen.id, seen.partition, seen.sequence
            )
        })
    }

    /// Returns all durable events by id.
    pub fn events(&self) -> &BTreeMap<u128, SeenEvent> {
        &self.events
    }

    /// Returns the durable internal log records (notes).
    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Returns the append times of all durable frames.
    pub fn append_times(&self) -> &AppendTimes {
        &self.timeline
    }

    /// Returns the sum of the buckets' last terms, which is an upper bound on the number of leaders so far.
    pub fn term_sum(&self) -> u64 {
        self.readers.iter().map(|(_, reader)| reader.position().0).sum()
    }

    /// Returns the ids of the durable events of `partition` in log order, limited to `stream` if it is given.
    pub fn event_ids(&self, partition: u16, stream: Option<&Bytes>) -> &[u128] {
        self.ids.get(&(partition, stream.cloned())).map_or(&[], Vec::as_slice)
    }

    /// Returns the durable events of `partition`, starting at `sequence`.
    pub fn events_from(&self, partition: u16, sequence: u64) -> impl Iterator<Item = &SeenEvent> {
        let skipped = usize::try_from(sequence).unwrap_or(usize::MAX);
        let ids = self.event_ids(partition, None).iter().skip(skipped);
        ids.filter_map(|id| self.events.get(id))
    }

    /// Records the server-generated ids of durable events in the ledger.
    pub fn record_generated_ids(&mut self, ledger: &mut Ledger) {
        for seen in self.generated.drain(..).filter_map(|id| self.events.get(&id)) {
            if seen.name == NOTICE {
                ledger.add_server_event(seen);
            } else {
                ledger.set_generated_id(&seen.metadata, seen.id);
            }
        }
    }

    /// Returns the locations of the transaction frames, in the order in which they were read.
    pub fn frames(&self) -> &[FrameLocation] {
        &self.frames
    }

    /// Returns the end of the durable log of the bucket that contains `path`.
    pub fn log_tip(&self, path: &Path) -> Option<LogTip> {
        let bucket = self.readers.iter().position(|(dir, _)| path.starts_with(dir))?;
        let (_, reader) = self.readers.get(bucket)?;
        let tip = self.tips.get(&(bucket, reader.segment()));
        let last_frame_len = tip.map_or(0, |(_, len)| *len);
        Some(LogTip { segment: reader.segment(), end: reader.offset(), last_frame_len })
    }

    /// Returns whether the segment at `path` has an index file that was written after the segment was last active.
    pub fn has_current_index(&self, host: &SimHost, path: &Path) -> bool {
        let index = path.with_extension("idx");
        host.current_image(&index).is_some_and(|it| self.outdated_indexes.get(&index) != Some(&it))
    }

    /// Checks that each indexed segment ends with its last frame on the device. A segment is exempt if it became active
    /// again because all later frames were torn and truncated, which makes its index file stale.
    ///
    /// # Errors
    /// Fails if a sealed segment has a different durable length.
    pub fn check_sealed_segments(&mut self, host: &SimHost) -> CheckResult {
        for (place, end) in &self.segment_ends {
            let Some((dir, reader)) = self.readers.get(place.0) else { continue };
            let path = dir.join(segment_name(place.1));
            let index = path.with_extension("idx");
            if place.1 == reader.segment()
                && let Some(contents) = host.durable_image(&index)
            {
                self.outdated_indexes.insert(index.clone(), contents);
            }
            if self.outdated_indexes.contains_key(&index)
                || host.read_durable(&index, 0, &mut []).is_none()
            {
                continue;
            }
            let expanded = compacted::read(&DurableFiles { device: host, dir }, place.1);
            let len =
                expanded.map(|it| it.len() as u64).or_else(|| host.read_durable(&path, 0, &mut []));
            require(len == Some(*end), "ghost-local", "sealed-not-final", || {
                format!(
                    "{} is sealed, but its durable length is {len:?} and its frames end at {end}",
                    path.display()
                )
            })?;
        }
        Ok(())
    }

    /// Counts the events per partition by reading the whole log, including unsynced data.
    pub fn count_visible(dir: &Path, buckets: u16, host: &SimHost) -> BTreeMap<u16, u64> {
        let mut counts = BTreeMap::new();
        for (dir, mut reader) in bucket_readers(dir, buckets) {
            while let Ok(frame) = reader.next_frame(&VisibleFiles { host, dir: &dir }) {
                for event in frame.events {
                    *counts.entry(event.partition).or_default() += 1;
                }
            }
        }
        counts
    }

    /// Returns the next sequence of each partition and the next version of each stream, according to the durable log.
    pub fn next_positions(&self) -> &NextPositions {
        &self.progress
    }

    /// Returns the directory of a bucket.
    pub fn bucket_dir(&self, bucket: u16) -> Option<&Path> {
        self.readers.get(usize::from(bucket)).map(|(dir, _)| dir.as_path())
    }

    /// Returns the path of the segment file that contains the frame at `place`.
    pub fn segment_path(&self, place: &FrameLocation) -> Option<PathBuf> {
        Some(self.bucket_dir(place.bucket)?.join(segment_name(place.segment)))
    }
}
