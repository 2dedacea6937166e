//! Work in the background: sealing, checkpoints and notes on one thread, free space and space ahead on another,
//! merges and filters on a third, the scrub on a fourth.

mod checkpoint;
mod filters;
mod indexes;
mod merge;
mod notes;
mod retries;
mod run;
mod scrub;
mod space;

pub(crate) use indexes::Indexes;
pub(crate) use notes::Notes;
pub(crate) use run::Maintenance;
pub(crate) use scrub::Scrub;
pub(crate) use space::SpaceWatch;
