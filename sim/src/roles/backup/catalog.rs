//! Parses the catalog file that lists the snapshots in a backup directory. Shares no code with the backup tool.

use crate::roles::files::{DirView, TextFields, decode, parse_numbers};

pub(super) const MAIN: &str = "backup";
pub(super) const SPARE: &str = "backup.spare";

pub(super) const MAX_SNAPSHOTS: usize = 256;

/// A snapshot in the catalog: its time, and the number of events in each bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) time_ms: u64,
    pub(super) events: Vec<u64>,
}

/// The end of a bucket's log, described by the log's last frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) segment: u64,
    /// The offset of the log's last frame, or 0 if the log is empty.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) next_index: u64,
    pub(super) term: u64,
    pub(super) checksum: u64,
    /// The number of events in the log, up to and including this frame.
    pub(super) events: u64,
}

/// A catalog file with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Catalog {
    pub(super) fields: TextFields,
    pub(super) database: String,
    /// Where each log ends at the newest snapshot.
    pub(super) logs: Vec<LogEnd>,
    /// The end of each log, including frames copied by an unfinished backup.
    pub(super) ends: Vec<LogEnd>,
    pub(super) snapshots: Vec<Snapshot>,
}

/// The main and the spare catalog file of a backup directory.
#[derive(Debug, Clone)]
pub(super) struct Catalogs {
    /// The catalog that the backup tools must use: the main file if it is valid, otherwise the spare copy.
    pub(super) usable: Option<Catalog>,
    pub(super) is_spare: bool,
    /// The names of the catalog files that exist but are corrupt.
    pub(super) corrupt: Vec<&'static str>,
}

impl Snapshot {
    pub(super) fn total_events(&self) -> u64 {
        self.events.iter().sum()
    }
}

impl LogEnd {
    /// The number of the last segment file, or 0 if there is none.
    pub(super) fn last_segment(&self) -> u64 {
        if self.start == 0 { 0 } else { self.segment }
    }

    fn parse(fields: &TextFields, key: &str) -> Option<Self> {
        let [segment, start, end, next_index, term, checksum, events] =
            parse_numbers(fields, key)?.try_into().ok()?;
        Some(Self { segment, start, end, next_index, term, checksum, events })
    }
}

impl Catalog {
    pub(super) fn read(mirror: &DirView, name: &str) -> Option<Self> {
        Self::parse(&mirror.file(name)?)
    }

    pub(super) fn parse(file: &[u8]) -> Option<Self> {
        let fields = decode(file)?;
        let (mut logs, mut ends, mut snapshots) = (Vec::new(), Vec::new(), Vec::new());
        for bucket in 0..fields.get("bucket_count")?.parse::<u16>().ok()? {
            let log = LogEnd::parse(&fields, &format!("bucket.{bucket}"))?;
            logs.push(log);
            ends.push(LogEnd::parse(&fields, &format!("resume.{bucket}")).unwrap_or(log));
        }
        while let Some(line) = parse_numbers(&fields, &format!("moment.{}", snapshots.len())) {
            let (time_ms, events) = line.split_first()?;
            snapshots.push(Snapshot { time_ms: *time_ms, events: events.to_vec() });
        }
        Some(Self { database: fields.get("database")?.clone(), fields, logs, ends, snapshots })
    }

    /// Returns the catalog field `key` as a number, or 0 if it is missing or not a number.
    pub(super) fn number(&self, key: &str) -> u64 {
        self.fields.get(key).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// Returns the length that the catalog records for a completely copied segment, if any.
    pub(super) fn segment_len(&self, (bucket, segment): (u16, u64)) -> Option<u64> {
        let lengths = parse_numbers(&self.fields, &format!("lengths.{bucket}"))?;
        lengths.get(usize::try_from(segment - 1).ok()?).copied().filter(|len| *len > 0)
    }

    /// Returns the bucket and number of the last old segment that a backup re-read to verify it.
    pub(super) fn last_reread(&self) -> (u16, u64) {
        match parse_numbers(&self.fields, "reread").as_deref() {
            Some(&[bucket, segment]) => (u16::try_from(bucket).unwrap_or(0), segment),
            _ => (0, 0),
        }
    }

    /// Returns the number of events in the mirror, including events copied by an unfinished backup.
    pub(super) fn copied_events(&self) -> u64 {
        self.ends.iter().map(|end| end.events).sum()
    }
}

impl Catalogs {
    pub(super) fn read(mirror: &DirView) -> Self {
        let (main, spare) = (Catalog::read(mirror, MAIN), Catalog::read(mirror, SPARE));
        let files = [(MAIN, main.is_none()), (SPARE, spare.is_none())].into_iter();
        let corrupt = files.filter(|(name, is_invalid)| *is_invalid && mirror.has_file(name));
        Self {
            is_spare: main.is_none() && spare.is_some(),
            corrupt: corrupt.map(|(name, _)| name).collect(),
            usable: main.or(spare),
        }
    }

    /// Whether there are catalog files, but all of them are corrupt.
    pub(super) fn are_all_corrupt(&self) -> bool {
        self.usable.is_none() && !self.corrupt.is_empty()
    }

    /// Returns the usable catalog if it lists at least one snapshot, which means that a backup has completed.
    pub(super) fn with_snapshots(&self) -> Option<&Catalog> {
        self.usable.as_ref().filter(|catalog| !catalog.snapshots.is_empty())
    }
}

/// Returns `(bucket, segment number)` for every segment in order, given the end of each bucket's log.
pub(super) fn segments(ends: &[LogEnd]) -> impl Iterator<Item = (u16, u64)> + '_ {
    (0..).zip(ends).flat_map(|(bucket, end)| (1..=end.last_segment()).map(move |it| (bucket, it)))
}
