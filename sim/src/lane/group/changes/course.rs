//! Runs one simulation of membership changes, including each boot of its machines.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sierradb::{
    Database, ExpectedVersion, NewEvent, PartitionId, ReadRange, StreamId, Transaction,
};
use sierradb_cluster::{Beginning, JoinError, Node, NodeOptions, StartError};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;
use uuid::Uuid;

use super::links::LinkState;
use super::operator::{Fate, Operator, now_ms};
use super::rest::View;
use super::story::Story;
use crate::campaign::{Outcome, Tally};
use crate::lane::group::checks::check_marks;
use crate::lane::group::{Book, DIR, SCRUB_INTERVAL, clients, watch};
use crate::lane::replica::{self, Insight, ReplicaSpec, Seat};
use crate::oracle::members::{Members, machine_of};
use crate::oracle::syncs;
use crate::violation::{Checked, Violation, require};

/// Interval between polls of the disks and of each node's view of the cluster membership.
const LOOK: Duration = Duration::from_millis(100);

/// The number of events that a sole founding node stores as a standalone server before it forms a cluster, unless a
/// fault interrupts it.
const EVENTS_ALONE: u64 = 40;

/// State shared by all machines of a run.
pub(super) struct Course {
    pub(super) story: Story,
    pub(super) book: RefCell<Book>,
    pub(super) operator: RefCell<Operator>,
    /// Each running node's latest view of the cluster membership.
    pub(super) views: RefCell<BTreeMap<NodeId, View>>,
    /// All nodes that any node has ever listed as cluster members.
    known: RefCell<BTreeSet<NodeId>>,
    /// The simulated time at which the membership checker last read the disks.
    looked_ms: Cell<u64>,
    lives: Cell<u64>,
    machines: RefCell<Vec<SimHost>>,
}

/// Describes the settings generated from a seed.
pub fn settings(seed: u64) -> String {
    format!("{:?}", Story::draw(seed))
}

/// Runs the simulation of membership changes for `seed`.
pub fn run(seed: u64, mutants: &BTreeSet<String>) -> Outcome {
    let story = Story::draw(seed);
    let spec = ReplicaSpec { mutants: mutants.clone(), ..story.spec.clone() };
    let course = Course {
        story,
        book: RefCell::default(),
        operator: RefCell::default(),
        views: RefCell::default(),
        known: RefCell::default(),
        looked_ms: Cell::new(0),
        lives: Cell::new(0),
        machines: RefCell::default(),
    };
    let outcome = replica::run(
        &spec,
        &course,
        |seat| course.live(seat),
        |all| {
            course.check_rest(all)?;
            all.iter().try_for_each(syncs::check_unfinished)
        },
    );
    let Book { mut counts, members, .. } = course.book.into_inner();
    counts.insert("boots", outcome.boots);
    counts.insert("changes", members.map_or(0, |members| members.count()));
    let result = outcome.result.and_then(|()| check_marks(&outcome.marks, &counts));
    let result = result.map(|()| Tally { counts, marks: outcome.marks, ..Tally::default() });
    Outcome { result, trace_hash: outcome.trace_hash, trace: Vec::new() }
}

impl Insight for Course {
    fn leader(&self) -> Option<usize> {
        self.book.leader()
    }

    fn hand_over(&self, to: usize) {
        self.book.hand_over(to);
    }

    fn rot(&self, number: usize, machine: &SimHost, back: u64, byte: u64, bit: u8) {
        if self.is_redundant(&self.machines.borrow()) {
            self.book.borrow_mut().members.iter_mut().for_each(|it| it.unsound = Some(number));
            self.book.rot(number, machine, back, byte, bit);
        }
    }

    fn is_settled(&self) -> bool {
        self.book.borrow().violation.is_some() || self.require_rest().is_ok()
    }
}

/// A guard that removes a node's entry from `Course::views` when the node stops or crashes, except at the end of the
/// simulation.
struct Seen<'a>(&'a Course, &'a Seat);

impl Drop for Seen<'_> {
    fn drop(&mut self) {
        if !self.1.rest.is_cancelled() {
            self.0.views.borrow_mut().remove(&self.1.link.local());
        }
    }
}

impl Course {
    /// Returns whether every bucket would currently survive the loss of one disk.
    pub(super) fn is_redundant(&self, machines: &[SimHost]) -> bool {
        self.look(machines);
        self.book.borrow().members.as_ref().is_some_and(Members::is_redundant)
    }

    /// Returns whether `node` was once a member but is no longer in any running node's view.
    pub(super) fn is_forgotten(&self, node: NodeId) -> bool {
        let lacks = |view: &View| !view.states.contains_key(&node) && view.states.len() > 1;
        let views = self.views.borrow();
        self.known.borrow().contains(&node) && views.len() > 2 && views.values().all(lacks)
    }

    pub(super) fn look(&self, machines: &[SimHost]) {
        let looked = self.book.borrow_mut().members.as_mut().map(|it| it.look(machines));
        self.note(looked.unwrap_or(Ok(())));
    }

    fn note(&self, checked: Checked) {
        if let Err(violation) = checked {
            self.book.borrow_mut().violation.get_or_insert(violation);
        }
    }

    /// Runs one boot of a machine.
    async fn live(&self, seat: Seat) {
        let life = self.lives.replace(self.lives.get() + 1);
        self.machines.replace(seat.machines.clone());
        self.strike(&seat);
        let restart = async {
            while !self.is_restart_due(&seat) {
                seat.io.sleep(LOOK).await;
            }
            seat.stop.cancel();
            std::future::pending().await
        };
        tokio::select! {
            biased; // `restart` never completes
            () = restart => {}
            () = self.serve(&seat, life) => {}
        }
    }

    async fn serve(&self, seat: &Seat, life: u64) {
        let links = Arc::default();
        let errors =
            || seat.machines.iter().filter_map(|it| it.faults_struck().remove("eio")).sum::<u64>();
        let errors_before = errors();
        let node = match seat.stop.run_until_cancelled(self.start(seat, &links, life)).await {
            None => return,
            Some(Ok(node)) => node,
            Some(Err(StartError::Join(JoinError::Removed { .. } | JoinError::NoPlace { .. }))) => {
                return seat.stop.cancelled().await;
            }
            Some(Err(_)) if errors() > errors_before => return,
            Some(Err(error)) => {
                return self.note(Err(Violation::new("recovery", "no-start", error.to_string())));
            }
        };
        self.started(seat);
        self.know_first_members(&node);
        node.database().set_scrub_pace(SCRUB_INTERVAL, u64::MAX);
        let (sizes, book) = (&self.story.sizes, &self.book);
        let followed: Vec<Cell<u64>> = (0..sizes.partitions).map(|_| Cell::new(0)).collect();
        let followers = (0..).zip(&followed).map(|(it, next)| self.follow(seat, &node, it, next));
        let work = async {
            clients(seat, &node, sizes, book, self.story.spec.seed, life).await;
            std::future::pending().await
        };
        let seen = Seen(self, seat);
        tokio::select! {
                    biased; // check for shutdown first
                    () = seat.stop.cancelled() => {}
                    () = node.removed() => self.note(self.check_removed(seat)),
                    () = watch(seat, &node, sizes, book) => {}
                    () = self.observe(seat, &node, &followed) => {}
                    broken = self.operate(seat, &node) => self.note(broken),
                    broken = futures_util::future::try_join_all(followers) => self.note(broken.map(drop)),
        () = self.lose_change(seat, &node, &links) => {}
        broken = self.use_new_requests(seat, &node, &links) => self.note(broken),
                    () = work => {}
                }
        drop(seen);
        node.close().await;
    }

    /// Waits until the machine's startup mode is known, then starts its node.
    async fn start(
        &self,
        seat: &Seat,
        links: &Arc<LinkState>,
        life: u64,
    ) -> Result<Node, StartError> {
        let (own, Story { sizes, founders, .. }) = (seat.link.local(), &self.story);
        let is_member =
            Node::belonging(&seat.io, Path::new(DIR)).await?.is_some_and(|it| it.is_member);
        let beginning = loop {
            match self.beginning(own, is_member) {
                Some(beginning) => break beginning,
                None => seat.io.sleep(LOOK).await,
            }
        };
        if *founders == 1 && own == NodeId(1) && life == 0 {
            self.serve_alone(seat).await?;
        }
        let options = NodeOptions {
            replace_after: self.story.replace_after,
            ..NodeOptions::new(DIR.into(), sizes.database(), beginning)
        };
        Node::start(seat.io.clone(), self.link(seat, links), options).await
    }

    /// Returns how node `own` should start (alone, as one of several founders, or by joining), or `None` if it must not
    /// start now.
    fn beginning(&self, own: NodeId, is_member: bool) -> Option<Beginning> {
        let (Story { sizes, founders, spec, .. }, operator) = (&self.story, self.operator.borrow());
        let fate = Some(&operator.fate).filter(|_| self.victim() == Some(own));
        let (is_founder, factor) = (own.0 <= (*founders).into(), sizes.factor);
        let welcome = match fate {
            Some(Fate::Dead) => return None,
            _ if is_founder && *founders > 1 => {
                let cluster = u128::from(spec.seed) << 64;
                return Some(Beginning::Together { nodes: *founders, factor, cluster });
            }
            Some(Fate::Emptied(_)) if !is_member => operator.stand_in.as_ref(),
            _ if is_member || is_founder => return Some(Beginning::Alone { factor }),
            _ => operator.welcomes.get(&own).map(|(_, welcome)| welcome),
        };
        welcome.cloned().map(Box::new).map(Beginning::Joining)
    }

    /// Stores events in a standalone database before it becomes a cluster node.
    async fn serve_alone(&self, seat: &Seat) -> Result<(), StartError> {
        let options = self.story.sizes.database();
        let database = Database::open_with(seat.io.clone(), Path::new(DIR), options).await?;
        let append = async |number: u64| {
            let (event_id, key) = (
                Uuid::from_u64_pair(0xa1 << 32, number),
                Uuid::from_u64_pair(number, number << 46),
            );
            let event = NewEvent {
                event_id,
                stream_id: StreamId::new(format!("alone-{number}")).expect("a valid id"),
                stream_version: ExpectedVersion::Empty,
                event_name: "Happened".to_owned(),
                timestamp: 1,
                payload: vec![7; usize::try_from(self.story.sizes.payload_bytes.1).unwrap_or(0)],
                metadata: Vec::new(),
            };
            self.book.borrow_mut().submitted.insert(event_id.as_u128());
            let transaction = Transaction::new(key, key, vec![event]).expect("a valid transaction");
            if let Ok(result) = database.append_events(transaction).await {
                let place = (result.partition_id.get(), result.first_partition_sequence);
                self.book.borrow_mut().acked.insert(event_id.as_u128(), place);
            }
        };
        futures_util::future::join_all((0..EVENTS_ALONE).map(&append)).await;
        database.close().await;
        Ok(())
    }

    fn know_first_members(&self, node: &Node) {
        let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0.into()).collect();
        self.book.borrow_mut().members.get_or_insert_with(|| {
            let first = node.charter().first_holders().into_iter().map(ids).collect();
            let mut members = Members::new(DIR, first);
            members.undisturbed = self.story.is_undisturbed.then(|| self.story.sizes.factor.into());
            members
        });
    }

    /// Periodically records the node's view of the cluster, and checks the membership state stored on all disks. Never
    /// returns.
    async fn observe(&self, seat: &Seat, node: &Node, followed: &[Cell<u64>]) {
        loop {
            let view = View::of(node, followed.iter().map(Cell::get).collect());
            self.known.borrow_mut().extend(view.states.keys());
            self.views.borrow_mut().insert(node.id(), view);
            let now_ms = now_ms(seat);
            if u128::from(now_ms - self.looked_ms.get()) >= LOOK.as_millis() {
                self.looked_ms.set(now_ms);
                self.look(&seat.machines);
            }
            seat.io.sleep(LOOK).await;
        }
    }

    /// Follows a partition from its beginning, as a subscription does, even if its bucket moves to other nodes.
    async fn follow(&self, seat: &Seat, node: &Node, number: u16, next: &Cell<u64>) -> Checked {
        let (partition, database) = (PartitionId::new(number), node.database());
        let Ok(watch) = database.watch(partition) else { return Ok(()) };
        let _remote = node.watch(std::iter::once(partition));
        loop {
            seat.io.sleep(5 * LOOK).await;
            let end = watch.past(next.get()).await;
            let (is_here, range) =
                (database.is_level(partition), ReadRange::from(next.get(), 1_000_000));
            let batch = match database.read_partition(partition, range).await {
                Ok(batch) if is_here => batch,
                _ => match node.read_partition(partition, range).await {
                    Ok(batch) => batch,
                    Err(_) => continue,
                },
            };
            for event in &batch.events {
                require(event.partition_sequence == next.get(), "gapless", "followed", || {
                    format!(
                        "partition {number}: {} instead of {}",
                        event.partition_sequence,
                        next.get()
                    )
                })?;
                self.book.borrow_mut().place((number, next.get()), event.event_id.as_u128())?;
                next.set(next.get() + 1);
            }
            require(batch.has_more || next.get() >= end, "read-lin", "woken-in-vain", || {
                format!("partition {number} was reported to reach {end} but ends at {}", next.get())
            })?;
        }
    }

    /// Checks that a node that has learned of its removal is not a voter in any bucket.
    fn check_removed(&self, seat: &Seat) -> Checked {
        self.look(&seat.machines);
        let (book, own) = (self.book.borrow(), machine_of(seat.link.local().0.into()));
        let Some(members) = book.members.as_ref().filter(|it| it.unsound != Some(own)) else {
            return Ok(());
        };
        (0..self.story.sizes.buckets).try_for_each(|bucket| {
            let latest = members.latest(bucket);
            let has_no_vote = latest.voters.iter().all(|id| machine_of(*id) != own);
            require(has_no_vote, "members", "forgotten-early", || {
                format!("machine {own} was removed but votes in bucket {bucket}: {latest:x?}")
            })
        })
    }
}
