//! A compute thread for CPU-bound jobs, used when all other tasks share one thread.
//!
//! Offloading a job costs two context switches. It pays off if the job takes several times as long as these switches
//! and other tasks are waiting for the shared thread. If the compute thread's queue is full, a job runs on the caller's
//! thread, so that both threads are used. A job that never yields always waits for the compute thread.

use std::future::Future;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinError, JoinHandle};

use crate::Fut;

/// The number of jobs that the compute thread accepts at once. The queued ones keep it busy while the shared thread
/// serves its sockets.
const MAX_JOBS: usize = 8;

/// A lazily started compute thread, which takes CPU-bound jobs off the shared runtime thread.
#[derive(Debug, Default)]
pub(super) struct ComputeThread {
    /// The compute thread's runtime, or `None` if the thread could not be spawned.
    runtime: OnceLock<Option<Runtime>>,
    in_flight: Arc<AtomicUsize>,
}

impl ComputeThread {
    /// Runs `body` on the compute thread if a job slot is free, or else on the thread that polls the returned future.
    pub(super) fn offload_or_run(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        let Some(place) = JobSlot::try_acquire(&self.in_flight) else { return body };
        self.offload(Box::pin(async move {
            body.await;
            drop(place);
        }))
    }

    /// Runs `body` on the compute thread, even if all job slots are in use.
    pub(super) fn offload(&self, body: Fut<'static, ()>) -> Fut<'static, ()> {
        match self.runtime.get_or_init(start_runtime) {
            Some(runtime) => Box::pin(OffloadedJob(runtime.spawn(body))),
            None => body,
        }
    }
}

impl Drop for ComputeThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take().flatten() {
            runtime.shutdown_background(); // an ordinary drop would wait, and panic inside a runtime
        }
    }
}

fn start_runtime() -> Option<Runtime> {
    Builder::new_multi_thread().worker_threads(1).thread_name("scans").enable_time().build().ok()
}

struct JobSlot(Arc<AtomicUsize>);

impl JobSlot {
    fn try_acquire(under_way: &Arc<AtomicUsize>) -> Option<Self> {
        // `Relaxed` is enough, because the job counter does not synchronize any other memory.
        let before = under_way.fetch_add(1, Ordering::Relaxed);
        let place = Self(Arc::clone(under_way));
        (before < MAX_JOBS).then_some(place)
    }
}

impl Drop for JobSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A future that waits for a job on the compute thread and propagates its panic. Dropping the future aborts the job.
struct OffloadedJob(JoinHandle<()>);

impl Future for OffloadedJob {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.0).poll(context).map(|ended| {
            if let Some(panic) = ended.err().and_then(|error| JoinError::try_into_panic(error).ok())
            {
                resume_unwind(panic);
            }
        })
    }
}

impl Drop for OffloadedJob {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Mutex;
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn block_on<T>(body: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(body)
    }

    fn thread_name() -> Option<String> {
        std::thread::current().name().map(str::to_owned)
    }

    /// Runs one job and returns the name of the thread that ran it.
    async fn thread_of_work(beside: &ComputeThread) -> Option<String> {
        let name = Arc::new(Mutex::new(None));
        let told = Arc::clone(&name);
        beside.offload_or_run(Box::pin(async move { *told.lock().unwrap() = thread_name() })).await;
        name.lock().unwrap().clone()
    }

    #[test]
    fn jobs_run_on_the_compute_thread_unless_its_queue_is_full() {
        let beside = ComputeThread::default();
        assert_eq!(block_on(thread_of_work(&beside)), Some("scans".to_owned()));
        let (go, wait) = sync_channel::<()>(0);
        let first = beside.offload_or_run(Box::pin(async move { wait.recv().unwrap() }));
        let queued =
            Vec::from_iter((1..MAX_JOBS).map(|_| beside.offload_or_run(Box::pin(async {}))));
        assert_eq!(block_on(thread_of_work(&beside)), thread_name(), "all places are taken");
        let name = Arc::new(Mutex::new(None));
        let told = Arc::clone(&name);
        let third = beside.offload(Box::pin(async move { *told.lock().unwrap() = thread_name() }));
        go.send(()).unwrap();
        block_on(async {
            third.await;
            first.await;
            for job in queued {
                job.await;
            }
        });
        assert_eq!(name.lock().unwrap().as_deref(), Some("scans"), "it has waited");
        assert_eq!(block_on(thread_of_work(&beside)), Some("scans".to_owned()));
    }

    #[test]
    fn panicking_job_propagates_the_panic_to_the_caller_and_frees_its_queue_slot() {
        let beside = ComputeThread::default();
        for _ in 0..=MAX_JOBS {
            let panics = || block_on(beside.offload_or_run(Box::pin(async { panic!("no event") })));
            let panic = catch_unwind(AssertUnwindSafe(panics)).unwrap_err();
            assert_eq!(panic.downcast_ref(), Some(&"no event"));
        }
        assert_eq!(block_on(thread_of_work(&beside)), Some("scans".to_owned()));
    }

    #[test]
    fn dropping_the_future_aborts_the_job() {
        let beside = ComputeThread::default();
        for _ in 0..=MAX_JOBS {
            drop(beside.offload_or_run(Box::pin(std::future::pending())));
        }
        // Aborting is asynchronous, so wait until the compute thread has dropped the jobs.
        while beside.in_flight.load(Ordering::Relaxed) > 0 {
            std::thread::yield_now();
        }
    }
}
