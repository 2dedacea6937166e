//! What several tests of the embedded store need.

pub(crate) mod transaction;

pub(crate) use transaction::one_event;
