//! The last part of a run of the lane `disk`: a new store whose background jobs and lookups meet faults.
//!
//! One client appends, erases and trims. Faults begin only after its writes are acknowledged, so its model is exact.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use sierradb::internal::removal::{Removal, Targets};
use sierradb::internal::{Engine, Feature};
use sierradb::{
    AppendError, AppendResult, Condition, DatabaseOptions, EventRecord, ExpectedVersion, Extension,
    NewEvent, PartitionId, ReadRange, Search, Selector, StreamId, Transaction,
};
use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, SimHost, Target};
use sierradb_io::{DiskOp, Prng};
use uuid::Uuid;

use super::global_sleep;
use crate::disks::DIR;
use crate::oracle::erased::{self, Markers, marker_of};
use crate::roles::pick;
use crate::violation::{CheckResult, Violation, require};

const PARTITION: PartitionId = PartitionId::new(0);

/// The number of boots in each phase, and of lookups in each boot.
const BOOTS: u32 = 6;
const LOOKUPS: u32 = 10;

const BUSY_RETRIES: u32 = 50;

/// A trim is final after this many `Elapsed` records. The first one begins its grace period.
const FINAL_AGE: u32 = 2;

#[derive(Clone)]
struct Event {
    sequence: u64,
    version: u64,
    stream: StreamId,
    tag: String,
    /// How often the payload repeats the event's marker.
    markers: usize,
    is_erased: bool,
    /// The number of `Elapsed` records since the event was trimmed.
    trim_age: Option<u32>,
}

impl Event {
    fn id(&self) -> Uuid {
        Uuid::from_u64_pair(1, self.sequence)
    }

    fn payload(&self) -> Vec<u8> {
        marker_of(self.id().as_u128()).repeat(self.markers).into_bytes()
    }

    fn transaction(&self, event_id: Uuid, expected: ExpectedVersion) -> CheckResult<Transaction> {
        let event = NewEvent {
            event_id,
            stream_id: self.stream.clone(),
            stream_version: expected,
            event_name: "Event".to_owned(),
            timestamp: 1,
            payload: self.payload(),
            metadata: Vec::new(),
        };
        let transaction = Transaction::new(Uuid::nil(), PARTITION, [event]).map_err(failed)?;
        transaction.with_extension(0, &Extension::Tag(self.tag.clone())).map_err(failed)
    }
}

struct JobRun<'a> {
    host: &'a SimHost,
    options: DatabaseOptions,
    rng: Prng,
    events: Vec<Event>,
}

/// Replaces the disk of `host`, and runs the new store on it.
pub(super) async fn run(host: &SimHost, options: DatabaseOptions, seed: u64) -> CheckResult {
    host.wipe();
    host.make_dir(DIR);
    let options = DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: 64 << 10,
        ..options
    };
    let mut run = JobRun { host, options, rng: Prng::new(seed ^ 0x6a6f_6273), events: Vec::new() };
    let mut db = run.open().await?;
    for feature in [Feature::Redaction, Feature::Trim] {
        db.require_features(feature.into()).await.map_err(failed)?;
        db.record_feature(feature).await.map_err(failed)?;
    }
    for left in (0..BOOTS).rev() {
        run.fill(&db).await?;
        for _ in 0..run.rng.between(1, 6) {
            run.remove(&db).await?;
        }
        run.interrupt(db).await;
        db = run.open().await?;
        for _ in 0..LOOKUPS {
            run.look_up(&db).await??;
        }
        if left == 0 || run.rng.chance(1, 2) {
            run.check_redacted(&db).await?;
        }
    }
    for _ in 0..BOOTS {
        // Let the store rebuild its indexes. The restart then empties its caches.
        global_sleep(Duration::from_millis(1_200)).await;
        db.close().await;
        db = run.open().await?;
        run.look_up_under_faults(&db).await?;
    }
    db.close().await;
    Ok(())
}

impl JobRun<'_> {
    async fn open(&self) -> CheckResult<Engine> {
        self.host.clear_faults();
        Engine::open_with(self.host.boot(), Path::new(DIR), self.options.clone())
            .await
            .map_err(failed)
    }

    /// Appends to streams that change over time, so that most end in a sealed segment.
    async fn fill(&mut self, db: &Engine) -> CheckResult {
        for _ in 0..self.rng.between(1, 30) {
            let sequence = self.events.len() as u64;
            let name = format!("s-{:03}", sequence / 12 + self.rng.below(3));
            let stream = StreamId::new(name).map_err(failed)?;
            let version = self.stream_len(&stream);
            let tag = format!("t{}", sequence / 8 + self.rng.below(3));
            let markers = pick(&mut self.rng, &[4, 200, 500, 900]);
            let event =
                Event { sequence, version, stream, tag, markers, is_erased: false, trim_age: None };
            append(db, event.transaction(event.id(), ExpectedVersion::Any)?)
                .await
                .map_err(failed)?;
            self.events.push(event);
        }
        Ok(())
    }

    fn stream_len(&self, stream: &StreamId) -> u64 {
        self.events.iter().filter(|it| it.stream == *stream).count() as u64
    }

    /// Appends a removal record. As in a server, the trimmed events of a stream are always its first ones.
    async fn remove(&mut self, db: &Engine) -> CheckResult {
        let (last, kind) = (pick(&mut self.rng, &self.events), self.rng.below(8));
        let is_chosen = |it: &Event| match kind {
            0..3 => it.sequence % 29 == last.sequence % 29,
            3 => it.sequence <= last.sequence / 2,
            4 => it.stream == last.stream && it.version <= last.version,
            _ => true,
        };
        let chosen: Vec<&mut Event> = self.events.iter_mut().filter(|it| is_chosen(it)).collect();
        let targets = Targets {
            partition: PARTITION,
            sequences: chosen.iter().map(|it| it.sequence).collect(),
        };
        let removal = match kind {
            0..3 => Removal::Erase(targets),
            3 | 4 => Removal::Trim(targets),
            5 => Removal::Restore(targets),
            _ => Removal::Elapsed { elapsed_ms: 1, grace_ms: 1 },
        };
        for it in chosen {
            match removal {
                Removal::Erase(_) => it.is_erased = true,
                Removal::Trim(_) => it.trim_age = it.trim_age.or(Some(0)),
                Removal::Restore(_) => it.trim_age = it.trim_age.filter(|age| *age >= FINAL_AGE),
                Removal::Elapsed { .. } => it.trim_age = it.trim_age.map(|age| age + 1),
            }
        }
        let note = db.removal_note(0, &removal, Bytes::new(), ExpectedVersion::Any);
        append(db, note).await.map(drop).map_err(failed)
    }

    /// Ends the boot while jobs are waiting, running or failing.
    async fn interrupt(&mut self, db: Engine) {
        let host = self.host;
        if self.rng.chance(1, 2) {
            self.fail(DiskOp::Open, OpFault::Errno(24), ".tmp");
        }
        if self.rng.chance(1, 2) {
            let kind = pick(&mut self.rng, &[CrashKind::Kill, CrashKind::Power]);
            host.crash_at(CrashPoint::Completion(self.rng.between(1, 60)), kind);
        }
        if self.rng.chance(1, 2) {
            let pause = Duration::from_millis(pick(&mut self.rng, &[2, 20, 1_100, 2_100]));
            host.until_crash(global_sleep(pause)).await;
        }
        if host.is_up() {
            host.until_crash(db.close()).await;
        }
    }

    /// Makes one of the next operations on files with this suffix fail.
    fn fail(&mut self, op: DiskOp, fault: OpFault, suffix: &str) {
        let (target, after) =
            (Target::Suffix(suffix.to_owned()), pick(&mut self.rng, &[0, 0, 1, 2]));
        self.host.inject(Fault::On { op, target, after, fault });
    }

    /// Requires that all erasures finish without being repeated.
    async fn check_redacted(&self, db: &Engine) -> CheckResult {
        let status = db.removal_status(0).await.map_err(failed)?;
        let is_done = db.wait_until_redacted(0, status.notes, Duration::from_secs(100)).await;
        require(is_done, "erased", "pending", || format!("{status:?} after a restart"))?;
        let events = self.events.iter().filter(|it| it.is_erased);
        let words: Markers = events.map(|it| marker_of(it.id().as_u128())).collect();
        erased::require_erased(
            "left",
            self.host,
            erased::files_in(self.host, Path::new(DIR)),
            &words,
        )
    }

    /// Corrupts the same page of all index files, which also hits the fallback of a merged index, or makes reads fail.
    /// Lookups may then fail, but must not give a wrong answer.
    async fn look_up_under_faults(&mut self, db: &Engine) -> CheckResult {
        let suffix = pick(&mut self.rng, &[".idx", ".idx", ".sdx", ".seg"]);
        let is_corrupt = suffix != ".seg" && self.rng.chance(2, 3);
        let offset = self.rng.below(4) * 4_096 + self.rng.below(64);
        for (path, len) in self.host.files() {
            if is_corrupt && offset < len && path.to_string_lossy().ends_with(suffix) {
                self.host.flip_bit(&path, offset, 0);
            }
        }
        for _ in 0..LOOKUPS {
            if !is_corrupt {
                self.fail(DiskOp::Read, OpFault::Eio, suffix);
            }
            self.look_up(db).await.unwrap_or(Ok(()))?;
            self.host.clear_faults();
        }
        Ok(())
    }

    /// Sends a request that has to find a random event. The outer error is the store's, and the inner one a wrong answer.
    async fn look_up(&mut self, db: &Engine) -> CheckResult<CheckResult> {
        let event = pick(&mut self.rng, &self.events);
        let (sequence, new_id) = (event.sequence, Uuid::from_u64_pair(2, self.rng.next_u64()));
        let range = ReadRange::from(sequence, 12);
        let page_len = |len: usize, has_more: bool| if has_more { len } else { usize::MAX };
        Ok(match self.rng.below(8) {
            0 => {
                let found = db.read_event(event.id()).await.map_err(failed)?;
                self.check_events("event", found.as_slice(), 1, |it| it.sequence == sequence)
            }
            1 => {
                let retry = event.transaction(event.id(), ExpectedVersion::Any)?;
                let found = match append(db, retry).await {
                    Ok(result) => Some((result.duplicate, result.first_partition_sequence)),
                    Err(AppendError::Duplicate { .. }) => None,
                    Err(error) => return Err(failed(error)),
                };
                // Content that is gone cannot be compared, so its id is refused.
                let is_gone = event.is_erased || event.trim_age >= Some(FINAL_AGE);
                check_equal("retry", found, (!is_gone).then_some((true, sequence)))
            }
            2 => {
                let last = db.stream_version(PARTITION, &event.stream).await.map_err(failed)?;
                check_equal("stream", last, self.stream_len(&event.stream).checked_sub(1))
            }
            3 => {
                let range = ReadRange { start: event.version, ..range };
                let page = db.read_stream(PARTITION, &event.stream, range).await.map_err(failed)?;
                let is_match = |it: &Event| it.stream == event.stream && it.sequence >= sequence;
                self.check_events(
                    "scan",
                    &page.events,
                    page_len(page.events.len(), page.has_more),
                    is_match,
                )
            }
            4 => {
                let page = db.read_partition(PARTITION, range).await.map_err(failed)?;
                let len = page_len(page.events.len(), page.has_more);
                self.check_events("partition", &page.events, len, |it| it.sequence >= sequence)
            }
            5 => {
                let search = Search::new(Selector::new().tag(event.tag.as_str()));
                let page = db.search(PARTITION, &search, range).await.map_err(failed)?;
                let end = if page.has_more { page.next } else { u64::MAX };
                self.check_events("search", &page.events, usize::MAX, |it| {
                    it.tag == event.tag && !it.is_erased && (sequence..end).contains(&it.sequence)
                })
            }
            6 if !event.is_erased && event.trim_age.is_none() => {
                let selector = Selector::new().tag(event.tag.as_str());
                let conditions = [Condition::Absent { selector, from: sequence }];
                let write = event.transaction(new_id, ExpectedVersion::Any)?;
                let result = append(db, write.with_conditions(&conditions).map_err(failed)?).await;
                check_equal("condition", result.ok().map(|it| it.first_partition_sequence), None)
            }
            _ => {
                let stale = event
                    .version
                    .checked_sub(1)
                    .map_or(ExpectedVersion::Empty, ExpectedVersion::Exact);
                let result = append(db, event.transaction(new_id, stale)?).await;
                check_equal("version", result.ok().map(|it| it.first_partition_sequence), None)
            }
        })
    }

    /// Requires that `found` has the visible events that match, up to `max` of them.
    fn check_events(
        &self,
        code: &str,
        found: &[EventRecord],
        max: usize,
        is_match: impl Fn(&Event) -> bool,
    ) -> CheckResult {
        let visible = self.events.iter().filter(|it| it.trim_age.is_none() && is_match(it));
        let expected = visible.take(max).map(|it| {
            let payload = if it.is_erased { Vec::new() } else { it.payload() };
            (it.sequence, it.version, it.is_erased, crc32c::crc32c(&payload))
        });
        let found = found.iter().map(|it| {
            (it.partition_sequence, it.stream_version, it.is_erased(), crc32c::crc32c(&it.payload))
        });
        check_equal(code, Vec::from_iter(found), Vec::from_iter(expected))
    }
}

async fn append(db: &Engine, transaction: Transaction) -> Result<AppendResult, AppendError> {
    for _ in 0..BUSY_RETRIES {
        match db.append_events(transaction.clone()).await {
            Err(AppendError::Busy { .. }) => global_sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
    db.append_events(transaction).await
}

fn check_equal<T: PartialEq + Debug>(code: &str, found: T, expected: T) -> CheckResult {
    require(found == expected, "index-scan", code, || {
        format!("the store answered {found:?} instead of {expected:?}")
    })
}

fn failed(error: impl Display) -> Violation {
    Violation::new("recovery", "request-failed", error.to_string())
}
