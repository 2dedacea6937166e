//! The group that the clients of one actor share: its definition and its model.

use std::cell::{Cell, RefCell};

use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, EGroup};

use super::pick;
use crate::oracle::group::GroupModel;
use crate::roles::{Seat, words};

/// Filters over the events of the other clients and of the role `find`.
const FILTERS: [&str; 7] = [
    "",
    "",
    " NOPAYLOAD",
    " PREFIX k0- PREFIX k1-",
    " NAME Event0 SINCE 1",
    " PREFIX k0- OR NAME Event1",
    " TAG a OR PREFIX k NAME Event0",
];

pub(super) struct Group<'a> {
    pub(super) seat: &'a Seat,
    pub(super) name: RefCell<String>,
    /// The arguments of `EGROUP CREATE` after the group name. Empty until they are generated on first use.
    arguments: RefCell<String>,
    /// Whether a `CREATE` has succeeded in this era.
    pub(super) exists: Cell<bool>,
    pub(super) model: RefCell<GroupModel>,
    era: Cell<usize>,
    consumers: Cell<u32>,
}

impl<'a> Group<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self {
            seat,
            name: format!("work{}", seat.number).into(),
            arguments: RefCell::default(),
            exists: Cell::new(false),
            model: RefCell::default(),
            era: Cell::new(0),
            consumers: Cell::new(0),
        }
    }

    /// A consumer name that was never used.
    pub(super) fn new_consumer(&self) -> String {
        format!("w{}", self.consumers.replace(self.consumers.get() + 1))
    }

    /// Updates the model after a restore or recovery, and returns the current era.
    pub(super) fn follow_era(&self) -> usize {
        let era = self.seat.stage.era();
        if self.era.replace(era) == era {
            return era;
        }
        self.model.borrow_mut().begin_era();
        // Abandon a group whose `CREATE` went unanswered in the previous era, because its start position is unknown.
        if !self.exists.replace(false) {
            self.abandon();
        }
        era
    }

    /// Stops using the current group, and switches to a new group name.
    pub(super) fn abandon(&self) {
        self.name.borrow_mut().push('x');
        self.forget();
    }

    /// Discards the definition, so that the next `CREATE` draws a new one.
    pub(super) fn forget(&self) {
        self.arguments.take();
        self.exists.set(false);
    }

    /// The arguments of `CREATE`, which are drawn at the first call.
    pub(super) fn arguments(&self, draw: &mut Prng) -> String {
        if self.arguments.borrow().is_empty() {
            self.define(draw);
        }
        self.arguments.borrow().clone()
    }

    fn define(&self, draw: &mut Prng) {
        let world = &self.seat.stage.world;
        let floor = |partition| world.ledger.borrow().sequence_floor(partition);
        let (from, starts): (_, Vec<u64>) = match draw.below(4) {
            0 => ("LATEST".to_owned(), (0..world.partitions).map(floor).collect()),
            1 => (format!("MAP 0={} DEFAULT 0", floor(0)), vec![floor(0)]),
            _ => ("0".to_owned(), Vec::new()),
        };
        let (lease_ms, tries) =
            (pick(draw, &[400, 400, 1_000, 2_500]), pick(draw, &["", "", " TRIES 1", " TRIES 2"]));
        let arguments = format!("FROM {from} LEASE {lease_ms}{tries}{}", pick(draw, &FILTERS));
        let mut model = GroupModel::default();
        (model.lease_ms, model.has_tries) = (lease_ms, !tries.is_empty());
        model.starts = (0..).zip(starts).map(|(partition, it)| (partition, (it, it))).collect();
        match AnyCommand::from_args(&words(&format!("EGROUP CREATE g {arguments}"))) {
            Ok(AnyCommand::EGroup(EGroup::Create(create))) => model.wanted.filter = create.filter,
            other => unreachable!("{arguments} is {other:?}"),
        }
        self.model.replace(model);
        self.arguments.replace(arguments);
    }

    /// Records a successful `CREATE`. The current ends of the partitions are an upper bound for a start at `LATEST`.
    pub(super) fn created(&self) {
        if self.exists.replace(true) {
            return;
        }
        let ghost = self.seat.stage.world.ghost.borrow();
        self.model.borrow_mut().held_from = Some(ghost.progress().sequences().clone());
        self.model.borrow_mut().earlier_rules = self.seat.stage.mandates.borrow().rule_prefixes();
        if !self.arguments.borrow().contains("LATEST") {
            return;
        }
        for (partition, (_, highest)) in &mut self.model.borrow_mut().starts {
            *highest = (*highest).max(ghost.ids_of(*partition, None).len() as u64);
        }
    }
}
