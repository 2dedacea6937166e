//! `import --dry-run`: finds the lines that an import would refuse, and stores nothing.
//!
//! The reader and `preflight` report what every import checks first. This module compares all lines with each other and with the
//! database. It assumes that each bad line will be corrected, so that one mistake is reported once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use indicatif::HumanCount;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::EScan;
use sierradb_protocol::reply::{Event, EventBatch};
use sierradb_protocol::{Command, PartitionId, StreamId, Value};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cli::tool::import::batcher::Batch;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::{EventLine, LineKind};
use crate::cli::tool::import_policy::{
    AppendFailure, VersionPolicy, VersionRanges, explain_version, stream_key,
};
use crate::cli::tool::import_writer::{fetch_next_versions, fetch_stored_events};

/// The maximum number of event ids that are remembered. Later ids are compared only with these, and the summary says so.
const REMEMBERED_IDS: usize = 10_000_000;

/// The state that the database would have after the lines so far.
pub(super) struct DryRun {
    pub(super) peer: RespClient,
    versions: VersionPolicy,
    ids: BTreeMap<(PartitionId, Uuid), FirstOccurrence>,
    streams: BTreeMap<(PartitionId, StreamId), StreamState>,
    /// The erased events of the file that the database does not have, not even trimmed.
    absent_erased: BTreeSet<Uuid>,
    /// The numbers of the lines that could not be parsed, in ascending order.
    unparsed: Vec<u64>,
    events: u64,
    /// The number of events whose versions the database has trimmed.
    trimmed: u64,
    pub(super) errors: u64,
}

struct FirstOccurrence {
    line: u64,
    content_hash: u64,
}

struct StreamState {
    key: Uuid,
    /// The versions that are not trimmed.
    visible: Range<u64>,
    last_line: u64,
}

impl DryRun {
    pub(super) fn new(peer: RespClient, versions: VersionPolicy) -> Self {
        let (ids, streams, unparsed) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        Self {
            peer,
            versions,
            absent_erased: BTreeSet::new(),
            ids,
            streams,
            unparsed,
            events: 0,
            trimmed: 0,
            errors: 0,
        }
    }

    /// Returns the errors of a batch, including those that are already `known`, in the order of their lines.
    pub(super) async fn check(
        &mut self,
        batch: Batch,
        known: Vec<LineError>,
    ) -> Result<Vec<LineError>, RespError> {
        let Batch { appends, mut faults, .. } = batch;
        self.unparsed.extend(faults.iter().map(|fault| fault.line));
        faults.extend(known);
        let mut report = |line, cause: Option<String>| {
            faults.extend(cause.map(|cause| LineError { line, cause }))
        };
        for append in &appends {
            let mut ids = BTreeSet::new();
            for line in append.lines.iter().filter(|line| !ids.insert(line.event.event_id)) {
                report(line.number, Some("the transaction has this event_id twice".to_owned()));
            }
        }
        for append in &appends {
            let mut last = BTreeMap::new();
            for line in &append.lines {
                let Some(version) = self.versions.required_version(line) else { continue };
                let previous = last.insert(stream_key(line), version);
                if previous.is_some_and(|it| it.checked_add(1) != Some(version)) {
                    let cause = "the versions of a stream must be consecutive within a transaction";
                    report(line.number, Some(cause.to_owned()));
                }
            }
        }
        let lines: Vec<_> = appends.iter().flat_map(|append| &append.lines).collect();
        let ends = fetch_next_versions(&mut self.peer, &appends).await?;
        let (stored, extents) = fetch_stored_events(&mut self.peer, &lines).await?;
        for ((key, stream_id), _) in ends.iter().filter(|(_, it)| it.next > 0) {
            self.load_key(*key, stream_id).await?;
        }
        for (line, stored) in lines.into_iter().zip(&stored) {
            self.events += u64::from(!line.is_placeholder());
            let conflict = match self.is_duplicate(line, stored) {
                Ok(true) => continue,
                result => result.err(),
            };
            let (name, version) = (stream_key(line), self.versions.required_version(line));
            let StreamState { visible, .. } = self.stream_state(line);
            visible.start = extents.get(&name).map_or(visible.start, |it| it.start);
            visible.end = ends.get(&name).map_or(0, |it| it.next).max(visible.end);
            let is_trimmed = version.unwrap_or(0) < visible.start;
            if line.kind == LineKind::Erased && *stored == Value::Null && !is_trimmed {
                self.absent_erased.extend(line.event.event_id);
            }
            report(line.number, conflict.or(self.simulate_append(line)));
        }
        sierradb_io::cold_sort_by_key(&mut faults, |fault| fault.line);
        faults.dedup_by_key(|fault| fault.line);
        self.errors += faults.len() as u64;
        Ok(faults)
    }

    /// Returns whether the database may have an event that a notice lists.
    pub(super) fn may_be_stored(&self, event_id: Uuid) -> bool {
        !self.absent_erased.contains(&event_id)
    }

    /// Looks up the key under which the partition of `key` stores a stream, unless it is known.
    async fn load_key(&mut self, key: Uuid, stream_id: &StreamId) -> Result<(), RespError> {
        let name = (PartitionId::of_key(key, self.peer.partitions), stream_id.clone());
        let Entry::Vacant(entry) = self.streams.entry(name) else { return Ok(()) };
        let scan = EScan {
            is_reversed: true,
            partition_key: Some(key),
            count: Some(1),
            ..EScan::new(stream_id.clone())
        };
        let reply = self.peer.request(&Command::EScan(scan)).await?;
        if let Some(event) = EventBatch::read(&reply).ok().and_then(|mut it| it.events.pop()) {
            entry.insert(StreamState { key: event.partition_key, visible: 0..0, last_line: 0 });
        }
        Ok(())
    }

    /// Returns the result, with what a dry run cannot check.
    pub(super) fn summary(&self) -> String {
        let [events, errors, ids] =
            [self.events, self.errors, REMEMBERED_IDS as u64].map(HumanCount);
        let mut text = format!(
            "events read: {events}, errors: {errors}. Nothing was stored, and the permission to write was not checked."
        );
        if self.trimmed > 0 {
            let trimmed = HumanCount(self.trimmed);
            text.push_str(&format!(
                " Lines with trimmed versions could not be checked: {trimmed}."
            ));
        }
        if self.ids.len() >= REMEMBERED_IDS {
            text.push_str(&format!(" Only repetitions of the first {ids} event ids were sought."));
        }
        text
    }

    /// Returns whether an earlier line or the database has the same event. Fails if another event has its id. `stored` is
    /// the `EGET` reply for that id.
    fn is_duplicate(&mut self, line: &EventLine, stored: &Value) -> Result<bool, String> {
        let (partition, id) = (self.partition(line), line.event.event_id.unwrap_or_default());
        let content_hash = content_hash(line, self.versions);
        match self.ids.get(&(partition, id)) {
            Some(first) if first.content_hash == content_hash => return Ok(true),
            Some(FirstOccurrence { line, .. }) => {
                return Err(format!(
                    "a different event on line {line} has the same event_id {id}; give one a new id"
                ));
            }
            None if self.ids.len() < REMEMBERED_IDS => {
                self.ids
                    .insert((partition, id), FirstOccurrence { line: line.number, content_hash });
            }
            None => {}
        }
        let Ok(event) = Event::read(stored) else { return Ok(false) };
        if event.partition_id != partition {
            return Ok(false);
        }
        let ranges = VersionRanges::new();
        match self.versions.check_presence((line, stored), &AppendFailure::NoReply, &ranges) {
            Err(AppendFailure::Conflict { cause, .. }) => Err(cause),
            _ => Ok(true),
        }
    }

    /// Adds the event to its stream, and returns the reason why it does not fit there, if any.
    fn simulate_append(&mut self, line: &EventLine) -> Option<String> {
        let (version, name) = (self.versions.required_version(line), line.event.stream_id.as_str());
        let stream = self.stream_state(line);
        if stream.key != line.partition_key {
            let place = match stream.last_line {
                0 => "in the database".to_owned(),
                number => format!("on line {number}"),
            };
            return Some(format!(
                "stream {name} has another partition key {place}, and both keys are in one partition; import into a \
                 database with another partition.count"
            ));
        }
        let (visible, previous) = (stream.visible.clone(), stream.last_line);
        let version = version.unwrap_or(visible.end);
        (stream.visible.end, stream.last_line) =
            (visible.end.max(version.saturating_add(1)), line.number);
        self.trimmed += u64::from(version < visible.start && !line.is_placeholder());
        // Each unparsed line since the stream's previous one may be one of its events.
        let after = |number| self.unparsed.len() - self.unparsed.partition_point(|it| *it < number);
        let unparsed = after(previous).saturating_sub(after(line.number + 1)) as u64;
        let fits = version < visible.start
            || version.checked_sub(visible.end).is_some_and(|gap| gap <= unparsed);
        (!fits).then(|| {
            let remedy = explain_version(line, version, &visible);
            format!("the next version of stream {name} is {}: {remedy}", visible.end)
        })
    }

    fn stream_state(&mut self, line: &EventLine) -> &mut StreamState {
        let entry = self.streams.entry((self.partition(line), line.event.stream_id.clone()));
        entry.or_insert(StreamState { key: line.partition_key, visible: 0..0, last_line: 0 })
    }

    fn partition(&self, line: &EventLine) -> PartitionId {
        PartitionId::of_key(line.partition_key, self.peer.partitions)
    }
}

/// Hashes everything in which two lines with one event id must agree.
fn content_hash(line: &EventLine, versions: VersionPolicy) -> u64 {
    let event = &line.event;
    let [version, time] = [versions.required_version(line), event.timestamp_ms]
        .map(|it| it.unwrap_or(u64::MAX).to_le_bytes());
    let (stream, name) = (event.stream_id.as_bytes(), event.event_name.as_bytes());
    let key = line.partition_key.as_bytes();
    let parts: [&[u8]; 7] = [stream, name, key, &version, &time, &event.payload, &event.metadata];
    let parts = parts.into_iter().chain(line.tags.iter().map(|tag| &**tag));
    parts.fold(0, |hash, part| xxh3_64_with_seed(part, hash))
}
