//! Checks a cluster's disks with the independent reader: an acknowledged event must be durable on a majority, and all
//! logs must be equal at the end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use sierradb_io::sim::SimHost;

use crate::reader::{BucketFiles, LogReader, StopReason, StoredFrame};
use crate::violation::{CheckResult, Violation, require};

/// Event ids by partition and sequence.
pub type IdsByPosition = BTreeMap<(u16, u64), u128>;

/// An event: segment and offset of its frame, its partition and sequence, and its id.
type LocatedEvent = ((u64, u64), (u16, u64), u128);

/// A log search starts this many frames before the event that the previous search found, because acknowledgements do
/// not arrive in log order.
const STEPS_BACK: usize = 8;

/// For each machine and bucket, a log reader positioned shortly before the last event found. The next search can safely
/// resume there, because each frame contains its predecessor's checksum.
pub type ReaderCache = BTreeMap<(usize, u16), LogReader>;

/// The logs of all machines.
pub struct ReplicaLogs<'a> {
    machines: &'a [SimHost],
    dir: &'a str,
    /// The zero-based numbers of the machines that hold each bucket.
    holders: BTreeMap<u16, Vec<usize>>,
    trusted: Option<usize>,
}

/// The durable files of a bucket.
pub struct DurableFiles<'a> {
    machine: &'a SimHost,
    dir: String,
}

impl<'a> DurableFiles<'a> {
    /// Creates a view of `bucket` in the data directory `dir` of `machine`.
    pub fn new(machine: &'a SimHost, dir: &str, bucket: u16) -> Self {
        Self { machine, dir: format!("{dir}/buckets/{bucket:05}") }
    }
}

impl BucketFiles for DurableFiles<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.machine.read_durable(format!("{}/{file}", self.dir), offset, buf)
    }
}

impl<'a> ReplicaLogs<'a> {
    /// Creates a view of the logs in the data directory `dir` of each machine.
    pub fn new(machines: &'a [SimHost], dir: &'a str, holders: BTreeMap<u16, Vec<usize>>) -> Self {
        Self { machines, dir, holders, trusted: None }
    }

    /// Excludes a machine that has lost its disk.
    #[must_use]
    pub fn without_machine(mut self, machine: Option<usize>) -> Self {
        self.holders.values_mut().for_each(|holders| holders.retain(|it| Some(*it) != machine));
        self
    }

    /// Assumes that `machine` holds every event, because it may have done so before it lost its disk.
    #[must_use]
    pub fn assume_complete(self, machine: Option<usize>) -> Self {
        Self { trusted: machine, ..self }
    }

    fn replica_hosts(&self, bucket: u16) -> impl Iterator<Item = &'a SimHost> {
        self.numbered_hosts(bucket).map(|(_, machine)| machine)
    }

    fn numbered_hosts(&self, bucket: u16) -> impl Iterator<Item = (usize, &'a SimHost)> {
        let machines = self.machines;
        let holders = self.holders.get(&bucket).into_iter().flatten();
        holders.filter_map(move |number| Some((*number, machines.get(*number)?)))
    }

    fn durable_files(&self, machine: &'a SimHost, bucket: u16) -> DurableFiles<'a> {
        DurableFiles::new(machine, self.dir, bucket)
    }

    /// Checks that an acknowledged event is durable on a majority of its bucket's machines.
    ///
    /// # Errors
    /// Fails if too few disks have the event.
    pub fn require_quorum(
        &self,
        marks: &mut ReaderCache,
        place: (u16, u64),
        id: u128,
    ) -> CheckResult {
        let buckets = u16::try_from(self.holders.len()).unwrap_or(u16::MAX).max(1);
        let bucket = place.0 % buckets;
        let count = self.replica_hosts(bucket).count();
        // Search from the saved reader positions first, which usually finds the event on a majority without rereading
        // whole logs.
        let mut holders = self.count_disks_with(place, id, bucket, marks);
        if 2 * holders <= count {
            marks.clear();
            holders = self.count_disks_with(place, id, bucket, marks);
        }
        if 2 * holders > count {
            return Ok(());
        }
        let ends: Vec<String> =
            self.replica_hosts(bucket).map(|it| self.describe_log_end(it, bucket)).collect();
        let detail = format!(
            "{id:x} at {place:?} was acknowledged, but only {holders} of {count} disks hold it; their logs end {}",
            ends.join(", ")
        );
        Err(Violation::new("ghost-quorum", "not-durable", detail))
    }

    /// Counts the disks that hold an event, stopping at a majority.
    fn count_disks_with(
        &self,
        place: (u16, u64),
        id: u128,
        bucket: u16,
        marks: &mut ReaderCache,
    ) -> usize {
        let enough = self.replica_hosts(bucket).count() / 2 + 1;
        let mut has_it = |(number, machine): &(usize, &SimHost)| {
            if self.trusted == Some(*number) {
                return true;
            }
            let mark = marks.get(&(*number, bucket)).cloned();
            let start = mark.unwrap_or_else(|| LogReader::new(bucket));
            let found = find_event(&self.durable_files(machine, bucket), start, place, id);
            let is_found = found.is_some();
            marks.extend(found.map(|mark| ((*number, bucket), mark)));
            is_found
        };
        self.numbered_hosts(bucket).filter(|it| has_it(it)).take(enough).count()
    }

    fn describe_log_end(&self, machine: &SimHost, bucket: u16) -> String {
        let (image, mut reader) = (self.durable_files(machine, bucket), LogReader::new(bucket));
        let mut events = 0;
        loop {
            match reader.next_frame(&image) {
                Ok(frame) => events += frame.events.len(),
                Err(end) => {
                    let (segment, offset) = (reader.segment(), reader.offset());
                    return format!(
                        "after {events} events in segment {segment} at {offset} ({end:?})"
                    );
                }
            }
        }
    }

    /// Checks that all replicas hold the same log, and returns its events.
    ///
    /// # Errors
    /// Fails if two logs differ or one is invalid.
    pub fn require_equal(&self) -> CheckResult<IdsByPosition> {
        let (mut stored, mut notes) = (IdsByPosition::new(), BTreeSet::new());
        for bucket in self.holders.keys().copied() {
            let mut first: Option<Vec<LocatedEvent>> = None;
            for (machine, number) in self.replica_hosts(bucket).zip(1..) {
                let log = self.read_log(machine, bucket, &mut notes)?;
                let known = first.get_or_insert_with(|| log.clone());
                let differs = known.iter().zip(&log).position(|(a, b)| a != b);
                let is_equal = differs.is_none() && known.len() == log.len();
                require(is_equal, "segments-equal", "log", || {
                    format!(
                        "bucket {bucket}: replica {number} has {} events and the first replica has {}; they differ at {differs:?}",
                        log.len(),
                        known.len()
                    )
                })?;
            }
            let events = first.unwrap_or_default().into_iter().filter(|it| !notes.contains(&it.2));
            stored.extend(events.map(|(_, place, id)| (place, id)));
        }
        Ok(stored)
    }

    /// Reads a log, and adds the ids of its notes to `notes`.
    fn read_log(
        &self,
        machine: &SimHost,
        bucket: u16,
        notes: &mut BTreeSet<u128>,
    ) -> CheckResult<Vec<LocatedEvent>> {
        let (image, mut reader) = (self.durable_files(machine, bucket), LogReader::new(bucket));
        let mut log = Vec::new();
        let mut next: BTreeMap<u16, u64> = BTreeMap::new();
        loop {
            let frame = match reader.next_frame(&image) {
                Ok(frame) => frame,
                Err(StopReason::Nothing) => return Ok(log),
                Err(StopReason::Wrong(what) | StopReason::Redaction(what)) => {
                    return Err(Violation::new("gapless", "disk", what));
                }
            };
            notes.extend(frame.events.iter().filter(|_| frame.is_note).map(|it| it.id));
            for event in frame.events {
                let expected = next.entry(event.partition).or_default();
                require(event.sequence == *expected, "gapless", "sequence", || {
                    format!("partition {}: got {}, not {expected}", event.partition, event.sequence)
                })?;
                *expected += 1;
                let place = (event.partition, event.sequence);
                log.push(((frame.segment, frame.offset), place, event.id));
            }
        }
    }
}

/// Reads all durable frames from the bucket directory `dir` on `machine`.
pub fn read_frames(machine: &SimHost, dir: &str) -> Vec<StoredFrame> {
    let number = dir.rsplit('/').next().and_then(|name| name.parse().ok());
    let mut reader = LogReader::new(number.unwrap_or(0));
    let image = DurableFiles { machine, dir: dir.to_owned() };
    std::iter::from_fn(|| reader.next_frame(&image).ok()).collect()
}

/// Searches for an event from the position of `reader`. Returns a reader positioned a few frames before the event.
pub(super) fn find_event(
    image: &DurableFiles<'_>,
    mut reader: LogReader,
    place: (u16, u64),
    id: u128,
) -> Option<LogReader> {
    let mut passed = VecDeque::from([reader.clone()]);
    while let Ok(frame) = reader.next_frame(image) {
        let mut events = frame.events.iter();
        if events.any(|event| (event.partition, event.sequence) == place && event.id == id) {
            return passed.pop_front();
        }
        if passed.len() == STEPS_BACK {
            passed.pop_front();
        }
        passed.push_back(reader.clone());
    }
    None
}
