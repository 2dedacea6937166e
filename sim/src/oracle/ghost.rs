//! The checkers' ground truth: the log as the simulator's own parser reads it from the durable bytes of the simulated
//! disks, regardless of what the store reports. An event must already be in this log when its append is acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use sierradb_io::sim::SimHost;

use super::erased::{self, NOTICE};
use super::gapless::Progress;
use super::invention;
use super::ledger::{EventPosition, Ledger};
use super::notes::Notes;
use super::removals::Removals;
use super::times::{self, Timeline};
use crate::disks::Device;
use crate::history::{Acked, Seen};
use crate::reader::{End, Image, LogReader, StoredFrame, compacted, frame_at, segment_name};
use crate::violation::{Checked, Violation, require};

/// The location of a durable frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FramePlace {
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
struct Visible<'a> {
    host: &'a SimHost,
    dir: &'a Path,
}

impl Image for Visible<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.host.read_current(self.dir.join(file), offset, buf)
    }
}

/// The durable files of one bucket.
struct Durable<'a, D> {
    device: &'a D,
    dir: &'a Path,
}

impl<D: Device> Image for Durable<'_, D> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.device.read_durable(&self.dir.join(file), offset, buf)
    }

    fn expanded_copy(&self, file: &str) -> Option<Vec<u8>> {
        self.device.expanded_copy(&self.dir.join(file))
    }
}

/// An incrementally read copy of the durable log.
#[derive(Debug, Default)]
pub struct Ghost {
    readers: Vec<(PathBuf, LogReader)>,
    progress: Progress,
    events: BTreeMap<u128, Seen>,
    /// Event ids in log order, by partition and stream id. The key without a stream id covers the whole partition.
    ids: BTreeMap<(u16, Option<Bytes>), Vec<u128>>,
    /// Server-generated event ids that were found on disk but not yet copied to the `Ledger` by `name_events`.
    generated: Vec<u128>,
    frames: Vec<FramePlace>,
    /// The end offset and length of the last frame with events, by bucket and segment.
    tips: BTreeMap<(usize, u64), (u64, u64)>,
    /// The end offset of the last frame, with or without events, by bucket and segment.
    segment_ends: BTreeMap<(usize, u64), u64>,
    /// Segments that were indexed and then became active again.
    reopened: BTreeSet<(usize, u64)>,
    /// The frames read from each bucket. Only kept if frames can be rolled back.
    steps: BTreeMap<usize, Vec<Step>>,
    timeline: Timeline,
    /// The servers' internal log records (notes). They are kept apart from the client events in `events` and
    /// `progress`.
    notes: Notes,
    /// The history of erasures and trims, built from the internal log records.
    pub removals: Removals,
    /// The ids of events that were already redacted on disk when first read. `events` stores them with their submitted
    /// content.
    redacted: BTreeSet<u128>,
}

/// The record of one frame read from the log, kept so that the frame can be rolled back.
#[derive(Debug)]
struct Step {
    /// The reader's state before this frame.
    before: LogReader,
    segment: u64,
    offset: u64,
    header_crc: u32,
    events: Vec<u128>,
}

/// Describes an event's position on disk for a violation message.
fn told(found: Option<(u16, u64, u64)>) -> String {
    match found {
        Some((partition, sequence, version)) => {
            format!("has it at {partition}/{sequence} as version {version}")
        }
        None => "does not have it".to_owned(),
    }
}

fn readers(dir: &Path, buckets: u16) -> Vec<(PathBuf, LogReader)> {
    let buckets_dir = dir.join("buckets");
    (0..buckets).map(|it| (buckets_dir.join(format!("{it:05}")), LogReader::new(it))).collect()
}

impl Ghost {
    /// Creates an empty model of the database in `dir`.
    pub fn new(dir: &Path, buckets: u16) -> Self {
        Self { readers: readers(dir, buckets), removals: Removals::new(buckets), ..Self::default() }
    }

    /// Reads the frames that became durable since the last call.
    ///
    /// # Errors
    /// Fails if the log has an event that was never submitted, a gap, a duplicate id, or a misplaced frame.
    pub fn advance(&mut self, device: &impl Device, ledger: &Ledger) -> Checked {
        if !device.refresh()? {
            return Ok(());
        }
        for bucket in 0..self.readers.len() {
            if device.may_take_back() {
                self.take_back(device, ledger, bucket)?;
            }
            while let Some(frame) = self.next_frame(device, bucket)? {
                self.take(Some(ledger), bucket, frame)?;
            }
        }
        Ok(())
    }

    /// Like [`Self::advance`] for a single server, but leaves it to the caller to match events with requests.
    ///
    /// # Errors
    /// Fails if the log has a gap, a duplicate id, or a misplaced frame.
    pub fn advance_unattributed(&mut self, host: &SimHost) -> Checked {
        for bucket in 0..self.readers.len() {
            while let Some(frame) = self.next_frame(host, bucket)? {
                self.take(None, bucket, frame)?;
            }
        }
        Ok(())
    }

    /// Rolls back frames that were replaced on disk, and checks that no client has observed their events.
    fn take_back(&mut self, device: &impl Device, ledger: &Ledger, bucket: usize) -> Checked {
        let Some((dir, reader)) = self.readers.get_mut(bucket) else { return Ok(()) };
        let (steps, image) = (self.steps.entry(bucket).or_default(), Durable { device, dir });
        let mut replaced = None;
        for (number, step) in steps.iter().enumerate().rev() {
            // A segment's first frame may be replaced by a frame at the end of the previous segment.
            let places =
                [(step.before.segment(), step.before.offset()), (step.segment, step.offset)];
            let mut found =
                places.iter().filter_map(|(segment, offset)| frame_at(&image, *segment, *offset));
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
                self.timeline.take_back(bucket_id);
            }
            for id in step.events.iter().rev() {
                self.notes.take_back(*id);
                self.removals.take_back(bucket_id, *id);
                require(ledger.place(*id).is_none(), "acked", "lost/replaced", || {
                    format!("event {id:032x} was seen by a client but was replaced on disk")
                })?;
                if let Some(seen) = self.events.remove(id) {
                    self.progress.take_back(&seen);
                    for stream in [None, Some(seen.stream)] {
                        self.ids.entry((seen.partition, stream)).or_default().pop();
                    }
                }
            }
            *reader = step.before;
        }
        let end = (reader.segment(), reader.offset());
        let is_of_it = |place: &FramePlace| place.bucket == bucket_id;
        self.frames.retain(|place| !is_of_it(place) || (place.segment, place.offset) < end);
        self.segment_ends.retain(|(it, segment), _| *it != bucket || *segment <= end.0);
        self.segment_ends.entry((bucket, end.0)).and_modify(|it| *it = end.1);
        self.tips.retain(|(it, _), _| *it != bucket);
        for place in self.frames.iter().filter(|place| is_of_it(place)) {
            self.tips.insert((bucket, place.segment), (place.offset + place.len, place.len));
        }
        Ok(())
    }

    fn next_frame(&mut self, device: &impl Device, bucket: usize) -> Checked<Option<StoredFrame>> {
        let Some((dir, reader)) = self.readers.get_mut(bucket) else { return Ok(None) };
        let before = device.may_take_back().then(|| reader.clone());
        match reader.next_frame(&Durable { device, dir }) {
            Ok(frame) => {
                let (segment, offset, header_crc) = (frame.segment, frame.offset, reader.chain());
                let events = frame.events.iter().map(|seen| seen.id).collect();
                if let Some(before) = before {
                    let step = Step { before, segment, offset, header_crc, events };
                    self.steps.entry(bucket).or_default().push(step);
                }
                Ok(Some(frame))
            }
            Err(End::Nothing) => Ok(None),
            Err(End::Redaction(what)) => Err(Violation::new("erased", "format", what)),
            Err(End::Wrong(what)) => Err(Violation::new("gapless", "log/frame", what)),
        }
    }

    fn take(&mut self, ledger: Option<&Ledger>, bucket: usize, frame: StoredFrame) -> Checked {
        let place = FramePlace {
            bucket: u16::try_from(bucket).unwrap_or(u16::MAX),
            segment: frame.segment,
            offset: frame.offset,
            len: frame.len,
        };
        self.segment_ends.insert((bucket, place.segment), place.offset + place.len);
        if frame.events.is_empty() {
            return Ok(());
        }
        self.timeline.add(place.bucket, &frame)?;
        self.tips.insert((bucket, place.segment), (place.offset + place.len, place.len));
        self.frames.push(place.clone());
        if frame.is_note {
            for note in frame.events.iter().filter(|it| it.stream == "removals") {
                self.removals.add(place.bucket, note)?;
            }
            return frame.events.iter().try_for_each(|note| self.notes.add(place.bucket, note));
        }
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
            let (op, nth) = invention::origin(ledger, &seen)?;
            events.push((op, nth));

            let draft = ledger.op(op).submission.events.get(nth);
            if draft.is_some_and(|draft| draft.timestamp_ns.is_none()) {
                times::given(frame.append_time_ns, &seen)?;
            }
            let id = seen.id;
            if draft.is_some_and(|draft| draft.id != id) {
                self.generated.push(id);
            }
            if let Some(draft) = draft.filter(|_| seen.is_erased).cloned() {
                self.redacted.insert(id);
                seen = Seen {
                    payload: draft.payload,
                    metadata: draft.metadata,
                    tags: draft.tags,
                    is_erased: false,
                    ..seen
                };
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

    fn insert(&mut self, seen: Seen) -> Checked {
        self.progress.next(&seen)?;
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
    pub fn redacted(&self) -> &BTreeSet<u128> {
        &self.redacted
    }

    /// After a restore or recovery, allows reads to report the log's redacted events as erased.
    pub fn inherit_redacted(&mut self) {
        let events = self.redacted.iter().filter_map(|id| self.events.get(id));
        self.removals.inherited = events.map(Seen::position).collect();
    }

    /// Checks that every event of an acknowledgement is durable at its reported position.
    ///
    /// # Errors
    /// Fails if an event is missing or at another position.
    pub fn holds(&self, partition: u16, acked: &Acked) -> Checked {
        for (sequence, (id, version, _)) in acked.sequences.clone().zip(&acked.events) {
            let found =
                self.events.get(id).map(|seen| (seen.partition, seen.sequence, seen.version));
            let is_durable = found == Some((partition, sequence, *version));
            require(is_durable, "ghost-local", "not-durable", || {
                format!(
                    "event {id:032x} was acknowledged at {partition}/{sequence}; the disk {}",
                    told(found)
                )
            })?;
        }
        Ok(())
    }

    /// Checks that an event observed at `place` is durable there.
    ///
    /// # Errors
    /// Fails if the event is missing or at another position.
    pub fn holds_place(&self, id: u128, place: &EventPosition) -> Checked {
        let found = self.events.get(&id).map(|seen| (seen.partition, seen.sequence, seen.version));
        let expected = (place.partition, place.sequence, place.version);
        require(found == Some(expected), "acked", "lost/device", || {
            format!("event {id:032x} was seen at {expected:?}; the disk {}", told(found))
        })
    }

    /// Checks that an event that a read returned is durable.
    ///
    /// # Errors
    /// Fails if the durable log lacks the event.
    pub fn holds_seen(&mut self, device: &impl Device, ledger: &Ledger, seen: &Seen) -> Checked {
        if !self.events.contains_key(&seen.id) {
            self.advance(device, ledger)?;
        }
        require(self.events.contains_key(&seen.id), "ghost-local", "read-not-durable", || {
            format!(
                "event {:032x} was read at {}/{}, but it is not durable on the disk",
                seen.id, seen.partition, seen.sequence
            )
        })
    }

    /// Returns all durable events by id.
    pub fn events(&self) -> &BTreeMap<u128, Seen> {
        &self.events
    }

    /// Returns the durable internal log records (notes).
    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Returns the append times of all durable frames.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Returns the sum of the buckets' last terms, which is an upper bound on the number of leaders so far.
    pub fn terms(&self) -> u64 {
        self.readers.iter().map(|(_, reader)| reader.position().0).sum()
    }

    /// Returns the ids of the durable events of `partition` in log order, limited to `stream` if it is given.
    pub fn ids_of(&self, partition: u16, stream: Option<&Bytes>) -> &[u128] {
        self.ids.get(&(partition, stream.cloned())).map_or(&[], Vec::as_slice)
    }

    /// Returns the durable events of `partition`, starting at `sequence`.
    pub fn events_from(&self, partition: u16, sequence: u64) -> impl Iterator<Item = &Seen> {
        let ids = self
            .ids_of(partition, None)
            .iter()
            .skip(usize::try_from(sequence).unwrap_or(usize::MAX));
        ids.filter_map(|id| self.events.get(id))
    }

    /// Records the server-generated ids of durable events in the ledger.
    pub fn name_events(&mut self, ledger: &mut Ledger) {
        for seen in self.generated.drain(..).filter_map(|id| self.events.get(&id)) {
            if seen.name == NOTICE {
                ledger.adopt(seen);
            } else {
                ledger.name(&seen.metadata, seen.id);
            }
        }
    }

    /// Returns the locations of the transaction frames, in the order in which they were read.
    pub fn frames(&self) -> &[FramePlace] {
        &self.frames
    }

    /// Returns the end of the durable log of the bucket that contains `path`.
    pub fn log_of(&self, path: &Path) -> Option<LogTip> {
        let bucket = self.readers.iter().position(|(dir, _)| path.starts_with(dir))?;
        let (_, reader) = self.readers.get(bucket)?;
        let tip = self.tips.get(&(bucket, reader.segment()));
        let last_frame_len = tip.map_or(0, |(_, len)| *len);
        Some(LogTip { segment: reader.segment(), end: reader.offset(), last_frame_len })
    }

    /// Checks that each indexed segment ends with its last frame on the device. A segment is exempt if it became active
    /// again because all later frames were torn and truncated, which makes its index file stale.
    ///
    /// # Errors
    /// Fails if a sealed segment has a different durable length.
    pub fn sealed_are_final(&mut self, host: &SimHost) -> Checked {
        for (place, end) in &self.segment_ends {
            let Some((dir, reader)) = self.readers.get(place.0) else { continue };
            let path = dir.join(segment_name(place.1));
            if self.reopened.contains(place)
                || host.read_durable(path.with_extension("idx"), 0, &mut []).is_none()
            {
                continue;
            }
            if place.1 == reader.segment() {
                self.reopened.insert(*place);
                continue;
            }
            let expanded = compacted::read(&Durable { device: host, dir }, place.1);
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
    pub fn count_seen(dir: &Path, buckets: u16, host: &SimHost) -> BTreeMap<u16, u64> {
        let mut counts = BTreeMap::new();
        for (dir, mut reader) in readers(dir, buckets) {
            while let Ok(frame) = reader.next_frame(&Visible { host, dir: &dir }) {
                for event in frame.events {
                    *counts.entry(event.partition).or_default() += 1;
                }
            }
        }
        counts
    }

    /// Returns the next sequence of each partition and the next version of each stream, according to the durable log.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns the directory of a bucket.
    pub fn bucket_dir(&self, bucket: u16) -> Option<&Path> {
        self.readers.get(usize::from(bucket)).map(|(dir, _)| dir.as_path())
    }

    /// Returns the path of the segment file that contains the frame at `place`.
    pub fn segment_path(&self, place: &FramePlace) -> Option<PathBuf> {
        Some(self.bucket_dir(place.bucket)?.join(segment_name(place.segment)))
    }
}
