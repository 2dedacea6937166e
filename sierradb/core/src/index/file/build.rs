//! Builds the pages of an `.idx` file from the frames of its segment, in log order.
//!
//! The caller pushes every frame and its events, and [`IndexBuilder::finish`] sorts them and lays out the pages. The
//! result depends only on that input: the same segment and seed give the same bytes, so an index can be verified by
//! rebuilding it.
//!
//! Entries whose hashes share their first 32 bits are kept on one page if they fit, so that the fences direct each
//! lookup to exactly one page.
//!
//! Memory use is 18 B per event while frames are pushed, and peaks at about 45 B per event in `finish`. Inconsistent
//! input (a gap in versions, decreasing offsets) is reported by `finish`. It means that the segment is corrupt or was
//! misread, and no index may be built from it.

use bytes::Bytes;
use uuid::Uuid;

use super::build_streams::{StreamCollector, StreamEvent, StreamSummary};
use super::footer::{Footer, Format};
use super::id_times::IdTimeRanges;
use super::layout::{
    OffsetLists, hash_prefix, pack_entry, put_filter, put_prefix_group, sorted_by_hash,
};
use super::page::{Extent, PageWriter, Section};
use crate::base::hash::{event_id_hash, idempotency_hash};

/// The maximum number of frames between two entries of the log section.
pub(crate) const LOG_EVERY: u64 = 64;
/// The maximum number of bits that a 64-bit event entry uses for the frame offset (in 8-byte units). At least 32 bits
/// remain for the id hash.
pub(crate) const MAX_OFFSET_BITS: u8 = 32;

pub(crate) struct IndexBuilder {
    options: BuildOptions,
    offset_bits: u8,
    /// The id hash of each event, in log order.
    hashes: Vec<u64>,
    offsets: Vec<u32>,
    /// For each event, the index of its partition in `partitions`.
    event_partitions: Vec<u16>,
    /// For each idempotency key: its hash, and the offset of its frame divided by 8.
    keys: Vec<(u64, u32)>,
    streams: StreamCollector,
    /// The partitions, in order of first appearance.
    partitions: Vec<PartitionSummary>,
    /// Maps a partition id to its index in `partitions` plus 1, or to 0 if it has not been seen.
    partition_places: Vec<u32>,
    log: Vec<LogEntry>,
    last: Option<FrameInfo>,
    /// The byte offset of the last frame, divided by 8.
    last_offset: u32,
    last_has_events: bool,
    /// Whether only 32 hash bits are known for some event ids, because their frames are corrupt. If so, every event
    /// entry stores just 32 hash bits, and no event filter is built.
    is_coarse: bool,
    id_times: IdTimeRanges,
    min_append_ns: u64,
    max_append_ns: u64,
    error: Option<BuildError>,
}

struct PartitionSummary {
    partition: u16,
    first_sequence: u64,
    first_offset: u32,
    count: u32,
}

struct LogEntry {
    index: u64,
    term: u64,
    offset: u64,
}

impl IndexBuilder {
    pub(crate) fn new(options: BuildOptions) -> Self {
        let units = options.segment_size.div_ceil(8).max(1);
        let bits = units.checked_next_power_of_two().map_or(64, u64::trailing_zeros);
        let expected = options.expected_events;
        Self {
            options,
            offset_bits: u8::try_from(bits).unwrap_or(64),
            hashes: Vec::with_capacity(expected),
            offsets: Vec::with_capacity(expected),
            event_partitions: Vec::with_capacity(expected),
            keys: Vec::new(),
            streams: StreamCollector::new(expected),
            partitions: Vec::new(),
            partition_places: Vec::new(),
            log: Vec::new(),
            last: None,
            last_offset: 0,
            last_has_events: false,
            is_coarse: false,
            id_times: IdTimeRanges::default(),
            min_append_ns: u64::MAX,
            max_append_ns: 0,
            error: None,
        }
    }

    /// Adds the next frame, which may be of any kind.
    pub(crate) fn add_frame(&mut self, frame: FrameInfo) {
        let outcome = self.try_add_frame(frame);
        self.record_error(outcome);
    }

    pub(crate) fn add_event(&mut self, event: EventInfo<'_>) {
        let outcome = self.try_add_event(event);
        self.record_error(outcome);
    }

    /// Adds the next event of the current frame when that frame is corrupt. The index then stores only 32 bits of each
    /// id hash, which is safe because every lookup checks the frame anyway.
    pub(crate) fn add_lost_event(&mut self, event: LostEventInfo<'_>) {
        let outcome = self.try_add_lost_event(event);
        self.record_error(outcome);
    }

    /// Records the error in `outcome` unless one is already recorded. Buffered stream events are validated first, so
    /// that the earliest error in log order is reported.
    fn record_error(&mut self, outcome: Result<(), BuildError>) {
        if let Err(error) = outcome {
            let first = self.streams.flush().err().unwrap_or(error);
            self.error.get_or_insert(first);
        }
    }

    fn try_add_frame(&mut self, frame: FrameInfo) -> Result<(), BuildError> {
        let before = self.last.map_or(0, |last| last.offset);
        let misplaced = BuildError::FrameOffset { before, offset: frame.offset };
        let units = u32::try_from(frame.offset / 8).map_err(|_| misplaced)?;
        let fits = self.offset_bits >= 32 || units >> self.offset_bits == 0;
        if !frame.offset.is_multiple_of(8) || frame.offset <= before || !fits {
            return Err(misplaced);
        }
        let expected = self.last.map_or(self.options.first_index, |last| last.index + 1);
        if frame.index != expected {
            return Err(BuildError::FrameIndex { expected, found: frame.index });
        }
        let distance = frame.index - self.options.first_index;
        if distance.is_multiple_of(LOG_EVERY)
            || self.last.is_none_or(|last| last.term != frame.term)
        {
            self.log.push(LogEntry { index: frame.index, term: frame.term, offset: frame.offset });
        }
        self.last = Some(frame);
        self.last_offset = units;
        self.last_has_events = false;
        Ok(())
    }

    fn try_add_event(&mut self, event: EventInfo<'_>) -> Result<(), BuildError> {
        let hash = event_id_hash(self.options.hash_seed, event.event_id);
        let key = Some(event.partition_key);
        let frame = self.record_event(event.stream_id, key, event.stream_version, hash)?;
        self.id_times.add(event.event_id);
        if let Some(key) = event.idempotency_key {
            let hash = idempotency_hash(self.options.hash_seed, frame.partition, key);
            self.keys.push((hash, self.last_offset));
        }
        Ok(())
    }

    fn try_add_lost_event(&mut self, event: LostEventInfo<'_>) -> Result<(), BuildError> {
        self.is_coarse = true;
        self.id_times = IdTimeRanges::all_times();
        let mut hashes = event.hashes.iter().map(|hash| u64::from(*hash) << 32);
        let first = hashes.next().ok_or(BuildError::UnknownId { version: event.stream_version })?;
        self.record_event(event.stream_id, None, event.stream_version, first)?;
        let offset = self.last_offset;
        self.keys.extend(hashes.map(|hash| (hash, offset)));
        Ok(())
    }

    /// Records an event of the current frame, and returns that frame.
    fn record_event(
        &mut self,
        stream_id: &[u8],
        partition_key: Option<&Uuid>,
        version: u64,
        hash: u64,
    ) -> Result<FrameInfo, BuildError> {
        let frame = self.last.ok_or(BuildError::EventWithoutFrame)?;
        let partition = self.count_in_partition(frame)?;
        let event =
            StreamEvent::new(self.options.hash_seed, frame, stream_id, partition_key, version);
        self.streams.push(event)?;
        self.hashes.push(hash);
        self.offsets.push(self.last_offset);
        self.event_partitions.push(partition);
        self.last_has_events = true;
        self.min_append_ns = self.min_append_ns.min(frame.append_time_ns);
        self.max_append_ns = self.max_append_ns.max(frame.append_time_ns);
        Ok(frame)
    }

    /// Counts an event in its partition, and returns the partition's index in `partitions`.
    fn count_in_partition(&mut self, frame: FrameInfo) -> Result<u16, BuildError> {
        let place = self.partition_slot(frame)?;
        let too_many = BuildError::TooMany { what: "events" };
        let facts = self.partitions.get_mut(usize::from(place)).ok_or(too_many)?;
        let expected = facts.first_sequence.saturating_add(u64::from(facts.count));
        if !self.last_has_events && frame.first_sequence != expected {
            let (partition, found) = (frame.partition, frame.first_sequence);
            return Err(BuildError::Sequence { partition, expected, found });
        }
        facts.count = facts.count.checked_add(1).ok_or(too_many)?;
        Ok(place)
    }

    /// Returns the index of the frame's partition in `partitions`, adding the partition if it is new.
    fn partition_slot(&mut self, frame: FrameInfo) -> Result<u16, BuildError> {
        let too_many = BuildError::TooMany { what: "partitions" };
        let at = usize::from(frame.partition);
        if self.partition_places.len() <= at {
            self.partition_places.resize(at + 1, 0);
        }
        let place = self.partition_places.get_mut(at).ok_or(too_many)?;
        if *place == 0 {
            let FrameInfo { partition, first_sequence, .. } = frame;
            let first_offset = self.last_offset;
            let summary = PartitionSummary { partition, first_sequence, first_offset, count: 0 };
            self.partitions.push(summary);
            *place = u32::try_from(self.partitions.len()).map_err(|_| too_many)?;
        }
        u16::try_from(*place - 1).map_err(|_| too_many)
    }

    /// Lays out the file and returns its bytes in chunks.
    ///
    /// # Errors
    /// Fails with the first inconsistency within the input, or between the input and `end`.
    pub(crate) fn finish(mut self, end: SegmentEnd) -> Result<Vec<Bytes>, BuildError> {
        let settled = self.streams.flush();
        self.record_error(settled);
        self.check_end(end)?;
        if self.is_coarse {
            self.offset_bits = MAX_OFFSET_BITS;
        }
        self.streams.free_table();
        let mut writer = PageWriter::new(self.options.segment_number);
        let mut fences = Vec::new();
        let mut sections = [Extent::default(); 9];
        let mut note = |section: Section, extent| {
            if let Some(at) = sections.get_mut(usize::from(section.tag()) - 1) {
                *at = extent;
            }
        };
        let (events, mut event_hashes) = (self.hashes.len(), Vec::new());
        note(Section::Events, self.put_events(&mut writer, &mut fences, &mut event_hashes));
        let (lists, stream_lists) = self.put_stream_postings(&mut writer)?;
        note(Section::StreamPostings, lists);
        let mut stream_hashes = Vec::with_capacity(self.streams.streams.len());
        let streams = self.put_streams(&mut writer, &stream_lists, &mut fences, &mut stream_hashes);
        note(Section::Streams, streams);
        drop((stream_lists, std::mem::take(&mut self.streams.streams)));
        let (lists, partition_lists) = self.put_partition_postings(&mut writer)?;
        note(Section::PartitionPostings, lists);
        note(Section::Log, self.put_log(&mut writer, &mut fences));
        (self.offsets, self.event_partitions) = (Vec::new(), Vec::new());
        if self.is_coarse {
            event_hashes.clear(); // a filter over partial hashes would give false negatives
        }
        let (event_filter, extent) = put_filter(&mut writer, Section::EventFilter, event_hashes);
        note(Section::EventFilter, extent);
        let (stream_filter, extent) = put_filter(&mut writer, Section::StreamFilter, stream_hashes);
        note(Section::StreamFilter, extent);
        note(Section::Partitions, self.put_partitions(&mut writer, &partition_lists));
        writer.begin_section(Section::Fences);
        fences.iter().for_each(|fence: &u32| writer.put_entry(&fence.to_le_bytes()));
        note(Section::Fences, writer.end_section());
        let footer = Footer {
            format: self.options.format,
            id_times: self.id_times,
            offset_bits: self.offset_bits,
            segment_number: self.options.segment_number,
            hash_seed: self.options.hash_seed,
            first_index: self.options.first_index,
            last_index: end.last_index,
            last_term: self.last.map_or(0, |last| last.term),
            min_append_ns: if events == 0 { 0 } else { self.min_append_ns },
            max_append_ns: self.max_append_ns,
            used_len: end.used_len,
            events: u64::try_from(events).unwrap_or(u64::MAX),
            frames: end.last_index + 1 - self.options.first_index,
            end_chain: end.end_chain,
            pages: writer.next_page() + 1,
            segment_digest: end.segment_digest,
            event_filter,
            stream_filter,
            sections,
        };
        writer.begin_section(Section::Footer);
        writer.put_bytes(&footer.encode());
        writer.end_section();
        Ok(writer.finish())
    }

    fn check_end(&self, end: SegmentEnd) -> Result<(), BuildError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.offset_bits > MAX_OFFSET_BITS {
            return Err(BuildError::TooMany { what: "bytes per segment" });
        }
        let last_index = self.last.map_or(self.options.first_index - 1, |last| last.index);
        if end.last_index != last_index {
            let (expected, found) = (last_index, end.last_index);
            return Err(BuildError::End { field: "last index", expected, found });
        }
        if let Some(last) = self.last {
            if end.end_chain != last.header_crc {
                let (expected, found) = (last.header_crc.into(), end.end_chain.into());
                return Err(BuildError::End { field: "chain", expected, found });
            }
            if end.used_len <= last.offset {
                let (expected, found) = (last.offset, end.used_len);
                return Err(BuildError::End { field: "used length", expected, found });
            }
        }
        Ok(())
    }

    /// Writes the events section, and appends the sorted hashes to `hashes`.
    fn put_events(
        &mut self,
        writer: &mut PageWriter,
        fences: &mut Vec<u32>,
        hashes: &mut Vec<u64>,
    ) -> Extent {
        let events = std::mem::take(&mut self.hashes);
        let entries = events.iter().copied().zip(self.offsets.iter().copied());
        let entries = sorted_by_hash(entries.chain(self.keys.iter().copied()));
        drop(events);
        writer.begin_section(Section::Events);
        let mut packed: Vec<u64> = Vec::new();
        for equal in entries.chunk_by(|a, b| hash_prefix(a.0) == hash_prefix(b.0)) {
            packed.clear();
            packed.extend(
                equal.iter().map(|(hash, offset)| pack_entry(*hash, *offset, self.offset_bits)),
            );
            packed.sort_unstable(); // sort again, because offsets replaced the low hash bits
            put_prefix_group(
                writer,
                fences,
                packed.iter().map(|entry| (hash_prefix(*entry), entry.to_le_bytes())),
            );
        }
        hashes.extend(entries.iter().map(|(hash, _)| *hash));
        writer.end_section()
    }

    /// Writes the frame offset lists of all streams, ordered by stream hash. Returns the section's extent and, in that
    /// order, each stream's number with the position of its list.
    fn put_stream_postings(
        &mut self,
        writer: &mut PageWriter,
    ) -> Result<(Extent, Vec<(u32, u32)>), BuildError> {
        let counts: Vec<u32> = self.streams.streams.iter().map(|stream| stream.count).collect();
        let groups = std::mem::take(&mut self.streams.of_events);
        let lists = OffsetLists::new(&counts, groups.into_iter(), &self.offsets);
        let mut order = sorted_by_hash(self.streams.streams.iter().map(|it| it.hash).zip(0..));
        for equal in order.chunk_by_mut(|a, b| a.0 == b.0) {
            equal.sort_unstable_by_key(|(_, number)| {
                self.streams.get(*number).map(|it| (it.partition, it.first_offset, it.second))
            });
        }
        let order: Vec<u32> = order.into_iter().map(|(_, number)| number).collect();
        writer.begin_section(Section::StreamPostings);
        let starts = lists.put(writer, order.iter().copied())?;
        Ok((writer.end_section(), order.into_iter().zip(starts).collect()))
    }

    fn put_streams(
        &self,
        writer: &mut PageWriter,
        lists: &[(u32, u32)],
        fences: &mut Vec<u32>,
        hashes: &mut Vec<u64>,
    ) -> Extent {
        let streams: Vec<(&StreamSummary, u32)> = lists
            .iter()
            .filter_map(|(number, start)| Some((self.streams.get(*number)?, *start)))
            .collect();
        writer.begin_section(Section::Streams);
        for equal in streams.chunk_by(|a, b| hash_prefix(a.0.hash) == hash_prefix(b.0.hash)) {
            hashes.extend(equal.iter().map(|(stream, _)| stream.hash));
            let entries = equal.iter().map(|(stream, start)| {
                (hash_prefix(stream.hash), stream.encode_entry(*start, self.options.format))
            });
            put_prefix_group(writer, fences, entries);
        }
        writer.end_section()
    }

    /// Writes the frame offset lists of all partitions, ordered by id. Returns the section's extent and, for each
    /// partition, its index in `partitions` with the position of its list.
    fn put_partition_postings(
        &self,
        writer: &mut PageWriter,
    ) -> Result<(Extent, Vec<(u32, u32)>), BuildError> {
        let counts: Vec<u32> = self.partitions.iter().map(|facts| facts.count).collect();
        let groups = self.event_partitions.iter().map(|place| u32::from(*place));
        let lists = OffsetLists::new(&counts, groups, &self.offsets);
        let order = self.partition_places.iter().filter_map(|place| place.checked_sub(1));
        writer.begin_section(Section::PartitionPostings);
        let starts = lists.put(writer, order.clone())?;
        Ok((writer.end_section(), order.zip(starts).collect()))
    }

    fn put_partitions(&self, writer: &mut PageWriter, lists: &[(u32, u32)]) -> Extent {
        writer.begin_section(Section::Partitions);
        for (place, start) in lists {
            let place = usize::try_from(*place).ok();
            let Some(facts) = place.and_then(|place| self.partitions.get(place)) else { continue };
            let mut entry = Vec::with_capacity(24);
            entry.extend(facts.partition.to_le_bytes());
            entry.extend([0; 2]);
            entry.extend(facts.count.to_le_bytes());
            entry.extend(facts.first_sequence.to_le_bytes());
            entry.extend(start.to_le_bytes());
            entry.extend(facts.first_offset.to_le_bytes());
            writer.put_entry(&entry);
        }
        writer.end_section()
    }

    fn put_log(&self, writer: &mut PageWriter, fences: &mut Vec<u32>) -> Extent {
        writer.begin_section(Section::Log);
        for entry in &self.log {
            if writer.at_page_start() {
                // The distance fits in a `u32` because a segment has fewer than 2^32 frames: each frame has a distinct
                // offset, and offsets in 8-byte units fit in a `u32`.
                let distance = entry.index - self.options.first_index;
                fences.push(u32::try_from(distance).unwrap_or(u32::MAX));
            }
            let mut bytes = [0; 24];
            let fields = [entry.index, entry.term, entry.offset];
            for (to, from) in bytes.iter_mut().zip(fields.into_iter().flat_map(u64::to_le_bytes)) {
                *to = from;
            }
            writer.put_entry(&bytes);
        }
        writer.end_section()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BuildOptions {
    pub(crate) format: Format,
    /// Seed of the database's hashes, from the manifest.
    pub(crate) hash_seed: u64,
    pub(crate) segment_number: u64,
    pub(crate) first_index: u64,
    /// The segment's size limit in bytes, which determines how many bits an offset needs.
    pub(crate) segment_size: u64,
    /// A capacity hint for the number of events, or 0 if unknown.
    pub(crate) expected_events: usize,
}

/// The fields of a frame that the index needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameInfo {
    pub(crate) offset: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The frame's partition. Ignored for frames without events.
    pub(crate) partition: u16,
    /// The sequence of the first event. Ignored for frames without events.
    pub(crate) first_sequence: u64,
    /// The append time of the events. Ignored for frames without events.
    pub(crate) append_time_ns: u64,
    pub(crate) header_crc: u32,
}

/// The fields of an event that the index needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EventInfo<'a> {
    pub(crate) event_id: &'a Uuid,
    pub(crate) partition_key: &'a Uuid,
    pub(crate) stream_id: &'a [u8],
    pub(crate) stream_version: u64,
    /// The transaction's idempotency key, on its first event.
    pub(crate) idempotency_key: Option<&'a [u8]>,
}

/// The index fields of an event whose frame is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LostEventInfo<'a> {
    pub(crate) stream_id: &'a [u8],
    pub(crate) stream_version: u64,
    /// The upper 32 bits of each hash under which the event is indexed. The list includes at least the hash of its
    /// event id and, if present, of its idempotency key.
    pub(crate) hashes: &'a [u32],
}

/// The properties of a segment that are known once all its frames have been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    pub(crate) used_len: u64,
    pub(crate) last_index: u64,
    /// Header checksum of the last frame.
    pub(crate) end_chain: u32,
    /// xxh3-128 of the whole segment file.
    pub(crate) segment_digest: u128,
}

/// An inconsistency in the frames or events that were given to the builder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BuildError {
    #[error("frame at offset {offset} is out of order after offset {before}")]
    FrameOffset { before: u64, offset: u64 },
    #[error("frame with index {found} where {expected} was expected")]
    FrameIndex { expected: u64, found: u64 },
    #[error("the id hash of the event with version {version} is unknown")]
    UnknownId { version: u64 },
    #[error("event before the first frame")]
    EventWithoutFrame,
    #[error("partition {partition}: sequence {found} where {expected} was expected")]
    Sequence { partition: u16, expected: u64, found: u64 },
    #[error(
        "stream of partition {partition}: version {found} where {expected} was expected, at offset {offset}"
    )]
    Version { partition: u16, offset: u64, expected: u64, found: u64 },
    #[error("invalid stream id of {len} bytes at offset {offset}")]
    StreamId { offset: u64, len: usize },
    #[error("mismatch at the end of the segment: {field} is {found}, expected {expected}")]
    End { field: &'static str, expected: u64, found: u64 },
    #[error("too many {what} for one index")]
    TooMany { what: &'static str },
}

#[cfg(test)]
mod tests;
