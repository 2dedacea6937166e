//! `cargo ci bench --grown`: checks whether a database with many streams stays fast as it grows.
//!
//! A small ("young") and a large ("grown") database run side by side, along with other servers such as Redis that store
//! the same events as the large database. All are filled in the same pattern and measured alternately, reads first.
//!
//! Each append measurement adds a fixed number of events, so the small database is rebuilt from scratch to keep it
//! small. Restoring it from a copy would be unfair: a freshly started server has no streams in memory, while the large
//! database's server does.
//!
//! The page cache is not dropped, so data that fits in memory is not read from the disk.

mod options;
mod plan;
mod report;
mod rows;
mod run;
mod secondary_index;
mod sources;

pub(super) use options::GrownOptions;
pub(super) use run::Run;
