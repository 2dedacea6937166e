//! The features that keep their own state in the log: users, consumer groups, and the removal of events.
//!
//! Each service has a small context with the parts of the server that it needs. None knows about sessions or handlers, and
//! each reaches other nodes only through the coordinator.

pub(crate) mod groups;
pub(crate) mod removal;
pub(crate) mod users;
