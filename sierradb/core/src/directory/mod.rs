//! The files of a data directory other than segments and indexes.

pub(crate) mod damaged;
pub(crate) mod data_dir;
pub(crate) mod log_ends;
pub(crate) mod log_space;
pub(crate) mod manifest;
pub(crate) mod state_file;
