//! Shared helpers for the integration tests.

mod database;
pub(crate) mod transaction;

pub(crate) use database::{
    DIR, boot_and_open, no_reserve_options, segment, small_options, verify_dir,
};
pub(crate) use transaction::{new_event, one_event};
