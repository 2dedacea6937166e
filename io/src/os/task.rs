//! Tasks on the shared runtime, dedicated threads, and blocking on a future from outside the runtime.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::thread;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::AbortHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::compute_thread::ComputeThread;
use super::inline_tasks::{InlineTask, SlowDiskDetector};
use super::{OsClock, OsNet};
use crate::{Fut, Io, Spawner, Task, TaskControl, TaskName};

thread_local! {
    /// Whether this thread may block on the disk now, although it runs futures.
    static DEDICATED: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the calling thread may block: it belongs to a dedicated task, a helper pool or [`wait`].
pub fn is_dedicated() -> bool {
    DEDICATED.with(Cell::get)
}

/// Returns whether the current thread may block, which is true on a dedicated thread and outside any runtime.
pub(super) fn may_block() -> bool {
    is_dedicated() || Handle::try_current().is_err()
}

/// Allows this thread to block. Each dedicated thread calls this once.
pub(super) fn mark_dedicated() {
    DEDICATED.with(|dedicated| dedicated.set(true));
}

pub(super) fn allow_blocking<T>(work: impl FnOnce() -> T) -> T {
    /// Restores the previous value of `DEDICATED` on drop, even if `work` panics.
    struct RestoreGuard(bool);
    impl Drop for RestoreGuard {
        fn drop(&mut self) {
            DEDICATED.with(|dedicated| dedicated.set(self.0));
        }
    }
    let _before = RestoreGuard(DEDICATED.with(|dedicated| dedicated.replace(true)));
    work()
}

/// Runs `future` on a new helper thread, which may block on the disk, and blocks the caller until it completes.
///
/// Synchronous code and tests use this to run this crate's futures, including its timers and sockets. It may be called
/// on a runtime's thread, but blocks that thread, so `future` must not depend on a task that runs there.
///
/// # Panics
/// Panics if `future` panics, or if the thread cannot be spawned.
pub fn wait<T: Send>(future: impl Future<Output = T> + Send) -> T {
    let run = || {
        mark_dedicated();
        timer_runtime().block_on(future)
    };
    thread::scope(|scope| {
        let helper = thread::Builder::new()
            .name("wait".to_owned())
            .spawn_scoped(scope, run)
            .expect("the OS can start a thread");
        helper.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Builds the single-threaded runtime of a dedicated thread. It supports timers but not sockets.
fn timer_runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime without sockets needs no OS resources")
}

/// The runtime for shared tasks: either one that the application provides, or our own single-worker runtime, which is
/// created on first use.
#[derive(Debug, Default)]
pub(super) struct SharedRuntime {
    external: Option<Handle>,
    own: OnceLock<Runtime>,
    /// The number of workers, unless an application's code may block them.
    workers: Option<usize>,
}

impl SharedRuntime {
    pub(super) fn from_handle(handle: Handle) -> Self {
        Self { external: Some(handle), own: OnceLock::new(), workers: None }
    }

    pub(super) fn from_own_handle(handle: Handle) -> Self {
        let workers = Some(handle.metrics().num_workers());
        Self { external: Some(handle), own: OnceLock::new(), workers }
    }

    pub(super) fn handle(&self) -> &Handle {
        match &self.external {
            Some(handle) => handle,
            None => self.own.get_or_init(build_shared_runtime).handle(),
        }
    }
}

fn build_shared_runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("drivers")
        .enable_all()
        .build()
        .expect("the OS can create a thread and an event queue")
}

impl Drop for SharedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.own.take() {
            runtime.shutdown_background(); // an ordinary drop would wait, and panic inside a runtime
        }
    }
}

pub(super) fn spawn_thread(name: TaskName, body: Fut<'static, ()>) {
    let run = move || {
        mark_dedicated();
        timer_runtime().block_on(body);
    };
    thread::Builder::new().name(name.to_string()).spawn(run).expect("the OS can start a thread");
}

/// The effect of a panic inside a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnPanic {
    /// The process aborts, so that a server restarts instead of running without the task.
    EndProcess,
    /// Only the task ends, so that an embedded store stops one bucket and the application keeps running.
    EndTask,
}

/// Where tasks that write and sync run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Syncs {
    /// On dedicated threads, so that their syncs never block other tasks.
    #[default]
    OnThreads,
    /// On the thread of a single-worker runtime while the disk is fast, which saves two thread switches per sequential
    /// append. While the disk is slow, each such task moves to its own thread.
    AmongTasks,
}

/// Implements `Spawner` with tokio tasks and operating system threads.
#[derive(Debug)]
pub struct OsSpawner {
    runtime: Arc<SharedRuntime>,
    on_panic: OnPanic,
    /// The disk speed tracker, which is present only with `Syncs::AmongTasks`.
    slow_disk: Option<Arc<SlowDiskDetector>>,
    compute: ComputeThread,
}

impl OsSpawner {
    pub(super) fn new(runtime: Arc<SharedRuntime>, on_panic: OnPanic, syncs: Syncs) -> Self {
        let slow_disk = match syncs {
            Syncs::OnThreads => None,
            Syncs::AmongTasks => Some(Arc::default()),
        };
        Self { runtime, on_panic, slow_disk, compute: ComputeThread::default() }
    }

    fn supervise(&self, name: TaskName, body: Fut<'static, ()>, done: DropGuard) -> SupervisedTask {
        SupervisedTask { body, name, on_panic: self.on_panic, _done: done }
    }
}

impl Spawner for OsSpawner {
    fn spawn(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        let done = CancellationToken::new();
        let guarded = self.supervise(name, body, done.clone().drop_guard());
        let cancel = CancelHandle::Abort(self.runtime.handle().spawn(guarded).abort_handle());
        Task::new(Arc::new(OsTaskControl { cancel, done }))
    }

    fn dedicated(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        let (body, task) = self.make_cancellable(name, body);
        spawn_thread(name, body);
        task
    }

    fn syncing(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        let Some(detector) = &self.slow_disk else { return self.dedicated(name, body) };
        let (body, task) = self.make_cancellable(name, body);
        let (detector, runtime) = (Arc::clone(detector), Arc::clone(&self.runtime));
        InlineTask { name, body: Some(body), detector, runtime }.start();
        task
    }

    fn syncs_share_thread(&self) -> bool {
        self.slow_disk.as_ref().is_some_and(|pace| !pace.is_slow())
    }

    fn worker_count(&self) -> usize {
        self.runtime.workers.unwrap_or(1)
    }

    // On other systems, the nice value belongs to the whole process.
    #[cfg(target_os = "linux")]
    fn lower_priority(&self, steps: u8) {
        if let Err(error) = rustix::process::nice(steps.into()) {
            tracing::debug!(%error, "failed to lower the priority of a thread");
        }
    }

    fn offload(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        // Offload CPU-bound work only from a single-threaded runtime. A multi-threaded runtime balances the load
        // itself.
        if self.slow_disk.is_some() { self.compute.offload_or_run(body) } else { body }
    }

    fn offload_blocking(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        if self.slow_disk.is_some() { self.compute.offload(body) } else { body }
    }

    fn isolated(&self, io: &Io) -> Io {
        if self.slow_disk.is_none() {
            return io.clone();
        }
        let home = Arc::<SharedRuntime>::default();
        io.clone()
            .with_net(Arc::new(OsNet::new(Arc::clone(&home))))
            .with_clock(Arc::new(OsClock::new(Arc::clone(&home))))
            .with_spawner(Arc::new(Self::new(home, self.on_panic, Syncs::OnThreads)))
    }
}

impl OsSpawner {
    fn make_cancellable(&self, name: TaskName, body: Fut<'static, ()>) -> (Fut<'static, ()>, Task) {
        let done = CancellationToken::new();
        let stop = CancellationToken::new();
        let guarded = self.supervise(name, body, done.clone().drop_guard());
        let stopped = stop.clone();
        let body = Box::pin(async move {
            tokio::select! {
                biased; // prefer normal completion to cancellation
                () = guarded => {}
                () = stopped.cancelled() => {}
            }
        });
        (body, Task::new(Arc::new(OsTaskControl { cancel: CancelHandle::Stop(stop), done })))
    }
}

enum CancelHandle {
    Abort(AbortHandle),
    Stop(CancellationToken),
}

struct OsTaskControl {
    cancel: CancelHandle,
    done: CancellationToken,
}

impl TaskControl for OsTaskControl {
    fn cancel(&self) {
        match &self.cancel {
            CancelHandle::Abort(task) => task.abort(),
            CancelHandle::Stop(token) => token.cancel(),
        }
    }

    fn is_finished(&self) -> bool {
        self.done.is_cancelled()
    }

    fn finished(&self) -> Fut<'_, ()> {
        Box::pin(self.done.cancelled())
    }
}

/// Wraps a task's future to apply the panic policy, and to signal completion after the future has been dropped.
struct SupervisedTask {
    body: Fut<'static, ()>,
    name: TaskName,
    on_panic: OnPanic,
    /// Signals the task's completion on drop. It is the last field, so that `body` releases its locks before the task
    /// is reported as finished.
    _done: DropGuard,
}

impl Future for SupervisedTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let body = &mut self.body;
        let Ok(polled) = catch_unwind(AssertUnwindSafe(|| body.as_mut().poll(context))) else {
            if self.on_panic == OnPanic::EndProcess {
                abort_process(self.name);
            }
            return Poll::Ready(());
        };
        polled
    }
}

fn abort_process(name: TaskName) -> ! {
    // The panic hook has already printed the cause. Abort even if stderr is closed.
    drop(writeln!(std::io::stderr(), "fatal: task {name} panicked (this is a bug); aborting"));
    std::process::abort()
}

impl fmt::Debug for SupervisedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisedTask").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
