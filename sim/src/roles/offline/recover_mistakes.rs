//! Passes wrong or suspicious directories to `recover`. It must refuse them or warn about them, and a preview must not
//! change any log.

use std::path::PathBuf;

use sierradb_cluster::RecoveryError;
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok};
use super::directory::{Directory, bucket_file, to_u64};
use super::formats::{FRAME_HEADER, Log, forge_frame};
use super::node::{ClusterFile, NodeCopy, Replica};
use super::recover::{directory_path, load, run};
use super::test_bench::{DIR, TestBench, dir};
use crate::violation::CheckResult;

/// Runs `recover` with one randomly chosen operator mistake, and checks the error or warning. `node` must be intact.
/// `earlier` holds older copies of the cluster's data directories.
pub(super) async fn test_random_mistake(
    bench: &mut TestBench,
    node: &NodeCopy,
    earlier: &[Directory],
) -> CheckResult {
    let own = &node.directory;
    let Some(record) = ClusterFile::read(own) else { return Ok(()) };
    let is_older = |it: &&Directory| {
        ClusterFile::read(it).is_some_and(|old| {
            ClusterFile { boot: record.boot, ..old.clone() } == record && old.boot < record.boot
        })
    };
    let kind = bench.rng.below(8);
    bench.actions.push(format!("mistake {kind}"));
    bench.count("offline-mistakes");
    match kind {
        0 => {
            load(bench, std::slice::from_ref(own));
            let twice = run(&bench.io, &[DIR.into()], true).await;
            ensure_err("recover/twice", twice, |it| {
                matches!(it, RecoveryError::SameDirectory { .. })
            })?;
            let _lock =
                ensure_ok("recover/not-released", bench.io.disk().lock(&dir().join("LOCK")).await)?;
            let running = run(&bench.io, &[], true).await;
            ensure_err("recover/running", running, |it| matches!(it, RecoveryError::Running { .. }))
        }
        1 => {
            let mut other = own.clone();
            let missing = if bench.rng.chance(1, 2) { "cluster" } else { "manifest" };
            other.remove(|name| name == missing);
            expect_refusal(bench, [own, &other], |it| matches!(it, RecoveryError::NoMember { .. }))
                .await
        }
        2 => {
            let id = if bench.rng.chance(1, 2) { record.cluster } else { record.database };
            let new = Uuid::from_u128(id.as_u128() ^ 1);
            let other =
                edit_cluster_file(own, |text| text.replace(&id.to_string(), &new.to_string()));
            let is_other = |it: &RecoveryError| matches!(it, RecoveryError::OtherCluster { .. });
            expect_refusal(bench, [own, &other], is_other).await
        }
        3 | 4 => test_diverged_logs(bench, node).await,
        5 => {
            let replicas: Vec<Replica> = node.replicas().into_iter().flatten().collect();
            let Some(replica) = replicas.iter().find(|it| it.log.last_index() > 1) else {
                return Ok(());
            };
            let (mut other, bucket) = (own.clone(), replica.log.bucket);
            other.remove(|name| name == bucket_file(bucket, "state"));
            let warning = format!("has no readable state file for bucket {bucket}");
            expect_warning(bench, [own, &other], &warning).await
        }
        6 => {
            let other = edit_cluster_file(own, |text| format!("is_outrun = true\n{text}"));
            expect_warning(bench, [own, &other], "that was refused because the original").await
        }
        _ => expect_warning(bench, [own, own], "are both copies of node").await,
    }?;
    match earlier.iter().find(is_older) {
        Some(older) => test_older_copy(bench, own, older).await,
        None => Ok(()),
    }
}

/// Returns a copy of `directory` with `change` applied to its `cluster` file, and that file's checksum recomputed.
fn edit_cluster_file(directory: &Directory, change: impl FnOnce(&str) -> String) -> Directory {
    let text = String::from_utf8_lossy(directory.bytes("cluster"));
    let text = change(text.trim_end().rsplit_once('\n').unwrap_or_default().0);
    let file = format!("{text}\n# crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()));
    let mut copy = directory.clone();
    copy.files.insert("cluster".to_owned(), file.into());
    copy
}

fn require_unchanged(bench: &TestBench, own: &Directory) -> CheckResult {
    let after = bench.snapshot();
    ensure_eq("recover/preview-changed", ClusterFile::read(&after), ClusterFile::read(own))?;
    ensure_eq("recover/preview-changed", after.files.get("history"), own.files.get("history"))?;
    for (after, before) in Log::read_all(&after).iter().zip(Log::read_all(own)) {
        let is_kept =
            after.is_later_copy_of(&before) || Replica::read(own, before.bucket).is_none();
        ensure!(is_kept, "recover/preview-changed", "the log of bucket {}", before.bucket);
    }
    Ok(())
}

async fn expect_refusal(
    bench: &mut TestBench,
    [own, other]: [&Directory; 2],
    is_expected: impl FnOnce(&RecoveryError) -> bool,
) -> CheckResult {
    let others = load(bench, &[own.clone(), other.clone()]);
    ensure_err("recover/not-refused", run(&bench.io, &others, true).await, is_expected)?;
    require_unchanged(bench, own)
}

async fn expect_warning(
    bench: &mut TestBench,
    [own, other]: [&Directory; 2],
    text: &str,
) -> CheckResult {
    let others = load(bench, &[own.clone(), other.clone()]);
    let warnings = ensure_ok("recover/preview", run(&bench.io, &others, false).await)?.warnings;
    let count = |text: &str| warnings.iter().filter(|it| it.contains(text)).count();
    let is_right = count(text) == 1 && count("is an older copy") == 0;
    ensure!(is_right, "recover/warning", "expected {text:?} once in {warnings:?}");
    require_unchanged(bench, own)
}

/// Checks that `recover` warns about the copy with the lower boot count, and not about the current one.
async fn test_older_copy(bench: &mut TestBench, own: &Directory, older: &Directory) -> CheckResult {
    let others: Vec<PathBuf> = load(bench, &[own.clone(), older.clone()]);
    // Tolerate a failure: the older copy may be corrupt, or have entries that were since replaced.
    let Ok(report) = run(&bench.io, &others, false).await else { return Ok(()) };
    let is_called = |nth, text: &str| {
        report.warnings.iter().any(|it| it.starts_with(&format!("{} {text}", directory_path(nth))))
    };
    let is_right = (is_called(1, "is an older copy") || is_called(1, "belonged to node"))
        && !is_called(0, "is an older copy");
    ensure!(is_right, "recover/warning/older", "{:?}", report.warnings);
    Ok(())
}

/// Checks that `recover` refuses two directories whose last log entry differs in content, whether or not that entry is
/// committed.
async fn test_diverged_logs(bench: &mut TestBench, node: &NodeCopy) -> CheckResult {
    let replicas: Vec<Replica> = node.replicas().into_iter().flatten().collect();
    let Some(Replica { log, .. }) = bench.rng.pick(&replicas) else { return Ok(()) };
    let Some(last) = log.frames.last().filter(|it| it.mask == 0) else { return Ok(()) };
    let Some(event) = last.events.first().filter(|it| it.name.first() != Some(&b'~')) else {
        return Ok(());
    };
    let mut other = node.directory.clone();
    let name = FRAME_HEADER + 24 + 46 + to_u64(event.stream.len());
    forge_frame(&mut other, log.bucket, last, name, b"~");
    expect_refusal(bench, [&node.directory, &other], |error| {
        matches!(error, RecoveryError::Diverged { bucket, index, .. }
            if (*bucket, *index) == (log.bucket, last.index))
    })
    .await
}
