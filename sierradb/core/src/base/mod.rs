//! The types that all other layers share: events, transactions, errors, options, limits and statistics.

pub(crate) mod error;
pub(crate) mod event;
pub(crate) mod extension;
pub(crate) mod feed;
pub(crate) mod hash;
pub mod id;
pub mod limits;
pub(crate) mod lines;
pub(crate) mod membership;
pub(crate) mod options;
pub(crate) mod sorted;
pub(crate) mod stats;
pub(crate) mod transaction;
