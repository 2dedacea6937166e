//! Appends on their way from the node that a client asked to the one that leads their bucket.
//!
//! [`queue`] keeps their order, [`batch`] is what travels together, [`forward`] sees each batch through.

pub(crate) mod batch;
pub(crate) mod forward;
pub(crate) mod gate;
pub(crate) mod look_back;
pub(crate) mod queue;
