//! `cargo ci bench --grown`: checks whether a database of many streams stays fast as it grows.
//!
//! A young and a grown server run side by side, and beside them peers (Redis and its like) that hold the events of the
//! grown one. All are filled after one plan and measured in turns, reads first. Appends come in fixed numbers, and the
//! young database is built anew before it outgrows its size. Built, not copied: a server that was just started has none
//! of the streams in memory that the grown one has.
//!
//! The page cache is left as it is: what fits into the machine's memory is not read from the disk.

mod options;
mod plan;
mod report;
mod rows;
mod run;
mod search;
mod sources;

pub(super) use options::Growth;
pub(super) use run::Run;
