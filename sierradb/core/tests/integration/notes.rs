//! Tests that notes (internal log records) are stored like events but hidden from clients, and that their feature flags
//! stop older releases from opening the database.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use sierradb::backup::{BackupOptions, Location, RestoreOptions, back_up_to, restore_from};
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Engine, Feature};
use sierradb::repair::{find_manifest, rebuild_manifest};
use sierradb::{
    DatabaseOptions, EventRecord, ExpectedVersion, NewEvent, OpenError, PartitionId, ReadError,
    ReadRange, Soundness, Transaction, VerifyDepth, VerifyOptions, verify,
};
use sierradb_io::Io;
use sierradb_io::sim::{SimHost, run};
use uuid::Uuid;

use crate::support::{DIR, new_event, no_reserve_options, one_event};

const MANIFEST: &str = "/data/manifest";
const MIRROR: &str = "/mirror";
const PARTITIONS: u16 = 4;
/// The hidden partition that stores the internal log records of bucket 0.
const HIDDEN: PartitionId = PartitionId::new(PARTITIONS);

fn options() -> DatabaseOptions {
    DatabaseOptions { partition_count: PARTITIONS, bucket_count: 2, ..no_reserve_options() }
}

async fn open(io: &Io, dir: &str) -> Result<Engine, OpenError> {
    Engine::open_with(io.clone(), Path::new(dir), options()).await
}

/// Appends one event per id to a stream in bucket 0. The events are sized so that six fill a segment.
async fn append(db: &Engine, ids: std::ops::Range<u64>) {
    for id in ids {
        db.append_events(one_event(Uuid::nil(), id, 10_000)).await.unwrap();
    }
}

/// Enables the feature `order` as a cluster does, and returns the internal log record that marks it as enabled.
async fn enable_order(io: &Io, db: &Engine) -> EventRecord {
    db.require_features(Feature::Order.into()).await.unwrap();
    db.append_events(note::enabled(io, Feature::Order, ExpectedVersion::Empty)).await.unwrap();
    notes(db).await.pop().unwrap()
}

async fn notes(db: &Engine) -> Vec<EventRecord> {
    let (db, stream) = (db.with_notes(), NoteStream::Features.id());
    db.read_stream(HIDDEN, &stream, ReadRange::from(0, 10)).await.unwrap().events
}

/// Checks that `db` stores the internal record `note` and requires the features `notes` and `order`, while clients see
/// only one stream with `events` events.
async fn assert_hidden(db: &Engine, note: &EventRecord, events: u64) {
    assert_eq!(notes(db).await, std::slice::from_ref(note));
    assert_eq!(db.features().without(Feature::UniqueIds).to_string(), "notes order");
    assert_eq!(db.read_event(note.event_id).await.unwrap(), None);
    assert!(db.locate_events(note.event_id).await.unwrap().is_empty());
    let (all, stream) = (ReadRange::from(0, 10), NoteStream::Features.id());
    for error in [
        db.read_partition(HIDDEN, all).await.err(),
        db.read_stream(HIDDEN, &stream, all).await.err(),
        db.stream_version(HIDDEN, &stream).await.err(),
        db.partition_sequence(HIDDEN).err(),
        db.watch(HIDDEN).err(),
    ] {
        assert_matches!(error, Some(ReadError::NoSuchPartition { last: 3, .. }));
    }
    assert_eq!(db.stats().events(), events);
    assert_eq!(db.stream_count().await.unwrap(), 1);
}

fn text_of(host: &SimHost, path: &str) -> String {
    String::from_utf8(host.durable_image(path).unwrap()).unwrap()
}

fn requires_order(host: &SimHost, path: &str) -> bool {
    text_of(host, path).replace(" unique-ids", "").contains("\nrequires = notes order\n")
}

#[test]
fn internal_log_record_survives_power_loss_and_sealing_and_is_hidden_from_clients() {
    run(1, |host| async move {
        let io = host.boot();
        let db = open(&io, DIR).await.unwrap();
        append(&db, 0..2).await;
        let note = enable_order(&io, &db).await;
        assert_hidden(&db, &note, 2).await;
        assert_eq!(db.stats().streams(), 1);

        host.power_loss();
        assert!(requires_order(&host, MANIFEST));
        let io = host.boot();
        let db = open(&io, DIR).await.unwrap();
        assert_hidden(&db, &note, 2).await;

        append(&db, 2..20).await;
        io.sleep(Duration::from_secs(10)).await;
        assert!(db.stats().buckets.first().unwrap().sealed > 0);
        assert_hidden(&db, &note, 20).await;
        db.close().await;

        for depth in [VerifyDepth::Full, VerifyDepth::Quick] {
            let options = VerifyOptions { depth, ..VerifyOptions::default() };
            let report = verify(&io, Path::new(DIR), options, &mut |_| {}).await.unwrap();
            assert_eq!(report.soundness, Soundness::Sound, "{:?}", report.findings);
            assert_eq!(report.buckets.iter().map(|it| it.events).sum::<u64>(), 20, "{depth:?}");
            assert!(report.partitions.iter().all(|it| it.partition_id < PARTITIONS));
        }
        assert_hidden(&open(&io, DIR).await.unwrap(), &note, 20).await;
    });
}

#[test]
fn backup_and_restore_preserve_internal_log_records_and_required_features() {
    run(2, |host| async move {
        let (io, mirror) = (host.boot(), Path::new(MIRROR));
        let db = open(&io, DIR).await.unwrap();
        let take_snapshot = async || {
            io.sleep(Duration::from_secs(1)).await;
            let run = back_up_to(
                &io,
                &mut db.clone(),
                Location::Directory(mirror),
                BackupOptions::default(),
                &mut |_| {},
            )
            .await;
            let catalog = text_of(&host, "/mirror/backup");
            (run.unwrap().snapshot, catalog.lines().next().unwrap().to_owned())
        };
        append(&db, 0..8).await;
        let (before, format) = take_snapshot().await;
        assert_eq!((before.event_count(), &*format), (8, "format = 1"));
        let note = enable_order(&io, &db).await;
        let (with_note, format) = take_snapshot().await;
        assert_eq!((with_note.event_count(), &*format), (9, "format = 2"));
        append(&db, 8..10).await;
        assert_eq!(take_snapshot().await.1, "format = 2", "a run without new notes keeps it");

        for (dir, until_ms, events) in [("/last", None, 10), ("/noted", Some(with_note.time_ms), 8)]
        {
            restore_from(
                &io,
                Location::Directory(mirror),
                Path::new(dir),
                RestoreOptions { until_ms, ..RestoreOptions::default() },
                &mut |_| {},
            )
            .await
            .unwrap();
            assert!(requires_order(&host, &format!("{dir}/manifest")));
            assert_hidden(&open(&io, dir).await.unwrap(), &note, events).await;
        }
        restore_from(
            &io,
            Location::Directory(mirror),
            Path::new("/early"),
            RestoreOptions { until_ms: Some(before.time_ms), ..RestoreOptions::default() },
            &mut |_| {},
        )
        .await
        .unwrap();
        assert_eq!(open(&io, "/early").await.unwrap().features().to_string(), "");
    });
}

#[test]
fn startup_restores_required_features_in_a_rebuilt_manifest() {
    run(3, |host| async move {
        let (io, dir) = (host.boot(), Path::new(DIR));
        let db = open(&io, DIR).await.unwrap();
        append(&db, 0..2).await;
        let note = enable_order(&io, &db).await;
        db.close().await;
        assert!(host.remove_file(MANIFEST));
        rebuild_manifest(&io, dir, &find_manifest(&io, dir).await.unwrap()).await.unwrap();
        assert_hidden(&open(&io, DIR).await.unwrap(), &note, 2).await;
        assert!(requires_order(&host, MANIFEST));
    });
}

#[test]
fn startup_fails_if_the_manifest_or_the_log_requires_an_unknown_feature() {
    run(4, |host| async move {
        let io = host.boot();
        let db = open(&io, DIR).await.unwrap();
        let key = enable_order(&io, &db).await.partition_key;
        db.close().await;
        let assert_refused = async || {
            let error = open(&io, DIR).await.unwrap_err().to_string();
            assert!(error.contains("needs format 1.0 with 'later'"), "{error}");
        };

        let manifest = text_of(&host, MANIFEST);
        let body = manifest.split_once("crc32c").unwrap().0.replace("order", "order later");
        let changed = format!("{body}crc32c = {:08x}\n", crc32c::crc32c(body.as_bytes()));
        host.put_file(MANIFEST, changed.as_bytes());
        assert_refused().await;

        host.put_file(MANIFEST, manifest.as_bytes());
        let event = NewEvent {
            event_name: "enabled-later".into(),
            stream_id: NoteStream::Features.id(),
            ..new_event(1, "s", Vec::new())
        };
        let db = open(&io, DIR).await.unwrap();
        db.append_events(Transaction::new(key, key, [event]).unwrap().into_note()).await.unwrap();
        db.close().await;
        assert_refused().await;
    });
}

#[test]
fn internal_log_records_are_rejected_until_their_feature_flag_is_enabled() {
    run(5, |host| async move {
        let io = host.boot();
        let db = open(&io, DIR).await.unwrap();
        let early = note::enabled(&io, Feature::Order, ExpectedVersion::Empty);
        db.append_events(early).await.unwrap_err();
        assert!(text_of(&host, MANIFEST).contains("\nrequires = unique-ids\n"));
        let note = enable_order(&io, &db).await;
        db.append_events(one_event(note.partition_key, 1, 10)).await.unwrap();
        assert_hidden(&db, &note, 1).await;
    });
}

#[test]
fn internal_log_records_are_rejected_if_no_partition_ids_are_left_to_store_them() {
    for (partition_count, hidden) in [(65_532, Some(65_532)), (65_534, None)] {
        run(6, |host| async move {
            let (io, options) = (host.boot(), DatabaseOptions { partition_count, ..options() });
            let db = Engine::open_with(io.clone(), Path::new(DIR), options).await.unwrap();
            assert_eq!(db.hidden_partition(0), hidden.map(PartitionId::new));
            db.require_features(Feature::Order.into()).await.unwrap();
            let note = note::enabled(&io, Feature::Order, ExpectedVersion::Empty);
            assert_eq!(db.append_events(note).await.is_ok(), hidden.is_some());
            append(&db, 0..1).await;
            assert_eq!(db.stats().events(), 1);
        });
    }
}
