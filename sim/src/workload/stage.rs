//! State shared by the clients of a run: the checkers, the trace, the time and the current phase.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use super::judge::World;
use crate::lane::everything::fleet::Fleet;
use crate::oracle::erased::Words;
use crate::oracle::mandates::Mandates;
use crate::oracle::rights::Rights;
use crate::oracle::sharing::History;
use crate::roles::table::Form;
use crate::trace::{Actor, Trace};
use crate::violation::{Checked, Violation, require};

/// How far a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Phase {
    /// Things go wrong.
    Faults,
    /// Everything is healthy since this millisecond: whatever is asked must be answered.
    Quiet(u64),
}

/// What all clients share.
#[derive(Debug)]
pub struct Stage {
    /// The checkers.
    pub world: World,
    /// The server machines.
    pub fleet: Fleet,
    /// The model of the users.
    pub rights: Rights,
    /// The model of the shared users.
    pub sharing: RefCell<History>,
    /// The requests that may erase, trim or restore events.
    pub mandates: RefCell<Mandates>,
    /// The words of the erasures of this era that have reported no pending node.
    pub purged: RefCell<Words>,
    /// The user and password of the trusted clients, if the servers require a login.
    pub login: Option<(String, String)>,
    /// For each restore or recovery so far, the number of events that each partition kept.
    pub eras: RefCell<Vec<BTreeMap<u16, u64>>>,
    /// The commands, subcommands and options that were sent.
    pub sent: RefCell<BTreeSet<Form>>,
    /// What the roles have counted.
    pub counts: RefCell<BTreeMap<&'static str, u64>>,
    /// Clients and roles that may still use a connection.
    pub active: Cell<usize>,
    /// What happened.
    pub trace: RefCell<Trace>,
    /// How far the run is.
    pub phase: Cell<Phase>,
    /// Clients that have steps left.
    pub busy: Cell<usize>,
    /// Appends that were answered.
    pub acks: Cell<u64>,
    /// Events that subscriptions brought.
    pub pushes: Cell<u64>,
    /// Where the last append of each client to each partition begins.
    last_appends: RefCell<BTreeMap<(usize, u16), u64>>,
    /// What each client does, for the report of a hang.
    pub doing: RefCell<Vec<String>>,
    violation: RefCell<Option<(Violation, u64)>>,
}

impl Stage {
    /// A run that begins with `clients` clients.
    pub fn new(world: World, fleet: Fleet, trace: Trace, clients: usize) -> Self {
        Self {
            world,
            login: fleet.spec.settings.login.clone(),
            fleet,
            rights: Rights::default(),
            sharing: RefCell::default(),
            mandates: RefCell::default(),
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
            doing: RefCell::new(vec![String::new(); clients]),
            violation: RefCell::new(None),
        }
    }

    /// The next append of `client` to `partition` was answered: it must lie behind those that were sent before it.
    ///
    /// # Errors
    /// If it does not.
    pub fn in_order(&self, (client, partition): (usize, u16), first: u64) -> Checked {
        let before = self.last_appends.borrow_mut().insert((client, partition), first);
        require(before.is_none_or(|before| before < first), "version-lin", "order", || {
            format!("partition {partition}: an append got {first}, an earlier one {before:?}")
        })
    }

    /// One above the first event that `client` appended last to `partition`, of those whose answers it has read.
    pub fn own_end(&self, (client, partition): (usize, u16)) -> u64 {
        self.last_appends.borrow().get(&(client, partition)).map_or(0, |first| first + 1)
    }

    /// The number of restores and recoveries so far. Each starts a new history, and ends all connections.
    pub fn era(&self) -> usize {
        self.eras.borrow().len()
    }

    /// Starts a new era with the restored or recovered log on `machine`.
    ///
    /// # Errors
    /// If that log contradicts what clients have seen.
    pub fn begin_era(&self, machine: usize) -> Checked {
        self.world.restart_on(machine)?;
        self.purged.take();
        self.last_appends.borrow_mut().clear();
        self.eras.borrow_mut().push(self.world.ghost.borrow().progress().sequences().clone());
        Ok(())
    }

    /// Adds one to a figure of the run's report.
    pub fn count(&self, name: &'static str) {
        *self.counts.borrow_mut().entry(name).or_default() += 1;
    }

    /// Whether faults are over.
    pub fn is_quiet(&self) -> bool {
        matches!(self.phase.get(), Phase::Quiet(_))
    }

    /// Notes what a client did.
    pub fn note(&self, client: usize, kind: &str, fields: &[(&str, u64)]) {
        let who = Actor::Client(u8::try_from(client).unwrap_or(u8::MAX));
        self.trace.borrow_mut().record(now_us(), who, kind, fields);
    }

    /// Reports a broken promise; the first one counts.
    pub fn report(&self, violation: Violation, t_us: u64) {
        self.violation.borrow_mut().get_or_insert((violation, t_us));
    }

    /// The first broken promise, and when it was noticed.
    pub fn violation(&self) -> Option<(Violation, u64)> {
        self.violation.borrow().clone()
    }

    /// Says what a client does now.
    pub fn does(&self, client: usize, what: impl FnOnce() -> String) {
        if let Some(doing) = self.doing.borrow_mut().get_mut(client) {
            *doing = what();
        }
    }
}

/// Time since the run began, on a host.
pub fn now_us() -> u64 {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// The same in milliseconds.
pub fn now_ms() -> u64 {
    now_us() / 1_000
}

/// Waits on a host.
#[expect(
    clippy::disallowed_methods,
    reason = "clients live in the time of their host, not in a product's"
)]
pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// What `body` gives within `ms`.
pub async fn within_ms<T>(ms: u64, body: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased; // a result that is there counts
        done = body => Some(done),
        () = sleep_ms(ms) => None,
    }
}
