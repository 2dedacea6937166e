//! Work in the background: sealing, checkpoints and notes on one thread, free space and space ahead on another,
//! merges and filters on a third.

mod checkpoint;
mod filters;
mod indexes;
mod merge;
mod notes;
mod retries;
mod run;
mod space;

pub(crate) use indexes::Indexes;
pub(crate) use notes::Notes;
pub(crate) use run::Maintenance;
pub(crate) use space::SpaceWatch;
