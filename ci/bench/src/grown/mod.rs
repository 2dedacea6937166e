//! `cargo ci bench --grown`: checks whether a database with many streams stays fast as it grows.
//!
//! A large ("grown") and a small ("young") database run side by side, along with a Redis that stores the same events as
//! the large one. All are filled in the same pattern and measured in turns, reads first.
//!
//! Each turn of appends adds a fixed number of events, so the small database is rebuilt from scratch to keep it small.
//! Restoring it from a copy would be unfair: a freshly started server has no streams in memory, while the large
//! database's server does.
//!
//! The page cache is not dropped, so data that fits in memory is not read from the disk.

mod database;
mod plan;
mod run;

pub(crate) use run::measure;
