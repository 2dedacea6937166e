//! The lanes: what runs, and under which faults.

pub mod backup;
pub mod cluster;
pub mod disk;
pub mod group;
mod left_out;
mod pause;
pub mod replica;
pub mod rights;
mod trouble;
pub mod verify;

pub(crate) use pause::world_sleep;
