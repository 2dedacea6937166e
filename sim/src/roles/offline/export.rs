//! Exports a directory as `sierradb debug-bundle` does, and checks the export.
//!
//! The export must contain exactly the documented files. Without redaction, the files keep their original bytes. With
//! redaction, they contain no payloads, and `verify` reports the same findings as for the source directory. The notes
//! that store shared users are always redacted.

use std::collections::{BTreeMap, BTreeSet};

use sierradb::export::{Export, ExportDepth, ExportOptions, ExportedPart, Filler};
use sierradb::{BucketReport, Finding, PartitionReport, Problem, VerifyOptions, VerifyReport};
use xxhash_rust::xxh3::xxh3_64;

use super::check::{ensure, ensure_eq, ensure_items_eq, ensure_ok};
use super::database::SECRET;
use super::directory::{Directory, PAGE, clamped_slice, to_u64, to_usize, used_len, write_at};
use super::findings::{FindingKey, finding_key};
use super::formats::{Checkpoint, Log, ManifestSizes, has_removals, manifest_value};
use super::test_bench::{TestBench, dir};
use super::verify;
use crate::history::SeenEvent;
use crate::oracle::retention::content_bytes;
use crate::oracle::shared_users::storage;
use crate::oracle::{erased, notes};
use crate::violation::CheckResult;

type PartWithBytes = (ExportedPart, Vec<u8>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExportExtent {
    All,
    FirstPage,
    LastPage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Redaction {
    Nothing,
    /// Only shared ACL user records and erased events are redacted.
    Users,
    All,
}

/// Exports `source` with random options, and checks the result. `source` must already be loaded on `bench`'s disk,
/// which this function may overwrite with the export.
pub(super) async fn check(bench: &mut TestBench, source: &Directory) -> CheckResult {
    let depths = [ExportDepth::Meta, ExportDepth::Tail, ExportDepth::Full, ExportDepth::Full];
    let depth = bench.rng.pick(&depths).copied().unwrap_or(ExportDepth::Full);
    let filler = bench.rng.chance(2, 3).then(|| Filler::new(bench.rng.next_u64()));
    bench.actions.push(format!("export {depth:?}, redacted: {}", filler.is_some()));
    let (parts, failed) = run(bench, ExportOptions { depth, filler }).await?;
    bench.require_unchanged("export/changed", source)?;
    let source = &source.decompressed();
    let erased_words = erased::erased_markers(Log::read_all(source).iter().flat_map(Log::events));
    let unexplained = failed.iter().find(|name| !explains_failure(source, name));
    ensure_eq("export/failed", unexplained, None)?;

    let log = Log::read(source, 0);
    let users = storage::user_notes(log.notes());
    // If the manifest is unreadable, the export must assume that the `users` feature flag is set.
    let flags = manifest_value::<String>(source, "requires")
        .filter(|_| !source.unreadable.contains_key("manifest"));
    let redaction = match filler {
        Some(_) => Redaction::All,
        None if !users.is_empty() || flags.is_none_or(|it| it.contains("users")) => {
            Redaction::Users
        }
        None if has_removals(source) => Redaction::Users,
        None => Redaction::Nothing,
    };
    let mut expected = expected_files(source, depth);
    let mut export = Directory::default();
    for (part, bytes) in parts.iter().filter(|(part, _)| !failed.contains(&part.file)) {
        let share = expected.remove(&part.file);
        ensure!(share.is_some(), "export/extra-file", "{part:?}");
        check_part(source, part, bytes, share.unwrap_or(ExportExtent::All), redaction)?;
        if part.file.starts_with("buckets/00000/") && !users.is_empty() {
            let text = String::from_utf8_lossy(bytes);
            let mut payloads = users.iter().filter_map(|note| str::from_utf8(&note.payload).ok());
            let leak = payloads.find(|it| it.contains("user ") && text.contains(it));
            ensure!(leak.is_none(), "export/users", "{} holds {leak:?}", part.file);
        }
        let marker = erased::find_marker(bytes, &erased_words);
        ensure_eq("export/erased", (&part.file, marker), (&part.file, None))?;
        let mut file = vec![0; to_usize(part.file_len)];
        write_at(&mut file, part.offset, bytes);
        export.files.insert(part.file.clone(), file.into());
    }
    ensure_eq("export/missing-file", expected.keys().find(|name| !failed.contains(*name)), None)?;
    bench.count("offline-exports");
    let is_complete = depth == ExportDepth::Full && source.unreadable.is_empty();
    match redaction != Redaction::Nothing && is_complete {
        true => check_redacted(bench, source, &export, filler).await,
        false => Ok(()),
    }
}

/// Runs an export. Returns each exported file part with its bytes, and the names of the files that could not be read.
async fn run(
    bench: &TestBench,
    options: ExportOptions,
) -> CheckResult<(Vec<PartWithBytes>, BTreeSet<String>)> {
    let (mut export, unlisted) =
        ensure_ok("export/open", Export::open(&bench.io, dir(), options).await)?;
    ensure_eq("export/open", unlisted, Vec::new())?;
    let (mut parts, mut failed) = (Vec::new(), BTreeSet::new());
    while let Some(next) = export.next().await.transpose() {
        let part = match next {
            Ok(part) => part,
            Err(error) => {
                failed.insert(error.file);
                continue;
            }
        };
        let mut bytes = Vec::new();
        while let Some(piece) = export.read().await.transpose() {
            let Ok(piece) = piece else {
                failed.insert(part.file.clone());
                break;
            };
            bytes.extend_from_slice(&piece);
        }
        parts.push((part, bytes));
    }
    Ok((parts, failed))
}

/// Whether a file has an unreadable page, or is an index file whose segment has one.
fn explains_failure(source: &Directory, name: &str) -> bool {
    [name, &name.replace(".idx", ".seg")].iter().any(|it| source.unreadable.contains_key(*it))
}

fn expected_files(source: &Directory, depth: ExportDepth) -> BTreeMap<String, ExportExtent> {
    let share = |name: &str| {
        let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
        let has = |extension| source.has_file(&format!("{stem}.{extension}"));
        let has_frames = depth == ExportDepth::Full || (depth == ExportDepth::Tail && !has("idx"));
        match name.split('/').collect::<Vec<_>>().as_slice() {
            [top] => (top.starts_with("manifest") || *top == "ends").then_some(ExportExtent::All),
            ["buckets", _, "state" | "damage.list" | "removals"] => Some(ExportExtent::All),
            ["buckets", _, "damaged", _] => {
                (depth != ExportDepth::Meta).then_some(ExportExtent::All)
            }
            ["buckets", _, _] if has("seg") => match extension {
                "seg" | "idx" | "ckp" if has_frames => Some(ExportExtent::All),
                "seg" => Some(ExportExtent::FirstPage),
                "idx" => Some(ExportExtent::LastPage),
                _ => None,
            },
            _ => None,
        }
    };
    source.files.keys().filter_map(|name| Some((name.clone(), share(name)?))).collect()
}

fn check_part(
    source: &Directory,
    part: &ExportedPart,
    bytes: &[u8],
    share: ExportExtent,
    redaction: Redaction,
) -> CheckResult {
    let (name, file) = (&part.file, source.bytes(&part.file));
    let (file_len, has_frames) =
        (to_u64(file.len()), name.contains(".seg") || name.contains(".bin"));
    let (offset, len) = match share {
        ExportExtent::All if has_frames => (0, used_len(file).next_multiple_of(PAGE).min(file_len)),
        ExportExtent::All => (0, file_len),
        ExportExtent::FirstPage => (0, PAGE.min(file_len)),
        ExportExtent::LastPage => (file_len.saturating_sub(PAGE), PAGE.min(file_len)),
    };
    let is_complete = share == ExportExtent::All;
    let expected = ExportedPart { file: name.clone(), offset, len, file_len, is_complete };
    ensure_eq("export/part", part, &expected)?;
    ensure_eq("export/length", (name, to_u64(bytes.len())), (name, len))?;
    let is_rewritten = has_frames || name.ends_with(".idx") || name.ends_with(".ckp");
    if redaction != Redaction::Nothing && is_complete && is_rewritten {
        let has_secret =
            redaction == Redaction::All && String::from_utf8_lossy(bytes).contains(SECRET);
        ensure!(!has_secret, "export/leak", "{name} holds a payload, metadata or a tag");
    } else {
        ensure!(bytes == clamped_slice(file, offset, len), "export/bytes", "{name} differs");
    }
    Ok(())
}

/// Compares a full redacted export with its source.
async fn check_redacted(
    bench: &mut TestBench,
    source: &Directory,
    export: &Directory,
    filler: Option<Filler>,
) -> CheckResult {
    for bucket in 0..ManifestSizes::read(source).buckets {
        let (plain, redacted) = (Log::read(source, bucket), Log::read(export, bucket));
        let shape = |log: &Log| -> Vec<_> {
            log.frames.iter().map(|it| (it.segment, it.offset, it.len, it.term, it.kind)).collect()
        };
        ensure_items_eq("export/frames", &shape(&redacted), &shape(&plain))?;
        let users = storage::user_notes(plain.notes());
        let targets = erased::erased_positions(plain.notes());
        for (plain, redacted) in plain.events().zip(redacted.events()) {
            // Content shorter than four bytes may remain. In an unsalted frame it cannot be redacted, because redaction
            // needs four bytes to preserve the frame's checksum.
            let is_erased = targets.contains(&plain.position())
                && (redacted.is_erased || content_bytes(plain) >= 4);
            match filler {
                _ if is_erased || plain.is_erased => {
                    ensure_eq("export/event", redacted, &plain.clone().into_erased())?
                }
                // The log records of erasures and trims determine which events are visible, so the export redacts only
                // their metadata (user and reason).
                Some(_) if notes::is_removal_note(plain) => {
                    let metadata = redacted.metadata.clone();
                    ensure_eq("export/event", redacted, &SeenEvent { metadata, ..plain.clone() })?;
                }
                Some(filler) => check_event(plain, redacted, filler)?,
                None if users.contains(&plain) => {
                    let payload = redacted.payload.clone();
                    ensure_eq("export/event", redacted, &SeenEvent { payload, ..plain.clone() })?;
                }
                None => ensure_eq("export/event", redacted, plain)?,
            }
        }
        for segment in export.segment_numbers(bucket, "ckp") {
            // Returns, for each checkpoint record, whether its stored frame checksum matches the frame in the log.
            let matches = |directory, log: &Log| -> Vec<bool> {
                let links = Checkpoint::read(directory, bucket, segment).links;
                let frames = log.segment(segment);
                let fits = |link| frames.iter().any(|it| (it.end(), it.header_crc) == link);
                links.into_iter().map(fits).collect()
            };
            ensure_eq("export/checkpoint", matches(export, &redacted), matches(source, &plain))?;
        }
    }
    let mut reports = Vec::new();
    for directory in [source, export] {
        // Remove merged indexes and the markers of unfinished work before comparing, because exports omit them.
        let mut comparable = directory.clone();
        comparable.remove(|name| {
            name.starts_with("buckets/") && !export.has_file(name) && !name.ends_with("/redaction")
        });
        bench.load(&comparable);
        let report = verify::run(bench, VerifyOptions::default()).await?;
        reports.push(comparable_parts(report));
    }
    ensure_eq("export/verify", reports.last(), reports.first())
}

/// Returns the parts of a report that must be equal for a directory and its redacted export.
fn comparable_parts(
    mut report: VerifyReport,
) -> (BTreeSet<(u16, FindingKey)>, Vec<BucketReport>, Vec<PartitionReport>) {
    let mut findings = BTreeSet::new();
    for finding in &report.findings {
        let is_too_long = |other: &Finding| {
            (other.bucket_id, other.segment) == (finding.bucket_id, finding.segment)
                && matches!(other.problem, Problem::Length { .. })
        };
        let is_malformed = |other: &Finding| {
            (other.bucket_id, other.segment, other.offset)
                == (finding.bucket_id, finding.segment, finding.offset)
                && matches!(other.problem, Problem::Transaction { .. })
        };
        match finding.problem {
            // Ignore unfinished redactions, because the export completes them.
            Problem::UnfinishedRedaction => {}
            // Ignore index mismatches for a segment file with extra trailing bytes. The export's digest covers the
            // whole file, while the digest of `verify` covers only the frames.
            Problem::IndexContent { .. } if report.findings.iter().any(is_too_long) => {}
            // The export overwrites all events of a malformed transaction, so only the finding's position is
            // comparable.
            _ if report.findings.iter().any(is_malformed) => {
                findings
                    .insert((finding.bucket_id, (finding.segment, finding.offset, String::new())));
                report.buckets.clear();
            }
            _ => findings.extend([(finding.bucket_id, finding_key(finding).0)]),
        }
    }
    (findings, report.buckets, report.partitions)
}

fn check_event(plain: &SeenEvent, redacted: &SeenEvent, filler: Filler) -> CheckResult {
    let (payload, metadata) = (redacted.payload.clone(), redacted.metadata.clone());
    let tags = redacted.tags.clone();
    ensure_eq("export/event", redacted, &SeenEvent { payload, metadata, tags, ..plain.clone() })?;
    let pairs = [(&plain.payload, &redacted.payload), (&plain.metadata, &redacted.metadata)];
    for (plain, redacted) in pairs {
        let is_filler = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        let is_replaced = match used_len(plain) {
            0 => plain == redacted,
            _ => redacted.iter().all(is_filler) && (plain.len() < 8 || plain != redacted),
        };
        let is_equal_for_equal = xxh3_64(redacted) == filler.hash_of(xxh3_64(plain), plain.len());
        let is_right = is_replaced && is_equal_for_equal;
        ensure!(is_right, "export/filler", "{plain:?} became {redacted:?}");
    }
    Ok(())
}
