//! Fault injection: the schedule of crashes, pauses, network faults, clock jumps and disk faults of a run.
//!
//! Each fault is an [`act`] with a start time. Before the run, the seed selects recipes ([`recipe`]), and each recipe generates
//! acts. [`replicas`] adds *plays*, which are short sequences of acts aimed at one replication rule. [`machine`] executes the
//! acts that affect a single machine, and the lanes execute those that involve several. The disk lane has its own faults, in
//! `lane/disk_faults.rs`.
//!
//! Crashes are aimed at fsyncs, rare branches and recovery. Disk errors are aimed at rare branches, and at tasks that
//! seldom use the disk. Some faults hit only a part of a server: one task or the files of one bucket stall, a
//! leadership moves away and back, or one request or reply is lost. New kinds of tasks and requests are drawn without
//! further work.
//!
//! A new fault needs an `Act`, its effect in `machine`, a recipe, and a row in `sim/tests/integration/everything.rs`,
//! which checks that each recipe takes effect. An act that involves several machines is executed in
//! `lane/everything/fault_injector.rs` and `lane/replica.rs`.
//!
//! Invariants:
//! - An act is plain data. It names its target and its duration, and uses no randomness.
//! - An act that does not apply when its time comes has no effect, so the shrinker can remove any act.

pub mod act;
pub mod corruption;
pub mod machine;
pub mod recipe;
pub mod replicas;
pub mod timing;
