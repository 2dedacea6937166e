//! The file `backup` of a mirror: whose it is, how much of it counts, and which moments it has. Its form is that of
//! [`lines`].
//!
//! | Key | Value |
//! |---|---|
//! | `format` | 1 |
//! | `database`, `partition_count`, `bucket_count`, `segment_size_bytes`, `max_transaction_bytes` | of the origin |
//! | `bucket.<n>` | segment, offset of the last frame, end offset, next log index, last term, chain, events |
//! | `moment.<n>` | ms since 1970, then the events of each bucket; oldest first |

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use sierradb_io::{DiskError, Io};

use super::copy::Copied;
use super::error::BackupError;
use super::origin::Moment;
use crate::data_dir::CATALOG_NAME;
use crate::limits::{BACKUP_MOMENTS, MAX_CATALOG_BYTES, MAX_SEGMENT_NUMBER};
use crate::lines;
use crate::segment::file::{ActiveSegment, LogEnd, SegmentHeader};

const FORMAT: &str = "1";

/// What a mirror holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Catalog {
    /// Name and sizes of the database: a moment at 0 without events.
    beginning: Moment,
    /// By bucket.
    pub(super) logs: Vec<Copied>,
    /// Time and events of each, oldest first; none until a run has ended.
    moments: Vec<(u64, Vec<u64>)>,
}

impl Catalog {
    /// Nothing yet of the database that has this moment.
    pub(super) fn new(moment: &Moment) -> Self {
        let beginning =
            Moment { time_ms: 0, events: vec![0; moment.events.len()], ..moment.clone() };
        let logs = (0..).zip(&moment.events).map(|(id, _)| Copied::nothing(moment, id)).collect();
        Self { beginning, logs, moments: Vec::new() }
    }

    /// Whether a moment is of the same database.
    pub(super) fn is_of(&self, moment: &Moment) -> bool {
        let names =
            |it: &Moment| (it.database, it.partition_count, it.events.len(), it.segment_size_bytes);
        names(&self.beginning) == names(moment)
    }

    /// Oldest first.
    pub(super) fn moments(&self) -> impl DoubleEndedIterator<Item = Moment> {
        let moment = |(time_ms, events): &(u64, Vec<u64>)| Moment {
            time_ms: *time_ms,
            events: events.clone(),
            ..self.beginning.clone()
        };
        self.moments.iter().map(moment)
    }

    /// Adds the newest moment. Of too many, that one goes which leaves the smallest gap for its age.
    pub(super) fn add(&mut self, moment: &Moment) {
        let most = &mut self.beginning.max_transaction_bytes;
        *most = moment.max_transaction_bytes.max(*most);
        // A clock that was set back must not make a later moment look earlier.
        let now_ms = self.moments.last().map_or(0, |(time_ms, _)| *time_ms).max(moment.time_ms);
        self.moments.push((now_ms, moment.events.clone()));
        if self.moments.len() > BACKUP_MOMENTS {
            let times = || self.moments.iter().map(|(time_ms, _)| u128::from(*time_ms));
            let gaps = times().zip(times().skip(2)).map(|(before, after)| {
                (after.saturating_sub(before) << 64)
                    / (u128::from(now_ms).saturating_sub(before) + 1)
            });
            let least = gaps.enumerate().min_by_key(|(_, gap)| *gap).map_or(0, |(at, _)| at);
            self.moments.remove(least + 1);
        }
    }

    /// Replaces the file. Durable on return.
    pub(super) async fn store(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        lines::replace(io, (dir, CATALOG_NAME), lines::encode(&self.text())).await
    }

    /// Reads the file; `None` if there is none.
    pub(super) async fn load(io: &Io, dir: &Path) -> Result<Option<Self>, BackupError> {
        let Some(bytes) = lines::read(io, (dir, CATALOG_NAME), MAX_CATALOG_BYTES).await? else {
            return Ok(None);
        };
        let dir = || dir.to_owned();
        let damaged = |cause| BackupError::Damaged {
            dir: dir(),
            cause: format!("its file `{CATALOG_NAME}`: {cause}"),
        };
        let fields = lines::decode(&bytes).map_err(|cause| damaged(cause.to_string()))?;
        if let Some(format) = fields.get("format").filter(|format| **format != FORMAT) {
            return Err(BackupError::Format { dir: dir(), format: (*format).to_owned() });
        }
        Self::read(&fields)
            .map(Some)
            .ok_or_else(|| damaged("a value is missing or wrong".to_owned()))
    }

    fn text(&self) -> String {
        let Moment { database, partition_count, segment_size_bytes, max_transaction_bytes, .. } =
            &self.beginning;
        let mut text = format!(
            "format = {FORMAT}\ndatabase = {database}\npartition_count = {partition_count}\nbucket_count = {}\n\
             segment_size_bytes = {segment_size_bytes}\nmax_transaction_bytes = {max_transaction_bytes}\n",
            self.logs.len()
        );
        for (id, log) in self.logs.iter().enumerate() {
            let LogEnd { next_index, last_term, chain, end_offset } = log.segment.end();
            let (segment, last, events) = (log.place().segment, log.last_frame_offset, log.events);
            text += &format!(
                "bucket.{id} = {segment} {last} {end_offset} {next_index} {last_term} {chain} {events}\n"
            );
        }
        for (number, (time_ms, events)) in self.moments.iter().enumerate() {
            text += &format!("moment.{number} = {time_ms} {}\n", joined(events));
        }
        text
    }

    fn read(fields: &BTreeMap<&str, &str>) -> Option<Self> {
        let bucket_count: u16 = value(fields, "bucket_count")?;
        let beginning = Moment {
            database: value(fields, "database")?,
            partition_count: value(fields, "partition_count")?,
            segment_size_bytes: value(fields, "segment_size_bytes")?,
            max_transaction_bytes: value(fields, "max_transaction_bytes")?,
            time_ms: 0,
            events: vec![0; bucket_count.into()],
        };
        beginning.sizes().validate().ok()?;
        let mut catalog = Self::new(&beginning);
        for (id, log) in catalog.logs.iter_mut().enumerate() {
            let [number, last_frame_offset, end_offset, next_index, last_term, chain, events] =
                numbers(fields, &format!("bucket.{id}"))?.try_into().ok()?;
            if !(1..MAX_SEGMENT_NUMBER).contains(&number) || next_index == 0 {
                return None;
            }
            let end = LogEnd { next_index, last_term, chain: chain.try_into().ok()?, end_offset };
            let segment =
                ActiveSegment::resume(SegmentHeader { number, ..*log.segment.header() }, end);
            *log = Copied { segment, last_frame_offset, events };
        }
        for number in 0..fields.keys().filter(|key| key.starts_with("moment.")).count() {
            let numbers = numbers(fields, &format!("moment.{number}"))?;
            let (time_ms, events) = numbers.split_first()?;
            (events.len() == catalog.logs.len()).then_some(())?;
            catalog.moments.push((*time_ms, events.to_vec()));
        }
        Some(catalog)
    }
}

pub(super) fn value<T: FromStr>(fields: &BTreeMap<&str, &str>, key: &str) -> Option<T> {
    fields.get(key)?.parse().ok()
}

pub(super) fn numbers(fields: &BTreeMap<&str, &str>, key: &str) -> Option<Vec<u64>> {
    fields.get(key)?.split(' ').map(|number| number.parse().ok()).collect()
}

pub(super) fn joined(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    const TEXT: &str = "format = 1\ndatabase = 00000000-0000-0000-0000-000000000007\npartition_count = 2\nbucket_count = 1\n\
                        segment_size_bytes = 131072\nmax_transaction_bytes = 1024\nbucket.0 = 3 4096 4352 9 2 77 6\n\
                        moment.0 = 1000 4\nmoment.1 = 2000 6\n";

    fn read(text: &str) -> Option<Catalog> {
        Catalog::read(&lines::decode(&lines::encode(text)).ok()?)
    }

    #[test]
    fn format_1_is_read_and_written_as_it_is() {
        assert_eq!(read(TEXT).unwrap().text(), TEXT);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(45), failure_persistence: None, ..Config::default() })]

        #[test]
        fn whatever_is_read_can_be_written_again(at in 0..TEXT.len(), len in 0..4_usize, put in "[0-9]{0,21}|[ -~\n]{0,3}") {
            let mut text = TEXT.to_owned();
            text.replace_range(at..TEXT.len().min(at + len), &put);
            if let Some(catalog) = read(&text) {
                prop_assert_eq!(read(&catalog.text()), Some(catalog));
            }
        }
    }
}
