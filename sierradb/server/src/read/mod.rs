//! Reads events and encodes them as replies, within the memory that a [`meter`] allows.
//!
//! Every `EREAD` and `EALL` becomes a [`plan`], which [`pull`] runs. [`scan`] reads a range of one stream or partition, and
//! [`list`] lists streams. Subscriptions share [`starts`], [`batch`], [`prefetch`] and [`ahead`] with these reads.

pub(crate) mod ahead;
mod backward;
pub(crate) mod batch;
pub(crate) mod concurrent;
mod cursor;
pub(crate) mod list;
pub(crate) mod merge;
pub(crate) mod meter;
pub(crate) mod ordered;
pub(crate) mod page;
pub(crate) mod passed;
pub(crate) mod plan;
pub(crate) mod prefetch;
pub(crate) mod pull;
pub(crate) mod scan;
pub(crate) mod starts;
mod tail;
pub(crate) mod times;
