//! The definition and the model of the consumer group that one actor's workers and operator share.

use std::cell::{Cell, RefCell};

use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, EGroup};

use super::changes::Seek;
use super::pick;
use crate::nemesis::act::Act;
use crate::oracle::group::GroupModel;
use crate::roles::{Seat, words};

/// Filter arguments for `EGROUP CREATE`. They match events written by the ordinary clients and the `find` role.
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
    /// Whether `EGROUP CREATE` has succeeded since the last restore or recovery.
    pub(super) exists: Cell<bool>,
    pub(super) model: RefCell<GroupModel>,
    /// The `SEEK` that the model does not reflect yet.
    pub(super) seek: RefCell<Option<Seek>>,
    /// Whether an `UPDATE` with an unknown outcome may still take effect.
    pub(super) has_lost_update: Cell<bool>,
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
            seek: RefCell::default(),
            has_lost_update: Cell::new(false),
            era: Cell::new(0),
            consumers: Cell::new(0),
        }
    }

    /// Returns a consumer name that has not been used before.
    pub(super) fn new_consumer(&self) -> String {
        format!("w{}", self.consumers.replace(self.consumers.get() + 1))
    }

    /// Updates the model if a restore or recovery has happened since the last call. Returns the current era (number of
    /// restores and recoveries so far).
    pub(super) fn follow_era(&self) -> usize {
        let era = self.seat.stage.era();
        if self.era.replace(era) == era {
            return era;
        }
        self.model.borrow_mut().begin_era();
        // If `CREATE` was not acknowledged before the restore or recovery, abandon the group, because its start
        // position is unknown.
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

    /// Discards the group's definition, so that the next `EGROUP CREATE` uses new random arguments.
    pub(super) fn forget(&self) {
        self.arguments.take();
        self.exists.set(false);
    }

    /// Returns the `EGROUP CREATE` arguments, which this method generates at random on first use.
    pub(super) fn arguments(&self, draw: &mut Prng) -> String {
        if self.arguments.borrow().is_empty() {
            self.define(draw, false);
        }
        self.arguments.borrow().clone()
    }

    /// Draws the arguments of `EGROUP CREATE`. With `is_latest`, they include `FROM LATEST`.
    pub(super) fn define(&self, draw: &mut Prng, is_latest: bool) {
        let world = &self.seat.stage.world;
        let floor = |partition| world.ledger.borrow().sequence_floor(partition);
        let (from, starts): (_, Vec<u64>) = match draw.below(4) {
            kind if kind == 0 || is_latest => {
                ("LATEST".to_owned(), (0..world.partitions).map(floor).collect())
            }
            1 => (format!("MAP 0={} DEFAULT 0", floor(0)), vec![floor(0)]),
            2 => ("TIME 0".to_owned(), Vec::new()),
            _ => ("0".to_owned(), Vec::new()),
        };
        let (lease_ms, tries) =
            (pick(draw, &[400, 400, 1_000, 2_500]), pick(draw, &["", "", " TRIES 1", " TRIES 2"]));
        // An append time from a clock that has jumped ahead would delay an event beyond the end of the run.
        let has_jumps = self
            .seat
            .spec()
            .nemesis
            .iter()
            .any(|it| matches!(it.act, Act::ClockJump { .. } | Act::ClockFreeze { .. }));
        let mut arguments = format!("FROM {from} LEASE {lease_ms}{tries}{}", pick(draw, &FILTERS));
        arguments += pick(draw, &["", "", "", "", " LANES 2", " LANES 3"]);
        arguments.extend(draw.chance(1, 5).then_some(" REVISIT 1000"));
        arguments.extend((draw.chance(1, 4) && !has_jumps).then_some(" DELAY 900"));
        let mut model = match AnyCommand::from_args(&words(&format!("EGROUP CREATE g {arguments}")))
        {
            Ok(AnyCommand::EGroup(EGroup::Create(create))) => GroupModel::new(&create),
            other => unreachable!("{arguments} is {other:?}"),
        };
        model.starts = (0..).zip(starts).map(|(partition, it)| (partition, (it, it))).collect();
        self.model.replace(model);
        self.arguments.replace(arguments);
    }

    /// Records a successful `EGROUP CREATE`. For a group created `FROM LATEST`, also records each partition's current
    /// end as the highest possible start position.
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
