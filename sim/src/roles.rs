//! Roles: simulated applications and operators that run alongside the ordinary clients of the whole-system simulation,
//! each on its own host.
//!
//! Each role is enabled in nearly half of the simulations (swarm testing). Its module has:
//!
//! - `Step`, which is plain data. The shrinker may remove any step, so a step does nothing if it does not apply.
//! - `generate`, which creates one random [`Script`] for each actor of the role, and may add settings, machines and
//!   faults to the simulation.
//! - `run`, which executes a script in the actor's environment ([`ActorEnv`]) and checks every result against the model.
//! - `BUGS`, the deliberate bugs that its checks must catch.
//!
//! A fifth of the runs have only one or two roles. Most roles draw a subset of their steps, because steps undo each
//! other. A run whose faults can destroy the only copy of an event has no roles, because no exact model holds there. In
//! some runs, `backup` or `offline` stops all servers, and the run continues on the restored or recovered database, in
//! a new *era*.
//!
//! A role takes `Fleet::servers_lock` before it stops, wipes or adds servers, so that two roles never remove a majority
//! together.

mod actor_env;
mod backup;
pub mod command_table;
mod commands;
mod console;
mod dump;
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
mod service;
mod users;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use self::actor_env::{ActorEnv, HaltGuard};
pub use self::link::{Link, split_args};
pub use self::monitor::run_script;
use crate::mutants::Mutant;
use crate::spec::RunSpec;
use crate::violation::{CheckResult, Violation};

/// A script step and its earliest start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedStep<T> {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// The step.
    pub step: T,
}

/// The steps that one simulated application or operator performs, in order.
pub type Script<T> = Vec<TimedStep<T>>;

/// A script step that consists of an action and the seed for the action's random choices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SeededAction<A> {
    action: A,
    seed: u64,
}

/// Builds a script from actions and their start times, giving each action a random seed.
fn seeded_script<A>(rng: &mut Prng, timed: Vec<(u64, A)>) -> Script<SeededAction<A>> {
    let step =
        |(at_ms, action)| TimedStep { at_ms, step: SeededAction { action, seed: rng.next_u64() } };
    timed.into_iter().map(step).collect()
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Returns a random element of `items`, which must not be empty.
pub(crate) fn pick<T: Clone>(rng: &mut Prng, items: &[T]) -> T {
    rng.pick(items).cloned().expect("the list is not empty")
}

/// Draws an option that one in `one_in` runs has, and at least every other focused run.
fn draw_rare(rng: &mut Prng, spec: &RunSpec, one_in: u64) -> bool {
    rng.chance(1, if spec.settings.is_focused { one_in.min(2) } else { one_in })
}

/// Returns `choices`, or in a quarter of the runs only one to three of them. A role that mixes all its steps seldom
/// builds up an extreme state, because they undo each other. `name` separates this draw from those for other lists.
fn random_subset<T: Clone>(spec: &RunSpec, name: &str, choices: &[T]) -> Vec<T> {
    let mut rng = Prng::new(xxh3_64_with_seed(name.as_bytes(), spec.seed));
    if rng.chance(3, 4) {
        return choices.to_vec();
    }
    (0..rng.between(1, 3)).filter_map(|_| rng.pick(choices).cloned()).collect()
}

impl Violation {
    /// Adds the request or step that caused the violation to its detail.
    pub(crate) fn with_context(self, context: impl std::fmt::Display) -> Self {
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
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            fn generate(self, draw: &mut Prng, spec: &mut RunSpec) -> Vec<Role> {
                match self {
                    $(Self::$name => $module::generate(draw, spec).into_iter().map(Role::$name).collect(),)*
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

            /// Returns the start time of each step.
            pub fn times_mut(&mut self) -> Vec<&mut u64> {
                match self { $(Self::$name(script) => script.iter_mut().map(|it| &mut it.at_ms).collect(),)* }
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
            pub async fn run(&self, env: &ActorEnv) -> CheckResult {
                match self { $(Self::$name(script) => Box::pin($module::run(env, script)).await,)* }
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
    /// Operators who dump and import events while clients append.
    Dump in dump,
}

/// Adds roles (simulated applications and operators) to `spec`: those in `only` if given. Otherwise, a fifth of the
/// runs get one or two roles, and the others get each role with probability one half.
///
/// Adds none if the simulation's faults can destroy the only copy of an event, because the roles could then not predict
/// their results exactly.
pub fn add_roles(spec: &mut RunSpec, only: Option<&[RoleKind]>) {
    if !spec.is_lossless() {
        return;
    }
    let mut rng = Prng::new(spec.seed ^ 0x0066_6577);
    let few: Vec<_> = (0..rng.between(1, 2)).map(|_| pick(&mut rng, RoleKind::ALL)).collect();
    let single = find::choose_single_key(spec, only);
    let only = single.as_deref().or(only).or(rng.chance(1, 5).then_some(&few));
    for kind in RoleKind::ALL {
        let mut rng = Prng::new(spec.seed ^ xxh3_64(kind.to_string().as_bytes()));
        let is_drawn = rng.chance(1, 2);
        if only.map_or(is_drawn, |only| only.contains(kind)) {
            let actors = kind.generate(&mut rng, spec);
            spec.roles.extend(actors);
        }
    }
}
