//! Compares `load` with a full replay, on a model of a server.

use std::sync::atomic::{AtomicU64, Ordering};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use sierradb_protocol::command::EScan;
use sierradb_protocol::reply::{PageHead, write_position};
use sierradb_protocol::{Command, PartitionId, RangeEnd, RangeStart, Value};
use tokio::sync::Mutex;

use super::*;
use crate::low_level::commands::SierraAsyncClientExt;

const STREAM: &str = "order-7";
const SNAPSHOTS: &str = "snapshot-order-7";

/// A server that requires expected versions and returns at most `page_max` events per scan.
#[derive(Default)]
struct Model {
    events: Mutex<Vec<Event>>,
    page_max: usize,
    /// Counts the appended events, so that no two have the same id or payload.
    appended: AtomicU64,
    scans: AtomicU64,
}

impl Model {
    async fn stream(&self, id: &str) -> Vec<Event> {
        self.events.lock().await.iter().filter(|it| it.stream_id == id).cloned().collect()
    }

    async fn append(&self, id: &str, name: &[u8], data: Option<(Bytes, Bytes)>) -> Appended {
        let number = self.appended.fetch_add(1, Ordering::Relaxed);
        let (metadata, payload) = data.unwrap_or((Bytes::new(), format!("{number},").into()));
        let stream_version = self.stream(id).await.last().map_or(0, |it| it.stream_version + 1);
        let (event_id, partition_key) = (Uuid::from_u64_pair(0, number), Uuid::nil());
        let (partition_id, partition_sequence, timestamp_ms) = (PartitionId::new(0), number, 0);
        self.events.lock().await.push(Event {
            event_id,
            partition_key,
            partition_id,
            transaction_id: event_id,
            partition_sequence,
            stream_version,
            timestamp_ms,
            stream_id: id.to_owned().into(),
            event_name: Bytes::copy_from_slice(name),
            metadata,
            payload,
        });
        Appended {
            event_id,
            partition_key,
            partition_id,
            partition_sequence,
            stream_version,
            timestamp_ms,
        }
    }

    async fn scan(&self, scan: &EScan, fields: Option<FieldList>) -> Value {
        self.scans.fetch_add(1, Ordering::Relaxed);
        let start = if let RangeStart::At(start) = scan.range.start { start } else { 0 };
        let end = if let RangeEnd::At(end) = scan.range.end { end } else { u64::MAX };
        let mut events = self.stream(scan.stream_id.as_str()).await;
        events.retain(|event| (start..=end).contains(&event.stream_version));
        if scan.is_reversed {
            events.reverse();
        }
        let count = usize::try_from(scan.count()).unwrap().min(self.page_max);
        let has_more = events.len() > count;
        events.truncate(count);
        Value::collect(|sink| {
            PageHead::Scan { has_more }.write_start(sink, events.len(), 0);
            for event in &events {
                match fields {
                    Some(fields) => event.fields().write_row(fields, [], sink),
                    None => event.fields().write_to(sink),
                }
            }
        })
    }

    async fn last_version(&self, id: &str) -> Option<u64> {
        self.stream(id).await.last().map(|event| event.stream_version)
    }
}

impl SierraAsyncClientExt for Model {
    async fn run(&self, command: Command) -> Result<Value, ClientError> {
        Ok(match command {
            Command::EScan(scan) => self.scan(&scan, None).await,
            Command::ESVer(request) => {
                let version = self.last_version(request.stream_id.as_str()).await;
                Value::collect(|sink| write_position(sink, version))
            }
            Command::EAppend(append) => {
                let (event, id) = (&append.event, append.event.stream_id.as_str());
                assert_ne!(event.expected_version, ExpectedVersion::Any);
                assert!(event.expected_version.is_met_by(self.last_version(id).await.into()));
                let data = (event.metadata.clone(), event.payload.clone());
                let appended = self.append(id, event.event_name.as_bytes(), Some(data)).await;
                Value::collect(|sink| appended.write_to(sink))
            }
            other => panic!("unexpected {other:?}"),
        })
    }
}

impl SierraAnyCommandExt for Model {
    async fn run_any(&self, command: Command) -> Result<Value, ClientError> {
        let Command::EScan(scan) = command else { panic!("unexpected {command:?}") };
        Ok(self.scan(&scan, scan.fields).await)
    }
}

#[derive(Debug, Clone)]
enum Step {
    Append(u8),
    Save,
    ChangeSchema,
    /// A recovery loses the last events of the stream but keeps the snapshots. New events reuse the versions.
    Lose(u64),
    /// Another application appends an event that is not a snapshot to the snapshot stream.
    Foreign,
}

/// Rebuilds the aggregate's state: the schema followed by all payloads. Any wrong, missing or repeated event changes
/// the result.
fn apply(schema: &str, loaded: &Loaded) -> Vec<u8> {
    let mut state = loaded.state.as_deref().unwrap_or(schema.as_bytes()).to_vec();
    loaded.events.iter().for_each(|event| state.extend_from_slice(&event.payload));
    state
}

/// Runs the steps, and checks after each that `load` matches a full replay. Returns whether the last load used a
/// snapshot, and how many scans that load made.
async fn check(steps: &[Step], interval: u64, page_max: usize) -> (bool, u64) {
    let model = Model { page_max, ..Model::default() };
    let (mut schema, mut loaded) = ("schema 1".to_owned(), Loaded::default());
    // The last event included in the newest snapshot, or `None` if there is no such snapshot with the current schema.
    let mut saved = None;
    for step in steps {
        match *step {
            Step::Append(count) => {
                for _ in 0..count {
                    model.append(STREAM, b"E", None).await;
                }
            }
            Step::Save => {
                let Some(last) = loaded.last else { continue };
                let state = apply(&schema, &loaded);
                assert!(model.save_snapshot(STREAM, &schema, last, state).await.unwrap());
                saved = Some(last);
            }
            Step::ChangeSchema => (schema, saved) = (schema + "1", None),
            Step::Lose(count) => {
                let kept = loaded.last.map_or(0, |it| it.stream_version + 1).saturating_sub(count);
                let is_kept = |it: &Event| it.stream_id != STREAM || it.stream_version < kept;
                model.events.lock().await.retain(is_kept);
            }
            Step::Foreign => {
                model.append(SNAPSHOTS, b"Other", None).await;
                saved = None;
            }
        }
        model.scans.store(0, Ordering::Relaxed);
        loaded = model.load(STREAM, &schema, interval).await.unwrap();
        let all = model.stream(STREAM).await;
        let replayed = schema.bytes().chain(all.iter().flat_map(|event| event.payload.clone()));
        assert_eq!(apply(&schema, &loaded), replayed.collect::<Vec<_>>());
        let last = all.last().map(|event| (event.stream_version, event.event_id));
        assert_eq!(loaded.last.map(|it| (it.stream_version, it.event_id)), last);
        let is_usable =
            saved.is_some_and(|it| all.iter().any(|event| event.event_id == it.event_id));
        assert_eq!(loaded.state.is_some(), is_usable);
    }
    (loaded.state.is_some(), model.scans.into_inner())
}

#[tokio::test]
async fn a_load_makes_two_scans_unless_the_snapshot_is_too_old_or_unusable() {
    use Step::{Append, ChangeSchema, Lose, Save};
    assert_eq!(check(&[Append(0)], 5, 100).await, (false, 2));
    assert_eq!(check(&[Append(20), Save, Append(5)], 5, 100).await, (true, 2));
    assert_eq!(check(&[Append(20), Save, Append(6)], 5, 100).await, (true, 3));
    assert_eq!(check(&[Append(20), Save, ChangeSchema], 5, 100).await, (false, 3));
    assert_eq!(check(&[Append(20), Save, Lose(2)], 5, 100).await, (false, 3));
    assert_eq!(check(&[Append(20), Save, Lose(2), Append(2)], 5, 100).await, (false, 3));
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..12_u8).prop_map(Step::Append),
        4 => Just(Step::Save),
        2 => (1..12_u64).prop_map(Step::Lose),
        1 => Just(Step::ChangeSchema),
        1 => Just(Step::Foreign),
    ]
}

proptest! {
    #![proptest_config(Config { cases: 300, rng_seed: RngSeed::Fixed(12), failure_persistence: None, ..Config::default() })]

    #[test]
    fn loading_with_snapshots_gives_the_same_state_as_replaying_the_whole_stream(
        steps in proptest::collection::vec(step(), 1..20),
        interval in 0..10_u64,
        page_max in 1..15_usize,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(check(&steps, interval, page_max));
    }
}
