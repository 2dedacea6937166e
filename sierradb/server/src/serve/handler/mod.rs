//! Executes commands, with one function for each.
//!
//! Dispatch has two steps. [`target`] finds the partition that a command reads or writes, so that the session can tell whether
//! it conflicts with earlier requests. [`run`] then calls the handler with a [`Caller`], which gives access to the server and
//! the connection. The handler returns a [`Work`](crate::serve::session::Work): a finished reply, a pending append or a future.
//!
//! Invariants:
//! - Handlers never write to the socket. The session sends their replies in request order.
//! - The session has checked the user's permissions before a handler runs. Handlers only filter results whose streams are not
//!   known in advance, as for `EGET` and `SLOWLOG`.
//! - A handler does not wait: anything that needs the disk or another node goes into the work that it returns.

mod acl;
pub(crate) mod append;
mod audit;
mod caller;
mod channel;
mod client;
mod config_get;
mod diagnose;
mod dispatch;
mod ebackup;
mod ecluster;
mod explain_duplicate;
pub(crate) mod follow;
mod group;
mod info;
mod large;
pub(crate) mod long;
mod look;
mod mistakes;
mod pull;
pub(crate) mod read;
mod removal;
mod routing;
mod seek;
mod strict;
mod system;
pub(crate) mod transaction;
mod write;
mod write_order;
mod written;

pub(crate) use caller::Caller;
pub(crate) use dispatch::{Target, run, target};
pub(crate) use explain_duplicate::Given;
pub(crate) use mistakes::Mistakes;
pub(crate) use write_order::Positioned;
