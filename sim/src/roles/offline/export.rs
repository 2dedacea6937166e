//! Exports a directory as `sierradb debug-bundle` does, and searches the export for secrets. It must never contain password
//! hashes or erased content, and with redaction no payloads either.

use std::collections::BTreeSet;

use sierradb::internal::export::{Export, ExportDepth, ExportOptions, ExportedPart, Filler};

use super::check::{ensure, ensure_eq, ensure_ok};
use super::database::SECRET;
use super::directory::Directory;
use super::formats::Log;
use super::test_bench::{TestBench, dir};
use crate::oracle::erased;
use crate::oracle::shared_users::storage;
use crate::violation::CheckResult;

type PartWithBytes = (ExportedPart, Vec<u8>);

/// Exports `source`, which must be loaded, with random options.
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
    for (ExportedPart { file, is_complete, .. }, bytes) in &parts {
        let text = String::from_utf8_lossy(bytes);
        let has_secret = filler.is_some() && *is_complete && text.contains(SECRET);
        ensure!(!has_secret, "export/leak", "{file} holds a payload, metadata or a tag");
        let mut payloads = users.iter().filter_map(|note| str::from_utf8(&note.payload).ok());
        let leak = payloads.find(|it| it.contains("user ") && text.contains(it));
        ensure!(leak.is_none(), "export/users", "{file} holds {leak:?}");
        ensure_eq(
            "export/erased",
            (file, erased::find_marker(bytes, &erased_words)),
            (file, None),
        )?;
    }
    bench.count("offline-exports");
    Ok(())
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
