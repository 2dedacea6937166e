//! Starts a node, dispatches the messages of its peers, and provides its public methods.
//!
//! [`start`] opens the data directory, which [`bootstrap`] makes a member if it is new. [`handle`] then creates the
//! parts of the node and their tasks. Only this layer knows all parts.

mod admin;
mod auth_settings;
pub(crate) mod bootstrap;
mod coordinator;
mod dispatch;
mod events;
pub(crate) mod handle;
pub(crate) mod options;
pub(crate) mod start;
pub(crate) mod status;
