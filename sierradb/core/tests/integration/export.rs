//! Tests that an export reproduces the database with its payloads replaced, even if the original is running or corrupt.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use sierradb::internal::export::{Export, ExportDepth, ExportOptions, Filler};
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Engine, Feature};
use sierradb::{
    DatabaseOptions, ExpectedVersion, NewEvent, PartitionId, ReadRange, Transaction, VerifyReport,
};
use sierradb_io::sim::search_size;
use sierradb_io::{Io, OpenOptions, Prng, sim};
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use crate::support::{new_event, verify_dir};

const SECRET: &str = "a secret that nobody may read";
const DIR: &str = "/db";
const COPY: &str = "/copy";

fn options() -> DatabaseOptions {
    DatabaseOptions {
        segment_size_bytes: 128 << 10,
        bucket_count: 2,
        partition_count: 4,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

/// Creates a database with several segments per bucket, of which the last is unsealed.
async fn fill(io: &Io) -> Engine {
    let database = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
    for number in 0..600_u64 {
        let stream = format!("stream-{}", number % 7);
        let key = default_partition_key(stream.as_bytes());
        let zeros = if number % 9 == 0 { 1500 } else { 0 };
        let payload = [SECRET.repeat(1 + (number % 40) as usize).into_bytes(), vec![0; zeros]];
        let event = NewEvent {
            metadata: SECRET.as_bytes()[..5].to_vec(),
            ..new_event(u128::from(number) + 1, &stream, payload.concat())
        };
        database.append_events(Transaction::new(key, key, vec![event]).unwrap()).await.unwrap();
    }
    database
}

/// Exports the database with its payloads replaced, and writes the exported files to `COPY`.
async fn copy(io: &Io, depth: ExportDepth) {
    for dir in ["", "/buckets", "/buckets/00000", "/buckets/00001"] {
        io.disk().create_dir(Path::new(&format!("{COPY}{dir}"))).await.unwrap();
    }
    let options = ExportOptions { depth, filler: Some(Filler::new(5)) };
    let (mut export, unread) = Export::open(io, Path::new(DIR), options).await.unwrap();
    assert!(unread.is_empty());
    while let Some(part) = export.next().await.unwrap() {
        let path = Path::new(COPY).join(&part.file);
        let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await.unwrap();
        let mut offset = part.offset;
        while let Some(bytes) = export.read().await.unwrap() {
            assert!(!contains(&bytes, SECRET.as_bytes()), "{}", part.file);
            let len = bytes.len() as u64;
            file.write_all_at(vec![bytes], offset).await.unwrap();
            offset += len;
        }
        assert_eq!(offset, part.offset + part.len, "{}", part.file);
        file.set_len(part.file_len).await.unwrap();
    }
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|window| window == text)
}

/// Summarizes a verification report, omitting checksum values.
fn summarize(report: &VerifyReport) -> Vec<String> {
    let findings = report.findings.iter().map(|finding| {
        let text = finding.to_string();
        let words = text
            .split_whitespace()
            .filter(|word| !word.trim_matches([',', ')']).chars().all(|c| c.is_ascii_hexdigit()));
        words.collect::<Vec<_>>().join(" ")
    });
    let buckets = report.buckets.iter().map(|bucket| format!("{bucket:?}"));
    let partitions = report.partitions.iter().map(|partition| format!("{partition:?}"));
    findings.chain(buckets).chain(partitions).collect()
}

async fn events(database: &Engine) -> Vec<(Uuid, u64, Bytes, usize, Bytes)> {
    let range = ReadRange { max_bytes: usize::MAX, ..ReadRange::from(0, 10_000) };
    let mut all = Vec::new();
    for partition in 0..4 {
        let batch = database.read_partition(PartitionId::new(partition), range).await.unwrap();
        all.extend(batch.events.into_iter().map(|event| {
            let len = event.payload.len();
            (event.event_id, event.partition_sequence, event.stream_id, len, event.payload)
        }));
    }
    all
}

#[test]
fn full_export_keeps_all_events_but_replaces_their_payloads() {
    sim::run(3, async |host| {
        let io = host.boot();
        let database = fill(&io).await;
        let originals = events(&database).await;
        database.close().await;
        copy(&io, ExportDepth::Full).await;
        let (original, copied) = (verify_dir(&io, DIR).await, verify_dir(&io, COPY).await);
        assert_eq!(summarize(&original), summarize(&copied));
        assert_eq!(copied.findings, []);
        let database = Engine::open_with(io, Path::new(COPY), options()).await.unwrap();
        let copies = events(&database).await;
        assert_eq!(originals.len(), 600);
        let but_payload = |all: &[(Uuid, u64, Bytes, usize, Bytes)]| -> Vec<_> {
            all.iter().map(|(id, at, stream, len, _)| (*id, *at, stream.clone(), *len)).collect()
        };
        assert_eq!(but_payload(&originals), but_payload(&copies));
        assert!(originals.iter().zip(&copies).all(|(one, other)| one.4 != other.4));
        database.close().await;
    });
}

#[test]
fn tail_export_of_a_running_database_plus_its_sealed_segments_has_all_events() {
    sim::run(4, async |host| {
        let io = host.boot();
        let database = fill(&io).await;
        copy(&io, ExportDepth::Tail).await;
        for bucket in ["buckets/00000", "buckets/00001"] {
            let names = io.disk().list(&Path::new(DIR).join(bucket)).await.unwrap();
            let sealed = names.iter().filter_map(|entry| entry.name.strip_suffix(".idx"));
            let sealed: Vec<_> = sealed.collect();
            assert!(!sealed.is_empty());
            for name in sealed {
                copy_file(&io, &format!("{bucket}/{name}.seg")).await;
                copy_file(&io, &format!("{bucket}/{name}.idx")).await;
            }
        }
        let copied = Engine::open_with(io, Path::new(COPY), options()).await.unwrap();
        assert_eq!(events(&copied).await.len(), 600);
        copied.close().await;
        database.close().await;
    });
}

/// Copies the file `name` from the original directory into the export. This supplies the sealed files that
/// `ExportDepth::Tail` omits.
async fn copy_file(io: &Io, name: &str) {
    let from = io.disk().open(&Path::new(DIR).join(name), OpenOptions::READ).await.unwrap();
    let to = Path::new(COPY).join(name);
    let to = io.disk().open(&to, OpenOptions::OPEN_OR_CREATE).await.unwrap();
    let len = usize::try_from(from.len().await.unwrap()).unwrap();
    let (bytes, read) = from.read_at(BytesMut::zeroed(len), 0).await;
    assert_eq!(read, Ok(len));
    to.write_all_at(vec![bytes.freeze()], 0).await.unwrap();
}

#[test]
fn export_preserves_the_location_and_kind_of_corruption() {
    for seed in 0..search_size(8, 40) {
        sim::run(seed, async |host| {
            let io = host.boot();
            fill(&io).await.close().await;
            corrupt_range(&io, &mut Prng::new(seed)).await;
            copy(&io, ExportDepth::Full).await;
            let (original, copied) = (verify_dir(&io, DIR).await, verify_dir(&io, COPY).await);
            assert!(!original.findings.is_empty());
            assert_eq!(summarize(&original), summarize(&copied), "seed {seed}");
        });
    }
}

#[test]
fn export_keeps_a_write_torn_if_only_the_sector_with_its_padding_is_missing() {
    // The payloads end in zeros, so that the body's checksum is still valid without the last sector.
    let torn = (320..400).step_by(3).filter(|len| {
        sim::run(1, async |host| {
            let io = host.boot();
            let options = DatabaseOptions { bucket_count: 1, ..options() };
            let database = Engine::open_with(io, Path::new(DIR), options).await.unwrap();
            let event = new_event(1, "s", vec![0; *len]);
            let key = default_partition_key(b"s");
            database.append_events(Transaction::new(key, key, vec![event]).unwrap()).await.unwrap();
            host.power_loss();
            assert!(host.overwrite(FIRST_SEGMENT, 4_608, &[0; 512]));
            let io = host.boot();
            copy(&io, ExportDepth::Full).await;
            let [original, copied] = [verify_dir(&io, DIR).await, verify_dir(&io, COPY).await]
                .map(|it| it.buckets[0].ending);
            assert_eq!(original, copied, "payload of {len} bytes");
            original == sierradb::LogEnding::Torn
        })
    });
    assert!(torn.count() > 0);
}

/// Corrupts a random range of a random segment.
async fn corrupt_range(io: &Io, prng: &mut Prng) {
    let dir = format!("{DIR}/buckets/0000{}", prng.below(2));
    let names = io.disk().list(Path::new(&dir)).await.unwrap();
    let names: Vec<_> = names.iter().filter(|entry| entry.name.ends_with(".seg")).collect();
    let name = &names[usize::try_from(prng.below(names.len() as u64)).unwrap()];
    let path = format!("{dir}/{}", name.name);
    let file = io.disk().open(Path::new(&path), OpenOptions::WRITE).await.unwrap();
    let len = [1, 1, 8, 64, 700, 5000][usize::try_from(prng.below(6)).unwrap()];
    let offset = 4096 + prng.below(20_000);
    let (mut bytes, read) = file.read_at(BytesMut::zeroed(len), offset).await;
    read.unwrap();
    let is_zeroed = prng.chance(1, 3);
    bytes.iter_mut().for_each(|byte| *byte = if is_zeroed { 0 } else { *byte ^ 0x11 });
    file.write_all_at(vec![bytes.freeze()], offset).await.unwrap();
}

const HASH: &str = "the hash of a password";
const GROUP: &str = "the definition of a group";
const FIRST_SEGMENT: &str = "/db/buckets/00000/0000000001.seg";

async fn share_users(io: &Io, database: &Engine) {
    database.require_features(Feature::Users.into()).await.unwrap();
    for (stream, payload) in [(NoteStream::Users, HASH), (NoteStream::Groups, GROUP)] {
        let content = ("changed", payload.repeat(60).into());
        let note = note::new(io, (0, stream), content, ExpectedVersion::Any);
        database.append_events(note).await.unwrap();
    }
}

/// Creates and closes a database whose first and last segments contain user account records with password hashes.
async fn with_shared_users(io: &Io) {
    let database = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
    share_users(io, &database).await;
    database.close().await;
    let database = fill(io).await;
    share_users(io, &database).await;
    database.close().await;
}

async fn open_unredacted(io: &Io) -> Export {
    let options = ExportOptions { depth: ExportDepth::Full, filler: None };
    Export::open(io, Path::new(DIR), options).await.unwrap().0
}

/// Returns the files of an export that keeps payloads, after checking that none of them contains the password hash.
async fn unredacted_files(mut export: Export) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    while let Some(part) = export.next().await.unwrap() {
        let mut file = Vec::new();
        while let Some(bytes) = export.read().await.unwrap() {
            file.extend_from_slice(&bytes);
        }
        assert!(!contains(&file, HASH.as_bytes()), "{}", part.file);
        file.resize(usize::try_from(part.file_len).unwrap(), 0);
        files.insert(part.file, file);
    }
    files
}

#[test]
fn export_that_keeps_payloads_still_redacts_password_hashes() {
    sim::run(5, async |host| {
        let io = host.boot();
        with_shared_users(&io).await;
        let export = open_unredacted(&io).await;
        assert!(export.has_shared_users());
        let files = unredacted_files(export).await;
        assert!(files.values().any(|file| contains(file, GROUP.as_bytes())));
        for (name, file) in &files {
            host.put_file(Path::new(COPY).join(name), file);
        }
        assert_eq!(verify_dir(&io, COPY).await.findings, []);
        let mut read = Vec::new();
        for dir in [DIR, COPY] {
            let database = Engine::open_with(io.clone(), Path::new(dir), options()).await.unwrap();
            read.push(events(&database).await);
            database.close().await;
        }
        assert!(read[0].len() == 600 && read[0] == read[1]);
    });
}

#[test]
fn export_redacts_password_hashes_in_corrupt_frames_even_without_a_current_manifest() {
    // Each case flips a bit in a different place: the segment header, or the frame header, partition key or payload of
    // the user account record.
    for (flipped, manifest) in [(20, "own"), (4_120, "older"), (4_165, "lost"), (4_500, "own")] {
        sim::run(6, async |host| {
            let io = host.boot();
            Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap().close().await;
            let older = host.current_image("/db/manifest").unwrap();
            let database = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
            share_users(&io, &database).await;
            database.close().await;
            assert!(host.flip_bit(FIRST_SEGMENT, flipped, 1));
            let segment = host.current_image(FIRST_SEGMENT).unwrap();
            assert!(contains(&segment[4_608..], HASH.as_bytes()));
            host.put_file("/db/buckets/00000/damaged/0000000001.seg", &segment);
            host.put_file("/db/buckets/00000/damaged/0000000001-4608.bin", &segment[4_608..]);
            host.put_file("/db/buckets/00000/diverged-1/0000000001.seg", &segment);
            match manifest {
                "older" => host.put_file("/db/manifest", &older),
                "lost" => assert!(host.remove_file("/db/manifest")),
                _ => {}
            }
            let files = unredacted_files(open_unredacted(&io).await).await;
            assert_eq!(files.keys().filter(|name| name.contains("/damaged/")).count(), 2);
        });
    }
}

#[test]
fn export_stops_reading_a_segment_if_user_accounts_are_first_stored_mid_export() {
    sim::run(7, async |host| {
        let io = host.boot();
        let database = Engine::open_with(io.clone(), Path::new(DIR), options()).await.unwrap();
        database.require_features(Feature::Notes.into()).await.unwrap();
        database.record_feature(Feature::Notes).await.unwrap();
        let mut export = open_unredacted(&io).await;
        assert!(!export.has_shared_users());
        while !FIRST_SEGMENT.ends_with(&export.next().await.unwrap().unwrap().file) {}
        share_users(&io, &database).await;
        assert_eq!(export.read().await.unwrap_err().path, Path::new(FIRST_SEGMENT));
        assert_eq!(export.read().await, Ok(None));
        assert!(export.has_shared_users());
        database.close().await;
    });
}
