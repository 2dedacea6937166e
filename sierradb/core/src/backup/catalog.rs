//! The catalog of a mirror: which database it copies, how much of its files counts, and which snapshots it has. It is the
//! file `backup`, in the form of [`text_file`]. The file `backup.spare` is a copy from the end of the last run.
//!
//! | Key | Value |
//! |---|---|
//! | `format` | 1, or 2 if the mirror has [notes](crate::base::note), redacted events or compacted segments, which release 0.5.0 cannot restore; 3 or 4 in [object storage](super::objects::pieces) |
//! | `database`, `partition_count`, `bucket_count`, `segment_size_bytes`, `max_transaction_bytes` | of the origin |
//! | `bucket.<n>` | at the newest snapshot: segment, offset of the last frame, end offset, next log index, last term, chain, events |
//! | `moment.<n>` | a snapshot: ms since 1970, then the events of each bucket; oldest first |
//! | `resume.<n>` | optional; as `bucket.<n>`, how far an unfinished run has come |
//! | `lengths.<n>` | optional; the length of each full segment of the bucket from the first on, or 0 if it is unknown |
//! | `compression` | optional; the number of events in bucket 0 before the note that enables compression |
//! | `reread` | optional; the bucket and the segment that were re-read last |
//! | `reread_since` | optional; when the current round of re-reading began, in ms since 1970 |
//! | `closed` | optional; up to when the newest snapshot is [complete](Closed): the append time in ns, and the wall time in ms |
//! | `removals` | optional; the features that erasures and trims need. Without this key, any log may have unapplied tombstones |
//! | `unapplied.<n>` | optional; the segment and the log index from which the bucket may have unapplied tombstones |
//!
//! Earlier releases ignore the optional keys, and drop them before they change a mirror.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use sierradb_io::{DiskError, Io};

use super::copy::{CopyEnd, Requirements};
use super::error::BackupError;
use super::files::MISSING;
use super::origin::{Closed, LogPlace, Snapshot};
use super::report::Corruption;
use crate::base::features::Features;
use crate::base::limits::{BACKUP_SNAPSHOTS, MAX_CATALOG_BYTES, MAX_SEGMENT_NUMBER};
use crate::base::text_file;
use crate::directory::data_dir::CATALOG_NAME;
use crate::segment::file::{ActiveSegment, LogEnd, SegmentHeader};

const FORMAT: &str = "1";
const FORMAT_WITH_NOTES: &str = "2";
pub(super) const INVALID: &str = "a required value is missing or invalid";
pub(super) const SPARE_NAME: &str = "backup.spare";
const WHOLE_LOG: UnappliedStart = UnappliedStart { segment: 1, index: 0 };

/// The contents of a backup: its source database, its snapshots and the ends of its logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Catalog {
    /// The database's id, partition count, bucket count and size limits, stored as an empty snapshot at time 0.
    beginning: Snapshot,
    /// Where the logs end at the newest snapshot, by bucket.
    pub(super) logs: Vec<CopyEnd>,
    /// The time and per-bucket event counts of each snapshot, oldest first. Empty until the first backup run has
    /// finished.
    snapshots: Vec<(u64, Vec<u64>)>,
    /// How far an interrupted backup run has copied each bucket's log.
    resume_points: BTreeMap<u16, CopyEnd>,
    /// The lengths of full segments, by bucket.
    lengths: BTreeMap<u16, Vec<u64>>,
    /// The bucket and the segment that a backup run last re-read to check for corruption, or `(0, 0)` if none was
    /// re-read yet.
    pub(super) last_reread: (u16, u64),
    pub(super) reread_since_ms: Option<u64>,
    /// Up to when the newest snapshot is complete, if its source could say.
    pub(super) closed: Option<Closed>,
    /// The corruption in the file `backup`, if this catalog was read from the spare copy.
    pub(super) fault: Option<Corruption>,
    pub(super) needs: Requirements,
    /// The number of events in bucket 0 before the note that enables compression.
    pub(super) compression_note: Option<u64>,
    /// For each bucket, the position of the first tombstone (erasure record) that was copied but not yet applied to the
    /// backup. `None` if the catalog was written by an earlier release, which copies tombstones without applying them.
    unapplied: Option<BTreeMap<u16, UnappliedStart>>,
}

/// The position of the first frame in a log that may be a tombstone (erasure record) which is not yet applied to the
/// backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnappliedStart {
    pub(super) segment: u64,
    pub(super) index: u64,
}

impl Catalog {
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        let beginning =
            Snapshot { time_ms: 0, events: vec![0; snapshot.events.len()], ..snapshot.clone() };
        let logs =
            (0..).zip(&snapshot.events).map(|(id, _)| CopyEnd::empty(snapshot, id)).collect();
        Self {
            beginning,
            logs,
            snapshots: Vec::new(),
            resume_points: BTreeMap::new(),
            lengths: BTreeMap::new(),
            last_reread: (0, 0),
            reread_since_ms: None,
            closed: None,
            fault: None,
            needs: Requirements::default(),
            compression_note: None,
            unapplied: Some(BTreeMap::new()),
        }
    }

    /// Returns the end of each bucket's log in the backup, including frames that an unfinished backup run has copied.
    pub(super) fn log_ends(&self) -> Vec<CopyEnd> {
        let end = |log: &CopyEnd| self.resume_point(log.position().bucket_id).unwrap_or(*log);
        self.logs.iter().map(end).collect()
    }

    /// Replaces the incomplete header of a log's last segment with the one from its file.
    pub(super) fn set_last_header(&mut self, header: SegmentHeader) {
        let bucket_id = header.group - 1;
        let listed = self.logs.get_mut(usize::from(bucket_id));
        if let Some(log) = self.resume_points.get_mut(&bucket_id).or(listed) {
            log.segment = ActiveSegment::resume(header, log.segment.end());
        }
    }

    pub(super) fn resume_point(&self, bucket_id: u16) -> Option<CopyEnd> {
        self.resume_points.get(&bucket_id).copied()
    }

    /// Records how far a log has been copied. The log must be durable up to `point`.
    pub(super) fn set_resume_point(&mut self, point: CopyEnd) {
        self.resume_points.insert(point.position().bucket_id, point);
    }

    /// Discards a bucket's resume point, and the segment lengths and tombstones recorded for it after the newest
    /// snapshot.
    pub(super) fn drop_resume_point(&mut self, bucket_id: u16) {
        self.resume_points.remove(&bucket_id);
        let end = self.logs.get(usize::from(bucket_id)).map_or(0, |log| log.position().index);
        if self.first_unapplied(bucket_id).is_some_and(|first| first.index >= end) {
            self.set_applied(bucket_id);
        }
        let last = self.logs.get(usize::from(bucket_id)).map_or(0, CopyEnd::last_segment);
        if let Some(lengths) = self.lengths.get_mut(&bucket_id) {
            lengths.truncate(segment_slot(last));
        }
        let events = self.log_ends().first().map_or(0, |log| log.events);
        self.compression_note.take_if(|before| *before >= events);
        self.lengths.retain(|_, lengths| !lengths.is_empty());
    }

    /// Returns the position from which a bucket's log may have unapplied tombstones, or `None` if all are applied.
    pub(super) fn first_unapplied(&self, bucket_id: u16) -> Option<UnappliedStart> {
        match &self.unapplied {
            Some(known) => known.get(&bucket_id).copied(),
            None => Some(WHOLE_LOG),
        }
    }

    pub(super) fn has_unapplied(&self) -> bool {
        self.unapplied.as_ref().is_none_or(|known| !known.is_empty())
    }

    /// Records that a tombstone was copied into the backup but not applied yet. Only the first such tombstone of each
    /// bucket is kept.
    pub(super) fn add_unapplied(&mut self, bucket_id: u16, tombstone: UnappliedStart) {
        self.unapplied_mut().entry(bucket_id).or_insert(tombstone);
    }

    pub(super) fn set_all_unapplied(&mut self, bucket_id: u16) {
        self.unapplied_mut().insert(bucket_id, WHOLE_LOG);
    }

    pub(super) fn set_applied(&mut self, bucket_id: u16) {
        self.unapplied_mut().remove(&bucket_id);
    }

    /// Records the features needed to read the backup's frames. Returns true if any of these features was not recorded
    /// before.
    pub(super) fn require_features(&mut self, needs: Requirements) -> bool {
        let before = self.needs;
        self.needs.merge(needs);
        self.unapplied_mut(); // the features are stored only beside this list
        self.needs != before
    }

    fn unapplied_mut(&mut self) -> &mut BTreeMap<u16, UnappliedStart> {
        let whole = |log: &CopyEnd| (log.position().bucket_id, WHOLE_LOG);
        self.unapplied.get_or_insert_with(|| self.logs.iter().map(whole).collect())
    }

    pub(super) fn segment_len(&self, bucket_id: u16, number: u64) -> Option<u64> {
        self.lengths.get(&bucket_id)?.get(segment_slot(number)).copied().filter(|len| *len > 0)
    }

    pub(super) fn set_segment_len(&mut self, end: LogPlace) {
        let (lengths, slot) =
            (self.lengths.entry(end.bucket_id).or_default(), segment_slot(end.segment));
        lengths.resize(lengths.len().max(slot + 1), 0);
        if let Some(len) = lengths.get_mut(slot) {
            *len = end.offset;
        }
    }

    pub(super) fn is_same_database(&self, snapshot: &Snapshot) -> bool {
        let names = |it: &Snapshot| {
            (it.database, it.partition_count, it.events.len(), it.segment_size_bytes)
        };
        names(&self.beginning) == names(snapshot)
    }

    pub(super) fn is_compressed(&self, snapshot: &Snapshot) -> bool {
        self.compression_note
            .zip(snapshot.events.first())
            .is_some_and(|(before, events)| before < *events)
    }

    /// Iterates over the snapshots, oldest first.
    pub(super) fn snapshots(&self) -> impl DoubleEndedIterator<Item = Snapshot> {
        let snapshot = |(time_ms, events): &(u64, Vec<u64>)| Snapshot {
            time_ms: *time_ms,
            events: events.clone(),
            ..self.beginning.clone()
        };
        self.snapshots.iter().map(snapshot)
    }

    /// Records a finished snapshot, whose logs end at the current resume points. If there are then too many snapshots,
    /// drops the snapshot whose removal leaves the smallest time gap relative to its age.
    pub(super) fn add_snapshot(&mut self, snapshot: &Snapshot) {
        self.logs = self.log_ends();
        self.resume_points.clear();
        let most = &mut self.beginning.max_transaction_bytes;
        *most = snapshot.max_transaction_bytes.max(*most);
        // A clock that was set back must not make a later snapshot look earlier.
        let now_ms = self.snapshots.last().map_or(0, |(time_ms, _)| *time_ms).max(snapshot.time_ms);
        self.snapshots.push((now_ms, snapshot.events.clone()));
        if self.snapshots.len() > BACKUP_SNAPSHOTS {
            let times = || self.snapshots.iter().map(|(time_ms, _)| u128::from(*time_ms));
            let gaps = times().zip(times().skip(2)).map(|(before, after)| {
                (after.saturating_sub(before) << 64)
                    / (u128::from(now_ms).saturating_sub(before) + 1)
            });
            let least = gaps.enumerate().min_by_key(|(_, gap)| *gap).map_or(0, |(at, _)| at);
            self.snapshots.remove(least + 1);
        }
    }

    /// Returns how many snapshots are not needed to restore the moments from `time_ms` on. The newest one at or before
    /// that time is needed.
    pub(super) fn count_expired(&self, time_ms: u64) -> usize {
        self.snapshots.partition_point(|(taken_ms, _)| *taken_ms <= time_ms).saturating_sub(1)
    }

    /// Removes the [expired](Self::count_expired) snapshots, and returns their number.
    pub(super) fn remove_expired(&mut self, time_ms: u64) -> usize {
        self.snapshots.drain(..self.count_expired(time_ms)).count()
    }

    /// Replaces the catalog file `backup`. Durable on return.
    pub(super) async fn store(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        io.replace_file(dir, CATALOG_NAME, text_file::encode(&self.to_text())).await
    }

    /// Replaces `backup.spare`, the spare copy of the catalog. Durable on return.
    pub(super) async fn store_spare(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        io.replace_file(dir, SPARE_NAME, text_file::encode(&self.to_text())).await
    }

    /// Reads the catalog file, and falls back to the spare copy if the main file is missing or corrupt. Returns `None`
    /// if neither file exists.
    pub(super) async fn load(io: &Io, dir: &Path) -> Result<Option<Self>, BackupError> {
        let cause = match Self::load_file(io, dir, CATALOG_NAME).await? {
            Ok(Some(catalog)) => return Ok(Some(catalog)),
            Ok(None) => None,
            Err(cause) => Some(cause),
        };
        Self::from_spare(dir, cause, Self::load_file(io, dir, SPARE_NAME).await?)
    }

    /// Falls back to `spare`. `cause` says why the main catalog is corrupt, and is `None` if it is missing.
    pub(super) fn from_spare(
        dir: &Path,
        cause: Option<String>,
        spare: Result<Option<Self>, String>,
    ) -> Result<Option<Self>, BackupError> {
        let fault = |cause: Option<String>| Corruption {
            path: dir.join(CATALOG_NAME),
            offset: 0,
            cause: cause.unwrap_or_else(|| MISSING.to_owned()),
        };
        match (spare, cause) {
            (Ok(Some(spare)), cause) => Ok(Some(Self { fault: Some(fault(cause)), ..spare })),
            (Ok(None), None) => Ok(None),
            (_, cause) => {
                Err(BackupError::Damaged { dir: dir.to_owned(), cause: fault(cause).to_string() })
            }
        }
    }

    /// Returns the corruption in the spare copy, if any. A missing copy is fine, because earlier releases wrote none.
    pub(super) async fn check_spare(
        io: &Io,
        dir: &Path,
    ) -> Result<Option<Corruption>, BackupError> {
        let cause = Self::load_file(io, dir, SPARE_NAME).await?.err();
        Ok(cause.map(|cause| Corruption { path: dir.join(SPARE_NAME), offset: 0, cause }))
    }

    /// Reads one copy of the catalog. The inner error says why the file is corrupt.
    async fn load_file(
        io: &Io,
        dir: &Path,
        name: &str,
    ) -> Result<Result<Option<Self>, String>, BackupError> {
        let bytes = match text_file::read(io, dir, name, MAX_CATALOG_BYTES).await {
            Err(error) if error.is_unreadable() => return Ok(Err(error.kind.to_string())),
            read => read?,
        };
        let Some(bytes) = bytes else { return Ok(Ok(None)) };
        let fields = match text_file::decode(&bytes) {
            Ok(fields) => fields,
            Err(cause) => return Ok(Err(cause.to_string())),
        };
        if let Some(format) =
            fields.get("format").filter(|it| ![FORMAT, FORMAT_WITH_NOTES].contains(it))
        {
            return Err(BackupError::Format { dir: dir.to_owned(), format: (*format).to_owned() });
        }
        Ok(Self::parse(&fields).map(Some).ok_or_else(|| INVALID.to_owned()))
    }

    fn to_text(&self) -> String {
        self.to_text_as(if self.needs.is_format_2 { FORMAT_WITH_NOTES } else { FORMAT })
    }

    pub(super) fn to_text_as(&self, format: &str) -> String {
        let Snapshot {
            database, partition_count, segment_size_bytes, max_transaction_bytes, ..
        } = &self.beginning;
        let mut text = format!(
            "format = {format}\ndatabase = {database}\npartition_count = {partition_count}\nbucket_count = {}\n\
             segment_size_bytes = {segment_size_bytes}\nmax_transaction_bytes = {max_transaction_bytes}\n",
            self.logs.len()
        );
        for (id, log) in self.logs.iter().enumerate() {
            text += &format!("bucket.{id} = {}\n", format_end(log));
        }
        for (number, (time_ms, events)) in self.snapshots.iter().enumerate() {
            text += &format!("moment.{number} = {time_ms} {}\n", join_numbers(events));
        }
        for (id, point) in &self.resume_points {
            text += &format!("resume.{id} = {}\n", format_end(point));
        }
        for (id, lengths) in &self.lengths {
            text += &format!("lengths.{id} = {}\n", join_numbers(lengths));
        }
        if let (bucket_id, number @ 1..) = self.last_reread {
            text += &format!("reread = {bucket_id} {number}\n");
        }
        if let Some(time_ms) = self.reread_since_ms {
            text += &format!("reread_since = {time_ms}\n");
        }
        if let Some(Closed { time_ns, wall_ms }) = self.closed {
            text += &format!("closed = {time_ns} {wall_ms}\n");
        }
        if let Some(events) = self.compression_note {
            text += &format!("compression = {events}\n");
        }
        if let Some(unapplied) = &self.unapplied {
            text += &format!("removals = {}\n", self.needs.removals);
            for (id, UnappliedStart { segment, index }) in unapplied {
                text += &format!("unapplied.{id} = {segment} {index}\n");
            }
        }
        text
    }

    pub(super) fn parse(fields: &BTreeMap<&str, &str>) -> Option<Self> {
        let bucket_count: u16 = parse_field(fields, "bucket_count")?;
        let beginning = Snapshot {
            database: parse_field(fields, "database")?,
            partition_count: parse_field(fields, "partition_count")?,
            segment_size_bytes: parse_field(fields, "segment_size_bytes")?,
            max_transaction_bytes: parse_field(fields, "max_transaction_bytes")?,
            time_ms: 0,
            events: vec![0; bucket_count.into()],
        };
        beginning.sizes().validate().ok()?;
        let mut catalog = Self::new(&beginning);
        catalog.needs.is_format_2 = fields.get("format") == Some(&FORMAT_WITH_NOTES);
        catalog.compression_note = parse_field(fields, "compression");
        catalog.reread_since_ms = parse_field(fields, "reread_since");
        if let Some(&[time_ns, wall_ms]) = parse_numbers(fields, "closed").as_deref() {
            catalog.closed = Some(Closed { time_ns, wall_ms });
        }
        match fields.get("removals") {
            Some(names) => {
                catalog.needs.removals = Features::named(names.split_whitespace()).ok()?
            }
            None => catalog.unapplied = None,
        }
        for (id, log) in (0..).zip(&mut catalog.logs) {
            *log = parse_end(parse_numbers(fields, &format!("bucket.{id}"))?, log)?;
            if let Some(point) = parse_numbers(fields, &format!("resume.{id}")) {
                catalog.resume_points.insert(id, parse_end(point, log)?);
            }
            if let Some(lengths) = parse_numbers(fields, &format!("lengths.{id}")) {
                catalog.lengths.insert(id, lengths);
            }
            if let Some((known, first)) =
                catalog.unapplied.as_mut().zip(parse_numbers(fields, &format!("unapplied.{id}")))
            {
                let [segment @ 1..MAX_SEGMENT_NUMBER, index] = *first else { return None };
                known.insert(id, UnappliedStart { segment, index });
            }
        }
        if let Some(&[bucket_id, number @ 1..=u64::MAX]) =
            parse_numbers(fields, "reread").as_deref()
        {
            catalog.last_reread = (bucket_id.try_into().ok()?, number);
        }
        for number in 0..fields.keys().filter(|key| key.starts_with("moment.")).count() {
            let numbers = parse_numbers(fields, &format!("moment.{number}"))?;
            let (time_ms, events) = numbers.split_first()?;
            (events.len() == catalog.logs.len()).then_some(())?;
            catalog.snapshots.push((*time_ms, events.to_vec()));
        }
        Some(catalog)
    }
}

fn format_end(log: &CopyEnd) -> String {
    let LogEnd { next_index, last_term, chain, end_offset } = log.segment.end();
    let (segment, last, events) = (log.position().segment, log.last_frame_offset, log.events);
    format!("{segment} {last} {end_offset} {next_index} {last_term} {chain} {events}")
}

/// Parses a log end from `numbers`, taking the remaining segment header fields from `other`.
fn parse_end(numbers: Vec<u64>, other: &CopyEnd) -> Option<CopyEnd> {
    let [number, last_frame_offset, end_offset, next_index, last_term, chain, events] =
        numbers.try_into().ok()?;
    if !(1..MAX_SEGMENT_NUMBER).contains(&number) || next_index == 0 {
        return None;
    }
    let end = LogEnd { next_index, last_term, chain: chain.try_into().ok()?, end_offset };
    let segment = ActiveSegment::resume(SegmentHeader { number, ..*other.segment.header() }, end);
    Some(CopyEnd { segment, last_frame_offset, events })
}

fn segment_slot(number: u64) -> usize {
    usize::try_from(number.saturating_sub(1)).unwrap_or(usize::MAX)
}

pub(super) fn parse_field<T: FromStr>(fields: &BTreeMap<&str, &str>, key: &str) -> Option<T> {
    fields.get(key)?.parse().ok()
}

pub(super) fn parse_numbers(fields: &BTreeMap<&str, &str>, key: &str) -> Option<Vec<u64>> {
    fields.get(key)?.split(' ').map(|number| number.parse().ok()).collect()
}

pub(super) fn join_numbers(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    const TEXT: &str = "format = 1\ndatabase = 00000000-0000-0000-0000-000000000007\npartition_count = 2\nbucket_count = 1\n\
                        segment_size_bytes = 131072\nmax_transaction_bytes = 1024\nbucket.0 = 3 4096 4352 9 2 77 6\n\
                        moment.0 = 1000 4\nmoment.1 = 2000 6\nresume.0 = 4 4096 4352 12 2 78 9\n\
                        lengths.0 = 0 130000 131000\nreread = 0 2\n";

    fn read(text: &str) -> Option<Catalog> {
        Catalog::parse(&text_file::decode(&text_file::encode(text)).ok()?)
    }

    #[test]
    fn a_format_1_catalog_round_trips_unchanged() {
        assert_eq!(read(TEXT).unwrap().to_text(), TEXT);
        let erasing = format!(
            "{TEXT}reread_since = 7\nclosed = 1999000000 1998\nremovals = notes redaction\nunapplied.0 = 3 8\n"
        );
        assert_eq!(read(&erasing).unwrap().to_text(), erasing);
        let (released, _) = TEXT.split_once("resume").unwrap();
        assert_eq!(read(released).unwrap().to_text(), released);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(45), failure_persistence: None, ..Config::default() })]

        #[test]
        fn any_mutated_catalog_that_still_parses_round_trips(at in 0..TEXT.len(), len in 0..4_usize, put in "[0-9]{0,21}|[ -~\n]{0,3}") {
            let mut text = TEXT.to_owned();
            text.replace_range(at..TEXT.len().min(at + len), &put);
            if let Some(catalog) = read(&text) {
                prop_assert_eq!(read(&catalog.to_text()), Some(catalog));
            }
        }
    }
}
