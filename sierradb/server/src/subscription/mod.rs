//! Subscriptions: one catch-up-and-live loop each, and the frames that wait for their connection.

pub(crate) mod ahead;
pub(crate) mod handle;
pub(crate) mod lag;
pub(crate) mod read;
pub(crate) mod registry;
mod share;
pub(crate) mod starts;
pub(crate) mod task;
pub(crate) mod turns;
pub(crate) mod window;
