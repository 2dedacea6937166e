//! P18: a server leaks no tasks and no open files.

use sierradb_io::sim::SimHost;

use crate::violation::{CheckResult, require};

/// Checks for leaks after a clean server shutdown.
///
/// # Errors
/// Fails if a task is still alive or a file is still open.
pub fn check_no_leaks(host: &SimHost) -> CheckResult {
    let tasks = host.task_counts();
    let live = tasks.iter().filter(|(_, count)| count.live > 0);
    let left: Vec<String> = live.map(|(role, count)| format!("{} {role}", count.live)).collect();
    require(left.is_empty(), "resources", "tasks-left", || {
        format!("tasks left after shutdown: {}", left.join(", "))
    })?;
    let files = host.open_handles();
    require(files == 0, "resources", "files-left", || format!("{files} files open after shutdown"))
}
