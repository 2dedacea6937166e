//! Roles: simulated applications and operators that run alongside the ordinary clients of the whole-system simulation,
//! each on its own host.
//!
//! Each role is enabled in nearly half of the simulations (swarm testing). Its module has:
//!
//! - `Step`, which is plain data. The shrinker may remove any step, so a step does nothing if it does not apply.
//! - `draw`, which generates one random [`Script`] for each actor of the role, and may add settings, machines and
//!   faults to the simulation.
//! - `play`, which executes a script in the actor's environment ([`Seat`]) and checks every result against the model.
//! - `BUGS`, the deliberate bugs that its checks must catch.

mod backup;
mod commands;
mod console;
mod files;
mod find;
mod forget;
mod groups;
mod link;
mod members;
mod monitor;
mod offline;
mod order;
pub(crate) mod reply;
mod scratch;
mod seat;
mod service;
pub mod table;
mod users;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use self::link::{Link, words};
pub use self::monitor::run_script;
pub use self::seat::{Halted, Seat};
use crate::mutants::Mutant;
use crate::spec::RunSpec;
use crate::violation::{Checked, Violation};

/// A script step and its earliest start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timed<T> {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// The step.
    pub step: T,
}

/// The steps that one simulated application or operator performs, in order.
pub type Script<T> = Vec<Timed<T>>;

/// A script step that consists of an action and the seed for the action's random choices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seeded<A> {
    action: A,
    seed: u64,
}

/// Builds a script from actions and their start times, giving each action a random seed.
fn seeded<A>(draw: &mut Prng, timed: Vec<(u64, A)>) -> Script<Seeded<A>> {
    let step = |(at_ms, action)| Timed { at_ms, step: Seeded { action, seed: draw.next_u64() } };
    timed.into_iter().map(step).collect()
}

/// Converts a number to an index or a length.
fn narrow(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Returns a random element of `items`, which must not be empty.
pub(crate) fn pick<T: Clone>(draw: &mut Prng, items: &[T]) -> T {
    draw.pick(items).cloned().expect("a choice has items")
}

/// Returns `choices`, or in a quarter of the runs only one to three of them. A role that mixes all its steps seldom
/// builds up an extreme state, because they undo each other. `name` separates this draw from those for other lists.
fn focus<T: Clone>(spec: &RunSpec, name: &str, choices: &[T]) -> Vec<T> {
    let mut draw = Prng::new(xxh3_64_with_seed(name.as_bytes(), spec.seed));
    if draw.chance(3, 4) {
        return choices.to_vec();
    }
    (0..draw.between(1, 3)).filter_map(|_| draw.pick(choices).cloned()).collect()
}

impl Violation {
    /// Adds the request or step that caused the violation to its detail.
    pub(crate) fn during(self, context: impl std::fmt::Display) -> Self {
        Self { detail: format!("{context}: {}", self.detail), ..self }
    }
}

/// Generates the `RoleKind` and `Role` enums, and their dispatch methods, from a list of role modules.
macro_rules! roles {
    ($($(#[$doc:meta])* $name:ident in $module:ident,)*) => {
        /// The name of a role.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
        pub enum RoleKind {
            $($(#[$doc])* $name,)*
        }

        /// One simulated application or operator, with the steps that it performs.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Role {
            $($(#[$doc])* $name(Script<$module::Step>),)*
        }

        impl std::fmt::Display for RoleKind {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $(Self::$name => stringify!($module),)* })
            }
        }

        impl RoleKind {
            const ALL: &[Self] = &[$(Self::$name),*];

            fn draw(self, draw: &mut Prng, spec: &mut RunSpec) -> Vec<Role> {
                match self {
                    $(Self::$name => $module::draw(draw, spec).into_iter().map(Role::$name).collect(),)*
                }
            }
        }

        impl Role {
            /// Returns the name of the actor's role.
            pub fn kind(&self) -> RoleKind {
                match self { $(Self::$name(_) => RoleKind::$name,)* }
            }

            /// Returns the number of steps in the actor's script.
            pub fn step_count(&self) -> usize {
                match self { $(Self::$name(script) => script.len(),)* }
            }

            /// Returns a copy of the actor with only the steps at these positions.
            #[must_use]
            pub fn with_steps(&self, kept: &[usize]) -> Self {
                match self {
                    $(Self::$name(script) => {
                        Self::$name(kept.iter().filter_map(|at| script.get(*at).cloned()).collect())
                    })*
                }
            }

            /// Runs the actor's script.
            ///
            /// # Errors
            /// Fails with the first violation that the actor finds.
            pub async fn play(&self, seat: &Seat) -> Checked {
                match self { $(Self::$name(script) => Box::pin($module::play(seat, script)).await,)* }
            }
        }

        /// Returns the deliberate bugs that the simulated applications and operators must catch.
        pub fn bugs() -> impl Iterator<Item = Mutant> {
            let all = [$((RoleKind::$name, $module::BUGS)),*].into_iter();
            all.flat_map(|(role, bugs)| bugs.iter().map(move |bug| Mutant { role: Some(role), ..*bug }))
        }
    };
}

roles! {
    // This role comes first, because it may extend the fault phase, over which the other roles spread their steps.
    /// An application that needs appends to succeed while a majority is up.
    Service in service,
    /// An application that sends every command of the command table.
    Commands in commands,
    /// Administrators who change separate or shared users, and the clients that log in as them.
    Users in users,
    /// An operator who adds, drains, removes and replaces nodes.
    Members in members,
    /// An operator who backs up and restores.
    Backup in backup,
    /// An operator who verifies, repairs, exports and recovers data directories.
    Offline in offline,
    /// A monitoring system that compares what the servers report with the model.
    Monitor in monitor,
    /// An application that reads all events in one order.
    Order in order,
    /// An application that writes under conditions and reads with filters.
    Find in find,
    /// An application whose workers share a consumer group.
    Groups in groups,
    /// An application whose events are erased, trimmed and retained.
    Forget in forget,
}

/// Adds roles (simulated applications and operators) to `spec`: those in `only` if given. Otherwise, a fifth of the
/// runs get one or two roles, and the others get each role with probability one half.
///
/// Adds none if the simulation's faults can destroy the only copy of an event, because the roles could then not predict
/// their results exactly.
pub fn draw(spec: &mut RunSpec, only: Option<&[RoleKind]>) {
    if !spec.is_lossless() {
        return;
    }
    let mut draw = Prng::new(spec.seed ^ 0x0066_6577);
    let few: Vec<_> = (0..draw.between(1, 2)).map(|_| pick(&mut draw, RoleKind::ALL)).collect();
    let single = find::draw_single_key(spec, only);
    let only = single.as_deref().or(only).or(draw.chance(1, 5).then_some(&few));
    for kind in RoleKind::ALL {
        let mut draw = Prng::new(spec.seed ^ xxh3_64(kind.to_string().as_bytes()));
        let is_drawn = draw.chance(1, 2);
        if only.map_or(is_drawn, |only| only.contains(kind)) {
            let actors = kind.draw(&mut draw, spec);
            spec.roles.extend(actors);
        }
    }
}
