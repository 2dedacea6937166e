//! State shared by the clients of a run: the checkers, the trace, the time and the current phase.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::time::Duration;

use super::checks::Oracle;
use crate::campaign::panic_text;
use crate::lane::everything::fleet::Fleet;
use crate::oracle::acl::AclModel;
use crate::oracle::erased::Markers;
use crate::oracle::removal_permits::RemovalPermits;
use crate::oracle::shared_users::History;
use crate::roles::command_table::CommandForm;
use crate::trace::{Actor, Trace};
use crate::violation::{CheckResult, Violation, require};

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Phase {
    /// Faults are being injected.
    Faults,
    /// The faults have ended. From this time in milliseconds, every request must get a reply.
    Quiet(u64),
}

/// State shared by all clients and roles.
#[derive(Debug)]
pub struct RunContext {
    /// The models and checkers that validate appends and reads.
    pub world: Oracle,
    /// The server machines.
    pub fleet: Fleet,
    /// The model of each node's local users and their permissions.
    pub acl: AclModel,
    /// The model of the shared users.
    pub sharing: RefCell<History>,
    /// The requests that may erase, trim or restore events.
    pub permits: RefCell<RemovalPermits>,
    /// The marker strings in the content of events that all nodes have erased. They must not appear in any file.
    /// Cleared by a restore or recovery.
    pub purged: RefCell<Markers>,
    /// The user name and password that clients with full permissions log in with, if the servers require a login.
    pub login: Option<(String, String)>,
    /// For each restore or recovery so far, the number of events that each partition kept.
    pub eras: RefCell<Vec<BTreeMap<u16, u64>>>,
    /// The commands, subcommands and options that were sent.
    pub sent: RefCell<BTreeSet<CommandForm>>,
    /// Counters reported by the roles.
    pub counts: RefCell<BTreeMap<&'static str, u64>>,
    /// The number of clients and roles that may still use a connection.
    pub active: Cell<usize>,
    /// The trace of the run.
    pub trace: RefCell<Trace>,
    /// The current phase.
    pub phase: Cell<Phase>,
    /// The number of clients that still have steps to run.
    pub busy: Cell<usize>,
    /// Number of acknowledged appends.
    pub acks: Cell<u64>,
    /// Number of events delivered by subscriptions.
    pub pushes: Cell<u64>,
    /// The first sequence of each client's last append to each partition.
    last_appends: RefCell<BTreeMap<(usize, u16), u64>>,
    /// Each client's current activity, reported if the run hangs.
    pub activities: RefCell<Vec<String>>,
    violation: RefCell<Option<(Violation, u64)>>,
}

impl RunContext {
    /// Creates the shared state for a run with `clients` clients.
    pub fn new(world: Oracle, fleet: Fleet, trace: Trace, clients: usize) -> Self {
        Self {
            world,
            login: fleet.spec.settings.login.clone(),
            fleet,
            acl: AclModel::default(),
            sharing: RefCell::default(),
            permits: RefCell::default(),
            purged: RefCell::default(),
            eras: RefCell::default(),
            sent: RefCell::default(),
            counts: RefCell::default(),
            active: Cell::new(clients),
            trace: RefCell::new(trace),
            phase: Cell::new(Phase::Faults),
            busy: Cell::new(clients),
            acks: Cell::new(0),
            pushes: Cell::new(0),
            last_appends: RefCell::default(),
            activities: RefCell::new(vec![String::new(); clients]),
            violation: RefCell::new(None),
        }
    }

    /// Records that an append of `client` to `partition` was acknowledged at sequence `first`.
    ///
    /// # Errors
    /// Fails if `first` is not above the sequence of the client's previous append to that partition.
    pub fn check_append_order(&self, client: usize, partition: u16, first: u64) -> CheckResult {
        let before = self.last_appends.borrow_mut().insert((client, partition), first);
        require(before.is_none_or(|before| before < first), "version-lin", "order", || {
            format!("partition {partition}: an append got {first}, an earlier one {before:?}")
        })
    }

    /// Runs `check` on the reply to an append that was sent when [`Self::client_acked_end`] was `acked_end`. The append
    /// need not follow those that its client has had acknowledged on other connections since then.
    ///
    /// # Errors
    /// Fails if `check` does.
    pub fn check_concurrent_append(
        &self,
        key: (usize, u16),
        acked_end: u64,
        check: impl FnOnce() -> CheckResult,
    ) -> CheckResult {
        let newest = self.last_appends.borrow_mut().remove(&key);
        let earlier = newest.min(acked_end.checked_sub(1));
        self.last_appends.borrow_mut().extend(earlier.map(|it| (key, it)));
        let checked = check();
        let mut last = self.last_appends.borrow_mut();
        let newest = newest.max(last.get(&key).copied());
        last.extend(newest.map(|it| (key, it)));
        checked
    }

    /// Returns one more than the first sequence of the client's last acknowledged append to `partition`, or 0.
    pub fn client_acked_end(&self, client: usize, partition: u16) -> u64 {
        self.last_appends.borrow().get(&(client, partition)).map_or(0, |first| first + 1)
    }

    /// Returns the current era: the number of restores and recoveries so far. Each of them replaces the event history
    /// and invalidates all connections.
    pub fn era(&self) -> usize {
        self.eras.borrow().len()
    }

    /// Switches the model to the restored or recovered log on `machine`, and increments the count that `era` returns.
    ///
    /// # Errors
    /// Fails if that log contradicts earlier replies to clients.
    pub fn begin_era(&self, machine: usize) -> CheckResult {
        self.world.restart_on(machine)?;
        self.purged.take();
        self.last_appends.borrow_mut().clear();
        let ends = self.world.disk_log.borrow().next_positions().sequences().clone();
        self.eras.borrow_mut().push(ends);
        Ok(())
    }

    /// Increments a counter in the run's report.
    pub fn count(&self, name: &'static str) {
        *self.counts.borrow_mut().entry(name).or_default() += 1;
    }

    /// Whether faults are over.
    pub fn faults_ended(&self) -> bool {
        matches!(self.phase.get(), Phase::Quiet(_))
    }

    /// Records a client's action in the trace.
    pub fn trace_event(&self, client: usize, kind: &str, fields: &[(&str, u64)]) {
        let who = Actor::Client(u8::try_from(client).unwrap_or(u8::MAX));
        self.trace.borrow_mut().record(now_us(), who, kind, fields);
    }

    /// Reports a violation. Only the first one is kept.
    pub fn report_violation(&self, violation: Violation, t_us: u64) {
        self.violation.borrow_mut().get_or_insert((violation, t_us));
    }

    /// Wraps the main task of a turmoil host, and reports its panic before tokio replaces the message with its own.
    pub fn report_panics<F: Future<Output = turmoil::Result>>(
        self: &Rc<Self>,
        task: F,
    ) -> impl Future<Output = turmoil::Result> + use<F> {
        let (ctx, mut task) = (Rc::clone(self), Box::pin(task));
        poll_fn(move |cx| {
            catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(cx))).unwrap_or_else(|payload| {
                let violation = Violation::new("panic", "server", panic_text(payload.as_ref()));
                ctx.report_violation(violation, now_us());
                resume_unwind(payload)
            })
        })
    }

    /// Returns the first violation and its detection time.
    pub fn violation(&self) -> Option<(Violation, u64)> {
        self.violation.borrow().clone()
    }

    /// Records a client's current activity.
    pub fn set_activity(&self, client: usize, what: impl FnOnce() -> String) {
        if let Some(doing) = self.activities.borrow_mut().get_mut(client) {
            *doing = what();
        }
    }
}

/// Returns the simulated microseconds since the run began. Must be called on a simulated host.
pub fn now_us() -> u64 {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the simulated milliseconds since the run began.
pub fn now_ms() -> u64 {
    now_us() / 1_000
}

/// Sleeps in the simulated time of the current host.
#[expect(clippy::disallowed_methods, reason = "clients use their host's clock, not an `Io`")]
pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Returns the output of `body`, or `None` if it takes longer than `ms`.
pub async fn timeout_after<T>(ms: u64, body: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased; // a ready result wins over the timeout
        done = body => Some(done),
        () = sleep_ms(ms) => None,
    }
}
