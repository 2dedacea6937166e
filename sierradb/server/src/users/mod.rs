//! Users as Redis has them: who may log in, and which commands and streams each may use.
//!
//! They come from the settings and from one file, which every change rewrites before it is answered. Each node of a cluster
//! has its own. A request is judged by the users as they are when it starts; a connection that keeps something going is closed when its user
//! loses a right.

mod apply;
pub(crate) mod denials;
mod file;
pub(crate) mod logins;
mod password;
mod registry;
pub(crate) mod rights;
mod user;

pub(crate) use apply::{apply_change, reload_users};
pub use file::UsersError;
pub(crate) use registry::{Change, DEFAULT_USER, Users};
pub(crate) use user::{Access, User, in_category};
