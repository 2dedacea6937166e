//! Users as Redis has them: who may log in, and which commands and streams each may use.
//!
//! They come from the settings and from one file, which every change reads and rewrites before it is acknowledged. Each
//! node of a cluster has its own. A request is checked against the users as they are when it starts. A connection with a
//! subscription, a blocking read or a transaction is closed when its user loses a permission.

mod apply;
pub(crate) mod denials;
mod document;
mod error;
mod file;
mod hasher;
pub(crate) mod logins;
mod marker;
mod password;
mod registry;
pub(crate) mod rights;
mod sources;
mod user;

pub(crate) use apply::{apply_change, reload_users};
pub use error::UsersError;
pub(crate) use registry::Users;
pub(crate) use sources::{Change, DEFAULT_USER, Edit};
pub(crate) use user::{Access, User, find_category};
