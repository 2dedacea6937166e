//! The file `ends`, which records how far the log of each bucket went, to detect missing files.
//!
//! A bucket's own metadata disappears with its files. An incomplete copy of a data directory would therefore look
//! healthy, and would reuse the sequences and versions of the lost events. To prevent that, the server periodically
//! saves the end of each log outside the bucket folders. Startup refuses the directory if a bucket with no other voter
//! lacks the segment in which its log had ended. Recovery also uses the saved end as evidence of what was durable.
//!
//! The file is written after a seal, after 5 s without work, before `damage.list`, and at shutdown, if any log has
//! grown.
//!
//! A segment that ends before its record counts as corrupt. A refusal names the command that accepts the loss, while a
//! replica with other voters fetches the missing entries again. Startup also fails if the manifest is missing while
//! this file or data exists. A single node rebuilds a lost state file from the log.
//!
//! Invariants:
//! - Only entries that are committed and durable on this node are recorded.
//! - A log only grows, so an old record is weaker but never wrong, and an old copy of a whole directory is consistent.
//!   A repair that discards the end of a log removes its record.
//! - A missing or corrupt file proves nothing, and is never a reason to refuse a directory.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, Entry, Io, mutant, site};

use crate::base::error::OpenError;
use crate::base::limits::MAX_SMALL_FILE_BYTES;
use crate::base::text_file::{self, TextFileError};
use crate::directory::data_dir::REPLACING_NAME;
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::directory::state_file::{LoadedState, STATE_NAME, StateFile};
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::tolerant_read::OnUnreadable;

pub(crate) const ENDS_NAME: &str = "ends";
const FORMAT: &str = "1";

/// A recorded end of a bucket's log. The log may have grown since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SavedEnd {
    /// The segment number and byte offset after the last entry.
    pub(crate) place: (u64, u64),
    /// The number of events before `place`, or 0 if unknown.
    pub(crate) events: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogEnds {
    by_bucket: BTreeMap<u16, SavedEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum LogEndsError {
    #[error(transparent)]
    Lines(#[from] TextFileError),
    #[error("unknown file format")]
    Format,
    #[error("value '{value}' of {key} is not valid")]
    Value { key: String, value: String },
}

impl fmt::Display for SavedEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place: (segment, offset), events } = self;
        write!(f, "byte {offset} of segment {segment}")?;
        match events {
            0 => Ok(()),
            events => write!(f, ", with {events} events"),
        }
    }
}

impl LogEnds {
    /// Loads the `ends` file of `dir`. `held` lists the buckets that `dir` should contain. A missing or corrupt file is
    /// not an error.
    ///
    /// # Errors
    /// Fails if a bucket directory cannot be listed.
    pub(crate) async fn load(io: &Io, dir: &Path, held: &[u16]) -> Result<Self, DiskError> {
        let read = text_file::read(io, dir, ENDS_NAME, MAX_SMALL_FILE_BYTES).await;
        let decoded = match &read {
            Ok(Some(bytes)) => Self::decode(bytes).map_err(|error| error.to_string()),
            Ok(None) => Ok(Self::default()),
            Err(error) => Err(error.to_string()),
        };
        let mut ends = decoded.unwrap_or_else(|cause| {
            tracing::warn!(cause, "failed to read file `{ENDS_NAME}`; it will be rebuilt. No events are affected, but this startup may not detect missing segment files");
            Self::default()
        });
        ends.detect_lost_buckets(io, dir, held).await?;
        Ok(ends)
    }

    /// Loads the `ends` file for an offline tool, which has no cluster configuration. The buckets' state files are used
    /// to infer which buckets the directory should contain.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn load_offline(
        io: &Io,
        dir: &Path,
        manifest: &Manifest,
    ) -> Result<Self, DiskError> {
        for bucket_id in 0..manifest.bucket_count {
            let path = bucket_dir(dir, bucket_id);
            let has_state = list_dir(io, &path).await?.iter().any(|it| it.name == STATE_NAME);
            if has_state
                && let LoadedState::State(state) =
                    StateFile::read(io, &path, OnUnreadable::Corrupt).await?
                && !state.is_sole_member()
            {
                return Self::load(io, dir, &[]).await; // buckets without files may be held elsewhere
            }
        }
        let held: Vec<u16> = (0..manifest.bucket_count).collect();
        Self::load(io, dir, &held).await
    }

    /// Detects buckets that have lost all their files. Every bucket gets a state file before the first event is stored,
    /// so once any bucket has events, no bucket directory may be empty. For each empty directory, this records a log
    /// end in segment 1, so that the loss is reported.
    async fn detect_lost_buckets(
        &mut self,
        io: &Io,
        dir: &Path,
        held: &[u16],
    ) -> Result<(), DiskError> {
        let mut emptied = Vec::new();
        let mut has_events = !self.by_bucket.is_empty();
        for bucket_id in held.iter().filter(|id| !self.by_bucket.contains_key(id)) {
            let entries = list_dir(io, &bucket_dir(dir, *bucket_id)).await?;
            has_events |= entries.iter().any(|entry| {
                let kind = SegmentFile::parse(&entry.name).map(|(kind, _)| kind);
                matches!(kind, Some(SegmentFile::Index | SegmentFile::Checkpoint))
            });
            if entries.iter().all(|entry| entry.len == 0) {
                emptied.push(*bucket_id);
            }
        }
        if has_events {
            let end = SavedEnd { place: (1, FIRST_FRAME_OFFSET), events: 0 };
            self.by_bucket.extend(emptied.into_iter().map(|bucket_id| (bucket_id, end)));
        }
        Ok(())
    }

    /// Returns the recorded end of a bucket's log, or `None` if the log was empty or its end is unknown.
    pub(crate) fn get(&self, bucket_id: u16) -> Option<SavedEnd> {
        self.by_bucket.get(&bucket_id).copied()
    }

    /// Returns the recorded end of a bucket's log if it is after `place`.
    pub(crate) fn end_beyond(&self, bucket_id: u16, place: (u64, u64)) -> Option<SavedEnd> {
        self.get(bucket_id).filter(|end| end.place > place)
    }

    /// Records the end of a log, unless a later end is already recorded.
    pub(crate) fn raise(&mut self, bucket_id: u16, end: SavedEnd) {
        if self.get(bucket_id).is_none_or(|known| known.place < end.place) {
            self.by_bucket.insert(bucket_id, end);
        }
    }

    /// Removes a bucket's recorded log end, and returns whether there was one.
    pub(crate) fn remove(&mut self, bucket_id: u16) -> bool {
        self.by_bucket.remove(&bucket_id).is_some()
    }

    /// Replaces the `ends` file in `dir`. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn store(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        io.replace_file(dir, ENDS_NAME, self.encode()).await
    }

    fn encode(&self) -> Bytes {
        let line =
            |(bucket_id, SavedEnd { place: (segment, offset), events }): (&u16, &SavedEnd)| {
                format!("bucket.{bucket_id} = {segment} {offset} {events}\n")
            };
        let buckets: String = self.by_bucket.iter().map(line).collect();
        text_file::encode(&format!("format = {FORMAT}\n{buckets}"))
    }

    fn decode(bytes: &[u8]) -> Result<Self, LogEndsError> {
        let mut fields = text_file::decode(bytes)?;
        if fields.remove("format") != Some(FORMAT) {
            return Err(LogEndsError::Format);
        }
        let mut ends = Self::default();
        for (key, value) in fields {
            let bucket_id = key.strip_prefix("bucket.").and_then(|id| id.parse().ok());
            let numbers: Vec<u64> = value.split(' ').map_while(|it| it.parse().ok()).collect();
            let (Some(bucket_id), [segment, offset, events]) = (bucket_id, numbers.as_slice())
            else {
                return Err(LogEndsError::Value { key: key.to_owned(), value: value.to_owned() });
            };
            ends.by_bucket
                .insert(bucket_id, SavedEnd { place: (*segment, *offset), events: *events });
        }
        Ok(ends)
    }
}

/// Whether the `ends` file in `dir` has a record for any bucket.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn has_records(io: &Io, dir: &Path) -> Result<bool, DiskError> {
    let bytes = text_file::read(io, dir, ENDS_NAME, MAX_SMALL_FILE_BYTES).await?;
    let ends = bytes.and_then(|bytes| LogEnds::decode(&bytes).ok());
    Ok(ends.is_some_and(|ends| !ends.by_bucket.is_empty()))
}

/// Removes a bucket from the `ends` file after the operator has accepted the loss of its log's tail. Durable on return.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn remove_bucket(io: &Io, dir: &Path, bucket_id: u16) -> Result<(), DiskError> {
    let read = match text_file::read(io, dir, ENDS_NAME, MAX_SMALL_FILE_BYTES).await {
        // Replace the unreadable `ends` file with an empty one. If it became readable again, it would report the
        // outdated log end.
        Err(error) if error.is_unreadable() => return LogEnds::default().store(io, dir).await,
        read => read?,
    };
    let Some(bytes) = read else { return Ok(()) };
    // A corrupt file is ignored anyway, so there is no record to remove.
    let Ok(mut ends) = LogEnds::decode(&bytes) else { return Ok(()) };
    match ends.by_bucket.remove(&bucket_id) {
        Some(_) => ends.store(io, dir).await,
        None => Ok(()),
    }
}

/// Checks that the buckets in `alone`, which have no other replica, still have their last segments. Changes nothing.
///
/// # Errors
/// Fails with [`OpenError::Incomplete`] or a disk error.
pub(crate) async fn check(
    io: &Io,
    dir: &Path,
    ends: &LogEnds,
    alone: impl Iterator<Item = u16>,
) -> Result<(), OpenError> {
    for bucket_id in alone {
        let Some(end) = ends.get(bucket_id) else { continue };
        let entries = list_dir(io, &bucket_dir(dir, bucket_id)).await?;
        if entries.iter().any(|entry| entry.name == REPLACING_NAME) {
            continue; // opening the bucket reports the interrupted repair
        }
        let last = last_segment(&entries, end.place.0);
        if last < end.place.0 && !mutant!(io, missing_log_passed) {
            io.mark(site!("recovery.segments_missing"));
            let found = match last {
                0 => "no segments were found".to_owned(),
                last => format!("the last segment found is {last}"),
            };
            return Err(OpenError::Incomplete {
                path: bucket_dir(dir, bucket_id),
                dir: dir.to_owned(),
                bucket_id,
                noted: end.to_string().into(),
                found: found.into(),
                file: SegmentFile::Log.name(last.saturating_add(1)).into(),
            });
        }
    }
    Ok(())
}

/// Returns the highest segment number up to `noted` in `entries`, or 0 if there is none. Later segment files may be
/// preallocated and unused.
fn last_segment(entries: &[Entry], noted: u64) -> u64 {
    let numbers = entries.iter().filter_map(|entry| match SegmentFile::parse(&entry.name) {
        Some((SegmentFile::Log, number)) if number <= noted => Some(number),
        Some(_) | None => None,
    });
    numbers.max().unwrap_or(0)
}

/// Lists `dir`. A missing directory is treated as empty.
pub(crate) async fn list_dir(io: &Io, dir: &Path) -> Result<Vec<Entry>, DiskError> {
    match io.disk().list(dir).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(Vec::new()),
        entries => entries,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> LogEnds {
        let mut ends = LogEnds::default();
        ends.raise(0, SavedEnd { place: (3, 9_000), events: 120 });
        ends.raise(7, SavedEnd { place: (1, 4_200), events: 1 });
        ends
    }

    #[test]
    fn the_ends_file_encoding_is_stable() {
        let expected = "format = 1\nbucket.0 = 3 9000 120\nbucket.7 = 1 4200 1\ncrc32c = ";
        let encoded = sample().encode();
        assert!(encoded.starts_with(expected.as_bytes()), "{encoded:?}");
        assert_eq!(LogEnds::decode(&encoded), Ok(sample()));
    }

    #[test]
    fn removing_a_recorded_log_end_succeeds_when_the_ends_file_is_unreadable() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            host.put_file(dir.join(ENDS_NAME), &sample().encode());
            let path = dir.join(ENDS_NAME);
            host.inject(sierradb_io::sim::Fault::LatentSector { path, offset: 0 });
            assert_eq!(remove_bucket(&io, dir, 0).await, Ok(()));
            assert_eq!(has_records(&io, dir).await, Ok(false));
        });
    }

    #[test]
    fn a_recorded_log_end_never_decreases() {
        let mut ends = sample();
        ends.raise(0, SavedEnd { place: (2, 10_000), events: 500 });
        assert_eq!(ends, sample());
        ends.raise(0, SavedEnd { place: (3, 9_100), events: 121 });
        let beyond = ends.end_beyond(0, (3, 9_000)).unwrap();
        assert_eq!(beyond.to_string(), "byte 9100 of segment 3, with 121 events");
        assert_eq!(ends.end_beyond(0, (3, 9_100)), None);
        assert_eq!(ends.end_beyond(1, (1, 0)), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn ends_file_with_any_flipped_bit_is_rejected(bit in 0usize..sample().encode().len() * 8) {
            let mut bytes = sample().encode().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(LogEnds::decode(&bytes).is_err());
        }

        #[test]
        fn decoding_an_ends_file_with_arbitrary_lines_never_panics(lines in "(format = 1\n)?[a-z.0-9]{0,9} = [0-9 ]{0,50}\n") {
            drop(LogEnds::decode(&text_file::encode(&lines)));
        }
    }
}
