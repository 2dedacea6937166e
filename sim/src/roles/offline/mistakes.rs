//! Passes wrong or suspicious directories to `recover`. It must refuse them or warn about them, and a preview must not
//! change any log.

use std::path::PathBuf;

use sierradb_cluster::RecoveryError;
use uuid::Uuid;

use super::bench::{Bench, DIR, dir};
use super::check::{ensure, fails, same, succeeds};
use super::directory::{Directory, bucket_file, wide};
use super::formats::{FRAME_HEADER, Log, forge_frame};
use super::node::{Node, Record, Replica};
use super::recover::{load, path, run};
use crate::violation::Checked;

/// Runs `recover` with one randomly chosen operator mistake, and checks the error or warning. `node` must be intact.
/// `earlier` holds older copies of the cluster's data directories.
pub(super) async fn drill(bench: &mut Bench, node: &Node, earlier: &[Directory]) -> Checked {
    let own = &node.directory;
    let Some(record) = Record::read(own) else { return Ok(()) };
    let is_older = |it: &&Directory| {
        Record::read(it).is_some_and(|old| {
            Record { boot: record.boot, ..old.clone() } == record && old.boot < record.boot
        })
    };
    let kind = bench.draw.below(8);
    bench.actions.push(format!("mistake {kind}"));
    bench.count("offline-mistakes");
    match kind {
        0 => {
            load(bench, std::slice::from_ref(own));
            let twice = run(&bench.io, &[DIR.into()], true).await;
            fails("recover/twice", twice, |it| matches!(it, RecoveryError::SameDirectory { .. }))?;
            let _lock =
                succeeds("recover/not-released", bench.io.disk().lock(&dir().join("LOCK")).await)?;
            let running = run(&bench.io, &[], true).await;
            fails("recover/running", running, |it| matches!(it, RecoveryError::Running { .. }))
        }
        1 => {
            let mut other = own.clone();
            let missing = if bench.draw.chance(1, 2) { "cluster" } else { "manifest" };
            other.remove(|name| name == missing);
            refused(bench, [own, &other], |it| matches!(it, RecoveryError::NoMember { .. })).await
        }
        2 => {
            let id = if bench.draw.chance(1, 2) { record.cluster } else { record.database };
            let new = Uuid::from_u128(id.as_u128() ^ 1);
            let other = with_record(own, |text| text.replace(&id.to_string(), &new.to_string()));
            refused(bench, [own, &other], |it| matches!(it, RecoveryError::OtherCluster { .. }))
                .await
        }
        3 | 4 => diverged(bench, node).await,
        5 => {
            let replicas: Vec<Replica> = node.replicas().into_iter().flatten().collect();
            let Some(replica) = replicas.iter().find(|it| it.log.last_index() > 1) else {
                return Ok(());
            };
            let (mut other, bucket) = (own.clone(), replica.log.bucket);
            other.remove(|name| name == bucket_file(bucket, "state"));
            warned(bench, [own, &other], &format!("has no readable state file for bucket {bucket}"))
                .await
        }
        6 => {
            let other = with_record(own, |text| format!("is_outrun = true\n{text}"));
            warned(bench, [own, &other], "that was refused because the original").await
        }
        _ => warned(bench, [own, own], "are both copies of node").await,
    }?;
    match earlier.iter().find(is_older) {
        Some(older) => older_copy(bench, own, older).await,
        None => Ok(()),
    }
}

/// Returns a copy of `directory` with `change` applied to its `cluster` file, and that file's checksum recomputed.
fn with_record(directory: &Directory, change: impl FnOnce(&str) -> String) -> Directory {
    let text = String::from_utf8_lossy(directory.bytes("cluster"));
    let text = change(text.trim_end().rsplit_once('\n').unwrap_or_default().0);
    let file = format!("{text}\n# crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()));
    let mut copy = directory.clone();
    copy.files.insert("cluster".to_owned(), file.into());
    copy
}

/// Checks that the directory being recovered still has the same cluster membership and logs as `own`.
fn require_kept(bench: &Bench, own: &Directory) -> Checked {
    let after = bench.snapshot();
    same("recover/preview-changed", Record::read(&after), Record::read(own))?;
    same("recover/preview-changed", after.files.get("history"), own.files.get("history"))?;
    for (after, before) in Log::read_all(&after).iter().zip(Log::read_all(own)) {
        let is_kept =
            after.is_later_copy_of(&before) || Replica::read(own, before.bucket).is_none();
        ensure!(is_kept, "recover/preview-changed", "the log of bucket {}", before.bucket);
    }
    Ok(())
}

async fn refused(
    bench: &mut Bench,
    [own, other]: [&Directory; 2],
    is_expected: impl FnOnce(&RecoveryError) -> bool,
) -> Checked {
    let others = load(bench, &[own.clone(), other.clone()]);
    fails("recover/not-refused", run(&bench.io, &others, true).await, is_expected)?;
    require_kept(bench, own)
}

async fn warned(bench: &mut Bench, [own, other]: [&Directory; 2], text: &str) -> Checked {
    let others = load(bench, &[own.clone(), other.clone()]);
    let warnings = succeeds("recover/preview", run(&bench.io, &others, false).await)?.warnings;
    let count = |text: &str| warnings.iter().filter(|it| it.contains(text)).count();
    let is_right = count(text) == 1 && count("is an older copy") == 0;
    ensure!(is_right, "recover/warning", "expected {text:?} once in {warnings:?}");
    require_kept(bench, own)
}

/// Checks that `recover` warns about the copy with the lower boot count, and not about the current one.
async fn older_copy(bench: &mut Bench, own: &Directory, older: &Directory) -> Checked {
    let others: Vec<PathBuf> = load(bench, &[own.clone(), older.clone()]);
    // Tolerate a failure: the older copy may be corrupt, or have entries that were since replaced.
    let Ok(report) = run(&bench.io, &others, false).await else { return Ok(()) };
    let is_called = |nth, text: &str| {
        report.warnings.iter().any(|it| it.starts_with(&format!("{} {text}", path(nth))))
    };
    let is_right = (is_called(1, "is an older copy") || is_called(1, "belonged to node"))
        && !is_called(0, "is an older copy");
    ensure!(is_right, "recover/warning/older", "{:?}", report.warnings);
    Ok(())
}

/// Checks that `recover` refuses two directories whose last log entry differs in content, whether or not that entry is
/// committed.
async fn diverged(bench: &mut Bench, node: &Node) -> Checked {
    let replicas: Vec<Replica> = node.replicas().into_iter().flatten().collect();
    let Some(Replica { log, .. }) = bench.draw.pick(&replicas) else { return Ok(()) };
    let Some(last) = log.frames.last().filter(|it| it.mask == 0) else { return Ok(()) };
    let Some(event) = last.events.first().filter(|it| it.name.first() != Some(&b'~')) else {
        return Ok(());
    };
    let mut other = node.directory.clone();
    let name = FRAME_HEADER + 24 + 46 + wide(event.stream.len());
    forge_frame(&mut other, log.bucket, last, name, b"~");
    refused(bench, [&node.directory, &other], |error| {
        matches!(error, RecoveryError::Diverged { bucket, index, .. }
            if (*bucket, *index) == (log.bucket, last.index))
    })
    .await
}
