//! The simulated spawner. It suspends tasks while their host is paused or down, injects seeded yields and stalls, and
//! counts tasks by role.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use super::clock::sim_sleep;
use super::config::TaskCleanup;
use super::entropy::stream_seed;
use super::host::HostState;
use super::jitter::{HoldPoint, Jitter};
use super::num::mix_seed;
use crate::{Fut, Prng, Spawner, Task, TaskControl, TaskName};

thread_local! {
    static LAST_POLLED: Cell<(u64, Duration)> = const { Cell::new((0, Duration::ZERO)) };
    static CURRENT_ROLE: Cell<&'static str> = const { Cell::new("") };
}

/// Returns the role of the task that is being polled, which is empty outside of tasks.
pub(crate) fn current_role() -> &'static str {
    CURRENT_ROLE.get()
}

/// Returns the host number and the simulated time of this thread's latest task poll, for labelling log lines.
pub fn last_polled() -> (u64, Duration) {
    LAST_POLLED.get()
}

/// The numbers of running and started tasks for one task role, such as `writer`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskCount {
    /// The number of tasks that have not finished.
    pub live: u64,
    /// The number of tasks started since the host was created.
    pub started: u64,
}

#[derive(Debug, Default)]
pub(crate) struct TaskTable {
    counts: BTreeMap<&'static str, TaskCount>,
    live: BTreeMap<u64, AbortHandle>,
    /// The tasks' futures, if the host has one runtime per boot; see [`TaskTable::take_futures`].
    bodies: BTreeMap<u64, FutureSlot>,
    /// The pending stall of each role: the number of polls before it begins, and the time at which it ends.
    stalls: BTreeMap<&'static str, (u64, Duration)>,
    pub(crate) jitter: Option<Jitter>,
    next: u64,
}

/// A shared slot that holds a task's future until it finishes.
#[derive(Clone)]
struct FutureSlot(Arc<Mutex<Option<Fut<'static, ()>>>>);

impl std::fmt::Debug for FutureSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FutureSlot")
    }
}

impl FutureSlot {
    fn slot(&self) -> MutexGuard<'_, Option<Fut<'static, ()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TaskTable {
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, TaskCount> {
        self.counts.clone()
    }

    pub(crate) fn arm_stall(&mut self, role: usize, polls: u64, until: Duration) {
        if let Some(role) = self.counts.keys().nth(role % self.counts.len().max(1)) {
            self.stalls.insert(role, (polls, until));
        }
    }

    /// Counts a poll of a task of `role`, and returns the end of the stall that it triggers, if any.
    fn count_down_stall(&mut self, role: &str) -> Option<Duration> {
        let (polls, _) = self.stalls.get_mut(role)?;
        if *polls > 0 {
            *polls -= 1;
            return None;
        }
        self.stalls.remove(role).map(|(_, until)| until)
    }

    /// Takes the futures of all unfinished tasks, in the order in which they started. The caller drops them, because a
    /// runtime would do so in a nondeterministic order and their destructors may send messages.
    pub(crate) fn take_futures(&mut self) -> Vec<Fut<'static, ()>> {
        std::mem::take(&mut self.bodies).values().filter_map(|body| body.slot().take()).collect()
    }

    /// Returns the abort handles of all unfinished tasks, in spawn order.
    pub(crate) fn handles(&self) -> Vec<AbortHandle> {
        self.live.values().cloned().collect()
    }
}

impl HostState {
    /// Returns the wait of a task that jitter holds now.
    pub(crate) fn hold(&self, point: HoldPoint, name: &'static str) -> Option<Fut<'static, ()>> {
        self.tasks().jitter.as_ref()?;
        let now_ns = self.clock.sim_ns();
        let wait = self.tasks().jitter.as_mut()?.draw(point, name, Duration::from_nanos(now_ns))?;
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        self.probe.record(now_ns / 1_000, "task.held", &[(name, wait_ms)]);
        Some(Box::pin(sim_sleep(wait)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GateState {
    Open,
    Paused,
    Dead,
}

/// Prevents the tasks of one boot from being polled while the host is paused or down.
#[derive(Debug)]
pub(crate) struct PollGate(Mutex<(GateState, Vec<Waker>)>);

impl PollGate {
    pub(crate) fn open() -> Self {
        Self(Mutex::new((GateState::Open, Vec::new())))
    }

    fn state(&self) -> MutexGuard<'_, (GateState, Vec<Waker>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn pause(&self) {
        let mut state = self.state();
        if state.0 == GateState::Open {
            state.0 = GateState::Paused;
        }
    }

    pub(crate) fn resume(&self) {
        let held = {
            let mut state = self.state();
            if state.0 == GateState::Paused {
                state.0 = GateState::Open;
            }
            std::mem::take(&mut state.1)
        };
        for waker in held {
            waker.wake();
        }
    }

    pub(crate) fn close(&self) {
        let held = {
            let mut state = self.state();
            state.0 = GateState::Dead;
            std::mem::take(&mut state.1)
        };
        drop(held);
    }

    fn is_dead(&self) -> bool {
        self.state().0 == GateState::Dead
    }

    /// Returns whether a task may be polled now. If the host is paused, the task is woken when it resumes.
    fn can_poll(&self, cx: &Context<'_>) -> bool {
        let mut state = self.state();
        match state.0 {
            GateState::Open => true,
            GateState::Paused => {
                state.1.push(cx.waker().clone());
                false
            }
            GateState::Dead => false,
        }
    }
}

/// Spawner of one boot. Its tasks run on the runtime that is current where they are spawned.
pub(crate) struct SimSpawner {
    host: Arc<HostState>,
    gate: Arc<PollGate>,
    boot: u64,
}

impl SimSpawner {
    pub(crate) fn new(host: Arc<HostState>, gate: Arc<PollGate>, boot: u64) -> Self {
        Self { host, gate, boot }
    }

    fn start(&self, name: TaskName, body: Fut<'static, ()>, stall_one_in: u32) -> Task {
        let body = FutureSlot(Arc::new(Mutex::new(Some(body))));
        let number = {
            let mut tasks = self.host.tasks();
            let count = tasks.counts.entry(name.role).or_default();
            count.started += 1;
            count.live += 1;
            tasks.next += 1;
            let number = tasks.next;
            if self.host.config.dead_tasks == TaskCleanup::Hold {
                tasks.bodies.insert(number, body.clone());
            }
            number
        };
        let ended = CancellationToken::new();
        let root = mix_seed(self.host.root, self.boot);
        let gated = GatedTask {
            gate: Arc::clone(&self.gate),
            body,
            prng: Prng::new(mix_seed(stream_seed(root, name.role, name.key), number)),
            yield_one_in: self.host.config.yields.one_in(self.host.root),
            stall_one_in,
            stall: None,
            point: HoldPoint::Start,
            end: FinishGuard {
                host: Arc::clone(&self.host),
                gate: Arc::clone(&self.gate),
                name,
                number,
                ended: ended.clone(),
            },
        };
        let abort = spawn_on_current(gated);
        if self.host.is_running(self.boot) {
            self.host.tasks().live.insert(number, abort.clone());
        } else if self.host.config.dead_tasks == TaskCleanup::Abort {
            abort.abort();
        }
        Task::new(Arc::new(SimTaskControl { abort, ended }))
    }
}

#[expect(clippy::disallowed_methods, reason = "this implements the simulated spawner")]
fn spawn_on_current(body: GatedTask) -> AbortHandle {
    tokio::spawn(body).abort_handle()
}

impl Spawner for SimSpawner {
    fn spawn(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        self.start(name, body, 0)
    }

    fn dedicated(&self, name: TaskName, body: Fut<'static, ()>) -> Task {
        self.start(name, body, self.host.config.dedicated_stall_one_in)
    }

    fn syncs_share_thread(&self) -> bool {
        self.host.config.syncs_share_thread
    }

    fn worker_count(&self) -> usize {
        if self.syncs_share_thread() { 1 } else { 4 }
    }
}

struct SimTaskControl {
    abort: AbortHandle,
    ended: CancellationToken,
}

impl TaskControl for SimTaskControl {
    fn cancel(&self) {
        self.abort.abort();
    }

    fn is_finished(&self) -> bool {
        self.ended.is_cancelled()
    }

    fn finished(&self) -> Fut<'_, ()> {
        Box::pin(self.ended.cancelled())
    }
}

/// Wraps a task's future to apply the host's `PollGate`, and to inject yields and stalls.
struct GatedTask {
    gate: Arc<PollGate>,
    body: FutureSlot,
    prng: Prng,
    yield_one_in: u32,
    stall_one_in: u32,
    stall: Option<Fut<'static, ()>>,
    point: HoldPoint,
    /// Marks the task as finished on drop. It is the last field, so that the task's future is dropped first.
    end: FinishGuard,
}

impl GatedTask {
    /// Returns whether this poll is skipped because of an injected stall or yield.
    fn should_skip_poll(&mut self, cx: &mut Context<'_>) -> bool {
        let FinishGuard { host, name, .. } = &self.end;
        let due = host.tasks().count_down_stall(name.role);
        if let Some(until) = due
            && let now_ns = host.clock.sim_ns()
            && let Some(left) = until.checked_sub(Duration::from_nanos(now_ns))
        {
            host.probe.record(now_ns / 1_000, "task.stalled", &[(name.role, name.key)]);
            self.stall = Some(Box::pin(sim_sleep(left)));
        }
        let point = std::mem::replace(&mut self.point, HoldPoint::Poll);
        if self.stall.is_none() {
            self.stall = host.hold(point, name.role);
        }
        if self.stall.is_none()
            && self.stall_one_in > 1
            && self.prng.chance(1, u64::from(self.stall_one_in))
        {
            let duration = Duration::from_millis(self.prng.between(1, 50));
            self.stall = Some(Box::pin(sim_sleep(duration)));
        }
        if let Some(stall) = &mut self.stall {
            if stall.as_mut().poll(cx).is_pending() {
                return true;
            }
            self.stall = None;
        }
        if self.yield_one_in > 1 && self.prng.chance(1, u64::from(self.yield_one_in)) {
            cx.waker().wake_by_ref();
            return true;
        }
        false
    }
}

impl Future for GatedTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if !self.gate.can_poll(cx) || self.should_skip_poll(cx) {
            return Poll::Pending;
        }
        let host = &self.end.host;
        LAST_POLLED.set((host.config.host, Duration::from_nanos(host.clock.sim_ns())));
        CURRENT_ROLE.set(self.end.name.role);
        let polled = catch_unwind(AssertUnwindSafe(|| match self.body.slot().as_mut() {
            Some(body) => body.as_mut().poll(cx),
            None => Poll::Pending, // `take_futures` has removed the future after a crash
        }));
        CURRENT_ROLE.set("");
        match polled {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(())) => {
                let ended = self.body.slot().take();
                drop(ended);
                Poll::Ready(())
            }
            Err(payload) => {
                self.end.host.record_panic(self.end.name, payload.as_ref());
                // The panic shuts the boot's runtime down. A destructor that wakes a task during that shutdown panics
                // too, which can abort the process, so leave the futures for `take_futures`.
                if self.end.host.config.dead_tasks == TaskCleanup::Hold {
                    self.gate.close();
                }
                resume_unwind(payload)
            }
        }
    }
}

/// A guard that marks a task as finished on drop, whether it completed, panicked or was cancelled.
struct FinishGuard {
    host: Arc<HostState>,
    gate: Arc<PollGate>,
    name: TaskName,
    number: u64,
    ended: CancellationToken,
}

impl Drop for FinishGuard {
    fn drop(&mut self) {
        // After a crash, leave the future for `take_futures`, so that tasks are dropped in the order in which they
        // started.
        let is_dead = self.gate.is_dead();
        let left = {
            let mut tasks = self.host.tasks();
            if let Some(count) = tasks.counts.get_mut(self.name.role) {
                count.live = count.live.saturating_sub(1);
            }
            let body = if is_dead { None } else { tasks.bodies.remove(&self.number) };
            (tasks.live.remove(&self.number), body)
        };
        drop(left);
        self.ended.cancel();
    }
}
