//! Checks that the lines of each stream in the input fit together.
//!
//! The first [`WATCHED_STREAMS`] streams are checked as their lines arrive. The lines of all others are spooled in
//! [`SHARDS`] shards by stream, which are checked one after another at the end. So memory barely grows with the input.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sierradb_io::Io;
use sierradb_protocol::PartitionId;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::spool::Spool;
use crate::cli::tool::import::{EventLine, InputError};
use crate::cli::tool::import_policy::{VersionPolicy, explain_gap};

const WATCHED_STREAMS: usize = 1 << 16;
const SHARDS: usize = 1 << 10;

/// A shard's buffer is spooled at this size.
const CHUNK_BYTES: usize = 8 << 10;

/// A partition and a stream id. A partition can have each id under only one key.
type StreamName = (u16, String);

pub(super) struct StreamCheck {
    versions: VersionPolicy,
    partitions: u16,
    /// Whether each version must follow the previous line of its stream, because the database has none to add.
    rejects_gaps: bool,
    streams: BTreeMap<StreamName, StreamLines>,
    shards: BTreeMap<u64, Shard>,
    spool: Spool,
}

#[derive(Default)]
struct Shard {
    /// The offset and length of each spooled chunk.
    chunks: Vec<(u64, usize)>,
    buffer: Vec<u8>,
}

/// What the check needs to know about a line.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct LineFacts {
    number: u64,
    key: Uuid,
    input_key: Uuid,
    /// `None` for a placeholder.
    event_id: Option<Uuid>,
    version: Option<u64>,
    is_version_required: bool,
    is_dumped: bool,
    /// The timestamp, unless the line states its order otherwise.
    timestamp_ms: Option<u64>,
}

struct StreamLines {
    first: LineFacts,
    /// The versions so far, in ascending order.
    versions: Vec<Range<u64>>,
    has_open_versions: bool,
    timestamp_ms: Option<u64>,
    /// Only the first fault of a stream is reported.
    has_fault: bool,
}

impl StreamCheck {
    pub(super) fn new(
        io: &Io,
        versions: VersionPolicy,
        partitions: u16,
        rejects_gaps: bool,
    ) -> Self {
        let (streams, shards) = (BTreeMap::new(), BTreeMap::new());
        Self { versions, partitions, rejects_gaps, streams, shards, spool: Spool::new(io) }
    }

    /// Checks `line`, or keeps it for [`Self::finish`].
    pub(super) async fn add(&mut self, line: &EventLine) -> Result<Option<LineError>, InputError> {
        let partition = PartitionId::of_key(line.partition_key, self.partitions).get();
        let name = (partition, line.event.stream_id.as_str().to_owned());
        let facts = LineFacts {
            number: line.number,
            key: line.partition_key,
            input_key: line.input_key,
            event_id: line.event.event_id.filter(|_| !line.is_placeholder()),
            version: line.version,
            is_version_required: self.versions.required_version(line).is_some(),
            is_dumped: line.position.is_some(),
            timestamp_ms: line
                .event
                .timestamp_ms
                .filter(|_| line.version.is_none() && !line.is_ordered),
        };
        if self.streams.len() < WATCHED_STREAMS || self.streams.contains_key(&name) {
            return Ok(self.check(name, facts));
        }
        let hash = xxh3_64_with_seed(name.1.as_bytes(), partition.into());
        let shard = self.shards.entry(hash % SHARDS as u64).or_default();
        shard.buffer.extend(postcard::to_vec(&(name, facts)).map_err(spool_fault)?);
        if shard.buffer.len() >= CHUNK_BYTES {
            shard.chunks.push((self.spool.len, shard.buffer.len()));
            self.spool.append(&std::mem::take(&mut shard.buffer)).await?;
        }
        Ok(None)
    }

    /// Checks the lines that were kept.
    pub(super) async fn finish(&mut self) -> Result<Vec<LineError>, InputError> {
        let mut faults = Vec::new();
        for Shard { chunks, buffer } in std::mem::take(&mut self.shards).into_values() {
            self.streams.clear();
            for (offset, len) in chunks {
                let chunk = self.spool.read(offset, len).await?;
                self.check_chunk(&chunk, &mut faults)?;
            }
            self.check_chunk(&buffer, &mut faults)?;
        }
        Ok(faults)
    }

    fn check_chunk(
        &mut self,
        mut chunk: &[u8],
        faults: &mut Vec<LineError>,
    ) -> Result<(), InputError> {
        while !chunk.is_empty() {
            let ((name, facts), rest) = postcard::take_from_bytes(chunk).map_err(spool_fault)?;
            faults.extend(self.check(name, facts));
            chunk = rest;
        }
        Ok(())
    }

    fn check(&mut self, name: StreamName, line: LineFacts) -> Option<LineError> {
        let id = name.1.clone();
        let new = || StreamLines {
            first: line,
            versions: Vec::new(),
            has_open_versions: false,
            timestamp_ms: None,
            has_fault: false,
        };
        let stream = self.streams.entry(name).or_insert_with(new);
        if stream.has_fault {
            return None;
        }
        let cause = stream
            .check_key(&id, &line)
            .or_else(|| stream.check_version(&id, &line, self.rejects_gaps))
            .or_else(|| stream.check_time(&id, &line))?;
        stream.has_fault = true;
        Some(LineError { line: line.number, cause })
    }
}

impl StreamLines {
    fn check_key(&self, id: &str, line: &LineFacts) -> Option<String> {
        if line.input_key == self.first.input_key {
            return None;
        }
        let remedy = match line.key == self.first.key {
            true => "--rekey would merge them; give one of them another stream_id",
            false => {
                "both keys are in one partition; import into a database with another partition.count"
            }
        };
        Some(format!(
            "two streams have the id {id}, one with the partition key {} on line {} and one with {}, and {remedy}",
            self.first.input_key, self.first.number, line.input_key
        ))
    }

    fn check_version(&mut self, id: &str, line: &LineFacts, rejects_gaps: bool) -> Option<String> {
        self.has_open_versions |= !line.is_version_required;
        let (version, next) = (line.version?, self.versions.last().map_or(0, |it| it.end));
        if version < next {
            return self.check_repetition(id, line, version, next);
        }
        // The trim after a placeholder must hit only events of the file.
        let is_whole = matches!(self.versions.as_slice(), [all] if *all == (0..version));
        if line.event_id.is_none() && version > 0 && !is_whole {
            return Some(format!(
                "the line trims stream {id}, but the file lacks some of its versions below {version}; import the whole dump"
            ));
        }
        // Events without a version can have filled the gap.
        if version > next && rejects_gaps && line.is_version_required && !self.has_open_versions {
            let remedy = explain_gap(version, next, line.is_dumped);
            return Some(format!("the next version of stream {id} is {next}: {remedy}"));
        }
        match self.versions.last_mut() {
            Some(last) if version == next => last.end = version.saturating_add(1),
            _ => self.versions.push(version..version.saturating_add(1)),
        }
        None
    }

    /// Checks a version below `next`. It may repeat an earlier line, as in dumps that overlap.
    fn check_repetition(
        &self,
        id: &str,
        line: &LineFacts,
        version: u64,
        next: u64,
    ) -> Option<String> {
        let range = self.versions.get(self.versions.partition_point(|it| it.end <= version));
        if !range.is_some_and(|it| it.contains(&version)) {
            return Some(format!(
                "stream_version falls from {} to {version} in stream {id}; sort the file so that the oldest event is first",
                next - 1
            ));
        }
        let is_other =
            self.first.event_id.zip(line.event_id).is_some_and(|(first, it)| first != it);
        (is_other && line.is_version_required && self.first.version == line.version).then(|| {
            format!(
                "line {} has another event as version {version} of stream {id}; if these are two streams, give one of them \
                 another stream_id",
                self.first.number
            )
        })
    }

    fn check_time(&mut self, id: &str, line: &LineFacts) -> Option<String> {
        let to = line.timestamp_ms?;
        let from = self.timestamp_ms.replace(to).filter(|from| to < *from)?;
        Some(format!(
            "timestamp falls from {from} to {to} in stream {id}; sort the file so that the oldest event is first. If its order \
             is right, give each line a stream_version or \"ordered\":true"
        ))
    }
}

fn spool_fault(error: impl std::fmt::Display) -> InputError {
    InputError::File { file: "the temporary file".to_owned(), cause: error.to_string() }
}
