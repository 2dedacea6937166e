//! Shared helpers for the integration tests.

pub(crate) mod transaction;

pub(crate) use transaction::one_event;
