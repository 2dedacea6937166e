//! Runs one simulation of membership changes, including each boot of its machines.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb::{ExpectedVersion, NewEvent, PartitionId, ReadRange, StreamId, Transaction};
use sierradb_cluster::{BootstrapMode, JoinError, Node, NodeOptions, StartError};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;
use uuid::Uuid;

use super::convergence::ClusterView;
use super::links::LinkState;
use super::operator::{FailureStage, Operator, now_ms};
use super::scenario::Scenario;
use crate::campaign::Outcome;
use crate::lane::consensus::{DIR, Observations, SCRUB_INTERVAL, run_clients, supervise_node};
use crate::lane::everything::Options;
use crate::lane::replica::{self, ClusterHooks, NodeEnv};
use crate::oracle::members::{MemberHistory, machine_of};
use crate::oracle::syncs;
use crate::violation::{CheckResult, Violation, require};

/// Interval between polls of the disks and of each node's view of the cluster membership.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of events that a sole founding node stores as a standalone server before it forms a cluster, unless a
/// fault interrupts it.
const STANDALONE_EVENTS: u64 = 40;

/// State shared by all machines of a run.
pub(super) struct MembershipRun {
    pub(super) scenario: Scenario,
    pub(super) observed: RefCell<Observations>,
    pub(super) operator: RefCell<Operator>,
    /// Each running node's latest view of the cluster membership.
    pub(super) views: RefCell<BTreeMap<NodeId, ClusterView>>,
    /// All nodes that any node has ever listed as cluster members.
    known: RefCell<BTreeSet<NodeId>>,
    /// The nodes that have ever run as members.
    started: RefCell<BTreeSet<NodeId>>,
    /// The simulated time at which the membership checker last read the disks.
    checked_ms: Cell<u64>,
    boots: Cell<u64>,
    machines: RefCell<Vec<SimHost>>,
}

/// Runs a simulation of membership changes.
pub(in crate::lane) fn run(scenario: Scenario, options: &Options) -> Outcome {
    let spec = scenario.spec.with_options(options);
    let course = MembershipRun {
        scenario,
        observed: RefCell::default(),
        operator: RefCell::default(),
        views: RefCell::default(),
        known: RefCell::default(),
        started: RefCell::default(),
        checked_ms: Cell::new(0),
        boots: Cell::new(0),
        machines: RefCell::default(),
    };
    let outcome = replica::run(
        &spec,
        &course,
        |env| course.run_boot(env),
        |all| {
            course.check_final_state(all)?;
            all.iter().try_for_each(syncs::check_unfinished)
        },
    );
    course.observed.into_inner().into_outcome(outcome)
}

impl ClusterHooks for MembershipRun {
    fn has_failed(&self) -> bool {
        self.observed.has_failed()
    }

    fn leader(&self) -> Option<usize> {
        self.observed.leader()
    }

    fn transfer_leadership(&self, to: usize) {
        self.observed.transfer_leadership(to);
    }

    fn inject_bit_rot(&self, number: usize, machine: &SimHost, back: u64, byte: u64, bit: u8) {
        if self.is_redundant(&self.machines.borrow()) {
            self.observed.borrow_mut().members.iter_mut().for_each(|it| it.faulty = Some(number));
            self.observed.inject_bit_rot(number, machine, back, byte, bit);
        }
    }

    fn last_commit(&self) -> Option<Duration> {
        self.observed.last_commit()
    }

    fn is_idle(&self) -> bool {
        self.require_converged().is_ok()
    }
}

/// A guard that removes a node's entry from `MembershipRun::views` when the node stops or crashes, except at the end of the
/// simulation.
struct ViewGuard<'a>(&'a MembershipRun, &'a NodeEnv);

impl Drop for ViewGuard<'_> {
    fn drop(&mut self) {
        if !self.1.rest.is_cancelled() {
            self.0.views.borrow_mut().remove(&self.1.link.local());
        }
    }
}

impl MembershipRun {
    /// Returns whether every bucket would currently survive the loss of one disk.
    pub(super) fn is_redundant(&self, machines: &[SimHost]) -> bool {
        self.check_disks(machines);
        // A cluster that only one founder knows of would be lost with its disk. It cannot have stored an event yet.
        self.started.borrow().len() > 1
            && self.observed.borrow().members.as_ref().is_some_and(MemberHistory::is_redundant)
    }

    /// Returns whether `node` was once a member but is no longer in any running node's view.
    pub(super) fn has_left_all_views(&self, node: NodeId) -> bool {
        let lacks = |view: &ClusterView| !view.states.contains_key(&node) && view.states.len() > 1;
        let views = self.views.borrow();
        self.known.borrow().contains(&node) && views.len() > 2 && views.values().all(lacks)
    }

    pub(super) fn check_disks(&self, machines: &[SimHost]) {
        let looked = self.observed.borrow_mut().members.as_mut().map(|it| it.check_disks(machines));
        self.record_result(looked.unwrap_or(Ok(())));
    }

    fn record_result(&self, checked: CheckResult) {
        if let Err(violation) = checked {
            self.observed.borrow_mut().violation.get_or_insert(violation);
        }
    }

    async fn run_boot(&self, env: NodeEnv) {
        let life = self.boots.replace(self.boots.get() + 1);
        self.machines.replace(env.machines.clone());
        self.advance_failure(&env);
        let restart = async {
            while !self.is_restart_due(&env) {
                env.io.sleep(POLL_INTERVAL).await;
            }
            env.stop.cancel();
            std::future::pending().await
        };
        tokio::select! {
            biased; // `restart` never completes
            () = restart => {}
            () = self.serve(&env, life) => {}
        }
    }

    async fn serve(&self, env: &NodeEnv, life: u64) {
        let links = Arc::default();
        let errors =
            || env.machines.iter().filter_map(|it| it.fault_counts().remove("eio")).sum::<u64>();
        let errors_before = errors();
        let node = match env.stop.run_until_cancelled(self.start_node(env, &links, life)).await {
            None => return,
            Some(Ok(node)) => node,
            Some(Err(StartError::Join(
                JoinError::Removed { .. } | JoinError::NothingToReplace { .. },
            ))) => {
                return env.stop.cancelled().await;
            }
            Some(Err(_)) if errors() > errors_before => return,
            Some(Err(error)) => {
                let violation = Violation::new("recovery", "no-start", error.to_string());
                return self.record_result(Err(violation));
            }
        };
        self.record_start(env);
        self.init_members(&node);
        node.database().set_scrub_pace(SCRUB_INTERVAL, u64::MAX);
        let (sizes, observed) = (&self.scenario.sizes, &self.observed);
        let followed: Vec<Cell<u64>> = (0..sizes.partitions).map(|_| Cell::new(0)).collect();
        let followers =
            (0..).zip(&followed).map(|(it, next)| self.follow_partition(env, &node, it, next));
        let work = async {
            run_clients(env, &node, sizes, observed, self.scenario.spec.seed, life).await;
            std::future::pending().await
        };
        let seen = ViewGuard(self, env);
        tokio::select! {
                    biased; // check for shutdown first
                    () = env.stop.cancelled() => {}
                    () = node.wait_until_removed() => self.record_result(self.check_removed(env)),
                    () = supervise_node(env, &node, sizes, observed) => {}
                    () = self.poll_membership(env, &node, &followed) => {}
                    broken = self.run_operator(env, &node) => self.record_result(broken),
                    broken = futures_util::future::try_join_all(followers) => self.record_result(broken.map(drop)),
        () = self.force_lost_change(env, &node, &links) => {}
                    () = work => {}
                }
        drop(seen);
        node.close().await;
    }

    /// Waits until the machine's startup mode is known, then starts its node.
    async fn start_node(
        &self,
        env: &NodeEnv,
        links: &Arc<LinkState>,
        life: u64,
    ) -> Result<Node, StartError> {
        let (own, Scenario { sizes, founders, .. }) = (env.link.local(), &self.scenario);
        let is_member =
            Node::stored_membership(&env.io, Path::new(DIR)).await?.is_some_and(|it| it.is_member);
        let beginning = loop {
            match self.start_mode(own, is_member) {
                Some(beginning) => break beginning,
                None => env.io.sleep(POLL_INTERVAL).await,
            }
        };
        if *founders == 1 && own == NodeId(1) && life == 0 {
            self.serve_standalone(env).await?;
        }
        let defaults = NodeOptions::new(DIR.into(), sizes.database_options(), beginning);
        let options = NodeOptions { replace_after: self.scenario.replace_after, ..defaults };
        Node::start(env.io.clone(), Self::link(env, links), options).await
    }

    /// Returns how node `own` should start (alone, as one of several founders, or by joining), or `None` if it must not
    /// start now.
    fn start_mode(&self, own: NodeId, is_member: bool) -> Option<BootstrapMode> {
        let (Scenario { sizes, founders, spec, .. }, operator) =
            (&self.scenario, self.operator.borrow());
        let fate = (self.victim() == Some(own)).then_some(&operator.failure_stage);
        let (is_founder, factor) = (own.0 <= (*founders).into(), sizes.factor);
        let welcome = match fate {
            Some(FailureStage::Dead) => return None,
            _ if is_founder && *founders > 1 => {
                let cluster = u128::from(spec.seed) << 64;
                return Some(BootstrapMode::Together { nodes: *founders, factor, cluster });
            }
            Some(FailureStage::Emptied(_)) if !is_member => operator.replacement.as_ref(),
            _ if is_member || is_founder => return Some(BootstrapMode::Alone { factor }),
            _ => operator.welcomes.get(&own).map(|(_, welcome)| welcome),
        };
        welcome.cloned().map(Box::new).map(BootstrapMode::Joining)
    }

    /// Stores events in a standalone database before it becomes a cluster node.
    async fn serve_standalone(&self, env: &NodeEnv) -> Result<(), StartError> {
        let options = self.scenario.sizes.database_options();
        let database = Engine::open_with(env.io.clone(), Path::new(DIR), options).await?;
        let append = async |number: u64| {
            let event_id = Uuid::from_u64_pair(0xa1 << 32, number);
            let key = Uuid::from_u64_pair(number, number << 46);
            let event = NewEvent {
                event_id,
                stream_id: StreamId::new(format!("alone-{number}")).expect("a valid id"),
                stream_version: ExpectedVersion::Empty,
                event_name: "Happened".to_owned(),
                timestamp: 1,
                payload: vec![7; usize::try_from(self.scenario.sizes.payload_bytes.1).unwrap_or(0)],
                metadata: Vec::new(),
            };
            self.observed.borrow_mut().submitted.insert(event_id.as_u128());
            let transaction = Transaction::new(key, key, vec![event]).expect("a valid transaction");
            if let Ok(result) = database.append_events(transaction).await {
                let place = (result.partition_id.get(), result.first_partition_sequence);
                self.observed.borrow_mut().acked.insert(event_id.as_u128(), place);
            }
        };
        futures_util::future::join_all((0..STANDALONE_EVENTS).map(&append)).await;
        database.close().await;
        Ok(())
    }

    fn init_members(&self, node: &Node) {
        let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0.into()).collect();
        self.observed.borrow_mut().members.get_or_insert_with(|| {
            let first = node.cluster_spec().initial_placement().into_iter().map(ids).collect();
            let mut members = MemberHistory::new(DIR, first);
            members.undisturbed =
                self.scenario.is_undisturbed.then(|| self.scenario.sizes.factor.into());
            members
        });
    }

    /// Periodically records the node's view of the cluster, and checks the membership state stored on all disks. Never
    /// returns.
    async fn poll_membership(&self, env: &NodeEnv, node: &Node, followed: &[Cell<u64>]) {
        self.started.borrow_mut().insert(node.id());
        loop {
            let view = ClusterView::from_node(node, followed.iter().map(Cell::get).collect());
            self.known.borrow_mut().extend(view.states.keys());
            self.views.borrow_mut().insert(node.id(), view);
            let now_ms = now_ms(env);
            if u128::from(now_ms - self.checked_ms.get()) >= POLL_INTERVAL.as_millis() {
                self.checked_ms.set(now_ms);
                self.check_disks(&env.machines);
            }
            env.io.sleep(POLL_INTERVAL).await;
        }
    }

    /// Follows a partition from its beginning, as a subscription does, even if its bucket moves to other nodes.
    async fn follow_partition(
        &self,
        env: &NodeEnv,
        node: &Node,
        number: u16,
        next: &Cell<u64>,
    ) -> CheckResult {
        let (partition, database) = (PartitionId::new(number), node.database());
        let Ok(watch) = database.watch(partition) else { return Ok(()) };
        let _remote = node.watch_partitions(std::iter::once(partition));
        loop {
            env.io.sleep(5 * POLL_INTERVAL).await;
            let end = watch.past(next.get()).await;
            let (is_here, range) =
                (database.is_caught_up(partition), ReadRange::from(next.get(), 1_000_000));
            let batch = match database.read_partition(partition, range).await {
                Ok(batch) if is_here => batch,
                _ => match node.read_partition(partition, range).await {
                    Ok(batch) => batch,
                    Err(_) => continue,
                },
            };
            for event in &batch.events {
                require(event.partition_sequence == next.get(), "gapless", "followed", || {
                    let (found, expected) = (event.partition_sequence, next.get());
                    format!("partition {number}: {found} instead of {expected}")
                })?;
                let id = event.event_id.as_u128();
                self.observed.borrow_mut().record_position((number, next.get()), id)?;
                next.set(next.get() + 1);
            }
            require(batch.has_more || next.get() >= end, "read-lin", "woken-in-vain", || {
                format!("partition {number} was reported to reach {end} but ends at {}", next.get())
            })?;
        }
    }

    /// Checks that a node that has learned of its removal is not a voter in any bucket.
    fn check_removed(&self, env: &NodeEnv) -> CheckResult {
        self.check_disks(&env.machines);
        let (observed, own) = (self.observed.borrow(), machine_of(env.link.local().0.into()));
        let Some(members) = observed.members.as_ref().filter(|it| it.faulty != Some(own)) else {
            return Ok(());
        };
        (0..self.scenario.sizes.buckets).try_for_each(|bucket| {
            let latest = members.latest(bucket);
            let has_no_vote = latest.voters.iter().all(|id| machine_of(*id) != own);
            require(has_no_vote, "members", "forgotten-early", || {
                format!("machine {own} was removed but votes in bucket {bucket}: {latest:x?}")
            })
        })
    }
}
