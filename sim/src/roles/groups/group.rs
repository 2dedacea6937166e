//! The definition and the model of the consumer group that one actor's workers and operator share.

use std::cell::{Cell, RefCell};

use sierradb_io::Prng;
use sierradb_protocol::command::{Command, EGroup};

use super::changes::SeekState;
use super::pick;
use crate::nemesis::act::Act;
use crate::oracle::group::GroupModel;
use crate::roles::{ActorEnv, draw_rare, split_args};

/// Filter arguments for `EGROUP CREATE`. They match events written by the ordinary clients and the `find` role.
const FILTERS: [&str; 9] = [
    "",
    "",
    " NOPAYLOAD",
    " PREFIX k0- PREFIX k1-",
    " NAME Event0 SINCE 1",
    " PREFIX k0- OR NAME Event1",
    " PREFIX k0- PREFIX @t1/",
    " PREFIX @t3/k OR PREFIX @t NAME Event0",
    " TAG a OR PREFIX k NAME Event0",
];

pub(super) struct Group<'a> {
    pub(super) env: &'a ActorEnv,
    pub(super) name: RefCell<String>,
    /// The arguments of `EGROUP CREATE` after the group name. Empty until they are generated on first use.
    arguments: RefCell<String>,
    /// Whether `EGROUP CREATE` has succeeded since the last restore or recovery.
    pub(super) exists: Cell<bool>,
    pub(super) model: RefCell<GroupModel>,
    /// The `SEEK` that the model does not reflect yet.
    pub(super) seek: RefCell<Option<SeekState>>,
    /// Whether an `UPDATE` with an unknown outcome may still take effect.
    pub(super) has_lost_update: Cell<bool>,
    /// The earlier names, whose groups the model has lost track of.
    pub(super) abandoned: RefCell<Vec<String>>,
    era: Cell<usize>,
    consumers: Cell<u32>,
}

impl<'a> Group<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self {
            env,
            name: format!("work{}", env.number).into(),
            arguments: RefCell::default(),
            exists: Cell::new(false),
            model: RefCell::default(),
            seek: RefCell::default(),
            has_lost_update: Cell::new(false),
            abandoned: RefCell::default(),
            era: Cell::new(0),
            consumers: Cell::new(0),
        }
    }

    pub(super) fn new_consumer(&self) -> String {
        format!("w{}", self.consumers.replace(self.consumers.get() + 1))
    }

    /// Updates the model if a restore or recovery has happened since the last call. Returns the current era (number of
    /// restores and recoveries so far).
    pub(super) fn sync_era(&self) -> usize {
        let era = self.env.ctx.era();
        if self.era.replace(era) == era {
            return era;
        }
        self.model.borrow_mut().begin_era();
        // If `CREATE` was not acknowledged before the restore or recovery, abandon the group, because its start
        // position is unknown.
        if !self.exists.replace(false) {
            self.switch_to_new_name();
        }
        era
    }

    pub(super) fn switch_to_new_name(&self) {
        self.abandoned.borrow_mut().push(self.name.borrow().clone());
        self.name.borrow_mut().push('x');
        self.clear_definition();
    }

    /// Discards the group's definition, so that the next `EGROUP CREATE` uses new random arguments.
    pub(super) fn clear_definition(&self) {
        self.arguments.take();
        self.exists.set(false);
    }

    /// Returns the `EGROUP CREATE` arguments, which this method generates at random on first use.
    pub(super) fn create_args(&self, rng: &mut Prng) -> String {
        if self.arguments.borrow().is_empty() {
            self.generate_definition(rng, false);
        }
        self.arguments.borrow().clone()
    }

    /// Draws the arguments of `EGROUP CREATE`. With `is_latest`, they include `FROM LATEST`.
    pub(super) fn generate_definition(&self, rng: &mut Prng, is_latest: bool) {
        let world = &self.env.ctx.world;
        let floor = |partition| world.ledger.borrow().sequence_floor(partition);
        let (from, starts): (_, Vec<u64>) = match rng.below(4) {
            kind if kind == 0 || is_latest => {
                ("LATEST".to_owned(), (0..world.partitions).map(floor).collect())
            }
            1 => (format!("MAP 0={} DEFAULT 0", floor(0)), vec![floor(0)]),
            2 => ("TIME 0".to_owned(), Vec::new()),
            _ => ("0".to_owned(), Vec::new()),
        };
        let (lease_ms, tries) =
            (pick(rng, &[400, 400, 1_000, 2_500]), pick(rng, &["", "", " TRIES 1", " TRIES 2"]));
        // An append time from a clock that has jumped ahead would delay an event beyond the end of the run.
        let mut acts = self.env.spec().nemesis.iter();
        let has_jumps =
            acts.any(|it| matches!(it.act, Act::ClockJump { .. } | Act::ClockFreeze { .. }));
        let mut arguments = format!("FROM {from} LEASE {lease_ms}{tries}{}", pick(rng, &FILTERS));
        arguments += pick(rng, &["", "", "", "", " LANES 2", " LANES 3"]);
        arguments.extend(draw_rare(rng, self.env.spec(), 5).then_some(" REVISIT 1000"));
        arguments
            .extend((draw_rare(rng, self.env.spec(), 4) && !has_jumps).then_some(" DELAY 900"));
        self.define(arguments, starts);
    }

    /// Sets the arguments of `EGROUP CREATE`, and the lowest sequence at which the group can start in each partition.
    pub(super) fn define(&self, arguments: String, starts: Vec<u64>) {
        let mut model =
            match Command::from_args(&split_args(&format!("EGROUP CREATE g {arguments}"))) {
                Ok(Command::EGroup(EGroup::Create(create))) => GroupModel::new(&create),
                other => unreachable!("{arguments} is {other:?}"),
            };
        model.starts = (0..).zip(starts).map(|(partition, it)| (partition, (it, it))).collect();
        self.model.replace(model);
        self.arguments.replace(arguments);
    }

    /// Records a successful `EGROUP CREATE`. For a group created `FROM LATEST`, also records each partition's current
    /// end as the highest possible start position.
    pub(super) fn record_created(&self) {
        if self.exists.replace(true) {
            return;
        }
        let disk_log = self.env.ctx.world.disk_log.borrow();
        self.model.borrow_mut().held_from = Some(disk_log.next_positions().sequences().clone());
        self.model.borrow_mut().earlier_rules = self.env.ctx.permits.borrow().rule_prefixes();
        if !self.arguments.borrow().contains("LATEST") {
            return;
        }
        for (partition, (_, highest)) in &mut self.model.borrow_mut().starts {
            *highest = (*highest).max(disk_log.event_ids(*partition, None).len() as u64);
        }
    }
}
