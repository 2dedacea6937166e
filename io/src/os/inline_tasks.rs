//! Runs tasks that fsync on the shared thread while the disk is fast, and on their own threads while it is slow.
//!
//! With few cores, a fast sync takes less time than handing it to another thread and back. Such a task may therefore
//! block the runtime's only thread for one sync, and offloads longer work with [`crate::File::begin_durable_write`]. A
//! slow disk would stall connections that do not need it, so each task then moves to its own thread until the disk has
//! been fast for a while. The disk's speed is judged by the duration of each poll of these tasks, called a *turn*.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::os::task::{SharedRuntime, allow_blocking, spawn_thread};
use crate::{Fut, TaskName};

/// A task poll that lasts at least this long is considered slow. Compared with such a poll, switching to another thread
/// costs almost nothing.
const SLOW_POLL: Duration = Duration::from_millis(2);

/// The disk is considered slow once the time spent in recent slow polls adds up to this threshold.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_millis(250);

/// The time accumulated in slow polls decays by `1 / DECAY_DIVISOR` of the elapsed time. As long as slow polls use less than
/// this fraction of the time, the disk is considered fast, so occasional preemption is not mistaken for a slow disk.
const DECAY_DIVISOR: u32 = 4;

/// A slow disk counts as fast again after this many fast polls, which is a few seconds under load.
const RECOVERY_POLLS: u32 = 10_000;

/// A slow poll undoes this many fast ones for each millisecond. It does not restart the count, because on a busy machine
/// some polls are always preempted.
const POLLS_PER_SLOW_MS: u32 = 10;

/// How often the number of polls for a recovery doubles, so that a disk with frequent stalls does not switch every second.
const MAX_DOUBLINGS: u32 = 6;

/// Tracks whether the disk is slow, based on how long it takes to poll the tasks that call fsync.
#[derive(Debug, Default)]
pub(super) struct SlowDiskDetector {
    is_slow: AtomicBool,
    history: Mutex<PollHistory>,
}

#[derive(Debug, Default)]
struct PollHistory {
    /// The total duration of recent slow polls. It decreases over time at the rate set by `DECAY_DIVISOR`.
    slow_time: Duration,
    /// The time at which the last poll ended.
    ended: Option<Instant>,
    /// The number of fast polls still needed before a slow disk counts as fast again.
    polls_left: u32,
    /// How often the disk has counted as fast again, up to `MAX_DOUBLINGS`.
    recoveries: u32,
}

impl SlowDiskDetector {
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed) // a stale value only delays a move by one poll
    }

    /// Records a poll of duration `turn`, and returns whether the disk now counts as slow.
    fn record_poll(&self, begun: Instant, turn: Duration) -> bool {
        let was_slow = self.is_slow();
        let mut turns = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        let passed =
            turns.ended.map_or(Duration::ZERO, |ended| begun.saturating_duration_since(ended));
        turns.ended = Some(begun + turn);
        let is_slow = turns.record_poll(passed + turn, turn);
        drop(turns);
        if is_slow == was_slow {
            return is_slow;
        }
        self.is_slow.store(is_slow, Ordering::Relaxed);
        if is_slow {
            tracing::warn!(
                turn_us = u64::try_from(turn.as_micros()).unwrap_or(u64::MAX),
                "disk syncs are slow; each log writer now runs on its own thread. No data is affected, but append latency may be high"
            );
        } else {
            tracing::info!("disk syncs are fast again; log writers share a thread");
        }
        is_slow
    }
}

impl PollHistory {
    /// Records a poll that lasted `turn`, and returns whether the disk is now considered slow. `passed` is the time
    /// between the end of the previous poll and the end of this poll.
    fn record_poll(&mut self, passed: Duration, turn: Duration) -> bool {
        let is_slow = turn >= SLOW_POLL;
        let needed = RECOVERY_POLLS << self.recoveries;
        if self.polls_left > 0 {
            let undone = turn.as_millis() * u128::from(POLLS_PER_SLOW_MS);
            let raised = u32::try_from(undone + u128::from(self.polls_left)).unwrap_or(needed);
            self.polls_left = if is_slow { raised.min(needed) } else { self.polls_left - 1 };
            self.recoveries =
                (self.recoveries + u32::from(self.polls_left == 0)).min(MAX_DOUBLINGS);
            return self.polls_left > 0;
        }
        self.slow_time = self.slow_time.saturating_sub(passed / DECAY_DIVISOR);
        if is_slow {
            self.slow_time += turn;
        }
        if self.slow_time < SLOW_DISK_THRESHOLD {
            return false;
        }
        *self = Self { slow_time: Duration::ZERO, polls_left: needed, ..*self };
        true
    }
}

/// A task that calls fsync and currently runs on the shared runtime.
pub(super) struct InlineTask {
    pub(super) name: TaskName,
    /// The task's future, or `None` once it has finished or moved to its own thread.
    pub(super) body: Option<Fut<'static, ()>>,
    pub(super) detector: Arc<SlowDiskDetector>,
    pub(super) runtime: Arc<SharedRuntime>,
}

impl InlineTask {
    /// Starts or resumes the task on the shared runtime.
    pub(super) fn start(self) {
        let home = Arc::clone(&self.runtime);
        home.handle().spawn(self);
    }

    /// Moves the task to its own thread until the disk is fast again.
    fn move_to_thread(&mut self) {
        let Some(body) = self.body.take() else { return };
        let (name, detector, runtime) =
            (self.name, Arc::clone(&self.detector), Arc::clone(&self.runtime));
        let away = DedicatedTask { body: Some(body), detector: Arc::clone(&detector) };
        let stay = async move {
            if let Some(body) = away.await {
                Self { name, body: Some(body), detector, runtime }.start();
            }
        };
        spawn_thread(name, Box::pin(stay));
    }
}

impl Future for InlineTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.detector.is_slow() {
            let Some(body) = &mut self.body else { return Poll::Ready(()) };
            let begun = Instant::now();
            if allow_blocking(|| body.as_mut().poll(context)).is_ready() {
                self.body = None;
                return Poll::Ready(());
            }
            if !self.detector.record_poll(begun, begun.elapsed()) {
                return Poll::Pending;
            }
        }
        // Move this task to its own thread even if another task detected the slow disk, because its next poll would be
        // just as slow. The first poll on the new thread registers a new waker, so no wake-up is lost.
        self.move_to_thread();
        Poll::Ready(())
    }
}

/// A task that calls fsync and currently runs on its own thread. Resolves to the task's future if the task should move
/// back to the shared runtime, or to `None` if the task has finished.
struct DedicatedTask {
    body: Option<Fut<'static, ()>>,
    detector: Arc<SlowDiskDetector>,
}

impl Future for DedicatedTask {
    type Output = Option<Fut<'static, ()>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let begun = Instant::now();
        if body.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        if self.detector.record_poll(begun, begun.elapsed()) {
            return Poll::Pending;
        }
        Poll::Ready(self.body.take()) // the next poll on the shared runtime registers a new waker
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Io;
    use crate::os::{OsOptions, Syncs, is_dedicated};

    const FAST: Duration = Duration::from_micros(200);

    /// Returns whether the disk counts as slow after back-to-back polls of the given durations.
    fn slow_after(turns: &[Duration]) -> bool {
        let pace = SlowDiskDetector::default();
        let mut begun = Instant::now();
        let mut is_slow = false;
        for turn in turns {
            is_slow = pace.record_poll(begun, *turn);
            assert_eq!(is_slow, pace.is_slow());
            begun += *turn;
        }
        is_slow
    }

    #[test]
    fn occasional_slow_polls_do_not_mark_the_disk_as_slow() {
        let slow = 2 * SLOW_POLL;
        let rest = 3 * slow; // slow polls take a quarter of the time
        let turns = |rest: Duration| [slow, rest / 8].repeat(1_000);
        let seldom = |rest: Duration| {
            turns(rest)
                .chunks(2)
                .flat_map(|pair| [vec![pair[0]], vec![pair[1]; 8]].concat())
                .collect::<Vec<_>>()
        };
        assert!(!slow_after(&seldom(rest)));
        assert!(slow_after(&seldom(rest / 3)));
        assert!(slow_after(&vec![SLOW_POLL; 200]));
        assert!(!slow_after(&vec![SLOW_POLL - Duration::from_micros(1); 10_000]));
    }

    #[test]
    fn one_long_stall_marks_the_disk_as_slow() {
        assert!(slow_after(&[2 * SLOW_DISK_THRESHOLD, FAST, FAST]), "not fast again so soon");
        assert!(!slow_after(&[SLOW_DISK_THRESHOLD / 2, FAST]));
    }

    #[test]
    fn slow_disk_flag_is_cleared_after_many_fast_polls() {
        let calm = usize::try_from(RECOVERY_POLLS).unwrap();
        let turns = |fast: usize| [vec![2 * SLOW_DISK_THRESHOLD], vec![FAST; fast]].concat();
        assert!(slow_after(&turns(calm - 1)));
        assert!(!slow_after(&turns(calm)));
        let mixed =
            |fast| [turns(0), [vec![FAST; fast], vec![SLOW_POLL]].concat().repeat(calm)].concat();
        assert!(!slow_after(&mixed(100)), "preempted turns do not keep the disk slow");
        assert!(slow_after(&mixed(10)));
        assert!(slow_after(&[turns(calm), turns(2 * calm - 1)].concat()), "it takes twice as long");
        assert!(!slow_after(&[turns(calm), turns(2 * calm)].concat()));
        let afterwards = [turns(calm), vec![SLOW_DISK_THRESHOLD / 2]].concat();
        assert!(!slow_after(&afterwards), "what was is forgotten");
    }

    #[test]
    fn a_task_returns_to_the_shared_thread_when_the_disk_is_fast_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = OsOptions { syncs: Syncs::AmongTasks, ..OsOptions::default() };
        let io = Io::os_on(runtime.handle().clone(), options);
        let here = std::thread::current().name().map(str::to_owned);
        let calm = usize::try_from(RECOVERY_POLLS).unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let home = here.clone();
        let clock = io.clone();
        let body = Box::pin(async move {
            std::thread::sleep(2 * SLOW_DISK_THRESHOLD);
            tokio::task::yield_now().await;
            // Allow many extra polls: on a busy machine some polls are slow, which delays the return.
            let turns = async {
                for _ in 0..100 * calm {
                    tokio::task::yield_now().await;
                    let thread = std::thread::current().name().map(str::to_owned);
                    let is_home = thread == home;
                    tell.send(thread).unwrap();
                    if is_home {
                        std::thread::sleep(SLOW_DISK_THRESHOLD / 5); // let the task's previous thread exit
                        return tokio::task::yield_now().await;
                    }
                }
            };
            // This timer is created on the task's own thread, and polled again after the task has moved back.
            clock.timeout(Duration::from_secs(3600), turns).await;
        });
        runtime.block_on(async {
            io.spawner().syncing(TaskName { role: "writer", key: 5 }, body).finished().await;
        });
        let threads: Vec<_> = told.iter().collect();
        assert_eq!(threads.first(), Some(&Some("writer-5".to_owned())));
        assert_eq!(threads.last(), Some(&here));
        assert!(threads.len() >= calm, "{} turns are no proof of a fast disk", threads.len());
    }

    /// Runs two tasks in sequence, each with `turns` polls of duration `turn`. Returns the thread name for each poll.
    fn threads_of_turns(turns: usize, turn: Duration) -> Vec<Option<String>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = OsOptions { syncs: Syncs::AmongTasks, ..OsOptions::default() };
        let io = Io::os_on(runtime.handle().clone(), options);
        assert!(io.spawner().syncs_share_thread());
        let (tell, told) = std::sync::mpsc::sync_channel(2 * turns);
        for key in [3, 4] {
            let tell = tell.clone();
            let body = Box::pin(async move {
                for _ in 0..turns {
                    assert!(is_dedicated(), "a turn may wait for the disk");
                    std::thread::sleep(turn);
                    tell.send(std::thread::current().name().map(str::to_owned)).unwrap();
                    tokio::task::yield_now().await;
                }
            });
            runtime.block_on(async {
                io.spawner().syncing(TaskName { role: "writer", key }, body).finished().await;
                assert!(!is_dedicated(), "nobody else may wait on this thread");
            });
        }
        drop(tell);
        told.iter().collect()
    }

    #[test]
    fn tasks_move_to_their_own_threads_only_if_the_disk_is_slow() {
        let here = std::thread::current().name().map(str::to_owned);
        assert_eq!(threads_of_turns(20, Duration::ZERO), vec![here.clone(); 40]);
        let slow = threads_of_turns(3, SLOW_DISK_THRESHOLD.mul_f32(0.7));
        let moved = ["writer-3", "writer-4"].map(|name| Some(name.to_owned()));
        let expected = [vec![here; 2], vec![moved[0].clone(); 1], vec![moved[1].clone(); 3]];
        assert_eq!(slow, expected.concat(), "the second one has no turn on the shared thread");
    }
}
