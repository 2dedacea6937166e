//! Helper threads that run blocking disk operations for async tasks.
//!
//! A pool has a bounded queue and up to `max_threads` threads, which start on demand. A full queue suspends the calling
//! task, but never blocks its thread.

use std::collections::VecDeque;
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::fs::{FlockOperation, flock};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::task;
use crate::limits;

type Job = Box<dyn FnOnce() + Send>;

/// The thread pools of one disk. The threads exit when this value is dropped.
pub(super) struct ThreadPools {
    /// The pool for reads that miss the page cache.
    pub(super) readers: Pool,
    /// The pool for durable writes that run in the background.
    pub(super) syncers: Pool,
    pub(super) writes: Arc<InFlightWrites>,
}

/// Counts in-flight durable writes, including those whose futures were dropped.
#[derive(Debug, Default)]
pub(super) struct InFlightWrites {
    state: Mutex<InFlightState>,
    idle: Condvar,
}

#[derive(Debug, Default)]
struct InFlightState {
    count: usize,
    /// The locks to release when `count` reaches zero.
    locks: Vec<LockedFile>,
}

pub(super) struct InFlightGuard(Arc<InFlightWrites>);

impl InFlightWrites {
    pub(super) fn begin(self: &Arc<Self>) -> InFlightGuard {
        self.state().count += 1;
        InFlightGuard(Arc::clone(self))
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.state().count
    }

    /// Releases `lock` once no write is in flight. A disk can hang forever, so this waits at most `LOCK_RELEASE_WAIT`.
    /// After that it returns, and the last write to finish releases the lock.
    pub(super) fn unlock_when_idle(&self, lock: File) {
        let lock = LockedFile(lock);
        let is_any = |now: &mut InFlightState| now.count > 0;
        let waited = self.idle.wait_timeout_while(self.state(), limits::LOCK_RELEASE_WAIT, is_any);
        let (mut now, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if now.count > 0 {
            now.locks.push(lock);
        }
    }

    fn state(&self) -> MutexGuard<'_, InFlightState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file that is explicitly unlocked on drop. Closing is not enough, because a newly forked child process shares the
/// descriptor and would keep the lock.
#[derive(Debug)]
struct LockedFile(File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If unlocking fails, the lock is still released when the file's last descriptor is closed.
        flock(&self.0, FlockOperation::Unlock).unwrap_or_default();
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut now = self.0.state();
        now.count -= 1;
        if now.count == 0 {
            now.locks.clear();
            self.0.idle.notify_all();
        }
    }
}

impl ThreadPools {
    pub(super) fn new(read_threads: usize) -> Self {
        Self {
            readers: Pool::new("reader", read_threads, limits::READ_QUEUE),
            syncers: Pool::new("sync", limits::SYNC_THREADS, limits::SYNC_QUEUE),
            writes: Arc::default(),
        }
    }
}

pub(super) struct Pool {
    shared: Arc<PoolState>,
    name: &'static str,
    max_threads: usize,
}

struct PoolState {
    /// The free slots in the queue.
    room: Semaphore,
    queue: Mutex<Queue>,
    wake: Condvar,
}

/// A pool's pending jobs and thread counts. Invariants: `idle <= threads <= max_threads`, and the queued jobs plus the
/// free slots in `PoolState::room` equal the queue's capacity.
#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
    is_closed: bool,
}

impl Pool {
    fn new(name: &'static str, max_threads: usize, queue_len: usize) -> Self {
        let shared = PoolState {
            room: Semaphore::new(queue_len),
            queue: Mutex::default(),
            wake: Condvar::new(),
        };
        Self { shared: Arc::new(shared), name, max_threads: max_threads.max(1) }
    }

    /// Runs `work` on a pool thread. If the future is dropped before `work` starts, it is skipped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let place = self.shared.room.acquire().await.expect("the semaphore is never closed");
        self.submit(place, work).await.expect("a job replies unless it panics")
    }

    /// Reserves a queue slot for [`Pool::submit`], or returns `None` if the queue is full.
    pub(super) fn try_reserve(&self) -> Option<SemaphorePermit<'_>> {
        self.shared.room.try_acquire().ok()
    }

    /// Queues `work` and returns a receiver for its result. The work is skipped if the receiver is dropped before it
    /// starts. If it panics, the channel closes without a result.
    pub(super) fn submit<T: Send + 'static>(
        &self,
        place: SemaphorePermit<'_>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        place.forget(); // given back by the helper that takes the job
        let (reply, answer) = oneshot::channel();
        self.push(Box::new(move || {
            // Skip the work if the caller has dropped the receiver.
            if !reply.is_closed() {
                drop(reply.send(work()));
            }
        }));
        answer
    }

    fn push(&self, job: Job) {
        let mut queue = self.shared.queue();
        queue.jobs.push_back(job);
        if queue.jobs.len() <= queue.idle {
            drop(queue); // unlock first, because the woken thread needs the lock
            self.shared.wake.notify_one();
            return;
        }
        if queue.threads == self.max_threads {
            return; // all threads are busy, and check the queue before they sleep
        }
        let index = queue.threads;
        queue.threads += 1;
        drop(queue);
        self.start_worker(index);
    }

    fn start_worker(&self, index: usize) {
        let shared = Arc::clone(&self.shared);
        let started = thread::Builder::new()
            .name(format!("{}-{index}", self.name))
            .spawn(move || run_worker(&shared));
        if started.is_err() {
            let mut queue = self.shared.queue();
            queue.threads -= 1;
            let alone = queue.threads == 0;
            drop(queue);
            if alone {
                // No thread could be spawned, so run the jobs here. That delays this thread's other tasks, but is
                // correct.
                while self.shared.run_next() {}
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.shared.wake.notify_all();
    }
}

impl PoolState {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the next queued job. Returns `false` if the queue is empty.
    fn run_next(&self) -> bool {
        let job = self.queue().jobs.pop_front();
        let Some(job) = job else { return false };
        self.room.add_permits(1);
        // Catch panics to keep the thread alive. The job's submitter sees a panic as a closed result channel.
        drop(catch_unwind(AssertUnwindSafe(job)));
        true
    }
}

fn run_worker(shared: &PoolState) {
    task::mark_dedicated();
    loop {
        while shared.run_next() {}
        let mut queue = shared.queue();
        while queue.jobs.is_empty() {
            if queue.is_closed {
                return;
            }
            queue.idle += 1;
            queue = shared.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::task::JoinSet;

    use super::*;

    const QUEUE_LEN: usize = 256;

    fn pool(max_threads: usize) -> Pool {
        Pool::new("helper", max_threads, QUEUE_LEN)
    }

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().build().unwrap()
    }

    #[test]
    fn all_jobs_complete_when_they_outnumber_the_queue_slots() {
        let pool = Arc::new(pool(3));
        let total = runtime().block_on(async {
            let mut tasks = JoinSet::new();
            for number in 0..QUEUE_LEN * 3 {
                let pool = Arc::clone(&pool);
                tasks.spawn(async move { pool.run(move || number).await });
            }
            tasks.join_all().await.into_iter().sum::<usize>()
        });
        let count = QUEUE_LEN * 3;
        assert_eq!(total, count * (count - 1) / 2);
        assert_eq!(pool.shared.room.available_permits(), QUEUE_LEN);
        assert!(pool.shared.queue().threads <= 3);
    }

    #[test]
    fn full_job_queue_suspends_the_calling_task_without_blocking_its_thread() {
        let pool = Arc::new(pool(1));
        let (release, blocked) = mpsc::sync_channel::<()>(1);
        runtime().block_on(async {
            let mut tasks = JoinSet::new();
            let first = Arc::clone(&pool);
            tasks.spawn(async move { first.run(move || blocked.recv().unwrap()).await });
            for _ in 0..QUEUE_LEN + 10 {
                let pool = Arc::clone(&pool);
                tasks.spawn(async move { pool.run(|| ()).await });
            }
            // Wait until the queue is full. If a full queue blocked this thread, the test would deadlock here, because
            // this thread releases the first job.
            while pool.shared.room.available_permits() > 0 {
                tokio::task::yield_now().await;
            }
            release.send(()).unwrap();
            tasks.join_all().await;
        });
    }

    #[test]
    fn a_panicking_job_does_not_affect_later_jobs() {
        let pool = pool(1);
        let place = || pool.try_reserve().unwrap();
        runtime().block_on(async {
            assert!(pool.submit(place(), || panic!("on purpose")).await.is_err());
            assert_eq!(pool.submit(place(), || 1).await, Ok(1));
        });
        assert_eq!(pool.shared.room.available_permits(), QUEUE_LEN);
    }

    #[test]
    fn a_queued_job_is_skipped_if_its_future_is_dropped() {
        let pool = pool(1);
        let (release, blocked) = mpsc::sync_channel::<()>(1);
        let (ran, has_run) = mpsc::sync_channel::<&str>(4);
        runtime().block_on(async {
            let mut jam = Box::pin(pool.run(move || blocked.recv().unwrap()));
            let noted = ran.clone();
            let mut unwanted = Box::pin(pool.run(move || noted.send("unwanted").unwrap()));
            tokio::select! {
                biased; // each is polled once, so that both are queued
                () = &mut jam => unreachable!("nobody released it"),
                () = &mut unwanted => unreachable!("the only reader is busy"),
                () = async {} => {}
            }
            drop(unwanted);
            release.send(()).unwrap();
            jam.await;
            pool.run(move || ran.send("wanted").unwrap()).await;
        });
        assert_eq!(has_run.iter().collect::<Vec<_>>(), ["wanted"]);
    }
}
