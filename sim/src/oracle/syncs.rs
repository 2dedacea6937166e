//! The checker `syncs`: every change to a disk is synced before anything depends on it.
//!
//! A missing sync loses data only if the power fails within a short time, so this checker reads the history of the
//! disk operations instead. `sim run --log sierradb_io::sim::history=trace` prints that history. The rules are:
//!
//! - A temporary file is synced before it is renamed.
//! - A series of renames is directly followed by a sync of the target directory.
//! - An operation that commits or destroys something comes after the syncs of what it [depends on](depends_on).
//! - A process that unlocks a directory has synced everything in it, except for what [may be lost](may_be_lost).
//!
//! A directory must be synced by the task that changed it, because a sync by another task is a coincidence. Once a disk
//! operation has failed, a process may abandon its work, so only the first two rules apply.

use std::path::Path;

use sierradb_io::sim::DiskAction::{
    Create, Fail, Remove, Rename, Sync, SyncDir, Truncate, Unlock, Write,
};
use sierradb_io::sim::{DiskEvent, SimHost};

use crate::violation::{CheckResult, Violation};

/// Checks the disk operations of `host` since the last call. Call it only while no process is at work.
///
/// # Errors
/// Fails if a sync is missing or late.
pub fn check(host: &SimHost) -> CheckResult {
    // A store whose disk stalls during a shutdown cancels its writers, and the next startup recovers as after a crash.
    if host.mark_hits("store.close_timed_out") > 0 {
        return check_unfinished(host);
    }
    // The same holds for a startup that does not end in time after a stop. Each one explains one boot.
    let mut abandoned = host.mark_hits("server.startup_abandoned");
    for boot in host.take_history().chunk_by(|one, next| one.boot == next.boot) {
        let Err(violation) = check_boot(boot) else { continue };
        abandoned = abandoned.checked_sub(1).ok_or(violation)?;
        check_boot(&Vec::from_iter(boot.iter().filter(|it| it.action != Unlock).cloned()))?;
    }
    Ok(())
}

/// Like [`check`], for processes that may have failed or been cancelled, and so may leave unsynced changes.
///
/// # Errors
/// Fails if a sync is missing or late.
pub fn check_unfinished(host: &SimHost) -> CheckResult {
    let mut history = host.take_history();
    history.retain(|it| it.action != Unlock);
    history.chunk_by(|one, next| one.boot == next.boot).try_for_each(check_boot)
}

fn check_boot(events: &[DiskEvent]) -> CheckResult {
    let (mut unsynced, mut has_failed) = (Vec::<&DiskEvent>::new(), false);
    for (at, event) in events.iter().enumerate() {
        let forbid = |code, is_needed: &dyn Fn(&DiskEvent) -> bool| {
            let found = unsynced.iter().find(|it| is_needed(it));
            found.map_or(Ok(()), |change| Err(violation(code, change, event)))
        };
        let writes_file = |it: &DiskEvent| is_write(it) && it.inode == event.inode;
        if let Rename(to) = &event.action {
            forbid("renamed-early", &|it| writes_file(it) && is_temporary(&event.path))?;
            if let Some(next) = events.iter().skip(at + 1).find(|it| it.task == event.task)
                && !matches!(next.action, Rename(_) | Fail)
                && (next.action != SyncDir || !is_in_dir(to, &next.path))
            {
                return Err(violation("rename-not-synced", event, next));
            }
        }
        if !has_failed && matches!(event.action, Rename(_) | Remove | Truncate) {
            forbid("order", &|it| depends_on(event, it))?;
        }
        match event.action {
            Fail => has_failed = true,
            Unlock => forbid("left", &|it| {
                let is_excused =
                    may_be_lost(it) || it.task != event.task && is_left_by_recovery(it);
                !has_failed && is_related_dir(resulting_path(it), &event.path) && !is_excused
            })?,
            Sync => unsynced.retain(|it| !writes_file(it)),
            SyncDir => unsynced.retain(|it| {
                is_write(it) || it.task != event.task || !is_in_dir(resulting_path(it), &event.path)
            }),
            Write | Truncate
                if unsynced.iter().any(|it| writes_file(it) && it.action == event.action) => {}
            Remove => {
                unsynced
                    .retain(|it| !writes_file(it) && !resulting_path(it).starts_with(&event.path));
                unsynced.push(event);
            }
            Write | Truncate | Create | Rename(_) => unsynced.push(event),
        }
    }
    Ok(())
}

/// Returns whether `change` must be durable before `event`, which is a rename, a removal or a truncation.
fn depends_on(event: &DiskEvent, change: &DiskEvent) -> bool {
    let (path, changed) = (resulting_path(event), resulting_path(change));
    if change.task != event.task || !is_related_dir(changed, path) || changed == event.path {
        return false;
    }
    match (&event.action, file_kind(path)) {
        // A restore clears the staging directory of an earlier attempt in any order.
        (Remove, _) if change.action == Remove && is_below(path, "restore.partial") => false,
        // These files declare that the rest of their directory is complete.
        (Rename(_), "manifest" | "cluster") | (Remove, "cluster") => !may_be_lost(change),
        // These files mark a bucket whose other files are being replaced or deleted.
        (Rename(_) | Remove, "replacing") | (Remove, "removed") => true,
        // The journal protects the frames that are being overwritten.
        (Remove, "redaction") => file_kind(changed) == "seg",
        // A repair that resumes truncates its new segment to the recorded length again.
        (Remove, "seg") if change.action == Truncate && file_kind(changed) == "new" => false,
        // Log data is destroyed only after its copy or its replacement is durable.
        (Remove | Truncate, "seg") => {
            change.action != Remove && (is_below(changed, "damaged") || file_kind(changed) == "new")
        }
        _ => false,
    }
}

/// Returns whether a power loss may undo `change` without harm.
fn may_be_lost(change: &DiskEvent) -> bool {
    let path = resulting_path(change);
    match file_kind(path) {
        // Locks and temporary files mean nothing after a restart, and the sync markers in checkpoints are optional.
        "LOCK" | "tmp" | "ckp" => true,
        // Obsolete files are deleted again if they come back.
        "idx" | "sdx" | "redaction" | "corrupt" | "new" if change.action == Remove => true,
        // A server ignores the staging directory of a restore, and the next restore clears it.
        "partial" => true,
        _ if change.action == Remove && is_below(path, "restore.partial") => true,
        _ => is_below(path, "debug"),
    }
}

/// Returns whether recovery may make such a change without a sync. It rewrites frames with the same bytes before it
/// learns that they are durable, and it recreates a missing state file at every startup.
fn is_left_by_recovery(change: &DiskEvent) -> bool {
    matches!((&change.action, file_kind(&change.path)), (Write, "seg") | (Create, "state"))
}

fn violation(code: &str, change: &DiskEvent, event: &DiskEvent) -> Violation {
    let [change, next] =
        [change, event].map(|it| format!("{:?} of {}", it.action, it.path.display()));
    let detail = format!("in boot {}, {change} was not synced before {next}", event.boot);
    Violation::new("syncs", code, detail)
}

fn is_write(event: &DiskEvent) -> bool {
    matches!(event.action, Write | Truncate)
}

fn resulting_path(event: &DiskEvent) -> &Path {
    if let Rename(to) = &event.action { to } else { &event.path }
}

/// Returns the extension of a file, or its name if it has none.
fn file_kind(path: &Path) -> &str {
    path.extension().or(path.file_name()).and_then(|it| it.to_str()).unwrap_or_default()
}

fn is_temporary(path: &Path) -> bool {
    matches!(file_kind(path), "tmp" | "new")
}

fn is_in_dir(path: &Path, dir: &Path) -> bool {
    path.parent() == Some(dir)
}

/// Returns whether `path` is the directory of `file`, or is above or below that directory.
fn is_related_dir(path: &Path, file: &Path) -> bool {
    file.parent().is_some_and(|dir| path.starts_with(dir) || dir.starts_with(path))
}

fn is_below(path: &Path, name: &str) -> bool {
    path.iter().any(|it| it == name)
}
