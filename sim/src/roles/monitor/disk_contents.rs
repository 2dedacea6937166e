//! Reads a machine's data directory with the simulator's own log parser, and checks `INFO` against the contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use sierradb_io::sim::SimHost;

use super::stats::Stats;
use crate::history::SeenEvent;
use crate::reader::{LogReader, segment_name};
use crate::roles::files::DirView;
use crate::violation::CheckResult;

const HEADER_BYTES: u64 = 4_096;

/// The contents and file sizes of one non-empty log segment.
#[derive(Debug, Clone, Default)]
pub(super) struct Segment {
    pub(super) bucket: u16,
    pub(super) number: u64,
    pub(super) path: PathBuf,
    /// The offset and the length of each frame.
    pub(super) frames: Vec<(u64, u64)>,
    pub(super) events: u64,
    /// The size of the segment's index file, if the segment is sealed.
    pub(super) index_bytes: Option<u64>,
    /// The sizes of the secondary index files whose range ends with this segment, widest range first.
    pub(super) secondary_bytes: BTreeMap<PathBuf, u64>,
}

impl Segment {
    /// Returns the end offset of the segment's last frame.
    pub(super) fn used_bytes(&self) -> u64 {
        self.frames.last().map_or(HEADER_BYTES, |(offset, len)| offset + len)
    }
}

/// The events, segments and index files of selected buckets on one machine's disk.
#[derive(Debug, Default)]
pub(super) struct DiskContents {
    readers: BTreeMap<u16, (PathBuf, LogReader)>,
    /// The stored events, in log order within each bucket. Notes (internal log records) are excluded.
    pub(super) events: Vec<SeenEvent>,
    /// The latest append time.
    pub(super) newest_ns: u64,
    /// The segments by bucket and segment number. The scrubber reads them in this order.
    pub(super) segments: BTreeMap<(u16, u64), Segment>,
    /// The sizes of the merged index files.
    pub(super) runs: Vec<u64>,
    /// Whether some nodes are down. A leader without a majority may then have uncommitted entries on disk that `INFO`
    /// does not count.
    pub(super) has_outage: bool,
    /// For each bucket, the size of the frames at the end of the log that the leader appended without a client request.
    trailing_bytes: BTreeMap<u16, u64>,
}

impl DiskContents {
    pub(super) fn new(dir: &str, buckets: impl IntoIterator<Item = u16>) -> Self {
        let reader = |bucket| {
            (bucket, (PathBuf::from(format!("{dir}/buckets/{bucket:05}")), LogReader::new(bucket)))
        };
        Self { readers: buckets.into_iter().map(reader).collect(), ..Self::default() }
    }

    /// Returns the index of the last log entry of a bucket. The first frame has index 2.
    pub(super) fn last_index(&self, bucket: u16) -> u64 {
        let segments = self.segments.values().filter(|it| it.bucket == bucket);
        1 + segments.map(|it| it.frames.len() as u64).sum::<u64>()
    }

    /// Reads the frames written since the last call, and updates the sizes of the index files.
    pub(super) fn refresh(&mut self, host: &SimHost) {
        let files: BTreeMap<PathBuf, u64> = host.files().into_iter().collect();
        self.runs.clear();
        for (bucket, (dir, reader)) in &mut self.readers {
            while let Ok(frame) = reader.next_frame(&DirView::new(host, &*dir)) {
                let (bucket, number) = (*bucket, frame.segment);
                let segment = self.segments.entry((bucket, number)).or_insert_with(|| {
                    let path = dir.join(segment_name(number));
                    Segment { bucket, number, path, ..Segment::default() }
                });
                segment.frames.push((frame.offset, frame.len));
                self.newest_ns = self.newest_ns.max(frame.append_time_ns);
                let trailing = self.trailing_bytes.entry(bucket).or_default();
                // A leader appends internal log records about consumer group progress and trims without a client
                // request. It may do so just after losing its majority, so such frames at the end of the log may be
                // uncommitted.
                let is_own = frame.events.iter().all(|it| {
                    let is_upkeep =
                        it.stream == "removals" && (it.name == "elapsed" || it.name == "trimmed");
                    frame.is_note && (it.stream == "progress" || is_upkeep)
                });
                *trailing = if is_own { *trailing + frame.len } else { 0 };
                if !frame.is_note {
                    segment.events += frame.events.len() as u64;
                    self.events.extend(frame.events);
                }
            }
            let is_run = |path: &Path| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                path.parent() == Some(dir) && name.contains('-') && name.ends_with(".idx")
            };
            self.runs.extend(files.iter().filter(|(path, _)| is_run(path)).map(|(_, len)| *len));
        }
        for segment in self.segments.values_mut() {
            // If recovery discarded all later segments, this segment is active again, and the server ignores its old
            // index file.
            let has_next =
                files.contains_key(&segment.path.with_file_name(segment_name(segment.number + 1)));
            segment.index_bytes =
                files.get(&segment.path.with_extension("idx")).copied().filter(|_| has_next);
            let suffix = format!("{:010}.sdx", segment.number);
            let is_secondary = |path: &Path| {
                segment.index_bytes.is_some()
                    && path.parent() == segment.path.parent()
                    && path.to_string_lossy().ends_with(&suffix)
            };
            let secondary = files.iter().filter(|(path, _)| is_secondary(path));
            segment.secondary_bytes = secondary.map(|(path, len)| (path.clone(), *len)).collect();
        }
    }

    pub(super) fn stream_count(&self) -> u64 {
        let streams: BTreeSet<_> =
            self.events.iter().map(|it| (it.partition, &it.stream)).collect();
        streams.len() as u64
    }

    /// Returns the events of the stream `name`, in version order.
    pub(super) fn stream_events(&self, name: &str) -> Vec<&SeenEvent> {
        self.events.iter().filter(|event| event.stream == name.as_bytes()).collect()
    }

    /// Returns the total size of the logs in bytes. An empty bucket contributes the size of one segment header.
    pub(super) fn log_bytes(&self) -> u64 {
        self.segments.values().map(Segment::used_bytes).sum::<u64>()
            + self.empty_bucket_count() * HEADER_BYTES
    }

    fn empty_bucket_count(&self) -> u64 {
        self.readers.keys().filter(|it| !self.segments.contains_key(&(**it, 1))).count() as u64
    }

    /// Checks an idle server's event, stream and segment statistics against the disk. If `may_roll_early`, each bucket
    /// may have started a new segment that has no frame yet.
    pub(super) fn check(&self, info: &Stats, may_roll_early: bool) -> CheckResult {
        let (sealed, live): (Vec<_>, Vec<_>) =
            self.segments.values().partition(|it| it.index_bytes.is_some());
        let count = self.segments.len() as u64 + self.empty_bucket_count();
        let spare = if may_roll_early { self.readers.len() as u64 } else { 0 };
        info.expect_between("segments.count", count, count + spare)?;
        let headers = (info.number("segments.count")? - count) * HEADER_BYTES;
        info.expect_value("keyspace.db0", format!("keys={},expires=0", self.stream_count()))?;
        let bytes = self.log_bytes() + headers;
        let uncommitted = if self.has_outage { self.trailing_bytes.values().sum() } else { 0 };
        info.expect_between("segments.bytes", bytes - uncommitted, bytes)?;
        let live_events = live.iter().map(|it| it.events).sum();
        info.expect_all(&[
            ("partitions.events", self.events.len() as u64),
            ("segments.sealed", sealed.len() as u64),
            ("segments.live_events", live_events),
        ])?;
        info.expect_between("segments.live_index_bytes", live_events, u64::MAX)
    }

    /// Checks the index statistics in `INFO` against the index files. The server must have finished merging them.
    pub(super) fn check_index(&self, info: &Stats) -> CheckResult {
        let mut sealed = BTreeMap::<u16, u64>::new();
        for segment in self.segments.values().filter(|it| it.index_bytes.is_some()) {
            *sealed.entry(segment.bucket).or_default() += 1;
        }
        let most = sealed.values().copied().max().unwrap_or(0);
        let least = if self.runs.is_empty() { most } else { 1 };
        info.expect_between("index.index_sources", least, most)?;
        let high = if most == 0 { 0 } else { u64::MAX };
        info.expect_between("index.index_filter_wanted_bytes", most, high)?;
        info.expect_between("index.index_pinned_bytes", most, high)?;
        let heads = info.number("index.index_heads")?;
        info.expect_between("index.index_head_bytes", 16 * heads, u64::MAX)?;
        info.expect_all(&[
            ("index.index_runs", self.runs.len() as u64),
            ("index.index_run_bytes", self.runs.iter().sum()),
            ("index.index_merges_due", 0),
        ])
    }
}
