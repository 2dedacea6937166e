//! Tasks, dedicated threads and the shutdown signal.

use std::fmt;
use std::sync::Arc;

use crate::{Fut, Io};

/// A cloneable shutdown signal, which is cancelled once and awaited by many tasks.
pub type Shutdown = tokio_util::sync::CancellationToken;

/// Name of a task, for traces, counters and thread names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskName {
    /// The task's role, such as `writer`.
    pub role: &'static str,
    /// Distinguishes tasks with the same role.
    pub key: u64,
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role, self.key)
    }
}

/// Starts tasks.
///
/// # Contract
/// - Only a `dedicated` task may block its thread, except that a `syncing` task may block for a write and its sync.
/// - A panic ends a server's process, ends only the task in an embedded store, and is a violation in the simulator.
/// - `Task::cancel` drops a task at its next suspension point.
pub trait Spawner: Send + Sync {
    /// Runs `body` on the shared runtime. It must never block its thread.
    fn spawn(&self, name: TaskName, body: Fut<'static, ()>) -> Task;

    /// Runs `body` on its own thread, which it may block. In the simulator, it is an ordinary task.
    fn dedicated(&self, name: TaskName, body: Fut<'static, ()>) -> Task;

    /// Runs `body`, which blocks its thread for at most one write and one sync at a time. With a fast disk and few
    /// cores, it may run on the shared runtime, so that appends need no thread switch. Otherwise this is the same as
    /// [`Spawner::dedicated`].
    fn syncing(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        self.dedicated(name, body)
    }

    /// Returns whether the tasks started by [`Spawner::syncing`] currently share one thread with all other tasks.
    fn syncs_share_thread(&self) -> bool {
        false
    }

    /// Returns the number of threads of the shared runtime, by which background work scales itself. It is 1 for the
    /// runtime of an application, whose threads a dedicated task must not wait for.
    fn worker_count(&self) -> usize {
        1
    }

    /// Adds `steps` to the nice value of the calling [`Spawner::dedicated`] task's thread, so that other threads go first
    /// when the cores are busy. Threads that it starts afterwards inherit that.
    fn lower_priority(&self, _steps: u8) {}

    /// Offloads the CPU-heavy `body` to a compute thread, if the runtime is single-threaded and the compute thread has
    /// spare capacity. Otherwise `body` runs on the polling thread. Dropping the returned future cancels `body`.
    fn offload(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        body
    }

    /// Like `offload`, but for work that never yields. If the compute thread is busy, `body` waits for it instead of
    /// blocking the runtime's thread.
    fn offload_blocking(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        body
    }

    /// Returns a variant of `io` whose tasks, sockets and timers keep running while a `syncing` task blocks its thread.
    fn isolated(&self, io: &Io) -> Io {
        io.clone()
    }
}

/// A started task. Dropping the handle leaves it running.
#[derive(Clone)]
pub struct Task(Arc<dyn TaskControl>);

/// The operations on a running task, which each [`Spawner`] implements.
pub trait TaskControl: Send + Sync {
    /// Drops the task at its next suspension point.
    fn cancel(&self);

    /// Returns whether the task has ended, by itself or through `cancel`.
    fn is_finished(&self) -> bool;

    /// Waits until the task has ended.
    fn finished(&self) -> Fut<'_, ()>;
}

impl Task {
    /// Creates a task handle from a spawner's `TaskControl` implementation.
    pub fn new(control: Arc<dyn TaskControl>) -> Self {
        Self(control)
    }

    /// Drops the task at its next suspension point.
    pub fn cancel(&self) {
        self.0.cancel();
    }

    /// Returns whether the task has ended, by itself or through `cancel`.
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits until the task has ended.
    pub async fn finished(&self) {
        self.0.finished().await;
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("finished", &self.is_finished()).finish()
    }
}
