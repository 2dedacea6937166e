//! Checks the invariants that span frames: gapless sequences and versions, one partition key per stream, and unique
//! ids.
//!
//! Sequences are checked in the first pass over the log. Streams and ids may not fit into memory, so each pass checks
//! only the streams and ids with `hash % passes == pass`. The number of passes doubles whenever a pass exceeds its
//! memory budget.

use std::collections::BTreeMap;

use sierradb_io::{Map, map};
use uuid::Uuid;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::report::{FindingLocation, Findings, PartitionReport, Problem};
use crate::base::extension::{self, ExtensionError};
use crate::directory::manifest::Manifest;
use crate::segment::event_codec::{DecodedEvent, append_time_ns, decode_events};
use crate::segment::frame::{Frame, FrameKind};

/// A partition and a full (unhashed) event id, in 18 bytes.
type PartitionAndId = (u16, [u8; 16]);

/// The state of a stream after its last event so far.
#[derive(Debug, Clone, Copy)]
struct StreamEnd {
    next_version: u64,
    partition_key: Uuid,
}

/// Checks the sequences, versions, partition keys and ids of one bucket.
#[derive(Debug)]
pub(super) struct ContinuityCheck {
    bucket_id: u16,
    bucket_count: u16,
    budget: usize,
    pass: u64,
    passes: u64,
    /// Whether every event so far was read from the log, rather than only counted from an index file. Stream versions
    /// and event ids are checked only while this is true.
    has_all_events: bool,
    last_append_ns: u64,
    partitions: BTreeMap<u16, PartitionReport>,
    streams: Map<u128, StreamEnd>,
    ids: Vec<PartitionAndId>,
    keys: Vec<(u16, u128)>,
}

impl ContinuityCheck {
    pub(super) fn new(bucket_id: u16, manifest: &Manifest, budget: usize) -> Self {
        Self {
            bucket_id,
            bucket_count: manifest.bucket_count,
            budget,
            pass: 0,
            passes: 1,
            has_all_events: true,
            last_append_ns: 0,
            partitions: BTreeMap::new(),
            streams: map(0),
            ids: Vec::new(),
            keys: Vec::new(),
        }
    }

    /// Returns the number of the current pass over the log, starting at 0.
    pub(super) fn current_pass(&self) -> u64 {
        self.pass
    }

    pub(super) fn into_partitions(self) -> impl Iterator<Item = PartitionReport> {
        self.partitions.into_values()
    }

    /// Counts a partition's events from an index file instead of reading them.
    pub(super) fn count_partition(
        &mut self,
        part: PartitionReport,
        place: FindingLocation,
        findings: &mut Findings,
    ) {
        let (partition, next) = (part.partition_id, part.last_sequence + 1);
        self.check_sequences(partition, part.first_sequence, part.events, next, place, findings);
        self.has_all_events = false;
    }

    /// Checks the next frame of the log, and returns its number of events.
    pub(super) fn add_frame(
        &mut self,
        frame: &Frame,
        place: FindingLocation,
        findings: &mut Findings,
    ) -> u64 {
        match frame.header.kind {
            FrameKind::Transaction => {}
            FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => return 0,
        }
        let unreadable = |cause: String| Problem::Transaction { index: frame.header.index, cause };
        let (partition_key, events) = match decode_events(frame) {
            Ok(found) => found,
            Err(error) => {
                findings.add_corruption(place, unreadable(error.to_string()));
                return 0;
            }
        };
        if self.pass == 0 {
            self.check_frame(frame, place, findings);
        }
        let mut count = 0;
        for event in events {
            let event = match event {
                Ok(event) => event,
                Err(error) => {
                    findings.add_corruption(place, unreadable(error.to_string()));
                    break;
                }
            };
            count += 1;
            if self.pass == 0
                && let Some(cause) = content_problem(&event)
            {
                findings.add_corruption(place, unreadable(cause));
            }
            if self.has_all_events {
                self.add_event(frame.header.partition, partition_key, &event, place, findings);
            }
        }
        count
    }

    fn check_frame(&mut self, frame: &Frame, place: FindingLocation, findings: &mut Findings) {
        let (partition, first) = (frame.header.partition, frame.header.first_sequence);
        if partition.checked_rem(self.bucket_count) != Some(self.bucket_id) {
            findings.add_corruption(place, Problem::ForeignPartition { partition_id: partition });
        }
        let time = append_time_ns(frame).unwrap_or(0);
        if time < self.last_append_ns {
            let last = self.last_append_ns;
            findings.add_corruption(place, Problem::AppendTime { last, found: time });
        }
        self.last_append_ns = self.last_append_ns.max(time);
        let count = u64::from(frame.header.event_count);
        let next = frame.header.next_sequence();
        self.check_sequences(partition, first, count, next, place, findings);
    }

    fn check_sequences(
        &mut self,
        partition: u16,
        first: u64,
        count: u64,
        next: u64,
        place: FindingLocation,
        findings: &mut Findings,
    ) {
        let entry = self.partitions.entry(partition);
        let report = entry.or_insert(PartitionReport {
            partition_id: partition,
            events: 0,
            first_sequence: first,
            last_sequence: 0,
        });
        let expected = if report.events == 0 { 0 } else { report.last_sequence + 1 };
        if first != expected {
            let problem = Problem::Sequence { partition_id: partition, expected, found: first };
            findings.add_corruption(place, problem);
        }
        report.events += count;
        report.last_sequence = next.saturating_sub(1);
    }

    fn add_event(
        &mut self,
        partition: u16,
        partition_key: Uuid,
        event: &DecodedEvent<'_>,
        place: FindingLocation,
        findings: &mut Findings,
    ) {
        if self.is_in_pass(xxh3_64(event.event_id.as_bytes())) {
            self.ids.push((partition, *event.event_id.as_bytes()));
        }
        if let Ok(Some(key)) = extension::idempotency_key(event.extensions) {
            let hash = xxh3_128(key);
            if self.is_in_pass(low_half(hash)) {
                self.keys.push((partition, hash));
            }
        }
        let name = [&partition.to_le_bytes(), event.stream_id].concat();
        let hash = xxh3_128(&name);
        if self.is_in_pass(low_half(hash)) {
            let found = StreamEnd { next_version: event.stream_version + 1, partition_key };
            let before = self.streams.insert(hash, found);
            check_stream(partition, event, before, found, place, findings);
        }
        if self.streams.len() + self.ids.len() + self.keys.len() > self.budget {
            self.double_passes();
        }
    }

    fn is_in_pass(&self, hash: u64) -> bool {
        hash % self.passes == self.pass
    }

    /// Doubles the number of passes over the log to stay within the memory budget. Drops the ids and streams whose
    /// hashes now belong to a later pass.
    fn double_passes(&mut self) {
        self.passes *= 2;
        let (pass, passes) = (self.pass, self.passes);
        let is_mine = |hash: u64| hash % passes == pass;
        self.ids.retain(|(_, id)| is_mine(xxh3_64(id)));
        self.keys.retain(|(_, hash)| is_mine(low_half(*hash)));
        self.streams.retain(|hash, _| is_mine(low_half(*hash)));
    }

    /// Ends a pass over the log, and reports duplicate event ids and idempotency keys. Returns whether another pass is
    /// needed.
    pub(super) fn end_pass(&mut self, findings: &mut Findings) -> bool {
        self.ids.sort_unstable();
        for pair in self.ids.windows(2) {
            if let [(partition_id, id), second] = pair
                && (*partition_id, *id) == *second
            {
                let (partition_id, event_id) = (*partition_id, Uuid::from_bytes(*id));
                let problem = Problem::RepeatedId { partition_id, event_id };
                findings.add_corruption(FindingLocation::BUCKET, problem);
            }
        }
        self.keys.sort_unstable();
        for pair in self.keys.windows(2) {
            if let [first, second] = pair
                && first == second
            {
                let problem = Problem::RepeatedKey { partition_id: first.0 };
                findings.add_corruption(FindingLocation::BUCKET, problem);
            }
        }
        self.ids.clear();
        self.keys.clear();
        self.streams.clear();
        self.pass += 1;
        self.pass < self.passes
    }
}

fn check_stream(
    partition_id: u16,
    event: &DecodedEvent<'_>,
    before: Option<StreamEnd>,
    found: StreamEnd,
    place: FindingLocation,
    findings: &mut Findings,
) {
    let stream_id = || String::from_utf8_lossy(event.stream_id).into_owned();
    let expected = before.map_or(0, |before| before.next_version);
    if event.stream_version != expected {
        let (stream_id, found) = (stream_id(), event.stream_version);
        findings
            .add_corruption(place, Problem::Version { partition_id, stream_id, expected, found });
    }
    if let Some(before) = before
        && before.partition_key != found.partition_key
    {
        let (expected, found) = (before.partition_key, found.partition_key);
        let stream_id = stream_id();
        findings
            .add_corruption(place, Problem::StreamKey { partition_id, stream_id, expected, found });
    }
}

/// Describes the problem with an event's stream id, name or extensions, if there is one.
fn content_problem(event: &DecodedEvent<'_>) -> Option<String> {
    let is_text = |bytes: &[u8]| std::str::from_utf8(bytes).is_ok();
    if !is_text(event.stream_id) || event.stream_id.contains(&0) {
        return Some(format!("event {} has an invalid stream id", event.position));
    }
    if !is_text(event.name) {
        return Some(format!("the name of event {} is not valid UTF-8", event.position));
    }
    match extension::check_readable(event.extensions) {
        // An unknown mandatory extension is not corruption: a later release can read the event.
        Ok(()) | Err(ExtensionError::MustKnow { .. }) => None,
        Err(error) => Some(format!("event {} has invalid extensions: {error}", event.position)),
    }
}

fn low_half(hash: u128) -> u64 {
    u64::try_from(hash & u128::from(u64::MAX)).expect("the mask leaves 64 bits")
}
