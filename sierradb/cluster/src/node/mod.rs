//! Starts a node, dispatches the messages of its peers, and provides its public methods.
//!
//! [`start`] opens the data directory, which [`bootstrap`] makes a member if it is new. [`handle`] then creates the
//! parts of the node and their tasks. Only this layer knows all parts.

mod admin;
mod auth_settings;
mod bootstrap;
mod catch_up;
mod coordinator;
mod dispatch;
mod events;
mod handle;
mod options;
mod start;
mod status;

pub use bootstrap::JoinError;
pub use catch_up::NotCaughtUp;
pub use handle::Node;
pub use options::{BootstrapMode, NodeOptions};
pub use start::{OpenNode, StartError, StoredMembership};
pub use status::BucketView;
