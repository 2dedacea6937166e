//! One function per command: what it does, as a [`Work`](crate::session::Work) whose reply the session sends.

mod acl;
pub(crate) mod append;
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
mod info;
mod large;
mod list;
mod look;
pub(crate) mod meter;
mod page;
mod pull;
pub(crate) mod read;
mod scan;
mod seek;
mod system;
pub(crate) mod transaction;

pub(crate) use caller::Caller;
pub(crate) use dispatch::{Target, run, target};
pub(crate) use explain_duplicate::Given;
