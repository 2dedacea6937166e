//! P18: a server leaks no tasks and no open files.

use sierradb_io::sim::SimHost;

use crate::violation::{Checked, require};

/// A server stopped in order: none of its tasks and open files may be left.
///
/// # Errors
/// If one is.
pub fn ended(host: &SimHost) -> Checked {
    let tasks = host.task_counts();
    let left: Vec<String> = tasks
        .iter()
        .filter(|(_, count)| count.live > 0)
        .map(|(role, count)| format!("{} {role}", count.live))
        .collect();
    require(left.is_empty(), "resources", "tasks-left", || {
        format!("tasks left after shutdown: {}", left.join(", "))
    })?;
    let files = host.open_handles();
    require(files == 0, "resources", "files-left", || format!("{files} files open after shutdown"))
}
