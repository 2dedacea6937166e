//! `cargo ci mutate` lists the generated bugs (*mutants*) that the simulator does not notice.
//!
//! `find` lists the possible mutants of a file, and `sample` draws some of them. `build` compiles them all into one copy
//! of the simulator, where `io/src/sim/generated.rs` switches each by its number. `trial` runs one seed in a process of
//! its own, because a mutant can hang or exhaust memory. `search` first runs clean seeds to learn where each mutant would
//! take another way (the *shadow pass*), and then runs each mutant on those seeds only. `report` sorts the results,
//! and `rare` chooses the seeds that later shadow passes should run again.
//!
//! Invariants:
//! - The repository's source is never changed, and the copy keeps its line numbers.
//! - A mutant that is switched off evaluates the same expressions in the same order as the original.
//!
//! The existing tools do not fit: `cargo-mutants` builds once per mutant, and `mutagen` and `mutest-rs` need a nightly
//! compiler.

mod build;
mod find;
mod mutant;
mod rare;
mod report;
mod run;
mod sample;
mod search;
#[cfg(test)]
mod tests;
mod trial;

pub(crate) use run::{Options, run};
