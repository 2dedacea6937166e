//! A small database, and a model of which of its events are erased or trimmed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use sierradb::internal::removal::{Removal, Targets};
use sierradb::internal::{Engine, Feature};
use sierradb::{
    DatabaseOptions, Direction, EventRecord, ExpectedVersion, Extension, NewEvent, PartitionId,
    ReadRange, Search, Selector, StreamId, Transaction,
};
use sierradb_io::sim::SimHost;
use sierradb_io::{Io, Prng};
use uuid::Uuid;

use crate::support::{new_event, no_reserve_options, verify_dir};

pub(super) const DIR: &str = "/data";
pub(super) const PARTITION: PartitionId = PartitionId::new(0);
pub(super) const GRACE: Duration = Duration::from_secs(20);
pub(super) const STREAMS: u64 = 3;

pub(super) fn file(name: &str) -> String {
    format!("{DIR}/buckets/00000/{name}")
}

pub(super) fn stream(number: u64) -> StreamId {
    StreamId::new(format!("customer-{number}")).unwrap()
}

fn word(sequence: u64) -> String {
    format!("<secret {sequence}>")
}

#[derive(Clone)]
pub(super) struct Expected {
    pub(super) record: EventRecord,
    pub(super) is_erased: bool,
    pub(super) is_trimmed: bool,
    pub(super) is_final: bool,
}

pub(super) struct World {
    pub(super) host: SimHost,
    pub(super) io: Io,
    pub(super) db: Engine,
    pub(super) prng: Prng,
    /// The expected events, indexed by sequence.
    pub(super) events: Vec<Expected>,
}

async fn open(io: &Io) -> Engine {
    let options = DatabaseOptions { cache_block_bytes: 4096, ..no_reserve_options() };
    Engine::open_with(io.clone(), Path::new(DIR), options).await.unwrap()
}

impl World {
    pub(super) async fn new(host: SimHost, seed: u64) -> Self {
        let io = host.boot();
        Self { db: open(&io).await, host, io, prng: Prng::new(seed), events: Vec::new() }
    }

    pub(super) async fn restart(&mut self) {
        self.io = self.host.boot();
        self.db = open(&self.io).await;
    }

    pub(super) fn copy_files(&self) -> Vec<(Vec<u8>, PathBuf)> {
        let paths = self.host.files().into_iter().map(|it| it.0).filter(|it| it.starts_with(DIR));
        paths.map(|it| (self.host.current_image(&it).unwrap(), it)).collect()
    }

    /// Restarts the database from an earlier copy of its files. The model does not follow.
    pub(super) async fn roll_back(&mut self, files: &[(Vec<u8>, PathBuf)]) {
        self.host.power_loss();
        self.copy_files().into_iter().for_each(|(_, path)| _ = self.host.remove_file(path));
        files.iter().for_each(|(bytes, path)| self.host.put_file(path, bytes));
        self.restart().await;
    }

    /// Appends transactions of up to three events. Some have tags, and some have payloads of mostly zeros, which are
    /// stored masked.
    pub(super) async fn fill(&mut self, transactions: u64) {
        for _ in 0..transactions {
            let first = self.events.len() as u64;
            let events = (first..first + self.prng.between(1, 3)).map(|sequence| {
                let mut noise = vec![0; usize::try_from(self.prng.between(600, 1800)).unwrap()];
                if self.prng.chance(7, 8) {
                    self.prng.fill(&mut noise);
                }
                let payload = [word(sequence).as_bytes(), &noise].concat();
                let metadata = word(sequence).into();
                NewEvent { metadata, ..event(sequence, self.prng.below(STREAMS), &payload) }
            });
            let mut transaction =
                Transaction::new(Uuid::nil(), PARTITION, events.collect::<Vec<_>>()).unwrap();
            let id = Extension::TransactionId(Uuid::from_u128(first.into()));
            for extension in [Extension::Tag("vip".to_owned()), Extension::Tag(word(first)), id] {
                if self.prng.chance(1, 2) {
                    transaction = transaction.with_extension(0, &extension).unwrap();
                }
            }
            self.append(transaction).await;
        }
    }

    pub(super) async fn append(&mut self, transaction: Transaction) {
        let first = self.db.append_events(transaction).await.unwrap().first_partition_sequence;
        let stored =
            self.db.read_partition(PARTITION, ReadRange::from(first, 10)).await.unwrap().events;
        let expected =
            |record| Expected { record, is_erased: false, is_trimmed: false, is_final: false };
        self.events.extend(stored.into_iter().map(expected));
    }

    /// Erases, trims or restores (according to `kind`) the events that `is_chosen` accepts, and updates the model.
    pub(super) async fn remove(
        &mut self,
        kind: fn(Targets) -> Removal,
        is_chosen: impl Fn(&EventRecord) -> bool,
    ) {
        let chosen: Vec<_> = self.events.iter_mut().filter(|it| is_chosen(&it.record)).collect();
        let sequences = chosen.iter().map(|it| it.record.partition_sequence).collect();
        let removal = kind(Targets { partition: PARTITION, sequences });
        for event in chosen {
            match removal {
                Removal::Erase(_) => event.is_erased = true,
                Removal::Trim(_) => event.is_trimmed = true,
                Removal::Restore(_) | Removal::Elapsed { .. } => event.is_trimmed = event.is_final,
            }
        }
        let feature =
            if matches!(removal, Removal::Erase(_)) { Feature::Redaction } else { Feature::Trim };
        self.db.require_features(feature.into()).await.unwrap();
        self.db.record_feature(feature).await.unwrap();
        let note = self.db.removal_note(0, &removal, Bytes::new(), ExpectedVersion::Any);
        self.db.append_events(note).await.unwrap();
    }

    /// Waits until the grace period of every trim has expired, appending the log records that track elapsed time as a
    /// leader would.
    pub(super) async fn pass_grace(&mut self) {
        while self.db.removal_status(0).await.unwrap().undoable > 0 {
            self.io.sleep(Duration::from_secs(1)).await;
            if let Some(note) = self.db.due_grace_note(0, GRACE).await.unwrap() {
                self.db.append_events(note).await.unwrap();
            }
        }
        self.events.iter_mut().for_each(|it| it.is_final = it.is_trimmed);
    }

    pub(super) async fn is_redacted(&self) -> bool {
        let notes = self.db.removal_status(0).await.unwrap().notes;
        self.db.wait_until_redacted(0, notes, Duration::from_secs(10)).await
    }

    pub(super) async fn idle(&self) {
        self.io.sleep(Duration::from_secs(6)).await;
    }

    /// Returns the sequences whose `<secret N>` marker is durably stored in some file, unmasked and uncompressed.
    pub(super) fn secrets_on_disk(&self) -> Vec<u64> {
        let images =
            self.host.files().into_iter().filter_map(|(path, _)| self.host.durable_image(path));
        let mut found = Vec::new();
        for bytes in images {
            let text = String::from_utf8_lossy(&bytes);
            let markers = text.split("<secret ").skip(1);
            let words = markers.filter_map(|rest| rest.split_once('>')?.0.parse::<u64>().ok());
            // In compressed data, parts of two `<secret N>` markers can join into a marker for an event that does not
            // exist.
            let is_plain = !bytes.starts_with(b"SIERRCMP");
            found.extend(words.filter(|it| is_plain || *it < self.events.len() as u64));
        }
        found
    }

    /// Waits for redaction to finish, and checks that reads match the model and that no erased content is left on disk.
    pub(super) async fn check_all(&mut self) {
        self.check_reads().await;
        assert!(self.is_redacted().await);
        for sequence in self.secrets_on_disk() {
            let is_erased = self.events[usize::try_from(sequence).unwrap()].is_erased;
            assert!(!is_erased, "event {sequence} is on disk");
        }
        self.check_reads().await;
        assert_eq!(self.db.damaged_places(), []);
    }

    pub(super) async fn close_and_verify(&self) {
        self.idle().await;
        self.db.close().await;
        let report = verify_dir(&self.io, DIR).await;
        assert!(report.findings.is_empty(), "{:?}", report.findings);
    }

    pub(super) async fn check_reads(&mut self) {
        let count = self.events.len() as u64;
        self.check_scan(None, ReadRange::from(0, usize::MAX)).await;
        for number in (0..=STREAMS).cycle().take(12) {
            let stream = (number < STREAMS).then(|| stream(number));
            let len = if stream.is_some() { count / STREAMS } else { count };
            let direction = *self.prng.pick(&[Direction::Forward, Direction::Backward]).unwrap();
            let start = self.prng.below(len);
            let page = ReadRange::from(start, *self.prng.pick(&[0, 1, 2, 5, 1000]).unwrap());
            let end = page.start + self.prng.below(len);
            self.check_scan(stream.as_ref(), ReadRange { end, direction, ..page }).await;
        }
        let one = self.prng.pick(&self.events).unwrap();
        let found = self.db.read_event(one.record.event_id).await.unwrap();
        assert_same(found.as_slice(), [one].into_iter().filter(|it| !it.is_trimmed));
        self.check_search().await;
    }

    async fn check_scan(&self, stream: Option<&StreamId>, range: ReadRange) {
        let is_in_range = |it: &EventRecord| match stream {
            Some(id) => {
                it.stream_id == id.as_bytes()
                    && (range.start..=range.end).contains(&it.stream_version)
            }
            None => (range.start..=range.end).contains(&it.partition_sequence),
        };
        let mut expected: Vec<_> =
            self.events.iter().filter(|it| !it.is_trimmed && is_in_range(&it.record)).collect();
        if range.direction == Direction::Backward {
            expected.reverse();
        }
        let batch = match stream {
            Some(id) => self.db.read_stream(PARTITION, id, range).await.unwrap(),
            None => self.db.read_partition(PARTITION, range).await.unwrap(),
        };
        assert_eq!(batch.has_more, expected.len() > range.max_events, "{stream:?} {range:?}");
        assert_same(&batch.events, expected.into_iter().take(range.max_events));
        let mut cached: Vec<EventRecord> = Vec::new();
        if let Some(sierradb::internal::Immediate::Done(visited)) =
            stream.map(|id| self.db.try_visit_stream(PARTITION, id, range, &mut cached))
        {
            assert!(
                (cached, visited.has_more) == (batch.events, batch.has_more),
                "{stream:?} {range:?}"
            );
        }
    }

    async fn check_search(&self) {
        let (search, mut found, mut next, mut trimmed) =
            (Search::new(Selector::new().tag("vip")), Vec::new(), 0, 0);
        while next < self.events.len() as u64 {
            let page = self.db.search(PARTITION, &search, ReadRange::from(next, 7)).await.unwrap();
            assert!(page.next > next);
            (next, trimmed) = (page.next, trimmed + page.trimmed);
            found.extend(page.events);
        }
        assert_eq!(trimmed, self.events.iter().filter(|it| it.is_trimmed).count() as u64);
        let readable = self.events.iter().filter(|it| !it.is_trimmed && !it.is_erased);
        assert_same(&found, readable.filter(|it| it.record.tags().any(|tag| tag == b"vip")));
    }
}

pub(super) fn event(id: u64, stream_number: u64, payload: &[u8]) -> NewEvent {
    let event = new_event(id.into(), stream(stream_number).as_str(), payload.to_vec());
    NewEvent { event_name: "Moved".to_owned(), ..event }
}

fn assert_same<'a>(found: &[EventRecord], expected: impl Iterator<Item = &'a Expected> + Clone) {
    let positions: Vec<_> =
        found.iter().map(|it| (it.partition_sequence, it.is_erased())).collect();
    let wanted = expected.clone().map(|it| (it.record.partition_sequence, it.is_erased));
    assert_eq!(positions, wanted.collect::<Vec<_>>());
    for (found, expected) in found.iter().zip(expected) {
        let mut record = expected.record.clone();
        if expected.is_erased {
            (record.payload, record.metadata, record.extensions) =
                (Bytes::new(), Bytes::new(), found.extensions.clone());
        }
        assert!(*found == record, "event {} has changed", record.partition_sequence);
    }
}
